"""CPU per operation of several installations of Ottla, which get identical requests.

    python -m tests.benchmarks.bench_lockstep --candidate old=OLD/bin/python --candidate new=python:.editable

Real clients make larger batches when a node is slower, so their CPU per record hides a gain. Here the work is fixed: a
round of requests begins when all responses of the previous round have been checked. Each candidate has a cluster of
three nodes. The clusters take short turns, so that other load on the machine affects them equally. A ratio is the
median over the turns, relative to the first candidate. The kernel's share comes from clock ticks, and needs many turns.

shape      a round                                                                        an operation
wide       4 producers send 25 small batches to each node; 300 partitions, all consumed   a batch
requests   200 producers send one small batch each                                        a request
fanout     one record, for which 50 consumers wait                                        a fetch
commits    30 groups commit an offset                                                     a commit
single     one request with one small batch                                               a request
large      4 producers send a batch of 64 records of 1 KB to each node; all consumed      a batch
"""

import argparse
import asyncio
import itertools
import os
import re
import resource
import shutil
import signal
import ssl
import statistics
import tempfile
import time
import urllib.request
from base64 import b64encode
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from random import Random

from ottla.broker.kafka.versions import ApiKey
from ottla.client.client import connect
from ottla.log.batch.compression import Compression
from tests.benchmarks.lockstep_client import (
    CLIENT_ID,
    TIMEOUT_S,
    Committer,
    Connection,
    Consumer,
    Producer,
    Records,
    Topic,
)
from tests.helpers.certificates import SECRET, trusting
from tests.processes.harness import NODE_COMMAND, Cluster

USER, SUPER_USER, PASSWORD = "load", "admin", "password"
CA = Path("tls", "ca.pem")
WARM_UP_TURNS = 2
GROUPS = 30
HIGH_QUOTA = {"produce": 1e12, "consume": 1e12, "requests": 1e5}
FALLBACKS = re.compile(r"^(ottla_data_path_fallbacks_total(?:\{.*\})?) (\S+)$", re.MULTILINE)

Rounds = Iterator[int]
"""Each step runs a round, and yields the number of its operations."""


class Candidate:
    """The cluster of one installation, and the connections to it."""

    def __init__(self, argument: str, directory: Path, options: argparse.Namespace) -> None:
        self.name, _, installation = argument.partition("=")
        python, *path = installation.split(":")
        self.options = options
        self._tls: ssl.SSLContext | None = None
        self._login: dict[str, object] = {}
        self._connections: list[Connection] = []
        secret = directory / "cluster.key"
        secret.write_bytes(SECRET)
        secret.chmod(0o600)
        self.cluster = Cluster(directory, 3, *(("--secret-file", str(secret)) if options.secure else ()), kafka=True)
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
        for node in self.cluster:  # it has another working directory, so paths must be absolute
            node.command = (os.path.abspath(shutil.which(python) or python), *NODE_COMMAND[1:])
            node.environment = inherited | {"PYTHONPATH": ":".join(map(os.path.abspath, path))}

    async def start(self) -> None:
        await self.cluster.start()
        if self.options.secure:
            await self._secure()
        async with connect(self.cluster.servers, **self._login) as client:
            if self.options.quota:
                await client.admin.set_quota(HIGH_QUOTA, client=CLIENT_ID)
            for name in self.options.shapes:
                await client.admin.create_topic(name, SHAPES[name].partitions, 3, {"min.insync.replicas": 2})
            for name in self.options.shapes:  # the SDK retries until each leader serves, which the load does not
                await client.admin.offsets_for_time(name, 0)

    async def _secure(self) -> None:
        async with connect(self.cluster.servers) as client:
            await client.admin.add_user(SUPER_USER, PASSWORD, is_super=True)
            await client.admin.set_security_mode("trial")
            await client.admin.add_user(USER, PASSWORD)
            await client.admin.grant(USER, "produce", list(SHAPES))
            await client.admin.grant(USER, "consume", list(SHAPES), groups="group-*")
            while not all((node.directory / CA).exists() for node in self.cluster):
                await asyncio.sleep(0.02)
            await client.admin.set_security_mode("on")
        # Without a restart, nodes of one machine would keep their plain connections to each other.
        await asyncio.gather(*(node.stop() for node in self.cluster))
        await self.cluster.start()
        ca = self.cluster.node(1).directory / CA
        self._tls, self._login = trusting(ca), {"user": SUPER_USER, "password": PASSWORD, "ca": ca}

    def connect(self, port: int | None = None) -> Connection:
        self._connections.append(connection := Connection(port or self.cluster.node(1).kafka_port, self._tls))
        if self.options.secure:
            connection.log_in(USER, PASSWORD)
        return connection

    def disconnect(self) -> None:
        while self._connections:
            self._connections.pop().close()

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.cluster)

    def ticks(self) -> Counter[str]:
        found = Counter[str]()
        for node in self.cluster:
            user, kernel = Path(f"/proc/{node.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
            found.update(user=int(user), kernel=int(kernel))
        return found

    def until_idle(self) -> None:
        """Wait for the work that follows the last response, such as replication with acks=1, for up to a second."""
        for _ in range(100):
            before = self.cpu_seconds()
            time.sleep(0.01)
            if self.cpu_seconds() - before < 0.001:
                return

    def fallbacks(self) -> Counter[str]:
        """Return the non-zero samples of the metric, summed over the nodes."""
        found = Counter[str]()
        for node in self.cluster:
            request = urllib.request.Request(f"{'https' if self._tls else 'http'}://{node.address}/metrics")
            if self._tls:
                request.add_header("Authorization", b"Basic " + b64encode(f"{SUPER_USER}:{PASSWORD}".encode()))
            with urllib.request.urlopen(request, timeout=TIMEOUT_S, context=self._tls) as response:
                found.update({name: int(float(value)) for name, value in FALLBACKS.findall(response.read().decode())})
        return +found


def traffic(
    candidate: Candidate,
    topic: Topic,
    *,
    producers: int = 1,
    requests: int = 1,  # of each producer in a round, to different nodes
    batches: int = 1,  # in a request
    records: int = 1,  # in a batch
    value_bytes: int = 200,
    consumers: int = 0,  # of each partition
) -> Rounds:
    options, rng, ports = candidate.options, Random(1), list(topic.led)
    content = Records(records, value_bytes, Compression.LZ4 if options.secure else Compression.NONE)
    writers = [
        Producer({port: candidate.connect(port) for port in ports}, topic, content, 1 if options.acks == "1" else -1)
        for _ in range(producers)
    ]
    for port, partitions in topic.led.items():  # the first append to a partition costs more than later ones
        writers[0].send(port, partitions)
    writers[0].flush()
    readers = [
        Consumer(candidate.connect(port), topic, port, not options.no_sessions, options.read_committed)
        for port in ports * consumers
    ]
    while True:
        ends = topic.ends.copy()
        for writer in writers:
            for port in rng.sample(ports, requests):
                writer.send(port, rng.sample(topic.led[port], batches))
        for partition, base_offset in sorted(batch for writer in writers for batch in writer.flush()):
            assert base_offset == ends[partition], f"partition {partition}: {base_offset}, not {ends[partition]}"
            ends[partition] += records
        for reader in readers:
            reader.catch_up()
        yield producers * requests * batches * max(consumers, 1)


def commits(candidate: Candidate, topic: Topic) -> Rounds:
    bootstrap, committers = candidate.connect(), []
    for group in (f"group-{number}" for number in range(GROUPS)):
        coordinator = bootstrap.ask(ApiKey.FIND_COORDINATOR, 3, key=group, key_type=0)
        committers.append(Committer(candidate.connect(coordinator.port), group, topic))
    for offset in itertools.count():
        for committer in committers:
            committer.send(offset)
        for committer in committers:
            committer.receive()
        yield GROUPS


@dataclass(frozen=True)
class Shape:
    partitions: int
    rounds_per_turn: int
    rounds: Callable[[Candidate, Topic], Rounds]


SHAPES = {
    "wide": Shape(300, 8, partial(traffic, producers=4, requests=3, batches=25, consumers=1)),
    "requests": Shape(12, 6, partial(traffic, producers=200)),
    "fanout": Shape(6, 25, partial(traffic, consumers=50)),
    "commits": Shape(1, 35, commits),
    "single": Shape(12, 200, traffic),
    "large": Shape(6, 12, partial(traffic, producers=4, requests=3, records=64, value_bytes=1000, consumers=1)),
}


@dataclass
class Measurement:
    """One shape on one candidate."""

    candidate: Candidate
    rounds: Rounds
    costs_us: list[float] = field(default_factory=list)  # of an operation, in each turn
    ticks: Counter[str] = field(default_factory=Counter)

    def take_turn(self, rounds: int, is_warm_up: bool) -> None:
        ticks, seconds = self.candidate.ticks(), self.candidate.cpu_seconds()
        operations = sum(itertools.islice(self.rounds, rounds))
        self.candidate.until_idle()
        if not is_warm_up:
            self.costs_us.append((self.candidate.cpu_seconds() - seconds) / operations * 1e6)
            self.ticks += self.candidate.ticks() - ticks

    def describe(self, baseline: "Measurement") -> str:
        kernel = self.ticks["kernel"] / max(self.ticks.total(), 1)
        line = f"{self.candidate.name:12} {statistics.median(self.costs_us):7.1f} µs/op   kernel {kernel:4.0%}"
        if self is baseline:
            return line
        ratios = [cost / base for cost, base in zip(self.costs_us, baseline.costs_us, strict=True)]
        low, median, high = statistics.quantiles(ratios, method="inclusive")
        return f"{line}   ratio {median:.2f} (quartiles {low:.2f}-{high:.2f})"


async def measure(name: str, candidates: list[Candidate], turns: int) -> None:
    shape = SHAPES[name]
    measurements = [Measurement(each, shape.rounds(each, Topic.describe(each.connect(), name))) for each in candidates]
    for turn in range(-WARM_UP_TURNS, turns):
        for measurement in measurements[:: -1 if turn % 2 else 1]:  # so that a drift favours no candidate
            measurement.take_turn(shape.rounds_per_turn, is_warm_up=turn < 0)
            await asyncio.sleep(0)  # a turn blocks the loop, so a signal cancels the run here
    for measurement in measurements:
        print(f"{name:9}{measurement.describe(measurements[0])}", flush=True)
        measurement.candidate.disconnect()


async def run(directory: str, options: argparse.Namespace) -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    candidates = [Candidate(each, Path(tempfile.mkdtemp(dir=directory)), options) for each in options.candidate]
    async with AsyncExitStack() as stack:
        async with asyncio.TaskGroup() as starting:
            for candidate in candidates:
                stack.push_async_exit(candidate.cluster)
                starting.create_task(candidate.start())
        for candidate in candidates:
            print(f"pids of {candidate.name}:", *(node.pid for node in candidate.cluster), flush=True)
        try:
            for name in options.shapes:
                await measure(name, candidates, options.turns)
        except Exception:
            for candidate in candidates:  # the logs are deleted with the directory
                for node in candidate.cluster:
                    print(f"--- {candidate.name}, node {node.number}\n{node.log[-2000:]}", flush=True)
            raise
        for candidate in candidates:
            for sample, value in sorted(candidate.fallbacks().items()):
                print(f"{candidate.name}: {sample} {value}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--candidate", action="append", required=True, metavar="NAME=PYTHON[:PYTHONPATH]")
    parser.add_argument("--shapes", type=lambda text: text.split(","), default=list(SHAPES), help="by comma")
    parser.add_argument("--turns", type=int, default=10)
    parser.add_argument("--secure", action="store_true", help="TLS, also between nodes, SCRAM, ACLs and lz4")
    parser.add_argument("--quota", action="store_true", help="quotas of bytes and request time that are never reached")
    parser.add_argument("--acks", choices=["all", "1"], default="all", help="with 1, producers are not idempotent")
    parser.add_argument("--read-committed", action="store_true")
    parser.add_argument("--no-sessions", action="store_true", help="each fetch names all partitions, as in librdkafka")
    options = parser.parse_args()
    if not SHAPES.keys() >= set(options.shapes):
        parser.error(f"the shapes are {','.join(SHAPES)}")
    if options.turns < 2:
        parser.error("quartiles need at least 2 turns")
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))  # up to 600 connections to each candidate
    with tempfile.TemporaryDirectory(prefix="ottla-bench-") as directory:
        asyncio.run(run(directory, options))


if __name__ == "__main__":
    main()
