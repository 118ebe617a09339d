"""Bytes in any pieces become the same requests, and memory grows only with the received bytes."""

import struct
from datetime import timedelta

import pytest
from hypothesis import given, settings, strategies as st

from ottla.broker.config import load_settings
from ottla.broker.kafka.apis.produce import decode_produce
from ottla.broker.kafka.codec.frames import GROWN_FROM_BYTES, RequestFrameReader, read_header
from ottla.broker.kafka.codec.oversized_produce import omitted_size
from ottla.broker.kafka.versions import ApiKey
from ottla.protocol.primitives import Malformed

from .kio_bytes import frame_of, inner, on_the_wire, request_class

LIMIT = 64 << 20


def feed(reader: RequestFrameReader, data: bytes, pieces: list[int]) -> list[bytes]:
    frames: list[bytes] = []
    position = 0
    sizes = iter(pieces)
    while position < len(data):
        buffer = reader.buffer()
        size = min(next(sizes, len(data)), len(buffer), len(data) - position)
        buffer[:size] = data[position : position + size]
        frames += (bytes(frame) for frame in reader.received(size))
        position += size
    return frames


@settings(deadline=None)
@given(
    st.lists(st.binary(min_size=10, max_size=400), max_size=12),
    st.lists(st.integers(min_value=1, max_value=300), max_size=40),
)
def test_any_pieces_give_the_same_requests(frames: list[bytes], pieces: list[int]) -> None:
    shared = bytearray(64)  # smaller than most requests
    data = b"".join(struct.pack(">i", len(frame)) + frame for frame in frames)
    reader = RequestFrameReader(shared, LIMIT)
    assert feed(reader, data, pieces) == frames
    assert reader.between_requests
    assert not reader.held_bytes


def test_two_connections_share_a_buffer_and_nothing_else() -> None:
    shared = bytearray(256)
    first, second = RequestFrameReader(shared, LIMIT), RequestFrameReader(shared, LIMIT)
    one, two = b"a" * 300, b"b" * 300
    assert feed(first, struct.pack(">i", 300) + one[:100], []) == []
    assert feed(second, struct.pack(">i", 300) + two, []) == [two]
    assert feed(first, one[100:], []) == [one]


def test_a_request_keeps_its_bytes_while_the_next_is_read() -> None:
    reader = RequestFrameReader(bytearray(64), LIMIT)
    first = [reader.received(_put(reader, struct.pack(">i", 20) + b"1" * 20))][0]
    feed(reader, struct.pack(">i", 20) + b"2" * 20, [])
    assert bytes(first[0]) == b"1" * 20


def _put(reader: RequestFrameReader, data: bytes) -> int:
    reader.buffer()[: len(data)] = data
    return len(data)


def test_who_announces_much_costs_little_until_it_comes() -> None:
    reader = RequestFrameReader(bytearray(1 << 16), LIMIT)
    feed(reader, struct.pack(">i", LIMIT) + b"x", [])
    assert reader.held_bytes == GROWN_FROM_BYTES
    body = b"y" * (3 * GROWN_FROM_BYTES)
    feed(reader, body, [])
    assert reader.held_bytes <= 2 * (len(body) + 1)


def test_announced_request_sizes_leave_capacity_for_connections_that_send_data() -> None:
    settings = load_settings({})
    reader = RequestFrameReader(bytearray(1 << 16), settings.frame_bytes_max)
    feed(reader, struct.pack(">i", settings.frame_bytes_max) + b"x", [])
    assert settings.connections_max * reader.held_bytes <= settings.inflight_bytes_max - 2 * settings.frame_bytes_max


def test_a_large_request_that_comes_slowly_is_whole_in_the_end() -> None:
    body = bytes(range(256)) * (5 * GROWN_FROM_BYTES // 256)
    reader = RequestFrameReader(bytearray(1 << 16), LIMIT)
    assert feed(reader, struct.pack(">i", len(body)) + body, [70_000] * 1_000) == [body]


@pytest.mark.parametrize(
    ("start", "says"),
    [
        (b"GET / HTTP/1.1\r\n", "HTTP"),
        (b"\x16\x03\x01\x02\x00", "TLS"),
        (struct.pack(">i", -1), "-1 bytes"),
        (struct.pack(">i", 0), "0 bytes"),
        (struct.pack(">i", LIMIT + 1), "a request has"),
    ],
)
def test_what_is_no_length_is_refused(start: bytes, says: str) -> None:
    with pytest.raises(Malformed, match=says):
        feed(RequestFrameReader(bytearray(64), LIMIT), start, [])


def oversized(version: int) -> bytes:
    schema = request_class(ApiKey.PRODUCE, version)
    partition = inner(schema, "topic_data", "partition_data")
    partitions = tuple(partition(index=n, records=data) for n, data in enumerate((b"small", bytes(900), None, b"")))
    topics = (inner(schema, "topic_data")(name="t", partition_data=partitions),) * 2
    return frame_of(schema(transactional_id="id", acks=1, timeout=timedelta(1), topic_data=topics))


def shortening() -> RequestFrameReader:
    reader = RequestFrameReader(bytearray(256), 500)
    reader.shortens_produce = True
    return reader


@given(st.sampled_from([3, 12]), st.lists(st.integers(min_value=1, max_value=300), max_size=60))
def test_an_oversized_produce_request_is_read_without_its_large_batches(version: int, pieces: list[int]) -> None:
    reader = shortening()
    frame, after = feed(reader, on_the_wire(oversized(version)) + on_the_wire(b"the next one"), pieces)
    *_, topics = decode_produce(memoryview(frame), read_header(memoryview(frame)).body_at, version)
    found = [records and (omitted_size(records) or records) for _, named in topics for _, records in named]
    assert (found, after) == ([b"small", 900, None, b""] * 2, b"the next one")
    assert (reader.between_requests, reader.held_bytes) == (True, 0)


@pytest.mark.parametrize("frame", [oversized(9)[:-1], oversized(9) + b"x", b"\0\1" + oversized(9)[2:]])
def test_other_oversized_requests_are_malformed(frame: bytes) -> None:
    with pytest.raises(Malformed, match=r"frame\.bytes\.max is 500"):
        feed(shortening(), on_the_wire(frame), [])
