"""The source for Apache Kafka: whole topics, partition by partition."""

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing
from fnmatch import fnmatchcase
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from ottla.client import Client, ConfigError, OttlaError

from ...connector import Source
from ...model import CaughtUp, Items, Position, Record, Waiting
from ...secrets import Secret
from .topics import NO_ID, RESPONSE_TIMEOUT_S, KafkaPartition, KafkaTopic, copy_id, create_topic, described, offsets_of

log = logging.getLogger("ottla.connect")

RECORDS_AT_ONCE, WAIT_S = 10_000, 0.05
BUFFER_BYTES = 16 << 20
"""The size of librdkafka's queue. A list of records has only what was in that queue."""
REACH_S = 10.0
PING_S, RESPONSE_S = 2.0, 5.0
"""The interval at which an idle source pings the cluster, and the time after which the cluster counts as unresponsive.
"""
REFRESH_S = 30.0
"""New topics and partitions, and leaders that do not respond, are found after this time."""
PartitionPositions = dict[str, dict[str, Any]]
"""By topic, the offset of the next record of each partition, and the topic's id under ``ID``.

A topic with an id lacks only partitions that were added later. Positions of earlier releases have no id, and lack the
partitions of which no record was copied.
"""
ID = "id"
COPY_ID = "copy"
"""The key of the topic id of the copy."""
STALE = (
    KafkaError._AUTO_OFFSET_RESET,
    KafkaError._UNKNOWN_PARTITION,
    KafkaError._UNKNOWN_TOPIC,
    KafkaError.UNKNOWN_TOPIC_OR_PART,
    KafkaError.UNKNOWN_TOPIC_ID,
)
"""The errors of a consumer whose topic or records were deleted. The checks before a new assignment explain them."""


class KafkaSource(Source):
    """Copies topics of a Kafka cluster, each partition into the same one. Keys, headers and timestamps are kept.

    Missing topics are created with the partitions and settings of the original. Transactions that were aborted
    there are left out. It stops at a record that it cannot copy. ``ottla connect cutover`` moves consumer groups.
    """

    servers: str
    """Some of the cluster's brokers, such as ``kafka-1:9092,kafka-2:9092``."""
    patterns: list[str]
    """Names of topics or patterns, such as ``orders`` or ``metrics.*``."""
    topic: str = "{topic}"
    """The name of each copy in Ottla."""
    options: list[str] = []  # noqa: RUF012  # a default, which nobody changes
    """Settings of librdkafka, such as ``security.protocol=SASL_SSL`` and ``sasl.username=mirror``."""
    password: Secret = Secret("")
    """The password for SASL."""
    skip_deleted: bool = False
    """Whether to continue, with a warning, if Kafka has deleted records before they were copied. Otherwise it stops."""
    _client: Client | None = None
    _left_out: frozenset[str] = frozenset()

    errors_tolerance = "none"

    def attach(self, client: Client) -> None:
        self._client = client

    def settings(self) -> dict[str, Any]:
        """Return the settings of a client for librdkafka. Raises ConfigError."""
        found: dict[str, Any] = {"bootstrap.servers": self.servers, "log_level": 0}
        for option in self.options:
            name, equals, value = option.partition("=")
            if not equals:
                raise ConfigError(f"options has {option!r:.50}.", hint="Write NAME=VALUE.")
            found[name.strip()] = value.strip()
        return found | ({"sasl.password": self.password.reveal()} if self.password.reveal() else {})

    def reader(self) -> Consumer:
        """Return a consumer that commits nothing. Raises ConfigError."""
        more = {
            "group.id": "ottla-connect",
            "enable.auto.commit": False,
            "auto.offset.reset": "error",  # deleted records must not be skipped silently
            "isolation.level": "read_committed",
            "enable.partition.eof": True,
        }
        defaults = {"queued.max.messages.kbytes": BUFFER_BYTES // 1024, "fetch.queue.backoff.ms": 10}
        try:
            return Consumer(defaults | self.settings() | more)
        except KafkaException as error:
            raise ConfigError(f"librdkafka refuses the options: {error.args[0].str()}") from None

    async def admin(self) -> AdminClient:
        """Return a client for administration. Raises OttlaError if no broker responds."""
        admin = AdminClient(self.settings())
        try:
            await asyncio.to_thread(admin.list_topics, timeout=REACH_S)
        except KafkaException as error:
            raise OttlaError(f"no broker of {self.servers} responds: {error.args[0].str()}") from error
        return admin

    async def open(self) -> None:
        await asyncio.to_thread(self.reader().close)  # checks the options
        self._admin = await self.admin()

    async def read(self, unit: Any, position: Any) -> AsyncGenerator[Items, None]:
        """See Source.read. It ends only if a topic or records were deleted, and begins again with a new consumer."""
        consumer = self.reader()
        try:
            async with aclosing(_Reading(self, self._admin, self._client, consumer, position or {}).items()) as items:
                async for item in items:
                    yield item
        except KafkaException as error:
            raise OttlaError(f"{self.servers} cannot be read: {error.args[0].str()}") from error
        finally:
            await asyncio.to_thread(consumer.close)

    async def sample(self, unit: Any) -> AsyncIterator[Items]:
        async with aclosing(self.read(unit, None)) as items:
            async for item in items:
                if isinstance(item, CaughtUp) or (isinstance(item, Waiting) and item.reason):
                    return
                yield item

    def matches(self, topic: str) -> bool:
        """Return whether a topic of the Kafka cluster is to be copied."""
        return self._is_selected(topic) and self.target_topic(topic) not in self.connect_topics

    def _is_selected(self, topic: str) -> bool:
        return not topic.startswith("__") and any(fnmatchcase(topic, pattern) for pattern in self.patterns)

    def target_topic(self, topic: str) -> str:
        """Return the name of a topic's copy."""
        return self.topic.replace("{topic}", topic)

    def partitions(self) -> Mapping[str, int]:
        """Return the topics that match, with their numbers of partitions."""
        topics = self._admin.list_topics(timeout=RESPONSE_TIMEOUT_S).topics
        left_out = frozenset(name for name in topics if self._is_selected(name) and not self.matches(name))
        for name in sorted(left_out - self._left_out):
            message = '%s is not copied, because Connect uses %s here. To copy it, set topic = "old.{topic}"'
            log.warning(message, name, self.target_topic(name))
        self._left_out = left_out
        return {name: len(about.partitions) for name, about in topics.items() if self.matches(name)}


def is_recreated(position: Mapping[str, Any], topic: KafkaTopic) -> bool:
    """Return whether the offsets in a topic's position are those of an earlier topic with its name."""
    return topic.id != NO_ID and position.get(ID, NO_ID) not in (NO_ID, topic.id)


class _Reading:
    """The state of one consumer that reads all topics from a position."""

    def __init__(
        self,
        source: KafkaSource,
        admin: AdminClient,
        client: Client | None,
        consumer: Consumer,
        positions: PartitionPositions,
    ) -> None:
        self._source, self._admin, self._client, self._consumer = source, admin, client, consumer
        self._positions = positions  # is replaced and never changed, because positions refer to it
        self._assigned: dict[str, int] = {}  # the number of partitions of each topic
        self._behind: set[KafkaPartition] = set()
        self._waits_for = ""

    async def items(self) -> AsyncGenerator[Items, None]:
        """Yield records and positions until the assignment is stale."""
        loop = asyncio.get_running_loop()
        refresh_s, ping_s, yielded, state = 0.0, 0.0, self._positions, None
        while True:
            if loop.time() >= refresh_s:
                if not await self._refresh_assignment():
                    break
                refresh_s = loop.time() + REFRESH_S
            if isinstance(state, CaughtUp) and loop.time() >= ping_s:
                await described(self._admin, list(self._assigned)[:1])
                state = None
            messages = self._consumer.consume(RECORDS_AT_ONCE, 0)
            if (records := await self._records(messages)) is None:
                break
            if records:
                records[-1].position, state = self._positions, None
                yield records
            elif self._positions != yielded:
                state = None
                yield Position(self._positions)
            yielded = self._positions
            now = Waiting(self._waits_for) if self._waits_for or self._behind else CaughtUp(PING_S + RESPONSE_S)
            if now != state:
                yield (state := now)
                ping_s = loop.time() + PING_S
            await asyncio.sleep(WAIT_S if len(messages) < RECORDS_AT_ONCE else 0)
        yield Waiting("the metadata of a topic that has changed")

    async def _records(self, messages: list[Any]) -> list[Record] | None:
        """Return the records among messages, and advance the positions. Returns None if the assignment is stale."""
        records, ends, at_end = [], {}, {}
        names = {topic: self._source.target_topic(topic) for topic in self._assigned} if messages else {}
        for message in messages:
            partition = topic, number = message.topic(), message.partition()
            if (error := message.error()) is None:
                kind, time_ms = message.timestamp()
                headers, time_ms = tuple(message.headers() or ()), time_ms if kind and time_ms >= 0 else None
                records.append(Record(names[topic], message.value(), message.key(), headers, time_ms, None, number))
                ends[partition], at_end[partition] = message.offset() + 1, False
            elif error.code() == KafkaError._PARTITION_EOF:  # this offset is also past transaction markers
                ends[partition], at_end[partition] = message.offset(), True
            elif error.code() in STALE:
                log.warning("%s-%s is assigned again: %s", topic, number, error.str())
                return None
            else:
                raise KafkaException(error)
        # Messages have no topic id. If a topic still has its id now, they are not those of a recreated one.
        read = {topic for topic, _ in ends}
        if not self._are_unchanged(read, await described(self._admin, read)):
            return None
        self._positions = self._positions | {topic: dict(self._positions[topic]) for topic in read}
        for (topic, number), end in ends.items():
            self._positions[topic][str(number)] = max(end, self._positions[topic][str(number)])
        self._behind = {each for each in self._behind | at_end.keys() if not at_end.get(each)}
        return records

    def _are_unchanged(self, names: set[str], topics: dict[str, KafkaTopic]) -> bool:
        for name in names - topics.keys():
            log.warning("%s was deleted in Kafka; records after %s are not copied", name, self._positions[name])
        return all(name in topics and not is_recreated(self._positions[name], topics[name]) for name in names)

    async def _refresh_assignment(self) -> bool:
        """Assign new partitions, and request the offsets from all leaders. Returns False if the assignment is stale."""
        names = await asyncio.to_thread(self._source.partitions)
        topics = await described(self._admin, names.keys() | self._assigned.keys())
        if not self._are_unchanged(set(self._assigned), topics):
            return False
        for name in self._assigned if self._client is not None else ():
            assert self._client is not None
            if await copy_id(self._client, self._source.target_topic(name)) != self._positions[name][COPY_ID]:
                return False
        every = {(name, number) for name, topic in topics.items() for number in range(topic.partitions)}
        online = {(name, number) for name, number in every if number not in topics[name].offline}
        new = {(name, number) for name, number in online if number >= self._assigned.get(name, 0)}
        starts = await offsets_of(self._admin, new, "start", REACH_S)
        ends = await offsets_of(self._admin, online, "end", REACH_S)
        silent = (every - ends.keys()) | (new - starts.keys())
        for name, topic in topics.items():
            added = {number: (name, number) for number in range(self._assigned.get(name, 0), topic.partitions)}
            if added and silent.isdisjoint(added.values()):
                await self._assign(name, topic, {number: range(starts[at], ends[at]) for number, at in added.items()})
        self._waits_for = "the leader of {}-{}".format(*min(silent)) if silent else ""
        if not topics:
            self._waits_for = "a topic that matches the patterns"
        return True

    async def _assign(self, name: str, topic: KafkaTopic, logs: dict[int, range]) -> None:
        """Read further partitions of a topic, whose logs have these offsets, and create them here."""
        position = self._positions.get(name, {})
        if is_recreated(position, topic):
            log.warning(
                "%s was recreated in Kafka, and is copied from its start; the old one was at %s", name, position
            )
            position = {key: value for key, value in position.items() if key == COPY_ID} | {ID: topic.id}
        if self._client is not None and position and await self._has_lost_copy(self._client, name, position):
            message = "%s is copied again from its start into %s: its copy was deleted, or `topic` has changed"
            log.warning(message, name, self._source.target_topic(name))
            position = {}
        offsets = {number: self._first_offset(name, number, position, logs[number]) for number in logs}
        if self._client is not None:
            await create_topic(self._client, self._source.target_topic(name), topic.partitions, self._admin, name)
            position = position | {COPY_ID: await copy_id(self._client, self._source.target_topic(name))}
        self._consumer.incremental_assign([TopicPartition(name, *each) for each in offsets.items()])
        position = position | {str(number): offset for number, offset in offsets.items()} | {ID: topic.id}
        self._positions = self._positions | {name: position}
        self._assigned[name] = topic.partitions
        self._behind |= {(name, number) for number in logs}

    async def _has_lost_copy(self, client: Client, name: str, position: dict[str, Any]) -> bool:
        """Return whether a topic's copy was deleted. Raises ConfigError if another one has records already."""
        here = self._source.target_topic(name)
        found = await copy_id(client, here)
        if found is None:
            return True
        if position.get(COPY_ID, found) == found:
            return False
        async with client.consumer(here) as consumer:
            async for _ in consumer.read_to_end():
                raise ConfigError(
                    f"{here} was deleted and created again, or `topic` has changed, "
                    f"so it lacks the earlier records of {name}.",
                    hint=f"Set `topic` to a name that is not in use. Or delete {here} with its records while the "
                    "source is stopped. Only what Kafka still has is then copied again.",
                )
        return True

    def _first_offset(self, name: str, number: int, position: dict[str, Any], offsets: range) -> int:
        """Return where to read a partition. Raises ConfigError if its log does not have that offset."""
        offset: int = position.get(str(number), 0 if ID in position else offsets.start)
        again = f"copy all topics again: ottla connect offsets {self._source.connector_name or 'NAME'} --reset"
        if offset > offsets.stop:
            raise ConfigError(
                f"{name}-{number} ends at offset {offsets.stop} in Kafka, but was copied up to {offset}.",
                hint="It was truncated or recreated, so the copies may have records that Kafka has lost. Keep them: "
                f"set `topic` to new names, and {again}",
            )
        if offset < offsets.start:
            gap = f"Kafka has deleted the offsets {offset} to {offsets.start - 1} of {name}-{number} before the copy"
            if not self._source.skip_deleted:
                raise ConfigError(f"{gap}.", hint=f"Set skip_deleted = true to continue without them, or {again}")
            log.warning("%s; they are skipped", gap)
        return max(offset, offsets.start)
