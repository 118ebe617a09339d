"""The frames of a stream between clients and brokers: a typed header, followed by raw record batches.

| length: u32 | header length: u32 | header: msgpack [correlation id, message] | batches ... |

The length counts everything after itself. The header has the sizes of the batches, in order. Batches are never encoded
again.
"""

import struct
from collections.abc import Sequence, Sized
from typing import Any, Generic, NamedTuple, TypeVar

import msgspec

from ottla.log.model import new_tuple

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
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, ValueError):
        return None
    return number if type(number) is int and number > 0 else None


class _FrameDecoder(Generic[FrameT]):
    """Decodes frames of one kind. ``decode`` raises BadFrame unless its argument is exactly one frame."""

    def __init__(self, message_type: object, frame: type[FrameT]) -> None:
        self._decoder = msgspec.msgpack.Decoder(tuple[int, message_type])  # type: ignore[valid-type]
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
        try:
            correlation_id, message = self._decoder.decode(view[_PREFIX_BYTES:end])
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
            number = _correlation_id(view[_PREFIX_BYTES:end])
            raise BadFrame(f"the frame's header is not a valid message: {error}", number) from error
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
