"""Measures the time and memory of `ottla sql`: ``python -m tests.benchmarks.bench_sql [megabytes]``.

One node has a topic of 1,000 records, and one of JSON records of 2 KB (5,000 MB by default). Each query, and a loop
over ``batches()``, runs in a process of its own. The program checks each result, and prints the time from the start
of the process to its end, and its peak resident memory.
"""

import asyncio
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import ottla.client as ottla
from ottla.client import sync
from ottla.client.errors import BufferFull
from tests.processes.harness import Cluster

RECORD_BYTES = 2000
CITIES = 10
SMALL_RECORDS = 1000
BOUND_MB, BOUND_S = 500, 2


async def fill(servers: str, topic: str, count: int) -> None:
    values = [(b'{"city":"c%d","qty":1,"note":"' % n).ljust(RECORD_BYTES - 2, b"x") + b'"}' for n in range(CITIES)]
    async with ottla.connect(servers) as client:
        await client.admin.create_topic(topic, partitions=6)
        async with client.producer() as producer:
            for number in range(count):
                try:
                    producer.send_nowait(topic, values[number % CITIES])
                except BufferFull:
                    await producer.send(topic, values[number % CITIES])


def measure(what: str, arguments: list[str], expected: int, bound: str) -> None:
    """Run Python with these arguments. The numbers at the ends of its lines must add up to ``expected``."""
    started = time.perf_counter()
    with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE, text=True) as process:
        ends = [line.strip().rpartition(",")[2] for line in process.stdout]
        _, status, usage = os.wait4(process.pid, 0)
    seconds, cpu_s = time.perf_counter() - started, usage.ru_utime + usage.ru_stime
    assert (status, sum(int(end) for end in ends if end.isdigit())) == (0, expected)
    memory_mb = usage.ru_maxrss * 1024 / 1e6
    print(f"{what:12}{expected:10,} records: {seconds:6.2f} s, {cpu_s:6.2f} s of CPU, {memory_mb:4.0f} MB ({bound})")


def grouping(servers: str, topic: str) -> list[str]:
    query = f"select city, sum(qty) from {topic} group by city"
    return ["-m", "ottla.cli.main", "sql", query, "-o", "csv", "--servers", servers]


def read_batches(servers: str) -> None:
    with sync.connect(servers) as client:
        print(sum(batch.num_rows for batch in client.table("large").batches()))


async def main(megabytes: int) -> None:
    count = megabytes * 1_000_000 // RECORD_BYTES
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 1) as nodes:
            servers = ",".join(nodes.servers)
            await fill(servers, "small", SMALL_RECORDS)
            for _ in range(3):
                measure("ottla sql", grouping(servers, "small"), SMALL_RECORDS, f"bound: {BOUND_S} s")
            await fill(servers, "large", count)
            measure("ottla sql", grouping(servers, "large"), count, f"bound: {BOUND_MB} MB")
            measure("batches()", ["-m", "tests.benchmarks.bench_sql", "read", servers], count, f"bound: {BOUND_MB} MB")


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["read", servers]:
            read_batches(servers)
        case arguments:
            asyncio.run(main(int(arguments[0]) if arguments else 5000))
