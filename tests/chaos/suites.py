"""Suites for different amounts of time: ``python -m tests.chaos suite smoke|nightly|release|groups``.

Also: ``tox -e chaos -- nightly``.
A suite is a list of steps, each a command that one could type. Every step runs, and the suite fails if one does.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Sequence

WORKLOADS = ("queue", "idem", "acks01", "meta", "txn", "copy", "streams", "access")
COMPACTED = ("compact", "compact-txn")
ROT = "corrupt,torn,rot,kill,power,partition"
CLEANING = "corrupt,rot,kill,power,failpoint,partition,pause,comeback,rolling,slowdisk"
"""No clocks jump in these, because they measure how long a tombstone stays."""
DELETION = "kill,kill-all,comeback,rolling,power,failpoint,partition,pause,diskfull"
"""No clocks jump in these, because they decide when records expire."""
TIERED = ("queue", "idem", "txn", "deletion")

SUITES: dict[str, list[list[str]]] = {
    "smoke": [
        ["selftest", "--operations", "1000", "--injections", "4", "--valid", "8"],
        *(["run", "--workload", name, "--seeds", "0:5", "--time", "60", "--jobs", "2"] for name in WORKLOADS),
        ["run", "--workload", "keys", "--seeds", "0:3", "--time", "15", "--jobs", "2"],
        ["run", "--workload", "group", "--seeds", "0:3", "--time", "30", "--jobs", "2"],
        ["run", "--nemesis", ROT, "--seeds", "0:2", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "compact", "--nemesis", CLEANING, "--seeds", "0:2", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "deletion", "--nemesis", DELETION, "--seeds", "0:4", "--time", "40", "--jobs", "2"],
        ["run", "--remote", "--workload", "txn", "--seeds", "0:2", "--time", "30", "--jobs", "2"],
        ["run", "--backend", "proc", "--seeds", "1", "--time", "15", "--nemesis", "kill,pause,partition"],
    ],
    "nightly": [
        ["selftest", "--operations", "2000", "--injections", "10", "--valid", "20"],
        ["bugs", "--recorded", "--jobs", "2"],
        ["run", "--workload", "queue", "--seeds", "1000:1100", "--time", "60", "--jobs", "2"],
        *(["run", "--workload", name, "--seeds", "1000:1017", "--time", "60", "--jobs", "2"] for name in WORKLOADS[1:]),
        ["run", "--workload", "flush", "--seeds", "1000:1010", "--time", "60", "--jobs", "2"],
        ["run", "--workload", "ordered-jobs", "--seeds", "1000:1008", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "keys", "--seeds", "1000:1015", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "group", "--seeds", "1000:1008", "--time", "60", "--jobs", "2"],
        ["run", "--nemesis", ROT, "--seeds", "1000:1010", "--time", "40", "--jobs", "2"],
        *(
            ["run", "--workload", name, "--nemesis", CLEANING, "--seeds", "1000:1010", "--time", "40", "--jobs", "2"]
            for name in COMPACTED
        ),
        ["run", "--workload", "deletion", "--nemesis", DELETION, "--seeds", "1000:1020", "--time", "40", "--jobs", "2"],
        *(["run", "--remote", "--workload", name, "--seeds", "0:15", "--time", "30", "--jobs", "2"] for name in TIERED),
        ["run", "--backend", "proc", "--seeds", "2", "--time", "60"],
        ["run", "--backend", "proc", "--workload", "group", "--seeds", "2", "--time", "60"],
    ],
    "release": [
        ["selftest"],
        ["bugs", "--recorded", "--twice", "--jobs", "2"],
        ["run", "--workload", "queue", "--seeds", "0:300", "--time", "60", "--nodes", "5", "--jobs", "2"],
        *(["run", "--workload", name, "--seeds", "0:50", "--time", "60", "--jobs", "2"] for name in WORKLOADS[1:]),
        ["run", "--workload", "flush", "--seeds", "0:50", "--time", "60", "--jobs", "2"],
        ["run", "--workload", "ordered-jobs", "--seeds", "0:199", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "keys", "--seeds", "0:200", "--time", "30", "--jobs", "2"],
        ["run", "--workload", "group", "--seeds", "0:40", "--time", "60", "--jobs", "2"],
        ["run", "--nemesis", ROT, "--seeds", "0:60", "--time", "60", "--jobs", "2"],
        *(
            ["run", "--workload", name, "--nemesis", CLEANING, "--seeds", "0:60", "--time", "60", "--jobs", "2"]
            for name in COMPACTED
        ),
        ["run", "--workload", "deletion", "--nemesis", DELETION, "--seeds", "0:60", "--time", "60", "--jobs", "2"],
        *(
            ["run", "--remote", "--workload", name, "--seeds", "0:200", "--time", "30", "--jobs", "2"]
            for name in TIERED
        ),
        ["failpoints", "--jobs", "2"],
        ["run", "--backend", "proc", "--seeds", "3", "--time", "600"],
        ["run", "--backend", "proc", "--seeds", "4", "--time", "120", "--nodes", "5"],
        ["run", "--backend", "proc", "--workload", "group", "--seeds", "3", "--time", "120"],
        ["run", "--backend", "proc", "--workload", "keys", "--seeds", "3", "--time", "120"],
    ],
    "groups": [  # two hours
        ["run", "--workload", "group", "--seeds", "0:100", "--time", "600", "--jobs", "2"],
        ["run", "--backend", "proc", "--workload", "group", "--seeds", "3", "--time", "600"],
    ],
}


def run_suite(arguments: argparse.Namespace) -> int:
    """Run all steps, and return the number of failed ones."""
    began, outcomes = time.monotonic(), []
    for step in SUITES[arguments.name]:
        outcomes.append((step, *_perform(step)))
    for step, code, spent_s in outcomes:
        print(f"{'ok  ' if code == 0 else 'FAIL'} {spent_s:6.1f} s  python -m tests.chaos {' '.join(step)}")
    failed = sum(code != 0 for _, code, _ in outcomes)
    print(f"{len(outcomes) - failed} steps held, {failed} failed, in {time.monotonic() - began:.0f} s")
    return failed


def _perform(step: Sequence[str]) -> tuple[int, float]:
    began = time.monotonic()
    print(f"--- python -m tests.chaos {' '.join(step)}", flush=True)
    code = subprocess.run([sys.executable, "-m", "tests.chaos", *step], check=False).returncode
    return code, time.monotonic() - began
