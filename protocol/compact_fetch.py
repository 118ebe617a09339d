"""Short forms of the usual messages between a follower and its leader.

    question   | 0x81000000 | number: u32, fetch offset: u64 | ...
    answer     | 0x82000000 + n | n * (number: u32, leader epoch: u32, size: u32, high watermark: u64, log start: u64)
               | batches ... |

A question continues partitions that the follower has named on the same stream. Only their offsets have changed. An
answer has partitions without errors. Both ends number the partitions in the order in which they were first named
(``PartitionNumbers``). All other messages are frames (frames.py). These begin with a smaller number, their length.

Integers are big-endian. Clusters at level 1 do not use these forms.
"""

from collections.abc import Iterable, Sequence
from struct import Struct
from typing import NamedTuple

from ottla.log.model import Offset, TopicIdPartition, new_tuple

from .frames import BadFrame, Buffer, split_batches

SHORT = 0x80
"""The first byte of a short message is at least this."""
_QUESTION, _RESPONSE, _COUNT = 0x81000000, 0x82000000, 0x00FFFFFF
_HEAD = Struct(">I")
_POSITION = Struct(">IQ")
_ONE_POSITION = Struct(">IIQ")
_NEWS = Struct(">IIIQQ")
_ONE_NEWS = Struct(">IIIIQQ")
_ONE_POSITION_BYTES, _ONE_RESPONSE = _ONE_POSITION.size, _RESPONSE + 1
ONE_RESPONSE_HEAD_BYTES = _ONE_NEWS.size

CompactPosition = tuple[int, Offset]
"""A partition's number and the offset from which to fetch."""
CompactResult = tuple[int, int, int, Offset, Offset]
"""A partition's number, leader epoch, size of its batches, high watermark and log start offset."""


class CompactResponse(NamedTuple):
    """An answer's partitions, and the batches of each."""

    news: Sequence[CompactResult]
    batches: Sequence[memoryview]


def encode_question(positions: Sequence[CompactPosition]) -> bytes:
    """Return a question."""
    if len(positions) == 1:
        number, offset = positions[0]
        return _ONE_POSITION.pack(_QUESTION, number, offset)
    return b"".join((_HEAD.pack(_QUESTION), *(_POSITION.pack(*each) for each in positions)))


def decode_question(message: Buffer) -> Iterable[CompactPosition]:
    """Return the positions in a question. Raises BadFrame."""
    size = len(message)
    if size == _ONE_POSITION_BYTES:
        head, number, offset = _ONE_POSITION.unpack(message)
        positions: Iterable[CompactPosition] = ((number, offset),)
    elif size >= _HEAD.size and (size - _HEAD.size) % _POSITION.size == 0:
        (head,) = _HEAD.unpack_from(message)
        positions = list(_POSITION.iter_unpack(memoryview(message)[_HEAD.size :]))
    else:
        raise BadFrame(f"a short question cannot have {size} bytes")
    if head != _QUESTION:
        raise BadFrame(f"a short question begins with {head:#x}")
    return positions


def encode_compact_response(news: Sequence[CompactResult]) -> bytes:
    """Return an answer without its batches, which follow."""
    if len(news) == 1:
        return _ONE_NEWS.pack(_ONE_RESPONSE, *news[0])
    return b"".join((_HEAD.pack(_RESPONSE + len(news)), *(_NEWS.pack(*each) for each in news)))


def encode_one_response(number: int, epoch: int, high_watermark: Offset, log_start: Offset, batches: bytes) -> bytes:
    """Return a whole answer for one partition."""
    return _ONE_NEWS.pack(_ONE_RESPONSE, number, epoch, len(batches), high_watermark, log_start) + batches


def decode_compact_response(message: Buffer) -> CompactResponse:
    """Return an answer. Raises BadFrame."""
    view = memoryview(message)
    if (rest := len(message) - ONE_RESPONSE_HEAD_BYTES) >= 0:
        fields = _ONE_NEWS.unpack_from(message)
        if fields[0] == _ONE_RESPONSE and fields[3] == rest:
            return new_tuple(CompactResponse, ((fields[1:],), (view[ONE_RESPONSE_HEAD_BYTES:],)))
    if len(view) < _HEAD.size:
        raise BadFrame(f"a short answer cannot have {len(view)} bytes")
    (head,) = _HEAD.unpack_from(view)
    start = _HEAD.size + (head & _COUNT) * _NEWS.size
    if head & ~_COUNT != _RESPONSE or start > len(view):
        raise BadFrame(f"a short answer of {len(view)} bytes begins with {head:#x}")
    news = list(_NEWS.iter_unpack(view[_HEAD.size : start]))
    return CompactResponse(news, split_batches(view[start:], [each[2] for each in news]))


class PartitionNumbers:
    """The numbers of the partitions on one stream."""

    def __init__(self) -> None:
        self._numbers: dict[TopicIdPartition, int] = {}
        self._keys: dict[int, TopicIdPartition] = {}
        self._next = 0

    def name(self, key: TopicIdPartition) -> int:
        """Return the partition's number, which is the next one at first. Each end calls this in the stream's order."""
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = self._next
            self._keys[number] = key
            self._next += 1
        return number

    def forget(self, key: TopicIdPartition) -> None:
        """Remove a partition that the follower has told the leader to forget."""
        number = self._numbers.pop(key, None)
        if number is not None:
            del self._keys[number]

    def key_of(self, number: int) -> TopicIdPartition | None:
        """Return the partition with this number, or None."""
        return self._keys.get(number)
