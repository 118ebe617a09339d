"""A Kafka connection between a fake transport and a fake server."""

import asyncio
import struct
from functools import partial
from types import SimpleNamespace
from typing import Any

from ottla.broker.kafka.codec.frames import RequestHeader, response_header
from ottla.broker.kafka.connection import KafkaConnection
from ottla.broker.kafka.request_context import CloseConnection, ConnectionLimits, KafkaClient, Respond, ResponseBuffers
from ottla.broker.kafka.versions import ApiKey
from ottla.broker.metrics.request_metrics import RequestMetrics
from ottla.broker.resources.memory_budget import MemoryBudget

from .kio_bytes import on_the_wire

LIMITS = ConnectionLimits(
    requests=4, request_bytes=10_000, frame_bytes=1 << 20, first_s=10.0, frame_timeout_s=30.0, idle_s=600.0
)


class FakeTransport(asyncio.Transport):
    """Remembers the written bytes, and whether the connection reads."""

    def __init__(self) -> None:
        super().__init__(extra={"peername": ("10.0.0.9", 1), "sockname": ("10.0.0.1", 9092)})
        self.written: list[bytes] = []
        self.reading = True
        self.aborted = False
        self.ended = False

    def write(self, data: Any) -> None:
        assert not self.ended
        self.written.append(bytes(data))

    def is_closing(self) -> bool:
        return self.aborted

    def set_write_buffer_limits(self, high: Any = None, low: Any = None) -> None: ...

    def writelines(self, parts: Any) -> None:
        self.write(b"".join(parts))

    def can_write_eof(self) -> bool:
        return True

    def write_eof(self) -> None:
        assert not self.ended
        self.ended = True

    def pause_reading(self) -> None:
        assert self.reading
        self.reading = False

    def resume_reading(self) -> None:
        assert not self.reading
        self.reading = True

    def abort(self) -> None:
        self.aborted = True


class FakeServer:
    """Answers each request when the test says so."""

    def __init__(self) -> None:
        self.begun: list[int] = []
        self.responses: dict[int, asyncio.Future[ResponseBuffers]] = {}
        self.on_done: dict[int, Any] = {}
        self.forgotten: list[int] = []
        self.on_append = lambda: None
        self.memory = MemoryBudget(1 << 20)
        self.has_room: asyncio.Event | None = None
        self.stays = True
        self.must_log_in = False
        self.now_s = 1.0
        self.request_metrics = RequestMetrics(lambda: self.now_s)
        self.partial = 0
        self.unsent_bytes = 0

    def future(self, header: RequestHeader) -> asyncio.Future[ResponseBuffers]:
        self.begun.append(header.correlation_id)
        future: asyncio.Future[ResponseBuffers] = asyncio.get_running_loop().create_future()
        self.responses[header.correlation_id] = future
        return future

    @property
    def data_path(self) -> "FakeServer":
        return self

    @property
    def inflight(self) -> int:
        return self.memory.used

    def begin(self, caller: KafkaClient, header: RequestHeader, frame: bytes, respond: Respond, timing: Any) -> Any:
        """The last byte of a Produce says how it ends. Other requests need a task, except a Fetch with "u".

        "u": by ``on_done``. "U": at once. "!": without a response. "x": with an error. Otherwise by ``responses``, and
        with "?" it is postponed until then.
        """
        number, kind = header.correlation_id, bytes(frame[-1:])
        if header.key is ApiKey.PRODUCE:
            self.on_append()
        elif kind == b"u":
            kind = b"U"
        else:
            return None
        if kind == b"x":
            raise CloseConnection("as asked")
        if kind not in b"uU!":
            future = self.future(header)
            future.add_done_callback(lambda _: future.cancelled() or respond(future.result()))
            return SimpleNamespace(forget=future.cancel, postponed=future if kind == b"?" else None)
        self.begun.append(number)
        self.on_done[number] = partial(respond, None if kind == b"!" else (struct.pack(">i", number),))
        if kind != b"u":
            self.on_done.pop(number)()
        return SimpleNamespace(forget=partial(self.forgotten.append, number), postponed=None)

    async def handle(self, caller: KafkaClient, header: RequestHeader, frame: memoryview) -> ResponseBuffers:
        return await self.future(header)

    def opened(self, connection: KafkaConnection) -> bool:
        return self.stays

    def closed(self, connection: KafkaConnection) -> None: ...

    def disk_has_capacity(self) -> bool:
        return self.has_room is None

    async def wait_for_capacity(self) -> None:
        assert self.has_room is not None
        await self.has_room.wait()

    def count_unsent(self, change: int) -> None:
        self.unsent_bytes += change

    def count_partial(self, change: int) -> None:
        self.partial += change


class Story:
    def __init__(self, limits: ConnectionLimits = LIMITS, server: FakeServer | None = None) -> None:
        self.server = server or FakeServer()
        self.transport = FakeTransport()
        self.connection = KafkaConnection(self.server, limits, bytearray(1 << 16))
        self.connection.connection_made(self.transport)

    def send(self, key: ApiKey, number: int, tail: bytes = b"") -> None:
        version = {ApiKey.PRODUCE: 8, ApiKey.FETCH: 11, ApiKey.HEARTBEAT: 3, ApiKey.API_VERSIONS: 2}[key]
        frame = struct.pack(">hhih", key, version, number, 0) + tail
        self.receive(on_the_wire(frame))

    def receive(self, data: bytes) -> None:
        while data:
            buffer = self.connection.get_buffer(-1)
            size = min(len(buffer), len(data))
            buffer[:size] = data[:size]
            self.connection.buffer_updated(size)
            data = data[size:]

    async def handle(self, number: int, body: bytes = b"") -> None:
        self.server.responses[number].set_result((response_header(ApiKey.HEARTBEAT, 3, number), body))
        await settle()

    @property
    def answered(self) -> list[int]:
        return [struct.unpack_from(">i", written, 4)[0] for written in self.transport.written if len(written) >= 8]


async def settle() -> None:
    for _ in range(5):
        await asyncio.sleep(0)
