"""The source for Apache Kafka: whole topics, partition by partition."""

import asyncio
import logging
import math
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing
from fnmatch import fnmatchcase
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient

from ottla.client import Client, ConfigError, OttlaError
from ottla.client.spi.origins import origin_of
from ottla.common.connect_topics import OWN_OFFSETS_PREFIX
from ottla.common.exclusions import exclusion_problem

from ... import clock
from ...capture.retention import is_compacted
from ...connector import Source
from ...model import CaughtUp, Items, Position, Record, Waiting
from ...secrets import Secret
from ...tasks.source.resolution import PositionStop
from .positions import (
    COPY_ID,
    ID,
    READ_MS,
    RECREATED,
    PartitionPositions,
    advanced,
    diverged,
    is_recreated,
    with_gaps,
)
from .topics import (
    RESPONSE_TIMEOUT_S,
    KafkaPartition,
    KafkaTopic,
    configs_of,
    copy_id,
    create_topic,
    described,
    log_differences,
    offsets_of,
)

log = logging.getLogger("ottla.connect")

RECORDS_AT_ONCE, WAIT_S = 10_000, 0.05
BUFFER_BYTES = 16 << 20
"""The size of librdkafka's prefetch queue. It also bounds the bytes of the records that the source yields at once."""
REACH_S = 10.0
PING_S, RESPONSE_S = 2.0, 5.0
"""How often an idle source pings the cluster, and how long it waits before the cluster counts as unresponsive."""
REFRESH_S = 30.0
"""New topics, partitions and settings, and leaders that do not respond, are found after this time."""
GROUP = "ottla-connect"
"""librdkafka requires a group, and looks for its coordinator, although nothing is committed."""
MIRROR = "ottla mirror run --from HOST:PORT"
NOT_COPIED = (
    "Schemas, users, ACLs and quotas are not copied. Run `ottla schema copy URL` before a producer registers a schema "
    "here, or old records are decoded with the wrong one. Offsets differ in the target topic, so the checkpoints of "
    "programs that store their offsets, such as Spark and Flink, are not valid here. A mirror keeps all but users: "
    f"{MIRROR}"
)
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
    there are left out. By default it stops at a record that it cannot copy. ``ottla connect cutover`` moves consumer
    groups. Offsets differ in Ottla. To move a cluster without changing its records, use ``ottla mirror run``.
    """

    servers: str
    """Some of the cluster's brokers, such as ``kafka-1:9092,kafka-2:9092``."""
    patterns: list[str]
    """Names of topics or patterns, such as ``orders`` or ``metrics.*``. One that begins with ``!`` excludes topics."""
    topic: str = "{topic}"
    """The name of each target topic in Ottla."""
    options: list[str] = []  # noqa: RUF012  # a default, which nobody changes
    """Settings of librdkafka, such as ``security.protocol=SASL_SSL`` and ``sasl.username=mirror``."""
    password: Secret = Secret("")
    """The password for SASL."""
    skip_deleted: bool = False
    """Whether to continue, with a warning, if Kafka has deleted records or tombstones before they were copied."""
    _client: Client | None = None
    _left_out: frozenset[str] = frozenset()

    errors_tolerance = "none"
    tracks_topic_ids, origin_settings = True, ()  # a position has the ids of the topics on both sides

    def attach(self, client: Client) -> None:
        self._client = client

    def settings(self) -> dict[str, Any]:
        """Return the settings for a librdkafka client. Raises ConfigError."""
        found: dict[str, Any] = {"bootstrap.servers": self.servers, "log_level": 0}
        for option in self.options:
            name, equals, value = option.partition("=")
            if not equals:
                raise ConfigError(f"options has {option!r:.50}.", hint="Write NAME=VALUE.")
            found[name.strip()] = value.strip()
        return found | ({"sasl.password": self.password.reveal()} if self.password.reveal() else {})

    def reader(self) -> Consumer:
        """Create a Kafka consumer that commits no offsets. Raises ConfigError."""
        more = {
            "group.id": GROUP,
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
        """Create an admin client for the Kafka cluster. Raises OttlaError if no broker responds."""
        admin = AdminClient(self.settings())
        try:
            await asyncio.to_thread(admin.list_topics, timeout=REACH_S)
        except KafkaException as error:
            raise OttlaError(f"no broker of {self.servers} responds: {error.args[0].str()}") from error
        return admin

    def unreadable(self, error: KafkaException, group: str = GROUP) -> OttlaError:
        needs = {
            KafkaError.GROUP_AUTHORIZATION_FAILED: f" (the user needs Describe on the group {group})",
            KafkaError.TOPIC_AUTHORIZATION_FAILED: " (the user needs Read and DescribeConfigs on the topics)",
        }
        return OttlaError(f"{self.servers} cannot be read: {error.args[0].str()}{needs.get(error.args[0].code(), '')}")

    def divergence(self, partition: KafkaPartition) -> ConfigError:
        message = "{}-{} has diverged: Kafka has other records at offsets that were copied.".format(*partition)
        return ConfigError(message, hint=self.truncation_hint(partition[0]))

    def truncation_hint(self, topic: str) -> str:
        return (
            "It was truncated or recreated, so the target topic may have records that Kafka has lost. Save them, and "
            f'delete {self.target_topic(topic)} here, so that it is copied again. Or add "!{topic}" to `patterns` to '
            "continue with the other topics."
        )

    async def open(self) -> None:
        await asyncio.to_thread(self.reader().close)  # checks the options
        self._admin = await self.admin()

    async def read(self, unit: Any, position: Any) -> AsyncGenerator[Items]:
        """Yield the records of all selected topics. Ends if a deletion of topics or records requires a new consumer."""
        consumer = self.reader()
        try:
            await asyncio.to_thread(self._check_exclusions, is_new=not position)
            async with aclosing(_Reading(self, self._admin, self._client, consumer, position or {}).items()) as items:
                async for item in items:
                    yield item
        except KafkaException as error:
            raise self.unreadable(error) from error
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
        copy = self.target_topic(topic)
        return self._is_selected(topic) and copy not in self.connect_topics and not copy.startswith(OWN_OFFSETS_PREFIX)

    def excludes(self, topic: str) -> bool:
        return any(fnmatchcase(topic, pattern[1:]) for pattern in self.patterns if pattern.startswith("!"))

    def _check_exclusions(self, *, is_new: bool) -> None:
        """Raise ConfigError for an exclusion that matches nothing. After the first start, its topic may be deleted."""
        entries = [pattern[1:] for pattern in self.patterns if pattern.startswith("!")]
        names = self._admin.list_topics(timeout=RESPONSE_TIMEOUT_S).topics if entries else ()
        for entry in entries:
            must_match = is_new and set(entry).isdisjoint("*?[")
            if problem := exclusion_problem(entry, names, partial(_matches, entry), must_match=must_match):
                raise ConfigError(f"!{entry} in patterns {problem[0]}", hint=problem[1])

    def _is_selected(self, topic: str) -> bool:
        is_named = any(fnmatchcase(topic, pattern) for pattern in self.patterns)
        return is_named and not topic.startswith("__") and not self.excludes(topic)

    def target_topic(self, topic: str) -> str:
        return self.topic.replace("{topic}", topic)

    def partitions(self) -> Mapping[str, int]:
        """Return the partition count of each Kafka topic to copy."""
        topics = self._admin.list_topics(timeout=RESPONSE_TIMEOUT_S).topics
        left_out = frozenset(name for name in topics if self._is_selected(name) and not self.matches(name))
        for name in sorted(left_out - self._left_out):
            message = '%s is not copied, because Connect uses %s here. To copy it, set topic = "old.{topic}"'
            log.warning(message, name, self.target_topic(name))
        self._left_out = left_out
        return {name: len(about.partitions) for name, about in topics.items() if self.matches(name)}


def _matches(pattern: str, topic: str, *, ignores_case: bool) -> bool:
    return fnmatchcase(topic.lower(), pattern.lower()) if ignores_case else fnmatchcase(topic, pattern)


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
        self._positions = positions  # never changed in place, because yielded items refer to it
        self._assigned: dict[str, int] = {}  # the number of partitions of each topic
        self._configs: dict[str, dict[str, str]] = {}  # of the topics in Kafka, at the last refresh
        self._behind: set[KafkaPartition] = set()  # those with a record since their last end-of-partition event
        self._ends: dict[KafkaPartition, float] = {}  # the stable offsets of those that were behind at ``_ends_s``
        self._ends_s = -math.inf
        self._waits_for = ""

    async def items(self) -> AsyncGenerator[Items]:
        """Yield records and positions until the assignment is stale."""
        loop = asyncio.get_running_loop()
        refresh_s, ping_s, note_s, yielded, state = 0.0, 0.0, 0.0, self._positions, None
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
            lagging = await self._lagging_topics()
            if not self._waits_for and loop.time() >= note_s:
                self._note_time(self._assigned.keys() - lagging)
                note_s = loop.time() + REFRESH_S
            if records:
                records[-1].position, state = self._positions, None
                yield records
            elif self._positions != yielded:
                state = None
                yield Position(self._positions)
            yielded = self._positions
            now = Waiting(self._waits_for) if self._waits_for or lagging else CaughtUp(PING_S + RESPONSE_S)
            if now != state:
                yield (state := now)
                ping_s = loop.time() + PING_S
            await asyncio.sleep(WAIT_S if len(messages) < RECORDS_AT_ONCE else 0)
        yield Waiting("the metadata of a topic that has changed")

    async def _lagging_topics(self) -> set[str]:
        """Return the topics that are not yet copied up to Kafka's last stable offsets, as fetched every PING_S.

        End-of-partition events do not suffice: with steady traffic, there is never one from all partitions at once.
        """
        now_s = asyncio.get_running_loop().time()
        if self._behind and now_s >= self._ends_s + PING_S:
            self._ends, self._ends_s = dict.fromkeys(self._behind, math.inf), now_s
            self._ends.update(await offsets_of(self._admin, self._behind, "stable", PING_S))
        return {at[0] for at in self._behind if self._positions[at[0]][str(at[1])] < self._ends.get(at, 0)}

    def _note_time(self, names: set[str]) -> None:
        """Record the current time in the positions of these compacted topics, which have caught up. See READ_MS.

        Each update costs a transaction, so it is made only after a tenth of the topic's ``delete.retention.ms``.
        """
        now_ms = round((clock.now_s() - PING_S) * 1000)
        self._positions = self._positions | {
            name: self._positions[name] | {READ_MS: now_ms}
            for name in names
            if now_ms - self._positions[name].get(READ_MS, 0) > self._tombstones_ms(name) / 10
        }

    def _tombstones_ms(self, name: str) -> float:
        config = self._configs.get(name, {})
        return float(config.get("delete.retention.ms", math.inf)) if is_compacted(config) else math.inf

    async def _records(self, messages: list[Any]) -> list[Record] | None:
        """Convert polled messages to records, and advance the positions. Returns None if the assignment is stale."""
        records, ends, at_end, last = [], {}, {}, {}
        names = {topic: self._source.target_topic(topic) for topic in self._assigned} if messages else {}
        for message in messages:
            partition = topic, number = message.topic(), message.partition()
            if (error := message.error()) is None:
                kind, time_ms = message.timestamp()
                headers, time_ms = tuple(message.headers() or ()), time_ms if kind and time_ms >= 0 else None
                records.append(Record(names[topic], message.value(), message.key(), headers, time_ms, None, number))
                ends[partition], at_end[partition], last[partition] = message.offset() + 1, False, message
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
        reached: defaultdict[str, dict[int, tuple[int, Any]]] = defaultdict(dict)
        for (topic, number), end in ends.items():
            reached[topic][number] = end, last.get((topic, number))
        self._positions = self._positions | {name: advanced(self._positions[name], reached[name]) for name in read}
        self._behind = {each for each in self._behind | at_end.keys() if not at_end.get(each)}
        return records

    def _are_unchanged(self, names: set[str], topics: dict[str, KafkaTopic]) -> bool:
        for name in names - topics.keys():
            log.warning("%s was deleted in Kafka; records after %s are not copied", name, self._positions[name])
        return all(name in topics and not is_recreated(self._positions[name], topics[name]) for name in names)

    async def _refresh_assignment(self) -> bool:
        """Assign new partitions, and check that all leaders respond. Returns False if the assignment is stale."""
        names = await asyncio.to_thread(self._source.partitions)
        topics = await described(self._admin, names.keys() | self._assigned.keys())
        if not self._are_unchanged(set(self._assigned), topics):
            return False
        for name in self._assigned if self._client is not None else ():
            assert self._client is not None
            if await copy_id(self._client, self._source.target_topic(name)) != self._positions[name][COPY_ID]:
                return False
        await self._refresh_configs(topics)
        topics = {name: topic for name, topic in topics.items() if name in self._configs}
        every = {(name, number) for name, topic in topics.items() for number in range(topic.partitions)}
        online = {(name, number) for name, number in every if number not in topics[name].offline}
        new = {(name, number) for name, number in online if number >= self._assigned.get(name, 0)}
        starts = await offsets_of(self._admin, new, "start", REACH_S)
        ends = await offsets_of(self._admin, online, "end", REACH_S)
        silent = (every - ends.keys()) | (new - starts.keys())
        waiting = {name for name, number in silent if number >= self._assigned.get(name, 0)}
        await self._assign(topics, {at: range(starts[at], ends[at]) for at in sorted(new) if at[0] not in waiting})
        self._waits_for = "the leader of {}-{}".format(*min(silent)) if silent else ""
        if not topics:
            self._waits_for = "a topic that matches the patterns"
        return True

    async def _refresh_configs(self, topics: dict[str, KafkaTopic]) -> None:
        before, self._configs = self._configs, await configs_of(self._admin, topics)
        for name, config in self._configs.items():
            if self._client is not None and name in self._assigned and config != before.get(name):
                await log_differences(self._client, self._source.target_topic(name), config)

    async def _assign(self, topics: dict[str, KafkaTopic], logs: dict[KafkaPartition, range]) -> None:
        """Start consuming more partitions, and create their target topics. ``logs`` has their offset ranges."""
        if not logs:
            return
        if not self._positions and self._client is not None:
            log.warning("%s", NOT_COPIED)
        names = dict.fromkeys(name for name, _ in logs)
        positions = {name: await self._valid_position(name, topics[name]) for name in names}
        offsets = self._first_offsets(positions, logs)
        await self._check_history(positions, logs, offsets)
        for name, position in positions.items():
            here, position[ID] = self._source.target_topic(name), topics[name].id
            if is_compacted(self._configs[name]):
                position.setdefault(READ_MS, round(clock.now_s() * 1000))
            if self._client is not None:
                await create_topic(self._client, here, topics[name].partitions, self._configs[name])
                position[COPY_ID] = await copy_id(self._client, here)
            self._assigned[name] = topics[name].partitions
        for (name, number), offset in offsets.items():
            positions[name][str(number)] = offset
        self._consumer.incremental_assign([TopicPartition(*at, offset) for at, offset in offsets.items()])
        self._positions = self._positions | positions
        self._behind |= logs.keys()
        self._ends_s = -math.inf

    async def _check_history(
        self, positions: PartitionPositions, logs: dict[KafkaPartition, range], offsets: dict[KafkaPartition, int]
    ) -> None:
        """Raise ConfigError if Kafka's logs were truncated, or may have lost tombstones, since the last read."""
        source, now_ms = self._source, clock.now_s() * 1000
        compacted = {name for name in positions if is_compacted(self._configs[name])}
        if divergent := await asyncio.to_thread(diverged, source.reader, positions, logs, compacted):
            error = source.divergence(divergent[0])
            raise self._copy_again({name for name, _ in divergent}, error.args[0], error.hint)
        late = {name for name in compacted if now_ms - positions[name].get(READ_MS, now_ms) > self._tombstones_ms(name)}
        unread = {
            (name, number): range(offset, logs[name, number].stop)
            for (name, number), offset in offsets.items()
            if name in late and positions[name].get(str(number))
        }
        for name, number in await asyncio.to_thread(with_gaps, source.reader, unread):
            gap = (
                f"{name}-{number} was not copied for longer than its delete.retention.ms, and Kafka may have removed "
                "tombstones, whose keys would stay in the target topic"
            )
            if not source.skip_deleted:
                again = f"Delete {source.target_topic(name)} here, so that it is copied again."
                accepted = {key: value for key, value in positions[name].items() if key != READ_MS}
                effect = "Otherwise the source skips these tombstones, as it always does with skip_deleted = true."
                raise PositionStop(f"{gap}.", effect, [("", self._positions | {name: accepted})], again)
            log.warning("%s", gap)

    def _copy_again(self, names: set[str], cause: str, advice: str) -> PositionStop:
        """Return a stop whose resolution appends these topics, from their start, to what their target topics have."""
        effect = f"Otherwise all that Kafka has of {', '.join(sorted(names))} is appended, which may repeat records."
        return PositionStop(
            cause, effect, [("", self._positions | {name: {RECREATED: True} for name in names})], advice
        )

    async def _valid_position(self, name: str, topic: KafkaTopic) -> dict[str, Any]:
        """Return a topic's position, without its offsets if the topic was recreated or its target topic was deleted."""
        position = self._positions.get(name, {})
        if is_recreated(position, topic):
            log.warning(
                "%s was recreated in Kafka, and is copied from its start; the old one was at %s", name, position
            )
            position = {key: value for key, value in position.items() if key == COPY_ID}
            position |= {ID: topic.id, RECREATED: True}
        if self._client is not None and position and await self._has_lost_copy(self._client, name, position):
            message = "%s is copied again from its start into %s: its target topic was deleted, or `topic` has changed"
            log.warning(message, name, self._source.target_topic(name))
            return {}
        return dict(position)

    async def _has_lost_copy(self, client: Client, name: str, position: dict[str, Any]) -> bool:
        """Return whether a topic's copy was deleted. Raises ConfigError if a non-empty topic has taken its name."""
        here = self._source.target_topic(name)
        current_id = await copy_id(client, here)
        if current_id is None:
            return True
        if position.get(COPY_ID, current_id) in (current_id, *self._source.inherited_topic_ids):
            return False
        if (
            self._source.has_transforms
            and self._source.inherited_topic_ids
            and await origin_of(client.cluster, current_id)
        ):
            return False  # its records may be routed elsewhere, and the task has checked the topics that have them
        async with client.consumer(here) as consumer:
            async for _ in consumer.read_to_end():
                raise self._copy_again(
                    {name},
                    f"{here} was deleted and created again, or `topic` has changed, "
                    f"so it lacks the earlier records of {name}.",
                    f"Set `topic` to a name that is not in use. Or delete {here} with its records while the "
                    "source is stopped. Only what Kafka still has is then copied again.",
                )
        return True

    def _first_offsets(
        self, positions: PartitionPositions, logs: dict[KafkaPartition, range]
    ) -> dict[KafkaPartition, int]:
        """Return the offsets at which to start reading. Raises PositionStop if one is out of range in Kafka.

        With ``skip_deleted``, an offset before the log's start is only a warning.
        """
        first, gaps, skipped = {}, [], dict[str, dict[str, Any]]()
        for (name, number), offsets in logs.items():
            position = positions[name]
            offset: int = position.get(str(number), 0 if ID in position else offsets.start)
            if offset > offsets.stop:
                cause = f"{name}-{number} ends at offset {offsets.stop} in Kafka, but was copied up to {offset}."
                raise self._copy_again({name}, cause, self._source.truncation_hint(name))
            if offset < offsets.start:
                gaps.append(f"{offset} to {offsets.start - 1} of {name}-{number}")
                skipped.setdefault(name, dict(position))[str(number)] = offsets.start
            first[name, number] = max(offset, offsets.start)
        if gaps:
            gap = f"Kafka has deleted the offsets {', '.join(gaps)} before they were copied"
            if not self._source.skip_deleted:
                effect = "The source can only skip them, as it always does with skip_deleted = true."
                raise PositionStop(f"{gap}.", effect, [("", self._positions | skipped)])
            log.warning("%s; they are skipped", gap)
        return first
