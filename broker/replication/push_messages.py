"""The messages with which a leader pushes a backlog on a replica stream (push_sender.py), and their reassembly.

    piece    | 0x83, is first: u8 | bytes ... |
    push     | 0x84, has pieces: u8 | n: u16 | n * offset: i64 | a short response with n results (protocol/frames.py) |
    receipt  | 0x85, confirms: u8 | senders: u16 | pause in ms: u16 | allowance: u32 |

Each offset is where the follower's log must end for the batches of that result. The batches of a push either are in
it, or have come before it in pieces. A first piece discards earlier ones, and an empty piece only asks for a receipt.
The follower confirms each piece and each push with a receipt, in order. Integers are big-endian.
"""

import math
import struct
from typing import NamedTuple

from ottla.log.model import Buffer, Offset
from ottla.protocol.frames import (
    BadFrame,
    ShortResponse,
    ShortResult,
    decode_short_response,
    encode_short_response,
)

PIECE, PUSH, RECEIPT = 0x83, 0x84, 0x85
FIRST_PIECE, NEXT_PIECE = bytes((PIECE, True)), bytes((PIECE, False))
NO_PARTITION = 0xFFFFFFFF
"""The number in a result whose batches the follower must skip."""
_PUSH = struct.Struct(">B?H")
_RECEIPT = struct.Struct(">B?HHI")
_U16_MAX = 0xFFFF
UNLIMITED = 0xFFFFFFFF


class Push(NamedTuple):
    """A decoded push. A piece is decoded as a push without results."""

    offsets: tuple[Offset, ...]
    results: ShortResponse


class Receipt(NamedTuple):
    """A follower's confirmation of a piece or push."""

    senders: int  # the leaders that share the follower's link at present
    pause_s: float = 0.0  # until the follower's throttle permits more
    allowance: int = UNLIMITED  # the bytes that it permits now
    confirms: bool = True  # False: the follower only shows that it is alive, while it waits for its disk


def encode_push(offsets: list[Offset], results: list[ShortResult], *, has_pieces: bool) -> bytes:
    """Return the header of a push. Without pieces, the caller appends the batches."""
    head = _PUSH.pack(PUSH, has_pieces, len(offsets))
    return head + struct.pack(f">{len(offsets)}q", *offsets) + encode_short_response(results)


def encode_receipt(receipt: Receipt) -> bytes:
    """Encode a receipt. Values that are too large for their fields are capped."""
    pause_ms = min(math.ceil(receipt.pause_s * 1000), _U16_MAX)
    return _RECEIPT.pack(
        RECEIPT, receipt.confirms, min(receipt.senders, _U16_MAX), pause_ms, min(receipt.allowance, UNLIMITED)
    )


def decode_receipt(message: Buffer) -> Receipt:
    """Raises BadFrame."""
    if len(message) != _RECEIPT.size:
        raise BadFrame(f"a receipt has {_RECEIPT.size} bytes, not {len(message)}")
    _, confirms, senders, pause_ms, allowance = _RECEIPT.unpack(message)
    return Receipt(max(1, senders), pause_ms / 1000, allowance, confirms)


class PushDecoder:
    """Decodes the pieces and pushes of one stream. The pieces of one push may have up to ``bytes_max``."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._pieces: list[memoryview] = []
        self._size = 0

    def decode(self, message: Buffer) -> Push:
        """Raises BadFrame."""
        view = memoryview(message)
        if view[0] == PIECE:
            self._add(view)
            return Push((), [])
        try:
            kind, has_pieces, count = _PUSH.unpack_from(view)
            offsets = struct.unpack_from(f">{count}q", view, _PUSH.size)
        except struct.error as error:
            raise BadFrame(f"a push of {len(view)} bytes is cut short") from error
        response: Buffer = view[_PUSH.size + 8 * count :]
        if has_pieces:
            response, self._pieces, self._size = b"".join((response, *self._pieces)), [], 0
        results = decode_short_response(response)
        if kind != PUSH or len(results) != count:
            raise BadFrame(f"a message of type {kind:#x} has {count} offsets and {len(results)} results")
        return Push(offsets, results)

    def _add(self, message: memoryview) -> None:
        if message[: len(FIRST_PIECE)] == FIRST_PIECE:
            self._pieces, self._size = [], 0
        if piece := message[len(FIRST_PIECE) :]:
            self._pieces.append(piece)
            self._size += len(piece)
        if self._size > self._bytes_max:
            raise BadFrame(f"the pieces of a push have more than {self._bytes_max} bytes")
