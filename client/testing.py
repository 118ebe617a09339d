"""A cluster for users' tests. Its real nodes run in the test's process, with free ports and temporary data.

    with cluster(nodes=3) as servers:                        # async with works, too
        async with ottla.connect(servers) as client: ...
        servers.kill(2)

Every node has its own thread and event loop. So the cluster works with blocking and asyncio tests and keeps running
while a test blocks, and a node can be paused as if by SIGSTOP. Only this module and node_thread.py of the SDK import
the broker, and only when a cluster is started (decision 0013).
"""

import asyncio
import shutil
import tempfile
from collections.abc import Collection, Iterator
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from ottla.common.ports import PortReservation
from ottla.protocol.addresses import Address

from .cluster.overrides import begin_override, end_override
from .errors import ConfigError, OttlaError
from .handler_tests import Outcome as Outcome, attempt as attempt, job as job, record as record
from .test_cluster.network_partitions import SeverableLoop, check_node, sides_to_cut
from .test_cluster.node_thread import NodeThread

QUICK: dict[str, Any] = {
    "group_consumer_heartbeat_interval_ms": 200,
    "group_initial_rebalance_delay_ms": 0,
}
"""Defaults for fast tests. Group members learn of a rebalance from their next heartbeat, which otherwise takes 1 s."""


def cluster(nodes: int = 1, *, kafka: bool = False, **settings: Any) -> "LocalCluster":
    """Create a cluster of 1 to 7 nodes. Use it as a context manager. Raises ConfigError.

    ``kafka`` also opens ports for Kafka clients (``kafka_servers``). ``settings`` are those of
    docs/reference/configuration.md, with underscores, such as ``num_partitions=3``, and apply to every node.
    """
    return LocalCluster(nodes, kafka=kafka, **settings)


def _forget_handlers() -> None:
    """Clear aiohttp's global cache of handlers, which would keep the nodes of a test suite's clusters in memory."""
    from aiohttp import web_app

    cache = getattr(web_app, "_cached_build_middleware", None)
    if cache is not None:
        cache.cache_clear()


class LocalCluster:
    """A running test cluster. Iterating over it yields its servers. Nodes are numbered from 1.

    While it runs, it is the default cluster of ``connect``, Streams, Django, the commands and child processes.

    The methods block. They may be called from coroutines, since the nodes use other event loops.
    """

    def __init__(self, nodes: int = 1, *, kafka: bool = False, **settings: Any) -> None:
        if type(nodes) is not int or not 1 <= nodes <= 7:
            raise ConfigError(f"nodes is {nodes!r:.100}.", hint="Give a number from 1 to 7.")
        if not isinstance(kafka, bool):
            raise ConfigError(f"kafka is {kafka!r:.100}.", hint="Give True or False; the cluster chooses the ports.")
        self._size = nodes
        self._kafka = kafka
        self._settings = settings
        self._directory: Path | None = None
        self._reservation: PortReservation | None = None
        self._runs = False
        self._nodes: dict[int, NodeThread] = {}
        self._nodes_own: set[int] = set()  # see SeverableLoop

    # --- lifecycle ----------------------------------------------------------------------------------------------------

    def __enter__(self) -> Self:
        if self._runs:
            raise OttlaError("the cluster is already running.", code="OTTLA-RUNNING", hint="Create another: cluster().")
        if find_spec("ottla.broker") is None:
            raise ConfigError(
                "a test cluster runs real nodes, which ottla-client does not include.",
                hint="Install the full package beside it: run `pip install .` in a clone of Ottla.",
            )
        from ottla.broker.config import load_settings
        from ottla.broker.node import Node  # noqa: F401 - each node's thread needs it

        self._reservation = PortReservation(2 * self._size)  # until the end, since a killed node needs its ports again
        self._runs = True
        self._directory = Path(tempfile.mkdtemp(prefix="ottla-test-"))
        ports = self._reservation.ports
        # Sorted, so that a node's number is its id: ids are positions in the sorted list of addresses.
        addresses = [str(Address("127.0.0.1", port)) for port in sorted(ports[: self._size])]
        listeners = [str(Address("127.0.0.1", port)) if self._kafka else "off" for port in ports[self._size :]]
        join = ",".join(addresses) if self._size > 1 else None
        try:
            for number, (address, kafka) in enumerate(zip(addresses, listeners, strict=True), 1):
                data = str(self._directory / f"n{number}")
                own = {"data": data, "http": address, "join": join, "kafka": kafka}
                self._nodes[number] = NodeThread(
                    number, load_settings({**QUICK, **self._settings, **own}), self._nodes_own
                )
            for node in self._nodes.values():
                node.begin()
            for node in self._nodes.values():
                node.until_ready()
        except BaseException:
            self.__exit__(None, None, None)
            raise
        begin_override(",".join(self.servers))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        end_override(",".join(self.servers))
        self.heal()
        ending = [node.request_stop() for node in self._nodes.values()]
        for end in ending:
            end()
        if self._directory is not None:
            shutil.rmtree(self._directory, ignore_errors=True)
        if self._reservation is not None:
            self._reservation.release()
        self._runs = False
        _forget_handlers()

    async def __aenter__(self) -> Self:
        return await asyncio.to_thread(self.__enter__)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await asyncio.to_thread(self.__exit__, kind, error, trace)

    # --- addresses ---------------------------------------------------------------------------------------------------

    @property
    def servers(self) -> list[str]:
        """The addresses (``HOST:PORT``) of all nodes, running or not."""
        return [node.address for node in self._nodes.values()]

    @property
    def kafka_servers(self) -> list[str]:
        """The addresses (``HOST:PORT``) of all nodes for Kafka clients. Empty without ``kafka=True``."""
        return [node.kafka_address for node in self._nodes.values()] if self._kafka else []

    def __iter__(self) -> Iterator[str]:
        return iter(self.servers)

    def running(self) -> list[int]:
        """Return the numbers of the running nodes, including paused ones."""
        return [number for number, node in self._nodes.items() if node.is_running]

    # --- faults ------------------------------------------------------------------------------------------------------

    def kill(self, node: int) -> None:
        """Stop a node abruptly, as ``kill -9`` does. It hands over no leadership, and its connections break.

        Its written data remain for the next start, as after a crash of the process, not of the machine.
        """
        self._node(node).request_stop()()

    def start(self, node: int) -> None:
        """Start a killed node again with its data, and wait until it is ready."""
        found = self._node(node)
        found.until_ended()
        if not found.is_running:
            found.begin()
        found.until_ready()

    def pause(self, node: int) -> None:
        """Freeze a node until ``resume``, as SIGSTOP does. Its connections stay open, but it does not respond."""
        self._node(node).pause()

    def resume(self, node: int) -> None:
        """Undo ``pause``."""
        self._node(node).resume()

    def partition(self, *sides: Collection[int]) -> None:
        """Simulate a network partition between these sets of nodes, in addition to existing ones.

        Connections become silent in both directions. A single set is cut off from all other nodes. Clients still reach
        all nodes; to change that, use ``cut_clients``. Raises ConfigError.
        """
        groups = sides_to_cut(sides, self._numbers())
        for group in groups:
            ports = {self._node(other).port for others in groups if others is not group for other in others}
            for number in group:
                self._node(number).in_loop(partial(SeverableLoop.sever, ports=ports))

    def cut_clients(self, *nodes: int) -> None:
        """Cut clients off from these nodes, or from all nodes without arguments, in addition to existing cuts.

        Connections become silent in both directions. Nodes still reach each other.
        """
        for node in [self._node(number) for number in nodes or self._nodes]:
            node.in_loop(lambda loop: loop.sever_clients())

    def heal(self) -> None:
        """End all network partitions, and resume paused nodes."""
        for node in self._nodes.values():
            node.resume()
            node.in_loop(lambda loop: loop.heal())

    def _node(self, number: int) -> "NodeThread":
        return self._nodes[check_node(number, self._numbers())]

    def _numbers(self) -> list[int]:
        if not self._runs:
            hint = "Use it inside its block: with cluster() as servers."
            raise OttlaError("the cluster is not running.", code="OTTLA-CLOSED", hint=hint)
        return list(self._nodes)
