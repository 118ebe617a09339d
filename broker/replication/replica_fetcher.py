"""The follower's side of replication (Kafka's ReplicaFetcherThread and ReplicaFetcherManager).

One ``ReplicaFetcher`` for each leader broker fetches all partitions that follow it, over one stream. The stream is an
incremental fetch session (KIP-227; the leader's side is replica_session.py): a request names only partitions that have
changed, in a short form if only their offsets have. A new stream names all partitions again. More than
NAMED_AT_ONCE partitions are named in several requests, one after the other.

| partition | meaning                                    | next state                                          |
|-----------|--------------------------------------------|-----------------------------------------------------|
| to fetch  | the next request names it                  | waiting                                             |
| waiting   | the leader knows its position              | after an append or truncation: to fetch, or syncing |
| syncing   | it needs the full form, and is not durable | to fetch, after the sync                            |
| paused    | after an error, or by a throttle           | to fetch or syncing, after a delay                  |

A fetch acknowledges the data received before. It is sent in the step that appends a response or, with ``flush=ack``,
in the one that ends its sync. If the sync takes longer than SYNC_WAIT_S, the fetch is sent without it, and a separate
message acknowledges the data later. A second request may be sent while one waits at the leader.
The leader then completes the waiting one at once, so that a new partition does not wait for a long poll.

The leader also pushes backlogs without a fetch (push_sender.py). Each push gets a receipt, and then a fetch.

While a log directory is at its limit of unsynced bytes, messages wait here as if they were still on the network. They
get no fetch and no receipt, so the leader sends no more.

Invariants:

* At most two requests are outstanding, or OUTSTANDING_MAX to acknowledge pushes. Responses come in order.
* The fetch offset is the log's end. With ``flush=ack``, only offsets up to the durable end are acknowledged.
* A response is applied in one step, so no role changes in between. Data of another leader epoch is dropped.
* Damaged batches are not appended. The first time, the stream is replaced. The second time, the leader is told.
"""

import asyncio
import math
from collections import deque
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import islice
from typing import Any, Protocol, TypeAlias

import structlog

from ottla.common.backoff import Backoff
from ottla.common.clock import Clock
from ottla.common.tasks import wait_at_most
from ottla.log.environment.page_cache import ReadPending
from ottla.log.errors import CorruptBatch, LogError, StorageFailed, UnexpectedOffset
from ottla.log.model import BrokerId, Buffer, LeaderEpoch, Offset, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchPartition, FetchResponse, FetchResult, RemovalNotice, ReplicaFetchRequest
from ottla.protocol.frames import (
    SHORT,
    UNSYNCED,
    BadFrame,
    PartitionNumbers,
    ResponseFrame,
    ShortPosition,
    ShortResponse,
    decode_response,
    decode_short_response,
    encode_frame,
    encode_short_request,
    split_batches,
)
from ottla.protocol.message import MAX_REQUEST_PARTITIONS
from ottla.wire.frames import Payload
from ottla.wire.stream import StreamEnded, WebSocketStream

from ..peers.controller_channel import LinkLost
from ..resources.background_tasks import BackgroundTasks, OnBug
from .absent_replicas import AbsentReplicas, may_keep
from .push_messages import PIECE, Push, PushDecoder, Receipt, encode_receipt
from .push_windows import ActiveSenders
from .replica import Replica
from .replica_roles import FollowerStep, PartitionFollower
from .replica_session import RESPONSE_BYTES_MAX
from .throttle import HELD_BACK_S_MAX, TokenBucket
from .truncation_guard import TruncationGuard, committed_above

log = structlog.get_logger(__name__)

NAMED_AT_ONCE = min(250, MAX_REQUEST_PARTITIONS)
"""Most partitions that a request in the full form adds, and most that it removes. Each may need a truncation."""
OUTSTANDING_MAX = 8
SYNC_WAIT_S = 0.002
"""Waiting for a fast sync saves a message. On a slow disk, the next records must arrive before the next sync begins."""
RETRY_S = 0.05
"""Pause before a partition that failed is fetched again."""
RETRIES_PER_S, RETRY_S_MAX = 1_000, 2.0
"""The pause grows with the number of failed partitions, as when their leader is still opening its logs."""
DAMAGED_RETRY_S = 1.0
"""Pause before a partition is fetched again whose data was damaged on two streams. The leader checks its log
meanwhile."""
RECONNECT_S = (0.02, 0.5)
RESPONSE_SLACK_S = 5.0
"""A leader that sends nothing for its longest wait and this much more is considered gone, even if it answers pings."""
UNREACHABLE_S, WARN_EVERY_S = 5.0, 60.0
"""A leader is reported once its streams have failed for this long. By then, a dead one has lost its leaderships."""

LeaderMessage: TypeAlias = ResponseFrame | ShortResponse | Push


class DiskBackpressure(Protocol):
    """The limit on the unsynced bytes of this node's log directories."""

    def capacity_check(self) -> Callable[[], bool]: ...

    async def wait_for_capacity(self) -> None: ...


class ReplicaLink:
    """A replica stream to a partition leader. The responses to fetches come back in order."""

    def __init__(self, stream: WebSocketStream, message_bytes_max: int) -> None:
        self._pushes = PushDecoder(message_bytes_max)
        self._stream = stream
        self._number = 0

    def deliver(self, on_response: Callable[[LeaderMessage], None], on_end: Callable[[str], None]) -> None:
        """Call ``on_response`` with each response, and ``on_end`` once with the reason when no more will come."""

        def take(frame: Payload) -> None:
            kind = frame[0] if frame else 0
            response: LeaderMessage
            try:
                if kind >= PIECE:
                    response = self._pushes.decode(frame)
                else:
                    response = decode_short_response(frame) if kind >= SHORT else decode_response(frame)
            except BadFrame as error:
                self._stream.reason = str(error)
                self._stream.abort()
                return
            on_response(response)

        self._stream.deliver(take, lambda: on_end(self._stream.reason))

    def send(self, request: ReplicaFetchRequest) -> None:
        """Send a fetch. Raises LinkLost."""
        self._number += 1
        self._send(encode_frame(self._number, request))

    def send_short(self, positions: list[ShortPosition]) -> None:
        """Send a fetch in the short form, which has only partition numbers and offsets. Raises LinkLost."""
        self._send(encode_short_request(positions))

    def send_synced(self, positions: list[ShortPosition]) -> None:
        """Acknowledge records that were not synced at their fetch. Raises LinkLost."""
        self._send(encode_short_request(positions, is_fetch=False))

    def send_receipt(self, receipt: Receipt) -> None:
        """Raises LinkLost."""
        self._send(encode_receipt(receipt))

    def moved_at_s(self) -> float:
        """Return the event loop's time at which a slow transfer last moved."""
        return self._stream.progress.moved_at_s()

    def _send(self, message: bytes) -> None:
        try:
            self._stream.send(message)
        except StreamEnded as error:
            raise LinkLost(str(error)) from error

    def abort(self) -> None:
        """Close the stream at once. This triggers the ``on_end`` callback that was passed to ``deliver``."""
        self._stream.abort()

    async def close(self) -> None:
        await self._stream.close()


class ReplicaFetcher:
    """Fetches from one leader. ``connect`` opens a stream to it, and raises LinkLost.

    ``on_bug`` is called if fetching ends because of a bug, since the node would silently fall behind.
    All fetchers of a node share ``senders``. ``fetches_unsynced`` returns whether the leader knows the bit UNSYNCED.
    """

    def __init__(
        self,
        leader: BrokerId,
        connect: Callable[[], Awaitable[ReplicaLink]],
        *,
        wait_s_max: float,
        partition_bytes_max: int,
        on_bug: OnBug,
        clock: Clock,
        follower_throttle: TokenBucket | None = None,
        absent: AbsentReplicas | None = None,
        guard: TruncationGuard | None = None,
        disk: DiskBackpressure | None = None,
        senders: ActiveSenders | None = None,
        fetches_unsynced: Callable[[], bool] = lambda: True,
    ) -> None:
        self.leader = leader
        self._fetches_unsynced = fetches_unsynced
        self._synced: dict[_Named, None] = {}  # to be acknowledged; unless it is empty, a call is scheduled
        self._postponed: _PostponedFetch | None = None
        self._loop = asyncio.get_running_loop()
        self._disk = disk
        self._has_capacity = None if disk is None else disk.capacity_check()
        self._held: deque[LeaderMessage] = deque()  # they wait for the disk
        self._senders = ActiveSenders() if senders is None else senders
        # The throttled partitions that have reached the high watermark on this stream; True once that is acknowledged.
        self._caught_up: dict[TopicIdPartition, bool] = {}
        self._failing_since_s: float | None = None
        self._warned_s = -math.inf
        self._clock = clock
        self._absent = absent
        self._guard = guard
        self._follower_throttle = follower_throttle
        self._connect = connect
        self._wait_ms_max = int(wait_s_max * 1000)
        self._partition_bytes_max = partition_bytes_max
        self._replicas: dict[TopicIdPartition, Replica] = {}
        self._to_fetch: dict[TopicIdPartition, _Named | None] = {}  # for the next request; None: look it up in _named
        # Partitions that the next request removes from the session. Invariant: none of them is in ``_to_fetch``.
        self._forget: dict[TopicIdPartition, None] = {}
        self._damaged: set[TopicIdPartition] = set()  # partitions whose last data could not be appended
        self._preparing: set[Replica] = set()  # they wait for a checkpoint or for their removals to be written
        self._numbers = PartitionNumbers()
        self._named: dict[int, _Named] = {}  # what the leader knows from this stream, by number
        self._link: ReplicaLink | None = None
        self._outstanding = 0  # requests without a response on the current stream
        self._got_response = False  # on the current stream
        self._is_silent = False  # no message has arrived since the last check
        self._send_scheduled = False  # a call of _send_changes is scheduled
        self._lost: asyncio.Future[LinkLost] | None = None  # resolves when the current stream ends
        self._retries: dict[TopicIdPartition, asyncio.TimerHandle] = {}
        self._tasks = BackgroundTasks(on_bug)
        self._tasks.begin(self._run(), f"fetch-from-{leader}")

    def __len__(self) -> int:
        return len(self._replicas)

    def follow(self, replica: Replica) -> None:
        key = TopicIdPartition(replica.topic_id, replica.partition)
        self._replicas[key] = replica
        self._name(key)

    def unfollow(self, replica: Replica) -> None:
        """Stop fetching for ``replica``. Data in flight is dropped."""
        key = TopicIdPartition(replica.topic_id, replica.partition)
        if self._replicas.pop(key, None) is not None:
            self._to_fetch.pop(key, None)
            self._named.pop(self._numbers.get(key), None)
            self._damaged.discard(key)
            self._caught_up.pop(key, None)
            self._forget[key] = None
            if (retry := self._retries.pop(key, None)) is not None:
                retry.cancel()

    def durable(self, key: TopicIdPartition) -> None:
        """Resume fetching a partition after its log has been synced."""
        self._name(key)

    async def stop(self) -> None:
        for handle in self._retries.values():
            handle.cancel()
        await self._tasks.stop()

    def _name(self, key: TopicIdPartition) -> None:
        if key in self._replicas:
            self._to_fetch[key] = None
            self._forget.pop(key, None)
            self._send_changes_soon()

    # --- the stream --------------------------------------------------------------------------------------------------

    async def _run(self) -> None:
        backoff = Backoff(*RECONNECT_S)
        while True:
            try:
                self._got_response = False
                self._link = await self._connect()
                await self._exchange(self._link)
            except LinkLost as lost:
                self._log_loss(lost)
            except Exception:
                log.exception("replica.stream.failed", leader=self.leader)
            finally:
                await self._hang_up()
            # Only a response resets the backoff, so a leader that accepts and then drops streams is not flooded.
            if self._got_response:
                backoff.reset()
            await asyncio.sleep(backoff.next_s())

    def _log_loss(self, lost: LinkLost) -> None:
        now_s = self._clock.monotonic()
        if self._got_response or self._failing_since_s is None:
            self._failing_since_s = now_s
        failing_s = now_s - self._failing_since_s
        if failing_s >= UNREACHABLE_S and now_s - self._warned_s >= WARN_EVERY_S:
            self._warned_s = now_s
            log.warning("replica.leader.unreachable", leader=self.leader, seconds=round(failing_s), problem=str(lost))
        else:
            log.debug("replica.stream.lost", leader=self.leader, problem=str(lost))

    async def _hang_up(self) -> None:
        link, self._link = self._link, None
        self.fetch_now()  # without a link, this only cancels it
        self._held = deque()
        self._caught_up.clear()
        self._outstanding = 0
        self._forget.clear()
        self._named.clear()
        self._numbers = PartitionNumbers()
        # A new stream is a new session, so all partitions are named again.
        self._to_fetch = dict.fromkeys(self._replicas)
        if link is not None:
            await link.close()

    async def _exchange(self, link: ReplicaLink) -> None:
        """Send fetches until the stream is lost, then raise LinkLost. A callback handles the responses."""
        lost = self._lost = asyncio.get_running_loop().create_future()
        link.deliver(self._on_response, lambda reason: self._end(LinkLost(reason)))
        limit_s = self._wait_ms_max / 1000 + RESPONSE_SLACK_S
        try:
            self._send(link)
            while not lost.done():
                self._is_silent, since_s = not self._held, lost.get_loop().time()
                await asyncio.wait([lost], timeout=limit_s)
                if self._is_silent and link.moved_at_s() < since_s:
                    self._end(LinkLost(f"no response within {limit_s:g} s"))
                    link.abort()
            raise lost.result()
        finally:
            self._lost = None

    def _on_response(self, frame: LeaderMessage) -> None:
        self._got_response, self._is_silent = True, False
        if not self._held and (self._has_capacity is None or self._has_capacity()):
            self._handle(frame)
        elif self._lost is not None:
            self._held.append(frame)
            if len(self._held) == 1:
                self._tasks.begin(self._handle_held(self._held), f"wait-for-disk-{self.leader}")

    async def _handle_held(self, held: deque[LeaderMessage]) -> None:
        """Handle the messages of one stream as the disk permits."""
        while held and held is self._held:
            try:
                await wait_at_most(self._wait_ms_max / 1000, self._handle_oldest(held))
                if held and self._link is not None:  # idle partitions are still in sync
                    self._link.send_receipt(Receipt(1, confirms=False))
            except (LinkLost, StorageFailed) as error:
                self._end(LinkLost(str(error)))
                return
            if held:
                await asyncio.sleep(0)

    async def _handle_oldest(self, held: deque[LeaderMessage]) -> None:
        assert self._disk is not None
        await self._disk.wait_for_capacity()
        if held is self._held:
            self._handle(held.popleft())

    def _handle(self, frame: LeaderMessage) -> None:
        link = self._link
        if self._lost is None or self._lost.done() or link is None:
            return
        try:
            if isinstance(frame, list):
                self._outstanding -= 1
                self._apply_short(frame)
            elif isinstance(frame, Push):
                self._apply_push(frame, link)
            elif isinstance(frame.message, FetchResponse):
                self._outstanding -= 1
                self._apply(frame.message, frame.body)
            else:
                raise LinkLost(f"the leader responded with {frame.message}")
            # New records come only in a response, so one request must always wait at the leader. A second one is needed
            # only to report new positions.
            if (self._outstanding == 0 and not self._awaits_sync()) or (self._outstanding == 1 and self._to_fetch):
                self._send(link)
        except LinkLost as lost:
            self._end(lost)
        except Exception as error:
            self._fail_stream(error)

    def _awaits_sync(self) -> bool:
        """Postpone the next fetch until the records that it would acknowledge are durable. False if they are."""
        if self._postponed is None:
            for named in self._to_fetch.values():
                if named is not None and not named.replica.is_durable:
                    if self._postponed is None:
                        self._postponed = _PostponedFetch(self, self._loop.call_later(SYNC_WAIT_S, self.fetch_now))
                    self._postponed.unsynced += 1
                    named.replica.when_durable(named.replica.log.log_end_offset, self._postponed)
        return self._postponed is not None

    def fetch_now(self) -> None:
        """Send the postponed fetch."""
        postponed = self._postponed
        if postponed is not None:
            postponed.timer.cancel()
            postponed.unsynced, self._postponed = 0, None
            if self._outstanding == 0:
                self._send_safely(is_fetch=True)

    def _fail_stream(self, error: Exception) -> None:
        """Log an unexpected exception and close the stream to the leader. The next one starts a new fetch session."""
        log.error("replica.stream.failed", leader=self.leader, exc_info=error)
        self._end(LinkLost(repr(error)))

    def _end(self, lost: LinkLost) -> None:
        if self._lost is not None and not self._lost.done():
            self._lost.set_result(lost)

    def _send_changes_soon(self) -> None:
        if not self._send_scheduled:
            self._send_scheduled = True
            self._loop.call_soon(self._send_changes)

    def _send_changes(self) -> None:
        """Send a second fetch for changed partitions now, without waiting for the pending long poll to return."""
        self._send_scheduled = False
        if self._outstanding == 1 and self._to_fetch:
            self._send_safely(is_fetch=True)

    def synced(self, named: "_Named") -> None:
        """Acknowledge a partition's durable end soon, together with the others of the same sync."""
        if not self._synced:
            self._loop.call_soon(self._acknowledge_synced)
        self._synced[named] = None

    def _acknowledge_synced(self) -> None:
        self._send_safely(is_fetch=False)
        self._synced.clear()

    def _send_synced(self, link: ReplicaLink) -> None:
        positions: list[ShortPosition] = []
        for named in self._synced:
            if self._named.get(named.number) is named and named.replica.follower is named.follower:
                positions.append((named.number, min(named.replica.held(), named.fetch_offset)))
        link.send_synced(positions)

    def _send_safely(self, is_fetch: bool) -> None:
        try:
            if self._lost is None or self._lost.done() or self._link is None:
                return
            if is_fetch:
                self._send(self._link)
            else:
                self._send_synced(self._link)
        except LinkLost as lost:
            self._end(lost)
        except Exception as error:
            self._fail_stream(error)

    def _send(self, link: ReplicaLink) -> None:
        positions = self._continued() if not self._forget else None
        if positions is None:
            self._send_long(link)
            return
        self._to_fetch.clear()
        self._outstanding += 1
        link.send_short(positions)

    def _continued(self) -> list[ShortPosition] | None:
        """Return the positions for a fetch in the short encoding, or None if more than an offset has changed."""
        positions: list[ShortPosition] = []
        continued: list[_Named] = []
        for key, named in self._to_fetch.items():
            if named is None:
                named = self._named.get(self._numbers.get(key))
            if named is None or (self._damaged and key in self._damaged) or not named.is_continued():
                return None
            if not named.replica.is_durable and not self._fetches_unsynced():
                return None
            continued.append(named)
        # Positions are noted only now that the short form is certain. The long form notes them itself, and a position
        # that is noted twice counts as a repeated fetch.
        for named in continued:
            log_end = named.replica.log.log_end_offset
            named.fetch_offset = log_end
            named.follower.note_position(log_end)
            if named.replica.is_durable:
                positions.append((named.number, log_end))
            else:
                positions.append((named.number + UNSYNCED, log_end))
                named.replica.when_durable(log_end, named)
        return positions

    def _send_long(self, link: ReplicaLink) -> None:
        changed: list[FetchPartition] = []
        unsynced: list[TopicIdPartition] = []
        for key in _taken(self._to_fetch):
            replica = self._replicas.get(key)
            if replica is not None and replica.is_durable:
                assert replica.follower is not None, "unfollow comes before the role ends"
                fetch = self._request(key, replica, replica.follower)
                changed.append(fetch)
                number = self._numbers.name(key)
                self._named[number] = _Named(self, key, number, replica, replica.follower, fetch.last_fetched_epoch)
            elif replica is not None:
                unsynced.append(key)
        forgotten = _taken(self._forget)
        for key in forgotten:
            self._numbers.forget(key)
        if self._to_fetch:
            self._send_changes_soon()
        # A fetch would acknowledge their unsynced records, so they are named after their sync.
        for key in unsynced:
            self._acknowledge(key, self._replicas[key])
        self._outstanding += 1
        request = (self._wait_ms_max, RESPONSE_BYTES_MAX, tuple(changed), tuple(forgotten))
        link.send(ReplicaFetchRequest(*request, short=True, pushes=True))

    def _request(self, key: TopicIdPartition, replica: Replica, follower: PartitionFollower) -> FetchPartition:
        log = replica.log
        return follower.next_fetch(
            log.log_end_offset,
            log.latest_epoch,
            self._partition_bytes_max,
            log.durable_log_start(),
            damaged=key in self._damaged,
        )

    # --- responses ----------------------------------------------------------------------------------------------------

    def _apply(self, response: FetchResponse, body: memoryview) -> None:
        """Apply a fetch response to the local replicas. It never awaits, so no replica can change its role midway."""
        try:
            parts = split_batches(body, [result.size for result in response.partitions])
        except BadFrame as error:
            raise LinkLost(str(error)) from error
        for result, batches in zip(response.partitions, parts, strict=True):
            key = TopicIdPartition(result.topic_id, result.partition)
            is_dropped = result.error is not ErrorCode.NONE or result.diverging is not None
            if is_dropped and (named := self._named.get(self._numbers.get(key))) is not None:
                named.is_dropped = True
            replica = self._replicas.get(key)
            if replica is not None and replica.follower is not None and key not in self._to_fetch:
                self._apply_one(key, replica, replica.follower, result, batches)

    def _apply_short(self, response: ShortResponse) -> None:
        """Apply a short-form fetch response without yielding, so that no replica's role changes in between."""
        now_ms = self._clock.now_ms()
        for number, epoch, batches, high_watermark, log_start in response:
            named = self._named.get(number)
            if named is not None and epoch == named.follower.leader_epoch and named.key not in self._to_fetch:
                self._replicate(named, batches, high_watermark, log_start, now_ms)

    def _apply_push(self, push: Push, link: ReplicaLink) -> None:
        """Append the pushed batches that continue their logs, and send the receipt. Raises LinkLost."""
        for offset, (number, epoch, batches, committed, log_start) in zip(push.offsets, push.results, strict=True):
            named = self._named.get(number)
            if named is None or epoch != named.follower.leader_epoch:
                continue
            # The log would accept a gap, as compaction leaves them.
            if offset == named.replica.log.log_end_offset:
                self._replicate(named, batches, committed, log_start, None)
            else:
                self._later(named.key)
        senders, throttle = self._senders.note(self.leader, self._clock.monotonic()), self._follower_throttle
        if throttle is None or (allowance := throttle.allowance()) is None:
            link.send_receipt(Receipt(senders))
        else:
            link.send_receipt(Receipt(senders, throttle.wait_s(), allowance))
        if push.results and self._to_fetch and self._outstanding < OUTSTANDING_MAX:
            self._send(link)

    def _replicate(
        self, named: "_Named", batches: Buffer, high_watermark: Offset, log_start: Offset | None, now_ms: int | None
    ) -> None:
        """Apply one partition's fetched batches and offsets, and schedule the fetch that acknowledges them."""
        replica, follower = named.replica, named.follower
        own = replica.log
        if replica.follower is not follower:
            return
        if batches:
            if own.remote is not None and _is_below_segments(replica, batches):
                return  # it was fetched before the log began anew at the remote end
            if follower.is_repeated(batches, own.log_end_offset):
                batches = b""
        try:
            replica.replicate(batches, high_watermark, log_start, now_ms)
        except LogError as error:
            self._failed(named.key, replica, error)
            return
        if self._damaged:
            self._damaged.discard(named.key)
        if batches or follower.reported_log_start != own.durable_log_start():  # the leader must learn what changed
            if replica.is_throttled:
                if own.log_end_offset >= high_watermark:
                    self._caught_up.setdefault(named.key, False)
                self._continue_fetching(named.key, replica, len(batches))
            else:
                self._to_fetch[named.key] = named

    def _apply_one(
        self,
        key: TopicIdPartition,
        replica: Replica,
        follower: PartitionFollower,
        result: FetchResult,
        batches: memoryview,
    ) -> None:
        if result.error is ErrorCode.NONE and result.leader_epoch != follower.leader_epoch:
            return  # read before the role changed; a fetch with the newer epoch is in flight
        if result.removed is not None and result.leader_epoch == follower.leader_epoch:
            self._take_notice(key, replica, follower, result.removed, result.log_start_offset or Offset(0))
            return
        step = follower.handle_response(result, replica.log.log_end_offset, replica.log.end_offset_for_epoch)
        if step.truncate_to is not None:
            self._truncate(key, replica, follower, step.truncate_to, result)
        elif step.reset_to is not None:
            self._cut(key, replica, step)
        elif _is_empty_ahead(replica, result):
            self._cut(key, replica, FollowerStep(reset_to=result.log_start_offset))
        elif step.wait:
            log.debug("replica.waits", partition=str(replica.name), error=result.error.name, why=result.message)
            self._damaged.discard(key)
            self._later(key)
        elif (named := self._named.get(self._numbers.get(key))) is not None:
            committed = replica.high_watermark if step.high_watermark is None else step.high_watermark
            self._replicate(named, batches, committed, step.log_start, None)

    def _truncate(
        self, key: TopicIdPartition, replica: Replica, follower: PartitionFollower, offset: Offset, result: FetchResult
    ) -> None:
        guard, committed = self._guard, committed_above(replica, offset)
        if guard is not None and guard.refuses(replica, offset, result.high_watermark):
            self._tasks.begin(guard.depose(replica, follower, offset), f"depose-leader-{replica.name}")
            self._later(key, DAMAGED_RETRY_S)
            return
        if guard is not None and committed and replica.run_blocking and (save := guard.saving(replica, offset)):
            self._write_first(key, replica, save)
            return
        step = FollowerStep(truncate_to=offset)
        if _cuts_into_compacted(replica, offset):
            step = FollowerStep(reset_to=result.log_start_offset or Offset(0))
        self._cut(key, replica, step)
        if guard is not None and committed and not committed_above(replica, offset):  # otherwise it was postponed
            guard.note_dropped(replica, offset, committed)

    def _take_notice(
        self, key: TopicIdPartition, replica: Replica, follower: PartitionFollower, notice: RemovalNotice, start: Offset
    ) -> None:
        """Handle the leader's notice that compaction has removed tombstones or markers, and fetch again.

        The follower first stores the notice's offset. Then it accepts the notice, or empties its log if it may have
        missed the removed records. Each call does one step, and the leader repeats the notice until it is accepted.
        """
        own = replica.log
        own.removals.raise_to(notice.below, notice.tombstones)
        log_end = own.log_end_offset
        is_empty = log_end <= own.local_start_offset
        if not own.removals.is_stored(own.directory):
            self._write_first(key, replica, partial(own.removals.store, own.directory))
        elif is_empty or follower.removals == notice.count or may_keep(replica, notice):
            follower.removals = notice.count
            clean_below = notice.clean_below
            replica.copied_clean_below = clean_below if is_empty else min(replica.copied_clean_below, clean_below)
            self._acknowledge(key, replica)
        else:
            self._cut(key, replica, FollowerStep(reset_to=start))
            if self._absent is not None and own.log_end_offset == own.log_start_offset:
                self._absent.note_fresh_start(replica, log_end, notice)

    def _cut(self, key: TopicIdPartition, replica: Replica, step: FollowerStep) -> None:
        try:
            if self._postpones(key, replica, step.truncate_to):
                return
            replica.apply(step, b"")
        except LogError as error:
            self._failed(key, replica, error)
            return
        self._damaged.discard(key)
        self._continue_fetching(key, replica, 0)

    def _failed(self, key: TopicIdPartition, replica: Replica, error: LogError) -> None:
        log.warning("replica.append.failed", partition=str(replica.name), code=error.code, problem=str(error))
        if isinstance(error, CorruptBatch | UnexpectedOffset):
            self._refuse_damaged(key, error)
        else:
            self._later(key)

    def _postpones(self, key: TopicIdPartition, replica: Replica, truncate_to: Offset | None) -> bool:
        """Start in a thread any disk work that a truncation needs first. Returns True if the truncation must wait.

        After that work the partition is fetched again, and the leader repeats its response. Raises LogError.
        """
        run_blocking = replica.run_blocking
        if run_blocking is None or replica in self._preparing:
            return run_blocking is not None
        try:
            write = replica.loader.attempt(replica.log.prepare_truncation, truncate_to)
        except ReadPending as pending:
            pending.call_when_ready(partial(self._name, key))
            return True
        if write is not None:
            self._write_first(key, replica, write)
        return write is not None

    def _write_first(self, key: TopicIdPartition, replica: Replica, write: Callable[[], None]) -> None:
        """Call ``write`` in a thread, and then fetch the partition again."""
        if replica not in self._preparing:
            self._preparing.add(replica)
            self._tasks.begin(self._prepare(key, replica, write), f"prepare-truncation-{replica.name}")

    async def _prepare(self, key: TopicIdPartition, replica: Replica, write: Callable[[], None]) -> None:
        assert replica.run_blocking is not None
        try:
            await replica.run_blocking(write)
        except (LogError, OSError) as error:
            code = error.code if isinstance(error, LogError) else StorageFailed.code
            log.warning("replica.append.failed", partition=str(replica.name), code=code, problem=str(error))
            self._later(key)
        else:
            self._name(key)
        finally:
            self._preparing.discard(replica)

    def _refuse_damaged(self, key: TopicIdPartition, error: LogError) -> None:
        """Handle fetched batches that are damaged or do not fit the log.

        The first time, it raises LinkLost to reconnect, since a faulty connection may damage other data too.
        The second time, the leader's copy is suspected: the next fetch reports it to the leader, which checks its log.
        """
        if key not in self._damaged:
            self._damaged.add(key)
            raise LinkLost(f"the leader sent damaged batches: {error}")
        self._later(key, DAMAGED_RETRY_S)

    def _acknowledge(self, key: TopicIdPartition, replica: Replica) -> None:
        """Queue the next fetch, which acknowledges the received data. With ``flush=ack``, it waits for a sync."""
        if replica.is_durable:
            self._to_fetch[key] = None
        else:
            replica.when_durable(replica.log.log_end_offset, _FetchWhenDurable(self, key))

    def _continue_fetching(self, key: TopicIdPartition, replica: Replica, size: int) -> None:
        """Schedule a partition's next fetch after ``size`` bytes were received. A throttle may delay it."""
        if self._follower_throttle is not None and replica.is_throttled and not self._caught_up.get(key):
            self._follower_throttle.take(size)
            if (wait_s := self._follower_throttle.wait_s()) > 0:
                self._later(key, min(wait_s, HELD_BACK_S_MAX))
                return
            if key in self._caught_up:
                self._caught_up[key] = True
        self._acknowledge(key, replica)

    def _later(self, key: TopicIdPartition, wait_s: float | None = None) -> None:
        if key in self._retries:
            return
        if wait_s is None:
            wait_s = min(max(RETRY_S, len(self._retries) / RETRIES_PER_S), RETRY_S_MAX)

        def again() -> None:
            del self._retries[key]
            try:
                self._retry(key)
            except Exception as error:
                self._fail_stream(error)

        self._retries[key] = self._loop.call_later(wait_s, again)

    def _retry(self, key: TopicIdPartition) -> None:
        replica = self._replicas.get(key)
        if replica is not None:
            self._forget.pop(key, None)
            self._continue_fetching(key, replica, 0)
        if key in self._to_fetch:
            self._send_changes_soon()


class _Named:
    """A partition as the last full fetch described it to the leader. Short fetches use its ``number``."""

    __slots__ = ("fetch_offset", "fetcher", "follower", "is_dropped", "key", "last_epoch", "number", "replica")

    def __init__(
        self,
        fetcher: ReplicaFetcher,
        key: TopicIdPartition,
        number: int,
        replica: Replica,
        follower: PartitionFollower,
        last_epoch: LeaderEpoch | None,
    ) -> None:
        self.fetcher = fetcher
        self.fetch_offset = replica.log.log_end_offset
        self.key = key
        self.number = number
        self.replica = replica
        self.follower = follower
        self.last_epoch = last_epoch
        self.is_dropped = False  # after an error, the next fetch must be a full one; data may still be in flight

    def is_continued(self) -> bool:
        """Return whether at most the fetch offset has changed, so that the next fetch can use the short encoding."""
        replica, follower = self.replica, self.follower
        log = replica.log
        return (
            replica.follower is follower
            and not self.is_dropped
            and log.latest_epoch == self.last_epoch
            and follower.reported_log_start == log.durable_log_start()
        )

    def committed(self, replica: Replica) -> None:
        """Acknowledge the records of an earlier fetch, which are durable now."""
        self.fetcher.synced(self)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        pass


class _PostponedFetch:
    """A fetch that waits for the syncs of ``unsynced`` partitions, or for its timer."""

    __slots__ = ("fetcher", "timer", "unsynced")

    def __init__(self, fetcher: ReplicaFetcher, timer: asyncio.TimerHandle) -> None:
        self.fetcher = fetcher
        self.timer = timer
        self.unsynced = 0

    def committed(self, replica: Replica) -> None:
        self.unsynced -= 1
        if not self.unsynced:
            self.fetcher.fetch_now()

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        pass


def _taken(keys: dict[TopicIdPartition, Any]) -> list[TopicIdPartition]:
    taken = list(islice(keys, NAMED_AT_ONCE))
    for key in taken:
        del keys[key]
    return taken


def _is_below_segments(replica: Replica, batches: Buffer) -> bool:
    """Return whether the batches begin below the local segments of a log whose older records are remote."""
    start = replica.log.local_start_offset
    return replica.log.log_start_offset < start and int.from_bytes(batches[:8], "big") < start


def _is_empty_ahead(replica: Replica, result: FetchResult) -> bool:
    """Return whether the log is empty, and begins above the leader's log end. No leader epoch can reveal this.

    That happens if an earlier leader raised the start offset of its empty log, and the present leader missed that.
    """
    own, start = replica.log, result.log_start_offset
    is_refused = result.error is ErrorCode.OFFSET_OUT_OF_RANGE and result.leader_epoch == replica.leader_epoch
    is_empty = own.latest_epoch is None and own.log_start_offset == own.log_end_offset
    return is_refused and is_empty and start is not None and start < own.log_end_offset


def _cuts_into_compacted(replica: Replica, offset: Offset) -> bool:
    """Return whether truncating at ``offset`` could lose a key, whose older records are compacted away.

    This happens only after an unclean election. The new leader still has the older records, so the log is copied again.
    """
    own = replica.log
    committed = max(replica.high_watermark, own.first_dirty_offset)
    return own.local_start_offset < offset < committed and (own.config.compacts or own.has_gaps)


class _FetchWhenDurable:
    """Fetches a partition again once its log is synced, unless the replica has stopped following by then."""

    def __init__(self, fetcher: ReplicaFetcher, key: TopicIdPartition) -> None:
        self._fetcher = fetcher
        self._key = key

    def committed(self, replica: Replica) -> None:
        self._fetcher.durable(self._key)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        pass


class ReplicaFetcherManager:
    """The fetchers of this broker: one ReplicaFetcher for each leader broker, created and stopped as needed."""

    def __init__(self, make: Callable[[BrokerId], ReplicaFetcher]) -> None:
        self._make = make
        self._fetchers: dict[BrokerId, ReplicaFetcher] = {}
        self._ending: set[asyncio.Task[None]] = set()

    def follow(self, replica: Replica) -> None:
        assert replica.follower is not None
        leader = replica.follower.leader
        fetcher = self._fetchers.get(leader)
        if fetcher is None:
            fetcher = self._fetchers[leader] = self._make(leader)
        fetcher.follow(replica)

    def unfollow(self, replica: Replica) -> None:
        assert replica.follower is not None
        leader = replica.follower.leader
        fetcher = self._fetchers.get(leader)
        if fetcher is None:
            return
        fetcher.unfollow(replica)
        if not len(fetcher):
            del self._fetchers[leader]
            task = asyncio.create_task(fetcher.stop())
            self._ending.add(task)
            task.add_done_callback(self._ending.discard)

    async def stop(self) -> None:
        fetchers, self._fetchers = list(self._fetchers.values()), {}
        await asyncio.gather(*(fetcher.stop() for fetcher in fetchers), *self._ending, return_exceptions=True)
