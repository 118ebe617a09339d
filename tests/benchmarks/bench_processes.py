"""One node against two of `ottla start --processes 2`, on two cores and with one replica, in turns.

    python -m tests.benchmarks.bench_processes [--rounds 8] [--seconds 1.5]

The client shares the cores with the nodes, so it does as little as possible. It repeats blocks of prebuilt requests
on 16 connections for each of two partitions, and wakes up only when a whole block has been answered.

Prints medians of the rounds. The ratio is the median of the ratios within a round. What other programs use of the cores
in the meantime is printed, too: it takes more from two nodes than from one.
"""

import argparse
import asyncio
import os
import select
import socket
import statistics
import struct
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from ottla.client.client import connect
from ottla.log.batch.batch_builder import BatchBuilder
from tests.processes.machine import Machine

PARTITIONS = 2
CONNECTIONS = 16  # for each partition
PRODUCE, VERSION = 0, 8
ERROR = struct.Struct(">h")


class Kind(NamedTuple):
    """The form of the requests. ``block`` requests are sent at once."""

    name: str
    records: int
    block: int


KINDS = (Kind("single records of 1 KB", 1, 8), Kind("batches of 64 KB", 64, 1))


def request(topic: str, partition: int, records: int) -> bytes:
    builder = BatchBuilder()
    for _ in range(records):
        builder.append(None, bytes(1000), (), timestamp_ms=int(time.time() * 1000))
    batch, name = builder.build(), topic.encode()
    body = struct.pack(">hhiih", -1, -1, 30_000, 1, len(name)) + name
    body += struct.pack(">iii", 1, partition, len(batch)) + batch
    head = struct.pack(">hhih", PRODUCE, VERSION, 1, 5) + b"bench"
    return struct.pack(">i", len(head) + len(body)) + head + body


class Sender:
    """One connection, on which the next block follows the answers to the last one."""

    def __init__(self, port: int, topic: str, partition: int, kind: Kind) -> None:
        self.kind = kind
        self.partition = partition
        self._block = request(topic, partition, kind.records) * kind.block
        self._error_at = 4 + 4 + 4 + 2 + len(topic) + 4 + 4
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.socket.sendall(request(topic, partition, kind.records))
        size = struct.unpack(">i", self.socket.recv(4, socket.MSG_PEEK))[0] + 4
        self._check(self.socket.recv(size, socket.MSG_WAITALL))
        self._responses = size * kind.block
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT, self._responses)

    def _check(self, responses: bytes) -> None:
        (error,) = ERROR.unpack_from(responses, self._error_at)
        assert not error, f"error {error}"

    def send(self) -> None:
        self.socket.sendall(self._block)

    def receive(self) -> int:
        """Return the number of records of the last block, all of which are stored."""
        self._check(self.socket.recv(self._responses, socket.MSG_WAITALL))
        return self.kind.records * self.kind.block


def load(senders: list[Sender], seconds: float) -> float:
    """Return the records a second. Each partition has a thread, so that no leader waits for another's full buffers."""
    by_partition = [[s for s in senders if s.partition == number] for number in range(PARTITIONS)]
    with ThreadPoolExecutor(PARTITIONS) as threads:
        return sum(threads.map(lambda some: load_one(some, seconds), by_partition))


def load_one(senders: list[Sender], seconds: float) -> float:
    by_number, ready = {sender.socket.fileno(): sender for sender in senders}, select.epoll()
    for number in by_number:
        ready.register(number, select.EPOLLIN)
    started, count = time.perf_counter(), 0
    for sender in senders:
        sender.send()
    waiting, spent = len(senders), 0.0
    while waiting:
        for number, _ in ready.poll():
            count += by_number[number].receive()
            spent = time.perf_counter() - started
            if spent < seconds:
                by_number[number].send()
            else:
                waiting -= 1
    return count / spent


class Turn(NamedTuple):
    """Records a second, the nodes' CPU seconds for a million of them, and the cores that other programs used."""

    rate: float
    cpu: float
    others: float


def busy_seconds() -> float:
    """Return the CPU time that all programs have used since the machine was started."""
    user, nice, system, _, _, *interrupts = Path("/proc/stat").read_text().splitlines()[0].split()[1:9]
    return sum(map(int, (user, nice, system, *interrupts))) / os.sysconf("SC_CLK_TCK")


async def leaders(machine: Machine, topic: str) -> list[int]:
    """Create the topic, and return the Kafka port of each partition's leader."""
    async with connect(machine.addresses) as client:
        await client.admin.create_topic(
            topic, partitions=PARTITIONS, replication=1, config={"file.delete.delay.ms": "0"}
        )
        [made] = [each for each in await client.admin.list_topics() if each.name == topic]
        ports = {
            node.endpoint.broker_id: node.endpoint.kafka_port for node in (await client.admin.describe_cluster()).nodes
        }
    return [ports[partition.leader] or 0 for partition in made.partitions]  # type: ignore[index]


async def measure(machine: Machine, number: int, kind: Kind, seconds: float) -> Turn:
    topic = f"t{number}"
    ports = await leaders(machine, topic)
    assert len(set(ports)) == machine.processes
    senders = [Sender(port, topic, partition, kind) for partition, port in enumerate(ports) for _ in range(CONNECTIONS)]
    load(senders, seconds / 10)
    nodes, client, everybody, started = machine.cpu_seconds(), time.process_time(), busy_seconds(), time.perf_counter()
    rate = load(senders, seconds)
    spent, nodes = time.perf_counter() - started, machine.cpu_seconds() - nodes
    others = busy_seconds() - everybody - nodes - (time.process_time() - client)
    for sender in senders:
        sender.socket.close()
    async with connect(machine.addresses) as client_of_nodes:
        await client_of_nodes.admin.delete_topic(topic)
    return Turn(rate, nodes / (rate * spent) * 1e6, others / spent)


async def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--rounds", type=int, default=8)
    parser.add_argument("--seconds", type=float, default=1.5)
    wanted = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        machines = [Machine(Path(directory) / f"m{processes}", processes) for processes in (1, 2)]
        try:
            for machine in machines:
                await machine.start()
                await machine.until_ready()
            for offset, kind in enumerate(KINDS):
                rounds: list[tuple[Turn, Turn]] = []
                for number in range(wanted.rounds):
                    turns = machines if number % 2 else machines[::-1]
                    found = {m.processes: await measure(m, 2 * number + offset, kind, wanted.seconds) for m in turns}
                    rounds.append((found[1], found[2]))
                show(kind, rounds)
        finally:
            for machine in machines:
                if machine.running:
                    await machine.stop()


def show(kind: Kind, rounds: list[tuple[Turn, Turn]]) -> None:
    ratios = sorted(two.rate / one.rate for one, two in rounds)
    quarter = len(ratios) // 4
    print(f"{kind.name}: ratio {statistics.median(ratios):.2f} [{ratios[quarter]:.2f}-{ratios[-1 - quarter]:.2f}]")
    for name, turns in zip(("one node ", "two nodes"), zip(*rounds, strict=True), strict=True):
        rate, cpu, others = (statistics.median(column) for column in zip(*turns, strict=True))
        print(
            f"  {name}  {rate:9,.0f} records/s, {cpu:.1f} CPU s a million; others used {others:.2f} cores", flush=True
        )


if __name__ == "__main__":
    asyncio.run(main())
