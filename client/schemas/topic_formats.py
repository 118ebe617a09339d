"""Finds out whether the keys and values of a topic have a schema, for tools that are told only the topic's name.

Nothing in a topic's metadata says so. The subjects ``TOPIC-key`` and ``TOPIC-value`` alone do not decide it either: one
may be registered for a topic of plain JSON, and other subject name strategies use other subjects. So a sample of the
topic's records decides together with the subject, for keys and values separately:

| sample                                      | subject          | JSON is                                         |
|---------------------------------------------|------------------|-------------------------------------------------|
| a record has a schema                       | any              | encoded by the subject's newest schema          |
| a record has a schema                       | none             | encoded by the one schema in use that it fits   |
| most have a schema id that cannot be found  | none             | refused                                         |
| only headers name schemas                   | any, or none     | refused                                         |
| plain records                               | any, or none     | stored as it is                                 |
| none, since it is empty or may not be read  | Avro or Protobuf | encoded by the subject's newest schema          |
| none                                        | JSON Schema      | stored as it is, since plain JSON may be meant  |

A topic that validates schemas counts as one whose records have a schema. The same sample shows how the topic's
keys are partitioned.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, Literal, NamedTuple, Protocol

from ottla.common.tasks import wait_at_most
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.json_text import is_document
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.offsets import EARLIEST, LATEST
from ottla.protocol.schemas import PREFIX_SIZE, guid_in, id_in

from ..administration.permissions import has_permission
from ..administration.schemas import SchemaNotFound, ask_registry
from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets
from ..consume.ranges import RangeReader
from ..errors import NotAuthorized, OttlaError
from ..records import ConsumerRecord
from .codec import KnownSchema, SchemaCache, is_foreign
from .key_placement import KeyPlacement, SampledKey, placement_of
from .readable import LEARN_S, LONG_BYTES, shown

Part = Literal["key", "value"]
PARTS: tuple[Part, Part] = ("key", "value")
InHeader = Literal["", "binary", "json"]
"""The data of sampled records whose schema a header names: there are none, all are binary, or some are JSON."""

SAMPLE_PARTITIONS, SAMPLE_RECORDS, SAMPLE_S = 4, 32, 3.0
FRESH_S = 2.0
"""How long a topic's format is cached. After a slow lookup it is longer, so that an outage delays few writes."""
PLAIN_SAMPLE_S = 60.0
"""How long a sample of plain records is reused while the topic has no subject."""
OPTIONAL_S, REGISTRY_S = 1.0, 12.0
"""The wait for the registry if it only decides about a warning, and if it decides about the encoding."""
CACHED_MAX = 1_000


class SchemaLabel(NamedTuple):
    """What is known about the schema of a key or value. ``message`` is the full name of a Protobuf message type.

    ``error`` says why the data cannot be decoded.
    """

    id: int
    type: str | None = None
    subject: str | None = None
    version: int | None = None
    message: str | None = None
    error: str | None = None

    def document(self) -> dict[str, Any]:
        """Return the known fields as a JSON object."""
        return _document(self).copy()


@lru_cache(maxsize=1024)
def _document(label: SchemaLabel) -> dict[str, Any]:
    return {name: value for name, value in label._asdict().items() if value is not None}


class PartFormat(NamedTuple):
    """The format of a topic's keys, or of its values.

    ``newest`` is the newest schema of the topic's subject. ``in_use`` has the schemas of sampled records, the most
    recently used first. If ``is_encoded``, data without a schema id would break the topic's consumers.
    """

    is_encoded: bool = False
    newest: SchemaLabel | None = None
    in_use: tuple[SchemaLabel, ...] = ()
    has_plain: bool = False  # among the sampled records
    in_header: InHeader = ""

    @property
    def needs_header(self) -> bool:
        """Whether the topic's consumers may expect the schema in a header, since no sampled data begins with an id."""
        return bool(self.in_header) and not self.in_use

    @property
    def has_schema(self) -> bool:
        return self.is_encoded or self.newest is not None

    @property
    def defaults(self) -> list[SchemaLabel]:
        """The schemas from which one is chosen for data that names none: the newest of each subject and message."""
        if self.needs_header:
            return []
        if self.newest is not None:
            subject = self.newest.subject
            used = dict.fromkeys(each.message for each in self.in_use if each.subject == subject and not each.error)
            return [self.newest._replace(message=name) for name in used] or [self.newest]
        known = sorted((each for each in self.in_use if not each.error), key=lambda each: each.version or 0)
        return list({(each.subject or each.id, each.message): each for each in known}.values())


class TopicFormat(NamedTuple):
    """The formats of a topic's keys and values. ``warning`` is for writers, if they could not be determined."""

    key: PartFormat = PartFormat()
    value: PartFormat = PartFormat()
    warning: str = ""

    @property
    def has_schema(self) -> bool:
        return self.key.has_schema or self.value.has_schema

    def of(self, part: Part) -> PartFormat:
        return self.key if part == "key" else self.value


class SchemaLabels:
    """Looks up schemas by id, together with their subjects and versions."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._topic = topic
        self.schemas = SchemaCache(cluster)
        self._versions: dict[int, list[dict[str, Any]]] = {}
        self._labels: dict[tuple[int, Part], SchemaLabel] = {}

    async def learn(self, ids: Iterable[int]) -> None:
        """Fetch what is not known yet about these schemas. Raises OttlaError."""
        new = {each for each in ids if each not in self._versions}
        await self.schemas.learn(new, self._topic)
        for schema_id in new:
            if self.schemas.schema(schema_id) is not None:
                self._versions[schema_id] = await self.schemas.versions(schema_id)
                self._labels = {}

    def label(self, schema_id: int, part: Part) -> SchemaLabel:
        """Return the label of a schema that ``learn`` has seen. Of several subjects, it names the topic's own."""
        if (schema := self.schemas.schema(schema_id)) is None:
            return SchemaLabel(schema_id, error="the registry has not returned this schema")
        own, prefix = f"{self._topic}-{part}", f"{self._topic}-"
        found: dict[str, Any] = max(
            self._versions.get(schema_id, ()),
            key=lambda each: (each["subject"] == own, each["subject"].startswith(prefix), each["version"]),
            default={},
        )
        return SchemaLabel(schema_id, schema.kind, found.get("subject"), found.get("version"))

    def is_long(self, data: bytes, part: Part) -> bool:
        """Return whether data is a key of Kafka's LongSerializer that begins like the id of another topic's schema."""
        is_like = part == "key" and len(data) == LONG_BYTES
        return is_like and is_foreign(self._versions.get(id_in(data) or 0, ()), self._topic)

    def decode(self, data: bytes, part: Part) -> tuple[bytes, SchemaLabel | None]:
        """Return data as JSON, with its label. If it has no schema id, or cannot be decoded, it stays unchanged."""
        if not (schema_id := id_in(data)) or (len(data) == LONG_BYTES and self.is_long(data, part)):
            return data, None
        if (schema := self.schemas.schema(schema_id)) is None:
            return data, self.label(schema_id, part)
        if (label := self._labels.get((schema_id, part))) is None:
            label = self._labels[schema_id, part] = self.label(schema_id, part)
        try:
            return shown(data[PREFIX_SIZE:], schema, with_branches=True), with_message(label, data, schema)
        except Exception:  # each format's library has its own errors
            return data, label._replace(error="the data cannot be decoded with this schema")


def with_message(label: SchemaLabel, data: bytes, schema: KnownSchema) -> SchemaLabel:
    """Add the message type of valid Protobuf data to its label."""
    if schema.kind != "PROTOBUF":
        return label
    from .protobuf_json import message_name

    return label._replace(message=message_name(data[PREFIX_SIZE:], schema))


class RecordSource(Protocol):
    """The part of ``Client`` that reads a sample."""

    @property
    def cluster(self) -> Cluster:
        """The client's connections and metadata."""


@dataclass(slots=True)
class _Sample:
    """Of some records of a topic, the keys and values that begin like a schema id, and the number of the others."""

    framed: dict[Part, list[bytes]] = field(default_factory=lambda: {part: [] for part in PARTS})
    plain: dict[Part, int] = field(default_factory=lambda: dict.fromkeys(PARTS, 0))
    in_header: dict[Part, InHeader] = field(default_factory=dict)
    keys: set[SampledKey] = field(default_factory=set)
    has_failed: bool = False

    def add(self, record: ConsumerRecord, partition_count: int) -> None:
        if record.key:
            self.keys.add(SampledKey.of(record.key, record.partition, partition_count))
        for part, data in zip(PARTS, (record.key, record.value), strict=True):
            if data is not None:
                self._add(part, data, has_header=guid_in(record.headers, part) is not None)

    def _add(self, part: Part, data: bytes, *, has_header: bool) -> None:
        if has_header:
            self.in_header[part] = "json" if self.in_header.get(part) == "json" or is_document(data) else "binary"
        elif not id_in(data):
            self.plain[part] += 1
        else:  # one record of each schema and Protobuf message type is kept whole
            seen = next((each for each in self.framed[part] if _is_like(each, data)), None)
            self.framed[part].append(data if seen is None else seen)

    def lacks(self, subjects: Sequence[SchemaLabel | None]) -> bool:
        """Return whether the keys or the values have a subject, but are all plain."""
        return any(it and self.plain[part] and not self.framed[part] for part, it in zip(PARTS, subjects, strict=True))

    @property
    def ids(self) -> set[int]:
        return {id_in(data) or 0 for part in PARTS for data in self.framed[part]}

    @property
    def is_empty(self) -> bool:
        return not any(self.plain.values()) and not any(self.framed.values()) and not self.in_header

    @property
    def is_plain(self) -> bool:
        return self.plain["value"] > 0 and not any(self.framed.values()) and not self.in_header


def _is_like(kept: bytes, data: bytes) -> bool:
    if kept[:PREFIX_SIZE] != data[:PREFIX_SIZE] or (len(kept) == LONG_BYTES) != (len(data) == LONG_BYTES):
        return False
    end = PREFIX_SIZE + 1 + sum(data[PREFIX_SIZE : PREFIX_SIZE + 1]) // 2  # the count of message indexes is zigzag
    return kept[:end] == data[:end]


@dataclass(slots=True)
class _Cached:
    labels: SchemaLabels
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    format: TopicFormat | None = None
    topic_id: str | None = None
    until_s: float = 0.0
    plain_until_s: float = 0.0
    placement: KeyPlacement = field(default_factory=KeyPlacement)
    placement_until_s: float = 0.0


class TopicFormats:
    """Looks up and caches the formats of topics. ``memory`` limits the decoding of a sample, within a broker."""

    def __init__(self, client: RecordSource, memory: Callable[[], AbstractContextManager[Any]] | None = None) -> None:
        self._cluster = client.cluster
        self._memory = memory
        self._cached: dict[str, _Cached] = {}

    def labels(self, topic: str) -> SchemaLabels:
        return self._entry(topic).labels

    def _entry(self, topic: str) -> _Cached:
        if topic not in self._cached:
            if len(self._cached) >= CACHED_MAX:
                del self._cached[next(iter(self._cached))]
            self._cached[topic] = _Cached(SchemaLabels(self._cluster, topic))
        return self._cached[topic]

    async def for_display(self, topic: str) -> TopicFormat:
        """Return a topic's format, or that of a topic without schemas if the lookup fails. Reading goes on anyway."""
        cached = self._entry(topic)
        if cached.format is None or self._cluster.clock.monotonic() >= cached.until_s:
            with suppress(OttlaError):
                await wait_at_most(LEARN_S, self.of(topic))
        return cached.format or TopicFormat()

    async def of(self, topic: str, *, current: bool = False) -> TopicFormat:
        """Return a topic's format. ``current`` bypasses the cache.

        While the registry is unavailable, the last known format applies. Raises OttlaError if there is none, unless the
        topic's records are plain.
        """
        cached, now = self._entry(topic), self._cluster.clock.monotonic
        if cached.format is not None and not current and now() < cached.until_s:
            return cached.format
        async with cached.lock:
            if cached.format is None or current or (now() >= cached.until_s):
                began_s = now()
                try:
                    is_settled = await self._look_up(topic, cached)
                except OttlaError as error:
                    if cached.format is None or not cached.until_s or not error.retriable:
                        raise
                    is_settled = True
                fresh_s = min(PLAIN_SAMPLE_S, max(FRESH_S, 10 * (now() - began_s)))
                cached.until_s = now() + fresh_s if is_settled else 0.0
            assert cached.format is not None
            return cached.format

    async def placement(self, name: str) -> KeyPlacement:
        """Return how a topic's keys are partitioned, as far as a sample shows it. It needs no registry."""
        cached, now = self._entry(name), self._cluster.clock.monotonic
        known = self._cluster.known_topic(name)
        if known is not None and len(known.partitions) == 1:
            return KeyPlacement()
        if now() >= cached.placement_until_s:
            async with cached.lock:
                if now() >= cached.placement_until_s:
                    try:
                        await self._newest_sample(await self._current(name, cached), cached)
                    except OttlaError:  # the write that follows reports it
                        cached.placement_until_s = now() + FRESH_S
        known = self._cluster.known_topic(name)
        is_same = known is not None and (known.topic_id, len(known.partitions)) == (
            cached.topic_id,
            cached.placement.partitions,
        )
        return cached.placement if is_same else KeyPlacement()

    async def _newest_sample(
        self, topic: TopicMetadata | None, cached: _Cached
    ) -> tuple[_Sample, TopicMetadata | None]:
        """Sample the newest records, and note the placement of their keys. Also returns the topic if readable."""
        is_readable = topic is not None and await has_permission(self._cluster, "read", "topic", topic.name)
        sample, readable = _Sample(), topic if is_readable else None
        await self._sample(readable, sample, LATEST)
        if topic is not None and not (sample.has_failed and sample.is_empty):
            placement = placement_of(sample.keys, len(topic.partitions) or 1)
            cached.placement = placement._replace(is_unreadable=not is_readable)
        is_new = readable is topic and not sample.keys and not sample.has_failed
        cached.placement_until_s = self._cluster.clock.monotonic() + (FRESH_S if is_new else PLAIN_SAMPLE_S)
        return sample, readable

    async def _look_up(self, name: str, cached: _Cached) -> bool:
        """Update ``cached.format``. Returns False if that must not be reused, since a new topic may get a schema."""
        topic, now_s = await self._current(name, cached), self._cluster.clock.monotonic()
        if now_s < cached.plain_until_s and not any(await self._subjects(name, cached.labels, is_optional=True)):
            return True
        sample, readable = await self._newest_sample(topic, cached)
        if sample.has_failed and sample.is_empty and cached.format is not None and cached.until_s:
            return True
        newest = await self._subjects(name, cached.labels, is_optional=sample.is_plain)
        if sample.lacks(newest):  # the last records may be those of a faulty producer
            await self._sample(readable, sample, EARLIEST)
        await _from_registry(name, cached.labels.learn(sample.ids))
        cached.format = _topic_format(name, topic, newest, sample, cached.labels)
        cached.plain_until_s = now_s + PLAIN_SAMPLE_S if sample.is_plain and not any(newest) else 0.0
        is_new = readable is topic and sample.is_empty and not sample.has_failed
        return cached.format.has_schema or not is_new

    async def _current(self, name: str, cached: _Cached) -> TopicMetadata | None:
        """Return a topic's metadata, if it exists, and forget the format of a deleted topic of this name."""
        await self._cluster.refresh((name,))
        topic = self._cluster.known_topic(name)
        if topic is not None and topic.error is not ErrorCode.NONE:
            topic = None  # the request that follows reports it
        if (topic_id := None if topic is None else topic.topic_id) != cached.topic_id:
            cached.topic_id, cached.format, cached.plain_until_s = topic_id, None, 0.0
            cached.placement = KeyPlacement()
        return topic

    async def _subjects(self, topic: str, labels: SchemaLabels, *, is_optional: bool) -> Sequence[SchemaLabel | None]:
        """Return the newest schemas of the topic's keys and values."""
        found: list[SchemaLabel | None] = [None, None]

        async def fetch() -> None:
            for at, part in enumerate(PARTS):
                with suppress(SchemaNotFound, NotAuthorized):  # whoever may write or read a topic may see its subjects
                    newest = await ask_registry(
                        self._cluster, "GET", "subjects", f"{topic}-{part}", "versions", "latest"
                    )
                    await labels.schemas.learn([newest["id"]], topic)
                    kind = newest.get("schemaType", "AVRO")
                    found[at] = SchemaLabel(newest["id"], kind, newest["subject"], newest["version"])

        if is_optional:
            with suppress(OttlaError):
                await wait_at_most(OPTIONAL_S, fetch())
        else:
            await _from_registry(topic, fetch())
        return found

    async def _sample(self, topic: TopicMetadata | None, sample: _Sample, end: str) -> None:
        """Add the records at one end of a few partitions to ``sample``."""
        if topic is None:
            return
        try:
            async with asyncio.timeout(SAMPLE_S):
                ranges = await self._ranges(topic, sample, end, 0.0)
                if not ranges and sample.has_failed:  # as just after the topic's creation
                    ranges = await self._ranges(topic, sample, end, OPTIONAL_S)
                if not ranges:
                    return
                with nullcontext() if self._memory is None else self._memory() as memory:
                    reader = RangeReader(self._cluster, topic, committed=False, memory=memory)
                    async for stretch in reader.read(ranges):
                        for record in stretch.records(topic.name):
                            sample.add(record, len(topic.partitions))
        except OttlaError, TimeoutError:
            sample.has_failed = True

    async def _ranges(self, topic: TopicMetadata, sample: _Sample, end: str, timeout_s: float) -> dict[int, range]:
        """Return the offsets to sample, in the partitions that have the most."""
        assert topic.topic_id is not None
        numbers = range(len(topic.partitions))
        begins, ends = await asyncio.gather(
            *(
                list_offsets(self._cluster, topic.topic_id, numbers, each, timeout_s=timeout_s)
                for each in (EARLIEST, LATEST)
            )
        )
        stored: dict[int, range] = {}
        sample.has_failed = False
        for number in numbers:
            first, last = begins[number], ends[number]
            if isinstance(first, OttlaError) or isinstance(last, OttlaError):
                sample.has_failed = True
            elif offsets := range(first.offset or 0, last.offset or 0):
                stored[number] = offsets
        chosen = sorted(stored, key=lambda number: -len(stored[number]))[:SAMPLE_PARTITIONS]
        part = slice(-SAMPLE_RECORDS, None) if end == LATEST else slice(SAMPLE_RECORDS)
        return {number: stored[number][part] for number in chosen}


async def _from_registry(topic: str, work: Awaitable[None]) -> None:
    try:
        async with asyncio.timeout(REGISTRY_S):
            await work
    except (OttlaError, TimeoutError) as error:
        if isinstance(error, OttlaError) and not error.retriable:
            raise
        reason = str(error.args[0]).rstrip(".") if error.args else "it did not respond"
        raise OttlaError(
            f"the registry cannot say whether the records of {topic} have a schema: {reason}.",
            code=ErrorCode.COORDINATOR_NOT_AVAILABLE.stable_code,
            hint="Try again, or send raw bytes: --raw in a command, the type BINARY over HTTP.",
            retriable=True,
        ) from error


def _topic_format(
    name: str, topic: TopicMetadata | None, newest: Sequence[SchemaLabel | None], sample: _Sample, labels: SchemaLabels
) -> TopicFormat:
    configs = {} if topic is None else topic.configs
    key, value = (_format(part, label, sample, labels, configs) for part, label in zip(PARTS, newest, strict=True))
    if sample.has_failed and sample.is_empty and not value.has_schema:
        return TopicFormat(key, value, f"The records of {name} could not be read, so JSON is stored without a schema.")
    return TopicFormat(key, value)


def _format(
    part: Part, newest: SchemaLabel | None, sample: _Sample, labels: SchemaLabels, configs: dict[str, str]
) -> PartFormat:
    """Apply the table at the top of this module."""
    framed = sample.framed[part][::-1]
    found = {data: label for data in dict.fromkeys(framed) if (label := labels.decode(data, part)[1]) is not None}
    in_use = [label for label in found.values() if not label.error]
    unknown = [found[data] for data in framed if found[data].type is None and len(data) != LONG_BYTES]
    others = sample.plain[part] + len(framed) - len(unknown)
    if (
        not in_use and len(unknown) > others and len(set(unknown)) <= max(1, len(unknown) // 4)
    ):  # else other binary data
        in_use = unknown
    is_validated = newest is not None and configs.get(f"confluent.{part}.schema.validation", "").lower() == "true"
    is_first = newest is not None and newest.type != "JSON" and not others
    in_header = sample.in_header.get(part, "")
    is_encoded = bool(in_use or in_header) or is_validated or is_first
    return PartFormat(is_encoded, newest, tuple(dict.fromkeys(in_use)), others > 0, in_header)
