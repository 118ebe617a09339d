"""Reading records over HTTP: the request's parameters, the ids of server-sent events, and opening the consumer."""

import base64
import binascii
import re
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from typing import Any, NamedTuple, cast, get_args

import msgspec
from aiohttp import web

from ottla.client.client import Client
from ottla.client.consume.times import parse_time
from ottla.client.consumer import Consumer
from ottla.client.schemas.labelled import Labelled
from ottla.common.errors import OttlaError
from ottla.log.batch.checksum import crc32c
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import EARLIEST, LATEST

from .memory import DecodedBatches
from .record_encoding import formats_of
from .record_json import DataType

GROUP_MAX = 255
READ_LIMIT_MAX = 10_000
DIGITS_MAX = 20
OFFSET_MAX = 1 << 62
CUT_MAX = 1 << 30
PARTITION_MAX = 1 << 30
PARAMETERS = ("cut", "from", "group", "isolation", "limit", "page", "partition", "skip_unreadable", "type")
FIRST_PAGE = "first"
ISOLATIONS = ("read_committed", "read_uncommitted")


class StartTimestamp(NamedTuple):
    """A start position given as a timestamp, in milliseconds since 1970."""

    timestamp_ms: int


class LastRecords(NamedTuple):
    """A start position given as the number of records before the end, in all partitions together."""

    records: int


class ReadOptions(NamedTuple):
    """The URL parameters of a request for records. ``kind`` is the output's data type; None detects it per record."""

    start: str | int | StartTimestamp | LastRecords = "earliest"
    group: str | None = None
    limit: int | None = None
    partition: int | None = None
    kind: DataType | None = None
    isolation: str = ISOLATIONS[0]
    cut: int | None = None  # the bytes of each key, value and header that are shown
    skip_unreadable: bool = False
    page: str | None = None  # FIRST_PAGE, or a cursor


def read_options(request: web.Request, now_ms: int) -> ReadOptions:
    """Parse the URL parameters of a request that reads records. Raises ValueError."""
    query = request.query
    for name in sorted(query):
        if name not in PARAMETERS:
            raise ValueError(f"unknown parameter {name!r}; use {', '.join(PARAMETERS[:-1])} or {PARAMETERS[-1]}")
        if len(query.getall(name)) > 1:
            raise ValueError(f"the parameter {name} is given twice")
    if "page" in query and "group" in query:
        raise ValueError("page and group cannot be combined")
    return ReadOptions(
        start=_start(query.get("from", "start"), now_ms),
        group=_group(query),
        limit=whole(query["limit"], "limit", READ_LIMIT_MAX, smallest=1) if "limit" in query else None,
        partition=whole(query["partition"], "partition", PARTITION_MAX) if "partition" in query else None,
        kind=data_type(query.get("type")),
        isolation=_isolation(query.get("isolation", ISOLATIONS[0])),
        cut=whole(query["cut"], "cut", CUT_MAX, smallest=1) if "cut" in query else None,
        skip_unreadable=_flag(query.get("skip_unreadable", "false"), "skip_unreadable"),
        page=query.get("page"),
    )


def typed_query[T](request: web.Request, kind: type[T]) -> T:
    """Return the request's URL parameters as a struct of the type ``kind``. Raises ValueError."""
    repeated = next((name for name in request.query if len(request.query.getall(name)) > 1), None)
    if repeated is not None:
        raise ValueError(f"the parameter {repeated[:50]} is given twice")
    try:
        return msgspec.convert(dict(request.query), kind, strict=False)
    except msgspec.MsgspecError as error:
        raise ValueError(str(error)) from error


def _flag(text: str, name: str) -> bool:
    if text.lower() not in ("true", "false"):
        raise ValueError(f"{name} is {text[:50]!r}, not true or false")
    return text.lower() == "true"


def _isolation(text: str) -> str:
    if text not in ISOLATIONS:
        raise ValueError(f"isolation is {text[:50]!r}, not {' or '.join(ISOLATIONS)}")
    return text


def data_type(text: str | None) -> DataType | None:
    """Parse the query parameter ``type``, or return None if it is absent. Raises ValueError."""
    if text is not None and text.upper() not in get_args(DataType):
        raise ValueError(f"type is {text[:50]!r}, not JSON, STRING or BINARY")
    return None if text is None else cast("DataType", text.upper())


def _group(query: Mapping[str, str]) -> str | None:
    group = query.get("group")
    if group is not None and not 1 <= len(group) <= GROUP_MAX:
        raise ValueError(f"group has {len(group)} characters, not 1 to {GROUP_MAX}")
    return group


def _start(text: str, now_ms: int) -> str | int | StartTimestamp | LastRecords:
    end = with_plain_end(text)
    if end in (EARLIEST, LATEST):
        return end
    if text.startswith("@"):
        return StartTimestamp(parse_time(text, now_ms))
    if text.startswith("-"):
        return LastRecords(whole(text[1:], "the number of last records in from", READ_LIMIT_MAX, smallest=1))
    if not (text.isascii() and text.isdigit()):
        raise ValueError(f"from is {text[:50]!r}, not start, end, an offset, -N or a time such as @-1h")
    return whole(text, "from", OFFSET_MAX)


def whole(text: str, name: str, largest: int, *, smallest: int = 0) -> int:
    """Parse the URL parameter ``name`` as an integer from ``smallest`` to ``largest``. Raises ValueError."""
    is_whole = text.isascii() and text.isdigit() and len(text) <= DIGITS_MAX
    if not is_whole or not smallest <= int(text) <= largest:
        raise ValueError(f"{name} is {text[:50]!r}, not a whole number from {smallest} to {largest}")
    return int(text)


# --- Event ids --------------------------------------------------------------------------------------------------------
# Ids of server-sent events. A reader that reconnects sends the last one, and the stream continues after it.
#
# One partition:  ``PARTITION:OFFSET`` of the last record before the position (-1 at offset 0), then ``:`` and a CRC of
#                 the topic's id in hexadecimal, then ``.`` and the position's state unless that is 0. An id without the
#                 CRC is valid too: programs may write one by hand.
# Several:        ``~.`` and base64url of
#
#     | crc32c of the topic's id: u32 | partitions: varint | (offset + 1, or 0 without one: varint | state: varint)* |
#
# The state is 0 if nothing is known, 1 if the offset is awaited, and otherwise the leader epoch + 2.

PARTITIONS_MAX = 500
"""Events of topics with more partitions have no ids: a reader could not send them back in a header."""

MARK = "~."
EPOCH_MAX = (1 << 31) - 1
CHECK_BYTES = 4
VARINT_BYTES_MAX = 9
_ONE = re.compile(r"([0-9]{1,9}):(-1|[0-9]{1,19})(?::([0-9a-f]{8})(?:\.([0-9]{1,10}))?)?")
_MANY = re.compile(r"~\.([A-Za-z0-9_-]{1,8000})")


class EventPosition(NamedTuple):
    """The offset of a reader's next record. ``epoch`` is the leader epoch of the record before it, if that is known.

    ``waits`` marks an offset that the request has named, and that the log may not have reached yet.
    """

    offset: int
    epoch: int | None = None
    waits: bool = False


class BadEventId(OttlaError):
    """The last event id of a reconnecting reader is malformed, or belongs to another topic or partition."""

    code = "OTTLA-INVALID-EVENT-ID"

    def __init__(self, message: str) -> None:
        super().__init__(message, hint="Connect without Last-Event-ID, or with one that this stream has sent.")


def id_of_partition(topic_id: str, partition: int, position: EventPosition) -> str:
    """Return the SSE event id for a stream of one partition."""
    state = _state(position)
    return f"{partition}:{position.offset - 1}:{_check(topic_id).hex()}{f'.{state}' if state else ''}"


def id_of_positions(topic_id: str, positions: Mapping[int, EventPosition]) -> str:
    """Return the SSE event id for a stream of several partitions."""
    count = max(positions, default=-1) + 1
    numbers = [count]
    for position in map(positions.get, range(count)):
        numbers += (0, 0) if position is None else (position.offset + 1, _state(position))
    packed = bytearray(_check(topic_id))
    for rest in numbers:
        while rest > 0x7F:
            packed.append(rest & 0x7F | 0x80)
            rest >>= 7
        packed.append(rest)
    return MARK + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def positions_of(text: str, topic_id: str, partition: int | None, count: int) -> dict[int, EventPosition]:
    """Decode an event id into the position at which each partition resumes. Raises BadEventId.

    ``partition`` is the stream's only partition, or None. ``count`` is the topic's number of partitions.
    """
    if partition is not None:
        found = _ONE.fullmatch(text)
        if found is None:
            raise BadEventId(f"the last event id {text[:50]!r} is not PARTITION:OFFSET")
        if int(found[1]) != partition or int(found[2]) >= OFFSET_MAX:
            raise BadEventId(f"the last event id {text!r} does not belong to partition {partition}")
        if found[3] not in (None, _check(topic_id).hex()):
            raise BadEventId("the last event id belongs to another topic, perhaps a deleted one of this name")
        return {partition: _position(int(found[2]) + 1, int(found[4] or 0))}
    found = _MANY.fullmatch(text)
    if found is None:
        raise BadEventId(f"the last event id {text[:50]!r} does not belong to a stream of all partitions")
    try:
        packed = base64.urlsafe_b64decode(found[1] + "=" * (-len(found[1]) % 4))
    except binascii.Error as error:
        raise BadEventId(f"the last event id is damaged: {error}") from error
    if packed[:CHECK_BYTES] != _check(topic_id):
        raise BadEventId("the last event id belongs to another topic")
    numbers = _unpack(packed[CHECK_BYTES:])
    if not numbers or len(numbers) != 1 + 2 * numbers[0]:
        raise BadEventId("the last event id is incomplete")
    pairs = list(zip(numbers[1::2], numbers[2::2], strict=True))
    if len(pairs) > count:
        raise BadEventId(f"the last event id has {len(pairs)} partitions, but the topic has {count}")
    return {number: _position(shifted - 1, state) for number, (shifted, state) in enumerate(pairs) if shifted}


def _state(position: EventPosition) -> int:
    return int(position.waits) if position.epoch is None else position.epoch + 2


def _position(offset: int, state: int) -> EventPosition:
    if state - 2 > EPOCH_MAX:
        raise BadEventId("the last event id is damaged: a leader epoch is too large")
    return EventPosition(offset, state - 2) if state >= 2 else EventPosition(offset, waits=state == 1)


def _unpack(packed: bytes) -> list[int]:
    numbers: list[int] = []
    number = shift = 0
    for byte in packed:
        number |= (byte & 0x7F) << shift
        shift += 7
        if byte < 0x80:
            numbers.append(number)
            number = shift = 0
        elif shift >= 7 * VARINT_BYTES_MAX:
            raise BadEventId("the last event id is damaged: a number is too long")
    if shift:
        raise BadEventId("the last event id is incomplete")
    if any(number > OFFSET_MAX + 1 for number in numbers):
        raise BadEventId("the last event id is damaged: an offset is too large")
    return numbers


def _check(topic_id: str) -> bytes:
    return crc32c(topic_id.encode()).to_bytes(CHECK_BYTES, "big")


# --- Opening the consumer ---------------------------------------------------------------------------------------------

Gap = dict[str, int]
"""The offsets of a partition that were deleted before they were read, as the event ``gap`` shows them."""


class OpenConsumer(NamedTuple):
    """An open consumer, its start positions as far as they are known, and the deleted ranges that it has skipped."""

    consumer: Consumer
    positions: dict[int, EventPosition]
    gaps: list[Gap]


def reading_options(client: Client, options: ReadOptions) -> dict[str, Any]:
    """Return the options of the consumer for a request."""
    codec = Labelled(formats_of(client), is_raw=options.kind == "BINARY")
    return {"isolation": options.isolation, "skip_unreadable": options.skip_unreadable, "key": codec, "value": codec}


@asynccontextmanager
async def open_consumer(
    client: Client,
    topic: str,
    options: ReadOptions,
    memory: DecodedBatches,
    resumed: Mapping[int, EventPosition] | None = None,
    **reading: Any,
) -> AsyncIterator[OpenConsumer]:
    """Open a consumer at the start in ``options``, or at ``resumed``, the positions of a client that reconnects."""
    start = EARLIEST if resumed else options.start
    group = None if resumed else options.group
    committed = {} if group is None else await _committed(client, group, topic)
    first = EARLIEST if isinstance(start, StartTimestamp | LastRecords | int) else start
    partitions = None if options.partition is None else [options.partition]
    reading = reading_options(client, options) | reading
    async with client.consumer(topic, start=first, partitions=partitions, **reading) as consumer:
        consumer.limit_memory(memory)
        positions = await _seek_to_start(consumer, topic, start)
        named = dict.fromkeys(consumer.partitions, start) if isinstance(start, int) else {}
        named |= {number: committed[number] for number in consumer.partitions if number in committed}
        wanted = resumed or {number: EventPosition(offset, waits=True) for number, offset in named.items()}
        readable, gaps = await _skip_deleted(consumer, wanted)
        positions |= readable
        for number, position in positions.items():
            consumer.continue_at(number, position.offset, position.epoch, waits=position.waits)
        yield OpenConsumer(consumer, positions, gaps)


async def _seek_to_start(
    consumer: Consumer[Any, Any], topic: str, start: StartTimestamp | LastRecords | int | str
) -> dict[int, EventPosition]:
    """Seek to a timestamp, the last N records or the end, and return the positions. Returns {} for other starts."""
    if start == EARLIEST or isinstance(start, int):
        return {}
    if isinstance(start, StartTimestamp):
        await consumer.seek_to_time(start.timestamp_ms)
    elif isinstance(start, LastRecords):
        await consumer.seek_to_last(start.records)
    elif start == LATEST:  # determined now, so that a reader that reconnects misses no record
        for number, end in (await consumer.end_offsets()).items():
            await consumer.seek(topic, number, end)
    offsets = ((number, consumer.position(number)) for number in consumer.partitions)
    return {number: EventPosition(offset) for number, offset in offsets if offset is not None}


async def _skip_deleted(
    consumer: Consumer[Any, Any], wanted: Mapping[int, EventPosition]
) -> tuple[dict[int, EventPosition], list[dict[str, int]]]:
    """Advance the positions that are below the log start offset. Returns all positions, and the skipped ranges."""
    positions = dict(wanted)
    gaps = []
    log_starts = await consumer.beginning_offsets() if wanted else {}
    for number, position in wanted.items():
        if position.offset < log_starts[number]:
            gaps.append({"partition": number, "from": position.offset, "to": log_starts[number]})
            positions[number] = EventPosition(log_starts[number])
    return positions, gaps


async def _committed(client: Client, group: str, topic: str) -> dict[int, int]:
    """Return the offsets that ``group`` has committed, by partition. Raises RequestFailed."""
    described = await client.admin.describe_group(group)
    return {p.partition: p.committed for p in described.partitions if p.topic == topic and p.committed is not None}
