"""One partition as one share group consumes it, on the partition's leader (Kafka's SharePartition, KIP-932).

Users know a share group as a queue, and its records as jobs. ``InFlightRecords`` has the state of each job and does no
I/O. This module adds the I/O: it reads the log, runs the timer for locks and delays, completes waiting fetches, and
writes every change to the share coordinator. An object lives for at most one leader epoch.

| state   | meaning                                              | ends when                                     |
|---------|------------------------------------------------------|-----------------------------------------------|
| loading | ReadState is pending, which fences earlier leaders   | the state arrives, or as below                |
| loaded  | it acquires and acknowledges jobs                    | it is deposed, fenced, reset, deleted or idle |
| closed  | all that waited has failed; ``closed`` has the error | never: a later request creates a new object   |

A fetch calls ``acquire``, waits for ``committed``, and calls ``begin_locks`` when it responds. An acknowledgement
changes ``in_flight``, calls ``state_changed``, and waits for ``committed`` too.

Invariants:

* Memory changes first, and is not rolled back. A write is retried until it succeeds or the share partition is closed.
* At most one write is in flight. All changes made meanwhile share the next one (group commit).
* Jobs are delivered, and acknowledgements confirmed, only after their write is committed. So a deposed leader does
  neither. Kafka does not store acquisitions; here locks and attempt counts survive a failover.
* Locks run by ``observed_s``: no worker can renew one while this node stalls.
* A dead letter is written only after the job's archiving state is committed, and the job is dead only after that.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Awaitable, Callable
from functools import partial
from math import inf
from typing import NamedTuple, Protocol

import structlog

from ottla.common.backoff import Backoff
from ottla.common.clock import Clock
from ottla.common.cluster_clock import observed_s
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import TurnLimit
from ottla.log.environment.page_cache import ReadPending
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode

from ..errors import ApiError
from ..peers.coordinator_messages import ReadState, SharePartitionKey, StateOperation, StateResult, WriteState
from ..replication.replica import Replica
from ..resources.background_tasks import BackgroundTasks
from .delay_buckets import BucketScan
from .delivery_rate import Permits
from .in_flight_state import InFlightRecords
from .limits import ShareLimits
from .log_reader import DELAYS_AT_ONCE, ScanTarget, ShareLogReader
from .record_states import AcknowledgeType, AcquiredRange

log = structlog.get_logger(__name__)

RETRY_S_MIN, RETRY_S_MAX = 0.02, 1.0
"""Pauses between the attempts to reach a share coordinator. There is no limit on their number."""
RESCAN_S = 1.0
"""Pause after the partition's log could not be read."""
_FINAL = frozenset({ErrorCode.FENCED_LEADER_EPOCH, ErrorCode.FENCED_STATE_EPOCH, ErrorCode.GROUP_ID_NOT_FOUND})


class FetchWaiter(Protocol):
    """A request that waits for jobs."""

    def try_complete(self, share_partition: "SharePartition") -> None:
        """Try to acquire the newly available jobs. On success, the fetch stops waiting on all of its partitions."""

    def ended(self, share_partition: "SharePartition", refused: ApiError) -> None:
        """Fail the wait with ``refused``, because the partition has another leader or the group is gone."""


class AcquiredRecords(NamedTuple):
    """Jobs that a worker gets once the acquisition is committed."""

    share_partition: "SharePartition"
    acquired_ranges: list[AcquiredRange]
    batches: list[bytes]


class SharePartitionContext(NamedTuple):
    """The dependencies that all share partitions of a broker have in common.

    ``execute`` sends an operation to the share coordinator. ``dead_letter`` writes the dead letter of a job whose
    archiving state is committed. ``delays`` is explained at ``ShareLogReader``. ``permits(group, rate)`` returns the
    group's rate limiter. ``catch_up`` tries to apply the newest metadata.
    """

    execute: Callable[[StateOperation], Awaitable[StateResult]]
    dead_letter: "Callable[[SharePartition, Offset], Awaitable[None]]"
    clock: Clock
    rng: RandomSource
    tasks: BackgroundTasks
    delays: TurnLimit
    permits: Callable[[str, float], Permits]
    catch_up: Callable[[], Awaitable[None]]
    admits_work: Callable[[], bool]  # by the cluster's role
    stores_keys: Callable[[], bool]  # by its feature level


class SharePartition:
    """One partition as one share group consumes it, on the partition's leader in one leader epoch.

    ``in_flight`` is None while the state is being loaded. ``limits`` returns the group's current configs, and
    ``counts`` the queue's counters, which only an existing group gets.
    """

    def __init__(
        self,
        key: SharePartitionKey,
        replica: Replica,
        limits: Callable[[], ShareLimits],
        context: SharePartitionContext,
        counts: Callable[[], Counter[str]],
    ) -> None:
        self.key = key
        self.replica = replica
        self.epoch = replica.leader_epoch
        self.limits = limits
        self.in_flight: InFlightRecords | None = None
        self.made_ms = 0
        self.deleted = 0  # unfinished offsets that were deleted, and that no worker was told of
        self.is_draining = False  # this node is about to hand the partition over
        self.is_throttled = False  # in the last call of ``has_jobs``, only the group's rate kept jobs back
        self.closed: ApiError | None = None
        self.has_refused = False  # a request has waited for the load, and got that error
        self.used_s = context.clock.monotonic()
        self.reader = ShareLogReader(replica, context.delays)
        self.committed_start: Offset | None = None  # all jobs below it are finished permanently; None while loading
        self._context = context
        self._counts = counts
        self.clock = context.clock
        self.state_epoch = 0
        # Each future with the number of the write that it waits for. Invariant: the numbers never fall, so a committed
        # write completes a prefix.
        self._commit_waiters: deque[tuple[int, asyncio.Future[None]]] = deque()
        self._awaits_load = False  # the records of the next jobs are not cached
        self._bucket_reader: tuple[BucketScan, ShareLogReader] | None = None
        self._parked_reader: ShareLogReader | None = None
        self._continues = False  # a further step of a scan is scheduled
        self._has_scanned = False  # since the last such step began
        self._writing = False
        self._pending_write = 0  # number of the write that is not committed yet
        self._waiters: dict[FetchWaiter, None] = {}
        self._dead_lettering: set[Offset] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self._rescan: asyncio.TimerHandle | None = None
        self._loaded = asyncio.Event()
        context.tasks.begin(self._load(), f"load-jobs-{replica.name}")

    @property
    def leads(self) -> bool:
        """Whether this broker still leads the partition in this epoch, as far as it knows."""
        return self.closed is None and self.replica.leader is not None and self.replica.leader_epoch == self.epoch

    @property
    def first_unfinished(self) -> Offset:
        """The offset from which the log has unfinished jobs. Only for a loaded share partition."""
        assert self.in_flight is not None
        return max(self.in_flight.start, self.replica.log.log_start_offset)

    @property
    def is_idle(self) -> bool:
        """Whether this share partition can be unloaded, and loaded again later, without any loss."""
        if self._waiters or self._commit_waiters or self._writing or self._dead_lettering:
            return False
        jobs = self.in_flight
        return jobs is None or not (
            jobs.held or jobs.archiving or jobs.is_changed or (jobs.keys.limits.rate and jobs.keys.timers)
        )

    @property
    def least_running(self) -> int:
        """The number of running jobs of the key whose turn it is, by which a fetch chooses among partitions."""
        return 0 if self.in_flight is None else self.in_flight.keys.least_running

    # --- loading -----------------------------------------------------------------------------------------------------

    async def _load(self) -> None:
        stored = await self._retry_forever(ReadState(self.key, self.epoch))
        if stored is None:
            return
        if not stored.number:  # a new group's first jobs must follow the configs that were set just before
            await self._context.catch_up()
        now_s, now_ms = observed_s(self.clock), self.clock.now_ms()
        cut = None
        # After an unclean election, the state may describe records that this log never had. From the end of the
        # writer's epoch on, the same offsets are other jobs, which must not count as done.
        if stored.written_epoch >= 0:
            end = self.replica.log.end_offset_for_epoch(stored.written_epoch)
            cut = None if end is None else end.offset
        start = stored.start if cut is None else min(stored.start, cut)
        in_flight = InFlightRecords(
            start,
            self.limits,
            lambda: self._context.rng.randbelow(1000) / 1000,
            self._counts(),
            self.replica.name.topic,
        )
        in_flight.stores_keys = self._context.stores_keys()
        in_flight.restore(stored, cut, now_s, now_ms)
        self.state_epoch, self.made_ms = stored.state_epoch, stored.made_ms
        self.in_flight, self.committed_start = in_flight, start
        log.info(
            "queue.loaded",
            group=self.key.group,
            partition=str(self.replica.name),
            epoch=self.epoch,
            start=in_flight.start,
            held=in_flight.held,
        )
        self._loaded.set()
        # The previous leader may have stopped before it wrote these dead letters.
        self._dead_letter(list(in_flight.archiving))
        self.state_changed()

    async def loaded(self) -> InFlightRecords:
        """Return the in-flight records once they are loaded. Raises ApiError."""
        await self._loaded.wait()
        if self.closed is not None:
            self.has_refused = True
            raise self.closed
        assert self.in_flight is not None
        return self.in_flight

    async def _retry_forever(self, operation: StateOperation) -> StateResult | None:
        """Retry an operation until the share coordinator has executed it. Returns None if this partition is closed."""
        backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        while self.leads:
            try:
                result = await self._context.execute(operation)
            except ApiError as refused:
                problem = str(refused)
            else:
                if result.error is ErrorCode.NONE:
                    return result
                if result.error in _FINAL:
                    self._close_for(result)
                    return None
                problem = result.message
            if backoff.pause_s == RETRY_S_MAX:
                log.warning("queue.keeper_silent", partition=str(self.replica.name), problem=problem)
            await asyncio.sleep(backoff.next_s())
        self._close_deposed()
        return None

    def _close_deposed(self) -> None:
        self.close(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{self.replica.name} has another leader now"))

    def _close_for(self, result: StateResult) -> None:
        if result.error is ErrorCode.GROUP_ID_NOT_FOUND:
            self.close(ApiError(ErrorCode.GROUP_ID_NOT_FOUND, result.message))
        else:
            self.close(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, result.message))

    def close(self, refused: ApiError) -> None:
        """Close the share partition, and fail the waiting requests, except those whose state is being written."""
        if self.closed is not None:
            return
        self.closed = refused
        self._loaded.set()
        self.replica.unwatch(self)
        if self._timer is not None:
            self._timer.cancel()
        for waiter in list(self._waiters):
            waiter.ended(self, refused)
        self._waiters.clear()
        # The write in flight may succeed. Its jobs would then stay locked, and use an attempt, without being delivered.
        self._fail_commits(refused, after=self._pending_write if self._writing else 0)

    def _fail_commits(self, refused: ApiError, after: int) -> None:
        while self._commit_waiters and self._commit_waiters[-1][0] > after:
            _, future = self._commit_waiters.pop()
            if not future.done():
                future.set_exception(refused)
                future.exception()  # its request may have been cancelled

    # --- waiting requests --------------------------------------------------------------------------------------------

    def add_waiter(self, waiter: FetchWaiter) -> None:
        """Add a request that waits for jobs. Waiters are served in the order of their arrival."""
        if not self._waiters:
            self.replica.watch(self)
        self._waiters[waiter] = None

    def forget(self, waiter: FetchWaiter) -> None:
        self._waiters.pop(waiter, None)
        if not self._waiters:
            self.replica.unwatch(self)

    def readable(self, replica: Replica) -> None:
        if not self.leads:
            self._close_deposed()
        else:
            self._try_complete()

    def take_deleted(self) -> int:
        """Return and reset ``deleted``. The new start offset is stored, so that the next load does not report them."""
        deleted, self.deleted = self.deleted, 0
        self._write_soon()
        return deleted

    def configs_changed(self) -> None:
        """Retry the waiting requests, since the new configs may have unpaused the queue or raised its lock limit."""
        if self._waiters:
            self._try_complete()

    def _try_complete(self) -> None:
        while self._waiters and self.leads and self.has_jobs():
            next(iter(self._waiters)).try_complete(self)

    def has_jobs(self, wanted: int = 1, max_bytes: int = 0) -> bool:
        """Scan the log if needed, and return whether a job may be delivered now. See ``ShareLogReader.scan``."""
        in_flight, limits, self.is_throttled = self.in_flight, self.limits(), False
        if in_flight is None or not self._may_deliver(limits):
            return False
        if self._scan_step(in_flight, limits, wanted, max_bytes):
            self._continue_soon()
        if not in_flight.has_available:
            return False
        if limits.rate:
            self.is_throttled = not self._context.permits(self.key.group, limits.rate).are_available(self._try_complete)
        return not self.is_throttled

    async def scan_keys(self, until_s: float) -> None:
        """Scan the log until all its keys are known, or until this time of the event loop. It needs no workers."""
        while self.leads and self.in_flight is not None and self._context.admits_work():
            if not self._scan_step(self.in_flight, self.limits()) or asyncio.get_running_loop().time() >= until_s:
                return
            await asyncio.sleep(0.001)

    def _scan_step(self, in_flight: InFlightRecords, limits: ShareLimits, wanted: int = 1, max_bytes: int = 0) -> bool:
        """Do one step of each kind of scan that is needed. Returns whether a further step may find more jobs.

        The log is scanned even if enough jobs are available, since it may have a key whose turn comes before theirs.
        """
        in_flight.stores_keys = in_flight.stores_keys or self._context.stores_keys()
        in_flight.refresh(self.clock.now_ms())
        trimmed, has_more = in_flight.trimmed, False
        in_flight.trim(self.replica.log.log_start_offset)
        if in_flight.buckets.size:
            has_more |= self._release_due(in_flight, limits)
        if in_flight.keys.parked.size:
            has_more |= self._read_parked(in_flight, limits)
        if in_flight.end < self.replica.high_watermark:
            has_more |= self._scan(self.reader, in_flight, limits, wanted, max_bytes)
            has_more |= bool(in_flight.buckets.size) and in_flight.has_due_bucket(self.clock.now_ms())
        if in_flight.has_delays or in_flight.keys.is_changed:
            self._write_soon()
            self._arm()
        if deleted := in_flight.trimmed - trimmed:
            self.deleted += deleted
            log.warning("queue.jobs_deleted", group=self.key.group, partition=str(self.replica.name), offsets=deleted)
        return has_more

    def _release_due(self, in_flight: InFlightRecords, limits: ShareLimits) -> bool:
        """Do one step of moving due jobs out of their delay buckets, or of loading a bucket for that."""
        has_more = in_flight.release_due(self.clock.now_ms())
        if (scan := in_flight.buckets.scan) is not None:
            if self._bucket_reader is None or self._bucket_reader[0] is not scan:
                self._bucket_reader = scan, ShareLogReader(self.replica, self._context.delays)
            has_more |= self._scan(self._bucket_reader[1], scan, limits)
            if not scan.may_scan_further:
                self._bucket_reader = None
                has_more = in_flight.release_due(self.clock.now_ms())
        return has_more

    def _read_parked(self, in_flight: InFlightRecords, limits: ShareLimits) -> bool:
        """Do one step of reading the next jobs of parked keys."""
        if (scan := in_flight.keys.parked.scan()) is None:
            self._parked_reader = None
            return False
        self._parked_reader = self._parked_reader or ShareLogReader(self.replica, self._context.delays)
        has_more = self._scan(self._parked_reader, scan, limits)
        in_flight.advance()
        return has_more or not scan.may_scan_further

    def _scan(
        self, reader: ShareLogReader, target: ScanTarget, limits: ShareLimits, wanted: int = 1, max_bytes: int = 0
    ) -> bool:
        now_ms, committed = self.clock.now_ms(), limits.isolation_committed
        scan = partial(reader.scan, target, now_ms, committed=committed, wanted=wanted, max_bytes=max_bytes)
        before = target.next_scan_offset
        try:
            return self.replica.loader.attempt(scan)
        except ReadPending as pending:
            pending.call_when_ready(self._continue_soon)
        except ApiError as refused:
            log.warning("queue.unreadable", partition=str(self.replica.name), problem=str(refused))
            if self._rescan is not None:
                self._rescan.cancel()
            self._rescan = asyncio.get_running_loop().call_later(RESCAN_S, self._try_complete)
        finally:
            self._has_scanned |= target.next_scan_offset > before
        return False

    def _continue_soon(self) -> None:
        """Schedule one further step, however many scans ask for it.

        All partitions share one limit for each turn of the event loop. So one that has just scanned uses a timer,
        which lets those that found the limit reached go first.
        """
        if not self._continues:
            self._continues, loop = True, asyncio.get_running_loop()
            if self._has_scanned:
                loop.call_later(0, self._continue)
            else:
                loop.call_soon(self._continue)

    def _continue(self) -> None:
        self._continues = self._has_scanned = False
        if self._waiters:
            self._try_complete()
            return
        in_flight, limits = self.in_flight, self.limits()
        if self.leads and in_flight is not None and self._may_deliver(limits) and self._scan_step(in_flight, limits):
            self._continue_soon()

    def _may_deliver(self, limits: ShareLimits) -> bool:
        is_stopped = self.is_draining or self._awaits_load or self.replica.name.topic in limits.paused
        return not is_stopped and self._context.admits_work()

    # --- acquisition and acknowledgement ------------------------------------------------------------------------------

    def acquire(
        self, member: str, count: int, max_bytes: int, *, careful: bool = False, whole_batches: bool = False
    ) -> AcquiredRecords | None:
        """Acquire up to ``count`` jobs, or return None if none can be delivered now. Raises ApiError.

        Await ``committed`` before sending them. ``careful`` is explained at ``InFlightRecords.acquire``. With
        ``whole_batches``, ``count`` may be exceeded to reach the end of a batch.
        """
        batch_end = self.reader.end_of_batch if whole_batches else None
        self.used_s = self.clock.monotonic()
        permits = self._context.permits(self.key.group, rate) if (rate := self.limits().rate) else None
        while self.has_jobs(count, max_bytes):
            assert self.in_flight is not None
            if permits is not None:
                count, batch_end = min(count, permits.left), None
            acquired_ranges = self.in_flight.acquire(member, count, careful=careful, batch_end=batch_end)
            try:
                cut = self.replica.loader.attempt(
                    self.reader.cut, acquired_ranges, max_bytes, self.in_flight.keys.upcoming
                )
            except ReadPending as pending:
                self.in_flight.unacquire(acquired_ranges)
                self._awaits_load = True
                pending.call_when_ready(self._end_load)
                return None
            except ApiError:
                self.in_flight.unacquire(acquired_ranges)
                raise
            if cut.surplus and self.in_flight.took_turns:  # the lowest offsets have fitted, and not the first turns
                self.in_flight.unacquire(acquired_ranges)
                count, batch_end = max(1, sum(each.size for each in cut.acquired_ranges)), None
                continue
            self.in_flight.unacquire(cut.surplus)
            for offset in cut.gone:
                self.in_flight.removed(offset)
            if permits is not None:
                permits.left -= sum(each.size for each in cut.acquired_ranges)
            self.state_changed()
            if cut.acquired_ranges:
                return AcquiredRecords(self, cut.acquired_ranges, cut.batches)
        return None

    def _end_load(self) -> None:
        self._awaits_load = False
        self._try_complete()

    def state_changed(self) -> None:
        """Schedule a write of the changes to the share coordinator, update the timer, and serve waiting fetches."""
        self._write_soon()
        self._arm()
        if self._waiters:
            self._try_complete()

    def give_back(self, acquired: AcquiredRecords) -> None:
        """Release jobs that were acquired but not delivered. This does not count as an attempt."""
        if self.in_flight is None or not self.leads:
            return
        now_s, now_ms = observed_s(self.clock), self.clock.now_ms()
        for jobs in acquired.acquired_ranges:
            for offset in map(Offset, range(jobs.first, jobs.last + 1)):
                self.in_flight.acknowledge(
                    offset, AcknowledgeType.GIVE_BACK, now_s, now_ms, acquisition=jobs.acquisition
                )
        self.state_changed()

    def begin_locks(self, acquired: AcquiredRecords) -> None:
        assert self.in_flight is not None
        self.in_flight.begin_locks(acquired.acquired_ranges, observed_s(self.clock))
        self._arm()

    # --- writing -----------------------------------------------------------------------------------------------------

    async def committed(self) -> None:
        """Wait until the share coordinator has committed all state changes made so far. Raises ApiError."""
        commit = self.commit_future()
        if commit is not None:
            await commit

    def commit_future(self) -> "asyncio.Future[None] | None":
        """Return a future that completes when all changes so far are committed, or None if they already are.

        Both this call and the future raise ApiError if the share partition is closed.
        """
        if self.closed is not None:
            raise self.closed
        assert self.in_flight is not None
        # Unwritten changes go into the next write. Without any, the response may still rest on the write in flight.
        number = self.in_flight.number + 1 if self.in_flight.is_changed else self._pending_write
        if not number:
            return None
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._commit_waiters.append((number, future))
        self._write_soon()
        return future

    def _write_soon(self) -> None:
        if not self._writing and self.closed is None and self.in_flight is not None and self.in_flight.is_changed:
            self._writing = True
            self._context.tasks.begin(self._write(), f"write-jobs-{self.replica.name}")

    async def _write(self) -> None:
        """Write changes to the share coordinator until none is left. Those of one event loop turn share a write."""
        in_flight = self.in_flight
        assert in_flight is not None
        try:
            while self.leads and in_flight.is_changed:
                # Collected before the write, because it does not cover jobs that begin archiving while it is in flight.
                archiving = [offset for offset in in_flight.archiving if offset not in self._dead_lettering]
                change = in_flight.write()
                self._pending_write = change.number
                if await self._retry_forever(WriteState(self.key, self.state_epoch, self.epoch, *change)) is None:
                    return
                self._pending_write = 0
                self.committed_start = change.start
                self._dead_letter(archiving)
                while self._commit_waiters and self._commit_waiters[0][0] <= change.number:
                    _, future = self._commit_waiters.popleft()
                    if not future.done():
                        future.set_result(None)
        finally:
            self._writing = False
            if self.closed is not None:
                self._fail_commits(self.closed, after=0)
        if not self.leads:
            self._close_deposed()

    # --- dead letters ------------------------------------------------------------------------------------------------

    def _dead_letter(self, offsets: list[Offset]) -> None:
        for offset in offsets:
            self._dead_lettering.add(offset)
            self._context.tasks.begin(self._write_dead_letter(offset), f"dead-letter-{self.replica.name}")

    async def _write_dead_letter(self, offset: Offset) -> None:
        try:
            await self._context.dead_letter(self, offset)
            if self.leads and self.in_flight is not None:
                self.in_flight.dead_lettered(offset)
                self.state_changed()
        finally:
            self._dead_lettering.discard(offset)

    # --- time --------------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        """Set the timer for when the next lock or delivery delay expires, unless it is already set earlier."""
        if self.closed is not None or self.in_flight is None:
            return
        if (
            not self.in_flight.has_delays
            and (self._timer_s if self._timer is not None else inf) <= self.in_flight.next_lock_s
        ):
            return  # fast path
        now_s = observed_s(self.clock)
        next_s = self.in_flight.next_event(now_s, self.clock.now_ms())
        if next_s is None or (self._timer is not None and self._timer_s <= next_s):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = next_s
        self._timer = asyncio.get_running_loop().call_later(max(0.001, next_s - now_s), self._tick)

    def _tick(self) -> None:
        self._timer = None
        if self.in_flight is not None and self.leads:
            self.in_flight.expire(observed_s(self.clock), self.clock.now_ms(), DELAYS_AT_ONCE)
            self.state_changed()
