"""Serves the streams that other nodes open, for controller, replication, coordinator and SDK requests.

All begin with a handshake in which both sides prove that they know the cluster's secret.
"""

import asyncio
import contextlib
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any

import msgspec
import structlog
from aiohttp import web

from ottla.common.randomness import RandomSource
from ottla.common.tasks import cancel_and_wait
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.consensus.transport import BAD_FRAME
from ottla.raft.controller.controller import Controller
from ottla.raft.controller.log_elections import LogReport
from ottla.raft.peers.handshake import HandshakeRefused, PeerIdentity, StreamPurpose, accept
from ottla.wire.accept import accept_stream
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.progress import stall_timeout
from ottla.wire.stream import StreamEnded, WebSocketStream

from ..metrics.node_metrics import Metrics
from ..peers import controller_channel as control, coordinator_messages as messages
from ..peers.node_streams import RESPONSE_TIMEOUT_S, UNHEARD_S
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_session import FollowerStream, ReplicaSession

log = structlog.get_logger(__name__)


# --- base class -------------------------------------------------------------------------------------------------------
# A stream on which another broker sends requests. They are handled concurrently, and responses may be out of order.


class NotAllowed(Exception):
    """The other broker may not send this message."""


class RpcServerStream[RequestT](ABC):
    """The server side of a stream on which another broker sends concurrent requests.

    It runs until the other broker disconnects, sends a message that is not allowed, or reads no responses.
    """

    purpose: str
    """Names the stream in the log."""
    requests_max: int
    """Limit of the requests in flight."""

    def __init__(self, stream: WebSocketStream, broker_id: BrokerId) -> None:
        self._stream = stream
        self._broker_id = broker_id
        self._tasks: set[asyncio.Task[None]] = set()
        self._over = asyncio.Event()
        self._refused = False

    @abstractmethod
    def _decode(self, message: Payload) -> tuple[int, RequestT]:
        """Decode a message into its correlation id and its request. Raises msgspec.MsgspecError."""

    @abstractmethod
    def _begin(self, number: int, request: RequestT) -> Coroutine[Any, Any, None] | None:
        """Handle a request now, or return the coroutine that does so. Raises NotAllowed."""

    def _on_disconnect(self) -> None:
        """Hook for subclasses, called when the stream has ended for any reason."""

    async def run(self) -> None:
        self._stream.deliver(self._take, self._over.set)
        try:
            await self._over.wait()
        finally:
            self._over.set()
            self._on_disconnect()
            await cancel_and_wait(*self._tasks)
            code, reason = (CloseCode.PROTOCOL_ERROR, BAD_FRAME) if self._refused else (CloseCode.OK, b"")
            await self._stream.close(code, reason)

    def close(self) -> None:
        """End the stream, and handle none of the requests that still arrive."""
        self._over.set()

    def _take(self, message: Payload) -> None:
        if self._over.is_set():
            return
        if len(self._tasks) >= self.requests_max:
            self._over.set()
            return
        if not self._stream.writable:
            self._stream.pause()
            self._start(self._resume_when_drained())
        try:
            work = self._begin(*self._decode(message))
        except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, NotAllowed) as error:
            log.warning(f"{self.purpose}.stream.refused", broker=self._broker_id, problem=str(error))
            self._refused = True
            self._over.set()
            return
        if work is not None:
            self._start(work)

    def _start(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)

    async def _resume_when_drained(self) -> None:
        """Take further requests once the responses have left. End the stream if these do not move."""
        try:
            async with stall_timeout(RESPONSE_TIMEOUT_S, self._stream.progress.sent_at_s):
                await self._stream.drain()
        except StreamEnded, TimeoutError:
            self._over.set()
        else:
            self._stream.resume()

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error(f"{self.purpose}.request.failed", broker=self._broker_id, exc_info=error)
            self._over.set()  # the other broker retries on another stream

    async def _send(self, response: bytes) -> None:
        with contextlib.suppress(StreamEnded):
            await self._stream.send_bytes(response)


# --- control stream ---------------------------------------------------------------------------------------------------
# One stream on which another broker sends heartbeats and metadata commands to the controller.


class ControlStream(RpcServerStream[control.ControlRequest]):
    """Serves the heartbeats and commands of one broker."""

    purpose = "control"
    requests_max = 512

    def __init__(self, stream: WebSocketStream, controller: Controller, broker_id: BrokerId) -> None:
        super().__init__(stream, broker_id)
        self._controller = controller
        self._link = control.LocalLink(controller, broker_id)

    def _decode(self, message: Payload) -> tuple[int, control.ControlRequest]:
        return control.decode_request(message)

    def _begin(self, number: int, request: control.ControlRequest) -> Coroutine[Any, Any, None] | None:
        if isinstance(request, control.BrokerHeartbeatRequest):
            self._beat(number, request)
            return None
        if isinstance(request, control.ReportLogsRequest):
            if request.report.broker_id != self._broker_id:
                raise NotAllowed("a broker reports only its own logs")
            return self._note_logs(number, request.report)
        if isinstance(request, control.SubmitRequest):
            if not control.may_submit(self._broker_id, request.command.current()):
                raise NotAllowed(f"this broker may not send {request}"[:300])
            return self._submit(number, request)
        return self._bar(number, request)

    def _beat(self, number: int, request: control.BrokerHeartbeatRequest) -> None:
        if request.beat.broker_id != self._broker_id:
            return  # a node may send only its own heartbeats
        with contextlib.suppress(StreamEnded):  # the broker will retry on another stream
            self._stream.send(control.encode(number, control.BrokerHeartbeatResponse(self._link.beat(request.beat))))

    async def _submit(self, number: int, request: control.SubmitRequest) -> None:
        submitted = await self._controller.submit(request.command.current())
        response = control.SubmitResponse(
            submitted.outcome.value, submitted.leader_id, submitted.index, submitted.result, submitted.reason
        )
        await self._send(control.encode(number, response))

    async def _note_logs(self, number: int, report: LogReport) -> None:
        self._controller.note_logs(report)
        await self._send(control.encode(number, control.ReportLogsResponse()))

    async def _bar(self, number: int, request: control.BarrierRequest | control.ReadIndexRequest) -> None:
        read = (
            self._controller.read_index if isinstance(request, control.ReadIndexRequest) else self._controller.barrier
        )
        await self._send(control.encode(number, control.BarrierResponse(await read())))

    def _on_disconnect(self) -> None:
        self._link.close()


# --- coordinator stream -----------------------------------------------------------------------------------------------
# One stream on which another broker sends requests to this broker's transaction or share coordinator.

HandleCoordinatorRequest = Callable[[messages.CoordinatorRequest], Awaitable[messages.CoordinatorResponse]]


class CoordinatorStream(RpcServerStream[messages.CoordinatorRequest]):
    """Serves the coordinator requests of one broker."""

    purpose = "transaction"
    requests_max = 10_000

    def __init__(self, stream: WebSocketStream, response: HandleCoordinatorRequest, broker_id: BrokerId) -> None:
        super().__init__(stream, broker_id)
        self._response = response

    def _decode(self, message: Payload) -> tuple[int, messages.CoordinatorRequest]:
        return messages.decode_request(message)

    async def _begin(self, number: int, request: messages.CoordinatorRequest) -> None:
        await self._send(messages.encode(number, await self._response(request)))


# --- accepting streams ------------------------------------------------------------------------------------------------

CONTROL_FRAME_MAX = 2 << 20


class InternalStreams:
    """Accepts and serves the WebSocket streams that other nodes open to this one."""

    def __init__(
        self,
        *,
        local: PeerIdentity,
        secret: bytes | None,
        rng: RandomSource,
        directories: Callable[[], Mapping[int, str]],
        admits_others: bool,
        controller: Controller,
        manager: ReplicaManager,
        metrics: Metrics,
        handshake_s: float,
        cluster_level: Callable[[], int],
        handle_coordinator_request: HandleCoordinatorRequest,
    ) -> None:
        self._local = local
        self._secret = secret
        self._rng = rng
        self._directories = directories
        self._admits_others = admits_others
        self._controller = controller
        self._manager = manager
        self._metrics = metrics
        self._handshake_s = handshake_s
        self._cluster_level = cluster_level
        self._handle_coordinator_request = handle_coordinator_request
        self._open: dict[WebSocketStream, None] = {}  # in the order of their arrival, which a set would not keep
        self._sessions: dict[BrokerId, ReplicaSession] = {}  # the newest of each follower
        self._coordinator_streams: dict[BrokerId, CoordinatorStream] = {}  # the newest of each broker

    async def _accept(
        self, request: web.Request, purpose: StreamPurpose, message_bytes_max: int = CONTROL_FRAME_MAX
    ) -> tuple[web.StreamResponse, WebSocketStream, PeerIdentity | None]:
        response, stream = await accept_stream(request, message_bytes_max=message_bytes_max, ping_interval_s=UNHEARD_S)
        self._metrics.connections.labels(kind=purpose).inc()
        try:
            peer = await accept(
                stream,
                self._local,
                self._secret,
                self._rng,
                timeout_s=self._handshake_s,
                purpose=purpose,
                directories=self._directories(),
                admits_others=self._admits_others,
                # the controller notifies a removed node that it was removed
                retired=self._manager.image.retired if purpose == "control" else (),
                cluster_level=self._cluster_level(),
                certificate=stream.server_certificate,
            )
        except (HandshakeRefused, ConnectionError) as refused:
            log.warning("handshake.refused", purpose=purpose, remote=request.remote, problem=str(refused))
            return response, stream, None
        self._open[stream] = None
        return response, stream, peer

    async def close(self) -> None:
        await asyncio.gather(*(stream.close() for stream in list(self._open)), return_exceptions=True)

    # --- control -----------------------------------------------------------------------------------------------------

    async def control(self, request: web.Request) -> web.StreamResponse:
        """Serve a broker's control stream: heartbeats and metadata commands."""
        response, stream, peer = await self._accept(request, "control")
        if peer is not None:
            try:
                await ControlStream(stream, self._controller, BrokerId(peer.node_id)).run()
            finally:
                self._open.pop(stream, None)
        return response

    # --- replica -----------------------------------------------------------------------------------------------------

    async def replica(self, request: web.Request) -> web.StreamResponse:
        response, stream, peer = await self._accept(request, "replica")
        if peer is None:
            return response
        try:
            registration = self._manager.image.brokers.get(BrokerId(peer.node_id))
            if registration is not None and registration.incarnation_id == peer.incarnation:
                await self._serve_replica(stream, registration.broker_id, registration.broker_epoch)
            # Otherwise this node's image does not have the registration yet; the follower will connect again.
        finally:
            self._open.pop(stream, None)
            await stream.close()
        return response

    async def _serve_replica(self, stream: WebSocketStream, follower: BrokerId, epoch: BrokerEpoch) -> None:
        manager = self._manager
        session = ReplicaSession(follower, epoch, manager.find, manager.clock, manager.leader_throttle, manager.absent)
        before, self._sessions[follower] = self._sessions.get(follower), session
        if before is not None:
            before.close()  # the rest of the old stream was sent before this one was opened
        try:
            await FollowerStream(stream, session, self._metrics).run()
        finally:
            if self._sessions.get(follower) is session:
                del self._sessions[follower]

    # --- transactions ------------------------------------------------------------------------------------------------

    async def transaction(self, request: web.Request) -> web.StreamResponse:
        """Serve the coordinator requests of another broker."""
        response, stream, peer = await self._accept(request, "transaction")
        if peer is not None:
            try:
                await self._serve_coordinator(stream, BrokerId(peer.node_id))
            finally:
                self._open.pop(stream, None)
        return response

    async def _serve_coordinator(self, stream: WebSocketStream, broker: BrokerId) -> None:
        """Serve a broker's coordinator stream, after closing its previous one.

        The broker has abandoned the old stream's requests, or sends them again. Without KIP-890, a marker on the old
        stream could arrive after its retry, and end the next transaction.
        """
        served = CoordinatorStream(stream, self._handle_coordinator_request, broker)
        before, self._coordinator_streams[broker] = self._coordinator_streams.get(broker), served
        if before is not None:
            before.close()
        try:
            await served.run()
        finally:
            if self._coordinator_streams.get(broker) is served:
                del self._coordinator_streams[broker]

    # --- requests of clients -----------------------------------------------------------------------------------------

    async def client(
        self, request: web.Request, message_bytes_max: int
    ) -> tuple[web.StreamResponse, WebSocketStream | None]:
        """Accept a node's stream for SDK requests. The caller must close the stream, which is None if refused."""
        response, stream, peer = await self._accept(request, "client", message_bytes_max)
        self._open.pop(stream, None)
        return response, None if peer is None else stream
