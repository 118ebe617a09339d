"""A cluster of one node, whose replicas a test can write to as a producer or coordinator would."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar
from unittest.mock import patch

from ottla.broker.node import Node
from ottla.broker.replication.replica import Replica
from ottla.client.testing import LocalCluster, cluster
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.markers import Marker
from ottla.log.model import ProducerEpoch, ProducerId

T = TypeVar("T")


def append(replica: Replica, producer: int, sequence: int, *values: bytes) -> None:
    """Append records of a transaction that no coordinator knows. Call this in the node's event loop."""
    builder = BatchBuilder()
    for value in values:
        builder.append(None, value, timestamp_ms=1_700_000_000_000)
    data = builder.build(ProducerId(producer), ProducerEpoch(0), sequence, transactional=True)
    replica.append(memoryview(data), need_all=True, in_transaction=True)


class OneNode:
    """A cluster of one node, and access to its replicas."""

    def __init__(self, servers: LocalCluster, node: Node, loop: asyncio.AbstractEventLoop) -> None:
        self.servers = servers
        self._node = node
        self._loop = loop

    def on(self, topic: str, call: Callable[[Replica], T]) -> T:
        """Call this on the node's event loop, and wait until what it has appended is synced."""

        async def run() -> T:
            assert self._node.components is not None
            replica = next(r for r in self._node.components.manager.replicas.values() if r.name.topic == topic)
            result = call(replica)
            while not replica.is_durable:
                await asyncio.sleep(0.001)
            return result

        return asyncio.run_coroutine_threadsafe(run(), self._loop).result(10)

    def send(self, topic: str, producer: int, sequence: int, *values: bytes) -> None:
        """Write records of a transaction that no coordinator knows."""
        self.on(topic, lambda replica: append(replica, producer, sequence, *values))

    def end(self, topic: str, producer: int, *, commits: bool) -> None:
        marker = Marker(ProducerId(producer), ProducerEpoch(0), commits, 0)
        self.on(topic, lambda replica: replica.append_marker(marker, raises_epoch=False))


@contextmanager
def one_node(**settings: Any) -> Iterator[OneNode]:
    """Start the cluster. ``settings`` are those of ``cluster``."""
    started: list[tuple[Node, asyncio.AbstractEventLoop]] = []

    class Noted(Node):
        async def start(self) -> None:
            started.append((self, asyncio.get_running_loop()))
            await super().start()

    with patch("ottla.broker.node.Node", Noted), cluster(nodes=1, **settings) as running:
        yield OneNode(running, *started[0])
