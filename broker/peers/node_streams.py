"""Outgoing connections to other nodes: WebSocket streams, authenticated by the cluster's secret, and a port probe."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any

import aiohttp
import msgspec
from msgspec.structs import astuple

from ottla.common.randomness import RandomSource
from ottla.common.tasks import retrieve_exception
from ottla.log.model import BrokerId
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.controller.controller import SubmitOutcome
from ottla.raft.controller.interfaces import Submitted
from ottla.raft.controller.log_elections import LogReport
from ottla.raft.controller.sessions import Heartbeat, HeartbeatResult
from ottla.raft.metadata.commands import Command
from ottla.raft.metadata.legacy import SubmittedCommand
from ottla.raft.peers.handshake import PeerIdentity, StreamPurpose, introduce
from ottla.raft.peers.session import PeerSession
from ottla.wire.deadlines import Deadlines
from ottla.wire.frames import Payload
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.upgrade import open_stream

from ..errors import ApiError
from . import controller_channel as control
from .controller_channel import LinkLost
from .coordinator_messages import CoordinatorRequest, CoordinatorResponse

# --- RPC --------------------------------------------------------------------------------------------------------------
# Requests are numbered, and their responses come in any order.


RESPONSE_TIMEOUT_S = 6.0
"""A request fails after this long without a response or a moving transfer. No proposal takes so long."""


class RpcChannel[RequestT, ResponseT]:
    """Sends requests to another node over a WebSocket stream, and matches the responses to them by number.

    ``encode`` and ``decode`` are the codec of the messages, and ``other`` names the peer in errors.
    """

    def __init__(
        self,
        stream: WebSocketStream,
        encode: Callable[[int, RequestT], bytes],
        decode: Callable[[bytes | bytearray], tuple[int, ResponseT]],
        other: str,
    ) -> None:
        self._stream = stream
        self._loop = asyncio.get_running_loop()
        self._encode = encode
        self._decode = decode
        self._other = other
        self._waiting: dict[int, asyncio.Future[ResponseT]] = {}
        self._number = 0
        self._deadlines = Deadlines()
        self.closed = False
        stream.deliver(self._take, self._ended)

    async def call(self, request: RequestT) -> ResponseT:
        """Send a request and return its response. Raises LinkLost."""
        self._number += 1
        number = self._number
        future: asyncio.Future[ResponseT] = self._loop.create_future()
        self._waiting[number] = future
        deadline: int

        def expire() -> None:
            nonlocal deadline
            if (left_s := self.moved_at_s() + RESPONSE_TIMEOUT_S - self._loop.time()) > 0.001:
                deadline = self._deadlines.add(left_s, expire)
            elif not future.done():
                future.set_exception(TimeoutError())

        deadline = self._deadlines.add(RESPONSE_TIMEOUT_S, expire)
        try:
            self._stream.send(self._encode(number, request))
            return await future
        except (StreamEnded, TimeoutError) as error:
            raise LinkLost(f"{self._other} does not answer: {str(error) or type(error).__name__}") from error
        finally:
            self._deadlines.discard(deadline)
            self._waiting.pop(number, None)

    def moved_at_s(self) -> float:
        """Return the event loop's time at which a slow transfer last moved on this stream."""
        return self._stream.progress.moved_at_s()

    def _take(self, frame: Payload) -> None:
        try:
            number, response = self._decode(frame)
        except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            self._stream.abort()
            return
        future = self._waiting.get(number)
        if future is not None and not future.done():
            future.set_result(response)

    def _ended(self) -> None:
        self.closed = True
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(LinkLost(f"the stream to {self._other} broke"))

    def close(self) -> None:
        """Fail the open requests with LinkLost, and close the stream."""
        self._ended()
        hang_up(self._stream)


def hang_up(stream: WebSocketStream) -> None:
    """Close a stream in the background, without waiting for a peer that may be gone."""
    closing = asyncio.create_task(stream.close())
    closing.add_done_callback(retrieve_exception)


# --- node streams -----------------------------------------------------------------------------------------------------

CONTROL_PATH = "/internal/control"
REPLICA_PATH = "/internal/replica"
COORDINATOR_PATH = "/internal/transaction"
"""Carries the requests of the transaction and share coordinators. The route is released, so it keeps its name."""
CLIENT_PATH = "/internal/client"
PATHS: Mapping[StreamPurpose, str] = {
    "control": CONTROL_PATH,
    "replica": REPLICA_PATH,
    "transaction": COORDINATOR_PATH,
    "client": CLIENT_PATH,
}
CONNECT_TIMEOUT_S = 2.0
PING_S = 2.75
"""The dialling end pings after this much silence, which also keeps a NAT from forgetting an idle stream."""
UNHEARD_S = 2 * PING_S
"""The accepting end pings only if the other end's pings are missing."""


class Dialer:
    """Opens streams from this node to other nodes."""

    def __init__(
        self,
        session: PeerSession,
        local: PeerIdentity,
        secret: bytes | None,
        rng: RandomSource,
        frame_max: int,
        cluster_level: Callable[[], int],
    ) -> None:
        self._session = session
        self._local = local
        self._secret = secret
        self._rng = rng
        self.frame_max = frame_max
        self._cluster_level = cluster_level

    async def dial(
        self, host: str, port: int, node_id: int | None, purpose: StreamPurpose, *, ping_s: float = PING_S
    ) -> WebSocketStream:
        """Return an authenticated stream to ``node_id``, or to any node if that is None.

        The other node is pinged after ``ping_s`` of silence, and must respond within another ``ping_s``. Raises
        LinkLost with the reason.
        """
        url = f"http://{Address(host, port)}{PATHS[purpose]}"
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                stream = await open_stream(
                    self._session,
                    url,
                    self._rng,
                    message_bytes_max=self.frame_max,
                    ping_interval_s=ping_s,
                    pong_wait_s=ping_s,
                )
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            # aiohttp's own message has the address again, and the repr of the TLS context.
            cause = error.__cause__ or error if isinstance(error, aiohttp.ClientConnectorError) else error
            raise LinkLost(f"{host}:{port}: {str(cause) or type(cause).__name__}") from error
        try:
            await introduce(
                stream,
                self._local,
                purpose,
                self._secret,
                self._rng,
                CONNECT_TIMEOUT_S,
                expected=node_id,
                cluster_level=self._cluster_level(),
                certificate=stream.server_certificate,
            )
        except (OSError, TimeoutError) as error:
            stream.abort()
            raise LinkLost(f"{host}:{port}: {error}") from error
        except BaseException:  # cancelled: nothing else would close the stream
            stream.abort()
            raise
        return stream


class ControlLink(RpcChannel[control.ControlRequest, control.ControlResponse]):
    """A ``ControllerLink`` over a control stream to another node."""

    def __init__(self, stream: WebSocketStream) -> None:
        super().__init__(stream, control.encode, control.decode_response, "the controller")

    async def submit(self, command: Command) -> Submitted:
        response = await self.call(control.SubmitRequest(SubmittedCommand(*astuple(command))))
        if not isinstance(response, control.SubmitResponse) or response.outcome not in SubmitOutcome.__members__:
            raise LinkLost(f"the controller responded with {response}")
        leader = None if response.leader_id is None else BrokerId(response.leader_id)
        return Submitted(SubmitOutcome[response.outcome], leader, response.index, response.result, response.reason)

    async def heartbeat(self, beat: Heartbeat) -> HeartbeatResult:
        response = await self.call(control.BrokerHeartbeatRequest(beat))
        if not isinstance(response, control.BrokerHeartbeatResponse):
            raise LinkLost(f"the controller responded with {response}")
        return response.answer

    async def barrier(self) -> int | None:
        return await self._index(control.BarrierRequest())

    async def read_index(self) -> int | None:
        return await self._index(control.ReadIndexRequest())

    async def _index(self, request: control.BarrierRequest | control.ReadIndexRequest) -> int | None:
        response = await self.call(request)
        if not isinstance(response, control.BarrierResponse):
            raise LinkLost(f"the controller responded with {response}")
        return response.index

    async def report_logs(self, report: LogReport) -> None:
        await self.call(control.ReportLogsRequest(report))


# --- coordinator client -----------------------------------------------------------------------------------------------
# The client for requests between brokers about transactions and share state. Local requests need no stream.

CoordinatorChannel = RpcChannel[CoordinatorRequest, CoordinatorResponse]
SendToBroker = Callable[[BrokerId, CoordinatorRequest], Awaitable[CoordinatorResponse]]


async def send_or_refuse(
    send: SendToBroker, broker: BrokerId, request: CoordinatorRequest, error: ErrorCode
) -> CoordinatorResponse:
    """Send a request to a broker, and return the response. A lost link raises ApiError with the code ``error``."""
    try:
        return await send(broker, request)
    except LinkLost as lost:
        raise ApiError(error, str(lost)) from lost


class CoordinatorClient:
    """Sends coordinator requests to any broker.

    ``dial`` opens a link to another broker, and raises LinkLost. ``handle_local`` handles the requests to this broker.
    """

    def __init__(
        self,
        local: BrokerId,
        dial: Callable[[BrokerId], Coroutine[Any, Any, CoordinatorChannel]],
        handle_local: Callable[[CoordinatorRequest], Awaitable[CoordinatorResponse]],
    ) -> None:
        self._local = local
        self._dial = dial
        self._handle_local = handle_local
        self._links: dict[BrokerId, asyncio.Task[CoordinatorChannel]] = {}
        self._closed = False

    async def send(self, broker: BrokerId, request: CoordinatorRequest) -> CoordinatorResponse:
        """Send a request to a broker, which may be this one, and return the response. Raises LinkLost."""
        if broker == self._local:
            return await self._handle_local(request)
        link = await self._link(broker)
        try:
            return await link.call(request)
        except LinkLost:
            link.close()  # a stream that carries nothing may stay open for long
            raise

    async def _link(self, broker: BrokerId) -> CoordinatorChannel:
        if self._closed:
            raise LinkLost("this node is stopping")
        dialing = self._links.get(broker)
        if dialing is not None and dialing.done() and (dialing.exception() is not None or dialing.result().closed):
            dialing = None
        if dialing is None:
            dialing = self._links[broker] = asyncio.create_task(self._dial(broker), name=f"coordinator-link-{broker}")
        return await asyncio.shield(dialing)

    async def close(self) -> None:
        """Close all links. Later requests to other brokers fail with LinkLost."""
        self._closed = True
        links, self._links = list(self._links.values()), {}
        for dialing in links:
            dialing.cancel()
        for found in await asyncio.gather(*links, return_exceptions=True):
            if isinstance(found, RpcChannel):
                found.close()


# --- port probe -------------------------------------------------------------------------------------------------------
# Lets the controller distinguish a dead process from a slow one.

PROBE_TIMEOUT_S = 1.0


async def probe(host: str, port: int) -> bool:
    """Return whether a node may be alive: False only if its port refuses connections.

    In any doubt (no route, no response) this is True, and the broker's session timeout decides.
    """
    try:
        async with asyncio.timeout(PROBE_TIMEOUT_S):
            transport, _ = await asyncio.get_running_loop().create_connection(asyncio.Protocol, host, port)
    except ConnectionRefusedError:
        return False
    except OSError, TimeoutError:
        return True
    transport.close()
    return True
