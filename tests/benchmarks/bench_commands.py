"""Whole processes beside their counterparts: `ottla produce` beside kcat, and the SDK's start beside aiohttp's import.

    python -m tests.benchmarks.bench_commands [--rounds 5] [--shapes produce,start] [--lines 2000000]

    produce   JSON lines of about 100 bytes into six partitions on the same three nodes, with default options
    start     the import of each SDK, and the time from the start of a process to its first acknowledged record

Each round measures both sides in turns. Shown are the medians of the rounds, and the range of the ratio. The ratio is
one of rates for `produce`, and one of times for `start`. On a busy machine, the ratio of the processes' CPU times is
the steadier one. An unmeasured run first writes the bytecode, as an installation does. Nothing is asserted but that
all records are stored.
"""

import argparse
import asyncio
import json
import os
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

import ottla.client.sync as blocking
from tests.processes.harness import Cluster

TOPIC = "lines"
OTTLA = (sys.executable, "-m", "ottla.cli.main")
FIRST_RECORD = {
    "blocking": """
import ottla.client.sync as ottla
with ottla.connect(sys.argv[1]) as client, client.producer() as producer:
    producer.send("first", b"record")
    report()
""",
    "asyncio": """
import asyncio, ottla.client as ottla
async def main():
    async with ottla.connect(sys.argv[1]) as client, client.producer() as producer:
        await producer.send("first", b"record")
        report()
asyncio.run(main())
""",
}
IMPORTS = {"blocking": "import ottla.client.sync", "asyncio": "from ottla.client import connect"}
REPORT = """
import sys, time
def report():
    print(time.monotonic(), time.process_time())
"""


class Times(NamedTuple):
    """The duration of one measurement, and the CPU time of its process."""

    wall_s: float
    cpu_s: float


class Variant(NamedTuple):
    """A way to use both commands. ``line`` has the fields ``key`` and ``value``."""

    line: str = "{value}"
    ours: Sequence[str] = ()
    kcat: Sequence[str] = ()
    is_piped: bool = False


VARIANTS = {
    "< file": Variant(),
    "from a pipe": Variant(is_piped=True),
    "-k : < file": Variant("{key}:{value}", ("-k", ":"), ("-K", ":")),
    "--key k < file": Variant(ours=("--key", "k"), kcat=("-k", "k")),
}


def compare(name: str, ours: Callable[[], Times], theirs: Callable[[], Times], rounds: int, *, of_rates: bool) -> None:
    pairs = [(ours(), theirs()) for _ in range(rounds)]
    power = -1 if of_rates else 1
    ratios = [(one.wall_s / other.wall_s) ** power for one, other in pairs]
    by_cpu = median((one.cpu_s / other.cpu_s) ** power for one, other in pairs)
    ours_s, theirs_s = (median(times.wall_s for times in side) for side in zip(*pairs, strict=True))
    spread = f"({min(ratios):.2f} to {max(ratios):.2f})"
    print(f"{name:28}{ours_s:8.3f} s{theirs_s:8.3f} s{median(ratios):7.2f} {spread}{by_cpu:8.2f}", flush=True)


def print_head(title: str, other: str) -> None:
    print(f"\n{title:28}{'Ottla':>10}{other:>10}{'ratio':>7}{'by CPU':>23}")


# --- ottla produce ----------------------------------------------------------------------------------------------------


def write_lines(file: Path, line: str, count: int) -> None:
    with file.open("w") as written:
        for number in range(count):
            key = f"c{number % 1000}"
            value = json.dumps({"customer": key, "item": "sencha " * 5, "order": number, "paid": True})
            written.write(line.format(key=key, value=value) + "\n")


def children_cpu_s() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def produce(servers: str, command: Sequence[str], file: Path, count: int, *, is_piped: bool) -> Times:
    with blocking.connect(servers) as client, ExitStack() as opened:
        client.admin.create_topic(TOPIC, partitions=6)
        given = opened.enter_context(file.open("rb"))
        if is_piped:
            given = opened.enter_context(subprocess.Popen(["cat"], stdin=given, stdout=subprocess.PIPE)).stdout
        began_s, cpu_s = time.monotonic(), children_cpu_s()
        done = subprocess.run(command, stdin=given, capture_output=True, check=False)
        times = Times(time.monotonic() - began_s, children_cpu_s() - cpu_s)
        assert done.returncode == 0, done.stderr
        # kcat is not idempotent by default, so a retry may store a record twice.
        assert sum(each.end_offset or 0 for each in client.admin.describe_topic(TOPIC).partitions) >= count
        client.admin.delete_topic(TOPIC)
        return times


def compare_produce(cluster: Cluster, directory: Path, options: argparse.Namespace) -> None:
    servers, file = ",".join(cluster.servers), directory / "lines.jsonl"
    print_head(f"produce {options.lines:,} lines", "kcat")
    for name, variant in list(VARIANTS.items())[: options.variants]:
        write_lines(file, variant.line, options.lines)
        ours = [*OTTLA, "produce", TOPIC, "--servers", servers, *variant.ours]
        kcat = ["kcat", "-P", "-t", TOPIC, "-b", cluster.kafka_servers, *variant.kcat]
        produce(servers, ours, Path(os.devnull), 0, is_piped=False)
        run = partial(produce, servers, file=file, count=options.lines, is_piped=variant.is_piped)
        compare(name, partial(run, ours), partial(run, kcat), options.rounds, of_rates=True)


# --- the start of the SDK ---------------------------------------------------------------------------------------------


def reports_of(program: str, *arguments: str) -> list[Times]:
    """Return the times since the start of a process at which it calls ``report``."""
    began_s = time.monotonic()  # all processes share this clock
    output = subprocess.check_output([sys.executable, "-c", REPORT + program, *arguments], text=True)
    return [Times(float(now_s) - began_s, float(cpu_s)) for now_s, cpu_s in map(str.split, output.splitlines())]


def import_times(statement: str) -> Times:
    """Return the times of the statement alone, without the interpreter's start."""
    before, after = reports_of(f"report(); {statement}; report()")
    return Times(after.wall_s - before.wall_s, after.cpu_s - before.cpu_s)


def since_start(program: str, *arguments: str) -> Times:
    return reports_of(program, *arguments)[0]


def compare_start(cluster: Cluster, directory: Path, options: argparse.Namespace) -> None:
    print_head("start", "aiohttp")
    for sdk, program in FIRST_RECORD.items():
        first_record = partial(since_start, program, ",".join(cluster.servers))
        first_record()  # creates the topic
        imports = partial(import_times, IMPORTS[sdk]), partial(import_times, "import aiohttp")
        compare(f"import, {sdk}", *imports, options.rounds, of_rates=False)
        only_aiohttp = partial(since_start, "import aiohttp; report()")
        compare(f"first record, {sdk}", first_record, only_aiohttp, options.rounds, of_rates=False)


SHAPES = {"produce": compare_produce, "start": compare_start}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--shapes", type=lambda text: text.split(","), default=list(SHAPES))
    parser.add_argument("--lines", type=int, default=2_000_000)
    parser.add_argument("--variants", type=int, default=len(VARIANTS), help="only the first ones of produce")
    options = parser.parse_args()
    if unknown := [name for name in options.shapes if name not in SHAPES]:
        parser.error(f"unknown shapes: {', '.join(unknown)}")
    if min(options.rounds, options.lines, options.variants) < 1:
        parser.error("give at least one round, line and variant")
    if "produce" in options.shapes and shutil.which("kcat") is None:
        parser.error("produce needs kcat. Install it, or give --shapes start")

    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
    with tempfile.TemporaryDirectory() as directory, asyncio.Runner() as runner, ExitStack() as opened:
        cluster = runner.run(Cluster(Path(directory), kafka=True).__aenter__())
        opened.callback(lambda: runner.run(cluster.__aexit__()))
        for name in options.shapes:
            SHAPES[name](cluster, Path(directory), options)


if __name__ == "__main__":
    main()
