"""Measures how much of its quota a user gets with 1, 12 and 100 clients.

    python -m tests.benchmarks.bench_quotas [--seconds 120] [--quota 200000] [--ahead 100000] [--jars DIR]

All cases run side by side on one node, each with a quota of its own: a user for the SDK, a client id for librdkafka.
Clients have default settings, and records have 10 KB. Each producer keeps ``--ahead`` bytes unacknowledged. ``--jars``
names Apache Kafka's, whose broker then gets the cases of librdkafka in the same run.

The ratio is what was stored or received, divided by the quota. Records fail if a producer buffers more than its share
of the quota carries within its delivery timeout. Fifteen seconds after all clients have left, a new one of each case
writes or reads one small record. Nothing is asserted.
"""

import argparse
import asyncio
import contextlib
import logging
import secrets
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import confluent_kafka as ck

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError
from tests.benchmarks.warm_up import warm_up_brokers
from tests.compatibility.oracle import ApacheKafka
from tests.processes.harness import Cluster

RECORD = bytes(10_000)
PASSWORD = "a password for a benchmark"
QUIET_S, POLL_S, SMALL_TIMEOUT_S = 15, 0.25, 60
ONE_BROKER = "default.replication.factor=1\nmin.insync.replicas=1\nnum.partitions=1\noffsets.topic.replication.factor=1"


@dataclass
class Case:
    broker: str
    library: str
    work: str
    clients: int
    kafka_servers: str
    servers: list[str]
    received: int = 0
    failed: int = 0
    small_s: float = float("inf")

    @property
    def name(self) -> str:
        """The user or client id, and the topic of producers."""
        return f"{self.library}-{self.work}-{self.clients}"


def librdkafka(kind: Any, servers: str, client_id: str, **more: Any) -> Any:
    group = {"group.id": client_id, "enable.auto.commit": False} if kind is ck.Consumer else {}
    return kind({"bootstrap.servers": servers, "client.id": client_id, "log_level": 0, **group, **more})


def fill(servers: str, cases: list[Case], size: int) -> None:
    producer = librdkafka(ck.Producer, servers, "filler", **{"batch.size": 110_000})
    for topic in ("small", *(case.name for case in cases)):
        producer.produce(topic, b"x")
    for _ in range(size // len(RECORD)):
        producer.produce("full", RECORD)
    assert not producer.flush(120)


def stored_bytes(case: Case) -> int:
    with contextlib.closing(librdkafka(ck.Consumer, case.kafka_servers, "counter")) as consumer:
        return (consumer.get_watermark_offsets(ck.TopicPartition(case.name, 0), 30)[1] - 1) * len(RECORD)


async def run_librdkafka(case: Case, ahead: int) -> None:
    def delivered(error: Any, _: object) -> None:
        case.failed += error is not None

    client = librdkafka(ck.Producer if case.work == "produce" else ck.Consumer, case.kafka_servers, case.name)
    try:
        if case.work == "consume":
            client.assign([ck.TopicPartition("full", 0, 0)])
        while True:
            if case.work == "consume":
                case.received += sum(len(each) for each in client.consume(1_000, 0))
            else:
                client.poll(0)
                for _ in range(ahead // len(RECORD) - len(client)):
                    client.produce(case.name, RECORD, on_delivery=delivered)
            await asyncio.sleep(POLL_S)
    finally:
        if case.work == "produce":
            client.purge(blocking=False)
            client.poll(0)
        await asyncio.to_thread(client.close)


async def run_sdk(case: Case, ahead: int, client: Client) -> None:
    if case.work == "produce":

        async def send(producer: Any) -> None:
            while True:
                try:
                    await producer.send(case.name, RECORD)
                except OttlaError:
                    case.failed += 1

        async with client.producer() as producer:
            await asyncio.gather(*(send(producer) for _ in range(ahead // len(RECORD))))
    elif case.work == "consume":
        async with client.consumer("full", start="earliest") as consumer:
            async for record in consumer:
                case.received += len(record.value)
    else:
        async with client.queue("full", group=case.name, start="earliest") as queue:
            async for job in queue:
                case.received += len(job.value)
                await job.ack()


def small_by_librdkafka(case: Case) -> None:
    began_s = time.monotonic()
    if case.work == "produce":
        producer = librdkafka(ck.Producer, case.kafka_servers, case.name)
        producer.produce("small", b"x")
        is_served = not producer.flush(SMALL_TIMEOUT_S)
    else:
        with contextlib.closing(librdkafka(ck.Consumer, case.kafka_servers, case.name)) as consumer:
            consumer.assign([ck.TopicPartition("small", 0, 0)])
            is_served = consumer.poll(SMALL_TIMEOUT_S) is not None
    case.small_s = time.monotonic() - began_s if is_served else float("inf")


async def small_by_sdk(case: Case) -> None:
    async with connect(case.servers, user=case.name, password=PASSWORD) as client:
        began_s = time.monotonic()
        if case.work == "produce":
            async with client.producer() as producer:
                await producer.send("small", b"x")
                case.small_s = time.monotonic() - began_s
        else:
            async with client.consumer("small", start="earliest") as consumer:
                await anext(consumer)
                case.small_s = time.monotonic() - began_s


async def measure(cases: list[Case], options: argparse.Namespace) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(500))
    connected, work = contextlib.AsyncExitStack(), []
    for case in (each for each in cases for _ in range(each.clients)):
        if case.library == "sdk":  # hundreds of logins take a while, so they come first
            client = await connected.enter_async_context(connect(case.servers, user=case.name, password=PASSWORD))
            work.append(run_sdk(case, options.ahead, client))
        else:
            work.append(run_librdkafka(case, options.ahead))
    began_s, running = time.monotonic(), [asyncio.create_task(each) for each in work]
    await asyncio.sleep(options.seconds)
    received = [case.received for case in cases]
    stored = await asyncio.gather(*(asyncio.to_thread(stored_bytes, case) for case in cases))
    allowed = options.quota * (time.monotonic() - began_s)
    failed = [case.failed for case in cases]
    ended = [task.exception() for task in running if task.done()]
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)
    await connected.aclose()
    await asyncio.sleep(QUIET_S)
    await asyncio.gather(
        *(
            small_by_sdk(each) if each.library == "sdk" else asyncio.to_thread(small_by_librdkafka, each)
            for each in cases
        )
    )
    print("broker  library     work     clients  ratio  failed records  small request")
    for case, read, written, failures in zip(cases, received, stored, failed, strict=True):
        what = f"{case.broker:7} {case.library:11} {case.work:8} {case.clients:7}"
        print(f"{what} {(read + written) / allowed:6.2f} {failures:15} {case.small_s:12.2f} s")
    print(f"{len(ended)} clients ended with an error", *{repr(error) for error in ended}, sep="\n")


def cases_of(broker: str, library: str, works: tuple[str, ...], kafka_servers: str, servers: list[str]) -> list[Case]:
    return [Case(broker, library, work, n, kafka_servers, servers) for work in works for n in (1, 12, 100)]


async def run(options: argparse.Namespace, directory: Path) -> None:
    works, size = ("produce", "consume"), int(2 * options.quota * options.seconds)
    limits = dict.fromkeys(works, options.quota)
    async with contextlib.AsyncExitStack() as stack:
        (secret := directory / "cluster.key").write_text(secrets.token_hex(16))
        secret.chmod(0o600)
        node = await stack.enter_async_context(Cluster(directory, 1, "--secret-file", str(secret), kafka=True))
        cases = cases_of("ottla", "sdk", (*works, "queue"), node.kafka_servers, node.servers)
        cases += cases_of("ottla", "librdkafka", works, node.kafka_servers, [])
        async with connect(node.servers) as client:
            for topic in ("full", "small", *(case.name for case in cases)):
                await client.admin.create_topic(topic, partitions=1)
            fill(node.kafka_servers, cases, size)
            for case in cases:
                if case.library == "sdk":
                    await client.admin.add_user(case.name, PASSWORD)
                await client.admin.set_quota(limits, **{"user" if case.library == "sdk" else "client": case.name})
            await client.admin.set_security_mode("trial")  # in mode open, the SDK does not log in
        if options.jars:
            kafka = ApacheKafka(directory / "kafka", Path(options.jars), 1, ONE_BROKER)
            stack.push_async_exit(kafka.__aexit__)
            await kafka.start()
            await warm_up_brokers(kafka.kafka_servers, kafka.pids)
            cases += (theirs := cases_of("kafka", "librdkafka", works, kafka.kafka_servers, []))
            fill(kafka.kafka_servers, theirs, size)
            rates = f"producer_byte_rate={options.quota},consumer_byte_rate={options.quota}"
            tool = ("java", "-cp", f"{options.jars}/*", "org.apache.kafka.tools.ConfigCommand", "--bootstrap-server")
            change = ("--alter", "--entity-type", "clients", "--entity-default", "--add-config", rates)
            await asyncio.to_thread(subprocess.run, (*tool, kafka.kafka_servers, *change), check=True)
        await measure(cases, options)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=int, default=120)
    parser.add_argument("--quota", type=int, default=200_000, help="bytes per second")
    parser.add_argument("--ahead", type=int, default=100_000, help="bytes that each producer keeps unacknowledged")
    parser.add_argument("--jars", default="")
    logging.getLogger("ottla.client").setLevel(logging.CRITICAL)
    with tempfile.TemporaryDirectory(prefix="ottla-quotas-") as directory:
        asyncio.run(run(parser.parse_args(), Path(directory)))


if __name__ == "__main__":
    main()
