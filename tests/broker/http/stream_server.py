"""A fake server behind the SDK's WebSocket handler."""

import asyncio
import contextlib
from types import SimpleNamespace

import aiohttp
from aiohttp import web
from aiohttp.test_utils import TestServer
from msgspec.structs import replace

from ottla.broker.metrics.request_metrics import RequestMetrics
from ottla.broker.network.sdk_connection import SdkConnection
from ottla.broker.resources.memory_budget import MemoryBudget
from ottla.broker.security.quotas import QuotaManager
from ottla.broker.settings import Settings
from ottla.protocol.frames import decode_response, split_batches
from ottla.protocol.produce import (
    ProducePartition,
    ProduceRequest,
)
from ottla.wire.accept import accept_stream

from ..small_quorum import TOPIC

CLOSE = aiohttp.ClientWSTimeout(ws_close=0.05)
SETTINGS = replace(Settings(), frame_bytes_max=1 << 16, stream_requests_max=4)


class FakeProduce:
    """A produce that ends when its gate is set."""

    def __init__(self, gate: asyncio.Future) -> None:
        self.gate = gate

    def when_done(self, on_done) -> None:
        self.gate.add_done_callback(lambda gate: gate.cancelled() or on_done(gate.result()[0]))

    def forget(self) -> None:
        self.gate.cancel()


class FakeApi:
    """Answers when the test says so, in any order."""

    def __init__(self) -> None:
        self.begun: asyncio.Queue[object] = asyncio.Queue()
        self.gates: list[asyncio.Future] = []
        self.meter = QuotaManager()
        self.now_s = 1.0
        self.request_metrics = RequestMetrics(lambda: self.now_s)
        self.new_partitions = SimpleNamespace(missing=lambda partitions: [])

    def begin(self, request, body, *, packed):
        split_batches(body, ())
        return self._begun(request)

    def fetch(self, request, sessions, authorize, admit, client):
        return self._begun(request)

    def begin_produce(self, request, batches, source, by_node):
        if request.acks == 0:
            self.begun.put_nowait(request)
            return SimpleNamespace(deferred=0, refusals=0)
        return FakeProduce(self._begun(request))

    def _begun(self, request):
        gate = asyncio.get_running_loop().create_future()
        self.gates.append(gate)
        self.begun.put_nowait(request)
        return gate

    async def next(self):
        return await asyncio.wait_for(self.begun.get(), 10)


class FakeDisk:
    def __init__(self) -> None:
        self.room = asyncio.Event()
        self.room.set()

    @property
    def has_capacity(self) -> bool:
        return self.room.is_set()

    async def wait_for_capacity(self) -> None:
        await self.room.wait()


class StreamServer:
    def __init__(self, settings: Settings = SETTINGS, total: int = 1 << 30) -> None:
        self.api = FakeApi()
        self.settings = settings
        self.total = MemoryBudget(total)
        self.over = asyncio.Event()
        self.disk = FakeDisk()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        response, stream = await accept_stream(request, message_bytes_max=self.settings.frame_bytes_max)
        try:
            await SdkConnection(stream, self.api, self.settings, self.total, self.disk).run()
        finally:
            self.over.set()
            await stream.close()
        return response

    @contextlib.asynccontextmanager
    async def open(self):
        app = web.Application()
        app.router.add_get("/", self.handle)
        async with (
            TestServer(app) as server,
            aiohttp.ClientSession() as session,
            session.ws_connect(server.make_url("/"), max_msg_size=0, timeout=CLOSE) as ws,
        ):
            yield ws


async def answer(ws) -> tuple[int, object, bytes]:
    message = await asyncio.wait_for(ws.receive(), 10)
    assert message.type is aiohttp.WSMsgType.BINARY, message
    frame = decode_response(message.data)
    return frame.correlation_id, frame.message, bytes(frame.body)


def produce(size: int = 3, acks: int = -1) -> ProduceRequest:
    return ProduceRequest(acks, 1000, (ProducePartition(TOPIC, 0, size),))
