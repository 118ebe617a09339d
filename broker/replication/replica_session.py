"""The leader's side of one follower's stream: an incremental fetch session (KIP-227) that ends with the stream.

The session remembers every partition that the follower named. A request names only partitions that changed, and a
response contains only partitions with new data, offsets or errors. So idle partitions cost nothing.

    idle    the follower has the whole log; an append makes the partition ready
    ready   the next response reads it
    sent    its batches are in flight; the follower's next fetch offset makes it idle or ready
    pushed  it has a backlog, which push_sender.py sends; a fetch after the last push makes it idle or ready

A fetch offset acknowledges the records below it. A follower that has not synced them yet says so, and acknowledges them
in a later message. So the next records travel while its disk works.

A new high watermark makes no partition ready. It is sent with the next response, even one for another partition. An
error removes the partition from the session, and the follower names it again.

Responses use a compact encoding (protocol/frames.py), unless they have errors or the follower cannot read it.
"""

import asyncio
import math
from collections.abc import Callable

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.log.environment.file_region import Content
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import LogError
from ottla.log.model import BrokerEpoch, BrokerId, Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResponse, FetchResult, ReplicaFetchRequest
from ottla.protocol.frames import (
    SHORT,
    SYNCED,
    UNSYNCED,
    BadFrame,
    PartitionNumbers,
    ShortPosition,
    ShortResult,
    decode_request,
    decode_short_request,
    encode_short_response,
    frame_parts,
)
from ottla.raft.consensus.transport import BAD_FRAME
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.zero_copy import MessagePart

from ..errors import ApiError
from ..metrics.node_metrics import Metrics
from .absent_replicas import AbsentReplicas
from .push_messages import RECEIPT, Receipt, decode_receipt
from .push_sender import Backlog, PushSender
from .replica import (
    Replica,
    check_epoch,
    check_position,
    failed_read,
    is_in_newest_epoch,
    read_data,
    refusal,
    response_of,
)
from .replica_roles import PartitionLeader, SessionClock
from .throttle import HELD_BACK_S_MAX, TokenBucket

log = structlog.get_logger(__name__)

RESPONSE_BYTES_MAX = 4 << 20
"""Limit of one response; a single larger batch may exceed it."""
MARKER_BYTES = 78
"""The size of a transaction marker. The next transaction follows within a round trip, so its first batch is pushed."""
RESPONSE_PARTITIONS_MAX = 500
"""Limit of the partitions with batches in one response. The follower appends all of them in one step."""


class CachedPartition:
    """One partition of a fetch session, in one leader epoch. ``leader`` is the ``PartitionLeader`` of this epoch."""

    __slots__ = (
        "backlog",
        "fetch",
        "has_caught_up",
        "leader",
        "number",
        "refused_offset",
        "replica",
        "sent",
        "sent_end",
        "sent_high_watermark",
        "sent_log_start",
        "session",
    )

    def __init__(
        self, session: "ReplicaSession", replica: Replica, leader: PartitionLeader, fetch: FetchPartition, number: int
    ) -> None:
        self.session = session
        self.number = number  # in short messages
        self.replica = replica
        self.leader = leader
        self.fetch = fetch
        self.sent = False  # data was sent for this fetch; no more until the follower names its next offset
        self.sent_end = -1  # of a response in flight that has only a marker
        self.sent_high_watermark = self.sent_log_start = -1
        self.backlog: Backlog | None = None  # while it is pushed
        self.refused_offset = -1  # the follower has not appended a push at this offset
        self.has_caught_up = False  # a throttled read has reached the log's end

    def is_in_sync(self) -> bool:
        """Return whether the high watermark waits for the follower."""
        isr, follower = self.leader.isr, self.session.follower
        return follower in isr.committed or (isr.pending is not None and follower in isr.pending)

    def is_throttled(self) -> bool:
        return not self.has_caught_up and self.leader.is_throttled(self.session.follower)

    def end_of(self, offset: Offset, data: Content) -> Offset:
        """Return the offset after the batches just read at ``offset``. Raises LogError, OSError and ReadPending."""
        return self.replica.loader.attempt(self.replica.log.end_of_read, offset, data)

    def result(self, size: int) -> ShortResult:
        """Return the partition's part of a response with ``size`` bytes of batches, and note the offsets as sent."""
        self.sent_high_watermark = high_watermark = self.leader.high_watermark
        self.sent_log_start = log_start = self.replica.log.log_start_offset
        return self.number, self.leader.leader_epoch, size, high_watermark, log_start

    def readable(self, replica: Replica) -> None:
        """Note that the replica's log grew or its role changed, and wake the stream."""
        if not self.sent or self.replica.leader is not self.leader:
            session = self.session
            if not session.ready:  # otherwise the stream is awake, or has no fetch to respond to
                session.on_ready()
            session.ready[self] = None
        elif self.backlog is not None and self.session.pushes is not None and self.is_in_sync():
            self.session.pushes.appended(self.backlog)
        elif self.sent_end >= 0:
            end, self.sent_end = Offset(self.sent_end), -1
            if self.backlog is None and self.session.pushes is not None and end > self.fetch.fetch_offset:
                self.session.pushes.follow_up(self, end)

    def advanced(self, replica: Replica) -> None:
        """Have the next response carry the replica's new high watermark. This does not wake the stream."""
        self.session.advanced[self] = None


class ReplicaSession:
    """One follower's fetch session. ``find`` returns this broker's replica of a partition, or None.

    ``ready`` has the partitions that may have data to send, in the order in which they became ready.
    ``on_ready`` is called when there is something to send. It must not call ``collect`` itself.
    """

    def __init__(
        self,
        follower: BrokerId,
        broker_epoch: BrokerEpoch,
        find: Callable[[TopicIdPartition], Replica | None],
        clock: Clock,
        leader_throttle: TokenBucket | None = None,
        absent: AbsentReplicas | None = None,
    ) -> None:
        self.follower = follower
        self.clock = SessionClock(clock.monotonic(), broker_epoch)
        self._find = find
        self._time = clock
        self._absent = absent
        self.pushes: PushSender | None = None  # if the follower accepts them
        self._out_of_sync_bytes = 0  # in the response that is being built
        self.throttle = leader_throttle if leader_throttle is not None else TokenBucket(lambda: None, clock)
        self._held_back: dict[CachedPartition, None] = {}  # ready, but throttled
        self._let_go: asyncio.TimerHandle | None = None
        self._entries: dict[int, CachedPartition] = {}  # by number
        self.ready: dict[CachedPartition, None] = {}
        self.advanced: dict[CachedPartition, None] = {}  # the follower may not know their offsets
        self.errors: dict[int, FetchResult] = {}  # to be sent, by number
        self._numbers = PartitionNumbers()
        self.on_ready: Callable[[], None] = lambda: None

    # --- requests ----------------------------------------------------------------------------------------------------

    def receive(self, request: ReplicaFetchRequest) -> None:
        """Apply a request's acknowledgements and changes at once."""
        self.clock.heard_at_s = self._time.monotonic()
        for topic_id, partition in request.forgotten:
            if (number := self._numbers.forget(TopicIdPartition(topic_id, partition))) is not None:
                self._forget(number)
        for fetch in request.changed:
            self._name(fetch)

    def receive_short(self, positions: list[ShortPosition]) -> None:
        """Apply a fetch in the compact encoding, which has only new offsets for partitions already in the session."""
        self.clock.heard_at_s = self._time.monotonic()
        for number, offset in positions:
            acknowledges = number < UNSYNCED
            entry = self._entries.get(number if acknowledges else number - UNSYNCED)
            if entry is None:
                continue  # an error is in flight, after which the follower names the partition again
            fetch, replica = entry.fetch, entry.replica
            fetch.fetch_offset = offset  # the other fields were checked when the partition was named
            epoch = fetch.last_fetched_epoch  # None: its log is empty, and may have to begin after restored parts
            if replica.leader is entry.leader and epoch is not None and is_in_newest_epoch(replica.log, offset, epoch):
                self._continue(entry, offset, None, acknowledges)
            else:
                self._name(fetch, acknowledges)

    def receive_synced(self, positions: list[ShortPosition]) -> None:
        """Apply the acknowledgements of records that the follower had not synced at their fetch."""
        self.clock.heard_at_s = self._time.monotonic()
        for number, offset in positions:
            entry = self._entries.get(number)
            # Only up to the fetch offset is the follower's log known to agree with this one.
            if entry is not None and entry.replica.leader is entry.leader and offset <= entry.fetch.fetch_offset:
                entry.replica.follower_fetched(self.follower, offset, self.clock)

    def receive_receipt(self, receipt: Receipt) -> None:
        """Raises BadFrame."""
        if self.pushes is None:
            raise BadFrame("a receipt comes from a follower that accepts no pushes")
        self.clock.heard_at_s = self._time.monotonic()
        if receipt.confirms:
            self.pushes.confirm(receipt)

    def _name(self, fetch: FetchPartition, acknowledges: bool = True) -> None:
        """Add a fetched partition to the session or update it, or queue an error if the fetch is invalid."""
        key = TopicIdPartition(fetch.topic_id, fetch.partition)
        number, replica = self._numbers.name(key), self._find(key)
        if replica is None:
            message = "this broker does not have this partition (yet)"
            self._refuse(number, FetchResult(*key, ErrorCode.UNKNOWN_TOPIC_ID, message=message))
            return
        try:
            leader = check_epoch(replica, fetch.current_leader_epoch)
            if (diverging := check_position(replica, fetch)) is not None:
                self._refuse(number, response_of(replica, leader, 0, diverging))
                return
            if fetch.fetch_offset < replica.pointer.restored_end and replica.pointer.has_records:
                raise ApiError(
                    ErrorCode.REPLICA_NOT_AVAILABLE, f"replicas of {replica.name} begin after its restored parts"
                )
            if self.follower not in leader.followers:
                raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "not a replica")
        except ApiError as refused:
            self._refuse(number, refusal(replica, fetch, refused.error, str(refused)))
            return
        if fetch.damaged:
            fetch.damaged = False  # a short request continues this one
            replica.on_suspicion(replica, Offset(fetch.fetch_offset))
        entry = self._entries.get(number)
        if entry is None or entry.leader is not leader:
            self._forget(number)
            entry = self._entries[number] = CachedPartition(self, replica, leader, fetch, number)
            replica.watch_log(entry)
        entry.fetch = fetch
        log_start = None if fetch.log_start_offset is None else Offset(fetch.log_start_offset)
        self._continue(entry, Offset(fetch.fetch_offset), log_start, acknowledges)
        # A follower that has missed a trim, but no record, joins the ISR at once. It must learn the new log start
        # offset before that, and not when this fetch times out, or as the next leader it would serve deleted records.
        if entry.sent_log_start < 0 and not entry.sent and (log_start or 0) < replica.log.log_start_offset:
            self.ready[entry] = None

    def _continue(self, entry: CachedPartition, offset: Offset, log_start: Offset | None, acknowledges: bool) -> None:
        """Apply a fetch: the follower has everything below ``offset``."""
        backlog, entry.sent_end = entry.backlog, -1
        entry.sent = backlog is not None and self.pushes is not None and self.pushes.continues(backlog, offset)
        if acknowledges:
            entry.replica.follower_fetched(self.follower, offset, self.clock, log_start)
        if offset < entry.leader.log_end and not entry.sent:
            self.ready[entry] = None
        elif self.ready:
            self.ready.pop(entry, None)
        self.advanced[entry] = None  # the next response has its high watermark and log start, if they are new

    def _refuse(self, number: int, result: FetchResult) -> None:
        """Drop the partition from the session and send an error. The follower must name the partition again."""
        self._forget(number)
        self.errors[number] = result

    def _forget(self, number: int) -> None:
        self.errors.pop(number, None)
        if (entry := self._entries.pop(number, None)) is not None:
            for entries in (self.ready, self.advanced, self._held_back):
                entries.pop(entry, None)
            entry.replica.unwatch(entry)
            if self.pushes is not None and entry.backlog is not None:
                self.pushes.drop(entry.backlog)

    def close(self) -> None:
        """End the session because its stream is gone. The follower's acknowledgements remain valid."""
        self.clock.closed = True
        if self._let_go is not None:
            self._let_go.cancel()
        if self.pushes is not None:
            self.pushes.close()
        for number in list(self._entries):
            self._forget(number)

    # --- responses ----------------------------------------------------------------------------------------------------

    def collect(self, budget: int) -> tuple[FetchResponse, list[Content]]:
        """Build the next response as a FetchResponse, which can carry errors too, and return it with its batches."""
        short, parts = self.collect_short(budget)
        results = []
        for number, _, size, _, _ in short:
            entry = self._entries[number]
            results.append(response_of(entry.replica, entry.leader, size, None))
        errors, self.errors = self.errors, {}
        return FetchResponse((*results, *errors.values())), parts

    def collect_short(self, budget: int) -> tuple[list[ShortResult], list[Content]]:
        """Build the next response in the compact encoding, and return its partition results and their batches.

        It has up to ``budget`` bytes, or one larger batch, and all changed offsets. ``errors`` stay queued.
        """
        results: list[ShortResult] = []
        parts: list[Content] = []
        self._out_of_sync_bytes = 0
        for entry in [*self.ready]:
            if budget <= 0 or len(parts) >= RESPONSE_PARTITIONS_MAX:
                break
            del self.ready[entry]
            data = self._read(entry, budget, not parts)
            if size := len(data):
                entry.sent = True
                results.append(entry.result(size))
                parts.append(data)
                budget -= size
        for entry in self.advanced:
            replica, leader = entry.replica, entry.leader
            if replica.leader is leader and (
                entry.sent_high_watermark != leader.high_watermark
                or entry.sent_log_start != replica.log.log_start_offset
            ):
                results.append(entry.result(0))
        self.advanced.clear()
        return results, parts

    def _read(self, entry: CachedPartition, budget: int, is_first: bool) -> Content:
        """Return the next batches of a ready partition, or nothing if the partition gets an error or must wait."""
        replica, leader, fetch = entry.replica, entry.leader, entry.fetch
        if replica.leader is not leader:
            message = f"{replica.name} has a new leader epoch"
            self._refuse(entry.number, refusal(replica, fetch, ErrorCode.NOT_LEADER_OR_FOLLOWER, message))
            return b""
        try:
            if not entry.is_in_sync():
                return self._read_out_of_sync(entry, budget, is_first)
            data = self._read_fitting(entry, budget, budget, is_first)
            if 4 * len(data) > fetch.max_bytes:
                self._read_ahead(entry, data)
            elif len(data) == MARKER_BYTES:
                entry.sent_end = entry.end_of(Offset(fetch.fetch_offset), data)
            return data
        except ReadPending as pending:
            pending.call_when_ready(replica.wake_followers)
        except (LogError, OSError) as error:
            self.fail(entry, Offset(fetch.fetch_offset), error)
        return b""

    def _read_fitting(self, entry: CachedPartition, size: int, budget: int, is_first: bool) -> Content:
        data = self.read(entry, entry.fetch, size)
        if not is_first and len(data) > budget:
            self.ready[entry] = None  # a larger batch needs a response of its own: it comes first in a later one
            return b""
        return data

    def _read_ahead(self, entry: CachedPartition, data: Content) -> None:
        """Have the records after ``data`` pushed."""
        if self.pushes is not None:
            self.pushes.read_ahead(entry, entry.end_of(Offset(entry.fetch.fetch_offset), data), len(data))

    def _read_out_of_sync(self, entry: CachedPartition, budget: int, is_first: bool) -> Content:
        """Read a partition that no write waits for. With pushes, a response has only a small rest of a log."""
        pushes, offset = self.pushes, Offset(entry.fetch.fetch_offset)
        size = self.allowance(entry, budget)
        if pushes is not None:
            size = 0 if pushes.is_paused(entry) else min(size, pushes.response_bytes_max - self._out_of_sync_bytes)
        if size <= 0 and offset < entry.leader.log_end:
            if pushes is None:
                self._hold_back(entry)
            else:
                pushes.catch_up(entry)
            return b""
        data = self._read_fitting(entry, size, budget, is_first)
        if not data:
            return data
        end = entry.end_of(offset, data)
        if pushes is not None and (len(data) > size or end < entry.leader.log_end):
            pushes.catch_up(entry)
            return b""
        self._out_of_sync_bytes += len(data)
        self.charge(entry, len(data), end)
        return data

    def read(self, entry: CachedPartition, fetch: FetchPartition, size: int) -> Content:
        """Return the batches for ``fetch``, unless a removal notice is due. Raises LogError, OSError, ReadPending."""
        if fetch.fetch_offset < entry.replica.log.removals.below and self._sends_notice(entry):
            return b""
        # Epoch and position were checked when the partition was named in this epoch. A leader's log only grows.
        data = read_data(entry.replica, fetch, size, entry.leader.log_end)
        if not data:
            self.advanced[entry] = None  # it was woken for a new log start offset
        return data

    def fail(self, entry: CachedPartition, offset: Offset, error: LogError | OSError) -> None:
        """Send the error of a read at ``offset``."""
        self._refuse(entry.number, failed_read(entry.replica, replace(entry.fetch, fetch_offset=offset), error))

    def allowance(self, entry: CachedPartition, budget: int) -> int:
        """Return how much of ``budget`` the leader's throttle permits for a partition."""
        allowance = self.throttle.allowance() if entry.is_throttled() else None
        return budget if allowance is None else min(budget, allowance)

    def charge(self, entry: CachedPartition, size: int, end: Offset) -> None:
        """Count a read that ends at ``end`` against the leader's throttle, if that covers the partition."""
        if entry.is_throttled():
            self.throttle.take(size)
            entry.has_caught_up = end >= entry.leader.log_end and self.follower not in entry.leader.adding

    def _sends_notice(self, entry: CachedPartition) -> bool:
        """Tell a follower that it may have missed compacted tombstones, in place of data. Returns whether it did."""
        replica, fetch = entry.replica, entry.fetch
        notice = None if self._absent is None else self._absent.notice_for(replica, self.follower, fetch.removals)
        if notice is not None:
            message = f"{replica.name} may lack tombstones below offset {notice.below}"
            refused = refusal(replica, fetch, ErrorCode.OFFSET_OUT_OF_RANGE, message)
            refused.removed = notice
            self._refuse(entry.number, refused)
        return notice is not None

    def _hold_back(self, entry: CachedPartition) -> None:
        """Send the partition's data later, when the throttle permits it."""
        self._held_back[entry] = None
        if self._let_go is None:
            self._let_go = asyncio.get_running_loop().call_later(
                min(self.throttle.wait_s(), HELD_BACK_S_MAX), self._release
            )

    def _release(self) -> None:
        self._let_go = None
        self.ready.update({entry: None for entry in self._held_back if not entry.sent})
        self._held_back.clear()
        self.on_ready()


# --- follower stream --------------------------------------------------------------------------------------------------
# The leader's end of a follower's stream: it responds to fetches in the order of their arrival, without a task.
#
# A fetch completes as soon as there are data or errors. It gets an empty response when its wait is over or a newer
# fetch arrives: a follower sends a second one only to get the first response now.

_NEVER = math.inf


class FollowerStream:
    """Handles the fetches of one follower's stream until it ends."""

    def __init__(self, stream: WebSocketStream, session: ReplicaSession, metrics: Metrics) -> None:
        self._stream = stream
        self._session = session
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._due_s = _NEVER  # the deadline of the fetch that waits, if one does
        self._wait_s = 0.0  # this and the next two are those of the last request in the full form
        self._bytes_max = 0
        self._is_short = False  # the follower reads short responses
        self._responses_sent = 0
        self._poll_scheduled = False  # a call of _poll is scheduled
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = _NEVER
        self._over = asyncio.Event()
        self._is_over = False  # a copy of ``_over`` that is faster to read
        self._close_code = CloseCode.OK
        self._reason = b""

    async def run(self) -> None:
        """Handle fetches until the follower disconnects or sends an invalid message."""
        self._session.on_ready = self._poll_soon
        self._stream.deliver(self._take, self._stop)
        try:
            await self._over.wait()
        finally:
            self._stop()
            if self._timer is not None:
                self._timer.cancel()
            self._session.close()
        await self._stream.close(self._close_code, self._reason)

    def _take(self, message: Payload) -> None:
        if self._is_over:
            return
        try:
            kind = message[0] if message else 0
            if self._session.clock.closed:
                self._end(CloseCode.OK)
            elif kind == RECEIPT:
                self._session.receive_receipt(decode_receipt(message))
            elif kind == SYNCED:
                self._session.receive_synced(decode_short_request(message))
            elif kind >= SHORT:
                self._session.receive_short(decode_short_request(message))
                self._await_response()
            else:
                self._receive(decode_request(message).message)
        except BadFrame as error:
            log.warning("replica.stream.refused", follower=self._session.follower, problem=str(error))
            self._end(CloseCode.PROTOCOL_ERROR, BAD_FRAME)
        except Exception:
            self._fail()

    def _receive(self, request: object) -> None:
        if not isinstance(request, ReplicaFetchRequest):
            raise BadFrame(f"{type(request).__name__} is not a request for this stream")
        self._wait_s, self._is_short = request.max_wait_ms / 1000, request.short
        self._bytes_max = min(request.max_bytes, RESPONSE_BYTES_MAX)
        if request.pushes and self._session.pushes is None:
            self._session.pushes = PushSender(self._session, self._push, self._fail)
        self._session.receive(request)
        self._await_response()

    def _await_response(self) -> None:
        if self._due_s < _NEVER:
            self._respond()
        if self._session.ready or self._session.errors:
            self._respond()
        else:
            self._due_s = self._loop.time() + self._wait_s
            if self._due_s < self._timer_due_s:
                self._set_timer()

    # --- responses ----------------------------------------------------------------------------------------------------

    def _poll_soon(self) -> None:
        # Not now, because the caller is appending, and may have more data for the same response.
        if not self._poll_scheduled:
            self._poll_scheduled = True
            self._loop.call_soon(self._poll)

    def _poll(self) -> None:
        self._poll_scheduled = False
        if self._due_s == _NEVER:
            return
        try:
            if self._session.ready or self._session.errors or self._due_s <= self._loop.time():
                self._respond()
            elif self._due_s < self._timer_due_s:
                self._set_timer()
        except Exception:
            self._fail()

    def _respond(self) -> None:
        if self._is_over:
            return
        self._due_s = _NEVER
        self._responses_sent += 1
        if self._is_short and not self._session.errors:
            results, parts = self._session.collect_short(self._bytes_max)
            head: Content = encode_short_response(results)
        else:
            head, *parts = frame_parts(self._responses_sent, *self._session.collect(self._bytes_max))
        size = 0
        for part in parts:
            size += len(part)
        self._metrics.bytes_to_replicas += size
        try:
            self._stream.send(head, *parts)
        except StreamEnded:
            self._stop()

    def _push(self, head: bytes, batches: MessagePart) -> None:
        self._metrics.bytes_to_replicas += len(batches)
        try:
            self._stream.send(head, batches)
        except StreamEnded:
            self._stop()

    def _set_timer(self) -> None:
        """Set the long poll's timer to ``_due_s``. Fetches with later deadlines reuse the running timer."""
        if self._timer is not None:
            self._timer.cancel()
        self._timer, self._timer_due_s = self._loop.call_at(self._due_s, self._expire), self._due_s

    def _expire(self) -> None:
        self._timer, self._timer_due_s = None, _NEVER
        self._poll()

    # --- the end -----------------------------------------------------------------------------------------------------

    def _end(self, code: CloseCode, reason: bytes = b"") -> None:
        self._close_code, self._reason = code, reason
        self._stop()

    def _stop(self) -> None:
        self._is_over = True
        self._over.set()

    def _fail(self) -> None:
        # The follower waits for this response, and this node for the next fetch. The stream must end, or both wait for
        # ever.
        log.exception("replica.stream.failed", follower=self._session.follower)
        self._end(CloseCode.INTERNAL_ERROR)
