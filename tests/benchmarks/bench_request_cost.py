"""What one request costs a node, in function calls or in instructions, compared with another commit.

    python -m tests.benchmarks.bench_request_cost COMMIT [--instructions] [--rounds 4]

Unlike times, these counts hardly depend on the machine's load. One node has one partition, and its client has one
request in flight: with replicas or more partitions, a fixed cost of each request would be a smaller share. Calls are
those of Python and C functions on the event loop. Instructions are those in user space; they need valgrind. It
makes a request about 40 times slower, so the limit up to which a node treats a request as fast is raised as much.
"""

import argparse
import asyncio
import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from uuid import UUID

import aiohttp

from ottla.client.client import connect
from ottla.client.cluster.connection import Connection
from ottla.common.randomness import SystemRandomSource
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.protocol.fetch import FetchPartition, FetchRequest
from ottla.protocol.primitives import topic_id_bytes
from ottla.protocol.produce import ProducePartition, ProduceRequest
from tests.broker.kafka.both_paths import fetch, produce
from tests.broker.kafka.node import Raw
from tests.processes.harness import Cluster, NodeProcess

ROOT = Path(__file__).parents[2]
BATCHES = {"100 B": (1, 100), "64 KB": (64, 1000)}  # records, and the size of each
REQUESTS = 100  # of a round, and of the warm-up
COUNTING_NODE = """
import contextlib, os, signal, sys
from ottla.cli import main

assert main.__file__.startswith(os.environ["PYTHONPATH"]), main.__file__
if "valgrind" in os.environ.get("LD_PRELOAD", ""):
    with contextlib.suppress(ImportError):
        from ottla.broker.metrics import request_metrics
        request_metrics.FAST_S *= 40
calls = 0

def count(frame, event, argument):
    global calls
    calls += event == "call" or event == "c_call"

def dump(number, frame):
    global calls
    with open("dump.tmp", "w") as file:
        file.write(f"totals: {calls}")
    os.rename("dump.tmp", "dump.1")
    calls = 0
    sys.setprofile(count)

signal.signal(signal.SIGUSR1, dump)
main.main()
"""
CALLGRIND = ("valgrind", "--tool=callgrind", "--instr-atstart=no", "--callgrind-out-file=dump")
Send = Callable[[], Awaitable[None]]


async def counted(node: NodeProcess, instructions: bool) -> int:
    """Return the count since the last call."""
    if instructions:
        await control(node, "--dump")
    else:
        os.kill(node.pid, signal.SIGUSR1)
    while not (dumps := list(node.directory.parent.glob("dump.[0-9]*"))):
        await asyncio.sleep(0.005)
    [dump] = dumps
    [total] = re.findall(r"^totals: (\d+)", dump.read_text(), re.MULTILINE)
    dump.unlink()
    return int(total)


async def control(node: NodeProcess, option: str) -> None:
    command = ["callgrind_control", option, str(node.pid)]
    await asyncio.to_thread(subprocess.run, command, check=True, capture_output=True)


def cases(raw: Raw, sdk: Connection, topic: str, topic_id: str, batch: bytes) -> dict[str, Send]:
    async def kafka_produce(request: object) -> None:
        assert not raw.ask(request).responses[0].partition_responses[0].error_code

    async def kafka_fetch(request: object) -> None:
        assert len(raw.ask(request).responses[0].partitions[0].records) == len(batch)

    async def sdk_produce() -> None:
        request = ProduceRequest(-1, 30_000, (ProducePartition(topic_id, 0, len(batch)),))
        assert not (await sdk.request(request, (batch,), timeout_s=60)).message.partitions[0].error

    async def sdk_fetch() -> None:
        request = FetchRequest(500, 1, 1 << 20, (FetchPartition(topic_id, 0, 0, max_bytes=len(batch)),))
        assert len((await sdk.request(request, timeout_s=60)).body) == len(batch)

    wanted = UUID(bytes=topic_id_bytes(topic_id)), {"partition_max_bytes": len(batch)}
    return {
        "Kafka produce, acks=all": partial(kafka_produce, produce(topic, batch)),
        "Kafka produce, acks=1": partial(kafka_produce, produce(topic, batch, acks=1)),
        "Kafka fetch": partial(kafka_fetch, fetch(*wanted)),
        "Kafka fetch with a rack": partial(kafka_fetch, fetch(*wanted, rack_id="r")),
        "SDK produce": sdk_produce,
        "SDK fetch": sdk_fetch,
    }


async def measure(directory: Path, rounds: int, instructions: bool) -> dict[str, float]:
    """Return the cost of a request in each case. ``directory`` has the code in ``ottla``."""
    costs = {}
    cluster = Cluster(directory, 1, "--set", "broker.session.timeout.ms=600000", kafka=True)
    node = cluster.node(1)
    node.command = (*(CALLGRIND if instructions else ()), sys.executable, "-c", COUNTING_NODE, "start")
    node.environment = {**os.environ, "PYTHONPATH": str(directory), "PYTHONHASHSEED": "0"}
    async with cluster, aiohttp.ClientSession() as session, connect(cluster.servers) as client:
        sdk = await Connection.open(session, "127.0.0.1", node.port, SystemRandomSource())
        for topic in ("batches-1", "batches-64"):
            await client.admin.create_topic(topic, partitions=1)
        if instructions:
            await control(node, "--instr=on")
        with Raw(node.kafka_address) as raw:
            for size, (records, record_bytes) in BATCHES.items():
                builder, topic = BatchBuilder(), f"batches-{records}"
                for _ in range(records):
                    builder.append(None, b"x" * record_bytes, timestamp_ms=client.cluster.clock.now_ms())
                topic_id = (await client.admin.describe_topic(topic)).topic_id
                for name, send in cases(raw, sdk, topic, topic_id, bytes(builder.build())).items():
                    for _ in range(REQUESTS):
                        await send()
                    await counted(node, instructions)
                    counts = []
                    for _ in range(rounds):
                        for _ in range(REQUESTS):
                            await send()
                        counts.append(await counted(node, instructions))
                    costs[f"{name}, {size}"] = min(counts) / REQUESTS  # with the least of the node's periodic work
        await sdk.close()
    return costs


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("--instructions", action="store_true")
    parser.add_argument("--rounds", type=int, default=4)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as old, tempfile.TemporaryDirectory() as new:
        archive = subprocess.check_output(["git", "archive", "--prefix=ottla/", options.commit], cwd=ROOT)
        subprocess.run(["tar", "-x", "-C", old], input=archive, check=True)
        Path(new, "ottla").symlink_to(ROOT)
        before, after = (asyncio.run(measure(Path(code), options.rounds, options.instructions)) for code in (old, new))
    print(f"| {'instructions' if options.instructions else 'calls'} per request | {options.commit} | now | change |")
    for name, cost in before.items():
        print(f"| {name} | {cost:,.0f} | {after[name]:,.0f} | {100 * (after[name] / cost - 1):+.1f} % |")


if __name__ == "__main__":
    main()
