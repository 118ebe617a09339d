"""Compares transactions with the same work without them, in interleaved rounds on three real nodes. Prints ratios.

    python -m tests.benchmarks.bench_transactions [--rounds 5]

Records have 1 KB. Nothing is asserted.
"""

import argparse
import asyncio
import statistics
import tempfile
import time
import tracemalloc
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable
from pathlib import Path

import uvloop

from ottla.broker.coordinator.transaction.records import (
    TransactionMetadata,
    TransactionState,
    decode_record,
    encode_key,
    encode_value,
)
from ottla.broker.coordinator.transaction.shard import TransactionLimits, TransactionShard
from ottla.client.client import Client, connect
from ottla.client.producer import RecordFuture
from ottla.log.model import ProducerId, TopicPartition
from tests.processes.harness import Cluster

VALUE = bytes(1000)
COMMIT_EVERY_S, TURN_S, TURNS = 0.1, 0.5, 6
IN_FLIGHT, STEP = (200, 1000), 200
TIMES = 200
RECORDS = 60_000
AT_ONCE = 100
OPEN = 10_000
Round = dict[str, float]


async def produced(client: Client, in_flight: int, *, in_transactions: bool) -> float:
    """Return the records a second of one producer that waits while ``in_flight`` records are not acknowledged.

    In transactions it commits each 100 ms.
    """
    began = time.perf_counter()
    count = 0
    while time.perf_counter() - began < TURN_S:
        sender = client.transaction("produce") if in_transactions else client.producer()
        ends = time.perf_counter() + (COMMIT_EVERY_S if in_transactions else TURN_S)
        sent: deque[RecordFuture] = deque()
        async with sender as open_sender:
            while time.perf_counter() < ends:
                first, *_ = [open_sender.send_nowait("t", VALUE) for _ in range(STEP)]
                sent.append(first)
                if len(sent) * STEP >= in_flight:
                    await sent.popleft()
                count += STEP
    return count / (time.perf_counter() - began)


async def throughput(client: Client, in_flight: int) -> float:
    """Return the ratio of the speed with transactions to that without. Short turns even out the load of the machine."""
    plain = in_transactions = 0.0
    for _ in range(TURNS):
        plain += await produced(client, in_flight, in_transactions=False)
        in_transactions += await produced(client, in_flight, in_transactions=True)
    return in_transactions / plain


async def timed(work: Callable[[], Awaitable[object]]) -> list[float]:
    """Return the seconds of each of TIMES calls, sorted."""
    found = []
    for _ in range(TIMES):
        began = time.perf_counter()
        await work()
        found.append(time.perf_counter() - began)
    return sorted(found)


async def latencies(client: Client) -> Round:
    """Return the times of a commit and of a transaction of one record, each divided by that of a record."""
    commits: list[float] = []

    async def transact() -> None:
        async with client.transaction("single", linger_ms=0) as transaction:
            await transaction.send("t", VALUE, partition=0)
            began = time.perf_counter()
        commits.append(time.perf_counter() - began)

    async with client.producer(linger_ms=0) as producer:
        await producer.send("t", VALUE, partition=0)
        record = await timed(lambda: producer.send("t", VALUE, partition=0))
    await transact()
    commits.clear()
    whole = await timed(transact)
    commits.sort()
    p50, p99 = TIMES // 2, TIMES * 99 // 100
    return {
        "commit p50, in records": commits[p50] / record[p50],
        "commit p99, in records": commits[p99] / record[p99],
        "one transaction after another, in records": whole[p50] / record[p50],
    }


async def at_once(client: Client) -> float:
    """Return the transactions a second of AT_ONCE ids, divided by the records a second of as many tasks."""

    async def of_records() -> None:
        async with client.producer(linger_ms=0) as producer:
            for number in range(10):
                await producer.send("t", VALUE, partition=number % 6)

    async def of_transactions(name: int) -> None:
        for number in range(10):
            async with client.transaction(f"id-{name}", linger_ms=0) as transaction:
                await transaction.send("t", VALUE, partition=number % 6)

    await asyncio.gather(*(of_transactions(name) for name in range(AT_ONCE)))  # once, so that the ids are known
    took = []
    for work in (lambda _: of_records(), of_transactions):
        began = time.perf_counter()
        await asyncio.gather(*(work(name) for name in range(AT_ONCE)))
        took.append(time.perf_counter() - began)
    return took[0] / took[1]


async def consumed(client: Client, topic: str, isolation: str) -> float:
    """Return the records a second."""
    began, count = time.perf_counter(), 0
    async with client.consumer(topic, isolation=isolation) as consumer:
        async for _ in consumer.read_to_end():
            count += 1
    return RECORDS / (time.perf_counter() - began)


async def fill(client: Client) -> None:
    """Write one topic with committed transactions, and one where every second one was aborted."""
    for topic, aborts in (("committed", False), ("half", True)):
        await client.admin.create_topic(topic, partitions=1, replication=3)
        for number in range(RECORDS // 500):
            try:
                async with client.transaction(topic) as transaction:
                    for _ in range(500):
                        transaction.send_nowait(topic, VALUE)
                    if aborts and number % 2:
                        await transaction.flush()
                        raise InterruptedError
            except InterruptedError:
                pass


async def measure(servers: list[str], rounds: int) -> dict[str, list[float]]:
    found: defaultdict[str, list[float]] = defaultdict(list)
    async with connect(servers) as client:
        await client.admin.create_topic("t", partitions=6, replication=3)
        await fill(client)
        for number in range(rounds + 1):
            one = {
                f"produce, a commit each 100 ms, {in_flight} in flight": await throughput(client, in_flight)
                for in_flight in IN_FLIGHT
            }
            one |= await latencies(client)
            one["transactions of 100 ids at once, to records"] = await at_once(client)
            for topic, name in (("committed", "nothing aborted"), ("half", "half aborted")):
                every = await consumed(client, topic, "read_uncommitted")
                one[f"read committed records, {name}"] = await consumed(client, topic, "read_committed") / every
            if number:  # the first one only warms up
                for name, ratio in one.items():
                    found[name].append(ratio)
    return found


def many_open() -> tuple[float, float]:
    """Return the bytes that a coordinator needs for an open transaction, and the seconds to load OPEN of them."""
    partitions = frozenset({TopicPartition("orders", 1), TopicPartition("bills", 2)})
    transaction = TransactionMetadata(ProducerId(1), 1, 60_000, TransactionState.ONGOING, partitions, 1_000, 1_000, 2)
    records = [(encode_key(f"worker-{number}"), encode_value(transaction)) for number in range(OPEN)]
    tracemalloc.start()
    shard = load(records)
    size = tracemalloc.get_traced_memory()[0] / len(shard.transactions)
    tracemalloc.stop()
    began = time.perf_counter()
    load(records)
    return size, time.perf_counter() - began


def load(records: list[tuple[bytes, bytes]]) -> TransactionShard:
    """Load records as a new coordinator does."""
    shard = TransactionShard(TransactionLimits())
    for key, value in records:
        record = decode_record(key, value)
        assert record is not None
        shard.replay(record, 1_000)
    shard.loaded(0.0, 1_000)
    return shard


async def main(rounds: int) -> None:
    size, load_s = many_open()
    print(f"{OPEN:,} open transactions: {size:.0f} bytes each, loaded in {load_s:.2f} s")
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster(Path(directory), 3) as cluster:
            found = await measure(cluster.servers, rounds)
    for name, ratios in found.items():
        print(f"{name:52} {statistics.median(ratios):6.2f}   ({min(ratios):.2f} to {max(ratios):.2f})")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    uvloop.run(main(parser.parse_args().rounds))
