"""Any bytes are a request or end the connection. They never cause a crash, a hang, or unlimited use of memory.

``python -m tests.broker.kafka.test_fuzz 1000000`` runs for longer, from another seed.
"""

import contextlib
import random
import resource
import struct
import sys
import time

import pytest

from ottla.broker.kafka.apis.fetch import decode_fetch
from ottla.broker.kafka.apis.produce import decode_produce
from ottla.broker.kafka.codec.frames import RequestFrameReader, read_header
from ottla.broker.kafka.codec.messages import decode
from ottla.broker.kafka.versions import ApiKey
from ottla.client.testing import cluster
from ottla.protocol.primitives import Malformed
from tests.helpers.examples import examples

from .damaged_frames import spoilt
from .examples import example
from .kio_bytes import every_version, frame_of, on_the_wire, request_class
from .node import Raw

pytestmark = pytest.mark.slow

INPUTS = examples(100_000, quick=25_000)
MEMORY_MAX = 256 << 20


def corpus(rng: random.Random) -> list[bytes]:
    """Return whole requests of every kind."""
    return [frame_of(example(request_class(*each), rng)) for each in every_version() for _ in range(3)]


def swallow(frame: bytes) -> None:
    """Read a frame as a connection does before a handler gets it."""
    view = memoryview(frame)
    try:
        header = read_header(view)
        if header.key is ApiKey.PRODUCE:
            decode_produce(view, header.body_at, header.version)
        elif header.key is ApiKey.FETCH:
            decode_fetch(view, header.body_at, header.version)
        elif header.is_supported:
            decode(header.key, header.version, view[header.body_at :])
    except Malformed:
        pass


def fuzz(count: int, seed: int) -> None:
    rng = random.Random(seed)
    whole = corpus(rng)
    for number in range(count):
        if number % 10:
            swallow(spoilt(rng.choice(whole), rng))
        else:
            key, version = rng.choice(every_version())
            swallow(struct.pack(">hhi", key, version, 1) + rng.randbytes(rng.randrange(200)))


def test_any_inputs_are_requests_or_malformed(seed: int) -> None:
    before = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    fuzz(INPUTS, seed + 7)
    assert (resource.getrusage(resource.RUSAGE_SELF).ru_maxrss - before) * 1024 < MEMORY_MAX


def test_streams_of_anything_are_cut_into_requests_or_malformed(seed: int) -> None:
    rng = random.Random(seed + 3)
    shared = bytearray(1 << 12)
    for _ in range(2_000):
        reader = RequestFrameReader(shared, 1 << 20)
        data = b"".join(
            on_the_wire(rng.randbytes(rng.randrange(10, 300))) if rng.random() < 0.9 else rng.randbytes(7)
            for _ in range(5)
        )
        try:
            while data:
                buffer = reader.buffer()
                size = min(len(buffer), len(data), rng.randrange(1, 200))
                buffer[:size] = data[:size]
                reader.received(size)
                data = data[size:]
        except Malformed:
            continue


def test_a_node_lives_through_it_and_serves_on(seed: int, caplog: pytest.LogCaptureFixture) -> None:
    rng = random.Random(seed + 11)
    whole = [frame for frame in corpus(rng) if struct.unpack_from(">h", frame)[0] != ApiKey.JOIN_GROUP]
    with cluster(kafka=True, offsets_topic_num_partitions=1) as running:
        for _ in range(400):
            with Raw(running.kafka_servers[0]) as connection, contextlib.suppress(ConnectionError):
                for _ in range(rng.choice((1, 3))):
                    connection.send(spoilt(rng.choice(whole), rng))
        with Raw(running.kafka_servers[0]) as connection:
            response = connection.ask(request_class(ApiKey.METADATA, 4)(topics=(), allow_auto_topic_creation=False))
            assert [broker.node_id for broker in response.brokers] == [1]
    assert not [record for record in caplog.records if "request.failed" in record.getMessage()]


@pytest.mark.parametrize("key", [ApiKey.METADATA, ApiKey.FETCH, ApiKey.PRODUCE, ApiKey.OFFSET_COMMIT])
def test_many_elements_are_refused_before_they_take_long(key: ApiKey) -> None:
    """A million topics of one byte each would take seconds of the node's time, and no program needs them."""
    flexible = {ApiKey.METADATA: 12, ApiKey.FETCH: 12, ApiKey.PRODUCE: 11, ApiKey.OFFSET_COMMIT: 9}[key]
    before = {
        ApiKey.METADATA: b"",
        ApiKey.FETCH: bytes(25),
        ApiKey.PRODUCE: bytes(7),
        ApiKey.OFFSET_COMMIT: b"\x01" * 7,
    }
    body = before[key] + b"\xc1\x84\x3d" + bytes(1_000_000)
    read = {
        ApiKey.PRODUCE: lambda frame: decode_produce(frame, 0, flexible),
        ApiKey.FETCH: lambda frame: decode_fetch(frame, 0, flexible),
    }.get(key, lambda frame: decode(key, flexible, frame))
    with pytest.raises(Malformed, match="elements"):
        read(memoryview(body))


if __name__ == "__main__":
    started = time.monotonic()
    count = int(sys.argv[1])
    fuzz(count, seed=time.time_ns())
    print(f"{count} inputs in {time.monotonic() - started:.1f} s")
