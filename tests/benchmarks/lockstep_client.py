"""A blocking Kafka client for ``bench_lockstep``. The caller decides when each request is sent and its response read.

It never retries a Produce or Fetch, because that would change the work. These two and OffsetCommit are packed with
``struct``: with kio, the client would be so much slower than a node that each request would find the node idle.
"""

import hashlib
import hmac
import secrets
import socket
import ssl
import struct
import time
from base64 import b64decode, b64encode
from collections import Counter, deque
from collections.abc import Collection
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cache
from random import Random
from typing import Any

from crc32c import crc32c

from ottla.broker.kafka.versions import ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from tests.broker.kafka.kio_bytes import frame_of, inner, on_the_wire, read_response, request_class, split_header

TIMEOUT_S = 60
CLIENT_ID = "load"
NO_TAGS = NULL = b"\0"
EMPTY = b"\1"
NO_PRODUCER = NO_SESSION = -1

REQUEST_HEADER = struct.Struct(">ihhih4sx")  # length, key, version, correlation id, client id, no tags
BATCH_PREFIX = struct.Struct(">qiibI")  # base offset, length, leader epoch, magic, CRC of the rest
BATCH_FIELDS = struct.Struct(">hiqqqhii")  # codec, last offset delta, two times, producer, epoch, sequence, count
PRODUCED = struct.Struct(">ihq19x")  # partition, error, base offset

pbkdf2 = cache(hashlib.pbkdf2_hmac)  # hundreds of connections log in with one salt


def uvarint(number: int) -> bytes:
    return bytes([number]) if number < 0x80 else bytes([number & 0x7F | 0x80]) + uvarint(number >> 7)


def compact(data: bytes) -> bytes:
    return uvarint(len(data) + 1) + data


def array(elements: list[bytes]) -> bytes:
    """Return a compact array of structures without tagged fields."""
    return uvarint(len(elements) + 1) + NO_TAGS.join([*elements, b""])


class Reader:
    """A position in a response."""

    def __init__(self, data: bytes) -> None:
        self._data, self._at = memoryview(data), 5  # after the correlation id and the header's tags

    def take(self, size: int) -> memoryview:
        self._at += size
        return self._data[self._at - size : self._at]

    def unpack(self, layout: str) -> tuple[Any, ...]:
        return struct.unpack(layout, self.take(struct.calcsize(layout)))

    def length(self) -> int:
        """Read the length of a compact array or string. That of null is 0."""
        number = shift = 0
        while (byte := self.take(1)[0]) & 0x80:
            number, shift = number | (byte & 0x7F) << shift, shift + 7
        return max((number | byte << shift) - 1, 0)


class Connection:
    """A connection to a node on loopback."""

    def __init__(self, port: int, tls: ssl.SSLContext | None) -> None:
        plain = socket.create_connection(("127.0.0.1", port), TIMEOUT_S)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket = tls.wrap_socket(plain, server_hostname="127.0.0.1") if tls else plain
        self._file = self._socket.makefile("rb")
        self.ask(ApiKey.API_VERSIONS, 0)

    def send(self, key: ApiKey, version: int, body: bytes) -> None:
        """Send a request of a flexible version."""
        size = REQUEST_HEADER.size - 4 + len(body)
        self._socket.sendall(REQUEST_HEADER.pack(size, key, version, 7, len(CLIENT_ID), CLIENT_ID.encode()) + body)

    def receive(self) -> bytes:
        if not (size := self._file.read(4)):
            raise ConnectionError("the node has closed the connection")
        return self._file.read(int.from_bytes(size))

    def ask(self, key: ApiKey, version: int, /, **fields: Any) -> Any:
        """Make a request of the set-up, again while its error is retriable."""
        request = on_the_wire(frame_of(request_class(key, version)(**fields), CLIENT_ID))
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            self._socket.sendall(request)
            response = read_response(key, version, split_header(key, version, self.receive())[1])
            if not response.error_code:
                return response
            assert response.error_code.retriable, response
            assert time.monotonic() < deadline, response
            time.sleep(0.05)

    def log_in(self, user: str, password: str) -> None:
        """Authenticate with SCRAM-SHA-256 (RFC 5802)."""
        self.ask(ApiKey.SASL_HANDSHAKE, 1, mechanism="SCRAM-SHA-256")
        first = f"n={user},r={secrets.token_hex()}".encode()
        challenge = bytes(self.ask(ApiKey.SASL_AUTHENTICATE, 1, auth_bytes=b"n,," + first).auth_bytes)
        nonce, salt, iterations = (attribute[2:] for attribute in challenge.split(b","))
        salted = pbkdf2("sha256", password.encode(), b64decode(salt), int(iterations))
        key, final = hmac.digest(salted, b"Client Key", "sha256"), b"c=biws,r=" + nonce
        signature = hmac.digest(hashlib.sha256(key).digest(), b",".join([first, challenge, final]), "sha256")
        proof = bytes(a ^ b for a, b in zip(key, signature, strict=True))
        self.ask(ApiKey.SASL_AUTHENTICATE, 1, auth_bytes=final + b",p=" + b64encode(proof))

    def close(self) -> None:
        self._file.close()
        self._socket.close()


@dataclass
class Topic:
    """A new topic that only this client writes to."""

    name: bytes
    id: bytes
    led: dict[int, list[int]]  # the partitions, by the port of their leader
    ends: Counter[int] = field(default_factory=Counter)  # by partition: the records that were sent

    @classmethod
    def describe(cls, connection: Connection, name: str) -> "Topic":
        named = inner(request_class(ApiKey.METADATA, 13), "topics")(name=name, topic_id=None)
        metadata = connection.ask(ApiKey.METADATA, 13, topics=(named,), include_topic_authorized_operations=False)
        [topic] = metadata.topics
        assert not topic.error_code, topic
        ports, led = {broker.node_id: broker.port for broker in metadata.brokers}, {}
        for partition in topic.partitions:
            led.setdefault(ports[partition.leader_id], []).append(partition.partition_index)
        return cls(name.encode(), topic.topic_id.bytes, led)


class Records:
    """The records of every batch, encoded once. Half of each value is random, so that compression halves it."""

    def __init__(self, count: int, value_bytes: int, compression: Compression) -> None:
        builder, rng = BatchBuilder(compression), Random(0)
        for _ in range(count):
            builder.append(b"123456", rng.randbytes(value_bytes // 2).ljust(value_bytes), timestamp_ms=0)
        batch = builder.build()
        assert BATCH_FIELDS.unpack_from(batch, BATCH_PREFIX.size)[0] == compression
        self.count, self._compression = count, compression
        self._encoded = bytes(batch[BATCH_PREFIX.size + BATCH_FIELDS.size :])

    def batch(self, producer_id: int, sequence: int) -> bytes:
        now = time.time_ns() // 1_000_000
        producer = (NO_PRODUCER, -1, -1) if producer_id == NO_PRODUCER else (producer_id, 0, sequence)
        rest = BATCH_FIELDS.pack(self._compression, self.count - 1, now, now, *producer, self.count) + self._encoded
        return BATCH_PREFIX.pack(0, len(rest) + 9, -1, 2, crc32c(rest)) + rest


class Producer:
    """Sends Produce v12. As in Kafka's clients, it is idempotent only with acks=all."""

    def __init__(self, connections: dict[int, Connection], topic: Topic, records: Records, acks: int) -> None:
        self._connections, self._topic, self._records = connections, topic, records
        self._start = NULL + struct.pack(">hi", acks, TIMEOUT_S * 1000)
        self._sequences = Counter[int]()
        self._in_flight = deque[tuple[Connection, list[int]]]()
        self._id = NO_PRODUCER
        if acks == -1:
            fields = {"transactional_id": None, "transaction_timeout": timedelta(seconds=TIMEOUT_S)}
            self._id = next(iter(connections.values())).ask(ApiKey.INIT_PRODUCER_ID, 2, **fields).producer_id

    def send(self, port: int, partitions: list[int]) -> None:
        """Send one request, with a batch for each partition."""
        batches = []
        for partition in partitions:
            batches.append(partition.to_bytes(4) + compact(self._records.batch(self._id, self._sequences[partition])))
            self._sequences[partition] += self._records.count
            self._topic.ends[partition] += self._records.count
        topics = array([compact(self._topic.name) + array(batches)])
        self._connections[port].send(ApiKey.PRODUCE, 12, self._start + topics + NO_TAGS)
        self._in_flight.append((self._connections[port], partitions))

    def flush(self) -> list[tuple[int, int]]:
        """Read all responses, and return the partition and base offset of each batch."""
        appended = []
        while self._in_flight:
            connection, partitions = self._in_flight.popleft()
            response = Reader(connection.receive())
            assert response.length() == 1
            assert response.take(response.length()) == self._topic.name
            results = PRODUCED.iter_unpack(response.take(response.length() * PRODUCED.size))
            for expected, (partition, error, base_offset) in zip(partitions, results, strict=True):
                assert (partition, error) == (expected, 0), f"Produce: error {error} for partition {partition}"
                appended.append((partition, base_offset))
            assert response.unpack(">xi") == (0,), "Produce was throttled"
        return appended


class Consumer:
    """Reads the partitions of one leader with Fetch v16. It always has a long poll in flight."""

    def __init__(self, connection: Connection, topic: Topic, port: int, sessions: bool, read_committed: bool) -> None:
        self._connection, self._topic = connection, topic
        self._start = struct.pack(">iiib", TIMEOUT_S * 1000, 1, 50 << 20, read_committed)
        self._session_id, self._epoch = 0, 0 if sessions else NO_SESSION
        self._offsets = dict.fromkeys(topic.led[port], 0)
        self._send(self._offsets)

    def catch_up(self) -> None:
        """Read all records that were sent."""
        while any(offset < self._topic.ends[partition] for partition, offset in self._offsets.items()):
            moved = self._receive()
            self._send(self._offsets if self._epoch == NO_SESSION else moved)

    def _send(self, partitions: Collection[int]) -> None:
        wanted = [struct.pack(">iiqiqi", each, -1, self._offsets[each], -1, -1, 1 << 20) for each in partitions]
        topics = array([self._topic.id + array(wanted)] if wanted else [])
        session = struct.pack(">ii", self._session_id, self._epoch)
        self._connection.send(ApiKey.FETCH, 16, self._start + session + topics + EMPTY + EMPTY + NO_TAGS)
        if self._epoch != NO_SESSION:
            self._epoch += 1

    def _receive(self) -> list[int]:
        """Read a response, and return the partitions that had records."""
        response, moved = Reader(self._connection.receive()), []
        throttle_ms, error, self._session_id = response.unpack(">ihi")
        assert (throttle_ms, error) == (0, 0), f"Fetch: error {error}, throttled for {throttle_ms} ms"
        assert bool(self._session_id) == (self._epoch != NO_SESSION)
        for _ in range(response.length()):
            assert response.take(16) == self._topic.id
            for _ in range(response.length()):
                partition, error, high_watermark = response.unpack(">ihq21x")
                assert not error, f"Fetch: error {error} for partition {partition}"
                if batches := response.take(response.length()):
                    self._advance(partition, batches)
                    moved.append(partition)
                assert self._offsets[partition] <= high_watermark <= self._topic.ends[partition]
                assert response.take(1) == NO_TAGS
            assert response.take(1) == NO_TAGS
        return moved

    def _advance(self, partition: int, batches: memoryview) -> None:
        while batches:
            base_offset, length, _, _, crc = BATCH_PREFIX.unpack_from(batches)
            rest, batches = batches[BATCH_PREFIX.size : 12 + length], batches[12 + length :]
            assert (base_offset, crc) == (self._offsets[partition], crc32c(rest)), f"partition {partition}"
            self._offsets[partition] += BATCH_FIELDS.unpack_from(rest)[-1]


class Committer:
    """Commits offsets of partition 0 with OffsetCommit v8, for a group without members."""

    def __init__(self, coordinator: Connection, group: str, topic: Topic) -> None:
        self._connection, self._topic = coordinator, topic
        self._start = compact(group.encode()) + struct.pack(">i", -1) + EMPTY + NULL
        coordinator.ask(ApiKey.OFFSET_FETCH, 5, group_id=group, topics=None)  # waits until the coordinator has loaded

    def send(self, offset: int) -> None:
        topics = array([compact(self._topic.name) + array([struct.pack(">iqi", 0, offset, -1) + EMPTY])])
        self._connection.send(ApiKey.OFFSET_COMMIT, 8, self._start + topics + NO_TAGS)

    def receive(self) -> None:
        [error] = struct.unpack(">h3x", self._connection.receive()[-5:])
        assert not error, f"OffsetCommit: error {error}"
