"""Keeps a fault on for minutes of virtual time, and judges the cluster meanwhile.

    python -m tests.chaos.lasting --seeds 0:20
    python -m tests.chaos.lasting --fault all --role all --nodes 3,5 --second none

An option takes a list or "all", and each combination runs. The seed chooses what no option gives.
"""

import argparse
import itertools
import time
from pathlib import Path

from tests.simulation.world import free_silently, ignore_logs

from .cases import CONTROLS, FAULTS, ROLES, SECOND_FAULTS, WORKLOADS, Case
from .story import run_case

CHOICES = {
    "fault": (*FAULTS, *CONTROLS),
    "role": ROLES,
    "nodes": (3, 5),
    "second": ("none", *SECOND_FAULTS),
    "workload": WORKLOADS,
}


def main() -> int:
    """Return 1 if a run has failed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", default="0", help="one seed, or FIRST:END")
    for name, choices in CHOICES.items():
        parser.add_argument(f"--{name}", help=", ".join(map(str, choices)))
    parser.add_argument("--seconds", type=int, help="of the fault; latencies count from the 60th on")
    parser.add_argument("--trace", type=Path, help="where to write the last run's log lines")
    arguments = parser.parse_args()
    chosen = {"seconds": [arguments.seconds]} if arguments.seconds else {}
    for name, choices in CHOICES.items():
        if text := getattr(arguments, name):
            if unknown := {*text.split(",")} - {"all", *map(str, choices)}:
                parser.error(f"--{name} cannot be {min(unknown)}")
            chosen[name] = [each for each in choices if text == "all" or str(each) in text.split(",")]
    first, _, end = arguments.seeds.partition(":")
    runs, failed = list(itertools.product(range(int(first), int(end or int(first) + 1)), *chosen.values())), 0
    ignore_logs()
    for seed, *values in runs:
        began_s, case = time.process_time(), Case.of(seed, **dict(zip(chosen, values, strict=True)))
        result = run_case(seed, case)
        failed += bool(result.findings)
        figures = result.figures | {"cpu_s": round(time.process_time() - began_s)}
        print("FAIL" if result.findings else "ok  ", case.command(seed))
        lines = [" ".join(f"{name}={value}" for name, value in figures.items())]
        for line in lines + [f"{rule}: {text}" for rule, text in result.findings.items()]:
            print("    ", line, flush=True)
        if arguments.trace is not None:
            result.trace.write(arguments.trace)
        del result
        free_silently()
    print(f"{len(runs) - failed} passed, {failed} failed")
    return int(failed > 0)


if __name__ == "__main__":
    raise SystemExit(main())
