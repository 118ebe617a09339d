"""Valid and damaged messages of Kafka's protocol, of replication and of WebSocket, encoded without Ottla's code."""

import struct
from collections.abc import Callable
from itertools import cycle
from random import Random

from .inputs import extreme, mutated

TOPIC_IDS = {"orders": bytes(range(16)), "t" * 130: b"\xff" * 16}


def often_damaged(rng: Random, data: bytes) -> bytes:
    return mutated(rng, data) if rng.random() < 0.5 else data


def size_near(rng: Random, *limits: int) -> int:
    """Return a small size, or one within two words of a limit."""
    return rng.randrange(40) if rng.random() < 0.6 else rng.choice(limits) + rng.randint(-16, 16)


def numbers(rng: Random, codes: str) -> bytes:
    """Return small or extreme numbers, one for each of these signed ``struct`` codes."""
    values = [extreme(rng, 8 * struct.calcsize(code)) if rng.random() < 0.2 else rng.randrange(3) for code in codes]
    return struct.pack(">" + codes, *values)


def uvarint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + uvarint(number >> 7)


class Fields:
    """Encodes random fields of a Kafka request."""

    def __init__(self, rng: Random, flexible: bool) -> None:
        self._rng, self._flexible = rng, flexible

    def length(self, number: int, size: int = 4) -> bytes:
        return uvarint(number + 1) if self._flexible else number.to_bytes(size, signed=True)

    def string(self) -> bytes:
        text = self._rng.choice(("", "a", "größe", "n" * 126, "n" * 127, "ö" * 200, "n" * 256)).encode()
        return self.length(-1, 2) if self._rng.random() < 0.1 else self.length(len(text), 2) + text

    def topic(self, by_id: bool = False) -> bytes:
        name = self._rng.choice(list(TOPIC_IDS))
        return TOPIC_IDS[name] if by_id else self.length(len(name), 2) + name.encode()

    def records(self) -> bytes:
        size = size_near(self._rng, 127, 127, 16_383) - 1
        return self.length(size) + self._rng.randbytes(max(size, 0))

    def tags(self) -> bytes:
        if not self._flexible:
            return b""
        return b"\x02\x00\x01x\x81\x01\x00" if self._rng.random() < 0.1 else b"\0"

    def array(self, element: Callable[[], bytes]) -> bytes:
        count = self._rng.choice((-1, 0)) if self._rng.random() < 0.1 else self._rng.randint(1, 3)
        return self.length(count) + b"".join(element() + self.tags() for _ in range(count))


def request_header(rng: Random) -> bytes:
    start = struct.pack(">hhi", rng.choice((0, 1, 8, 18, rng.randrange(99))), rng.randrange(15), extreme(rng, 32))
    return start + Fields(rng, False).string() + Fields(rng, True).tags()


def produce_body(rng: Random, version: int) -> bytes:
    fields = Fields(rng, version >= 9)
    topics = fields.array(lambda: fields.topic() + fields.array(lambda: numbers(rng, "i") + fields.records()))
    return fields.string() * (version >= 3) + numbers(rng, "hi") + topics + fields.tags()


def fetch_body(rng: Random, version: int) -> bytes:
    fields, by_id = Fields(rng, version >= 12), version >= 13
    codes = "iiqiqi" if version >= 12 else "iiqqi" if version >= 9 else "iqqi" if version >= 5 else "iqi"

    def partitions() -> bytes:
        if rng.random() < 0.95:
            return fields.array(lambda: numbers(rng, codes))
        count = rng.choice((250, 251, 500))  # they are decoded in turns
        return fields.length(count) + (numbers(rng, codes) + fields.tags()) * count

    body = numbers(rng, "i" * (version < 15) + "iiib" + "ii" * (version >= 7))
    body += fields.array(lambda: fields.topic(by_id) + partitions())
    if version >= 7:
        body += fields.array(lambda: fields.topic(by_id) + fields.length(2) + numbers(rng, "ii"))
    return body + fields.string() * (version >= 11) + fields.tags()


def commit_body(rng: Random, version: int) -> bytes:
    fields, by_id = Fields(rng, version >= 8), version >= 10
    member = fields.string() + numbers(rng, "i") + fields.string() + fields.string() * (version >= 7)
    topics = fields.array(lambda: fields.topic(by_id) + fields.array(lambda: numbers(rng, "iqi") + fields.string()))
    return member + topics + fields.tags()


def request_frame(rng: Random) -> bytes:
    if rng.random() < 0.5:
        version = rng.randint(3, 12)
        body = struct.pack(">hhih", 0, version, 1, -1) + b"\0" * (version >= 9) + produce_body(rng, version)
    else:
        body = rng.randbytes(9 + size_near(rng, 1_000, 16 << 10, 64 << 10))
    return len(body).to_bytes(4) + body


def short_request(rng: Random) -> bytes:
    return b"\x81\0\0\0" + numbers(rng, "iq" * rng.randrange(4))


def short_response(rng: Random) -> bytes:
    sizes = [size_near(rng, 100, 100, (32 << 10) - 32) for _ in range(rng.randrange(4))]
    results = b"".join(numbers(rng, "ii") + size.to_bytes(4) + numbers(rng, "qq") for size in sizes)
    return b"\x82" + len(sizes).to_bytes(3) + results + rng.randbytes(sum(sizes))


def websocket_message(rng: Random, masked: bool) -> bytes:
    """Return a message in one frame, or in fragments with a ping between them."""
    message = b""
    for first in rng.choice(((0x82,), (0x82,), (0x81,), (0x02, 0x89, 0x00, 0x80))):
        size = size_near(rng, 110) if first == 0x89 else size_near(rng, 126, 126, 1_000, 16 << 10, 64 << 10)
        code, width = (size, 0) if size < 126 else (126, 2) if size < 1 << 16 else (127, 8)
        message += bytes([first, code | masked << 7]) + (size.to_bytes(width) if width else b"")
        message += rng.randbytes(4 * masked + size)  # any bytes are a key and a masked payload
    return message


def reads_of(rng: Random, messages: list[bytes]) -> list[bytes]:
    """Return a stream as a socket might: message by message, or split anywhere. A header may be damaged."""
    at = rng.randrange(len(messages))
    messages[at] = often_damaged(rng, messages[at][:24]) + messages[at][24:]
    if rng.random() < 0.3:
        return messages
    data, reads = b"".join(messages), []
    sizes = cycle([*rng.choices((1, 2, 3, 5, 11, 130), k=rng.randrange(6)), rng.randint(1, len(data) + 1)])
    while data:
        reads.append(data[: (size := next(sizes))])
        data = data[size:]
    return reads
