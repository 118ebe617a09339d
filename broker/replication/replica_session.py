"""The leader's side of one follower's stream: an incremental fetch session (KIP-227) that ends with the stream.

The session remembers every partition that the follower named. A request names only partitions that changed, and a
response contains only partitions with new data, offsets or errors. So idle partitions cost nothing.
"""

import asyncio
import math
from collections import deque
from collections.abc import Callable, Iterable, Sequence

import structlog

from ottla.log.environment.clock import Clock
from ottla.log.environment.file_region import Content
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import LogError
from ottla.log.model import BrokerEpoch, BrokerId, Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResponse, FetchResult, RemovalNotice, ReplicaFetchRequest
from ottla.protocol.frames import (
    COMPACT,
    ONE_RESPONSE_HEAD_BYTES,
    BadFrame,
    CompactPosition,
    CompactResult,
    PartitionNumbers,
    decode_compact_request,
    decode_request,
    encode_compact_response,
    encode_one_response,
    frame_parts,
)
from ottla.raft.consensus.transport import BAD_FRAME
from ottla.wire.frames import CloseCode, Payload
from ottla.wire.stream import StreamEnded, WebSocketStream
from ottla.wire.zero_copy import MessagePart

from ..errors import ApiError
from ..metrics.node_metrics import Metrics
from .absent_replicas import AbsentReplicas
from .replica import (
    Replica,
    check_epoch,
    check_position,
    failed_read,
    is_in_newest_epoch,
    note_damage,
    read_checked,
    read_data,
    refusal,
    response_of,
)
from .replica_roles import PartitionLeader, SessionClock
from .throttle import TokenBucket

log = structlog.get_logger(__name__)

HELD_BACK_S_MAX = 1.0
"""Throttled partitions are checked again after this long: the follower may be in sync by then, and not throttled."""
RESPONSE_BYTES_MAX = 4 << 20
"""Limit of one response; a single larger batch may exceed it."""


class CachedPartition:
    """One partition of a session, in one leader epoch. ``leader`` is the leader object of this epoch."""

    __slots__ = ("fetch", "key", "leader", "number", "replica", "sent", "sent_high_watermark", "sent_log_start")

    def __init__(self, replica: Replica, leader: PartitionLeader, fetch: FetchPartition, number: int = 0) -> None:
        self.key = TopicIdPartition(fetch.topic_id, fetch.partition)
        self.number = number  # in compact messages
        self.replica = replica
        self.leader = leader
        self.fetch = fetch
        self.sent = False  # data was sent for this fetch; no more until the follower names its next offset
        self.sent_high_watermark: Offset | None = None
        self.sent_log_start: Offset | None = None

    @property
    def offsets_sent(self) -> bool:
        """Whether the follower knows the current high watermark and log start offset."""
        log_start = self.replica.log.log_start_offset
        return self.sent_high_watermark == self.leader.high_watermark and self.sent_log_start == log_start

    def mark_offsets_sent(self) -> None:
        """Note that the response being built contains high watermark and log start offset."""
        self.sent_high_watermark, self.sent_log_start = self.leader.high_watermark, self.replica.log.log_start_offset


def _compact_result(entry: CachedPartition, size: int) -> CompactResult:
    """Return high watermark and log start offset for a response, and mark them as sent."""
    leader = entry.leader
    entry.mark_offsets_sent()
    return entry.number, leader.leader_epoch, size, leader.high_watermark, entry.replica.log.log_start_offset


class ReplicaSession:
    """One follower's fetch session. ``find`` returns this broker's replica of a partition, or None.

    ``ready`` has the partitions with data or errors to send, in the order in which they became ready.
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
        self._leader_throttle = leader_throttle if leader_throttle is not None else TokenBucket(lambda: None, clock)
        self._held_back: dict[TopicIdPartition, None] = {}  # ready, but throttled
        self._let_go: asyncio.TimerHandle | None = None
        self._entries: dict[TopicIdPartition, CachedPartition] = {}
        self._by_replica: dict[Replica, CachedPartition] = {}
        self._by_number: dict[int, CachedPartition] = {}
        self.ready: dict[TopicIdPartition, None] = {}
        self._advanced: dict[TopicIdPartition, None] = {}  # the follower may not know their offsets
        self._errors: dict[TopicIdPartition, FetchResult] = {}
        self._numbers = PartitionNumbers()
        self._on_ready: Callable[[], None] = lambda: None

    # --- requests ----------------------------------------------------------------------------------------------------

    def receive(self, request: ReplicaFetchRequest) -> None:
        """Apply a request's acknowledgements and changes at once."""
        self.clock.heard_at_s = self._time.monotonic()
        for topic_id, partition in request.forgotten:
            key = TopicIdPartition(topic_id, partition)
            self._numbers.forget(key)
            self._forget(key)
        for fetch in request.changed:
            key = TopicIdPartition(fetch.topic_id, fetch.partition)
            self._numbers.name(key)
            entry = self._entries.get(key)
            if entry is not None and self._is_next_request(entry, fetch):
                entry.fetch, entry.sent = fetch, False
                self._acknowledge(entry, Offset(fetch.fetch_offset), fetch.log_start_offset)
            else:
                self._name(key, fetch)

    def receive_short(self, positions: Iterable[CompactPosition]) -> None:
        """Apply a request in the compact form. The follower has named all its partitions before."""
        self.clock.heard_at_s = self._time.monotonic()
        for number, offset in positions:
            entry = self._by_number.get(number)
            if entry is None:
                continue  # an error is in flight, after which the follower names the partition again
            fetch, replica = entry.fetch, entry.replica
            fetch.fetch_offset = offset  # the other fields were checked when the partition was named
            if replica.leader is entry.leader and is_in_newest_epoch(replica.log, fetch):
                entry.sent = False
                self._acknowledge(entry, offset, None)
            else:
                self._name(entry.key, fetch)

    @staticmethod
    def _is_next_request(entry: CachedPartition, fetch: FetchPartition) -> bool:
        """Return whether this fetch only acknowledges data and continues.

        That is the fast path, with no search in the log.
        """
        replica, leader = entry.replica, entry.leader
        if replica.leader is not leader or fetch.current_leader_epoch != leader.leader_epoch or fetch.damaged:
            return False
        return is_in_newest_epoch(replica.log, fetch)

    def _name(self, key: TopicIdPartition, fetch: FetchPartition) -> None:
        replica = self._find(key)
        if replica is None:
            self._refuse(key, self._unknown(fetch))
            return
        try:
            leader = check_epoch(replica, fetch.current_leader_epoch)
            entry = CachedPartition(replica, leader, fetch, self._numbers.name(key))
            diverging = check_position(replica, fetch)
            if diverging is not None:
                self._refuse(key, response_of(replica, fetch, leader, 0, diverging))
                return
            if fetch.fetch_offset < replica.pointer.restored_end and replica.pointer.has_records:
                raise ApiError(
                    ErrorCode.REPLICA_NOT_AVAILABLE, f"replicas of {replica.name} begin after its restored parts"
                )
            previous = self._entries.get(key)
            if previous is not None and previous.leader is leader:
                entry.sent_high_watermark = previous.sent_high_watermark
                entry.sent_log_start = previous.sent_log_start
            note_damage(replica, fetch)
            fetch.damaged = False  # a compact request continues this one
            if previous is not None and previous.replica is not replica:  # its log was reopened
                self._forget(key)
            self._entries[key] = self._by_replica[replica] = self._by_number[entry.number] = entry
            replica.watch_log(self)
            self._acknowledge(entry, Offset(fetch.fetch_offset), fetch.log_start_offset)
        except ApiError as refused:
            self._refuse(key, refusal(replica, fetch, refused.error, str(refused)))
        except KeyError:
            self._refuse(key, refusal(replica, fetch, ErrorCode.NOT_LEADER_OR_FOLLOWER, "not a replica"))
        else:
            self._errors.pop(key, None)

    def _acknowledge(self, entry: CachedPartition, offset: Offset, log_start: int | None) -> None:
        """Apply a fetch: the follower has everything below ``offset``. Raises KeyError if it is not a replica."""
        start = None if log_start is None else Offset(log_start)
        entry.replica.follower_fetched(self.follower, offset, self.clock, start)
        if offset < entry.leader.log_end:
            self.ready[entry.key] = None
        elif self.ready:
            self.ready.pop(entry.key, None)
        self._advanced[entry.key] = None  # the next response has its high watermark and log start, if they are new

    def _refuse(self, key: TopicIdPartition, result: FetchResult) -> None:
        """Drop the partition from the session and send an error. The follower must name the partition again."""
        self._forget(key)
        self._errors[key] = result
        self.ready[key] = None

    def _forget(self, key: TopicIdPartition) -> None:
        self.ready.pop(key, None)
        self._held_back.pop(key, None)
        self._errors.pop(key, None)
        entry = self._entries.pop(key, None)
        if entry is not None:
            self._by_replica.pop(entry.replica, None)
            del self._by_number[entry.number]
            entry.replica.unwatch(self)

    def close(self) -> None:
        """End the session because its stream is gone. The follower's acknowledgements remain valid."""
        self.clock.closed = True
        if self._let_go is not None:
            self._let_go.cancel()
        for key in list(self._entries):
            self._forget(key)

    # --- responses ----------------------------------------------------------------------------------------------------

    def readable(self, replica: Replica) -> None:
        """Note that the replica's log grew or its role changed, and wake the stream."""
        entry = self._by_replica.get(replica)
        if entry is not None and (not entry.sent or replica.leader is not entry.leader):
            self.ready[entry.key] = None
            self._on_ready()

    def advanced(self, replica: Replica) -> None:
        """Note that the replica's high watermark rose."""
        entry = self._by_replica.get(replica)
        if entry is not None:
            self._advanced[entry.key] = None

    def when_ready(self, call: Callable[[], None]) -> None:
        """Set the callback for when there is something to send. It must not call ``collect`` itself."""
        self._on_ready = call

    def collect(self, budget: int) -> tuple[FetchResponse, list[Content]]:
        """Return the next response and its batches.

        The response has up to ``budget`` bytes, or one larger batch, and all high watermarks that changed.
        """
        results: list[FetchResult] = []
        parts: list[Content] = []
        for key in list(self.ready):
            if budget <= 0:
                break
            del self.ready[key]
            result, data = self._read(key, budget, alone=not any(parts))
            if result is not None:
                results.append(result)
                parts.append(data)
                budget -= len(data)
        if self._advanced:
            results.extend(self._offset_updates())
        return FetchResponse(tuple(results)), parts

    def collect_last_batch(self, budget: int) -> bytes | None:
        """Return the next response in the compact form, if all there is to send is the small last batch of one
        partition.

        That is the fast path for a follower that keeps up. In any other case the result is None, and nothing changes.
        """
        if len(self.ready) != 1:
            return None
        (key,) = self.ready
        entry = self._entries.get(key)
        if entry is None or len(self._advanced) > (key in self._advanced):
            return None
        replica, leader = entry.replica, entry.leader
        batch = replica.log.last_batch_from(entry.fetch.fetch_offset)  # type: ignore[arg-type]
        if batch is None or len(batch) > budget or replica.leader is not leader:
            return None
        if entry.fetch.max_bytes <= 0 or leader.is_throttled(self.follower):
            return None
        self.ready.clear()
        self._advanced.clear()
        traffic = replica.traffic
        traffic.reads += 1
        traffic.bytes_out += len(batch)
        entry.sent = True
        entry.sent_high_watermark = high_watermark = leader.high_watermark
        entry.sent_log_start = log_start = replica.log.log_start_offset
        return encode_one_response(entry.number, leader.leader_epoch, high_watermark, log_start, batch)

    def collect_short(self, budget: int) -> list[Content] | None:
        """Return the next response in the compact form: a header, and the batches of each partition.

        It ends before the first partition that needs the full form, because of an error, a throttle or a large batch.
        If nothing comes before that one, the result is None: use ``collect``.
        """
        results: list[CompactResult] = []
        parts: list[Content] = [b""]
        for key in list(self.ready):
            entry = self._entries.get(key)
            data = None if entry is None or budget <= 0 else self._read_plain(key, entry, budget)
            if entry is None or data is None:
                break
            del self.ready[key]
            self._advanced.pop(key, None)
            entry.sent = bool(data)
            entry.replica.traffic.bytes_out += len(data)
            if data or not entry.offsets_sent:
                results.append(_compact_result(entry, len(data)))
                parts.append(data)
                budget -= len(data)
        if self.ready and not results:
            return None
        if self._advanced:
            results.extend(_compact_result(entry, 0) for entry in self._unsent_offsets())
        parts[0] = encode_compact_response(results)
        return parts

    def _read_plain(self, key: TopicIdPartition, entry: CachedPartition, budget: int) -> Content | None:
        """Return the partition's next batches, or None if the response needs the full form."""
        replica, leader = entry.replica, entry.leader
        if replica.leader is not leader or leader.is_throttled(self.follower):
            return None
        if entry.fetch.fetch_offset < replica.log.removals.below and self._notice(entry) is not None:
            return None
        try:
            data = read_data(replica, entry.fetch, budget, leader.log_end)
        except ReadPending as pending:
            pending.call_when_ready(replica.wake_followers)
            return b""
        except (LogError, OSError) as error:
            self._refuse(key, failed_read(replica, entry.fetch, error))
            return None
        return data if len(data) <= budget else None

    def _read(self, key: TopicIdPartition, budget: int, *, alone: bool) -> tuple[FetchResult | None, Content]:
        error = self._errors.pop(key, None)
        if error is not None:
            return error, b""
        entry = self._entries.get(key)
        if entry is None:
            return None, b""
        if entry.replica.leader is not entry.leader:
            self._forget(key)
            message = f"{entry.replica.name} has a new leader epoch"
            return refusal(entry.replica, entry.fetch, ErrorCode.NOT_LEADER_OR_FOLLOWER, message), b""
        if (notice := self._notice(entry)) is not None:
            self._forget(key)
            message = f"{entry.replica.name} may lack tombstones below offset {notice.below}"
            refused = refusal(entry.replica, entry.fetch, ErrorCode.OFFSET_OUT_OF_RANGE, message)
            refused.removed = notice
            return refused, b""
        throttled = entry.leader.is_throttled(self.follower)
        allowance = self._leader_throttle.allowance() if throttled else None
        if allowance == 0:
            self._hold_back(key)
            return None, b""
        # Epoch and position were checked when the partition was named in this epoch. A leader's log only grows.
        size = budget if allowance is None else min(budget, allowance)
        try:
            result, data = read_checked(entry.replica, entry.fetch, entry.leader, size, entry.leader.log_end)
        except ReadPending as pending:
            pending.call_when_ready(entry.replica.wake_followers)
            return None, b""
        if result.error is not ErrorCode.NONE:
            self._forget(key)
            return result, b""
        if len(data) > budget and not alone:
            self.ready[key] = None  # a larger batch needs a response of its own: it comes first in a later one
            return None, b""
        if throttled:
            self._leader_throttle.take(len(data))
        entry.sent = bool(data)
        entry.replica.traffic.bytes_out += len(data)
        unchanged = entry.offsets_sent
        entry.mark_offsets_sent()
        self._advanced.pop(key, None)
        return (None, b"") if unchanged and not data else (result, data)

    def _notice(self, entry: CachedPartition) -> RemovalNotice | None:
        """Return what the follower must acknowledge before it reads. Any read may follow a new removal."""
        if self._absent is None or entry.fetch.fetch_offset >= entry.replica.log.removals.below:
            return None
        return self._absent.notice_for(entry.replica, self.follower, entry.fetch.removals)

    def _hold_back(self, key: TopicIdPartition) -> None:
        """Send the partition's data later, when the throttle permits it."""
        self._held_back[key] = None
        if self._let_go is None:
            self._let_go = asyncio.get_running_loop().call_later(
                min(self._leader_throttle.wait_s(), HELD_BACK_S_MAX), self._release
            )

    def _release(self) -> None:
        self._let_go = None
        self.ready.update(self._held_back)
        self._held_back.clear()
        self._on_ready()

    def _offset_updates(self) -> list[FetchResult]:
        """Return the high watermarks that changed since the follower last got them, without data."""
        results: list[FetchResult] = []
        for entry in self._unsent_offsets():
            entry.mark_offsets_sent()
            results.append(response_of(entry.replica, entry.fetch, entry.leader, 0, None))
        return results

    def _unsent_offsets(self) -> list[CachedPartition]:
        """Return the partitions with offsets that were not sent to the follower yet. The caller sends them."""
        found = [entry for key in self._advanced if (entry := self._entries.get(key)) is not None]
        self._advanced.clear()
        return [entry for entry in found if entry.replica.leader is entry.leader and not entry.offsets_sent]

    @staticmethod
    def _unknown(fetch: FetchPartition) -> FetchResult:
        return FetchResult(
            topic_id=fetch.topic_id,
            partition=fetch.partition,
            error=ErrorCode.UNKNOWN_TOPIC_ID,
            message="this broker does not have this partition (yet)",
        )


# --- follower stream --------------------------------------------------------------------------------------------------
# The leader's end of a follower's stream: it responds to fetches in the order of their arrival, without a task.
#
# A fetch completes as soon as there are data or errors. It gets an empty response when its wait is over or a newer
# fetch arrives: a follower sends a second one only to get the first response now.


class FollowerStream:
    """Handles the fetches of one follower's stream until it ends."""

    def __init__(self, stream: WebSocketStream, session: ReplicaSession, metrics: Metrics) -> None:
        self._stream = stream
        self._session = session
        self._metrics = metrics
        self._loop = asyncio.get_running_loop()
        self._requests: deque[float] = deque()  # their deadlines
        self._wait_s = 0.0  # this and the next two are those of the last request in the full form
        self._bytes_max = 0
        self._is_short = False  # the follower reads compact responses
        self._responses_sent = 0
        self._poll_scheduled = False  # a call of _poll is scheduled
        self._timer: asyncio.TimerHandle | None = None
        self._timer_due_s = math.inf
        self._over = asyncio.Event()
        self._is_over = False  # a copy of ``_over`` that is faster to read
        self._close_code = CloseCode.OK
        self._reason = b""

    async def run(self) -> None:
        """Handle fetches until the follower disconnects or sends an invalid message."""
        self._session.when_ready(self._poll_soon)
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
            if message and message[0] >= COMPACT:
                self._session.receive_short(decode_compact_request(message))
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
        if not self._session.clock.closed:
            self._session.receive(request)
        self._await_response()

    def _await_response(self) -> None:
        if self._session.clock.closed:
            self._end(CloseCode.OK)
            return
        due_s = self._loop.time() + self._wait_s
        self._requests.append(due_s)
        if self._session.ready or len(self._requests) > 1:
            self._send_due_responses()
        elif due_s < self._timer_due_s:
            self._poll_at(due_s)

    # --- responses ----------------------------------------------------------------------------------------------------

    def _poll_soon(self) -> None:
        # Not now, because the caller is appending, and may have more data for the same response.
        if not self._poll_scheduled:
            self._poll_scheduled = True
            self._loop.call_soon(self._poll)

    def _poll(self) -> None:
        self._poll_scheduled = False
        try:
            self._send_due_responses()
        except Exception:
            self._fail()

    def _send_due_responses(self) -> None:
        requests = self._requests
        while requests and not self._is_over:
            if not self._session.ready and len(requests) == 1 and requests[0] > self._loop.time():
                self._poll_at(requests[0])
                return
            requests.popleft()
            self._handle()

    def _handle(self) -> None:
        self._responses_sent += 1
        fast_response = self._session.collect_last_batch(self._bytes_max) if self._is_short else None
        try:
            if fast_response is not None:
                self._metrics.bytes_to_replicas += len(fast_response) - ONE_RESPONSE_HEAD_BYTES
                self._stream.send(fast_response)
            else:
                self._stream.send(*self._collect())
        except StreamEnded:
            self._stop()

    def _collect(self) -> Sequence[MessagePart]:
        response: Sequence[MessagePart] | None = (
            self._session.collect_short(self._bytes_max) if self._is_short else None
        )
        if response is None:
            response = frame_parts(self._responses_sent, *self._session.collect(self._bytes_max))
        self._metrics.bytes_to_replicas += sum(map(len, response[1:]))
        return response

    def _poll_at(self, due_s: float) -> None:
        """Set one timer for all waits.

        Most fetches complete long before, and the next one checks the time again.
        """
        if due_s < self._timer_due_s:
            if self._timer is not None:
                self._timer.cancel()
            self._timer, self._timer_due_s = self._loop.call_at(due_s, self._expire), due_s

    def _expire(self) -> None:
        self._timer, self._timer_due_s = None, math.inf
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
