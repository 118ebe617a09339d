"""Reads the records of single keys, and appends under a condition, in topics with ``key.index``.

The calls that are made for one leader in one turn of the event loop share a request, and each is retried by itself.

A conditional append is one idempotent batch. The leader may refuse it without using up its sequence, so a producer id
has at most one append in flight, and a client keeps one producer id for each concurrent append. After an attempt whose
outcome is unknown, the id is not used for another append: that attempt may still arrive.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager, suppress
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from itertools import repeat
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from ottla.common.durations import Duration, seconds_from_zero, seconds_of
from ottla.common.reasons import ErrorInfo, Reason
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.batch_format import SEQUENCE_COUNT
from ottla.log.batch.compression import Compression
from ottla.log.model import BrokerId, ProducerEpoch, ProducerId, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.frames import MAX_FRAME_BYTES
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import (
    HISTORY_PAGE_MAX,
    AppendIfRequest,
    ConditionalAppend,
    KeyChanges,
    KeyLookup,
    KeyResult,
    KeysResponse,
    ReadKeysRequest,
)
from ottla.protocol.message import PIECE
from ottla.protocol.metadata import TopicMetadata
from ottla.protocol.produce import InitProducerIdRequest, InitProducerIdResponse
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.schemas import PREFIX_SIZE

from .capture.table_headers import ENVELOPE_TRUNCATE_KEY, TRUNCATE_KEY, TableHeader, table_of
from .cluster.connection import ConnectionLost
from .cluster.deadline import Deadline
from .cluster.leader_requests import ask_leader
from .cluster.metadata import Cluster, ClusterReplaced, Leader
from .cluster.tasks import TaskSupervisor
from .consume.arguments import check_limit
from .consume.reader import Decoding, decoded
from .errors import ConfigError, Conflict, DeliveryTimeout, OttlaError, TopicNotFound, error_for
from .key_followers import Follower, KeyFollowers
from .produce.appender import content_size, encode_with, header_list
from .records import ConsumerRecord, timestamp_error
from .serializers import UndecodableRecord, Unframed

RESPONSE_TIMEOUT_S = 15.0
"""A leader responds within a few seconds, unless a quota delays it by up to ten."""
POLL_S, POLLS_MAX, POLL_PAUSE_S = 20.0, 500, 0.5
"""Up to POLLS_MAX lookups long-poll for POLL_S at a time. Others poll after a pause, to leave room on connections."""
HISTORY_POLLS_MAX = 16
"""A history waits with a poll of its own while the client has fewer. Further ones share a poll for each partition."""
REQUEST_BYTES_MAX = 256 << 10
_MAY_BE_STORED = frozenset(
    code.stable_code
    for code in (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.REQUEST_TIMED_OUT, ErrorCode.UNKNOWN_SERVER_ERROR)
)


class NewKey(Enum):
    """The type of ``NEW``."""

    NEW = "NEW"


NEW: Final = NewKey.NEW
"""The condition that a key has no record, or a tombstone as its newest one."""
After = int | NewKey
NO_CONDITIONS = "after is not for transactions: other records of the key could be appended before the commit."


class ConditionalBatch(NamedTuple):
    """Records to append only if their key's newest record has the offset ``after``. None requires a new key.

    ``topic_id`` is the topic in which ``after`` was read, if the caller knows it. ``size`` is in bytes. ``prefixes``
    are the first bytes of the keys and values, which may be schema ids.
    """

    topic: str
    key: bytes
    records: BatchBuilder
    size: int
    after: int | None
    topic_id: TopicId | None = None
    prefixes: frozenset[bytes] = frozenset()


async def conditional_batch(
    records: Sequence[tuple[Any, ...]], after: object, compression: str, now_ms: int
) -> ConditionalBatch:
    """Build a conditional append from tuples of encoded ``send`` arguments. Raises OttlaError and TypeError."""
    if after is not NEW and not (type(after) is int and 0 <= after < 1 << 63):
        hint = "Give the offset of the key's newest record, or ottla.NEW if it must have none."
        raise ConfigError(f"after is {after!r:.100}.", hint=hint)
    builder, size, targets = BatchBuilder(Compression[compression.upper()]), 0, set()
    prefixes: set[bytes] = set()
    for topic, value, key, headers, partition, timestamp_ms in records:
        if key is None or partition is not None:
            raise ConfigError("a record with after needs a key, which decides its partition.")
        if timestamp_ms is not None and (reason := timestamp_error(timestamp_ms)):
            raise error_for(ErrorCode.INVALID_TIMESTAMP, f"a timestamp is {timestamp_ms!r:.100}, {reason}.")
        size += content_size(key, "key") + content_size(value, "value")
        key, value = await _framed(key), await _framed(value)
        builder.append(key, value, header_list(headers), timestamp_ms=now_ms if timestamp_ms is None else timestamp_ms)
        targets.add((topic, key))
        prefixes.update(content[:PREFIX_SIZE] for content in (key, value) if content)
    if len(targets) != 1:
        raise ConfigError("one condition needs at least one record, and all with the same topic and key.")
    if size > MAX_FRAME_BYTES // 2:
        raise error_for(ErrorCode.MESSAGE_TOO_LARGE, f"the records have {size} bytes, which no request can carry")
    topic, key = targets.pop()
    offset = after if isinstance(after, int) else None
    return ConditionalBatch(topic, key or b"", builder, size, offset, prefixes=frozenset(prefixes))


class _Destination(NamedTuple):
    """The broker, topic and wait time that all calls of one request share. ``wait_ms`` is None for appends."""

    broker: BrokerId
    topic_id: TopicId
    wait_ms: int | None


@dataclass(slots=True)
class _Request:
    """The lookups or conditional appends that share one request, with the futures of their results."""

    items: list[Any] = field(default_factory=list)
    batches: list[bytes] = field(default_factory=list)
    results: list["asyncio.Future[KeyResult | OttlaError]"] = field(default_factory=list)
    size: int = 0

    def resolve(self, results: Iterable[KeyResult | OttlaError]) -> None:
        for outcome, result in zip(self.results, results, strict=False):
            if not outcome.done():
                outcome.set_result(result)

    def end(self, task: "asyncio.Task[None]") -> None:
        if task.cancelled() or task.exception() is not None:
            self.resolve(repeat(ConnectionLost("the client was closed before the response.", retriable=False)))


@dataclass(slots=True)
class _Session:
    """A producer id for conditional appends, with its next sequence number in each partition."""

    producer_id: ProducerId
    epoch: ProducerEpoch
    moves: int  # of the client, when it got the id
    sequences: dict[tuple[TopicId, int], int] = field(default_factory=dict)


@dataclass(slots=True)
class _Write:
    """The state of a conditional append across its attempts.

    ``sent_to`` is the topic's id while an attempt with an unknown outcome may have been stored there.
    """

    batch: ConditionalBatch
    session: _Session | None = None
    sent_to: TopicId | None = None
    may_be_copied: bool = False  # such an attempt went to a former primary


class Appended(NamedTuple):
    """Where the first record of a conditional append is stored."""

    partition: int
    offset: int
    log_append_time_ms: int | None


class KeyCalls:
    """The lookups and conditional appends of one client. Methods raise OttlaError."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._tasks = TaskSupervisor(lambda: None)
        self._collecting: dict[_Destination, _Request] = {}
        self._checked: dict[TopicId, set[int]] = {}  # the partitions that have only their own keys
        self._checking: dict[TopicId, asyncio.Lock] = {}
        self._sessions: list[_Session] = []  # those without an append in flight
        self._polls = self._history_polls = 0
        self._followers = KeyFollowers(self._changes, self._partitions, self._tasks)
        cluster.topic_users.add(self)

    def forget_deleted_topics(self) -> None:
        for topic_id in [each for each in self._checked if not self._cluster.knows_topic_id(each)]:
            del self._checked[topic_id]
            self._checking.pop(topic_id, None)
        # A restore may bring a topic back with its producers, so a sequence is dropped only with its producer id.
        is_known = self._cluster.knows_topic_id
        self._sessions = [each for each in self._sessions if all(is_known(key[0]) for key in each.sequences)]

    async def close(self) -> None:
        """Fail the calls in flight."""
        self._followers.close()
        await self._tasks.close()

    # --- reads -------------------------------------------------------------------------------------------------------

    async def get(
        self, topic: str, key: object, decoding: Decoding, wait_s: Duration, timeout_s: Duration
    ) -> ConsumerRecord[Any, Any] | None:
        """Return a key's newest record, or None if it has no value within ``wait_s``. See ``Client.get``."""
        clock, wait_s = self._cluster.clock, seconds_from_zero("wait_s", wait_s)
        end_s, deadline = (
            clock.monotonic() + wait_s,
            Deadline(self._cluster, wait_s + seconds_of("timeout_s", timeout_s)),
        )
        encoded = await _encoded_key(topic, key, decoding, deadline)
        while True:
            wait_ms = self._poll_ms(end_s - clock.monotonic())
            found, _ = await self._read(topic, encoded, None, 1, deadline, wait_ms)
            if found and found[0].value is not None:
                if not await self._is_truncated(found[0], deadline):
                    return (await _decoded(found, decoding, deadline))[0]
                wait_ms = 0  # the leader has a value, and so does not wait
            if (left_s := end_s - clock.monotonic()) < 0.001:
                return None
            await asyncio.sleep(0 if wait_ms else min(left_s, POLL_PAUSE_S))

    def _poll_ms(self, left_s: float) -> int:
        return int(min(left_s, POLL_S) * 1000) if left_s > 0 and self._polls < POLLS_MAX else 0

    async def history(
        self,
        topic: str,
        key: object,
        decoding: Decoding,
        start: int,
        limit: int | None,
        wait_s: Duration,
        timeout_s: Duration,
    ) -> list[ConsumerRecord[Any, Any]]:
        """Return up to ``limit`` records of a key from the offset ``start``, oldest first. See ``Client.history``."""
        if type(start) is not int or not 0 <= start < 1 << 63:
            raise ConfigError(f"start is {start!r:.100}.", hint="Give an offset.")
        check_limit(limit, "records")
        clock, wait_s = self._cluster.clock, seconds_from_zero("wait_s", wait_s)
        end_s, deadline = (
            clock.monotonic() + wait_s,
            Deadline(self._cluster, wait_s + seconds_of("timeout_s", timeout_s)),
        )
        encoded = await _encoded_key(topic, key, decoding, deadline)
        read = partial(self._pages, topic, encoded, decoding, start, limit, deadline)
        if not wait_s:
            return await read(0)
        topic_id = (await deadline.retry(f"the leader of {topic}", partial(self._checked_topic, topic)))[1]
        read = partial(read, topic_id=topic_id)
        while self._history_polls < HISTORY_POLLS_MAX:
            began_s, self._history_polls = clock.monotonic(), self._history_polls + 1
            try:
                records = await read(self._poll_ms(end_s - began_s))
            finally:
                self._history_polls -= 1
            if records or end_s - clock.monotonic() < 0.001:
                return records
            await asyncio.sleep(min(end_s, began_s + POLL_PAUSE_S) - clock.monotonic())  # a node of 0.5.0 never waits
        with self.following(topic, topic_id, encoded) as follower:
            while not (records := await read(0, follower=follower)) and (left_s := end_s - clock.monotonic()) >= 0.001:
                await follower.wait(left_s)
            return records

    async def _pages(
        self,
        topic: str,
        key: bytes,
        decoding: Decoding,
        start: int,
        limit: int | None,
        deadline: Deadline,
        wait_ms: int,
        topic_id: TopicId | None = None,
        follower: Follower | None = None,
    ) -> list[ConsumerRecord[Any, Any]]:
        records: list[ConsumerRecord[Any, Any]] = []
        offset: int | None = start
        failovers = self._cluster.succession.failovers
        while offset is not None and (limit is None or len(records) < limit):
            count = HISTORY_PAGE_MAX if limit is None else min(HISTORY_PAGE_MAX, limit - len(records))
            lookup = KeyLookup(0, key, offset, count)
            page, result = await self._ask(topic, lookup, deadline, 0 if records else wait_ms, topic_id)
            records += await _decoded(page, decoding, deadline)
            offset = result.offset
            if follower is not None and offset is None:
                follower.is_pending = result.is_pending
            if failovers != self._cluster.succession.failovers:  # the pages may be of two histories
                records, offset, failovers = [], start, self._cluster.succession.failovers
        return records

    def following(self, topic: str, topic_id: TopicId, key: bytes) -> AbstractContextManager[Follower]:
        """Return a context manager for a Follower, which waits until a key may have new records."""
        return self._followers.following(topic, topic_id, key)

    async def next_page(
        self, topic: str, topic_id: TopicId, lookup: KeyLookup, decoding: Decoding, timeout_s: float
    ) -> tuple[list[ConsumerRecord[Any, Any]], KeyResult]:
        """Return a page of a key's history for a follower, with the leader's result. Ignores ``lookup.partition``.

        An open transaction that blocks the history gives an empty page with ``is_pending``. Raises TopicNotFound if the
        topic no longer has ``topic_id``.
        """
        deadline = Deadline(self._cluster, timeout_s)
        records, result = await self._ask(topic, lookup, deadline, 0, topic_id, awaits_transactions=False)
        return await _decoded(records, decoding, deadline), result

    async def _changes(self, name: str, topic_id: TopicId, partition: int, start: int) -> KeyChanges | None:
        async def attempt() -> KeyChanges | None:
            topic, _ = await self._checked_topic(name, topic_id)
            wait_ms = self._poll_ms(POLL_S)
            changes = (await self._look_up(topic_id, KeyLookup(partition, None, start), wait_ms)).changes
            if changes is not None and changes.partitions != len(topic.partitions):
                await self._refresh(name)
            await asyncio.sleep(0 if wait_ms else POLL_PAUSE_S)
            return changes

        deadline = Deadline(self._cluster, POLL_S + 2 * RESPONSE_TIMEOUT_S)
        return await deadline.retry(f"the leader of {name}", attempt, partial(self._refresh, name))

    async def page(
        self, topic: str, key: bytes, decoding: Decoding, start: int | None, limit: int, timeout_s: float
    ) -> tuple[list[ConsumerRecord[Any, Any]], int | None]:
        """Return up to ``limit`` records of a key from offset ``start``, and where the next page begins, if any.

        If ``start`` is None, only the newest record is read.
        """
        deadline = Deadline(self._cluster, timeout_s)
        records, offset = await self._read(topic, key, start, limit, deadline)
        if start is None and records and await self._is_truncated(records[0], deadline):
            records = [records[0]._replace(value=None)]
        return await _decoded(records, decoding, deadline), offset

    async def _is_truncated(self, record: ConsumerRecord[Any, Any], deadline: Deadline) -> bool:
        """Return whether a record is a row of a captured table that a TRUNCATE has removed. See table_headers.py."""
        if not record.headers or (table := table_of(record.headers)) is None:
            return False
        for key in (TRUNCATE_KEY, ENVELOPE_TRUNCATE_KEY):
            markers, _ = await self._read(record.topic, key, None, 1, deadline)
            newest = table_of(markers[0].headers) if markers else None
            if newest is None or (newest.origin == table.origin and newest.generation <= table.generation):
                continue
            offset: int | None = 0  # the newest marker may be of a snapshot, or of another table in this topic
            while not (found := any(_truncates(each, table) for each in markers)) and offset is not None:
                markers, offset = await self._read(record.topic, key, offset, HISTORY_PAGE_MAX, deadline)
            if found:
                return True
        return False

    async def _read(
        self, name: str, key: bytes, start: int | None, limit: int, deadline: Deadline, wait_ms: int = 0
    ) -> tuple[list[ConsumerRecord[Any, Any]], int | None]:
        records, result = await self._ask(name, KeyLookup(0, key, start, limit), deadline, wait_ms)
        return records, result.offset

    async def _ask(
        self,
        name: str,
        lookup: KeyLookup,
        deadline: Deadline,
        wait_ms: int,
        expected_id: TopicId | None = None,
        *,
        awaits_transactions: bool = True,
    ) -> tuple[list[ConsumerRecord[Any, Any]], KeyResult]:
        """Send a lookup to the partition of its key, with retries."""
        waits_ms, key = iter((wait_ms,)), lookup.key or b""  # a retry does not wait again

        async def attempt() -> tuple[list[ConsumerRecord[Any, Any]], KeyResult]:
            poll_ms = next(waits_ms, 0)
            topic, topic_id = await self._checked_topic(name, expected_id)
            if poll_ms and self._polls >= POLLS_MAX:  # others have begun to poll during that await
                await asyncio.sleep(min(POLL_PAUSE_S, poll_ms / 1000))
                poll_ms = 0
            partition = key_partition(key, len(topic.partitions))
            try:
                result = await self._look_up(topic_id, replace(lookup, partition=partition), poll_ms)
            except OttlaError as error:
                if awaits_transactions or error.code != ErrorCode.UNSTABLE_OFFSET_COMMIT.stable_code:
                    raise
                result = KeyResult(is_pending=True)
            return [
                ConsumerRecord(name, partition, each.offset, each.timestamp_ms, key, each.value, each.headers)
                for each in result.records
            ], result

        return await deadline.retry(f"the leader of {name}", attempt, partial(self._refresh, name))

    async def _refresh(self, topic: str) -> None:
        try:
            await self._cluster.refresh((topic,))
        except OttlaError as failed:
            if isinstance(failed, ClusterReplaced):
                raise

    async def _partitions(self, name: str) -> int:
        return len((await self._cluster.topic(name)).partitions)

    async def _checked_topic(self, name: str, expected_id: TopicId | None = None) -> tuple[TopicMetadata, TopicId]:
        """Return a topic's metadata and id, after checking that no partition holds keys of other partitions.

        A lookup would miss such a key. Leaders refuse to store more such keys, so each topic is checked only once.
        """
        topic = await self._cluster.topic(name)
        assert topic.topic_id is not None
        if expected_id not in (None, topic.topic_id):
            raise TopicNotFound(f"the topic {name} was deleted.")
        if len(topic.partitions) > 1:
            checked = self._checked.setdefault(topic.topic_id, set())
            if len(checked) < len(topic.partitions):
                await self._check(topic.topic_id, set(range(len(topic.partitions))), checked)
        return topic, topic.topic_id

    async def _check(self, topic_id: TopicId, partitions: set[int], checked: set[int]) -> None:
        async with self._checking.setdefault(topic_id, asyncio.Lock()):
            numbers = sorted(partitions - checked)
            calls = (self._look_up(topic_id, KeyLookup(number, None)) for number in numbers)
            results = await asyncio.gather(*calls, return_exceptions=True)
            checked.update(n for n, result in zip(numbers, results, strict=True) if isinstance(result, KeyResult))
        if errors := [each for each in results if isinstance(each, BaseException)]:
            raise min(errors, key=lambda error: getattr(error, "retriable", False))

    # --- conditional appends -----------------------------------------------------------------------------------------

    async def append(self, batch: ConditionalBatch, timeout_s: float) -> Appended:
        """Append one key's records if the condition holds.

        Raises Conflict if it does not, and DeliveryTimeout if the outcome is unknown.
        """
        write = _Write(batch)
        try:
            partition, result = await Deadline(self._cluster, timeout_s).retry(
                f"the leader of {batch.topic}", partial(self._attempt, write), partial(self._refresh, batch.topic)
            )
        except OttlaError as error:
            if write.sent_to is not None or write.may_be_copied:
                raise DeliveryTimeout(f"it is unknown whether the records are stored: {error.args[0]}") from error
            raise
        finally:
            if write.session is not None and write.sent_to is None:
                self._sessions.append(write.session)
        if result.is_conflict and write.may_be_copied and (result.offset or 0) >= (batch.after or 0):
            raise DeliveryTimeout("it is unknown whether the records are stored: the former primary did not respond.")
        if result.is_conflict:
            raise Conflict(batch.topic, batch.after, result.offset)
        assert result.offset is not None
        return Appended(partition, result.offset, result.log_append_time_ms)

    async def _attempt(self, write: _Write) -> tuple[int, KeyResult]:
        name, key, records, _, after, expected_id, prefixes = write.batch
        topic, topic_id = await self._checked_topic(name, expected_id)
        await self._cluster.schema_ids.check(name)
        if (lost := self._cluster.schema_ids.error_for(name, prefixes)) is not None:
            lost.retriable = False  # the caller must encode the records again
            raise lost
        if write.session is not None and write.session.moves != self._cluster.succession.moves:
            # The successor cannot recognize a retry, but the condition fails there if it has the records.
            write.may_be_copied |= write.sent_to is not None
            write.session = write.sent_to = None
        if (earlier := write.sent_to) not in (None, topic_id):
            raise TopicNotFound(f"the topic {name} was deleted.")
        session = write.session or await self._free_session()
        partition, write.session = key_partition(key, len(topic.partitions)), session
        leader, sequence = self._leader(topic_id, partition), session.sequences.get((topic_id, partition), 0)
        batch = records.build(session.producer_id, session.epoch, sequence)
        item = ConditionalAppend(partition, leader.epoch, len(batch), after, is_retry=earlier is not None)
        write.sent_to = topic_id
        try:
            result = await self._call(_Destination(leader.broker, topic_id, None), item, batch)
        except OttlaError as error:
            if not isinstance(error, ConnectionLost) and error.code not in _MAY_BE_STORED:
                write.sent_to = earlier
            if error.code == ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER.stable_code and earlier is None:
                write.session, error.retriable = None, True  # the partition has lost the session's last batch
            raise
        write.sent_to = earlier
        if not result.is_conflict:
            session.sequences[topic_id, partition] = (sequence + records.record_count) % SEQUENCE_COUNT
        return partition, result

    async def _free_session(self) -> _Session:
        while self._sessions:
            if (session := self._sessions.pop()).moves == self._cluster.succession.moves:
                return session
        response, _ = await self._cluster.ask_any(InitProducerIdRequest(), timeout_s=RESPONSE_TIMEOUT_S)
        if isinstance(response, ErrorResponse):
            raise error_for(response.error, response.message, response.info)
        assert isinstance(response, InitProducerIdResponse)
        return _Session(response.producer_id, response.producer_epoch, self._cluster.succession.moves)

    # --- requests ----------------------------------------------------------------------------------------------------

    def _leader(self, topic_id: TopicId, partition: int) -> Leader:
        if (leader := self._cluster.leader(topic_id, partition)) is None:
            name = self._cluster.topic_name(topic_id)
            raise error_for(ErrorCode.LEADER_NOT_AVAILABLE, f"{name}-{partition} has no leader")
        return leader

    async def _look_up(self, topic_id: TopicId, lookup: KeyLookup, wait_ms: int = 0) -> KeyResult:
        destination = _Destination(self._leader(topic_id, lookup.partition).broker, topic_id, wait_ms)
        self._polls += bool(wait_ms)
        try:
            return await self._call(destination, lookup)
        finally:
            self._polls -= bool(wait_ms)

    async def _call(
        self, destination: _Destination, item: KeyLookup | ConditionalAppend, batch: bytes = b""
    ) -> KeyResult:
        """Send a lookup or append, without retries. Concurrent calls to one destination may share a request."""
        size = len(item.key or b"") if isinstance(item, KeyLookup) else item.size
        request = None if destination.wait_ms else self._collecting.get(destination)
        if request is None or len(request.items) >= PIECE or request.size + size > REQUEST_BYTES_MAX:
            request = self._collecting[destination] = _Request()
            self._tasks.start("key-calls", self._send(destination, request), wakes=False).add_done_callback(request.end)
        outcome: asyncio.Future[KeyResult | OttlaError] = self._cluster.check_loop().create_future()
        request.items.append(item)
        request.batches += [batch] if batch else []
        request.results.append(outcome)
        request.size += size
        if isinstance(result := await outcome, KeyResult):
            if not result.error:
                return result
            self._cluster.hint(destination.topic_id, item.partition, result.leader, result.leader_epoch)
            refused = _error_of(result.error, result.message, result.info)
            result = self._cluster.succession.refusal(refused) or refused
        if result.code == ErrorCode.REQUEST_TIMED_OUT.stable_code:
            self._cluster.suspect(destination.broker)  # an isolated leader would keep naming itself in its metadata
        raise result

    async def _send(self, destination: _Destination, request: _Request) -> None:
        if self._collecting.get(destination) is request:
            del self._collecting[destination]
        try:
            request.resolve(await self._exchange(destination, request))
        except OttlaError as error:
            if isinstance(error, ConnectionLost):
                self._cluster.suspect(destination.broker)
            request.resolve(repeat(error))
            if all(each.cancelled() for each in request.results):  # no retry looks for the new leader
                with suppress(OttlaError):
                    await self._cluster.refresh()

    async def _exchange(self, destination: _Destination, request: _Request) -> Sequence[KeyResult]:
        broker, topic_id, wait_ms = destination
        items = tuple(request.items)
        message = AppendIfRequest(topic_id, items) if wait_ms is None else ReadKeysRequest(topic_id, items, wait_ms)
        # A lookup must not spend its timeout behind an upload.
        connection = await self._cluster.connection(
            broker, "main" if wait_ms is None else "fetch" if wait_ms else "control"
        )
        targets = (TopicIdPartition(topic_id, item.partition) for item in items)
        response, _ = await ask_leader(
            self._cluster,
            broker,
            connection,
            message,
            targets,
            request.batches,
            wait_s=(wait_ms or 0) / 1000,
            timeout_s=RESPONSE_TIMEOUT_S,
        )
        if isinstance(response, ErrorResponse):
            raise _error_of(response.error, response.message, response.info)
        if not isinstance(response, KeysResponse) or len(response.results) != len(items):
            raise ConnectionLost("the broker's response does not match the request.")
        return response.results


def _truncates(marker: ConsumerRecord[Any, Any], table: TableHeader) -> bool:
    """Return whether a marker removes the rows of ``table``. That of a snapshot does not: they may follow later."""
    new = table_of(marker.headers)
    return new is not None and new.origin == table.origin and new.generation > table.generation and not new.is_copy


def _error_of(code: ErrorCode, message: str, info: ErrorInfo | None) -> OttlaError:
    error = error_for(code, message, info)
    if code is ErrorCode.MESSAGE_TOO_LARGE:  # the leader's advice, smaller batches, would give up "all or none"
        if error.reason is Reason.TOO_LARGE:
            error.args = (f"the batch is {error.facts['size']} bytes and the limit is {error.facts['limit']}",)
        error.hint = "The records under one condition must fit into the topic's max.message.bytes together."
    error.retriable = code.retriable  # also for an unknown topic id, which the next metadata explains
    return error


async def _encoded_key(topic: str, key: object, decoding: Decoding, deadline: Deadline) -> bytes:
    encoded = encode_with(decoding.key, key, "key", topic)
    if not isinstance(encoded, bytes):
        raise TypeError(f"key is {type(key).__name__}, not bytes.")
    return await deadline.with_registry(encoded.framed) if type(encoded) is Unframed else bytes(encoded)


async def _framed(content: bytes | None) -> bytes | None:
    return None if content is None else await content.framed() if type(content) is Unframed else bytes(content)


async def _decoded(
    records: list[ConsumerRecord[Any, Any]], decoding: Decoding, deadline: Deadline
) -> list[ConsumerRecord[Any, Any]]:
    if records and decoding.learns:
        values = [each.value for each in records]
        await deadline.with_registry(partial(decoding.learn, [records[0].key], values, records[0].topic))
    try:
        return [result for each in records if (result := decoded(decoding, each)) is not None]
    except UndecodableRecord as error:
        error.hint = "Give another type as value, or leave it out to get bytes."
        raise
