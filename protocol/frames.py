"""The frames that clients and followers exchange with brokers: a typed header, followed by raw record batches.

| length: u32 | header length: u32 | header: msgpack [correlation id, message] | batches ... |

The length counts everything after itself. The header has the sizes of the batches, in order. Batches are never encoded
again. The most frequent replica fetches also have a short binary encoding, which is at the end of this module.
"""

import re
import struct
from collections.abc import Sequence, Sized
from struct import Struct
from typing import Any, Generic, NamedTuple, TypeVar, get_args

import msgspec

from ottla.log.model import Offset, TopicIdPartition, new_tuple

from .keys import AppendIfRequest
from .mirrors import MirrorAppendRequest
from .requests import Request, Response

PREFIX = struct.Struct(">II")
_PREFIX_BYTES = PREFIX.size
MAX_FRAME_BYTES = 32 << 20
"""Limit of a request, unless the node has another ``frame.bytes.max``."""
RESPONSE_FRAME_BYTES_MAX = 136 << 20
"""Limit of a response: the largest batch that a node stores with any ``frame.bytes.max``, and other partitions."""

Buffer = bytes | bytearray | memoryview
JOINED_BYTES_MAX = 8 << 10
"""Up to this size of its batches, a frame is sent faster as one copy than in parts."""
FrameT = TypeVar("FrameT", "RequestFrame", "ResponseFrame")
PartT = TypeVar("PartT", bound=Sized)


STREAM_PATH = "/v1/stream"
"""The path of the SDK's WebSocket."""


class BadFrame(ValueError):
    """The other side sent bytes that are not a valid frame.

    ``correlation_id`` is that of the invalid message, if it is readable. Without it the stream cannot continue.
    """

    def __init__(self, text: str, correlation_id: int | None = None) -> None:
        super().__init__(text)
        self.correlation_id = correlation_id


class RequestFrame(NamedTuple):
    """A received request. ``body`` has the record batches."""

    correlation_id: int
    message: Request
    body: memoryview


class ResponseFrame(NamedTuple):
    """A received response. ``body`` has the record batches."""

    correlation_id: int
    message: Response
    body: memoryview


_encoder = msgspec.msgpack.Encoder()


def frame_parts(correlation_id: int, message: Request | Response, batches: Sequence[PartT] = ()) -> list[PartT | bytes]:
    """Return one frame as a list of parts, so that the batches are not copied."""
    header = _encoder.encode((correlation_id, message))
    length = PREFIX.size - 4 + len(header) + sum(map(len, batches))
    return [PREFIX.pack(length, len(header)) + header, *batches]


def encode_frame(correlation_id: int, message: Request | Response, batches: Sequence[Buffer] = ()) -> bytes:
    """Return one frame as bytes. The batches are copied."""
    header, body = _encoder.encode((correlation_id, message)), b"".join(batches)
    size = len(header)
    return b"".join((PREFIX.pack(4 + size + len(body), size), header, body))


def _correlation_id(header: Buffer) -> int | None:
    """Return the correlation id of a header whose message is invalid, or None."""
    try:
        number, *_ = msgspec.msgpack.decode(header, type=list[Any])
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError:
        return None
    return number if type(number) is int and number > 0 else None


def _invalid_field(header: Buffer, message_type: object, problem: str) -> str:
    """Name the field that a msgspec error gives only by index. Returns a suffix for its message, or "" if unknown."""
    if (position := re.search(r" - at `\$\[1\]\[(\d+)\]", problem)) is None:
        return ""
    try:
        _, (tag, *_) = msgspec.msgpack.decode(header, type=tuple[int, list[msgspec.Raw]])
        name = msgspec.msgpack.decode(tag, type=str)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError:
        return ""
    fields = next((each.__struct_fields__ for each in get_args(message_type) if each.__struct_config__.tag == name), ())
    index = int(position[1]) - 1  # the tag comes first
    return f" (the field {fields[index]} of {name})" if 0 <= index < len(fields) else ""


class _FrameDecoder(Generic[FrameT]):
    """Decodes frames of one kind. ``decode`` raises BadFrame unless its argument is exactly one frame."""

    def __init__(self, message_type: object, frame: type[FrameT]) -> None:
        self._message_type = message_type
        self._decoder: msgspec.msgpack.Decoder[Any] | None = None  # it takes milliseconds, and a client needs only one
        self._frame: type[FrameT] = frame

    def decode(self, frame: Buffer) -> FrameT:
        size = len(frame)
        if size < _PREFIX_BYTES:
            raise BadFrame(f"a frame of {size} bytes is shorter than its prefix of {_PREFIX_BYTES}")
        length, header_length = PREFIX.unpack_from(frame)
        if length != size - 4:
            raise BadFrame(f"the frame says that {length} bytes follow its length, but {size - 4} do")
        end = _PREFIX_BYTES + header_length
        if end > size:
            raise BadFrame(f"a header of {header_length} bytes does not fit into a frame of {size}")
        view = memoryview(frame)
        if self._decoder is None:
            self._decoder = msgspec.msgpack.Decoder(tuple[int, self._message_type])  # type: ignore[name-defined]
        try:
            correlation_id, message = self._decoder.decode(view[_PREFIX_BYTES:end])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            number = _correlation_id(view[_PREFIX_BYTES:end])
            field = _invalid_field(view[_PREFIX_BYTES:end], self._message_type, str(error))
            raise BadFrame(f"the frame's header is not a valid message: {error}{field}", number) from error
        return new_tuple(self._frame, (correlation_id, message, view[end:]))


decode_request = _FrameDecoder(Request, RequestFrame).decode
"""Decode exactly one request. Raises BadFrame for anything else."""
decode_response = _FrameDecoder(Response, ResponseFrame).decode
"""Decode exactly one response. Raises BadFrame for anything else."""


def split_batches(body: memoryview, sizes: Sequence[int]) -> list[memoryview]:
    """Split the bytes after the header into parts of the given sizes. Raises BadFrame unless they fit exactly."""
    parts: list[memoryview] = []
    start = 0
    for size in sizes:
        if size < 0 or start + size > len(body):
            raise BadFrame(f"a part of {size} bytes does not fit into the {len(body) - start} bytes left")
        parts.append(body[start : start + size])
        start += size
    if start != len(body):
        raise BadFrame(f"{len(body) - start} bytes belong to no part")
    return parts


def request_batches(request: Request, body: memoryview) -> list[memoryview]:
    """Split the body of a request other than Produce into batches by partition. Raises BadFrame on a size mismatch."""
    if isinstance(request, MirrorAppendRequest | AppendIfRequest):
        return split_batches(body, [each.size for each in request.partitions])
    return split_batches(body, ())


# --- short fetch ------------------------------------------------------------------------------------------------------
# Short encodings of the most frequent messages between a follower and its leader.
#
#     request    | 0x81000000 | number: u32, fetch offset: i64 | ...
#     response   | 0x82000000 + n | n * (number: u32, leader epoch: u32, size: u32, high watermark: i64, log start: i64)
#                | batches ... |
#     synced     | 0x86000000 | number: u32, durable end offset: i64 | ...
#
# A request continues partitions that the follower has named on the same stream, as in an incremental fetch session
# (KIP-227). Only their offsets have changed. A response has partitions without errors. Both ends number the partitions
# in the order in which they were first named (``PartitionNumbers``). All other messages are frames, which begin with a
# smaller number, their length.
#
# A fetch offset acknowledges the records below it, unless its number has the bit UNSYNCED. The follower then
# acknowledges them with a later message "synced", which gets no response. Integers are big-endian.

SHORT = 0x80
"""The first byte of a short message is at least this."""
SYNCED, UNSYNCED = 0x86, 1 << 31
_REQUEST, _SYNCED = b"\x81\x00\x00\x00", b"\x86\x00\x00\x00"
_RESPONSE, _COUNT = 0x82000000, 0x00FFFFFF
_HEAD = Struct(">I")
_POSITION = Struct(">Iq")
_RESULT = Struct(">IIIqq")
_HEAD_BYTES, _POSITION_BYTES, _RESULT_BYTES = _HEAD.size, _POSITION.size, _RESULT.size
_SLICED_BYTES_MAX = 32 << 10
"""The batches of a larger response are not copied."""

ShortPosition = tuple[int, Offset]
"""A partition's number and the offset from which to fetch."""
ShortResult = tuple[int, int, int, Offset, Offset]
"""A partition's number, leader epoch, size of its batches, high watermark and log start offset."""


ShortResponse = list[tuple[int, int, Buffer, Offset, Offset]]
"""The results of a decoded response. Each has its batches in place of their size."""


def encode_short_request(positions: list[ShortPosition], is_fetch: bool = True) -> bytes:
    """Return a replica fetch request in the short binary encoding, or else a message "synced"."""
    parts = [_REQUEST if is_fetch else _SYNCED]
    for number, offset in positions:
        parts.append(_POSITION.pack(number, offset))
    return b"".join(parts)


def decode_short_request(message: Buffer) -> list[ShortPosition]:
    """Decode a short replica fetch request, or a message "synced", into (number, offset) pairs. Raises BadFrame."""
    size = len(message)
    if size % _POSITION_BYTES != _HEAD_BYTES or message[:_HEAD_BYTES] not in (_REQUEST, _SYNCED):
        raise BadFrame(f"a short request of {size} bytes begins with {bytes(message[:4])!r}")
    positions: list[Any] = []
    for at in range(_HEAD_BYTES, size, _POSITION_BYTES):
        positions.append(_POSITION.unpack_from(message, at))
    return positions


def encode_short_response(results: list[ShortResult]) -> bytes:
    """Return the header of a replica fetch response in the short binary encoding. The caller appends the batches."""
    parts = [_HEAD.pack(_RESPONSE + len(results))]
    for number, epoch, size, high_watermark, log_start in results:
        parts.append(_RESULT.pack(number, epoch, size, high_watermark, log_start))
    return b"".join(parts)


def decode_short_response(message: Buffer) -> ShortResponse:
    """Decode a replica fetch response from the short binary encoding. Raises BadFrame."""
    total = len(message)
    head = _HEAD.unpack_from(message, 0)[0] if total >= _HEAD_BYTES else 0
    start = results_end = _HEAD_BYTES + (head & _COUNT) * _RESULT_BYTES
    if head & ~_COUNT != _RESPONSE or start > total:
        raise BadFrame(f"a short response of {total} bytes begins with {head:#x}")
    data = message if total <= _SLICED_BYTES_MAX else memoryview(message)
    results: ShortResponse = []
    for at in range(_HEAD_BYTES, results_end, _RESULT_BYTES):
        number, epoch, size, high_watermark, log_start = _RESULT.unpack_from(message, at)
        results.append((number, epoch, data[start : start + size] if size else b"", high_watermark, log_start))
        start += size
    if start != total:
        raise BadFrame(f"a short response announces {start} bytes, but has {total}")
    return results


class PartitionNumbers:
    """Numbers the partitions of one follower's connection, for the short binary encoding of replica fetches."""

    def __init__(self) -> None:
        self._numbers: dict[TopicIdPartition, int] = {}
        self._next = 0

    def name(self, key: TopicIdPartition) -> int:
        """Return a partition's number on this connection. Both ends must add new partitions in the same order."""
        number = self._numbers.get(key)
        if number is None:
            number = self._numbers[key] = self._next
            self._next += 1
        return number

    def forget(self, key: TopicIdPartition) -> int | None:
        """Remove a partition that the follower has removed from its fetch session. Returns its number, if any."""
        return self._numbers.pop(key, None)

    def get(self, key: TopicIdPartition) -> int:
        return self._numbers.get(key, -1)
