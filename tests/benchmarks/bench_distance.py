"""What distance costs a client: round trips of the SDK, and its rates against confluent-kafka with Apache Kafka.

    python -m tests.benchmarks.bench_distance [--jars DIR] [--round-trip-ms 60] [--megabytes 40] [--runs 5]

It needs root, util-linux, iproute2, nftables and gcc. Three nodes and the client each have a network namespace, and all
are equally far apart. Ottla uses TLS and SCRAM, and Kafka neither. A count is a time divided by the round-trip time, so
it includes the CPU's time. The rates are those of connected clients with default settings, idempotence and records of
1,000 bytes. The producer sends all records, and then flushes. Each figure is a median, after one run that is not
counted. Kafka is warmed up before the delays begin.
"""

import argparse
import asyncio
import json
import os
import secrets
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from statistics import median

from confluent_kafka import Consumer, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from ottla.client.client import Client, connect
from ottla.client.errors import OttlaError
from tests.chaos.lasting import real
from tests.chaos.lasting.real import KAFKA_PORT, NODE_PORT, Kafka, run_and_exit
from tests.chaos.proc import machines, sandbox
from tests.chaos.proc.machines import Machines, address_of
from tests.helpers.polling import until
from tests.processes.harness import NODE_COMMAND

VALUE = os.urandom(1000)
TOPICS = {"one": 1, "six": 6}
Figures = dict[str, float]


async def median_s(options: argparse.Namespace, run: Callable[[int], Awaitable[float]]) -> float:
    return median([await run(number) for number in range(1 + options.runs)][1:])


def spread_out(rig: Machines, options: argparse.Namespace) -> None:
    for number in rig.numbers:  # the router delays each packet once
        rig.delay(number, options.round_trip_ms / 1000)


async def rates(options: argparse.Namespace, **roles: Callable[[str, int, int], Awaitable[float]]) -> Figures:
    figures = {}
    for topic, partitions in TOPICS.items():
        for role, run in roles.items():
            took_s = await median_s(options, partial(run, topic, 1000 * options.megabytes))
            figures[f"{role}, partitions={partitions}"] = options.megabytes / took_s
    return figures


async def start_ottla(rig: Machines) -> Callable[[], Client]:
    servers = ",".join(f"{address_of(each)}:{NODE_PORT}" for each in rig.numbers)
    secret, password = rig.directory / "secret", rig.directory / "password"
    for file in (secret, password):
        file.touch(0o600)
        file.write_text(secrets.token_urlsafe(32))
    for number in rig.numbers:
        place = "--join", servers, "--advertise", address_of(number), "--data", str(rig.data_of(number))
        rig.start(number, *NODE_COMMAND, *place, "--secret-file", str(secret), "--admin-password-file", str(password))
    command = sys.executable, "-m", "ottla.cli.main", "cert", "ca", "--secret-file", secret
    ca = await asyncio.to_thread(subprocess.check_output, command, text=True)
    new_client = partial(connect, servers, user="admin", password=password.read_text(), ca=ca)

    async def is_ready() -> bool:
        try:
            async with new_client() as client:
                return sum(not each.fenced for each in client.cluster.brokers.values()) == len(rig.numbers)
        except OttlaError:
            return False

    await until(is_ready, interval_s=1)
    return new_client


async def measure_ottla(options: argparse.Namespace, directory: Path) -> Figures:
    new_client = await start_ottla(rig := Machines(directory, 3))
    spread_out(rig, options)

    async def first_send(run: int) -> float:
        began_s = time.monotonic()
        async with new_client() as new, new.producer() as producer:
            await producer.send("three", VALUE, partition=run % 3)
            return time.monotonic() - began_s

    async def first_record_of_a_group(run: int) -> float:
        async with new_client() as new:
            began_s = time.monotonic()
            async with new.consumer("three", group=f"group-{run}") as consumer:
                assert await consumer.poll(timeout_s=60)
                return time.monotonic() - began_s

    async def transaction(run: int) -> float:
        began_s = time.monotonic()
        async with client.transaction("id") as opened:
            for number in range(3):
                opened.send_nowait("three", VALUE, partition=number)
        return time.monotonic() - began_s

    async def produce(topic: str, count: int, run: int) -> float:
        async with client.producer(on_error="raise") as producer:
            await producer.send(topic, VALUE)
            began_s = time.monotonic()
            for _ in range(count):
                producer.send_nowait(topic, VALUE)
            await producer.flush()
            return time.monotonic() - began_s

    async def consume(topic: str, count: int, run: int) -> float:
        async with new_client() as new, new.consumer(topic) as consumer:
            assert await consumer.poll(timeout_s=60)
            began_s = time.monotonic()
            async for records in consumer.batches(max_records=1000):
                if (count := count - len(records)) <= 0:
                    break
            return time.monotonic() - began_s

    async with new_client() as client:
        for topic, partitions in (TOPICS | {"three": 3}).items():
            await client.admin.create_topic(topic, partitions=partitions, replication=3)
        for work in (first_send, first_record_of_a_group, transaction):
            count = 1000 * await median_s(options, work) / options.round_trip_ms
            print(f"{work.__name__.replace('_', ' '):26}{count:6.1f} round trips", flush=True)
        return await rates(options, producer=produce, consumer=consume)


async def measure_kafka(options: argparse.Namespace, directory: Path) -> Figures:
    kafka = Kafka(directory, options.jars.absolute())
    # Kafka's socket buffers of 100 KiB would limit each connection to a few MB/s. With -1, the kernel tunes them.
    buffers = "socket.send.buffer.bytes", "socket.receive.buffer.bytes", "replica.socket.receive.buffer.bytes"
    real.KAFKA_SETTINGS += "".join(f"{name}=-1\n" for name in buffers)
    for number in kafka.machines.numbers:
        kafka.start_node(number)
    await kafka.until_ready()
    config = {"bootstrap.servers": f"{address_of(1)}:{KAFKA_PORT}", "log_level": 0}
    admin, producer = AdminClient(config), Producer(config | {"enable.idempotence": True})
    await until(lambda: len(admin.list_topics(timeout=120).brokers) == 3)
    await kafka.warm_up()
    created = admin.create_topics([NewTopic(topic, partitions, 3) for topic, partitions in TOPICS.items()])
    await asyncio.gather(*map(asyncio.wrap_future, created.values()))
    spread_out(kafka.machines, options)

    async def produce(topic: str, count: int, run: int) -> float:
        began_s = time.monotonic()
        for _ in range(count):
            producer.produce(topic, VALUE)
        producer.flush()
        return time.monotonic() - began_s

    async def consume(topic: str, count: int, run: int) -> float:
        consumer = Consumer(config | {"group.id": "unused", "enable.auto.commit": False})
        consumer.assign([TopicPartition(topic, number, 0) for number in range(TOPICS[topic])])
        assert consumer.poll(60)
        began_s = time.monotonic()
        while count > 0:
            count -= len(consumer.consume(1000, 60))
        took_s = time.monotonic() - began_s
        consumer.close()
        return took_s

    return await rates(options, producer=produce, consumer=consume)


async def measure(options: argparse.Namespace, system: str, directory: str) -> None:
    figures = await (measure_ottla if system == "ottla" else measure_kafka)(options, Path(directory))
    await asyncio.to_thread(Path(directory, "rates.json").write_text, json.dumps(figures))


def in_sandbox(system: str) -> Figures:
    with tempfile.TemporaryDirectory() as directory:
        if code := sandbox.run_inside(__spec__.name, [*sys.argv[1:], "--inside", system, directory], limit_s=3600):
            raise SystemExit(code)
        return json.loads(Path(directory, "rates.json").read_text())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--jars", type=Path, help="of Apache Kafka")
    parser.add_argument("--round-trip-ms", type=float, default=60)
    parser.add_argument("--megabytes", type=int, default=40, help="of each run; they must fit into a producer's buffer")
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--inside", nargs=2, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inside:
        run_and_exit(measure(options, *options.inside))
    if reason := machines.why_not():
        parser.error(reason)
    ours, theirs = in_sandbox("ottla"), in_sandbox("kafka") if options.jars else {}
    for name, rate in ours.items():
        comparison = f"; Kafka {theirs[name]:.1f}; ratio {rate / theirs[name]:.2f}" if theirs else ""
        print(f"{name:26}{rate:6.1f} MB/s{comparison}")


if __name__ == "__main__":
    main()
