"""Starts clusters, fills their topics, and measures the CPU time of a piece of work."""

import gc
import multiprocessing
import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, cached_property
from itertools import count
from pathlib import Path
from resource import RUSAGE_CHILDREN, getrusage
from typing import NamedTuple
from unittest.mock import patch

from msgspec.json import decode

import ottla.client.sync as blocking

from .bare_server import serve_bare
from .records import CODECS, Order, orders, values_in

OTTLA = str(Path(sys.executable).with_name("ottla"))
PARTITIONS, LIMIT_S = 6, 120
Work = Callable[["Bench", int], None]
_names = (f"t{number}" for number in count())


class Server(NamedTuple):
    pids: tuple[int, ...]
    http: str
    kafka: str = ""
    directory: str = ""


class Cost(NamedTuple):
    total: float
    client: float
    node: float


def cpu_of(*pids: int) -> float:
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # Linux's id for the CPU clock of a process


def own_cpu() -> float:
    return time.process_time() + sum(getrusage(RUSAGE_CHILDREN)[:2])


def run(*command: str, stdin: str = os.devnull) -> str:
    with open(stdin) as given, open("output", "w+") as output:
        code = subprocess.run(command, stdin=given, stdout=output, stderr=output).returncode
        output.seek(0)
        assert code == 0, (command, output.read(500))
        return output.read(2000)


@contextmanager
def forked(function: Callable[..., None], *arguments: object) -> Iterator[int]:
    """Call a function in a child process, yield its id, and kill it after the block."""
    gc.freeze()  # the child's collector shall not visit the test data
    (child := multiprocessing.get_context("fork").Process(target=function, args=arguments)).start()
    try:
        yield child.pid or 0
    finally:
        child.kill()
        child.join()


class Bench:
    """The servers, the test data and the meter of one run. Its files are in the current directory."""

    def __init__(self, stack: ExitStack, *options: str) -> None:
        """Start a cluster with these options of ``ottla dev``."""
        self.stack, self.names, self.spent = stack, _names, [0.0] * 3
        self.node = self.start_node(*options)
        self.environment = {"OTTLA_SERVERS": self.node.http}
        if "--secure" in options:
            files = {"OTTLA_PASSWORD_FILE": "admin.password", "OTTLA_CA": "ca.pem"}
            self.environment |= {name: f"{self.node.directory}/{file}" for name, file in files.items()}
            self.environment["OTTLA_USER"] = "admin"
        with patch.dict(os.environ, self.environment):
            self.client = stack.enter_context(blocking.connect())

    @cached_property
    def bare(self) -> Server:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            pid = self.stack.enter_context(forked(serve_bare, listener))
            return Server((pid,), f"127.0.0.1:{listener.getsockname()[1]}")

    def start_node(self, *options: str) -> Server:
        self.stack.callback(run, OTTLA, "dev", "stop", "--data", data := next(self.names))
        ports = "--base-http", "0", "--base-kafka", "0"
        shown = run(OTTLA, "dev", "-n", "1", "--data", data, *ports, "--detach", *options)
        pids = tuple(node["process"]["pid"] for node in decode(Path(data, "dev.json").read_bytes())["nodes"])
        return Server(pids, *(re.findall(rf"{port} (127[\d.:]+)", shown)[0] for port in ("http", "kafka")), data)

    def topic(self, partitions: int = PARTITIONS, indexed: bool = False) -> str:
        self.client.admin.create_topic(name := next(self.names), partitions, config={"key.index": indexed})
        return name

    def fill(self, topic: str, some: Sequence[Order], form: str = "json") -> str:
        with self.client.producer(key=str, value=CODECS[form]) as producer:
            for part in (some[at : at + 50_000] for at in range(0, len(some), 50_000)):
                producer.send_columns(topic, values_in(form, part), [order.user for order in part])
        return topic

    @contextmanager
    def meter(self, units: int, server: Server | None = None, client: Callable[[], float] = own_cpu) -> Iterator[None]:
        """Add the block's CPU time and its units to the current round. ``client=float`` leaves the client out."""
        pids = (server or self.node).pids
        client_s, node_s = client(), cpu_of(*pids)
        yield
        more = client() - client_s, cpu_of(*pids) - node_s, units
        self.spent = [old + new for old, new in zip(self.spent, more, strict=True)]


@cache
def cost(b: Bench, work: Work, n: int) -> Cost:
    """Return the lowest cost of three rounds, or of as many as begin within two seconds."""
    costs, until_s = list[Cost](), time.monotonic() + 2
    while len(costs) < 3 and time.monotonic() < until_s:
        b.spent = [0.0] * 3
        signal.alarm(LIMIT_S)
        with patch.dict(os.environ, b.environment):
            work(b, n)
        client_s, node_s, units = b.spent
        costs.append(Cost((client_s + node_s) / units, client_s / units, node_s / units))
    return min(costs)


@cache
def _other(b: Bench, options: tuple[str, ...]) -> Bench:
    return Bench(b.stack, *options)


def elsewhere(work: Work, *options: str) -> Work:
    """Return the same work on a cluster with these options of ``ottla dev``."""

    def moved(b: Bench, n: int) -> None:
        other = _other(b, options)
        other.spent = b.spent
        with patch.dict(os.environ, other.environment):
            work(other, n)
        b.spent = other.spent

    return moved


@cache
def filled(b: Bench, n: int, form: str, partitions: int = PARTITIONS) -> str:
    """Return a topic with ``n`` orders. Its form is that of a codec, or "keys" for an index of distinct keys.

    "single" has a batch for each order, and "aborted" also an aborted transaction before each.
    """
    if form == "keys":
        return b.fill(b.topic(indexed=True), orders(n, users=n))
    if form in CODECS:
        return b.fill(b.topic(partitions), orders(n), form)
    with b.client.producer(value=Order) as producer:
        topic = b.topic(1)
        for order in orders(n):
            if form == "aborted":
                with suppress(InterruptedError), b.client.transaction(topic, value=Order) as transaction:
                    transaction.send(topic, order)
                    raise InterruptedError
            producer.send(topic, order)
    return topic
