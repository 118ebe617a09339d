"""Valid inputs and their mutations. Batches are encoded here, so that the code under test does not make its input."""

import gzip
import struct
from random import Random

from crc32c import crc32c

NOW_MS = 1_800_000_000_000
Headers = tuple[tuple[str, bytes | None], ...]
Record = tuple[bytes | None, bytes | None, Headers, int]
"""Key, value, headers and timestamp."""


def extreme(rng: Random, bits: int = 64) -> int:
    """Return a signed number of so many bits, near the limit of an integer type or of a varint's length."""
    power = rng.choice([each for each in (0, 6, 7, 8, 13, 15, 16, 20, 31, 32, 62, 63, 64, 69) if each < bits])
    number = rng.choice((1, -1)) * (1 << power) + rng.randint(-2, 2)
    return max(-(1 << bits - 1), min(number, (1 << bits - 1) - 1))


def varint(number: int, size_min: int = 1) -> bytes:
    """Return a zig-zag varint of any number, padded to ``size_min`` bytes."""
    rest, encoded = 2 * number if number >= 0 else -2 * number - 1, bytearray()
    while rest > 0x7F or len(encoded) + 1 < size_min:
        encoded.append(rest & 0x7F | 0x80)
        rest >>= 7
    return bytes([*encoded, rest])


def mutated(rng: Random, data: bytes) -> bytes:
    """Return any message with one to three changes."""
    result = bytearray(data)
    for _ in range(rng.choice((1, 1, 2, 3))):
        at, size = rng.randint(0, len(result)), rng.choice((1, 2, 4, 8))
        match rng.randrange(6):
            case 0:
                result[at : at + 1] = bytes(byte ^ 1 << rng.randrange(8) for byte in result[at : at + 1])
            case 1:
                result[at : at + size] = extreme(rng, 8 * size).to_bytes(size, signed=True)
            case 2:
                result[at : at + 1] = varint(extreme(rng, 70), rng.choice((1, 1, 5, 10, 11)))
            case 3:
                result[at:at] = rng.randbytes(size)
            case 4:
                del result[at : at + size]
            case _:
                del result[at:]
    return bytes(result)


class BytesSubclass(bytes):
    """Compiled code that declares ``bytes`` refuses it."""


def any_buffer(rng: Random, data: bytes) -> bytes | bytearray | memoryview:
    return rng.choice((bytes, bytes, bytearray, memoryview, BytesSubclass))(data)


def records(rng: Random) -> list[Record]:
    """Return single records and runs of records with one layout."""

    def size() -> int | None:
        return rng.randint(8180, 8200) if rng.random() < 0.01 else rng.choice((None, 0, 1, 63, 64, rng.randrange(200)))

    def content(length: int | None) -> bytes | None:
        return None if length is None else rng.randbytes(length)

    result: list[Record] = []
    time_ms = NOW_MS
    for _ in range(rng.choice((1, 1, 2, 5))):
        key, value, step_ms = size(), size(), rng.choice((0, 0, 0, 1, -1, 70, 9_000))
        names = rng.choices(("", "a", "ab", "größe", "n" * 64), k=rng.choice((0, 0, 0, 1, 3)))
        for _ in range(rng.choice((1, 1, 1, 3, 10, 75))):
            time_ms += step_ms
            headers = tuple((name, rng.choice((b"same", content(size())))) for name in names)
            result.append((content(key), content(value), headers, time_ms))
    return result


def _encoded(rng: Random, record: Record, index: int, base_ms: int, fault_rate: float) -> bytes:
    """Encode a record whose numbers may be extreme or over-long. Its length fits, so that a parser reaches them."""

    def number(value: int) -> bytes:
        if rng.random() >= fault_rate:
            return varint(value)
        return varint(extreme(rng, 70)) if rng.random() < 0.6 else varint(value, rng.choice((2, 3, 5, 10, 11)))

    def field(content: bytes | None) -> bytes:
        return number(-1) if content is None else number(len(content)) + content

    key, value, headers, time_ms = record
    body = b"\0" + number(time_ms - base_ms) + number(index) + field(key) + field(value) + number(len(headers))
    body += b"".join(field(name.encode()) + field(content) for name, content in headers)
    return number(len(body)) + body


def batch(rng: Random, is_valid: bool = False) -> bytes:
    """Return a batch with a correct length and CRC. Unless ``is_valid``, most have damaged fields or records."""
    damage = None if is_valid else rng.choice((None, "header", "numbers", "numbers", "bytes"))

    def field(value: int, bits: int) -> int:
        return extreme(rng, bits) if damage == "header" and rng.random() < 0.2 else value

    some, is_compressed = records(rng), rng.random() < 0.1
    times = [record[3] for record in some]
    fault_rate = 0.2 / len(some) if damage == "numbers" else 0
    body = b"".join(_encoded(rng, record, index, times[0], fault_rate) for index, record in enumerate(some))
    if damage == "bytes":
        body = mutated(rng, body)
    producer = rng.choice(((-1, -1, -1), (7, 0, 0)))
    values = int(is_compressed), len(some) - 1, times[0], max(times), *producer, len(some)
    checked = struct.pack(">hiqqqhii", *map(field, values, (16, 32, 64, 64, 64, 16, 32, 32)))
    checked += gzip.compress(body, 1, mtime=0) if is_compressed else body
    return struct.pack(">qiibI", field(0, 64), len(checked) + 9, field(0, 32), 2, crc32c(checked)) + checked
