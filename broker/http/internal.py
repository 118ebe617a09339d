"""Streams from other nodes: control streams to the controller, and replica streams to a partition leader.

All begin with a handshake in which both sides prove the cluster's secret.
"""

import asyncio
from collections.abc import Callable, Mapping

import structlog
from aiohttp import web

from ottla.log.environment.chance import RandomSource
from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.controller.controller import Controller
from ottla.raft.peers.handshake import HandshakeRefused, PeerIdentity, StreamPurpose, accept
from ottla.wire.stream import WebSocketStream
from ottla.wire.upgrade import accept_stream

from ..observability.metrics import Metrics
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_session import ReplicaSession
from .control_stream import ControlStream
from .follower_stream import FollowerStream
from .transaction_stream import CoordinatorStream, HandleCoordinatorRequest

log = structlog.get_logger(__name__)

CONTROL_FRAME_MAX = 2 << 20


class InternalStreams:
    """Accepts and serves the streams of other nodes."""

    def __init__(
        self,
        *,
        local: PeerIdentity,
        secret: bytes | None,
        chance: RandomSource,
        directories: Callable[[], Mapping[int, str]],
        admits_others: bool,
        controller: Controller,
        manager: ReplicaManager,
        metrics: Metrics,
        handshake_s: float,
        cluster_level: Callable[[], int],
        answer_transactions: HandleCoordinatorRequest,
    ) -> None:
        self._local = local
        self._secret = secret
        self._chance = chance
        self._directories = directories
        self._admits_others = admits_others
        self._controller = controller
        self._manager = manager
        self._metrics = metrics
        self._handshake_s = handshake_s
        self._cluster_level = cluster_level
        self._answer_transactions = answer_transactions
        self._open: dict[WebSocketStream, None] = {}  # in the order of their arrival, which a set would not keep
        self._sessions: dict[BrokerId, ReplicaSession] = {}  # the newest of each follower

    async def _accept(
        self, request: web.Request, purpose: StreamPurpose, message_bytes_max: int = CONTROL_FRAME_MAX
    ) -> tuple[web.StreamResponse, WebSocketStream, PeerIdentity | None]:
        response, stream = await accept_stream(request, message_bytes_max=message_bytes_max)
        self._metrics.connections.labels(kind=purpose).inc()
        try:
            peer = await accept(
                stream,
                self._local,
                self._secret,
                self._chance,
                timeout_s=self._handshake_s,
                purpose=purpose,
                directories=self._directories(),
                admits_others=self._admits_others,
                # the controller tells a removed node that it was removed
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
        """Close all streams because this node stops."""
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
        """Serve the replica stream of one follower."""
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
        session = ReplicaSession(follower, epoch, self._manager.find, self._manager.clock, self._manager.giving)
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
        """Serve the questions of another broker about transactions."""
        response, stream, peer = await self._accept(request, "transaction")
        if peer is not None:
            try:
                await CoordinatorStream(stream, self._answer_transactions, BrokerId(peer.node_id)).run()
            finally:
                self._open.pop(stream, None)
        return response

    # --- requests of clients -----------------------------------------------------------------------------------------

    async def client(
        self, request: web.Request, message_bytes_max: int
    ) -> tuple[web.StreamResponse, WebSocketStream | None]:
        """Accept a stream on which another node sends requests of the SDK. The caller must close it."""
        response, stream, peer = await self._accept(request, "client", message_bytes_max)
        self._open.pop(stream, None)
        return response, None if peer is None else stream
