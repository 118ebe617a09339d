"""Ids of server-sent events. A reader that reconnects sends the last one, and the stream continues after it.

One partition:  ``PARTITION:OFFSET`` of the last record before the position (-1 at offset 0), then ``:`` and a CRC of
the topic's id in hexadecimal, then ``.`` and the position's state unless that is 0. An id without the CRC is valid too:
programs may write one by hand.
Several:        ``~.`` and base64url of

    | crc32c of the topic's id: u32 | partitions: varint | (offset + 1, or 0 without one: varint | state: varint)* |

Below EVENT_ID_STATES_LEVEL, ids have no states, because a reader may reconnect to a node of an earlier version. That of several
partitions is then ``~`` and base64url of the same without the number of partitions and the states.

The state is 0 if nothing is known, 1 if the offset is awaited, and otherwise the leader epoch + 2.
"""

import base64
import binascii
import re
from collections.abc import Mapping
from typing import NamedTuple

from ottla.log.batch.checksum import crc32c

PARTITIONS_MAX = 500
"""Events of topics with more partitions have no ids: a reader could not send them back in a header."""
OFFSET_MAX = 1 << 62

MARK, MARK_WITHOUT_STATES = "~.", "~"
EPOCH_MAX = (1 << 31) - 1
CHECK_BYTES = 4
VARINT_BYTES_MAX = 9
_ONE = re.compile(r"([0-9]{1,9}):(-1|[0-9]{1,19})(?::([0-9a-f]{8})(?:\.([0-9]{1,10}))?)?")
_MANY = re.compile(r"(~\.?)([A-Za-z0-9_-]{1,8000})")


class EventPosition(NamedTuple):
    """The offset of a reader's next record. ``epoch`` is the leader epoch of the record before it, if that is known.

    ``waits`` marks an offset that the request has named, and that the log may not have reached yet.
    """

    offset: int
    epoch: int | None = None
    waits: bool = False


class BadEventId(ValueError):
    """The id was not created by Ottla, or belongs to another stream."""


def id_of_partition(topic_id: str, partition: int, position: EventPosition, *, states: bool = True) -> str:
    """Return the id of an event in a stream of one partition."""
    state = _state(position) if states else 0
    return f"{partition}:{position.offset - 1}:{_check(topic_id).hex()}{f'.{state}' if state else ''}"


def id_of_positions(topic_id: str, positions: Mapping[int, EventPosition], *, states: bool = True) -> str:
    """Return the id of an event in a stream of several partitions.

    ``positions`` contains those that have a position.
    """
    count = max(positions, default=-1) + 1
    numbers = [count]
    for position in map(positions.get, range(count)):
        numbers += (0, 0) if position is None else (position.offset + 1, _state(position))
    packed = bytearray(_check(topic_id))
    for rest in numbers if states else numbers[1::2]:
        while rest > 0x7F:
            packed.append(rest & 0x7F | 0x80)
            rest >>= 7
        packed.append(rest)
    return (MARK if states else MARK_WITHOUT_STATES) + base64.urlsafe_b64encode(packed).decode().rstrip("=")


def positions_of(text: str, topic_id: str, partition: int | None, count: int) -> dict[int, EventPosition]:
    """Return the position in each partition of a reader that has seen this id. Raises BadEventId.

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
        packed = base64.urlsafe_b64decode(found[2] + "=" * (-len(found[2]) % 4))
    except binascii.Error as error:
        raise BadEventId(f"the last event id is damaged: {error}") from error
    if packed[:CHECK_BYTES] != _check(topic_id):
        raise BadEventId("the last event id belongs to another topic")
    numbers = _unpack(packed[CHECK_BYTES:])
    if found[1] != MARK:
        pairs = [(shifted, 0) for shifted in numbers]
    elif numbers and len(numbers) == 1 + 2 * numbers[0]:
        pairs = list(zip(numbers[1::2], numbers[2::2], strict=True))
    else:
        raise BadEventId("the last event id is incomplete")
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
