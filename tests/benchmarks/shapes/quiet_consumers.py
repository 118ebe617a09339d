"""The consumers of the shape quiet. Arguments: sdk|confluent SERVERS TOPIC. The output is that of load.go."""

import asyncio
import json
import sys
import threading
import time

from confluent_kafka import OFFSET_END, Consumer, TopicPartition

from ottla.client.client import connect

CONSUMERS = 5
WARM_UP_S = 3


class Samples:
    """End-to-end latencies in milliseconds, and the number of errors."""

    def __init__(self) -> None:
        self.latencies: list[float] = []
        self.failures = 0
        self.ready: set[int] = set()  # consumers that have received a record

    def add(self, consumer: int, value: bytes) -> None:
        self.latencies.append((time.time_ns() - int.from_bytes(value[:8], "big")) / 1e6)
        self.ready.add(consumer)


def with_confluent(index: int, servers: str, topic: str, samples: Samples, stopped: threading.Event) -> None:
    consumer = Consumer({"bootstrap.servers": servers, "group.id": topic, "enable.auto.commit": False})
    partitions = consumer.list_topics(topic, timeout=60).topics[topic].partitions
    consumer.assign([TopicPartition(topic, number, OFFSET_END) for number in partitions])
    while not stopped.is_set():
        if (message := consumer.poll(0.5)) is None:
            continue
        if message.error():
            samples.failures += 1
        else:
            samples.add(index, message.value() or b"")
    consumer.close()


async def with_sdk(index: int, servers: str, topic: str, samples: Samples) -> None:
    async with connect(servers.split(",")) as client, client.consumer(topic, start="latest") as consumer:
        async for record in consumer:
            samples.add(index, record.value or b"")


async def main(client: str, servers: str, topic: str) -> None:
    samples, stopped = Samples(), threading.Event()
    async with asyncio.TaskGroup() as group:
        try:
            tasks = [
                group.create_task(
                    with_sdk(index, servers, topic, samples)
                    if client == "sdk"
                    else asyncio.to_thread(with_confluent, index, servers, topic, samples, stopped)
                )
                for index in range(CONSUMERS)
            ]
            while len(samples.ready) < CONSUMERS:
                await asyncio.sleep(0.1)
            await asyncio.sleep(WARM_UP_S)
            samples.latencies, samples.failures = [], 0
            print("measuring", flush=True)
            await asyncio.to_thread(sys.stdin.read)
            print(json.dumps({"latencies": samples.latencies[:], "failures": samples.failures}), flush=True)
        finally:
            stopped.set()
        for task in tasks:
            task.cancel()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
