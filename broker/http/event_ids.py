"""The ids of server-sent events. A reader that reconnects sends the last one, and the stream continues after it.

One partition:  ``PARTITION:OFFSET`` of the last record before the position (-1 at offset 0), then ``:`` and a CRC of
                the topic's id in hexadecimal, then ``.`` and the position's state unless that is 0. An id without the
                CRC is valid too: programs may write one by hand.
Several:        ``~.`` and base64url of

    | crc32c of the topic's id: u32 | partitions: varint | (offset + 1, or 0 without one: varint | state: varint)* |

The state is 0 if nothing is known, 1 if the offset is awaited, and otherwise the leader epoch + 2.

In a compacted topic, both forms end with ``~`` and the time at which the reader began, in hexadecimal milliseconds. It
shows whether the reader can have seen values whose tombstones have since been removed.
"""

import base64
import binascii
import re
from collections.abc import Iterable, Mapping
from itertools import accumulate
from typing import NamedTuple

from ottla.common.errors import OttlaError
from ottla.log.batch.checksum import crc32c

from .read_options import OFFSET_MAX

PARTITIONS_MAX = 500
"""Events of topics with more partitions have no ids: a reader could not send them back in a header."""

MARK = "~."
EPOCH_MAX = (1 << 31) - 1
CHECK_BYTES = 4
VARINT_BYTES_MAX = 9
_ONE = re.compile(r"([0-9]{1,9}):(-1|[0-9]{1,19})(?::([0-9a-f]{8})(?:\.([0-9]{1,10}))?)?")
_MANY = re.compile(r"~\.([A-Za-z0-9_-]{1,8000})")
_TIMED = re.compile(r"(.+)~([0-9a-f]{1,12})")
_LINE_START = f"id: {MARK}".encode()
_URL_SAFE = bytes.maketrans(b"+/", b"-_")
_DIGITS = base64.urlsafe_b64encode(b"".join((number << 18).to_bytes(3) for number in range(64)))[::4]
_PAIRS = [bytes((high, low)) for high in _DIGITS for low in _DIGITS]
"""The two characters of base64url for each number of 12 bits."""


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
    return MARK + _text(b"".join(_fields(topic_id, positions))).decode()


def id_to_follow(
    topic_id: str, offsets: Mapping[int, int], only: int | None, since_ms: int | None = None
) -> str | None:
    """Return the id after which a stream sends the records from these offsets on, or None if it would be too long."""
    positions = {number: EventPosition(offset, waits=True) for number, offset in offsets.items()}
    if only is not None:
        return id_of_partition(topic_id, only, positions[only]) + _time_suffix(since_ms)
    return id_of_positions(topic_id, positions) + _time_suffix(since_ms) if len(positions) <= PARTITIONS_MAX else None


def _time_suffix(since_ms: int | None) -> str:
    return "" if since_ms is None else f"~{since_ms:x}"


def split_time(text: str) -> tuple[str, int | None]:
    """Return an event id without the time at which its reader began, and that time if the id has one."""
    return (found[1], int(found[2], 16)) if (found := _TIMED.fullmatch(text)) else (text, None)


def is_handwritten(text: str) -> bool:
    """Return whether an event id is only ``PARTITION:OFFSET``, which no node sends."""
    return (found := _ONE.fullmatch(text)) is not None and found[3] is None


def _fields(topic_id: str, positions: Mapping[int, EventPosition]) -> list[bytes]:
    """Return the head of an id of several partitions, and then the bytes of each partition."""
    count = max(positions, default=-1) + 1
    return [_check(topic_id) + _packed(count), *map(_field, map(positions.get, range(count)))]


def _field(position: EventPosition | None) -> bytes:
    return bytes(2) if position is None else _packed(position.offset + 1) + _packed(_state(position))


def _packed(number: int) -> bytes:
    packed = bytearray()
    while number > 0x7F:
        packed.append(number & 0x7F | 0x80)
        number >>= 7
    packed.append(number)
    return bytes(packed)


def _text(packed: bytes | bytearray) -> bytes:
    return binascii.b2a_base64(packed, newline=False).translate(_URL_SAFE, b"=")


class StreamPositions:
    """A stream's positions, and the ``id:`` line that encodes them. ``only`` is its partition, if it has chosen one.

    A move rewrites only the characters of its own partition, so its work does not depend on the number of partitions.
    The whole line is encoded again only when a varint changes its length.
    """

    def __init__(
        self, topic_id: str, positions: Mapping[int, EventPosition], only: int | None, since_ms: int | None = None
    ) -> None:
        self.positions = dict(positions)
        self._line_end = f"{_time_suffix(since_ms)}\n".encode()
        self.line = bytearray()
        self._topic_id = topic_id
        self._only = only
        self._has_ids = len(positions) <= PARTITIONS_MAX
        self._packed = bytearray()
        self._starts: list[int] = []  # of each partition's bytes in ``_packed``, and their end
        self._encode()

    def _encode(self) -> None:
        if self._only is not None:
            identity = id_of_partition(self._topic_id, self._only, self.positions[self._only])
            self.line[:] = f"id: {identity}".encode() + self._line_end
        elif self._has_ids:
            fields = _fields(self._topic_id, self.positions)
            self._packed[:], self._starts = b"".join(fields), list(accumulate(map(len, fields)))
            self.line[:] = _LINE_START + _text(self._packed) + self._line_end

    def move(self, number: int, position: EventPosition) -> None:
        self.positions[number] = position
        if number + 1 < len(self._starts):
            start, stop = self._starts[number], self._starts[number + 1]
            if len(field := _field(position)) == stop - start:
                self._packed[start:stop] = field
                text, at = _text(self._packed[start - start % 3 : stop + -stop % 3]), len(_LINE_START) + start // 3 * 4
                self.line[at : at + len(text)] = text
                return
        self._encode()

    def append(
        self, block: bytearray, number: int, epoch: int | None, events: Iterable[tuple[int, bytes]], size: int
    ) -> int:
        """Append a partition's events to ``block``, each with its id, until that has ``size`` bytes. Returns how many.

        ``events`` has the offset of each record, and its encoded data.
        """
        line, count, offset = self.line, 0, -1
        run_stop, at, rest, shift = -1, 0, 0, 0
        for offset, data in events:
            if offset < run_stop:  # the fast path: only the first byte of the varint differs, which is two characters
                line[at : at + 2] = _PAIRS[rest | (offset + 2 & 0x7F) << shift]
            else:
                self.move(number, EventPosition(offset + 1, epoch))
                if count and self._starts:
                    run_stop, (at, rest, shift) = (offset + 2 | 0x7F) - 1, self._lowest_bits(number)
            block += line
            block += data
            count += 1
            if len(block) >= size:
                break
        if run_stop >= 0:
            self.move(number, EventPosition(offset + 1, epoch))
        return count

    def _lowest_bits(self, number: int) -> tuple[int, int, int]:
        """Locate the lowest 7 bits of a partition's offset in the line.

        Returns the index of the two characters that have them, the other bits of these, and the shift of the 7 bits.
        """
        group, index = divmod(self._starts[number], 3)
        bits = int.from_bytes(self._packed[3 * group : 3 * group + 3].ljust(3, b"\0"))
        shift = 4 - 2 * index
        return len(_LINE_START) + 4 * group + index, bits >> 12 - 6 * index & 0xFFF & ~(0x7F << shift), shift


def positions_of(text: str, topic_id: str, partition: int | None, count: int) -> dict[int, EventPosition]:
    """Decode an event id into the position at which each partition resumes. Raises OttlaError, mostly BadEventId.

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
        # A topic never loses partitions, so another node has sent this id, and this one is behind.
        problem = f"the last event id has {len(pairs)} partitions, but this node knows only {count} so far."
        raise OttlaError(problem, hint="Try again.", code="OTTLA-LEADER-NOT-AVAILABLE", retriable=True)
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
