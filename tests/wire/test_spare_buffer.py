"""A buffer is used again only if nothing refers to it, and no message gets bytes of an earlier one."""

import random
import struct
from itertools import pairwise

import pytest

from ottla.broker.kafka.codec.frames import GROWN_FROM_BYTES, RequestFrameReader
from ottla.wire.frames import SPARE_BYTES_MAX, SPARE_BYTES_MIN, Opcode, SpareBuffer

from .fake_transport import give
from .reference_frames import encode
from .server_end import End

SIZE = 1 << 20


def offered(size: int = SIZE) -> SpareBuffer:
    spare = SpareBuffer()
    spare.offer(bytearray(b"o" * size))
    return spare


@pytest.mark.parametrize("size", [SIZE // 2 + 1, SIZE, SIZE + 100_000])
def test_a_buffer_of_a_similar_size_is_used_once(size: int) -> None:
    spare = offered()
    taken = spare.take(size)
    assert (len(taken), taken[:1]) == (size, b"o")
    assert spare.take(size) is None


@pytest.mark.parametrize(
    ("had", "size"), [(SIZE, 2 * SIZE), (SIZE, SIZE // 2), (SPARE_BYTES_MIN - 1,) * 2, (SPARE_BYTES_MAX + 1,) * 2]
)
def test_other_sizes_get_no_buffer(had: int, size: int) -> None:
    assert offered(had).take(size) is None


def test_a_view_of_a_part_keeps_the_buffer_from_being_used() -> None:
    spare, buffer = SpareBuffer(), bytearray(SIZE)
    spare.offer(buffer)
    part = memoryview(buffer).toreadonly()[5:9]
    del buffer
    assert spare.take(SIZE) is None
    del part
    assert spare.take(SIZE) is not None


def messages(rng: random.Random) -> list[bytes]:
    return [rng.randbytes(rng.choice([20, 70_000, 290_000, 300_000, 310_000])) for _ in range(60)]


@pytest.mark.parametrize("client", [False, True])
async def test_streams_leave_kept_messages_alone(client: bool) -> None:
    rng, end, kept, buffers = random.Random(1), End(client=client), [], []

    def take(message: bytes) -> None:
        kept.append(memoryview(message) if rng.random() < 0.3 else bytes(memoryview(message)))
        buffers.append(id(message) if len(message) > SPARE_BYTES_MIN else None)

    end.stream.deliver(take)
    sent = messages(rng)
    for message in sent:
        data = encode(Opcode.BINARY, message, None if client else b"\1\2\3\4")
        cut = rng.choice([1, 9, 10, 11, 5_000, len(data) - 1, len(data)])
        give(end.stream, data[:cut])
        give(end.stream, data[cut:])
    assert kept == sent
    assert any(first is not None and first == second for first, second in pairwise(buffers))


def test_a_client_that_only_announces_a_request_gets_no_spare_buffer() -> None:
    reader = RequestFrameReader(bytearray(1 << 16), SIZE, offered())
    reader.buffer()[:4] = struct.pack(">i", SIZE)
    reader.received(4)
    assert reader.held_bytes == GROWN_FROM_BYTES


def test_kafka_connections_leave_kept_requests_alone() -> None:
    rng, shared, spare = random.Random(2), bytearray(1 << 16), SpareBuffer()
    readers = [RequestFrameReader(shared, SIZE, spare) for _ in range(2)]
    sent = [messages(rng) for _ in readers]
    left = [memoryview(b"".join(struct.pack(">i", len(each)) + each for each in some)) for some in sent]
    kept: list[list[bytes | memoryview]] = [[], []]
    while any(left):
        number = rng.randrange(2)
        size = min(len(readers[number].buffer()), len(left[number]), 100_000)
        readers[number].buffer()[:size] = left[number][:size]
        left[number] = left[number][size:]
        kept[number] += [each if rng.random() < 0.3 else bytes(each) for each in readers[number].received(size)]
    assert kept == sent
