"""A pipelined connection in Kafka's protocol, and the requests of the dimensions."""

import asyncio
import struct
import time
from collections import deque
from collections.abc import Awaitable, Iterable
from datetime import timedelta
from typing import Any, Self

from ottla.broker.kafka.versions import ApiKey
from ottla.log.batch.batch_builder import BatchBuilder
from tests.broker.kafka.kio_bytes import frame_of, on_the_wire, read_response, split_header
from tests.simulation.kafka_load.requests import request

LONG = timedelta(minutes=10)
RETRY_S = 0.1
IN_FLIGHT = 500


class KafkaConnection:
    """One connection. Responses arrive in the order of the requests."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._writer = writer
        self._waiting: deque[asyncio.Future[bytes]] = deque()
        self._reading = asyncio.create_task(self._read(reader))

    @classmethod
    async def open(cls, address: str) -> Self:
        host, _, port = address.rpartition(":")
        return cls(*await asyncio.open_connection(host, int(port), limit=1 << 24))

    async def _read(self, reader: asyncio.StreamReader) -> None:
        try:
            while True:
                frame = await reader.readexactly(int.from_bytes(await reader.readexactly(4)))
                self._waiting.popleft().set_result(frame)
        except OSError, asyncio.IncompleteReadError:
            for response in self._waiting:
                response.set_exception(ConnectionError("the node has closed the connection"))

    def close(self) -> None:
        self._reading.cancel()
        self._writer.close()

    def send(self, frame: bytes) -> asyncio.Future[bytes]:
        """Send a frame, and return the future of the undecoded response."""
        if self._reading.done():
            raise ConnectionError("the node has closed the connection")
        self._waiting.append(asyncio.get_running_loop().create_future())
        self._writer.write(on_the_wire(frame))
        return self._waiting[-1]

    async def ask(self, key: ApiKey, version: int, /, **fields: Any) -> Any:
        """Return the decoded response to a request with these fields."""
        response = await self.send(frame(key, version, **fields))
        return read_response(key, version, split_header(key, version, response)[1])

    async def retry(self, key: ApiKey, version: int, /, **fields: Any) -> Any:
        """Repeat a request while its error is retriable. Any other error is raised."""
        while (response := await self.ask(key, version, **fields)).error_code:
            assert response.error_code.retriable, response
            await asyncio.sleep(RETRY_S)
        return response

    async def find_coordinator(self, *, of_transactions: bool = False) -> None:
        """Let the node create a coordinator's topic."""
        await self.retry(ApiKey.FIND_COORDINATOR, 1, key="first", key_type=int(of_transactions))

    async def init_producer(self, transactional_id: str | None = None) -> tuple[int, int]:
        """Return a producer's id and epoch."""
        given = await self.retry(
            ApiKey.INIT_PRODUCER_ID, 1, transactional_id=transactional_id, transaction_timeout=LONG
        )
        return given.producer_id, given.producer_epoch

    async def produce(self, topic: str, batch: bytes, transactional_id: str | None = None) -> tuple[int, int]:
        """Write to partition 0, and return the error and the offset. Encoded here, since millions are sent."""
        owner = b"\xff\xff" if transactional_id is None else _string(transactional_id)
        head = struct.pack(">hhi", ApiKey.PRODUCE, 7, 1) + _string("bench") + owner + struct.pack(">hii", -1, 60_000, 1)
        response = await self.send(head + _string(topic) + struct.pack(">iii", 1, 0, len(batch)) + batch)
        error, offset = struct.unpack_from(">hq", response, 18 + len(topic))
        return error, offset


def _string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def frame(key: ApiKey, version: int, /, **fields: Any) -> bytes:
    """Return a request's frame. An array of structures is a list of dicts, and any other array a tuple."""
    return frame_of(request(key, version, **fields), "bench")


def batch_of(keys: Iterable[bytes | None], *producer: Any, transactional: bool = False) -> bytes:
    """Return a batch with a small value for each key. ``producer`` is its id, epoch and first sequence number."""
    builder, now_ms = BatchBuilder(), int(time.time() * 1000)
    for key in keys:
        builder.append(key, b"1", timestamp_ms=now_ms)
    return builder.build(*producer, transactional=transactional)


async def pipelined[T](calls: Iterable[Awaitable[T]], in_flight: int = IN_FLIGHT) -> list[T]:
    """Return the results of all calls, of which only so many run at a time."""
    running: deque[asyncio.Future[T]] = deque()
    results = []
    for call in calls:
        running.append(asyncio.ensure_future(call))
        if len(running) >= in_flight:
            results.append(await running.popleft())
    return results + [await call for call in running]


class ConsumerMember:
    """A member of the consumer protocol that gives up revoked partitions at once."""

    def __init__(self, connection: KafkaConnection, group: str, name: str, topics: tuple[str, ...] | str) -> None:
        """``topics`` are names, or a pattern."""
        self._connection = connection
        self._identity = {"group_id": group, "member_id": name}
        self._topics = topics
        self._epoch = 0
        self._owned: list[dict[str, Any]] = []
        self._has_reported = False

    @property
    def partitions(self) -> int:
        return sum(len(topic["partitions"]) for topic in self._owned)

    async def beat(self) -> None:
        """Join, or send a heartbeat."""
        fields: dict[str, Any] = {"topic_partitions": None if self._has_reported else self._owned}
        fields["subscribed_topic_names"] = None if self._epoch else ()
        if not self._epoch:
            kind = "subscribed_topic_regex" if isinstance(self._topics, str) else "subscribed_topic_names"
            fields |= {kind: self._topics, "rebalance_timeout": LONG}
        response = await self._send(self._epoch, fields)
        self._epoch, self._has_reported = response.member_epoch, response.assignment is None
        if response.assignment is not None:
            topics = response.assignment.topic_partitions
            self._owned = [{"topic_id": topic.topic_id, "partitions": topic.partitions} for topic in topics]

    async def leave(self) -> None:
        await self._send(-1, {"topic_partitions": None, "subscribed_topic_names": None})
        self._epoch, self._owned, self._has_reported = 0, [], False

    async def _send(self, epoch: int, fields: dict[str, Any]) -> Any:
        key = ApiKey.CONSUMER_GROUP_HEARTBEAT
        return await self._connection.retry(key, 1, **self._identity, member_epoch=epoch, **fields)
