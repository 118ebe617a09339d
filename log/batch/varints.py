"""Zig-zag variable-length integers, as in Kafka's records (ByteUtils.writeVarlong).

A signed number n becomes 2n or -2n-1. Each byte then has seven bits, least significant first; the high bit is set on
all bytes but the last. Ten bytes hold 70 bits, so compiled callers bound a number before it becomes a C integer.
"""

from ..errors import CorruptBatch

TABLE_SIZE = 8192
MAX_BYTES = 10


def _encode(number: int) -> bytes:
    rest = (number << 1) ^ (number >> 63)
    out = bytearray()
    while rest > 0x7F:
        out.append(rest & 0x7F | 0x80)
        rest >>= 7
    out.append(rest)
    return bytes(out)


VARINTS = (
    *(bytes((number << 1,)) for number in range(64)),
    *((number >> 6 << 8 | number << 1 & 0x7F | 0x80).to_bytes(2, "little") for number in range(64, TABLE_SIZE)),
)
"""Encoded small numbers.

Nearly every length and delta of a record is small, and a look-up takes a tenth of the time.
"""


def encode_varint(number: int) -> bytes:
    """Return ``number`` (-2^63 to 2^63-1) encoded in 1 to 10 bytes."""
    return VARINTS[number] if 0 <= number < TABLE_SIZE else _encode(number)


def decode_varint(data: bytes, position: int) -> tuple[int, int]:
    """Return the number at ``position`` and the position after it.

    Raises CorruptBatch if it has more than 10 bytes, and IndexError if ``data`` ends inside it.
    """
    result = shift = 0
    for cursor in range(position, position + MAX_BYTES):
        byte = data[cursor]
        result |= (byte & 0x7F) << shift
        if byte < 0x80:
            return (result >> 1) ^ -(result & 1), cursor + 1
        shift += 7
    raise CorruptBatch("a variable-length integer has more than 10 bytes")
