"""Dead letters of connectors: records that could not be written, with the reason in their headers."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ottla.client import Client, ConfigError, NotAuthorized, OttlaError, Producer, RecordTooLarge
from ottla.client.spi.dead_letters import raise_size_limit
from ottla.client.spi.records import header_list, timestamp_error
from ottla.common.dead_letters import CONNECT_HEADER, connector_topic

from ..model import Bad, Headers, Record
from ..secrets import hide
from .encoding import encoded, headers_error
from .progress import origin_of
from .source.offset_store import SourceOutputs

dead_letter_topic = connector_topic
PREFIX = CONNECT_HEADER
"""The prefix of the headers that describe the error."""
OWN_TIME = f"{PREFIX}source.timestamp"
"""The header of a dead letter whose source has set the record's timestamp.

A retry cannot use such a timestamp to tell which of two records was written later.
"""
PENDING = f"{PREFIX}source.pending"
"""The header of a source's dead letter with the first step that its record has not passed: ``transforms`` or
``schema``.
"""
TYPES = f"{PREFIX}source.types"
"""The header with the types that the key and the value had before that step: ``bytes``, ``text`` or ``json``."""
PASSED = f"{PREFIX}source.passed"
"""The header with a JSON list of the transforms that the record has passed. Without it, the record is as yielded."""
WITHHELD = f"{PREFIX}sink.withheld"
"""The header of a sink's dead letter that lacks these parts of its record, because transforms may hide fields in them.
"""
IDENTITY = f"{PREFIX}sink.identity"
"""The header of a sink's dead letter with the fields that identify its row: a JSON list, or null if they are not known.
"""
ORDER = f"{PREFIX}source.order"
"""The header that marks a source's dead letter as ordered by its offset: all of them are in partition 0.

It is empty at first. If a retry fails and appends the dead letter again, it has the original offset.
"""
TIME = f"{PREFIX}timestamp"
"""The header with the original timestamp. A dead letter gets a new one, so that its retention starts afresh."""
TEXT_MAX = 2_000
"""The error message in a dead letter's header is truncated to this many characters."""


def dead_letter_record(name: str, bad: Bad, partitions: int | None = None) -> Record:
    """Build the dead letter for ``bad``, with Kafka Connect's error headers.

    ``name`` is the connector's name, and ``partitions`` the partition count of the original record's topic.
    """
    record = _without(bad.record, bad.withheld)
    value = _bytes(record.value)
    about: dict[str, Any] = {
        "connector.name": name,
        "exception.class.name": type(bad.__cause__ or bad).__qualname__,
        "exception.message": hide(str(bad))[:TEXT_MAX],
        "topic": record.topic,
        "partition": record.partition,
        "offset": record.offset,
        "source.unit": _text(bad.unit),
        "source.position": _text(bad.position),
        "timestamp": None if timestamp_error(record.timestamp_ms) else record.timestamp_ms,
        "partitions": partitions,
        PASSED.removeprefix(PREFIX): _text(bad.passed),
        WITHHELD.removeprefix(PREFIX): ",".join(bad.withheld) or None,
    }
    extra: Headers = tuple((PREFIX + key, str(value).encode()) for key, value in about.items() if value is not None)
    if record.offset is None and record.timestamp_ms is not None:
        extra += ((OWN_TIME, str(record.timestamp_ms).encode()),)
    if record.offset is None:
        extra += ((ORDER, b""),)
    if bad.pending:
        extra += ((PENDING, bad.pending.encode()), (TYPES, f"{_type(record.key)},{_type(record.value)}".encode()))
    if bad.identity is None or bad.identity:
        extra += ((IDENTITY, encoded(bad.identity) or b"null"),)
    if headers_error(record.headers):
        extra += ((f"{PREFIX}headers", ascii(record.headers).encode()),)
    else:
        extra = (*header_list(record.headers), *extra)
    partition = 0 if record.offset is None else None  # the dead letters of a sink are ordered by their records' offsets
    return Record(dead_letter_topic(name), value, _bytes(record.key), extra, partition=partition)


def _without(record: Record, parts: Sequence[str]) -> Record:
    empty: dict[str, Any] = {part: () if part == "headers" else None for part in parts}
    return replace(record, **empty)


def _type(given: Any) -> str:
    if isinstance(given, str):
        return "text"
    return "bytes" if isinstance(given, bytes | bytearray | memoryview | None) else "json"


def _too_large(name: str, bad: Bad) -> ConfigError:
    size, topic = len(_bytes(bad.record.value) or b""), dead_letter_topic(name)
    return ConfigError(
        hide(f"{origin_of(bad)} cannot be written ({bad}), and its {size} bytes are too many for {topic}."),
        hint=f"Raise max.message.bytes of {bad.record.topic} or {topic}, or drop the record with a transform.",
    )


def _text(given: Any) -> str | None:
    return None if given in (None, "") else (_bytes(given) or b"").decode()


def _bytes(given: Any) -> bytes | None:
    try:
        return encoded(given)
    except TypeError, ValueError:
        return repr(given).encode()


def write_dead_letter_in_transaction(name: str, outputs: SourceOutputs, bad: Bad) -> None:
    """Add a dead letter to the source's open transaction. Raises ConfigError if it is too large."""
    try:
        outputs.send(dead_letter_record(name, bad))
    except Bad as error:
        raise _too_large(name, bad) from error


async def write_dead_letters(client: Client, name: str, bad: list[Bad]) -> None:
    """Write dead letters, and wait for their acks. Raises ConfigError if one is too large, or permission is missing."""
    try:
        await _write_dead_letters(client, name, bad)
    except NotAuthorized as error:  # each restart would write the good records of the batch again
        raise ConfigError(
            hide(f"{origin_of(bad[0])} cannot be written ({bad[0]}), nor can a dead letter: {error}"),
            hint=f"Allow it to produce to {dead_letter_topic(name)}. Then start it again.",
        ) from error


async def _write_dead_letters(client: Client, name: str, bad: list[Bad]) -> None:
    async with client.producer() as producer:
        for each in bad:
            dead_letter = dead_letter_record(name, each, await _partition_count(client, each.record))
            try:
                await _send(producer, dead_letter)
            except RecordTooLarge:
                await raise_size_limit(client, dead_letter_topic(name))
                try:
                    await _send(producer, dead_letter)
                except RecordTooLarge as error:
                    raise _too_large(name, each) from error


async def _partition_count(client: Client, record: Record) -> int | None:
    if record.offset is not None and record.key is not None:
        with suppress(OttlaError):
            return len((await client.cluster.topic(record.topic, timeout_s=0)).partitions)
    return None


async def _send(producer: Producer[bytes, bytes], dead_letter: Record) -> None:
    await producer.send(
        dead_letter.topic, dead_letter.value, dead_letter.key, dead_letter.headers, partition=dead_letter.partition
    )
