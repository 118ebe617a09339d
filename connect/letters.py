"""The dead letters of a connector. Once their cause is repaired, they are written into their topics again.

A retry appends a record, so it would undo every newer record of the same key. Therefore the topic is read first. The
letter of a sink names the offset of its record, and newer records come after that. The record of a source's letter was
never written, so timestamps decide. A letter is skipped if it is superseded, or if that cannot be ruled out.
"""

import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConsumerRecord, OttlaError, TopicNotFound

from .model import Headers
from .table_headers import TABLE, TableHeader, header, parse_table
from .tasks.dead_letters import OWN_TIME, PREFIX, SIZE, dead_letters_of

Stored = ConsumerRecord[bytes, bytes]
ATTEMPTS = 5

NEWER_RECORD = "the topic has a newer record of the same key"
NEWER_LETTER = "there is a newer dead letter of the same key"
NEWER_GENERATION = "the table was truncated or copied again since"
SUPERSEDED = (NEWER_RECORD, NEWER_LETTER, NEWER_GENERATION)
"""The reasons to skip a letter that lose nothing."""
CUT = "the value had been cut for its size"
NO_TOPIC = "the letter names no topic"
NO_HISTORY = "records since then were deleted from the topic, and one of them may have been newer"
NO_ORDER = "the topic has a record of the same key, and timestamps do not show which is newer"


class DeadLetter(NamedTuple):
    """A record that could not be written to ``topic``, and why."""

    record: ConsumerRecord[bytes, bytes]
    topic: str
    error: str

    @property
    def is_whole(self) -> bool:
        """Whether the value was short enough to be kept as a whole."""
        return all(name != SIZE for name, _ in self.record.headers)

    def number(self, name: str) -> int | None:
        """Return the ``partition`` or ``offset`` of the original record, if it had one."""
        found = header(self.record.headers, PREFIX + name)
        return int(found) if found and found.isdigit() else None


class Retried(NamedTuple):
    """The result of a retry: the number of records that were written, and the other letters with the reason."""

    written: int
    skipped: list[tuple[DeadLetter, str]]


def _group(name: str) -> str:
    """Return the group whose offsets say which letters were retried."""
    return f"{dead_letters_of(name)}-retried"


async def waiting_letters(client: Client, name: str) -> list[DeadLetter]:
    """Return the dead letters of a connector that were not retried yet."""
    try:
        partitions = (await client.admin.describe_group(_group(name))).partitions
        done = {each.partition: each.committed or 0 for each in partitions}
    except OttlaError as error:
        if error.code != "OTTLA-GROUP-ID-NOT-FOUND":
            raise
        done = {}
    try:
        async with client.consumer(dead_letters_of(name)) as consumer:
            found = [_letter(record) async for record in consumer.read_to_end()]
    except TopicNotFound:
        return []
    return [letter for letter in found if letter.record.offset >= done.get(letter.record.partition, 0)]


def _letter(record: ConsumerRecord[bytes, bytes]) -> DeadLetter:
    about = {key.removeprefix(PREFIX): (value or b"").decode("utf-8", "replace") for key, value in record.headers}
    return DeadLetter(record, about.get("topic", ""), about.get("exception.message", ""))


class _History:
    """What a topic has that is newer than some letters. ``add`` gets all its records, each partition in order."""

    def __init__(self, letters: Sequence[DeadLetter]) -> None:
        self.ends: dict[int, int] = {}  # up to which it was read at least
        self.forgets_before_ms = 0  # records and tombstones before this time may have been deleted
        self._places = {(each.number("partition"), each.number("offset")): each for each in letters}
        self._keys = {each.record.key for each in letters} - {None}
        self._originals: dict[tuple[int | None, int | None], Stored] = {}
        self._last: defaultdict[bytes | None, dict[int, tuple[int, int]]] = defaultdict(dict)  # offset and time
        self._generations: dict[tuple[str, str, str], int] = {}
        self._truncated_ms: int | None = None
        for each in letters:
            self._add_generation(each.record)

    def add(self, record: Stored) -> None:
        letter = self._places.get((record.partition, record.offset))
        if letter is not None and letter.record.timestamp_ms == record.timestamp_ms:
            self._originals[record.partition, record.offset] = record
            if record.key is not None:
                self._keys.add(record.key)  # a key with a schema is JSON in the letter
        if record.key in self._keys:
            _, time_ms = self._last[record.key].get(record.partition, (0, 0))
            self._last[record.key][record.partition] = record.offset, max(time_ms, record.timestamp_ms)
        self._add_generation(record)

    def _add_generation(self, record: Stored) -> None:
        if (table := _table_of(record.headers)) is not None:
            name = table.source, table.schema, table.table
            self._generations[name] = max(table.generation, self._generations.get(name, table.generation))
            if table.truncated:
                self._truncated_ms = max(record.timestamp_ms, self._truncated_ms or 0)

    def original(self, letter: DeadLetter) -> Stored | None:
        """Return the record of a sink's letter as the topic has it, or None."""
        return self._originals.get((letter.number("partition"), letter.number("offset")))

    def objection(self, letter: DeadLetter) -> str | None:
        """Return why a letter must not be written again, or None."""
        record, table = letter.record, _table_of(letter.record.headers)
        if table is not None and self._generations[table.source, table.schema, table.table] > table.generation:
            return NEWER_GENERATION
        if table is None and self._truncated_ms is not None and self._truncated_ms >= record.timestamp_ms:
            return NEWER_GENERATION
        if record.key is None:
            return None
        if letter.number("offset") is None:
            return self._against_source(record)
        original = self.original(letter)
        for partition, (offset, time_ms) in self._last[record.key if original is None else original.key].items():
            if original is not None and partition == original.partition:
                if offset > original.offset:
                    return NEWER_RECORD
            elif time_ms >= record.timestamp_ms:  # the topic has got more partitions, or was compacted
                return NEWER_RECORD if time_ms > record.timestamp_ms else NO_ORDER
        return NO_HISTORY if original is None else None

    def _against_source(self, record: Stored) -> str | None:
        newest_ms = max((time_ms for _, time_ms in self._last[record.key].values()), default=None)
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


async def _read_history(client: Client, topic: str, letters: Sequence[DeadLetter]) -> _History:
    history = _History(letters)
    if all(each.record.key is None and _table_of(each.record.headers) is None for each in letters):
        return history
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
        return history
    compacted_ms = now_ms - int(config["delete.retention.ms"]) if "compact" in config["cleanup.policy"] else 0
    history.forgets_before_ms = max([compacted_ms, *trimmed.values()])
    return history


class _Overtaken(OttlaError):
    """A record with the key of a letter was written while the topic was read."""


async def retry_letters(client: Client, name: str, letters: list[DeadLetter]) -> int:
    """Write letters into their topics again, as ``retry`` does, and return how many."""
    return (await retry(client, name, letters)).written


async def retry(client: Client, name: str, letters: list[DeadLetter]) -> Retried:
    """Write letters into their topics again, except those that might undo a newer record. Raises OttlaError.

    The records and the note that all letters were handled are one transaction.
    """
    for _ in range(ATTEMPTS - 1):
        try:
            return await _retry_once(client, name, letters)
        except _Overtaken:
            continue
    return await _retry_once(client, name, letters)


async def _retry_once(client: Client, name: str, letters: list[DeadLetter]) -> Retried:
    histories = {
        topic: await _read_history(client, topic, [each for each in letters if each.topic == topic])
        for topic in {each.topic for each in letters if each.topic}
    }
    chosen, skipped = _choose(letters, histories)
    done: dict[tuple[str, int], int] = {}
    for letter in letters:
        place = letter.record.topic, letter.record.partition
        done[place] = max(done.get(place, 0), letter.record.offset + 1)
    sent: defaultdict[str, dict[tuple[int, bytes | None], int]] = defaultdict(dict)  # offsets by partition and key
    async with client.transaction(_group(name)) as transaction:
        for letter in chosen:
            record = histories[letter.topic].original(letter) or letter.record
            headers = tuple(each for each in record.headers if not each[0].startswith(PREFIX))
            partition, time_ms = letter.number("partition"), record.timestamp_ms
            at = await transaction.send(
                letter.topic, record.value, record.key, headers, partition=partition, timestamp_ms=time_ms
            )
            if record.key is not None and at.offset is not None:
                sent[letter.topic][at.partition, record.key] = at.offset
        for topic, offsets in sent.items():
            await _check_not_overtaken(client, topic, histories[topic].ends, offsets)
        await transaction.commit_offsets(done, _group(name))
    return Retried(len(chosen), skipped)


def _choose(
    letters: Sequence[DeadLetter], histories: Mapping[str, _History]
) -> tuple[list[DeadLetter], list[tuple[DeadLetter, str]]]:
    """Return the letters to write, and the others with the reason."""
    in_order = sorted(letters, key=lambda each: (each.number("offset") or 0, each.record.offset))
    newest = {(each.topic, each.record.key): each for each in in_order}
    chosen, skipped = [], []
    for letter in in_order:
        reason = histories[letter.topic].objection(letter) if letter.topic else NO_TOPIC
        last = newest[letter.topic, letter.record.key]
        is_same_partition = last.number("partition") == letter.number("partition")
        if reason not in SUPERSEDED and letter.record.key is not None and last is not letter and is_same_partition:
            reason = NEWER_LETTER
        if reason is None and not letter.is_whole and histories[letter.topic].original(letter) is None:
            reason = CUT
        if reason is None:
            chosen.append(letter)
        else:
            skipped.append((letter, reason))
    return chosen, skipped


async def _check_not_overtaken(
    client: Client, topic: str, ends: Mapping[int, int], sent: Mapping[tuple[int, bytes | None], int]
) -> None:
    """Raise _Overtaken if a record of the same key, also of an open transaction, precedes one that was just sent."""
    async with client.consumer(topic, isolation="read_uncommitted") as consumer:
        for partition, end in ends.items():
            await consumer.seek(topic, partition, end)
        async for record in consumer.read_to_end():
            if record.offset < sent.get((record.partition, record.key), 0):
                message = f"records with the keys of dead letters are being written to {topic}. Nothing was retried."
                raise _Overtaken(message, hint="Try again.")
