"""Requests in any version, and the metadata by which the clients route them."""

import asyncio
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from functools import cache
from typing import Any
from uuid import UUID

from ottla.broker.kafka.versions import ApiKey
from tests.broker.kafka.kio_bytes import inner, request_class

from ..kafka_client import Lost, Servers
from ..network import Address
from ..world import Violation
from .history import TopicPartition

TOPICS = {"kafka-a": 4, "kafka-b": 2}
"""With so many partitions, one of three nodes leads two of a topic, and some lead both topics."""
PARTITIONS = [(topic, index) for topic, count in TOPICS.items() for index in range(count)]
REQUEST_TIMEOUT_S = 3.0
REFRESH_S = 0.5

_element_class = cache(inner)


def request(api: ApiKey, version: int, **fields: Any) -> Any:
    """Return a request with those of the fields that the version has. An array of structures is a list of dicts."""
    return _entity(request_class(api, version), fields)


def _entity(schema: Any, fields: dict[str, Any]) -> Any:
    known = {name: value for name, value in fields.items() if name in schema.__dataclass_fields__}
    for name, value in known.items():
        if isinstance(value, list):
            known[name] = tuple(_entity(_element_class(schema, name), element) for element in value)
    return schema(**known)


def succeeded(result: Any) -> bool:
    """Return whether a result has no error. No fault excuses an error at which Kafka's clients give up."""
    if result.error_code and not result.error_code.retriable:
        raise Violation(f"a fatal error: {result}")
    return not result.error_code


class Metadata:
    """The leaders in the newest epochs that any node has reported (KIP-320). ``run`` keeps them current."""

    def __init__(self, addresses: list[Address]) -> None:
        self.addresses = addresses
        self.epochs: dict[TopicPartition, int] = {}
        self._leaders: dict[TopicPartition, Address | None] = {}
        self._ids: dict[str, UUID] = {}
        self._names: dict[UUID, str] = {}

    async def run(self) -> None:
        topics = [{"name": name, "topic_id": None} for name in TOPICS]
        options = {"allow_auto_topic_creation": False, "include_topic_authorized_operations": False}
        with closing(Servers(self.addresses, REFRESH_S)) as servers:
            while True:
                with suppress(Lost):
                    self._update(await servers.ask_any(request(ApiKey.METADATA, 12, topics=topics, **options)))
                await asyncio.sleep(REFRESH_S)

    def _update(self, response: Any) -> None:
        addresses = {broker.node_id: (broker.host, broker.port) for broker in response.brokers}
        for topic in filter(succeeded, response.topics):
            self._ids[topic.name], self._names[topic.topic_id] = topic.topic_id, topic.name
            for state in topic.partitions:
                partition = topic.name, state.partition_index
                if state.leader_epoch >= self.epochs.get(partition, 0):
                    self.epochs[partition] = state.leader_epoch
                    self._leaders[partition] = addresses.get(state.leader_id)

    def led_by(self, address: Address) -> list[TopicPartition]:
        return [partition for partition, leader in self._leaders.items() if leader == address]

    def by_topic(self, field: str, elements: Mapping[TopicPartition, Any], array: type = list) -> list[dict[str, Any]]:
        """Return the topics of a request, by name and by id. ``field`` is the array of their partitions."""
        topics: dict[str, list[Any]] = {}
        for (name, _), element in elements.items():
            topics.setdefault(name, []).append(element)
        return [
            {"name": name, "topic": name, "topic_id": self._ids[name], field: array(partitions)}
            for name, partitions in topics.items()
        ]

    def results(
        self, topics: Any, field: str = "partitions", index: str = "partition_index"
    ) -> Iterator[tuple[TopicPartition, Any]]:
        """Yield the result for each partition in the topics of a response."""
        for topic in topics:
            name = getattr(topic, "name", None) or getattr(topic, "topic", None) or self._names[topic.topic_id]
            for result in getattr(topic, field):
                yield (name, getattr(result, index)), result
