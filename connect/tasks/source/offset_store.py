"""The offset store of sources: their positions, and the transactions that write them together with records.

It corresponds to Kafka Connect's ``KafkaOffsetBackingStore`` with exactly-once source support (KIP-618), and has the
same format. The offsets topic, by default ``connect-offsets``, is compacted; ``offsets_topic`` says when a connector
has one of its own. A key has the connector's name and a source partition (a *unit*). The value is the source offset (a
*position*), or a tombstone.

A task calls ``positions`` once, and then ``begin`` for each transaction. ``positions`` first runs an empty transaction
with the connector's transactional id, ``GROUP-NAME``. That aborts the open transaction of an earlier task, and fences
that task. It then waits until the last stable offsets of the topic have reached its end offsets, since an open
transaction of another connector may hide committed positions, and reads the topic.

Invariants:

* A position is committed in the same transaction as the records that were sent before it.
* A source has at most one writer. ``change_positions`` uses the same transactional id, so it fences a running task.
* If the topic has gained partitions, a key may be in several of them. The value with the latest timestamp counts, and
  a new position is written to every partition that is known to have the key.

A record that exceeds its topic's ``max.message.bytes`` fails the transaction. The store remembers that limit, so that
the task's next attempt treats it as a bad record. ``testing.MemoryOffsetStore`` is the store for tests.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from itertools import chain, repeat
from typing import Any, NamedTuple, Protocol

import msgspec

from ottla.client import (
    BufferFull,
    Client,
    ConfigError,
    OttlaError,
    RecordTooLarge,
    TopicNotFound,
    Transaction,
)
from ottla.client.capture.captured_tables import current_topic_id
from ottla.client.spi.dead_letters import raise_size_limit
from ottla.client.spi.records import header_list, header_size, partition_for_key, smallest_batch_bytes, timestamp_error
from ottla.client.spi.transactions import acknowledged_ends, suppress_refusal_warnings
from ottla.common.connect_topics import OFFSETS_TOPIC
from ottla.common.dead_letters import connector_topic

from ... import clock
from ...model import Bad, Headers, Record, Records
from ..audit import ConnectorChange, report
from ..encoding import encoded, headers_error, position_value, unit_key
from ..internal_topics import create_compacted, offsets_owner
from ..offsets_topic import (
    MOVED,
    Copies,
    check_not_deleted,
    deleted_topic,
    move_key,
    move_positions,
    newest,
    note_move,
    positions_in,
    read_copies,
    read_positions as read_positions,
    scan_copies,
    topic_to_write,
)
from ..record_lists import RecordLists, is_uniform
from ..sites import TaskSite
from .annotations import (
    STOP,
    Annotation,
    AnnotationChanges,
    Annotations,
    Stop,
    annotation_unit,
    annotation_value,
    annotations_in,
    checksum,
)
from .cluster_topics import ClusterTopics, TopicLookup
from .loaded_positions import LoadedPositions
from .other_groups import ANEW, LEFT, check_first_start, group_with_positions, has_left, moved_away

log = logging.getLogger("ottla.connect")

OFFSETS = OFFSETS_TOPIC
OFFSETS_PARTITIONS = 25
RECORDS_AT_ONCE, BYTES_AT_ONCE = 2_000, 4 << 20
TRANSACTION_S = 30.0
OVERHEAD_BYTES = 100
"""The approximate size of a stored record beyond its key and value."""


class Oversized(Bad):
    """A record exceeds the ``max.message.bytes`` of its topic."""


class Written(NamedTuple):
    """Where a transaction's records in one topic end, by partition. A partition without any has 0."""

    topic_id: str
    ends: tuple[int, ...]


class SourceOutputs(Protocol):
    """The open transaction of a source task."""

    def send(self, record: Record) -> None:
        """Write a record. Never waits. Raises Bad if it is too large, or the producer would refuse it."""

    def send_all(self, records: Records) -> bool:
        """Write the records in bulk. Returns False, and writes none, if each must be checked by ``send``."""

    def send_lists(self, records: RecordLists) -> bool:
        """Like ``send_all``, for encoded records of one topic that have neither a partition nor a timestamp."""

    def store(self, unit: Any, position: Any) -> None:
        """Store how far the source has read ``unit``, which Kafka Connect calls a source partition."""

    def delete(self, unit: Any) -> None:
        """Delete the position of ``unit``."""

    def annotate(self, changes: AnnotationChanges) -> None:
        """Store annotations, and delete those that are None."""

    async def written(self) -> dict[str, Written]:
        """Wait until the drained records are acknowledged, and return their topics, except that of dead letters."""

    def savepoint(self) -> Callable[[], None]:
        """Return a function that discards the records that are sent from now on. It is valid until ``drain``."""

    async def drain(self) -> None:
        """Pass the buffered records to the producer, and wait while its buffer is full."""


class OffsetStore(Protocol):
    """The positions and transactions of one source task. ``positions`` sets the attributes."""

    offsets: str
    annotations: Annotations
    lookup: TopicLookup

    async def store_stop(self, text: str, changes: list[tuple[Any, Any]] | None) -> None:
        """Store a ``PositionStop`` for `ottla connect resolve`."""

    async def positions(self) -> Mapping[bytes, Any]:
        """Return the stored positions by ``unit_key("", unit)``. Fences all earlier tasks of the connector."""

    def begin(self) -> AbstractAsyncContextManager[SourceOutputs]:
        """Begin a transaction. Leaving it raises TransactionAborted if it was aborted."""


class _Columns(NamedTuple):
    """Buffered records with the same destination, as one list per field."""

    values: list[bytes | None]
    keys: list[bytes | None]
    headers: list[Headers]
    times: list[int]


class _Outputs:
    """The ``SourceOutputs`` of a transaction in the cluster. It buffers records as columns until ``drain``."""

    def __init__(self, name: str, transaction: Transaction[bytes, bytes], offset_store: "ClusterOffsetStore") -> None:
        self._name = name
        self._transaction = transaction
        self._offset_store = offset_store
        self._valid_headers: Headers = ()  # successive records often share them
        self._time_ms = 0
        self._partitions: dict[str, int] = {}  # of each topic, before its first record was partitioned
        self._waiting: defaultdict[tuple[str, int | None], _Columns] = defaultdict(lambda: _Columns([], [], [], []))

    def send(self, record: Record) -> None:
        value, key = encoded(record.value), encoded(record.key)
        if record.timestamp_ms is not None and (reason := timestamp_error(record.timestamp_ms)):
            raise Bad(record, f"the timestamp is {record.timestamp_ms!r:.100}, {reason}")
        if record.partition is not None and (type(record.partition) is not int or record.partition < 0):
            raise Bad(record, f"the partition is {record.partition!r:.100}")
        if record.headers and record.headers is not self._valid_headers:
            if reason := headers_error(record.headers):
                raise Bad(record, reason)
            self._valid_headers = record.headers
        limit = self._offset_store.limits.get(record.topic)
        if limit is not None and smallest_batch_bytes(size := _size(value, key, record.headers)) > limit:
            raise Oversized(record, f"the record has {size} bytes, and {record.topic} has max.message.bytes={limit}")
        self._put(record.topic, value, key, record.headers, record.partition, record.timestamp_ms)

    def send_all(self, records: Records) -> bool:
        if records.topic in self._offset_store.limits or headers_error(records.headers):
            return False
        self._put_all(records, records.topic, repeat(records.headers, len(records)))
        return True

    def send_lists(self, records: RecordLists) -> bool:
        if records.topics[0] in self._offset_store.limits or not _are_valid(records.headers):
            return False
        self._put_all(records, records.topics[0], records.headers)
        return True

    def _put_all(self, records: Records | RecordLists, topic: str, headers: Iterable[Headers]) -> None:
        columns = self._waiting[topic, None]
        columns.values.extend(records.values)
        columns.keys.extend(records.keys)
        columns.headers.extend(headers)
        columns.times.extend(repeat(self._now_ms(), len(records.values)))

    def store(self, unit: Any, position: Any) -> None:
        self._put_position(unit, position_value(position))

    def delete(self, unit: Any) -> None:
        self._put_position(unit, None)

    def annotate(self, changes: AnnotationChanges) -> None:
        for key, annotation in changes.items():
            self._put_position(annotation_unit(key), None if annotation is None else annotation_value(annotation))

    async def written(self) -> dict[str, Written]:
        cluster, written = self._offset_store._client.cluster, {}
        for topic_id, ends in (await acknowledged_ends(self._transaction)).items():
            topic = cluster.deleted_topic(topic_id) or cluster.topic_name(topic_id)
            if topic in self._partitions and (topic not in written or cluster.deleted_topic(topic_id)):
                count = max(self._partitions[topic] or self._partition_count(topic), max(ends) + 1)
                written[topic] = Written(topic_id, tuple(ends.get(number, 0) for number in range(count)))
        return written

    def _partition_count(self, topic: str) -> int:
        known = self._offset_store._client.cluster.known_topic(topic)
        return 0 if known is None else len(known.partitions)

    def _put_position(self, unit: Any, value: bytes | None) -> None:
        key = unit_key(self._name, unit)
        for partition in self._offset_store.partitions_of(key):
            self._put(self._offset_store.offsets, value, key, partition=partition)

    def savepoint(self) -> Callable[[], None]:
        lengths = {topic_partition: len(columns.values) for topic_partition, columns in self._waiting.items()}

        def roll_back() -> None:
            for topic_partition, columns in self._waiting.items():
                for column in columns:
                    del column[lengths.get(topic_partition, 0) :]

        return roll_back

    def _put(
        self,
        topic: str,
        value: bytes | None,
        key: bytes | None,
        headers: Headers = (),
        partition: int | None = None,
        time_ms: int | None = None,
    ) -> None:
        columns = self._waiting[topic, partition]
        columns.values.append(value)
        columns.keys.append(key)
        columns.headers.append(headers)
        columns.times.append((self._time_ms or self._now_ms()) if time_ms is None else time_ms)

    def _now_ms(self) -> int:
        """Read the clock once for all records until the next ``drain``."""
        self._time_ms = self._time_ms or clock.now_ms()
        return self._time_ms

    async def drain(self) -> None:
        waiting, self._waiting = self._waiting, defaultdict(self._waiting.default_factory)
        self._time_ms = 0
        self._offset_store.topics.update(topic for topic, _ in waiting)
        await self._offset_store.fetch_metadata({topic for (topic, _), columns in waiting.items() if columns.values})
        for (topic, partition), columns in waiting.items():
            if topic not in self._partitions and topic != connector_topic(self._name):
                self._partitions[topic] = self._partition_count(topic)
            for part in _slices(columns.values):
                values, keys, headers, times = columns
                await self._send(topic, partition, _Columns(values[part], keys[part], headers[part], times[part]))
                await asyncio.sleep(0)  # so that the source can fetch more meanwhile

    async def _send(self, topic: str, partition: int | None, columns: _Columns) -> None:
        while True:
            try:
                self._transaction.send_columns_nowait(
                    topic, columns.values, columns.keys, columns.headers, partition, columns.times
                )
                return
            except BufferFull:
                await self._transaction.flush()
            except RecordTooLarge as error:  # this transaction is lost; the next one leaves such records out
                self._offset_store.limits[topic] = error.limit
                raise


def _are_valid(headers: Sequence[Headers]) -> bool:
    """Whether the headers of all these records are valid."""
    try:
        distinct = tuple(set(headers[0] if is_uniform(headers) else chain.from_iterable(headers)))
    except TypeError:
        return False
    return not headers_error(distinct)


def _slices(values: list[bytes | None]) -> Iterator[slice]:
    """Split records into slices that fit into the producer's buffer."""
    begin = 0
    while begin < len(values):
        count = RECORDS_AT_ONCE
        while count > 1 and sum(map(len, filter(None, values[begin : begin + count]))) > BYTES_AT_ONCE:
            count //= 2
        yield slice(begin, begin + count)
        begin += count


def _size(value: bytes | None, key: bytes | None, headers: Headers) -> int:
    return len(value or b"") + len(key or b"") + sum(header_size(*each) for each in header_list(headers))


class ClusterOffsetStore:
    """A connector's offset store in a topic of the cluster. Reuse the instance when the connector restarts.

    ``limits`` has the size limit of each topic that has refused a record as too large. Later records above that limit
    are bad records. ``topics`` has all topics that the store has written to.
    """

    def __init__(self, client: Client, name: str, group: str = "connect", offsets: str = OFFSETS) -> None:
        self._client = client
        client.cluster.reads_own_commits = False  # a dead worker's open transaction must not fail other reads
        self._name = name
        self.transactional_id = f"{group}-{name}"
        self.group = group
        self.group_offsets = offsets
        self.offsets = offsets  # the topic in use; ``positions`` may change it to the connector's own
        self._partition_count = 0  # of ``offsets``, when the positions were read
        self._misplaced: dict[bytes, tuple[int, ...]] = {}  # the partitions of keys that were written before it grew
        self.limits: dict[str, int] = {}
        self.topics: set[str] = set()
        self.outputs: Collection[str] = ("*",)  # patterns of the topics to which it may write
        self.annotations: Annotations = {}
        self.lookup: TopicLookup = ClusterTopics(client)
        self._site: TaskSite | None = None  # at which the positions were read

    async def positions(self) -> Mapping[bytes, Any]:
        client, name, loaded = self._client, self._name, LoadedPositions()
        self._site = await TaskSite.of(client)
        async with client.transaction(self.transactional_id) as transaction:  # aborts and fences an earlier task
            self.offsets = await prepare_offsets(client, name, self.group_offsets)
            if is_own := self.offsets != self.group_offsets:
                await scan_copies(client, name, self.offsets, loaded.add)
                if not loaded.is_moved:
                    loaded = LoadedPositions()
                    loaded.add(await move_positions(client, name, transaction))
        if self.limits:  # a record that is too large for its topic is kept whole as a dead letter
            dead_letters = connector_topic(self._name)
            if (limit := await raise_size_limit(self._client, dead_letters)) is not None:
                self.limits[dead_letters] = limit
        if is_own:
            await note_move(client, name)
        else:
            await scan_copies(client, name, self.offsets, loaded.add)
            if newest(loaded.copies_of(move_key(name))):
                raise deleted_topic(name)
        if has_left(name, loaded.copies_of(unit_key(name, LEFT))):
            raise await moved_away(client, name, self.group, self.group_offsets)
        if not loaded.has_records:  # not even a tombstone, which a reset leaves
            await check_first_start(client, name, self.group, self.group_offsets, self.outputs)
        self._partition_count = len((await client.cluster.topic(self.offsets)).partitions)
        self._misplaced = await asyncio.to_thread(loaded.resolve, self._partition_count)
        self.annotations, self.lookup = loaded.annotations, ClusterTopics(client)
        return loaded

    async def store_stop(self, text: str, changes: list[tuple[Any, Any]] | None) -> None:
        positions = await read_positions(self._client, self._name, self.group_offsets)
        async with self.begin() as outputs:
            outputs.annotate({STOP: Stop(text, positions_checksum(positions), changes)})
            await outputs.drain()

    def partitions_of(self, key: bytes) -> Collection[int | None]:
        """Return the partitions of the offsets topic for a key. They stay the same if the topic grows meanwhile."""
        count = self._partition_count
        return self._misplaced.get(key) or (partition_for_key(key, count) if count else None,)

    async def fetch_metadata(self, topics: Collection[str]) -> None:
        """Fetch the metadata of new topics, so that the producer knows their size limits before it sends.

        The producer then refuses an oversized record at once, and ``limits`` gets the limit. Otherwise a worker's task,
        which is a new process in each attempt, would fail at that record for ever.
        """
        cluster = self._client.cluster
        if unknown := [it for it in topics if cluster.known_topic(it) is None and it not in cluster.never_created]:
            with suppress(OttlaError):  # the producer tries again, and reports the error
                await cluster.refresh(unknown, auto_create=True)

    @asynccontextmanager
    async def begin(self) -> AsyncIterator[_Outputs]:
        async with self._client.transaction(self.transactional_id, timeout_s=TRANSACTION_S) as transaction:
            suppress_refusal_warnings(transaction)  # a relay causes aborts to find a bad row, and other tasks fail
            yield _Outputs(self._name, transaction, self)
            if self._site is not None:  # a successor may lack the records before these
                self._site.check()


def positions_checksum(positions: Iterable[tuple[Any, Any]]) -> int:
    """Return a checksum of units with their positions, in any order."""
    return sum(map(checksum, positions))


async def prepare_offsets(client: Client, name: str, group_offsets: str, *, resets: bool = False) -> str:
    """Create the topic to which a connector's positions are written, unless it exists, and return its name."""
    topic = await topic_to_write(client, name, group_offsets)
    if topic != group_offsets and not resets:
        await check_not_deleted(client, name)
    partitions = OFFSETS_PARTITIONS if topic == group_offsets else 1
    await create_compacted(client, topic, partitions, offsets_owner(group_offsets))
    return topic


async def store_move(client: Client, name: str) -> None:
    """Write the entry ``move_key`` to the shared topic. A node does this for users who may not write it."""
    if not await current_topic_id(client.cluster, OFFSETS):
        await create_compacted(client, OFFSETS, OFFSETS_PARTITIONS, offsets_owner(OFFSETS))
    async with client.producer(linger_ms=0) as producer:
        await producer.send(OFFSETS, b'{"position":null}', move_key(name))


async def positions_if_any(client: Client, name: str, topic: str, *, waits: bool = True) -> list[tuple[Any, Any]]:
    """Return a source's stored (unit, position) pairs, or an empty list if the offsets topic does not exist."""
    try:
        return await read_positions(client, name, topic, waits=waits)
    except TopicNotFound:
        return []


async def stored_positions(client: Client, name: str, topic: str = OFFSETS, *, waits: bool = True) -> list[Any]:
    """Return the positions of all units of a source, for ``Source.stored_positions``."""
    return [position for _, position in await positions_if_any(client, name, topic, waits=waits)]


async def forget_positions(client: Client, name: str, group: str = "connect", topic: str = OFFSETS) -> None:
    """Delete the positions of a source, so that its next start reads from the beginning. A running source is fenced."""
    await change_positions(client, name, None, group, topic)


async def begin_anew(client: Client, name: str, group: str, topic: str) -> None:
    """Let a source start from the beginning in a worker group, although it has positions in another.

    This writes a tombstone, so that ``check_first_start`` no longer takes the source for a new one.
    """
    await prepare_offsets(client, name, topic, resets=True)
    await change_positions(client, name, {unit_key(name, ANEW): None, unit_key(name, LEFT): None}, group, topic)


async def records_in_group(client: Client, name: str, topic: str) -> Copies:
    """Return the latest record, or tombstone, of each of a source's keys in a worker group's offsets topic."""
    try:
        copies = await read_copies(client, name, await topic_to_write(client, name, topic))
    except TopicNotFound:
        return {}
    copies.pop(MOVED, None)
    return copies


async def move_to_group(client: Client, name: str, old: tuple[str, str], new: tuple[str, str]) -> int:
    """Fence a source in both worker groups, move its positions atomically, and return their number.

    ``old`` and ``new`` are the name and the offsets topic of a worker group. Raises ConfigError.
    """
    (old_group, old_topic), (new_group, new_topic) = old, new
    await _check_move(client, name, old, new)
    async with client.transaction(f"{new_group}-{name}"):
        await prepare_offsets(client, name, new_topic)
    async with client.transaction(f"{old_group}-{name}") as transaction:
        found = {unit_key(name, unit): position for unit, position in await read_positions(client, name, old_topic)}
        count, left = len(found), unit_key(name, LEFT)
        annotations = annotations_in(newest(await records_in_group(client, name, old_topic)))
        found |= {unit_key(name, annotation_unit(key)): each for key, each in annotations.items()}
        added = await write_positions(client, transaction, name, {**found, left: None}, new_topic)
        null = msgspec.Raw(b"null")  # None would be a tombstone
        removed = await write_positions(client, transaction, name, {**dict.fromkeys(found), left: null}, old_topic)
    await report(client, added, removed)
    return count


async def _check_move(client: Client, name: str, old: tuple[str, str], new: tuple[str, str]) -> None:
    (old_group, old_topic), (new_group, new_topic) = old, new
    if old_topic == new_topic:
        raise ConfigError(
            f"both worker groups have the offsets topic {old_topic}, so there is nothing to move.",
            hint="Name the present group with --move-from, and the new one with --group.",
        )
    is_in_new = bool(await stored_positions(client, name, new_topic))
    if not await stored_positions(client, name, old_topic, waits=False):
        if is_in_new:
            hint = f"They are in {new_group}. Either it was moved already, or the two groups are swapped."
        else:
            other = await group_with_positions(client, name, old_topic)
            hint = f"It has positions in the worker group {other}." if other else ""
        raise ConfigError(f"{name} has no positions in the worker group {old_group}.", hint=hint)
    if is_in_new:
        raise ConfigError(
            f"{name} has positions in both worker groups, {old_group} and {new_group}.",
            hint=f"To replace those in {new_group}, stop it there, and delete them: "
            f"ottla connect offsets {name} --reset",
        )


async def change_positions(
    client: Client, name: str, positions: Mapping[bytes, Any] | None, group: str = "connect", topic: str = OFFSETS
) -> None:
    """Overwrite a source's stored positions, and fence the source if it is running.

    ``positions`` maps ``unit_key(name, unit)`` to a position, or to None to delete it. ``positions=None`` deletes all.
    """
    async with client.transaction(f"{group}-{name}") as transaction:
        change = await write_positions(client, transaction, name, positions, topic)
    await report(client, change)


async def write_positions(
    client: Client, transaction: Transaction[bytes, bytes], name: str, positions: Mapping[bytes, Any] | None, topic: str
) -> ConnectorChange:
    """Write what ``change_positions`` takes, or annotations, in a transaction with the source's transactional id.

    Returns the change, to be reported once the transaction is committed.
    """
    copies: Copies = {}
    if await topic_to_write(client, name, topic) != topic:
        topic = await prepare_offsets(client, name, topic, resets=positions is None)
        copies = await move_positions(client, name, transaction)
    elif positions is None:
        copies = await read_copies(client, name, topic)
    else:
        with suppress(TopicNotFound):
            copies = await read_copies(client, name, topic)
    if positions is None:
        positions = {key: None for key, each in copies.items() if any(value for _, value in each.values())}
    written: dict[bytes, bytes] = {}
    for key, position in positions.items():
        encode = annotation_value if isinstance(position, Annotation) else position_value
        value = None if position is None else encode(position)
        for partition in copies.get(key) or (None,):
            await transaction.send(topic, value, key=key, partition=partition)
        if value is not None:
            written[key] = value
    replaced = {key: value for key, value in newest(copies).items() if key in positions}
    return ConnectorChange(topic, name, "seek", _as_text(replaced), _as_text(written))


def _as_text(values: dict[bytes, bytes]) -> dict[str, str]:
    try:
        return {position_text(unit): position_text(position) for unit, position in positions_in(values)}
    except ValueError, msgspec.DecodeError:  # a reset must be able to remove damaged positions
        return {"positions": "unreadable"}


def position_text(given: Any) -> str:
    """Format a unit or position for display: a string as it is, anything else as JSON."""
    if isinstance(given, dict) and given.keys() == {"unit"}:
        given = given["unit"]
    return given if isinstance(given, str) else msgspec.json.encode(given).decode()
