"""Raft messages over WebSockets. The node that opens a stream sends on it, so each direction has its own socket.

PySyncObj requires that messages between two nodes arrive in order and at most once, and that a connection which lost a
message ends. So each frame has its number on the connection, a gap ends the connection, and a peer's new connection
ends its old one.

    frame  | sequence on this connection, from 0: u64 | message (codec.py) ... |

This module never calls the engine. It puts events into an inbox, which the driver empties between ticks.
"""

import asyncio
import struct
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import NamedTuple, TypeAlias

import aiohttp
import structlog
from aiohttp import web
from pysyncobj.node import Node

from ottla.common.backoff import Backoff
from ottla.common.randomness import RandomSource
from ottla.common.tasks import retrieve_exception, wait_at_most
from ottla.wire.accept import accept_stream
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.upgrade import open_stream

from ..peers.feature_levels import KNOWN
from ..peers.handshake import (
    DIRECTORY_COPIED,
    LOG_WENT_BACK,
    OTHER_GENERATION,
    HandshakeRefused,
    PeerIdentity,
    accept,
    introduce,
)
from ..peers.identity import Acknowledged, DuplicateNodeDetector
from ..peers.session import PeerSession
from .barrier import BarrierTransport
from .codec import MAX_MESSAGE_BYTES, AppendEntries, MalformedMessage, RaftMessage, decode, encode
from .voter_set import VoterEndpoint as VoterEndpoint

log = structlog.get_logger(__name__)


# --- outbound queue ---------------------------------------------------------------------------------------------------
# Messages to one peer are sent at once while the connection accepts them, and otherwise from a bounded queue.

QUEUE_MESSAGES_MAX = 10_000
QUEUE_BYTES_MAX = 16 << 20
SEQUENCE = struct.Struct(">Q")
"""Start of each frame: its number on the connection, from 0."""


class Outbound:
    """The queue and connection to one peer.

    A connection exists between ``open`` and ``close``. Messages that it did not send are dropped when it ends.
    """

    def __init__(self) -> None:
        self.met = asyncio.Event()  # set when the peer connects to this node, which shows that it can be dialed
        self._stream: WebSocketStream | None = None
        self._over: asyncio.Event | None = None  # set when this connection is of no more use
        self._sequence = 0
        self._heartbeat: bytes | None = None
        self._last_index = -1  # of the newest message with entries
        self._queue: deque[bytes] = deque()
        self._queued_bytes = 0
        self._draining: asyncio.Task[None] | None = None

    @property
    def up(self) -> bool:
        return self._stream is not None and self._over is not None and not self._over.is_set()

    def open(self, stream: WebSocketStream) -> asyncio.Event:
        """Send over ``stream`` from now on. Returns an event that is set when the stream has ended or failed."""
        self._stream, self._over = stream, asyncio.Event()
        stream.deliver(lambda _: None, self._over.set)  # the peer sends only pongs and a close frame on this stream
        return self._over

    def close(self) -> None:
        if self._draining is not None:
            self._draining.cancel()
        self._draining = self._stream = self._over = None
        self._sequence = 0
        self._heartbeat = None
        self._queue.clear()
        self._queued_bytes = 0

    def put(self, message: RaftMessage) -> None:
        """Send a message now or queue it. If too much is queued, the connection is closed."""
        data = encode(message)
        if isinstance(message, AppendEntries) and message.entries:
            self._last_index = message.prev_index + len(message.entries)
        # An empty message that follows the newest entries would be rejected if it came before them.
        if isinstance(message, AppendEntries) and not message.entries and message.prev_index != self._last_index:
            self._heartbeat = data  # overtakes bulk data; only the newest heartbeat matters
        else:
            self._queue.append(data)
            self._queued_bytes += len(data)
        self._flush()
        if len(self._queue) > QUEUE_MESSAGES_MAX or self._queued_bytes > QUEUE_BYTES_MAX:
            self._give_up()

    def _flush(self) -> None:
        stream = self._stream
        try:
            while stream is not None and self._draining is None and (data := self._take()) is not None:
                stream.send(SEQUENCE.pack(self._sequence) + data)
                self._sequence += 1
                if not stream.writable:
                    self._draining = asyncio.create_task(self._drain(stream))
        except StreamEnded:
            self._give_up()

    def _take(self) -> bytes | None:
        if self._heartbeat is not None:
            data, self._heartbeat = self._heartbeat, None
            return data
        if not self._queue:
            return None
        data = self._queue.popleft()
        self._queued_bytes -= len(data)
        return data

    async def _drain(self, stream: WebSocketStream) -> None:
        try:
            await stream.drain()
            self._draining = None
            self._flush()
        except StreamEnded:
            self._give_up()
        except Exception:  # a bug; without this, messages would be queued and never sent
            log.exception("sending to a voter failed, so the connection ends")
            self._give_up()

    def _give_up(self) -> None:
        if self._over is not None:
            self._over.set()


# --- transport --------------------------------------------------------------------------------------------------------

RAFT_PATH = "/internal/raft"
INBOX_MAX = 2_000
BACKOFF_FIRST_S = 0.05
BACKOFF_MAX_S = 1.0
PING_S = 2.0
UNHEARD_S = 2 * PING_S
"""The accepting end pings only if the other end's pings are missing. A host that lost power closes no connection."""
CONNECT_TIMEOUT_S = 3.0
BAD_FRAME = b"OTTLA-BAD-FRAME"
"""Reason in the close frame of a stream that brought an invalid message."""


class Connected(NamedTuple):
    """The connection for messages to ``node_id`` is up, or lost."""

    node_id: int
    up: bool


class Received(NamedTuple):
    """A message from ``node_id`` was received."""

    node_id: int
    message: RaftMessage


TransportEvent: TypeAlias = Connected | Received


class RaftTransport(BarrierTransport):
    """All Raft streams of one voter. ``wake`` is called when an event is in the inbox.

    It also accepts streams from nodes that the local log does not name yet, and connects to the address in their
    handshake: a new leader may be among them. If a node cannot be reached at its address in the log, its last seen
    address is tried. ``addresses`` has all nodes to which this voter connects. ``refused`` is called when a handshake
    fails because the two nodes follow different generations of the quorum.

    In its handshake, a leader sends the voter's last acknowledgement, which ``acknowledged_by`` returns. The voter
    refuses the stream if ``has_forgotten`` is true for that acknowledgement. Two processes that run as one node are
    both refused.
    """

    def __init__(
        self,
        local: PeerIdentity,
        peers: Mapping[int, VoterEndpoint],
        secret: bytes | None,
        rng: RandomSource,
        wake: Callable[[], None],
        cluster_level: Callable[[], int] = lambda: KNOWN.oldest,
        refused: Callable[[], None] = lambda: None,
        acknowledged_by: Callable[[int], Acknowledged | None] = lambda node_id: None,
        has_forgotten: Callable[[Acknowledged], bool] = lambda acknowledged: False,
    ) -> None:
        super().__init__()
        self._acknowledged_by = acknowledged_by
        self._has_forgotten = has_forgotten
        self._twins = DuplicateNodeDetector()
        self._refused = refused
        self._cluster_level = cluster_level
        self._local = local
        self._peers: dict[int, VoterEndpoint] = {}
        self._guests: dict[int, VoterEndpoint] = {}  # all nodes that have connected here
        self.addresses: dict[int, VoterEndpoint] = {}
        self._named: dict[int, VoterEndpoint] = {}  # the same nodes, at the addresses in the log or their handshakes
        self._seen: dict[int, VoterEndpoint] = {}  # where nodes were seen, which may be elsewhere
        self._secret = secret
        self._rng = rng
        self._wake = wake
        self._directories: dict[int, str] | None = None
        self._links: dict[int, Outbound] = {}
        self._inbound: dict[int, WebSocketStream] = {}
        self._inbox: deque[TransportEvent] = deque()
        self._held_back: list[WebSocketStream] = []  # not read until the inbox has space
        self._session: PeerSession | None = None
        self._dialers: dict[int, asyncio.Task[None]] = {}
        self._ending: set[asyncio.Task[None]] = set()
        self.refusals: dict[int, HandshakeRefused] = {}  # the last refusal of each peer, for status pages
        self.follow(peers)

    # Called by the engine

    def deliver(self, node: Node, message: RaftMessage) -> bool:
        """Queue ``message`` for ``node``. Returns False if there is no connection."""
        link = self._links.get(node.id)
        if link is None or not link.up:
            return False
        link.put(message)
        return True

    def take_events(self) -> list[TransportEvent]:
        """Return all events since the last call, in order."""
        events = list(self._inbox)
        self._inbox.clear()
        held_back, self._held_back = self._held_back, []
        for stream in held_back:
            stream.resume()
        return events

    def _happened(self, event: TransportEvent) -> None:
        self._inbox.append(event)
        self._wake()

    # Start and stop

    def start(self, session: PeerSession) -> None:
        """Connect to every peer from now on, through ``session``, which the caller must close later."""
        self._session = session
        self._connect()

    def follow(self, peers: Mapping[int, VoterEndpoint]) -> None:
        """Set the peers to dial. Other outgoing connections are closed, unless their node is connected to this one."""
        self._peers = dict(peers)
        self._connect()

    def seen(self, node_id: int, host: str, port: int) -> None:
        """Record an alternative address of a node, which is tried if its regular address fails."""
        self._seen[node_id] = VoterEndpoint(host, port)

    def is_elsewhere(self, node_id: int) -> bool:
        """Return whether a node is dialed at another address than the one in the log or in its handshake."""
        return self.addresses.get(node_id) != self._named.get(node_id)

    def _try_elsewhere(self, node_id: int, named: VoterEndpoint) -> None:
        """Alternate between a node's address in the Raft log and its last seen one, for the next connection attempt."""
        seen = self._seen.get(node_id)
        if seen is not None and self._named.get(node_id) == named:
            moved = seen._replace(directory_id=named.directory_id)  # whose proof is still demanded
            self.addresses[node_id] = moved if self.addresses[node_id] == named else named

    def _connect(self) -> None:
        known = {node_id: peer.directory_id for node_id, peer in self._peers.items() if peer.directory_id is not None}
        self._directories = known or None
        wanted = {**self._guests, **self._peers}
        for node_id in [node_id for node_id, peer in self._named.items() if wanted.get(node_id) != peer]:
            del self._named[node_id], self.addresses[node_id], self._links[node_id]
            self._end_dialing(node_id)
        for node_id, peer in wanted.items():
            if node_id not in self._named:
                self._named[node_id] = self.addresses[node_id] = peer
                self._links[node_id] = Outbound()
            if self._session is not None and node_id not in self._dialers:
                work = self._dial(node_id, peer, self._links[node_id])
                self._dialers[node_id] = asyncio.create_task(work, name=f"raft-to-{node_id}")

    def _end_dialing(self, node_id: int) -> None:
        task = self._dialers.pop(node_id, None)
        if task is not None:
            task.cancel()
            self._ending.add(task)
            task.add_done_callback(self._ending.discard)

    async def stop(self) -> None:
        self._session = None
        for node_id in list(self._dialers):
            self._end_dialing(node_id)
        await asyncio.gather(*self._ending, return_exceptions=True)
        await asyncio.gather(*(stream.close() for stream in list(self._inbound.values())))

    # Sending

    async def _dial(self, node_id: int, peer: VoterEndpoint, link: Outbound) -> None:
        backoff = Backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S)
        while True:
            # Clear it here and not during the pause: the peer may connect while this node still dials in vain.
            link.met.clear()
            at = self.addresses[node_id]
            try:
                await self._converse(node_id, at, link)
                backoff.reset()
            except HandshakeRefused as refused:
                if self.refusals.get(node_id) is None or self.refusals[node_id].code != refused.code:
                    log.warning(f"node {node_id} at {at.host}:{at.port}: {refused}")
                self.refusals[node_id] = refused
                self._note(refused)
                self._try_elsewhere(node_id, peer)  # another node may have this one's former address
                backoff.pause_s = BACKOFF_MAX_S
            except aiohttp.ClientError, OSError, TimeoutError:
                self._try_elsewhere(node_id, peer)
            except Exception:  # a bug; without this, the peer would never be dialed again
                log.exception(f"node {node_id} at {at.host}:{at.port}: the connection failed")
            await self._pause(link, backoff.next_s() * (0.5 + self._rng.random() / 2))

    def _note(self, refused: Exception) -> None:
        if isinstance(refused, HandshakeRefused) and refused.code == OTHER_GENERATION:
            self._refused()

    async def _pause(self, link: Outbound, seconds: float) -> None:
        # The pause ends early when the peer connects to this node, because no response, not even a vote, can reach the
        # peer before this node has connected to it.
        await asyncio.sleep(min(seconds, BACKOFF_FIRST_S))
        await wait_at_most(seconds - BACKOFF_FIRST_S, link.met.wait())

    async def _converse(self, node_id: int, peer: VoterEndpoint, link: Outbound) -> None:
        """Connect to a peer and send until the connection ends. Raises if it cannot connect."""
        assert self._session is not None
        async with asyncio.timeout(CONNECT_TIMEOUT_S):
            stream = await open_stream(
                self._session, peer.url + RAFT_PATH, self._rng, message_bytes_max=4096, ping_interval_s=PING_S
            )
        try:
            await introduce(
                stream,
                self._local,
                "raft",
                self._secret,
                self._rng,
                expected=node_id,
                directories=None if peer.directory_id is None else {node_id: peer.directory_id},
                cluster_level=self._cluster_level(),
                certificate=stream.server_certificate,
                acknowledged=self._acknowledged_by(node_id),
            )
            self.refusals.pop(node_id, None)
            over = link.open(stream)
            self._happened(Connected(node_id, up=True))
            try:
                await over.wait()
            finally:
                link.close()
                self._happened(Connected(node_id, up=False))
        finally:
            await stream.close()

    # Receiving

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """The aiohttp handler of RAFT_PATH: accept a peer's stream, and receive its Raft messages until it ends."""
        if self._session is None:
            raise web.HTTPServiceUnavailable(text="OTTLA-NOT-READY: Raft has not started on this node\n")
        response, stream = await accept_stream(
            request, message_bytes_max=MAX_MESSAGE_BYTES + SEQUENCE.size, ping_interval_s=UNHEARD_S
        )
        try:
            peer = await accept(
                stream,
                self._local,
                self._secret,
                self._rng,
                purpose="raft",
                directories=self._directories,
                admits_others=True,
                cluster_level=self._cluster_level(),
                certificate=stream.server_certificate,
                admit=partial(self._admit, asyncio.get_running_loop().time()),
            )
        except (HandshakeRefused, ConnectionError) as refused:
            log.warning(f"refused a Raft stream from {request.remote}: {refused}")
            self._note(refused)
            return response
        if self._session is None or not self._welcome(peer):
            await stream.close()
            return response
        self._links[peer.node_id].met.set()
        self._end_inbound(peer.node_id)
        self._inbound[peer.node_id] = stream
        try:
            await self._receive(peer.node_id, stream)
        finally:
            if self._inbound.get(peer.node_id) is stream:
                del self._inbound[peer.node_id]
                if self._guests.pop(peer.node_id, None) is not None:
                    self._connect()
            await stream.close()
        return response

    def _admit(self, began: float, peer: PeerIdentity, acknowledged: Acknowledged | None) -> None:
        if self._twins.has_twin(peer.node_id, peer.incarnation, began, asyncio.get_running_loop().time()):
            self._end_inbound(peer.node_id)
            if self._guests.pop(peer.node_id, None) is not None:
                self._connect()
            raise HandshakeRefused(
                DIRECTORY_COPIED,
                f"two processes run as node {peer.node_id}, on copies of one data directory; one is at "
                f"{peer.host}:{peer.port}. Neither votes until you stop the one on the clone.",
            )
        if acknowledged is not None and self._has_forgotten(acknowledged):
            raise HandshakeRefused(
                LOG_WENT_BACK,
                f"node {self._local.node_id} lacks entries that it has acknowledged. It runs on an old snapshot of its "
                "disk, or the disk has lost synced data. It does not vote until it has the entries again.",
            )

    def _end_inbound(self, node_id: int) -> None:
        """Close a node's stream. From here on, its frames are ignored."""
        old = self._inbound.pop(node_id, None)
        if old is not None:
            closing = asyncio.create_task(old.close())
            closing.add_done_callback(retrieve_exception)

    def _welcome(self, peer: PeerIdentity) -> bool:
        """Start dialing the address in a peer's handshake. Returns False if no address of that peer is known."""
        if peer.host:
            self.seen(peer.node_id, peer.host, peer.port)
            # Even if the log names this node now: a snapshot may replace the voters by others.
            self._guests[peer.node_id] = VoterEndpoint(peer.host, peer.port, peer.directory_id)
            self._connect()
        return peer.node_id in self._links

    async def _receive(self, node_id: int, stream: WebSocketStream) -> None:
        over, expected, malformed = asyncio.Event(), 0, False

        def take(data: Payload) -> None:
            nonlocal expected, malformed
            if self._inbound.get(node_id) is not stream or over.is_set():
                over.set()
                return
            try:
                message = _decode_frame(data, expected)
            except MalformedMessage as error:
                log.warning(f"ended the Raft stream of node {node_id}: {error}")
                malformed = True
                over.set()
                return
            expected += 1
            self._happened(Received(node_id, message))
            if len(self._inbox) >= INBOX_MAX:
                stream.pause()
                self._held_back.append(stream)

        stream.deliver(take, over.set)
        await over.wait()
        if malformed:
            await stream.close(CloseCode.PROTOCOL_ERROR, BAD_FRAME)


def _decode_frame(data: Payload, expected: int) -> RaftMessage:
    if len(data) < SEQUENCE.size:
        raise MalformedMessage(f"a frame of {len(data)} bytes is too short")
    (sequence,) = SEQUENCE.unpack_from(data)
    if sequence != expected:
        raise MalformedMessage(f"received frame {sequence}, but {expected} was expected")
    return decode(memoryview(data)[SEQUENCE.size :])
