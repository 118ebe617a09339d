"""Sends Produce and Fetch requests, and checks whether they take the fast or the general path."""

import asyncio
from collections import Counter
from datetime import timedelta
from typing import Any
from uuid import UUID

import pytest

from ottla.broker.kafka import data_path
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.topic_traffic import TopicStats
from ottla.client import sync
from ottla.client.testing import LocalCluster
from ottla.common.compiled import IS_COMPILED
from ottla.protocol.primitives import topic_id_bytes

from .kio_bytes import inner, request_class
from .node import Raw

PARTITIONS = 3


class Paths:
    """Counts the Produce and Fetch requests that the nodes in this process begin without a task."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.handled = 0
        self.view: Any = None
        for name in ("begin_fetch", "KafkaProduce"):  # compiled, only the second can be patched
            monkeypatch.setattr(data_path, name, self._counting(getattr(data_path, name, None)), not IS_COMPILED)

    def _counting(self, begin: Any) -> Any:
        def counting(view: Any, *arguments: Any) -> Any:
            self.view, self.loop = view, asyncio.get_running_loop()
            self.handled += 1
            return begin(view, *arguments)

        return counting

    def counted(self, topic: str) -> Counter[str]:
        """Return the node's counters of traffic. They are read on its loop, since it counts after it has responded."""
        return asyncio.run_coroutine_threadsafe(self._counted(topic), self.loop).result()

    async def _counted(self, topic: str) -> Counter[str]:
        api = self.view.api
        replica = next(each for each in api.manager.replicas.values() if each.name.topic == topic)
        found = Counter({name: getattr(replica.traffic, name) for name in TopicStats.__slots__ if name != "before"})
        found.update({name: sum(api._metrics.counts_of(name)) for name in ("fetch", "produce")})
        found.update(received=api._metrics.bytes_in, sent=api._metrics.bytes_to_consumers)
        return found

    def exchange(self, raw: Raw, frame: bytes, topic: str) -> tuple[bytes | None, Counter[str]]:
        """Return the response to a request, and the change of the counters."""
        before = self.counted(topic)
        raw.send(frame)
        return raw.receive(), self.counted(topic) - before


def produce(topic: str, batch: bytes, version: int = 11, partition: int = 0, **more: Any) -> Any:
    schema = request_class(ApiKey.PRODUCE, version)
    data = inner(schema, "topic_data", "partition_data")(index=partition, records=batch)
    named = inner(schema, "topic_data")(name=topic, partition_data=(data,))
    return schema(**{"acks": -1, "timeout": timedelta(seconds=30), "topic_data": (named,), **more})


def fetch(topic_id: UUID, *partitions: dict[str, int], version: int = 16, **more: Any) -> Any:
    schema = request_class(ApiKey.FETCH, version)
    asked = inner(schema, "topics", "partitions")
    fast = {"partition": 0, "fetch_offset": 0, "partition_max_bytes": 1 << 20}
    topic = inner(schema, "topics")(topic_id=topic_id, partitions=tuple(asked(**fast | each) for each in partitions))
    limits = {"max_wait": timedelta(0), "min_bytes": 1, "max_bytes": 1 << 22}
    return schema(topics=(topic,), forgotten_topics_data=(), **limits | more)


def create(servers: LocalCluster, name: str, **more: Any) -> UUID:
    with sync.connect(servers) as client:
        client.admin.create_topic(name, partitions=PARTITIONS, **more)
        with client.consumer(name) as consumer:
            consumer.end_offsets()  # waits for the leaders
        return UUID(bytes=topic_id_bytes(client.admin.describe_topic(name).topic_id))
