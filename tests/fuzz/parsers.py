"""The targets that parse what a node receives from a socket."""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any
from zlib import crc32

from ottla.broker.kafka.apis.fetch import decode_fetch, decode_partition
from ottla.broker.kafka.apis.produce import NO_TOPIC, decode_produce
from ottla.broker.kafka.apis.small_commit import decode_commit
from ottla.broker.kafka.codec.frames import RequestFrameReader, read_header
from ottla.protocol import frames
from ottla.protocol.primitives import INT64, Cursor, Malformed, topic_id_of
from ottla.wire.frames import FrameError, FrameReader

from . import messages
from .inputs import any_buffer, extreme
from .messages import TOPIC_IDS, Fields, often_damaged, reads_of

Generate = Callable[[Random], tuple[Any, ...]]


def digest(value: object) -> object:
    """Replace each buffer by its type, size and checksum. The ``repr`` of a memoryview has only its address."""
    if isinstance(value, bytes | bytearray | memoryview):
        return type(value).__name__, len(value), crc32(value)
    return [*map(digest, value)] if isinstance(value, list | tuple) else value


def message_input(encode: Callable[[Random], bytes]) -> Generate:
    return lambda rng: (any_buffer(rng, often_damaged(rng, encode(rng))),)


def body_input(encode: Callable[[Random, int], bytes], oldest: int, newest: int) -> Generate:
    def generate(rng: Random) -> tuple[Any, ...]:
        before, version = rng.randbytes(rng.randrange(20)), rng.randint(oldest, newest)
        return any_buffer(rng, before + often_damaged(rng, encode(rng, version))), len(before), version

    return generate


def header(frame: Any) -> object:
    found = read_header(frame)
    return found.key, found.version, found.correlation_id, found.client_id, found.body_at, found.is_supported


def produce(frame: Any, position: int, version: int) -> object:
    return digest(decode_produce(frame, position, version))


def fetch(frame: Any, position: int, version: int) -> object:
    decoded = decode_fetch(frame, position, version)
    return decoded, [decode_partition(each, version, NO_TOPIC) for _, encoded in decoded.topics for each in encoded]


def commit(frame: Any, position: int, version: int) -> object:
    topics = {name: SimpleNamespace(name=name, partitions=range(1 << 20)) for name in TOPIC_IDS}
    by_id = {topic_id_of(raw): topics[name] for name, raw in TOPIC_IDS.items()}
    image: Any = SimpleNamespace(topics=topics, topic_by_id=by_id.get)
    return digest(decode_commit(image, frame, position, version))


def cursor_input(rng: Random) -> tuple[Any, ...]:
    flexible, size = rng.random() < 0.5, rng.choice((0, 3, 3, extreme(rng, 37)))  # a uvarint has up to 35 bits
    fields = Fields(rng, flexible)
    choices = [
        ("int16", (), rng.randbytes(2)),
        ("int32", (), rng.randbytes(4)),
        ("fields", (INT64,), rng.randbytes(8)),
        ("uvarint", (), messages.uvarint(abs(extreme(rng)))),
        ("counted", (flexible,), fields.length(max(-1, extreme(rng, 32)))),
        ("string", (flexible,), fields.string()),
        ("bytes_", (flexible,), fields.records()),
        ("tags", (flexible,), fields.tags()),
        (rng.choice(("skip", "take", "raw")), (size,), b"abc"[:size]),
    ]
    names, arguments, parts = zip(*rng.choices(choices, k=rng.randint(1, 6)), strict=True)
    return any_buffer(rng, often_damaged(rng, b"".join(parts))), list(zip(names, arguments, strict=True))


def read_fields(data: Any, calls: list[Any]) -> object:
    cursor = Cursor(data)
    return [(digest(getattr(cursor, name)(*arguments)), cursor.position) for name, arguments in calls]


def short_request(message: Any) -> object:
    positions = frames.decode_short_request(message)
    return positions, frames.encode_short_request(positions)


def short_response(message: Any) -> object:
    results = frames.decode_short_response(message)
    sized = [(number, epoch, len(data), end, start) for number, epoch, data, end, start in results]
    return digest(results), frames.encode_short_response(sized)


def requests_input(rng: Random) -> tuple[Any, ...]:
    reads = reads_of(rng, [messages.request_frame(rng) for _ in range(rng.randint(1, 4))])
    return reads, rng.choice((512, 128 << 10)), rng.choice((1_000, 1 << 20)), rng.random() < 0.7


def split_requests(reads: list[bytes], shared_bytes: int, bytes_max: int, shortens_produce: bool) -> object:
    """An error is a part of the result, so that the requests before it are compared too."""
    reader, events = RequestFrameReader(bytearray(shared_bytes), bytes_max), list[object]()
    reader.shortens_produce = shortens_produce
    try:
        for rest in map(memoryview, reads):
            while rest:
                size = min(len(free := reader.buffer()), len(rest))
                free[:size], rest = rest[:size], rest[size:]
                events += digest(reader.received(size)), reader.between_requests, reader.held_bytes
    except Malformed as error:
        events.append(error)
    return events


def websocket_input(rng: Random) -> tuple[Any, ...]:
    masked = rng.random() < 0.5
    reads = reads_of(rng, [messages.websocket_message(rng, masked) for _ in range(rng.randint(1, 4))])
    return reads, masked, rng.choice((1_000, 1 << 20, 1 << 20)), rng.random() < 0.3


def split_messages(reads: list[bytes], masked: bool, bytes_max: int, pauses: bool) -> object:
    def take(opcode: int, payload: object) -> None:
        events.append((int(opcode), digest(payload)))
        if pauses:
            reader.pause()

    events: list[object] = []
    reader = FrameReader(take, scratch := bytearray(128 << 10), masked=masked, message_bytes_max=bytes_max)
    try:
        for data in reads:
            first = data[: len(scratch)]
            scratch[: len(first)] = first
            reader.feed(data[len(first) :] if reader.begins_large(len(first)) else data)
            events += reader.is_idle, reader.waiting_bytes
            while reader.paused:
                reader.resume()
    except FrameError as error:
        events += error, vars(error)
    return events
