"""Counts the modules, functions and calls that one operation runs through, on three nodes and the client.

    OTTLA_INTERPRETED=1 python -m tests.benchmarks.bench_code_paths [--modules]

Functions that also run in an idle cluster do not count. It uses only the public API, so it runs with any release.
The profiler does not see compiled functions.
"""

import argparse
import asyncio
import sys
import threading
from collections import Counter

import confluent_kafka

import ottla.client as ottla
from ottla.client.testing import cluster

REPETITIONS = 30
IDLE_S = 12


class Calls:
    """Counts the calls of Ottla's functions in all threads that start after it."""

    def __init__(self):
        self._counts = Counter()
        threading.setprofile(self._count)
        sys.setprofile(self._count)

    def _count(self, frame, event, argument):
        if event == "call" and (module := frame.f_globals.get("__name__", "")).startswith("ottla."):
            self._counts[module, frame.f_code.co_qualname] += 1

    def take(self):
        counts, self._counts = self._counts, Counter()
        return counts


async def measure(servers, calls, lists_modules):
    settings = {"bootstrap.servers": ",".join(servers.kafka_servers)}
    kafka_producer = confluent_kafka.Producer({**settings, "enable.idempotence": True})
    kafka_consumer = confluent_kafka.Consumer({**settings, "group.id": "readers"})

    async def kafka_produce(number):
        kafka_producer.produce("records", b"x", partition=number % 3)
        await asyncio.to_thread(kafka_producer.flush)

    async def sdk_produce(number):
        await producer.send("records", b"x")

    async def kafka_commit(number):
        offsets = [confluent_kafka.TopicPartition("records", 0, number)]
        await asyncio.to_thread(kafka_consumer.commit, offsets=offsets, asynchronous=False)

    async def job(number):
        await producer.send("jobs", b"x")
        await (await queue.take()).ack()

    operations = (kafka_produce, sdk_produce, kafka_commit, job)
    async with ottla.connect(servers) as client:
        for topic in ("records", "jobs"):
            await client.admin.create_topic(topic, partitions=3)
        async with client.producer() as producer, client.queue("jobs", group="workers") as queue:
            for operation in operations:
                for number in range(8):
                    await operation(number)
            await asyncio.sleep(2)
            calls.take()
            await asyncio.sleep(IDLE_S)
            idle = calls.take()
            for operation in operations:
                await operation(0)
                calls.take()
                for number in range(REPETITIONS):
                    await operation(number)
                own = {key: n for key, n in calls.take().items() if key not in idle and 2 * n >= REPETITIONS}
                modules = sorted({module for module, _ in own})
                per_operation = sum(own.values()) / REPETITIONS
                print(f"{operation.__name__}: {len(modules)} modules, {len(own)} functions, {per_operation:.0f} calls")
                if lists_modules:
                    print(*modules, sep="\n")
    kafka_consumer.close()


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--modules", action="store_true", help="list the modules")
    lists_modules = parser.parse_args().modules
    calls = Calls()
    with cluster(nodes=3, kafka=True) as servers:
        asyncio.run(measure(servers, calls, lists_modules))
    sys.setprofile(None)  # modules lose their names while the interpreter exits


if __name__ == "__main__":
    main()
