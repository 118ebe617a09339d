"""Measures the speed of backups, and the delay of a producer: ``python -m tests.benchmarks.bench_backup``.

Three nodes have records of 1 KB with three replicas. A producer sends 200 more a second, one after the other, while a
backup is made and while none is, in turns. Each backup goes into an empty directory. The start of the command is not
counted.
"""

import argparse
import asyncio
import re
import sys
import tempfile
import time
from pathlib import Path
from statistics import median, quantiles

from ottla.client import Client, connect
from tests.processes.harness import Cluster

TOPIC, PROBES = "filled", "probes"
PARTITIONS = 6
AT_ONCE = 5_000
PAUSE_S = 0.005


async def fill(client: Client, megabytes: int) -> None:
    await client.admin.create_topic(TOPIC, partitions=PARTITIONS)
    await client.admin.create_topic(PROBES, partitions=1)
    values = [b"%01000d" % number for number in range(AT_ONCE)]
    async with client.producer() as producer:
        for number in range(-(-megabytes * 1_000 // AT_ONCE)):
            await producer.send_columns(TOPIC, values, partition=number % PARTITIONS)


async def probe(client: Client, waits_s: list[tuple[float, float]]) -> None:
    """Send one record after the other for ever, and note when each began and how long it took."""
    async with client.producer(linger_ms=0) as producer:
        while True:
            began_s = time.perf_counter()
            await producer.send(PROBES, b"x" * 1_000)
            waits_s.append((began_s, time.perf_counter() - began_s))
            await asyncio.sleep(PAUSE_S)


async def command(*words: str) -> float:
    """Run an `ottla` command, and return the seconds that it reports."""
    running = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "ottla.cli.main",
        *words,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.PIPE,
    )
    _, output = await running.communicate()
    assert running.returncode == 0, output.decode()
    reported = re.search(r"in ([0-9.]+) s\.", output.decode())
    assert reported is not None
    return float(reported[1])


async def beside(client: Client, work: "asyncio.Future[float] | asyncio.Task[float]") -> tuple[float, list[float]]:
    """Return the seconds of the work, and the times that records took in these last seconds."""
    waits_s: list[tuple[float, float]] = []
    probing = asyncio.create_task(probe(client, waits_s))
    seconds = await work
    since_s = time.perf_counter() - seconds
    probing.cancel()
    await asyncio.wait([probing])
    return seconds, [wait_s for began_s, wait_s in waits_s if began_s >= since_s]


async def nothing(seconds: float) -> float:
    await asyncio.sleep(seconds)
    return seconds


def shown(waits_s: list[float]) -> str:
    return f"p50 {median(waits_s) * 1e3:.1f} ms, p99 {quantiles(waits_s, n=100)[-1] * 1e3:.1f} ms"


async def run(megabytes: int, rounds: int, rate: str, directory: Path) -> None:
    async with Cluster(directory, 3) as cluster, connect(cluster.servers) as client:
        await fill(client, megabytes)
        servers = ("--servers", ",".join(cluster.servers))
        pace = ("--rate", rate) if rate else ()
        alone_s: list[float] = []
        busy_s: list[float] = []
        speeds = []
        for number in range(rounds):
            create = command("backup", "create", str(directory / f"backup-{number}"), *pace, *servers)
            seconds, waits_s = await beside(client, asyncio.ensure_future(create))
            busy_s += waits_s
            speeds.append(megabytes / seconds)
            alone_s += (await beside(client, asyncio.ensure_future(nothing(seconds))))[1]
        print(f"create: {median(speeds):.0f} MB/s")
        again_s = await command("backup", "create", str(directory / "backup-0"), *servers)
        print(f"create again, with nothing new: {again_s:.1f} s")
        print(f"a record without a backup: {shown(alone_s)}")
        print(f"a record during a backup:  {shown(busy_s)}")
        ratio = median(busy_s) / median(alone_s)
        last = quantiles(busy_s, n=100)[-1] / quantiles(alone_s, n=100)[-1]
        print(f"ratio: p50 {ratio:.2f}, p99 {last:.2f}")
        restore = ("backup", "restore", str(directory / "backup-0"), "--topic", TOPIC, "--as", "new.", *servers)
        print(f"restore: {megabytes / await command(*restore):.0f} MB/s, into three replicas")


def main() -> None:
    """Print the figures."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--megabytes", type=int, default=500)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--rate", default="", help="as of `ottla backup create`, such as 50MB")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(run(options.megabytes, options.rounds, options.rate, Path(directory)))


if __name__ == "__main__":
    main()
