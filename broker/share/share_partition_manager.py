"""A broker's share partitions (Kafka's SharePartitionManager): one per share group and partition that it leads.

It runs the fetches and acknowledgements of share consumers, which may span several partitions.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric

from ottla.common.clock import Clock
from ottla.common.cluster_clock import observed_s
from ottla.common.randomness import RandomSource
from ottla.common.reasons import ErrorInfo
from ottla.common.scheduling import TurnLimit
from ottla.common.tasks import wait_at_most
from ottla.log.model import Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.jobs import JOBS_MAX
from ottla.raft.metadata.feature_levels import KEY_STATES_LEVEL, level_to_use

from ..errors import ApiError
from ..peers.coordinator_messages import (
    ReadStateSummary,
    SharePartitionKey,
    StateOperation,
    StateResult,
    UnloadPartitionRequest,
)
from ..replication.replica_manager import ReplicaManager
from ..resources.background_tasks import BackgroundTasks
from .delivery_rate import Permits, RateSchedule, ReserveSlot
from .in_flight_state import InFlightRecords
from .limits import ShareLimits
from .log_reader import DELAYS_AT_ONCE
from .record_states import AcknowledgeType
from .share_partition import AcquiredRecords, SharePartition, SharePartitionContext

# --- delayed share fetch ----------------------------------------------------------------------------------------------
# Share fetches and acknowledgements over several partitions, and fetches that wait (Kafka's DelayedShareFetch).


class ShareFetch(NamedTuple):
    """A request for up to ``jobs_max`` jobs, which waits up to ``wait_s`` if there are none.

    With a ``jobs_max`` of 0, it only reports which partitions have jobs. ``wait_id`` names it for
    ``SharePartitionManager.stop_waiting``. With ``careful``, it gets fewer jobs at once after failures, for a worker
    that releases all jobs if one fails. With ``whole_batches``, it may get a few jobs more than ``jobs_max``.
    After ``timeout_s``, its worker may no longer wait for the response, so it gets no jobs.
    """

    keys: tuple[SharePartitionKey, ...]
    member: str
    jobs_max: int
    max_bytes: int
    wait_s: float
    wait_id: int = 0
    careful: bool = False
    whole_batches: bool = False
    timeout_s: float | None = None


class AcknowledgementBatch(NamedTuple):
    """A worker's acknowledgement of adjacent jobs.

    The lock's holder is identified either by ``member``, or by ``acquisition`` and the share state's id, ``made_ms``.
    """

    key: SharePartitionKey
    first: int
    last: int
    how: AcknowledgeType
    acquisition: int | None = None
    made_ms: int | None = None
    member: str | None = None
    delay_ms: int | None = None
    reason: str = ""
    whole_key: bool = False


class ShareFetchResult(NamedTuple):
    """The result of a share fetch. ``refused`` has errors by partition, and ``available`` partitions with jobs.

    ``acknowledged`` has the result of each acknowledgement that came with the fetch.
    """

    acquired_records: list[AcquiredRecords]
    refused: dict[SharePartitionKey, ApiError]
    available: list[SharePartitionKey]
    acknowledged: tuple[ErrorCode, ...]
    is_throttled: bool = False


class DelayedShareFetch:
    """A share fetch that waits for jobs."""

    def __init__(self, fetch: ShareFetch, share_partitions: Iterable[SharePartition]) -> None:
        self._fetch = fetch
        self._share_partitions = list(share_partitions)
        self.over: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.acquired_records: list[AcquiredRecords] = []
        self.refused: dict[SharePartitionKey, ApiError] = {}
        self.available: list[SharePartitionKey] = []
        for each in self._share_partitions:
            each.add_waiter(self)

    def try_complete(self, share_partition: SharePartition) -> None:
        self.leave()
        fetch = self._fetch
        if not fetch.jobs_max:
            self.available.append(share_partition.key)
        else:
            try:
                acquired = _acquire(share_partition, fetch, fetch.jobs_max, fetch.max_bytes)
            except ApiError as refused:
                self.refused[share_partition.key] = refused
            else:
                if acquired is None:  # the only job was removed from the log
                    for each in self._share_partitions:
                        each.add_waiter(self)
                    return
                self.acquired_records.append(acquired)
        self.end()

    def ended(self, share_partition: SharePartition, refused: ApiError) -> None:
        self.refused[share_partition.key] = refused
        self.leave()
        self.end()

    def end(self) -> None:
        """End the wait, so that the fetch responds with what it has."""
        if not self.over.done():
            self.over.set_result(None)

    def leave(self) -> None:
        for each in self._share_partitions:
            each.forget(self)


def acquire_now(
    fetch: ShareFetch, found: list[SharePartition], refused: dict[SharePartitionKey, ApiError]
) -> tuple[list[AcquiredRecords], list[SharePartitionKey]]:
    """Acquire jobs from the partitions ``found`` without waiting, and add each partition's error to ``refused``.

    Returns the acquired records, and the partitions that have jobs. The second list is filled only if ``jobs_max`` is
    0, in which case nothing is acquired.
    """
    left, size = fetch.jobs_max, fetch.max_bytes
    acquired_records: list[AcquiredRecords] = []
    available = []
    for share_partition in sorted(found, key=attrgetter("least_running")):
        if not fetch.jobs_max:
            if share_partition.has_jobs():
                available.append(share_partition.key)
            continue
        if left <= 0 or size <= 0:
            break
        try:
            acquired = _acquire(share_partition, fetch, left, size)
        except ApiError as error:
            refused[share_partition.key] = error
            continue
        if acquired is not None:
            acquired_records.append(acquired)
            left -= sum(each.size for each in acquired.acquired_ranges)
            size -= sum(map(len, acquired.batches))
            if any(each.together or (fetch.careful and each.attempt > 1) for each in acquired.acquired_ranges):
                break
    return acquired_records, available


def _acquire(share_partition: SharePartition, fetch: ShareFetch, count: int, max_bytes: int) -> AcquiredRecords | None:
    return share_partition.acquire(
        fetch.member, count, max_bytes, careful=fetch.careful, whole_batches=fetch.whole_batches
    )


def acknowledge(share_partition: SharePartition, acknowledgements: AcknowledgementBatch, clock: Clock) -> ErrorCode:
    """Apply an acknowledgement to a loaded share partition in memory, and return its error code."""
    in_flight = share_partition.in_flight
    assert in_flight is not None
    if (
        acknowledgements.made_ms not in (None, share_partition.made_ms)
        or not 0 <= acknowledgements.last - acknowledgements.first < JOBS_MAX
    ):
        return ErrorCode.INVALID_RECORD_STATE
    if acknowledgements.how is AcknowledgeType.RENEW and not share_partition.limits().renew_enabled:
        # Kafka's clients, which send no acquisition number, expect Kafka's code. The SDK would take it for a lost lock.
        return ErrorCode.INVALID_RECORD_STATE if acknowledgements.acquisition is None else ErrorCode.POLICY_VIOLATION
    now_s, now_ms = observed_s(clock), clock.now_ms()
    share_partition.used_s = clock.monotonic()
    in_flight.expire(now_s, now_ms)
    if acknowledgements.how is AcknowledgeType.ACK and in_flight.accept_range(
        Offset(acknowledgements.first),
        Offset(acknowledgements.last),
        acquisition=acknowledgements.acquisition,
        member=acknowledgements.member,
    ):
        return ErrorCode.NONE
    ok = True
    for offset in range(acknowledgements.first, acknowledgements.last + 1):
        ok &= in_flight.acknowledge(
            Offset(offset),
            acknowledgements.how,
            now_s,
            now_ms,
            acquisition=acknowledgements.acquisition,
            member=acknowledgements.member,
            delay_ms=acknowledgements.delay_ms,
            reason=acknowledgements.reason,
            whole_key=acknowledgements.whole_key,
        )
    return ErrorCode.NONE if ok else ErrorCode.INVALID_RECORD_STATE


async def committed(decided: Iterable[SharePartition]) -> dict[SharePartition, ErrorCode]:
    """Wait until the changes of these share partitions are committed. Returns the error of each one that failed.

    All futures are created before the first is awaited, so the commits overlap without a task for each.
    """
    commits: dict[SharePartition, asyncio.Future[None] | None] = {}
    errors: dict[SharePartition, ErrorCode] = {}
    for share_partition in decided:
        try:
            commits[share_partition] = share_partition.commit_future()
        except ApiError as refused:
            errors[share_partition] = refused.error
    for share_partition, commit in commits.items():
        if commit is not None:
            try:
                await commit
            except ApiError as refused:
                errors[share_partition] = refused.error
    return errors


def _give_back(acquired_records: list[AcquiredRecords]) -> None:
    for each in acquired_records:
        each.share_partition.give_back(each)


def _begin_locks(
    acquired_records: list[AcquiredRecords],
    errors: Mapping[SharePartition, ErrorCode],
    refused: dict[SharePartitionKey, ApiError],
) -> list[AcquiredRecords]:
    """Start the lock timeouts of the committed acquisitions, and return them. Failed commits go into ``refused``."""
    for each in acquired_records:
        if each.share_partition not in errors:
            each.share_partition.begin_locks(each)
        else:
            moved = ApiError(errors[each.share_partition], "the partition has moved")
            refused[each.share_partition.key] = each.share_partition.closed or moved
    return [each for each in acquired_records if each.share_partition.key not in refused]


def confirmed(
    acknowledgements: Sequence[AcknowledgementBatch],
    results: Sequence[ErrorCode],
    errors: Mapping[SharePartition, ErrorCode],
) -> tuple[ErrorCode, ...]:
    """Return each acknowledgement's final error code: its partition's commit error, or else its own result."""
    if not errors:
        return tuple(results)
    failed = {share_partition.key: error for share_partition, error in errors.items()}
    return tuple(failed.get(each.key, result) for each, result in zip(acknowledgements, results, strict=True))


# --- metrics of the loaded share partitions ---------------------------------------------------------------------------

QUEUES_MAX = 1_000
"""Queues beyond this number, in the order of their first use, have no metrics."""
LABELS = ["topic", "group"]
ACKNOWLEDGE_TYPES = ("ack", "retry", "reject", "give_back", "postpone")

Totals = dict[tuple[str, str], Counter[str]]
"""By topic and group, what has happened on this node, while both exist. See ``InFlightRecords.counts``."""


class QueueMetrics:
    """The Prometheus collector of the ``ottla_queue_*`` metrics. ``share_partitions`` returns the loaded partitions."""

    def __init__(self, share_partitions: Callable[[], list[SharePartition]], totals: Totals, clock: Clock) -> None:
        self._share_partitions = share_partitions
        self._totals = totals
        self._clock = clock

    def collect(self) -> Iterable[Metric]:
        yield from self._gauges()
        acquired = CounterMetricFamily("ottla_queue_taken", "Jobs delivered to workers", labels=LABELS)
        acknowledged = CounterMetricFamily(
            "ottla_queue_settled", "Acknowledgements of jobs, by type", labels=[*LABELS, "how"]
        )
        others = {
            "timeout": CounterMetricFamily("ottla_queue_lock_timeouts", "Jobs whose lock has expired", labels=LABELS),
            "dead": CounterMetricFamily(
                "ottla_queue_dead", "Jobs that were rejected or ran out of attempts", labels=LABELS
            ),
            "expired": CounterMetricFamily(
                "ottla_queue_expired", "Unfinished jobs that retention has deleted", labels=LABELS
            ),
        }
        for name, counts in list(self._totals.items())[:QUEUES_MAX]:
            acquired.add_metric(name, counts["taken"])
            for how in ACKNOWLEDGE_TYPES:
                acknowledged.add_metric([*name, how], counts[how])
            for what, family in others.items():
                family.add_metric(name, counts[what])
        yield acquired
        yield acknowledged
        yield from others.values()

    def _gauges(self) -> Iterable[Metric]:
        waiting: Counter[tuple[str, str]] = Counter()
        held: Counter[tuple[str, str]] = Counter()
        delayed: Counter[tuple[str, str]] = Counter()
        oldest_s: dict[tuple[str, str], float] = {}
        for share_partition in self._share_partitions():
            in_flight, name = share_partition.in_flight, (share_partition.replica.name.topic, share_partition.key.group)
            if in_flight is None or (name not in waiting and len(waiting) >= QUEUES_MAX):
                continue
            replica, now_ms = share_partition.replica, self._clock.now_ms()
            waiting[name] += in_flight.count_waiting(replica.log.log_start_offset, replica.high_watermark, now_ms)
            held[name] += in_flight.held
            delayed[name] += in_flight.count_delayed(now_ms)
            oldest_s[name] = max(oldest_s.get(name, 0.0), self._age_s(share_partition))
        for metric, about, values in (
            ("ottla_queue_waiting", "Jobs that wait for a worker, or for their key", waiting),
            ("ottla_queue_held", "Jobs locked by workers", held),
            ("ottla_queue_delayed", "Jobs that wait for their delivery time", delayed),
            ("ottla_queue_oldest_seconds", "Age of the first unfinished job", oldest_s),
        ):
            family = GaugeMetricFamily(metric, about, labels=LABELS)
            for name in waiting:
                family.add_metric(name, values[name])
            yield family

    def _age_s(self, share_partition: SharePartition) -> float:
        assert share_partition.in_flight is not None
        try:
            written_ms = share_partition.reader.sample_timestamp_ms(share_partition.first_unfinished)
        except ApiError:  # the next worker reports it
            return 0.0
        return 0.0 if written_ms is None else max(0.0, (self._clock.now_ms() - written_ms) / 1000)


# --- manager ----------------------------------------------------------------------------------------------------------

IDLE_S = 600.0
"""A share partition that is unused for this long is unloaded. The share coordinator has its state."""
SWEEP_S, SWEEP_S_MIN = 30.0, 1.0
"""The time between sweeps, and the time from a deletion to the next sweep."""
LOAD_S = 5.0
"""How long an acknowledgement waits for its share partition to load."""
RESERVE_S = 1.0
"""How long a fetch that does not wait for jobs waits for the response about its group's rate."""


class SharePartitionManager:
    """Loads share partitions on first use, and routes fetches and acknowledgements to them.

    ``limits`` returns the current configs of a group. The other arguments are explained at ``SharePartitionContext``.
    """

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        execute: Callable[[StateOperation], Awaitable[StateResult]],
        dead_letter: Callable[[SharePartition, Offset], Awaitable[None]],
        limits: Callable[[str], ShareLimits],
        rng: RandomSource,
        reserve: ReserveSlot,
        catch_up: Callable[[], Awaitable[None]],
    ) -> None:
        self._manager = manager
        self.limits = limits
        self._tasks = BackgroundTasks(lambda error: manager.on_bug(error))
        self._context = SharePartitionContext(
            execute,
            dead_letter,
            manager.clock,
            rng,
            self._tasks,
            TurnLimit(DELAYS_AT_ONCE),
            self._permits_of,
            catch_up,
            lambda: manager.image.site.admits_work,
            lambda: level_to_use(manager.image) >= KEY_STATES_LEVEL,
        )
        self.schedule = RateSchedule()
        self._reserve = reserve
        self._permits: dict[str, Permits] = {}
        self._share_partitions: dict[SharePartitionKey, SharePartition] = {}
        self._waiting: dict[int, DelayedShareFetch] = {}
        self._anonymous = 0
        self._finishing = False
        self._totals: Totals = {}
        self._counted: dict[tuple[str, str], SharePartitionKey] = {}  # a share partition of each queue in ``_totals``
        self._needs_sweep = asyncio.Event()
        self.metrics = QueueMetrics(self.all, self._totals, manager.clock)

    @property
    def clock(self) -> Clock:
        return self._manager.clock

    def share_partition(self, key: SharePartitionKey) -> SharePartition:
        """Return a share partition, perhaps not loaded yet. Raises ApiError if this broker does not lead it."""
        replica = self._manager.require(key.topic_id, key.partition)
        replica.require_leader()
        found = self._share_partitions.get(key)
        if found is not None and (found.replica is not replica or not found.leads):
            found.close(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has another leader epoch now"))
            refused = found.closed
            del self._share_partitions[key]
            if refused is not None and refused.error is ErrorCode.GROUP_ID_NOT_FOUND and not found.has_refused:
                raise refused  # to a fetch that did not wait for the load; the next request reads the state again
            found = None
        if found is None:
            replica.require_complete()
            found = self._share_partitions[key] = SharePartition(
                key,
                replica,
                lambda: self.limits(key.group),
                self._context,
                partial(self._counts, replica.name.topic, key),
            )
        return found

    def in_flight(self, key: SharePartitionKey) -> InFlightRecords | None:
        """Return the state of a share partition if it is loaded. This neither loads it nor counts as a use."""
        found = self._share_partitions.get(key)
        return found.in_flight if found is not None and found.leads else None

    def take_deleted(self, keys: Iterable[SharePartitionKey]) -> int:
        """Return how many unfinished offsets of these share partitions were deleted since the last call."""
        return sum(each.take_deleted() for each in map(self._share_partitions.get, keys) if each and each.deleted)

    def unload(self, request: UnloadPartitionRequest) -> None:
        """Unload a share partition whose state was deleted or reset. The next request loads it again.

        Raises ApiError if another broker has replaced this leader, because the new leader may have the old state too.
        """
        replica = self._manager.require(request.key.topic_id, request.key.partition)
        replica.require_leader()
        if replica.leader_epoch < request.leader_epoch:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has a newer leader")
        share_partition = self._share_partitions.get(request.key)
        if share_partition is not None and share_partition.state_epoch < request.state_epoch:
            share_partition.close(
                ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{request.key.group} was reset in {replica.name}")
            )
            self._needs_sweep.set()

    def _permits_of(self, group: str, rate: float) -> Permits:
        if group not in self._permits:
            self._permits[group] = Permits(group, rate, self._reserve, self.clock, self._tasks)
        return self._permits[group]

    def _counts(self, topic: str, key: SharePartitionKey) -> Counter[str]:
        name = topic, key.group
        if name not in self._totals and len(self._totals) >= QUEUES_MAX:
            return Counter()
        self._counted[name] = key
        return self._totals.setdefault(name, Counter())

    # --- acknowledgement and acquisition ------------------------------------------------------------------------------

    async def acknowledge(self, acknowledgements: Sequence[AcknowledgementBatch]) -> tuple[ErrorCode, ...]:
        """Apply acknowledgements, and return the result of each once it is committed."""
        results, touched = await self._decide(acknowledgements)
        return confirmed(acknowledgements, results, await committed(touched))

    def left(self, keys: Sequence[SharePartitionKey], member: str) -> None:
        """Handle a member's disconnect: release its jobs if the group has ``release_on_disconnect``."""
        if keys and self.limits(keys[0].group).release_on_disconnect:
            self._tasks.begin(self.release(keys, member), f"release-jobs-{member}")

    async def release(self, keys: Iterable[SharePartitionKey], member: str) -> None:
        """Release the jobs that a leaving member still holds. Each counts as a failed delivery attempt."""
        await self._acknowledge_all(keys, member, AcknowledgeType.RETRY, "its worker has left")

    async def renew(self, keys: Iterable[SharePartitionKey], member: str) -> None:
        if member:  # locks that were loaded from the share coordinator have no member
            await self._acknowledge_all(keys, member, AcknowledgeType.RENEW)

    async def _acknowledge_all(
        self, keys: Iterable[SharePartitionKey], member: str, how: AcknowledgeType, reason: str = ""
    ) -> None:
        acknowledgements = [
            AcknowledgementBatch(key, offset, offset, how, member=member, reason=reason)
            for key in dict.fromkeys(keys)
            if (share_partition := self._share_partitions.get(key)) is not None
            and share_partition.in_flight is not None
            for offset, job in share_partition.in_flight.acquired_records()
            if job.member == member
        ]
        await self.acknowledge(acknowledgements)

    async def _decide(
        self, acknowledgements: Sequence[AcknowledgementBatch]
    ) -> tuple[list[ErrorCode], list[SharePartition]]:
        """Apply acknowledgements without awaiting their commit. Returns their results and the affected partitions."""
        results: list[ErrorCode] = []
        touched: dict[SharePartition, None] = {}
        for each in acknowledgements:
            try:
                share_partition = self.share_partition(each.key)
                if share_partition.in_flight is None:
                    async with asyncio.timeout(LOAD_S):
                        await share_partition.loaded()
                if refusal := share_partition.replica.log.config.site_refusal:
                    raise ApiError(
                        ErrorCode.NOT_LEADER_OR_FOLLOWER,
                        refusal,
                        info=ErrorInfo(share_partition.replica.log.config.site_reason),
                    )
                results.append(acknowledge(share_partition, each, self.clock))
                touched[share_partition] = None
            except ApiError as refused:
                results.append(refused.error)
            except TimeoutError:
                results.append(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        for share_partition in touched:
            share_partition.state_changed()
        return results, list(touched)

    async def acquire(
        self, fetch: ShareFetch, acknowledgements: Sequence[AcknowledgementBatch] = ()
    ) -> ShareFetchResult:
        """Apply acknowledgements, and return new jobs once their acquisition is committed.

        If the caller is cancelled, or the commit comes after the fetch's timeout, the jobs are given back. A fetch that
        carries acknowledgements does not wait.
        """
        began_s = asyncio.get_running_loop().time()
        results, touched = await self._decide(acknowledgements)
        partitions, refused = self._find(fetch.keys)
        acquired_records, available = acquire_now(fetch, partitions, refused)
        if self._permits and not acquired_records and await self._wait_for_reservation(fetch):
            acquired_records, available = acquire_now(fetch, [each for each in partitions if each.leads], refused)
        if partitions and fetch.wait_s and not (acquired_records or available or touched or self._finishing):
            waiting = await self._wait(fetch, partitions)
            acquired_records, available = waiting.acquired_records, waiting.available
            refused |= waiting.refused
        try:
            errors = await committed(dict.fromkeys((*touched, *(each.share_partition for each in acquired_records))))
        except asyncio.CancelledError:
            _give_back(acquired_records)
            raise
        if fetch.timeout_s is not None and asyncio.get_running_loop().time() - began_s > fetch.timeout_s:
            _give_back(acquired_records)
            acquired_records = []
        sent = _begin_locks(acquired_records, errors, refused)
        is_throttled = bool(self._permits) and any(each.is_throttled for each in partitions)
        return ShareFetchResult(sent, refused, available, confirmed(acknowledgements, results, errors), is_throttled)

    async def _wait_for_reservation(self, fetch: ShareFetch) -> bool:
        """Wait briefly for rate-limit permits that the group has already requested. Returns whether it has waited.

        Only a fetch with a ``wait_s`` of 0 waits here. It would otherwise return empty before the permits arrive.
        """
        permits = self._permits.get(fetch.keys[0].group) if fetch.keys and not fetch.wait_s else None
        if permits is None or permits.response is None:
            return False
        await asyncio.wait([permits.response], timeout=RESERVE_S)
        return True

    def _find(
        self, keys: Iterable[SharePartitionKey]
    ) -> tuple[list[SharePartition], dict[SharePartitionKey, ApiError]]:
        found, refused = [], {}
        for key in keys:
            try:
                found.append(self.share_partition(key))
            except ApiError as error:
                refused[key] = error
        return found, refused

    async def _wait(self, fetch: ShareFetch, found: list[SharePartition]) -> DelayedShareFetch:
        waiting = DelayedShareFetch(fetch, found)
        self._anonymous -= 1
        number = fetch.wait_id or self._anonymous
        self._waiting[number] = waiting
        try:
            async with asyncio.timeout(fetch.wait_s):
                await waiting.over
        except TimeoutError:
            pass
        except asyncio.CancelledError:  # the worker is gone; the jobs that it just got are for others
            _give_back(waiting.acquired_records)
            raise
        finally:
            waiting.leave()
            if self._waiting.get(number) is waiting:
                del self._waiting[number]
        return waiting

    def stop_waiting(self, wait_id: int) -> None:
        """End the wait of the fetch with this ``wait_id``, so that it responds at once."""
        if (waiting := self._waiting.get(wait_id)) is not None:
            waiting.end()

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Unload share partitions that are idle or led by others, and forget deleted queues, until cancelled."""
        due_s = self.clock.monotonic() + SWEEP_S
        while True:
            await wait_at_most(due_s - self.clock.monotonic(), self._needs_sweep.wait())
            await asyncio.sleep(SWEEP_S_MIN)
            self._needs_sweep.clear()
            suspects = self._unload_unused()
            if self.clock.monotonic() >= due_s:  # a former leader is not told of a group's deletion
                due_s, suspects = self.clock.monotonic() + SWEEP_S, set(self._counted)
            suspects -= {(each.replica.name.topic, each.key.group) for each in self.all()}
            await asyncio.gather(*map(self._forget_if_deleted, sorted(suspects & self._counted.keys())))

    def _unload_unused(self) -> set[tuple[str, str]]:
        """Unload share partitions and rate limiters. Returns the topic and group of each unloaded share partition."""
        self.schedule.forget_past(now_s := self.clock.monotonic())
        unloaded = set()
        for key, share_partition in list(self._share_partitions.items()):
            if not share_partition.leads or (now_s - share_partition.used_s > IDLE_S and share_partition.is_idle):
                share_partition.close(
                    ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "the share partition was idle, and is unloaded")
                )
                if share_partition.in_flight is None and now_s - share_partition.used_s < SWEEP_S:
                    continue  # its next request gets the error of its load
                del self._share_partitions[key]
                unloaded.add((share_partition.replica.name.topic, key.group))
        for group in sorted(self._permits.keys() - {key.group for key in self._share_partitions}):
            self._permits.pop(group).close()
        return unloaded

    async def _forget_if_deleted(self, name: tuple[str, str]) -> None:
        """Drop a queue's counters if its topic is gone, or the share coordinator has no state for it."""
        key, topic = self._counted[name], self._manager.image.topics.get(name[0])
        is_deleted = topic is None or topic.topic_id != key.topic_id
        with suppress(ApiError):  # the next sweep asks again
            if not is_deleted:
                is_deleted = (await self._context.execute(ReadStateSummary(key))).error is ErrorCode.GROUP_ID_NOT_FOUND
        if is_deleted and self._counted[name] is key:  # otherwise it was loaded again meanwhile
            del self._counted[name], self._totals[name]

    def topics_deleted(self) -> None:
        """Sweep soon, since a share partition keeps the replica of a deleted topic in memory."""
        if self._share_partitions:
            self._needs_sweep.set()

    def configs_changed(self) -> None:
        """Apply changed group configs: reset the rate limiters whose rate has changed, and retry waiting fetches."""
        for group in [group for group, permits in self._permits.items() if permits.rate != self.limits(group).rate]:
            self._permits.pop(group).close()
        for share_partition in self._share_partitions.values():
            share_partition.configs_changed()

    async def drain(self) -> None:
        """Stop acquiring jobs and await pending commits, so that a leader change leaves no undelivered job locked."""
        for share_partition in (loaded := self.all()):
            share_partition.is_draining = True
        await committed(loaded)

    def finish(self) -> None:
        """Prepare for shutdown: complete all waiting fetches, and let no later fetch wait."""
        self._finishing = True
        for waiting in list(self._waiting.values()):
            waiting.end()

    async def stop(self) -> None:
        for share_partition in self._share_partitions.values():
            share_partition.close(ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, "this node is stopping"))
        await self._tasks.stop()

    def all(self) -> list[SharePartition]:
        return [
            share_partition
            for share_partition in self._share_partitions.values()
            if share_partition.in_flight is not None and share_partition.leads
        ]
