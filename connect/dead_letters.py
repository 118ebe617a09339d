"""Lists and retries the dead letters of a connector. A retry writes them into their topics again.

A retry appends a record, which would override every newer record of the same key. So the topic is first searched for
newer records. For the dead letter of a sink, these are the records after the offset that it names. The record of a
source's dead letter was never written and has no offset, so timestamps decide. A dead letter is skipped if it is
superseded, or if that cannot be ruled out.

A sink may identify a row by fields of the value. Its dead letter then names them, and they are compared like keys. If
a source's record failed before or in its transforms or its serialization, a retry first applies the remaining
steps. A sink's dead letter that only refers to its record is first completed from the topic.
"""

import logging
import time
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from ottla.client import Client, ConfigError, ConsumerRecord, NotAuthorized, OttlaError, TopicNotFound
from ottla.client.capture.table_headers import TABLE, TableHeader, header, parse_table
from ottla.client.spi.cluster import Need, require_all
from ottla.client.spi.dead_letters import error_headers, records_at, retried_offsets, waiting_records
from ottla.common.dead_letters import retry_group

from .configuration import Configured
from .legacy import is_truncated, ranks_by_time
from .model import Bad, Headers, Record
from .tasks.dead_letters import (
    IDENTITY,
    ORDER,
    OWN_TIME,
    PASSED,
    PENDING,
    PREFIX,
    TIME,
    TYPES,
    WITHHELD,
    dead_letter_topic,
)
from .tasks.encoding import NoSchema, SchemaForm, encoded, exact_number, field_values
from .tasks.sink.grown_topics import HASHES
from .tasks.transforms import Transform, chain, name_of_step

StoredDeadLetter = ConsumerRecord[bytes, bytes]
ATTEMPTS = 5
ASSUMED_CONFIG = {"cleanup.policy": "compact", "delete.retention.ms": "86400000"}
"""The topic settings that a retry assumes if the user may not describe the real ones."""
SAMPLE_KEYS = 20
"""The number of recent keys per partition from which a topic's partitioner is inferred."""

log = logging.getLogger("ottla.connect")

NEWER_RECORD = "the topic has a newer record of the same key"
NEWER_DEAD_LETTER = "there is a newer dead letter of the same key"
NEWER_GENERATION = "the table was truncated or copied again since"
DUPLICATE = "there is another dead letter of the same record"
SUPERSEDED = (NEWER_RECORD, NEWER_DEAD_LETTER, NEWER_GENERATION, DUPLICATE)
"""The reasons for which skipping a dead letter loses nothing."""
CUT = "the value had been cut for its size"
NO_TOPIC = "the dead letter names no topic"
NO_HISTORY = "records since then were deleted from the topic, and one of them may have been newer"
NO_ORDER = "the topic has a record of the same key, and timestamps do not show which is newer"
NO_DEAD_LETTER_ORDER = "dead letters of the same key are in several partitions, and it is not known which is newer"
NO_IDENTITY = "the topic has a later record, and it is not known whether the sink takes it for the same row"
MOVED = "the topic has got more partitions, and the key may belong to another one now"
NO_ORIGINAL = "the topic has a schema, the dead letter has the value as JSON, and the original cannot be read"
NOT_KEPT = "the dead letter only refers to its record, which the topic does not have"
DROPPED = "the transforms drop the record"
REFUSED_AGAIN = "the transforms or the schema still refuse the record, which stays a dead letter"


class DeadLetter(NamedTuple):
    """A record that could not be written to ``topic``, and why."""

    record: ConsumerRecord[bytes, bytes]
    topic: str
    error: str

    def number(self, name: str) -> int | None:
        """Return the original record's ``partition`` or ``offset``, or its topic's number of ``partitions``.

        Returns None if the dead letter lacks that header. A source's dead letter has no offset.
        """
        found = header(self.record.headers, PREFIX + name)
        return int(found) if found and found.isdigit() else None

    @property
    def identity(self) -> tuple[str, ...] | None:
        """The value fields by which the sink identifies the row: () if it uses the key, and None if unknown."""
        try:
            return msgspec.json.decode(header(self.record.headers, IDENTITY) or b"[]", type=tuple[str, ...])
        except msgspec.DecodeError:
            return None


def _canonical(key: bytes | None) -> bytes | None:
    """Normalize the whitespace and field order of a key that is a JSON object or list. Other keys stay as they are."""
    if key is not None and key.lstrip()[:1] in (b"{", b"["):
        with suppress(msgspec.DecodeError, UnicodeDecodeError):
            return msgspec.json.encode(msgspec.json.decode(key), order="sorted")
    return key


class _Rows:
    """Finds newer records for dead letters of a sink that identifies rows by fields of the value, and not by the key.

    It keeps the last offset in each partition for several kinds of records: ``"any"`` record, those of a dead letter's
    row, and those that lack the identifying fields (``"keyed"`` or ``"keyless"``) and so may be of any row.
    """

    def __init__(self, dead_letters: Sequence[DeadLetter]) -> None:
        self.dead_letters = [each for each in dead_letters if each.identity != ()]
        self._fields = {each.identity or () for each in self.dead_letters}
        self._wanted = {(each.identity, _row_of(each)) for each in self.dead_letters}
        self._last: defaultdict[object, dict[int, int]] = defaultdict(dict)  # offsets by partition

    def add(self, record: StoredDeadLetter) -> None:
        kinds: list[object] = ["any"] if self.dead_letters else []
        for fields in filter(None, self._fields):
            row = field_values(fields, record.key, record.value)
            if row is None:
                kinds.append((fields, "keyless" if record.key is None else "keyed"))
            elif (fields, row) in self._wanted:
                kinds.append((fields, row))
        for kind in kinds:
            self._last[kind][record.partition] = max(self._last[kind].get(record.partition, 0), record.offset)

    def skip_reason(self, dead_letter: DeadLetter) -> str | None:
        fields, row, has_key = dead_letter.identity, _row_of(dead_letter), dead_letter.record.key is not None
        if fields == () or (fields is not None and row is None and has_key):
            return None
        if row is None:
            return NO_IDENTITY if self._order(dead_letter, "any") else None
        if found := self._order(dead_letter, (fields, row)):
            return found
        is_unclear = self._order(dead_letter, (fields, "keyless")) or (
            not has_key and self._order(dead_letter, (fields, "keyed"))
        )
        return NO_IDENTITY if is_unclear else None

    def _order(self, dead_letter: DeadLetter, kind: object) -> str | None:
        found = None
        for partition, offset in self._last[kind].items():
            if partition != dead_letter.number("partition"):
                found = NO_ORDER
            elif offset > (dead_letter.number("offset") or 0):
                return NEWER_RECORD
        return found


def _row_of(dead_letter: DeadLetter) -> tuple[str, ...] | None:
    return field_values(dead_letter.identity or (), dead_letter.record.key, dead_letter.record.value)


class RetryResult(NamedTuple):
    """The result of a retry: how many records were written, and each skipped dead letter with the reason."""

    written: int
    skipped: list[tuple[DeadLetter, str]]


def _group(name: str) -> str:
    """Return the consumer group whose offsets record which dead letters were retried."""
    return retry_group(dead_letter_topic(name))


async def expired_dead_letters(client: Client, name: str) -> int:
    """Return an upper bound on the dead letters deleted without a retry: transaction markers are counted too."""
    done = await retried_offsets(client.cluster, dead_letter_topic(name), _group(name))
    try:
        async with client.consumer(dead_letter_topic(name)) as consumer:
            starts = await consumer.beginning_offsets()
    except TopicNotFound:
        return 0
    return sum(max(0, start - done.get(partition, 0)) for partition, start in starts.items())


async def _handled_offsets(client: Client, name: str, dead_letters: Sequence[DeadLetter]) -> dict[tuple[str, int], int]:
    """Return the offsets to commit once these dead letters are handled.

    The offsets skip the transaction markers that follow, which ``expired_dead_letters`` would otherwise count.
    """
    done: dict[int, int] = {}
    for stored in (dead_letter.record for dead_letter in dead_letters):
        done[stored.partition] = max(done.get(stored.partition, 0), stored.offset + 1)
    if not done:
        return {}
    async with client.consumer(dead_letter_topic(name)) as consumer:
        ends = await consumer.end_offsets()
        async for record in consumer.read_to_end(dict(ends)):
            if record.offset >= done.get(record.partition, 0):
                ends[record.partition] = min(ends[record.partition], record.offset)
    return {(dead_letter_topic(name), number): max(offset, ends[number]) for number, offset in done.items()}


async def waiting_dead_letters(client: Client, name: str) -> list[DeadLetter]:
    """Return a connector's dead letters that were not retried yet. Each has the timestamp of the original record."""
    records = await waiting_records(client.cluster, dead_letter_topic(name), _group(name))
    return [_parse_dead_letter(record) for record in records]


def _parse_dead_letter(record: ConsumerRecord[bytes, bytes]) -> DeadLetter:
    about = error_headers(record, PREFIX)
    if about.get("timestamp", "").isdecimal():
        record = record._replace(timestamp_ms=int(about["timestamp"]))
    return DeadLetter(record, about.get("topic", ""), about.get("exception.message", ""))


class _History:
    """Collects from a topic what is needed to decide whether its dead letters are superseded.

    Call ``add`` with all records of the topic, each partition in order.
    """

    def __init__(self, dead_letters: Sequence[DeadLetter]) -> None:
        self.ends: dict[int, int] = {}  # by partition, the end offset when the reading began
        self.forgets_before_ms = 0  # records and tombstones before this time may have been deleted
        self._by_coordinates = {
            (letter.number("partition"), letter.number("offset")): letter for letter in dead_letters
        }
        self._keys = {_canonical(letter.record.key) for letter in dead_letters} - {None}
        self.rows = _Rows(dead_letters)
        self._originals: dict[tuple[int | None, int | None], StoredDeadLetter] = {}
        self._last: defaultdict[bytes | None, dict[int, tuple[int, int]]] = defaultdict(dict)  # offset and time
        self._generations: dict[tuple[str, str, str], int] = {}
        self._truncated_ms: int | None = None
        self._samples: defaultdict[int, deque[bytes]] = defaultdict(lambda: deque(maxlen=SAMPLE_KEYS))
        self._fitting: dict[tuple[int, int], bool] = {}
        self.has_schema = False
        for letter in dead_letters:
            self._add_generation(letter.record)

    def add(self, record: StoredDeadLetter) -> None:
        self.rows.add(record)
        key = _canonical(record.key)
        if record.key is not None:
            self._samples[record.partition].append(record.key)
        if record.value is not None and len(record.value) > 5 and record.value[:2] == b"\0\0":  # magic byte and id
            self.has_schema = True
        dead_letter = self._by_coordinates.get((record.partition, record.offset))
        if dead_letter is not None and dead_letter.record.timestamp_ms == record.timestamp_ms:
            self._originals[record.partition, record.offset] = record
            if record.key is not None:
                self._keys.add(key)  # a key with a schema is JSON in the dead letter
        if key in self._keys:
            _, time_ms = self._last[key].get(record.partition, (0, 0))
            self._last[key][record.partition] = record.offset, max(time_ms, record.timestamp_ms)
        self._add_generation(record)

    def _add_generation(self, record: StoredDeadLetter) -> None:
        if (table := _table_of(record.headers)) is not None:
            name = table.source, table.schema, table.table
            self._generations[name] = max(table.generation, self._generations.get(name, table.generation))
            if table.truncated:
                self._truncated_ms = max(record.timestamp_ms, self._truncated_ms or 0)

    def original(self, dead_letter: DeadLetter) -> StoredDeadLetter | None:
        """Return the original record of a sink's dead letter, as read from its topic, or None if it was not found."""
        return self._originals.get((dead_letter.number("partition"), dead_letter.number("offset")))

    def skip_reason(self, dead_letter: DeadLetter) -> str | None:
        record, table = dead_letter.record, _table_of(dead_letter.record.headers)
        if table is not None and self._generations[table.source, table.schema, table.table] > table.generation:
            return NEWER_GENERATION
        if table is None and self._truncated_ms is not None and self._truncated_ms >= record.timestamp_ms:
            return NEWER_GENERATION
        if (reason := self.rows.skip_reason(dead_letter)) is not None:
            return reason
        if record.key is None:
            if self.has_schema and self.may_be_decoded(dead_letter):
                return NO_ORIGINAL
            return NO_HISTORY if dead_letter.identity != () and self.original(dead_letter) is None else None
        if dead_letter.number("offset") is None:
            return self._against_source(record)
        return self._against_original(dead_letter)

    def _against_original(self, dead_letter: DeadLetter) -> str | None:
        """Return the reason to skip a sink's dead letter, or None if it is certainly its key's newest record."""
        record = dead_letter.record
        original = self.original(dead_letter)
        last, partition = self._last[_canonical((original or record).key)], dead_letter.number("partition")
        if partition in last:
            offset, time_ms = last[partition]
            if original is not None and offset > original.offset:
                return NEWER_RECORD
            if original is None and time_ms >= record.timestamp_ms:  # the topic was compacted
                return NEWER_RECORD if time_ms > record.timestamp_ms else NO_ORDER
        if last.keys() - {partition}:  # the timestamps of producers do not order partitions
            return NO_ORDER
        if original is None:
            return NO_HISTORY
        return MOVED if self._may_have_moved(original, dead_letter.number("partitions")) else None

    def may_be_decoded(self, dead_letter: DeadLetter) -> bool:
        """Return whether a sink's dead letter may have JSON in place of a value that was written with a schema.

        Sinks get such values as JSON. This matters only if the original record is no longer in the topic.
        """
        if dead_letter.number("offset") is None or self.original(dead_letter) is not None:
            return False
        try:
            msgspec.json.decode(dead_letter.record.value or b"")
        except msgspec.DecodeError, UnicodeDecodeError:
            return False
        return True

    def _may_have_moved(self, original: StoredDeadLetter, count_then: int | None) -> bool:
        """Return whether later records of a key may go to another partition, because partitions were added."""
        count, hashes = len(self.ends), [each(original.key or b"") for each in HASHES]
        if count_then and count_then < count:
            return {each % count for each in hashes if each % count_then == original.partition} != {original.partition}
        staying = [index for index, each in enumerate(hashes) if each % count == original.partition]
        if any(self._fits(index, earlier) for index in staying for earlier in range(count, 0, -1)):
            return False
        # Either the producer chooses partitions itself, or the topic had grown before the dead letter was written.
        return any(
            each % earlier == original.partition and self._fits(index, earlier)
            for index, each in enumerate(hashes)
            for earlier in range(1 if len(self._samples) > 1 else 2, count)
        )

    def _fits(self, index: int, earlier: int) -> bool:
        """Return whether the partitioner hash ``HASHES[index]`` maps each sampled key to the partition that it is in.

        A key may have been placed with the partition count ``earlier``, or with the current one.
        """
        if (index, earlier) not in self._fitting:
            found = ((number, HASHES[index](key)) for number, keys in self._samples.items() for key in keys)
            fits = all(number in (each % earlier, each % len(self.ends)) for number, each in found)
            self._fitting[index, earlier] = fits
        return self._fitting[index, earlier]

    def _against_source(self, record: StoredDeadLetter) -> str | None:
        """Return why a source's dead letter must be skipped, or None if it is newer than all records of its key."""
        newest_ms = max((time_ms for _, time_ms in self._last[_canonical(record.key)].values()), default=None)
        if newest_ms is not None and (newest_ms == record.timestamp_ms or header(record.headers, OWN_TIME)):
            return NO_ORDER
        if newest_ms is not None and newest_ms > record.timestamp_ms:
            return NEWER_RECORD
        return NO_HISTORY if record.timestamp_ms < self.forgets_before_ms else None


def _table_of(headers: Headers) -> TableHeader | None:
    found = header(headers, TABLE) if headers else None
    try:
        return None if found is None else parse_table(found)
    except msgspec.MsgspecError:  # that may be why it is a dead letter
        return None


async def _read_history(client: Client, topic: str, dead_letters: Sequence[DeadLetter]) -> _History:
    history = _History(dead_letters)
    is_unordered = all(
        each.record.key is None and each.identity == () and _table_of(each.record.headers) is None
        for each in dead_letters
    )
    if not is_unordered or any(map(history.may_be_decoded, dead_letters)):
        try:
            await _read_topic(client, topic, dead_letters, history)
        except NotAuthorized:
            if not is_unordered:
                raise
    if not history.has_schema and any(
        each.record.key is None and history.may_be_decoded(each) for each in dead_letters
    ):
        history.has_schema = await _has_schema(client, topic)
    return history


async def _has_schema(client: Client, topic: str) -> bool:
    try:
        # Only the kind of error matters: it shows whether the registry has a schema for the topic.
        await SchemaForm(client).written(Record(topic, b"{}"))
    except NoSchema as error:
        if error.retriable:
            raise
        return False
    except Bad:  # the value does not fit the schema
        pass
    return True


async def _read_topic(client: Client, topic: str, dead_letters: Sequence[DeadLetter], history: _History) -> None:
    now_ms = time.time_ns() // 1_000_000
    try:
        async with client.consumer(topic) as consumer:
            history.ends = await consumer.end_offsets()
            trimmed = {number: now_ms for number, start in (await consumer.beginning_offsets()).items() if start > 0}
            async for record in consumer.read_to_end():
                history.add(record)
                if trimmed.get(record.partition) == now_ms:
                    trimmed[record.partition] = record.timestamp_ms
        config = {entry.name: entry.value or "" for entry in await client.admin.topic_config(topic)}
    except TopicNotFound:
        return
    except NotAuthorized as error:
        if error.operation != "describe-configs":
            raise
        config = ASSUMED_CONFIG
        if any(each.number("offset") is None for each in dead_letters):
            log.warning("%s is assumed to keep tombstones for a day: %s", topic, error)
    compacted_ms = now_ms - int(config["delete.retention.ms"]) if "compact" in config["cleanup.policy"] else 0
    history.forgets_before_ms = max([compacted_ms, *trimmed.values()])


class _Overtaken(OttlaError):
    """A record with the key or row of a dead letter was written after the retry began to read the topic."""


async def retry(
    client: Client, name: str, dead_letters: list[DeadLetter], source: Configured | None = None
) -> RetryResult:
    """Write dead letters into their topics again, except those that might undo a newer record. Raises OttlaError.

    The records and the offset commit that marks all dead letters as handled are one transaction. ``source`` is the
    source connector. It is needed for dead letters that must still be transformed or serialized.
    """
    await require_all(client.cluster, f"a retry for {name}", _retry_needs(name, dead_letters))
    for _ in range(ATTEMPTS - 1):
        with suppress(_Overtaken):
            return await _retry_once(client, name, dead_letters, source)
    return await _retry_once(client, name, dead_letters, source)


def _retry_needs(name: str, dead_letters: Sequence[DeadLetter]) -> Iterator[Need]:
    own = dead_letter_topic(name)
    yield from (Need("read", "topic", own), Need("read", "group", _group(name)))
    yield Need("write", "transactional-id", _group(name))
    yield Need("write", "topic", own, is_optional=True)  # for those that are refused again
    # Transforms that are still to be applied may choose another topic.
    final = {each.topic for each in dead_letters if header(each.record.headers, PENDING) is None}
    for topic in sorted({each.topic for each in dead_letters} - {""}):
        yield Need("read", "topic", topic, is_optional=topic not in final)
        yield Need("write", "topic", topic, is_optional=topic not in final)
        yield Need("describe-configs", "topic", topic, is_optional=True)


async def check_may_list(client: Client, name: str, *, for_retry: bool = False) -> None:
    """Raise NotAuthorized unless the client may list the dead letters and, with ``for_retry``, begin a retry.

    ``retry`` checks the permissions on their original topics later.
    """
    needs = [Need("read", "topic", dead_letter_topic(name)), Need("describe", "group", _group(name))]
    await require_all(
        client.cluster, f"handling the dead letters of {name}", [*needs, *(_retry_needs(name, ()) if for_retry else ())]
    )


async def _finish(
    client: Client, name: str, dead_letters: list[DeadLetter], source: Configured | None
) -> tuple[list[DeadLetter], list[tuple[DeadLetter, str]]]:
    """Apply the source's transforms and schema to the dead letters that have not passed them yet.

    Returns the dead letters that are ready to be written, and the others with the reason.
    """
    finished, left, form = [], [], SchemaForm(client)
    for dead_letter in dead_letters:
        stored = dead_letter.record
        if (step := header(stored.headers, PENDING)) is None:
            finished.append(dead_letter)
            continue
        if source is None:
            raise ConfigError(
                f"dead letters of {name} have not passed its {step.decode(errors='replace')}. Nothing was retried.",
                hint=f"Name the connector's file: ottla connect dead {name} --retry --file FILE",
            )
        ours = tuple(each for each in stored.headers if each[0].startswith(PREFIX))
        try:
            records = list(_remaining(source, stored)(_as_yielded(dead_letter)))
            parts = []
            for record in records:
                serialized = await form.written(record) if source.use_schema else record
                changed = stored._replace(
                    key=encoded(serialized.key), value=encoded(serialized.value), headers=(*serialized.headers, *ours)
                )
                parts.append(DeadLetter(changed, serialized.topic, dead_letter.error))
        except NoSchema:
            raise
        except Exception:  # a transform may raise anything
            left.append((dead_letter, REFUSED_AGAIN))
        else:
            finished += parts
            left += [] if parts else [(dead_letter, DROPPED)]
    return finished, left


def _remaining(source: Configured, stored: StoredDeadLetter) -> Transform:
    """Return the transforms that a dead letter has not passed. Raises ValueError if the others are no longer first."""
    if header(stored.headers, PENDING) != b"transforms":
        return chain(())
    passed = msgspec.json.decode(header(stored.headers, PASSED) or b"[]", type=list[str])
    if list(map(name_of_step, source.transforms[: len(passed)])) != passed:
        raise ValueError(f"the transforms no longer begin with {passed}")
    return chain(source.transforms[len(passed) :])


async def _completed(client: Client, dead_letters: Sequence[DeadLetter]) -> list[DeadLetter]:
    """Put the original record into each dead letter that only refers to it, if its topic still has it."""
    completed, wanted = list(dead_letters), defaultdict[tuple[str, int, int, int], list[int]](list)
    for index, each in enumerate(dead_letters):
        if header(each.record.headers, WITHHELD) and (offset := each.number("offset")) is not None:
            wanted[each.topic, each.number("partition") or 0, offset, each.record.timestamp_ms].append(index)
    async for found in records_at(client, (at[:3] for at in wanted)):
        for index in wanted.get(found[:4], ()):
            stored = dead_letters[index].record
            headers = *found.headers, *(each for each in stored.headers if each[0] != WITHHELD)
            whole = stored._replace(key=found.key, value=found.value, headers=headers)
            completed[index] = dead_letters[index]._replace(record=whole)
    return completed


def _as_yielded(dead_letter: DeadLetter) -> Record:
    """Return the record of a source's dead letter as its next step gets it, with its key and value decoded again."""
    # Built-in transforms hand on exact decimals.
    decoder = msgspec.json.Decoder(float_hook=exact_number if header(dead_letter.record.headers, PASSED) else None)

    def typed(data: bytes | None, kind: bytes) -> Any:
        if data is None or kind not in (b"text", b"json"):
            return data
        return data.decode() if kind == b"text" else decoder.decode(data)

    stored = dead_letter.record
    key_type, _, value_type = (header(stored.headers, TYPES) or b"").partition(b",")
    headers = tuple(each for each in stored.headers if not each[0].startswith(PREFIX))
    key, value = typed(stored.key, key_type), typed(stored.value, value_type)
    return Record(
        dead_letter.topic, value, key, headers, stored.timestamp_ms, partition=dead_letter.number("partition")
    )


async def _retry_once(client: Client, name: str, given: list[DeadLetter], source: Configured | None) -> RetryResult:
    dead_letters, left = await _finish(client, name, await _completed(client, given), source)
    histories = await _read_histories(client, dead_letters)
    chosen, skipped = _choose(dead_letters, histories)
    done = await _handled_offsets(client, name, given)
    sent: defaultdict[str, dict[tuple[int, bytes | None], int]] = defaultdict(dict)  # offsets by partition and key
    rewritten: set[tuple[str, int, int | None]] = set()
    async with client.transaction(_group(name)) as transaction:
        for kept in (dead_letter.record for dead_letter, reason in left if reason == REFUSED_AGAIN):
            await transaction.send(kept.topic, kept.value, kept.key, _requeued_headers(kept), partition=kept.partition)
        for dead_letter in chosen:
            record = histories[dead_letter.topic].original(dead_letter) or dead_letter.record
            headers = tuple(each for each in record.headers if not each[0].startswith(PREFIX))
            partition, time_ms = dead_letter.number("partition"), record.timestamp_ms
            at = await transaction.send(
                dead_letter.topic, record.value, record.key, headers, partition=partition, timestamp_ms=time_ms
            )
            rewritten.add((dead_letter.topic, at.partition, at.offset))
            if record.key is not None and at.offset is not None:
                sent[dead_letter.topic].setdefault((at.partition, _canonical(record.key)), at.offset)
        for topic, offsets in sent.items():
            await _check_not_overtaken(client, topic, histories[topic].ends, offsets)
        for topic in {dead_letter.topic for dead_letter in chosen if dead_letter.identity != ()}:
            await _check_rows(
                client, topic, histories[topic], [each for each in chosen if each.topic == topic], rewritten
            )
        await transaction.commit_offsets(done, _group(name))
    return RetryResult(len(chosen), left + skipped)


async def _read_histories(client: Client, dead_letters: Sequence[DeadLetter]) -> dict[str, _History]:
    return {
        topic: await _read_history(client, topic, [letter for letter in dead_letters if letter.topic == topic])
        for topic in {letter.topic for letter in dead_letters if letter.topic}
    }


def _requeued_headers(kept: StoredDeadLetter) -> Headers:
    """Return the headers for a dead letter that has failed again, and is appended to the dead-letter topic once more.

    The headers keep its first offset and timestamp, so that a later retry still knows its place in the order.
    """
    first = str(kept.offset).encode()
    marked = tuple((key, value or first) if key == ORDER else (key, value) for key, value in kept.headers)
    if header(marked, TIME) is None:
        marked += ((TIME, str(kept.timestamp_ms).encode()),)
    return marked


def _in_order(dead_letters: Sequence[DeadLetter]) -> list[DeadLetter]:
    """Return dead letters from the oldest to the newest. Those that do not record their order come first."""
    ranked: list[tuple[tuple[int, int, int], DeadLetter]] = []
    old: list[DeadLetter] = []
    for dead_letter in sorted(dead_letters, key=lambda each: each.record.offset):
        stored = dead_letter.record
        if (offset := dead_letter.number("offset")) is not None:
            ranked.append(((2, offset, 0), dead_letter))
        elif (first := header(stored.headers, ORDER)) is not None:
            ranked.append(((1, int(first) if first.isdigit() else stored.offset, 0), dead_letter))
        else:
            old.append(dead_letter)
    ranked += (((0, *rank), each) for rank, each in zip(ranks_by_time(it.record for it in old), old, strict=True))
    return [dead_letter for _, dead_letter in sorted(ranked, key=lambda each: each[0])]


def _may_follow(dead_letter: DeadLetter, last: DeadLetter) -> bool:
    """Whether the order of two dead letters of one key is uncertain. ``last`` is the one presumed to be newest."""
    one, other = dead_letter.record, last.record
    if last.number("offset") is not None or header(other.headers, ORDER) is not None:
        return False
    has_own_time = any(header(each.headers, OWN_TIME) for each in (one, other))
    return one.partition != other.partition and (has_own_time or one.timestamp_ms >= other.timestamp_ms)


def _unless_incomplete(dead_letter: DeadLetter, histories: Mapping[str, _History], reason: str | None) -> str | None:
    """Return the reason to skip a dead letter that lacks parts of its record, and otherwise ``reason``."""
    if reason not in SUPERSEDED and header(dead_letter.record.headers, WITHHELD):
        return NOT_KEPT
    if reason is None and is_truncated(dead_letter.record):
        return CUT if histories[dead_letter.topic].original(dead_letter) is None else None
    return reason


def _choose(
    dead_letters: Sequence[DeadLetter], histories: Mapping[str, _History]
) -> tuple[list[DeadLetter], list[tuple[DeadLetter, str]]]:
    """Split dead letters into those that are safe to retry, and those to skip, each with its reason."""
    in_order = _in_order(dead_letters)
    newest = {(each.topic, _canonical(each.record.key)): each for each in in_order}
    rows = ((each, (each.topic, _canonical(each.record.key))) for each in in_order)
    unclear = {row for each, row in rows if _may_follow(each, newest[row])}
    chosen, skipped = [], []
    seen: set[tuple[object, ...]] = set()
    for dead_letter in in_order:
        reason = histories[dead_letter.topic].skip_reason(dead_letter) if dead_letter.topic else NO_TOPIC
        record = dead_letter.record
        row = dead_letter.topic, _canonical(record.key)
        last = newest[row]
        is_same_partition = last.number("partition") == dead_letter.number("partition")
        is_other = (last.record.partition, last.record.offset) != (record.partition, record.offset)
        if reason not in SUPERSEDED and record.key is not None:
            if row in unclear:
                reason = NO_DEAD_LETTER_ORDER
            elif is_other and is_same_partition:
                reason = NEWER_DEAD_LETTER
        reason = _unless_incomplete(dead_letter, histories, reason)
        if reason is None and (offset := dead_letter.number("offset")) is not None:
            stored = histories[dead_letter.topic].original(dead_letter) or dead_letter.record
            origin = dead_letter.topic, dead_letter.number("partition"), offset, stored.timestamp_ms, stored.value
            reason = DUPLICATE if origin in seen else None
            seen.add(origin)
        if reason is None:
            chosen.append(dead_letter)
        else:
            skipped.append((dead_letter, reason))
    return chosen, skipped


async def _check_not_overtaken(
    client: Client, topic: str, ends: Mapping[int, int], sent: Mapping[tuple[int, bytes | None], int]
) -> None:
    """Raise _Overtaken if a retried record would override a record with its key that was written meanwhile.

    ``ends`` has the end offsets at which the retry began, and ``sent`` the retried records' offsets by partition and
    key. Uncommitted records count too.
    """
    async with client.consumer(topic, isolation="read_uncommitted") as consumer:
        for partition, end in ends.items():
            await consumer.seek(topic, partition, end)
        async for record in consumer.read_to_end():
            if record.offset < sent.get((record.partition, _canonical(record.key)), 0):
                message = f"records with the keys of dead letters are being written to {topic}. Nothing was retried."
                raise _Overtaken(message, hint="Try again.")


async def _check_rows(
    client: Client, topic: str, history: _History, sent: Sequence[DeadLetter], own: set[tuple[str, int, int | None]]
) -> None:
    """Raise _Overtaken if another producer may have written to a retried row since ``history`` was read."""
    async with client.consumer(topic, isolation="read_uncommitted") as consumer:
        for partition, end in history.ends.items():
            await consumer.seek(topic, partition, end)
        async for record in consumer.read_to_end():
            if (topic, record.partition, record.offset) not in own:
                history.rows.add(record)
    if any(map(history.rows.skip_reason, sent)):
        message = f"records for the rows of dead letters are being written to {topic}. Nothing was retried."
        raise _Overtaken(message, hint="Try again.")
