"""Repeats the headline figures of docs/reference/performance.md: the SDK, Kafka and NATS compared, and failover.

    python -m tests.benchmarks.headline [--jars DIR]

It needs Java, Go, nats-server, and Apache Kafka's jars, which ``python -m tests.compatibility`` installs.
"""

import argparse
import os
import platform
import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.benchmarks.nats_cluster import nats_server
from tests.compatibility.install import CACHE

COMMANDS = (
    "tests.benchmarks.bench_defaults",
    "tests.benchmarks.bench_shapes --shapes bulk-1000,bulk-100,requests,commits,single,fanout,wide --seconds 4"
    " --other-flush --jars {jars}",
    "tests.benchmarks.bench_cluster --rounds 3",
    "tests.benchmarks.bench_cluster --rounds 3 --megabytes 32 --sync",
    "tests.processes.failover",
)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jars", type=Path, default=CACHE / "kafka" / "jars")
    jars = parser.parse_args().jars
    kafka = next(jars.glob("kafka_2*.jar"), None)
    needed = {"java": shutil.which("java"), "go": shutil.which("go"), "nats-server": nats_server(), str(jars): kafka}
    if missing := [name for name, path in needed.items() if path is None]:
        parser.error(f"not installed: {', '.join(missing)}")

    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    print(f"{model[1] if model else platform.machine()}, {os.cpu_count()} cores, Python {platform.python_version()}")
    print(kafka.stem, flush=True)
    subprocess.run([nats_server(), "--version"], check=True)
    subprocess.run([Path(sys.executable).with_name("ottla"), "--version"], check=True)
    subprocess.run(["git", "describe", "--always", "--dirty"], check=True)
    for command in COMMANDS:
        words = [word.format(jars=jars) for word in command.split()]
        print("\n$ python -m", *words, flush=True)
        subprocess.run([sys.executable, "-m", *words], check=True)


if __name__ == "__main__":
    main()
