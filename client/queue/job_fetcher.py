"""Acquires jobs from partition leaders, as many as the workers can use, and sends their acknowledgements.

This corresponds to Kafka's ShareConsumeRequestManager (KIP-932): TakeJobsRequest is its ShareFetch, and
SettleJobsRequest its ShareAcknowledge. An acquired job is locked against all other workers, so ``JobFetcher`` divides
the demand (``wanted``) among the leaders, and never has more jobs requested than were wanted at that time.

Each leader, for each topic, is assumed to have a *backlog* at first, after an error, after a fetch that returned all
requested jobs, and after a long poll that returned any. Each step then does the following:

- If some leaders have a backlog, the demand is divided among them, in fetches that do not wait. Of several topics,
  only the first one with a backlog is fetched. If the whole demand is tied up in long polls, those are ended.
- If none has, the demand is divided among the idle leaders as long polls.
- While there is demand, the other leaders are *watched* with long polls for zero jobs, which report a backlog without
  acquiring anything. So no free slot keeps waiting at an empty leader while another one has jobs.

A leader has at most one fetch and one watch in flight for each topic. After a retriable error it is muted for a
backoff.

``AcknowledgementSender`` merges equal acknowledgements of consecutive jobs into ranges. They are piggybacked on a fetch
to their leader if one starts in the same step, and sent in a request of their own otherwise. They are idempotent, and
retried for GIVE_UP_S. A range that is refused with INVALID_RECORD_STATE is sent again job by job, so that only the jobs
whose locks were lost get LockLost.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from ottla.log.errors import CorruptBatch
from ottla.log.model import BrokerId, Offset, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.frames import BadFrame, split_batches
from ottla.protocol.jobs import (
    GIVE_BACK,
    JOBS_MAX,
    RENEW,
    TAKE_TIMEOUT_S,
    SettledJobs,
    SettleJobsRequest,
    SettleJobsResponse,
    StopWaitingRequest,
    TakeJobsRequest,
    TakeJobsResponse,
    TakeResult,
)
from ottla.protocol.message import pieces
from ottla.protocol.requests import ErrorResponse

from ..cluster.backoff import LONGEST_S, backoff_s
from ..cluster.connection import ConnectionLost
from ..cluster.leader_requests import ask_leader
from ..cluster.metadata import Cluster, ClusterReplaced
from ..cluster.moves import Move, Moved
from ..cluster.tasks import TaskSupervisor
from ..errors import LockLost, OttlaError, error_for
from .job import AcquiredJob, Lock, QueueTopic, jobs_in

# --- acknowledgements -------------------------------------------------------------------------------------------------

GIVE_UP_S = 120.0
"""An acknowledgement without a response fails after this time. The job's lock has expired long before."""
REQUEST_TIMEOUT_S = 10.0
MERGED_MAX = min(1_000, JOBS_MAX)


OnAcknowledged = Callable[[OttlaError | None], None]
"""Gets the outcome of an acknowledgement: None when the cluster has committed it, LockLost, or another error.

It must not raise.
"""


class Acknowledgement:
    """A worker's acknowledgement of one job. ``on_done``, if given, is called once with the outcome."""

    __slots__ = ("alone", "attempts", "delay_ms", "how", "lock", "on_done", "reason", "until_s")

    def __init__(
        self, lock: Lock, how: str, on_done: OnAcknowledged | None, until_s: float, delay_ms: int | None, reason: str
    ) -> None:
        self.lock = lock
        self.how = how
        self.on_done = on_done
        self.until_s = until_s
        self.delay_ms = delay_ms
        self.reason = reason
        self.alone = False  # sent without its neighbours, because one of them was refused
        self.attempts = 0


@dataclass(eq=False, slots=True)
class AcknowledgementRange:
    """Acknowledgements of consecutive jobs that are one item of a request."""

    item: SettledJobs
    acknowledgements: list[Acknowledgement] = field(default_factory=list)


def ranges_of(acknowledgements: Iterable[Acknowledgement]) -> list[AcknowledgementRange]:
    """Merge equal acknowledgements of consecutive jobs into ranges."""
    ack_ranges: list[AcknowledgementRange] = []
    following = None  # what an acknowledgement must have to extend the last range
    for each in sorted(acknowledgements, key=attrgetter("lock")):
        partition, offset, acquisition, created_ms = each.lock
        rest = partition, acquisition, created_ms, each.how, each.delay_ms, each.reason
        if (offset, rest) == following and not each.alone and len(ack_ranges[-1].acknowledgements) < MERGED_MAX:
            ack_ranges[-1].item.last = Offset(offset)
            ack_ranges[-1].acknowledgements.append(each)
        else:
            item = SettledJobs(partition, Offset(offset), Offset(offset), *rest[1:])
            ack_ranges.append(AcknowledgementRange(item, [each]))
        following = None if each.alone else (offset + 1, rest)
    return ack_ranges


class AcknowledgementSender:
    """Sends the acknowledgements of one topic for one group. ``wake`` is called when there is something to send."""

    def __init__(
        self, cluster: Cluster, group: str, topic: QueueTopic, wake: Callable[[], None], tasks: TaskSupervisor
    ) -> None:
        self._cluster = cluster
        self._group = group
        self._topic = topic
        self._wake = wake
        self._tasks = tasks
        self._acknowledgements: list[Acknowledgement] = []
        # A cache by partition. It is valid while ``_metadata_version`` equals ``Cluster.changes``.
        self._leader_cache: dict[int, BrokerId | None] = {}
        self._metadata_version = -1
        # Invariant: an acknowledgement is here until it has an outcome, whether it is queued, in flight or in backoff.
        self._open: set[Acknowledgement] = set()
        self._drained = asyncio.Event()
        self.old_locks: dict[Lock, bool] = {}  # of a former primary, and whether the successor has the same job
        self.carried: dict[tuple[int, int], Acknowledgement] = {}  # for such jobs, by partition and offset

    def follow(self, move: Move, held: Iterable[Lock]) -> None:
        """Continue at a new primary, where neither the ``held`` locks nor those of open acknowledgements exist."""
        self._topic = self._topic._replace(topic_id=move.topic_id(self._topic.topic_id))
        locks = (*held, *self.pending_locks)
        self.old_locks = {lock: move.is_lossless and self.old_locks.get(lock, True) for lock in locks}
        self.carried.clear()
        self._keep_back(sorted(self._open, key=lambda each: (each.lock, each.until_s)))

    def _keep_back(self, acknowledgements: Sequence[Acknowledgement]) -> None:
        """End acknowledgements of old locks without a request. They apply if this worker gets their jobs again."""
        if settled := [each for each in acknowledgements if each.how not in (RENEW, GIVE_BACK)]:
            message = "Jobs of %s may run again, because the former primary has not confirmed their end: %d."
            logging.getLogger("ottla.client").warning(message, self._topic.name, len(settled))
        self.carried.update({each.lock[:2]: each for each in settled if self.old_locks[each.lock]})
        self._handle(acknowledgements)
        for each in acknowledgements:
            each.on_done = None
        self._acknowledgements = [each for each in self._acknowledgements if each in self._open]

    def acknowledge(
        self,
        lock: Lock,
        how: str,
        *,
        delay_ms: int | None = None,
        reason: str = "",
        on_done: OnAcknowledged | None = None,
    ) -> None:
        """Queue an acknowledgement of a job. ``on_done`` is later called with its error, or None on success."""
        until_s = self._cluster.clock.monotonic() + GIVE_UP_S
        if reason:  # a message with a lone surrogate, as from a file name, could not be sent
            reason = str(reason).encode(errors="backslashreplace").decode()[:1000]
        acknowledgement = Acknowledgement(lock, how, on_done, until_s, delay_ms, reason)
        if self.old_locks and lock in self.old_locks:
            self._keep_back([acknowledgement])
            self._wake()
            return
        self._open.add(acknowledgement)
        self._acknowledgements.append(acknowledgement)
        self._wake()

    def acknowledge_and_wait(
        self, lock: Lock, how: str, *, delay_ms: int | None = None, reason: str = ""
    ) -> "asyncio.Future[None]":
        """Queue an acknowledgement, and return a future that completes when it is committed, or raises OttlaError."""
        response: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def on_done(error: OttlaError | None) -> None:
            if response.done():
                return
            if error is None:
                response.set_result(None)
            else:
                response.set_exception(error)
                response.exception()  # marks it as retrieved: not every caller awaits it

        self.acknowledge(lock, how, delay_ms=delay_ms, reason=reason, on_done=on_done)
        return response

    def _handle(
        self, acknowledgements: Sequence[Acknowledgement], outcome: Callable[[Lock], OttlaError | None] | None = None
    ) -> None:
        for acknowledgement in acknowledgements:
            if acknowledgement.on_done is not None:
                acknowledgement.on_done(None if outcome is None else outcome(acknowledgement.lock))
        self._open.difference_update(acknowledgements)
        self._drained.set()

    @property
    def pending_locks(self) -> list[Lock]:
        """The locks of the jobs whose acknowledgement the cluster has not confirmed."""
        return [acknowledgement.lock for acknowledgement in list(self._open)]

    async def flush_acknowledgements(self) -> None:
        """Wait until every acknowledgement queued so far has an outcome."""
        # A copy, so that later acknowledgements cannot prolong the wait.
        pending = set(self._open)
        while not pending.isdisjoint(self._open):
            self._drained.clear()
            await self._drained.wait()

    def _leader_of(self, partition: int) -> BrokerId | None:
        if self._metadata_version != self._cluster.changes:
            self._metadata_version = self._cluster.changes
            self._leader_cache.clear()
        if partition not in self._leader_cache:
            leader = self._cluster.leader(self._topic.topic_id, partition)
            has_address = leader is not None and leader.broker in self._cluster.brokers
            self._leader_cache[partition] = leader.broker if has_address and leader is not None else None
        return self._leader_cache[partition]

    def for_broker(self, broker: BrokerId) -> list[AcknowledgementRange]:
        """Remove and return the acknowledgements for this broker, to be piggybacked on a fetch.

        The caller must pass them to ``on_responses`` or ``retry_later``.
        """
        if not self._acknowledgements:
            return []
        acknowledgements, self._acknowledgements = self._acknowledgements, []
        piggybacked: list[Acknowledgement] = []
        for acknowledgement in acknowledgements:
            (
                piggybacked if self._leader_of(acknowledgement.lock.partition) == broker else self._acknowledgements
            ).append(acknowledgement)
        ack_ranges = ranges_of(piggybacked)
        for some in pieces(ack_ranges[JOBS_MAX:], JOBS_MAX):  # they do not fit into the fetch
            self._tasks.start("acknowledge-jobs", self._send(broker, some))
        return ack_ranges[:JOBS_MAX]

    def flush(self) -> None:
        """Send all acknowledgements that were not piggybacked on a fetch."""
        if not self._acknowledgements:
            return
        by_leader: dict[BrokerId | None, list[Acknowledgement]] = {}
        for acknowledgement in self._acknowledgements:
            by_leader.setdefault(self._leader_of(acknowledgement.lock.partition), []).append(acknowledgement)
        self._acknowledgements = []
        for broker, acknowledgements in by_leader.items():
            if broker is None:
                self._tasks.start("find-leaders", self._later(acknowledgements))
            else:
                for some in pieces(ranges_of(acknowledgements), JOBS_MAX):
                    self._tasks.start("acknowledge-jobs", self._send(broker, some))

    async def _send(self, broker: BrokerId, ack_ranges: Sequence[AcknowledgementRange]) -> None:
        if ack_ranges[0].acknowledgements[0] not in self._open:  # the client has moved
            return
        request = SettleJobsRequest(
            self._group, self._topic.topic_id, tuple(ack_range.item for ack_range in ack_ranges)
        )
        try:
            connection = await self._cluster.connection(broker, "control")
            targets = (TopicIdPartition(request.topic_id, each.item.partition) for each in ack_ranges)
            response, _ = await ask_leader(
                self._cluster, broker, connection, request, targets, timeout_s=REQUEST_TIMEOUT_S
            )
        except ConnectionLost:
            self._cluster.suspect(broker)
            self.retry_later(ack_ranges)
            return
        if isinstance(response, ErrorResponse):
            self.on_responses(ack_ranges, (response.error,) * len(ack_ranges), response.message)
        elif isinstance(response, SettleJobsResponse) and len(response.errors) == len(ack_ranges):
            self.on_responses(ack_ranges, response.errors)
        else:
            self.retry_later(ack_ranges)

    def retry_later(self, ack_ranges: Iterable[AcknowledgementRange]) -> None:
        """Send these acknowledgements again later: the broker may not have received them. They are idempotent."""
        acknowledgements = [
            acknowledgement for ack_range in ack_ranges for acknowledgement in ack_range.acknowledgements
        ]
        if acknowledgements:
            self._tasks.start("acknowledge-again", self._later(acknowledgements))

    def on_responses(
        self, ack_ranges: Sequence[AcknowledgementRange], errors: Sequence[ErrorCode], message: str = ""
    ) -> None:
        """Report the results to the acknowledgements' callbacks, and retry after retriable errors."""
        again: list[Acknowledgement] = []
        for ack_range, error in zip(ack_ranges, errors, strict=True):
            if error is ErrorCode.INVALID_RECORD_STATE and len(ack_range.acknowledgements) > 1:
                for acknowledgement in ack_range.acknowledgements:
                    acknowledgement.alone = True
                self._acknowledgements += filter(self._open.__contains__, ack_range.acknowledgements)
                self._wake()
            elif error.retriable:
                again += ack_range.acknowledgements
            else:
                self._handle(ack_range.acknowledgements, partial(_problem, error, message) if error else None)
        if again:
            self._tasks.start("acknowledge-again", self._later(again))

    async def _later(self, acknowledgements: list[Acknowledgement]) -> None:
        attempt = max(acknowledgement.attempts for acknowledgement in acknowledgements)
        await asyncio.sleep(backoff_s(attempt, self._cluster.rng))
        problem: OttlaError = ConnectionLost("the partition's leader did not answer.")
        final: OttlaError | None = None
        try:
            await self._cluster.refresh((self._topic.name,))
            final = self._topic.deleted(self._cluster) or self._cluster.succession.known_refusal()
        except ClusterReplaced as error:
            final = error
        except OttlaError as error:
            problem = error
        now_s = self._cluster.clock.monotonic()
        for acknowledgement in filter(self._open.__contains__, acknowledgements):
            acknowledgement.attempts += 1
            if final is not None or now_s >= acknowledgement.until_s:
                self._handle((acknowledgement,), lambda _: final or problem)
            else:
                self._acknowledgements.append(acknowledgement)
        self._wake()


RENEWAL_FORBIDDEN = ErrorCode.POLICY_VIOLATION.stable_code


def _problem(error: ErrorCode, message: str, lock: Lock) -> OttlaError:
    if error is ErrorCode.POLICY_VIOLATION and not message:
        return OttlaError(
            f"the lock {lock} was not renewed, because the group has share.renew.acknowledge.enable=false.",
            code=RENEWAL_FORBIDDEN,
            hint="Jobs must end within their lock: see ottla queue set --lock. Other acknowledgements still apply.",
        )
    return LockLost(lock) if error is ErrorCode.INVALID_RECORD_STATE else error_for(error, message)


# --- fetching ---------------------------------------------------------------------------------------------------------

WAIT_MS, THROTTLED_WAIT_MS = 30_000, 1_000
RESPONSE_TIMEOUT_S = TAKE_TIMEOUT_S
"""How long to wait for a leader's response beyond the duration of the long poll."""
BYTES_MAX = 4 << 20
METADATA_AGE_S = 30.0
STAY_S = 1.0
"""A worker with few slots fetches from the same leader for this long, and then from the next one. So its
acknowledgements are piggybacked on the next fetch, and the leader responds to all workers of a process together. Other
machines have other clocks, and so fetch from other leaders.
"""


class LeaderAndTopic(NamedTuple):
    """A broker, and the rank of a topic: its index in the queue's topics."""

    broker: BrokerId
    rank: int


@dataclass(slots=True, eq=False)
class _Leader:
    """The state of fetching one topic's jobs from one broker.

    ``wait_id`` identifies the long poll that acquires jobs, and ``watch_id`` the one that only reports a backlog.
    ``is_throttled`` means that the group's rate limit holds jobs back; lower-priority topics must then wait too.
    """

    source: LeaderAndTopic
    partitions: list[int] = field(default_factory=list)
    has_backlog: bool = True
    is_throttled: bool = False
    is_fetching: bool = False
    wait_id: int = 0
    watch_id: int = 0
    muted_until_s: float = 0.0
    failures: int = 0


class JobFetcher:
    """Acquires the jobs of some topics for one share group, and passes them to the callback ``arrived``.

    ``wanted`` returns how many more jobs the worker can use now. ``lost_group`` is called if the group has no share
    state for a partition, because the partition is new or the group was deleted. ``warn`` gets the reports of deleted
    jobs, which are otherwise logged.
    """

    def __init__(
        self,
        cluster: Cluster,
        topics: Sequence[QueueTopic],
        group: str,
        member: str,
        *,
        wanted: Callable[[], int],
        arrived: Callable[[list[AcquiredJob]], None],
        failed: Callable[[OttlaError], None],
        lost_group: Callable[[], None],
        warn: Callable[[str], None] | None = None,
    ) -> None:
        self._cluster = cluster
        self._topics = topics
        self._group = group
        self._member = member
        self._wanted = wanted
        self._arrived = arrived
        self._failed = failed
        self._lost_group = lost_group
        self._warn: Callable[[str], None] = warn or logging.getLogger("ottla.client").warning
        self._tasks = TaskSupervisor(self.wake)
        self.ack_sender = [AcknowledgementSender(cluster, group, topic, self.wake, self._tasks) for topic in topics]
        self._leaders: dict[LeaderAndTopic, _Leader] = {}
        self._present: list[_Leader] = []  # those that lead a partition, as of ``_metadata_version``
        self._leaderless = False  # whether a partition has no known leader
        self._metadata_version = -1
        # Invariant: the number of jobs that the fetches in flight may return. They count against the demand.
        self._requested = 0
        self._returned = asyncio.Event()
        self._scheduled = False
        self._refreshed_s = cluster.clock.monotonic()
        self.stopped = False
        self._turn = 0

    def wake(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            asyncio.get_running_loop().call_soon(self._step)

    def follow(self, move: Move) -> None:
        """Continue at a new primary."""
        self._topics = [topic._replace(topic_id=move.topic_id(topic.topic_id)) for topic in self._topics]
        for leader in self._leaders.values():
            leader.failures, leader.muted_until_s = 0, 0.0
        self.wake()

    async def finish(self) -> None:
        """Stop fetching. Returns when all pending acknowledgements have an outcome."""
        self.stopped = True
        await self.recall()

    async def recall(self) -> None:
        """End the long polls for jobs, and wait until all fetches and acknowledgements have their responses."""
        await asyncio.gather(*map(self._stop_waiting, self._leaders.values()))
        while self._requested:
            self._returned.clear()
            await self._returned.wait()
        await self.flush_acknowledgements()

    def waits(self, rank: int) -> list[tuple[BrokerId, int]]:
        """Return the broker and the ``wait_id`` of each long poll for jobs of the topic with the index ``rank``."""
        leaders = (leader for leader in list(self._leaders.values()) if leader.source.rank == rank)
        return [(leader.source.broker, wait_id) for leader in leaders if (wait_id := leader.wait_id)]

    def pending_renewals(self, rank: int) -> list[tuple[BrokerId, SettleJobsRequest]]:
        """Return a lock renewal request for each broker with a fetch in flight for the topic at index ``rank``.

        It renews the jobs that the fetch acquires, which the worker cannot learn of while its event loop is blocked.
        """
        topic_id = self._topics[rank].topic_id
        return [
            (leader.source.broker, SettleJobsRequest(self._group, topic_id, (), self._member, tuple(leader.partitions)))
            for leader in list(self._leaders.values())
            if leader.source.rank == rank and leader.is_fetching
        ]

    async def flush_acknowledgements(self) -> None:
        for ack_sender in self.ack_sender:
            await ack_sender.flush_acknowledgements()

    async def close(self) -> None:
        """Stop fetching, and cancel all requests in flight, including acknowledgements."""
        self.stopped = True
        await self._tasks.close()

    # --- scheduling ---------------------------------------------------------------------------------------------------

    def _step(self) -> None:
        self._scheduled = False
        if not self.stopped:
            now_s = self._cluster.clock.monotonic()
            if self._metadata_version != self._cluster.changes:
                self._find_leaders()
            if self._leaderless or now_s - self._refreshed_s > METADATA_AGE_S:
                self._tasks.start_once("refresh", self._refresh)
            turn = int(now_s / STAY_S) % max(1, len(self._present))
            present = self._present[turn:] + self._present[:turn]
            self._request_jobs([leader for leader in present if leader.muted_until_s <= now_s])
        # This comes last, so that only acknowledgements that no fetch has taken along need a request.
        for ack_sender in self.ack_sender:
            ack_sender.flush()

    def _find_leaders(self) -> None:
        self._metadata_version = self._cluster.changes
        self._leaderless = False
        by_leader: dict[LeaderAndTopic, list[int]] = {}
        for rank, topic in enumerate(self._topics):
            metadata = self._cluster.known_topic(topic.name)
            self._leaderless |= metadata is None
            for state in () if metadata is None else metadata.partitions:
                leader = self._cluster.leader(topic.topic_id, state.partition)
                if leader is None or leader.broker not in self._cluster.brokers:
                    self._leaderless = True
                else:
                    by_leader.setdefault(LeaderAndTopic(leader.broker, rank), []).append(state.partition)
        for source, partitions in by_leader.items():
            self._leaders.setdefault(source, _Leader(source)).partitions = partitions
        self._present = [self._leaders[source] for source in by_leader]

    def _request_jobs(self, present: list[_Leader]) -> None:
        wanted = self._wanted()
        unrequested = wanted - self._requested
        with_backlog = [leader for leader in present if leader.has_backlog]
        if with_backlog:
            self._take_backlog(with_backlog, wanted)
        else:
            self._turn += 1
            idle = sorted((leader for leader in present if not leader.is_fetching), key=lambda leader: leader.source)
            turn = self._turn % len(idle) if idle else 0
            for leader, count in _shared(unrequested, idle[turn:] + idle[:turn]):
                self._begin_take(leader, count, waits=True)
        if self._requested or unrequested > 0:
            for leader in present:
                if not (leader.is_fetching or leader.watch_id or leader.has_backlog):
                    leader.watch_id = self._new_wait_id()
                    self._tasks.start("watch-jobs", self._watch(leader))

    def _take_backlog(self, with_backlog: list[_Leader], wanted: int) -> None:
        """Request jobs of the highest-priority topic with a backlog, divided among its leaders in ``with_backlog``."""
        unrequested = wanted - self._requested
        first_rank = min(leader.source.rank for leader in with_backlog)
        preferred = [leader for leader in with_backlog if leader.source.rank == first_rank]
        free = [leader for leader in preferred if not leader.is_fetching]
        # More would leave few jobs for the next leader, whose request costs as much as one for many.
        per_leader = -(-wanted // len(preferred))
        for leader, count in _shared(min(unrequested, per_leader * len(free)), free):
            self._begin_take(leader, count, waits=leader.is_throttled)
        if unrequested <= 0 and free:  # slots that wait elsewhere could get jobs here
            for other in self._leaders.values():
                if other.wait_id and not (other.is_throttled and other in preferred):
                    self._tasks.start("stop-waiting", self._stop_waiting(other))

    # --- requests -----------------------------------------------------------------------------------------------------

    def _begin_take(self, leader: _Leader, count: int, *, waits: bool) -> None:
        count = min(count, JOBS_MAX)
        leader.is_fetching = True
        leader.wait_id = self._new_wait_id() if waits else 0
        self._requested += count
        turn = self._turn % len(leader.partitions)  # another partition is the first one each time
        self._turn += 1
        partitions = (*leader.partitions[turn:], *leader.partitions[:turn])
        topic_id = self._topics[leader.source.rank].topic_id  # of the cluster that the acknowledgements are for
        ack_ranges = self.ack_sender[leader.source.rank].for_broker(leader.source.broker)
        self._tasks.start("take-jobs", self._take(leader, topic_id, partitions, count, ack_ranges), wakes=False)

    def _new_wait_id(self) -> int:
        return self._cluster.rng.randbelow(1 << 62) + 1  # 0 means that no long poll is in flight

    async def _take(
        self,
        leader: _Leader,
        topic_id: TopicId,
        partitions: tuple[int, ...],
        count: int,
        ack_ranges: list[AcknowledgementRange],
    ) -> None:
        broker, rank = leader.source
        ack_sender = self.ack_sender[rank]
        request = TakeJobsRequest(
            self._group,
            topic_id,
            partitions,
            count,
            BYTES_MAX,
            0 if not leader.wait_id else THROTTLED_WAIT_MS if leader.is_throttled else WAIT_MS,
            self._member,
            leader.wait_id,
            tuple([ack_range.item for ack_range in ack_ranges]),
        )
        jobs: list[AcquiredJob] = []
        try:
            response, body = await self._request(broker, request)
            ack_sender.on_responses(ack_ranges, response.settled)
            jobs = self._decode(rank, response, body)
            leader.is_throttled = response.is_throttled and rank < len(self._topics) - 1
            leader.has_backlog = len(jobs) >= count or (bool(jobs) and bool(leader.wait_id)) or leader.is_throttled
            leader.failures = 0
        except OttlaError as error:
            ack_sender.retry_later(ack_ranges)
            self._mute(leader, error)
        finally:
            leader.is_fetching = False
            leader.wait_id = 0
            self._requested -= count
            self._returned.set()
        if jobs:
            self._arrived(jobs)
        self.wake()

    async def _watch(self, leader: _Leader) -> None:
        """Send one long poll that acquires no job, and set ``leader.has_backlog`` if it reports available jobs."""
        broker, rank = leader.source
        topic_id = self._topics[rank].topic_id
        request = TakeJobsRequest(
            self._group, topic_id, tuple(leader.partitions), 0, 0, WAIT_MS, self._member, leader.watch_id
        )
        try:
            response, _ = await self._request(broker, request)
            self._note_errors(topic_id, response.partitions)
            if any(result.error is ErrorCode.NONE for result in response.partitions):
                leader.has_backlog = True
        except OttlaError as error:
            self._mute(leader, error)
        finally:
            leader.watch_id = 0

    async def _stop_waiting(self, leader: _Leader) -> None:
        """Ask a leader to answer the long poll for jobs now. A stopped fetcher also ends its backlog watch."""
        waits = [wait_id for wait_id in (leader.wait_id, leader.watch_id if self.stopped else 0) if wait_id]
        leader.wait_id = 0
        with suppress(ConnectionLost):  # then the waiting requests have failed, too
            for wait_id in waits:
                connection = await self._cluster.connection(leader.source.broker, "fetch")
                await connection.request(StopWaitingRequest(wait_id), timeout_s=RESPONSE_TIMEOUT_S)

    async def _request(self, broker: BrokerId, request: TakeJobsRequest) -> tuple[TakeJobsResponse, memoryview]:
        moves = self._cluster.succession.moves
        connection = await self._cluster.connection(broker, "fetch")
        targets, wait_s = (
            (TopicIdPartition(request.topic_id, n) for n in request.partitions),
            request.max_wait_ms / 1000,
        )
        response = await ask_leader(
            self._cluster, broker, connection, request, targets, wait_s=wait_s, timeout_s=RESPONSE_TIMEOUT_S
        )
        if moves != self._cluster.succession.moves:
            raise Moved
        if isinstance(response.message, ErrorResponse):
            raise error_for(response.message.error, response.message.message, response.message.info)
        if not isinstance(response.message, TakeJobsResponse):
            raise ConnectionLost("the broker's response does not match the request.")
        return response.message, response.body

    def _mute(self, leader: _Leader, error: OttlaError) -> None:
        if not error.retriable:
            self._failed(error)
            return
        if isinstance(error, ConnectionLost) or leader.failures:
            self._cluster.suspect(leader.source.broker)
        now_s = self._cluster.clock.monotonic()
        pause_s = backoff_s(leader.failures, self._cluster.rng)
        leader.failures += 1
        leader.muted_until_s = now_s + pause_s
        leader.has_backlog = True  # the next fetch is no long poll
        asyncio.get_running_loop().call_later(pause_s + 0.001, self.wake)
        self._tasks.start_once("refresh", self._refresh)

    # --- responses ----------------------------------------------------------------------------------------------------

    def _decode(self, rank: int, response: TakeJobsResponse, body: memoryview) -> list[AcquiredJob]:
        self._note_errors(self._topics[rank].topic_id, response.partitions)
        if response.deleted:
            self._report_deleted(rank, response.deleted)
        until_s = self._cluster.clock.monotonic() + response.lock_ms / 1000
        jobs: list[AcquiredJob] = []
        try:
            parts = split_batches(body, [result.size for result in response.partitions])
            for result, part in zip(response.partitions, parts, strict=True):
                jobs += jobs_in(self._topics[rank].name, rank, result, part, until_s)
        except (BadFrame, CorruptBatch) as error:
            raise ConnectionLost(f"the broker's jobs cannot be read: {error}.") from error
        return jobs

    def _report_deleted(self, rank: int, count: int) -> None:
        topic, group = self._topics[rank].name, self._group
        self._warn(
            f"Up to {count} jobs of {topic} were deleted before the group {group} had finished them. To keep jobs "
            f"from retention: ottla topic set {topic} retention.groups={group} retention.ms=-1"
        )

    def _note_errors(self, topic_id: TopicId, results: tuple[TakeResult, ...]) -> None:
        for result in results:
            if result.error is ErrorCode.NONE:
                continue
            if result.error is ErrorCode.GROUP_ID_NOT_FOUND:
                self._lost_group()
            elif not self._cluster.hint(topic_id, result.partition, result.leader, result.leader_epoch):
                self._tasks.start_once("refresh", self._refresh)

    async def _refresh(self) -> None:
        try:
            await self._cluster.refresh(topic.name for topic in self._topics)
        except OttlaError as error:
            if isinstance(error, ClusterReplaced):
                self._failed(error)
            await asyncio.sleep(LONGEST_S)
        else:
            for topic in self._topics:
                if (deleted := topic.deleted(self._cluster)) is not None:
                    self._failed(deleted)
            await asyncio.sleep(backoff_s(2, self._cluster.rng))
        finally:
            self._refreshed_s = self._cluster.clock.monotonic()


def _shared(count: int, leaders: list[_Leader]) -> Iterator[tuple[_Leader, int]]:
    """Divide ``count`` jobs evenly among leaders. Leaders whose share is 0 are left out."""
    for number, leader in enumerate(leaders):
        part = -(-count // (len(leaders) - number))
        if part <= 0:
            return
        yield leader, part
        count -= part
