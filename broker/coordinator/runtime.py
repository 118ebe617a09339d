"""Runs replicated state machines on the partitions of an internal topic (Kafka's CoordinatorRuntime).

The group, transaction, share and schema coordinators all run on it. A key, such as a group id, hashes to a partition
of the coordinator's topic, and the leader of that partition is its coordinator. The partition's state is a *shard*,
which does no I/O. ``CoordinatorContext`` connects one shard to its log for one leader epoch, and ``CoordinatorRuntime``
has a context for each partition that this broker leads.

| context | when                                                         | a request gets               |
|---------|--------------------------------------------------------------|------------------------------|
| none    | another broker leads the partition                           | NOT_COORDINATOR              |
| loading | from the start of the epoch until the log is replayed        | COORDINATOR_LOAD_IN_PROGRESS |
| loaded  | until the epoch ends                                         | the shard's decision         |
| closed  | the epoch has ended, or a load or a flush has failed         | NOT_COORDINATOR              |

For a request or a timeout, the shard returns a ``CoordinatorResult``: records and responses. The records are replayed
at once and added to the *current batch*, which is flushed to the log in the next turn of the event loop. So all
decisions of one turn share one append, one round of replication and one timeout. Under load, the flush may wait
for a ``Linger``. Invariants:

* The shard is the replay of the log and the current batch. The records of a decision are always in one batch.
* The shard includes uncommitted records. So a response, also to a read, waits until the high watermark has passed
  everything that was decided before it. A deposed coordinator acknowledges no write: it cannot commit in its epoch.
* Nothing is rolled back. If a flush fails, the context is closed. A new context gets a new shard and replays the log.
* A decision that the log may refuse is appended alone, after a flush and before its replay, so that a refusal changes
  nothing. This applies to transactional or large decisions, and to all while the ISR is too small or the context has
  not yet appended successfully. So a full disk causes one reload, not one for each request.

A response that is not committed in time becomes COORDINATOR_NOT_AVAILABLE; its records may still be committed later.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from functools import lru_cache, partial
from math import inf
from typing import Any, Protocol, TypeVar

import structlog

from ottla.common.clock import Clock
from ottla.common.cluster_clock import observed_s
from ottla.common.scheduling import RunBlocking
from ottla.common.tasks import cancel_and_wait, wait_at_most
from ottla.log.batch.records import batches_in
from ottla.log.errors import CorruptBatch, CorruptLog, LogError
from ottla.log.model import LeaderEpoch, Offset, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import Malformed
from ottla.raft.metadata.image import Partition, Topic
from ottla.wire.deadlines import Deadlines

from ..errors import ApiError
from ..replication.replica import AckWaiter, Replica
from ..replication.replica_manager import ReplicaManager
from .state_machine import CoordinatorBatch, CoordinatorResult, EncodedRecord, Timers, TransactionalProducer

log = structlog.get_logger(__name__)


# --- one partition in one leader epoch --------------------------------------------------------------------------------

RecordT = TypeVar("RecordT")
ResponseT = TypeVar("ResponseT")

LOAD_BYTES = 1 << 20
"""Bytes of the log that are read and decoded at once."""
REPLAY_RECORDS = 500
"""Records that are replayed before other tasks can run."""
BATCH_BYTES = 1 << 20
"""Decisions are added to the current batch up to this size, unless the topic has a lower limit."""
SWEEP_RECORDS = 1_000
"""Records that one step of a sweep examines. Its tombstones are one batch."""
TIMEOUTS_AT_ONCE = 100
"""Timeouts that are handled in one turn of the event loop. After a load, all sessions have the same deadline."""
DELAY_S_MIN = 1e-6
"""A shorter delay is a rounding error of ``observed_s``, and would not advance the event loop's time."""
RETRY_S = 1.0
"""Pause after a timeout whose records could not be appended."""


class Future(Protocol):
    """The part of ``asyncio.Future`` through which a request gets its response."""

    def done(self) -> bool:
        """Return whether the response was set, or the future was cancelled."""

    def set_result(self, response: Any, /) -> None:
        """Deliver the response."""

    def cancel(self) -> object:
        """Cancel the future, so that it gets no response."""


class CoordinatorShard(Protocol[RecordT, ResponseT]):
    """A coordinator's state machine for one partition. Its durable state changes only by replaying records.

    Its timers run by ``observed_s``, so a stall of this node ends no session and no transaction.
    """

    timers: Timers[Any]

    def replay(self, record: RecordT, written_ms: int) -> None:
        """Apply a record to the state: one loaded from the log, or one that a decision has just produced."""

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Begin all timeouts, after all records have been replayed."""

    def expire(self, key: Any, now_s: float, now_ms: int) -> CoordinatorResult[RecordT, ResponseT]:
        """Decide what happens now that the timer with this key has expired."""


@dataclass(slots=True, eq=False)
class DeferredResponses:
    """Responses that wait for the high watermark."""

    replies: list[tuple[Future, Any, Any]]  # future, response and request
    not_coordinator: Callable[[Any], Any]  # returns the response to a request if the commit fails
    deadlines: Deadlines
    deadline: int = 0

    def committed(self, replica: Replica) -> None:
        """Send the responses, because everything on which they are based is committed."""
        for future, response, _ in self._take():
            _respond(future, response)

    def lost(self, replica: Replica, error: ErrorCode) -> None:
        """Send errors, because the leader changed before the commit. The records may survive or not."""
        for future, _, request in self._take():
            _respond(future, self.not_coordinator(request))

    def _take(self) -> list[tuple[Future, Any, Any]]:
        self.deadlines.discard(self.deadline)
        taken, self.replies = self.replies, []
        return taken


class Linger:
    """Flushes the batches of several shards at the same moment, so that they share a sync and their replication."""

    def __init__(self, delay_s: float) -> None:
        self._delay_s = delay_s
        self._flushes: list[Callable[[], None]] = []

    def add(self, flush: Callable[[], None]) -> None:
        """Call ``flush`` within the delay."""
        if not self._flushes:
            asyncio.get_running_loop().call_later(self._delay_s, self._expire)
        self._flushes.append(flush)

    def _expire(self) -> None:
        flushes, self._flushes = self._flushes, []
        with ExitStack() as calls:  # the failure of one must not leave the others waiting
            for flush in flushes:
                calls.callback(flush)


class CoordinatorContext[StateT: "CoordinatorShard[Any, Any]", RecordT, RequestT, ResponseT](ABC):
    """One partition's shard in one leader epoch, with its log and pending requests. Valid only after ``loaded``."""

    what = "the state"
    """The subject of a request, as error messages name it."""
    linger: Linger | None = None
    """Lets a new batch wait for more decisions, if the previous one is not committed yet or had several."""

    def __init__(self, replica: Replica, state: StateT, clock: Clock, commit_timeout_s: float) -> None:
        self.replica = replica
        self.epoch: LeaderEpoch = replica.leader_epoch
        self.state = state
        self.loaded = False
        self.end = Offset(0)  # of the log, once the current batch is flushed
        self._clock = clock
        self._commit_timeout_s = commit_timeout_s
        self._deadlines = Deadlines()  # of the responses that wait for the high watermark
        # All requests from ``submit`` until ``release``. The request is kept because it determines the type of an error
        # response.
        self._waiting: dict[Future, RequestT] = {}
        # Those of ``_waiting`` whose response is decided, and waits only for the high watermark.
        self._awaiting_commit: set[Future] = set()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_s = 0.0
        self._batch: CoordinatorBatch | None = None  # the current batch, which is never empty
        self._batch_replies: list[tuple[Future, ResponseT]] = []  # these and the next wait for its flush
        self._batch_waiters: list[AckWaiter] = []
        self._has_appended = False
        self._is_busy = False  # the last batch had several responses
        self.closed = False

    @staticmethod
    @abstractmethod
    def encode(record: RecordT) -> EncodedRecord:
        """Return the key and the value of a record."""

    @staticmethod
    def producer_of(record: RecordT) -> TransactionalProducer | None:
        """Return the record's transactional producer, or None. All records of one decision have the same."""
        return None

    @staticmethod
    @abstractmethod
    def decode(data: bytes) -> tuple[list[tuple[Any, int]], Offset]:
        """Decode whole batches. Returns the records to replay with their timestamps, and the next batch's offset."""

    @abstractmethod
    def refusal(self, request: RequestT, error: ErrorCode, message: str) -> ResponseT:
        """Return an error response of the type that belongs to the request."""

    def refusal_of(self, request: RequestT, refused: ApiError) -> ResponseT:
        """Return the response to a request that its decision has refused. Override this if it has an ``info``."""
        return self.refusal(request, refused.error, str(refused))

    @staticmethod
    def append_error(error: ErrorCode) -> ErrorCode:
        """Translate the error of a refused append into the coordinator error that the client gets."""
        lost = (ErrorCode.NOT_LEADER_OR_FOLLOWER, ErrorCode.KAFKA_STORAGE_ERROR, ErrorCode.FENCED_LEADER_EPOCH)
        return ErrorCode.NOT_COORDINATOR if error in lost else ErrorCode.COORDINATOR_NOT_AVAILABLE

    @property
    def leads(self) -> bool:
        return not self.closed and self.replica.leader is not None and self.replica.leader_epoch == self.epoch

    # --- loading -----------------------------------------------------------------------------------------------------

    def _read(self, offset: Offset) -> bytes:
        stored = self.replica.log
        return stored.read(offset, LOAD_BYTES, stored.log_end_offset) if self.leads else b""

    def _decode_checked(self, data: bytes) -> tuple[list[tuple[Any, int]], Offset]:
        for batch in batches_in(data):  # a start does not check what was synced
            batch.verify_crc()
        return self.decode(data)

    async def load(self, run_blocking: RunBlocking) -> bool:
        """Replay the log. Returns whether the leader epoch is still valid at the end. Raises LogError or OSError."""
        started_s = self._clock.monotonic()
        offset = self.replica.log.log_start_offset
        records = 0
        # To the log's end, not to the high watermark: a leader never truncates, so the records between them will be
        # committed before any that it appends.
        while self.leads and offset < self.replica.log.log_end_offset:
            try:
                data = await self.replica.loader.read(self._read, offset)
                if not data:
                    break
                decoded, offset = await run_blocking(partial(self._decode_checked, data))
            except CorruptBatch, CorruptLog:
                self.replica.on_suspicion(self.replica, offset)  # so that a sound replica takes over
                raise
            for start in range(0, len(decoded), REPLAY_RECORDS):
                for record, written_ms in decoded[start : start + REPLAY_RECORDS]:
                    self.state.replay(record, written_ms)
                await asyncio.sleep(0)
            records += len(decoded)
        if not self.leads:
            return False
        self.end = self.replica.log.log_end_offset
        self.state.loaded(observed_s(self._clock), self._clock.now_ms())
        self.loaded = True
        self._arm()
        self.report_loaded(records, round(self._clock.monotonic() - started_s, 3))
        return True

    def report_loaded(self, records: int, seconds: float) -> None:
        log.info(
            "coordinator.loaded",
            partition=str(self.replica.name),
            epoch=self.epoch,
            records=records,
            seconds=seconds,
        )

    def close(self) -> None:
        """End the shard, and discard the current batch. Waiting requests get NOT_COORDINATOR."""
        self.closed = True
        self._batch, self._batch_replies, self._batch_waiters = None, [], []
        if self._timer is not None:
            self._timer.cancel()
        for future, request in list(self._waiting.items()):
            _respond(future, self._not_coordinator(request))

    def finish(self) -> None:
        """For shutdown, fail waiting requests such as JoinGroup with NOT_COORDINATOR, unless they await a commit."""
        reason = f"{self.what}'s coordinator is stopping"
        for future, request in list(self._waiting.items()):
            if future not in self._awaiting_commit:
                _respond(future, self.refusal(request, ErrorCode.NOT_COORDINATOR, reason))

    # --- requests ----------------------------------------------------------------------------------------------------

    async def handle(
        self, request: RequestT, decide: Callable[[Future], CoordinatorResult[RecordT, ResponseT]]
    ) -> ResponseT:
        """Decide on a request, write the records, and return the response once they are committed.

        ``decide`` may raise ApiError. It may also leave the response to a later decision, as for a JoinGroup.
        """
        future: asyncio.Future[ResponseT] = asyncio.get_running_loop().create_future()
        self.submit(request, decide, future)
        try:
            return await future
        finally:
            self.release(future)

    def submit(
        self, request: RequestT, decide: Callable[[Future], CoordinatorResult[RecordT, ResponseT]], future: Future
    ) -> None:
        """Start a request like ``handle``, but deliver the response to ``future``. The caller must call ``release``."""
        if not self.leads:
            future.set_result(self._not_coordinator(request))
            return
        if not self.loaded:
            reason = f"{self.what} is still being loaded"
            future.set_result(self.refusal(request, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, reason))
            return
        self._waiting[future] = request
        try:
            try:
                result = decide(future)
            except ApiError as refused:  # perhaps because of a record that is not committed yet
                self._reply([(future, self.refusal_of(request, refused))])
            else:
                try:
                    self.apply_result(result)
                except ApiError as refused:
                    _respond(future, self.refusal(request, self.append_error(refused.error), str(refused)))
        except BaseException:
            self.release(future)
            raise
        finally:
            self._arm()  # now, since the response may have to wait for a timeout

    def release(self, future: Future) -> None:
        """Forget a request, because it has its response or its client has gone."""
        self._waiting.pop(future, None)
        self._awaiting_commit.discard(future)
        future.cancel()  # a group may still refer to it

    def apply_result(self, outcome: CoordinatorResult[RecordT, ResponseT]) -> None:
        """Write and replay the records of a decision, and send its responses once they are committed.

        Raises ApiError if the records cannot be appended. Then nothing is written, and waiting requests get an error.
        """
        if outcome.records:
            try:
                self._append(outcome.records)
            except ApiError as refused:
                error = self.append_error(refused.error)
                for future, _ in outcome.replies:
                    if not future.done():
                        _respond(future, self.refusal(self._waiting[future], error, str(refused)))
                raise
        self._reply(outcome.replies if outcome.accept is None else outcome.replies + outcome.accept())
        self._arm()  # a decision may begin a timeout, also if no request has led to it

    def _append(self, records: list[RecordT]) -> None:
        """Add records to the current batch or append them alone, and replay them. Raises ApiError."""
        now_ms = self._clock.now_ms()
        encoded, producer = list(map(self.encode, records)), self.producer_of(records[0])
        if producer is not None or not self._accumulate(encoded, now_ms):
            self.flush()  # the log must have the records in the order in which they are replayed
            batch = CoordinatorBatch(inf)
            batch.add(encoded, now_ms)
            self._write(batch.build(producer), need_all=True)
            self._has_appended = True
        for record in records:
            self.state.replay(record, now_ms)

    def _accumulate(self, records: list[EncodedRecord], now_ms: int) -> bool:
        """Buffer records for a batched append. Returns False if they are too large, or the log might refuse them."""
        leader, partition_log = self.replica.leader, self.replica.log
        if not self._has_appended or leader is None or not leader.enough_replicas() or partition_log.refuses_producers:
            return False
        if self._batch is None or not self._batch.add(records, now_ms):
            self.flush()
            config = partition_log.config
            batch = CoordinatorBatch(min(BATCH_BYTES, config.max_message_bytes, config.segment_bytes))
            if not self.leads or not batch.add(records, now_ms):
                return False
            self._batch = batch
            if self.linger is not None and (self._is_busy or leader.high_watermark < self.end):
                self.linger.add(self.flush)
            else:
                asyncio.get_running_loop().call_soon(self.flush)
        self.end = Offset(self.end + len(records))
        return True

    def flush(self) -> None:
        """Append the current batch. If that fails, the context is closed, because its shard is ahead of the log."""
        batch, replies, waiters = self._batch, self._batch_replies, self._batch_waiters
        if batch is None:
            return
        self._batch, self._batch_replies, self._batch_waiters = None, [], []
        self._is_busy = len(replies) > 1
        try:
            # Replicas were counted at each decision. If some have left since, the high watermark waits for them.
            self._write(batch.build(), need_all=False)
        except ApiError as refused:
            log.warning("coordinator.not_flushed", partition=str(self.replica.name), problem=str(refused))
            self.close()
            return
        except BaseException:
            self.close()
            raise
        for waiter in waiters:
            self.replica.when_committed(self.end, waiter)
        self._defer(replies)

    def _write(self, batch: bytes, *, need_all: bool) -> None:
        self.require_leader()
        # A transactional batch comes here only after the transaction's coordinator has this partition in it.
        result = self.replica.append(batch, need_all=need_all, in_transaction=True, by_coordinator=True)
        self.end = Offset(result.last_offset + 1)

    def require_leader(self) -> None:
        if not self.leads:
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{self.what} has another coordinator now")

    def when_committed(self, waiter: AckWaiter) -> None:
        """Call ``waiter.committed`` when all decisions so far are committed. A failed flush drops the waiter."""
        if self._batch is None:
            self.replica.when_committed(self.end, waiter)
        else:
            self._batch_waiters.append(waiter)

    def _reply(self, replies: list[tuple[Future, ResponseT]]) -> None:
        for future, _ in replies:
            if not future.done():
                self._awaiting_commit.add(future)
        if self._batch is None:
            self._defer(replies)
        else:
            self._batch_replies += replies

    def _defer(self, replies: list[tuple[Future, ResponseT]]) -> None:
        deferred = [(future, response, self._waiting[future]) for future, response in replies if not future.done()]
        if not deferred:
            return
        pending = DeferredResponses(deferred, self._not_coordinator, self._deadlines)
        self.replica.when_committed(self.end, pending)
        if pending.replies:
            pending.deadline = self._deadlines.add(self._commit_timeout_s, partial(self._time_out, pending))

    def _not_coordinator(self, request: RequestT) -> ResponseT:
        return self.refusal(request, ErrorCode.NOT_COORDINATOR, f"{self.what} has another coordinator now")

    def _time_out(self, pending: DeferredResponses) -> None:
        """Respond with an error after the timeout. The records may still be committed later."""
        self.replica.stop_waiting(pending)
        for future, _, _ in pending.replies:
            request = self._waiting.get(future)
            if request is not None:
                _respond(
                    future,
                    self.refusal(request, ErrorCode.COORDINATOR_NOT_AVAILABLE, "the change was not committed in time"),
                )
        pending.replies = []

    def needs_sweep(self) -> bool:
        """Return whether the shard must be swept now, before its interval is over."""
        return False

    def sweep_steps(self) -> Iterator[None]:
        """Remove expired state in short steps. Other requests may run at each yield. Raises ApiError."""
        yield from ()

    def sweeping(self) -> Iterator[None]:
        """Run ``sweep_steps``, yielding after each. Stops if this broker no longer leads, or an append is refused."""
        try:
            for _ in self.sweep_steps() if self.loaded and self.leads else ():
                yield
                if not self.leads:
                    return
        except ApiError as refused:
            log.warning("coordinator.not_swept", partition=str(self.replica.name), problem=str(refused))

    # --- time --------------------------------------------------------------------------------------------------------

    def _arm(self) -> None:
        next_s = self.state.timers.next_s
        # A timer that is too early stays, because ``_tick`` sets the next one. So a heartbeat that only extends a
        # session needs no new timer.
        if next_s is None or self.closed or (self._timer is not None and self._timer_s <= next_s):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_s = next_s
        left_s = next_s - observed_s(self._clock)
        delay_s = max(DELAY_S_MIN, left_s) if left_s > 0 else 0.0
        self._timer = asyncio.get_running_loop().call_later(delay_s, self._tick)

    def _tick(self) -> None:
        self._timer = None
        if not self.leads:
            return
        now_s = observed_s(self._clock)
        for key in self.state.timers.expired(now_s, TIMEOUTS_AT_ONCE):
            if self.closed:  # a flush has failed
                return
            try:
                self.apply_result(self.state.expire(key, now_s, self._clock.now_ms()))
            except ApiError as refused:
                log.warning("coordinator.deadline_postponed", timeout=str(key), problem=str(refused))
                self.state.timers.set(key, now_s + RETRY_S)
            except Exception:  # a bug; all other deadlines of this partition must still be met
                log.exception("coordinator.deadline_failed", timeout=str(key))
                self.state.timers.set(key, now_s + RETRY_S)
        self._arm()


def _respond(future: Future, response: object) -> None:
    if not future.done():
        future.set_result(response)


# --- partitioning -----------------------------------------------------------------------------------------------------


@lru_cache(4096)
def partition_of(name: str, partitions: int) -> int:
    """Return the partition that stores this group id or transactional id, chosen as in Kafka.

    Java's ``Math.abs(name.hashCode()) % partitions``, where the smallest int counts as 0.
    """
    value = 0
    for unit in _units(name):
        value = (31 * value + unit) & 0xFFFFFFFF
    signed = value - (1 << 32) if value >= 1 << 31 else value
    return 0 if signed == -(1 << 31) else abs(signed) % partitions


def _units(text: str) -> list[int]:
    data = text.encode("utf-16-be", "surrogatepass")
    return [int.from_bytes(data[at : at + 2], "big") for at in range(0, len(data), 2)]


# --- all partitions of an internal topic ------------------------------------------------------------------------------


CHECK_INTERVAL_S = 1.0
"""Interval of the check for partitions whose leadership has changed. Each request checks at once."""


class CoordinatorRuntime[ContextT: CoordinatorContext[Any, Any, Any, Any]](ABC):
    """Base class of coordinators: keeps a loaded shard for each partition of ``topic_name`` that this broker leads.

    ``create_topic`` creates the topic unless it exists. It raises ApiError if that is impossible now.
    """

    topic_name: str

    def __init__(
        self, manager: ReplicaManager, create_topic: Callable[[], Coroutine[Any, Any, None]], sweep_s: float
    ) -> None:
        self._manager = manager
        self._create_topic = create_topic
        self._sweep_s = sweep_s
        self._shards: dict[int, ContextT] = {}
        self._loading: dict[int, asyncio.Task[None]] = {}
        self._creating: asyncio.Task[None] | None = None
        self._finishing = False
        self._is_needed = asyncio.Event()  # ``run`` waits for it until the internal topic exists

    @abstractmethod
    def _create_context(self, replica: Replica) -> ContextT:
        """Return a partition's context with an empty shard, to be loaded."""

    @property
    def clock(self) -> Clock:
        return self._manager.clock

    # --- internal topic ----------------------------------------------------------------------------------------------

    @property
    def topic(self) -> Topic | None:
        return self._manager.image.topics.get(self.topic_name)

    async def require_topic(self) -> Topic:
        """Return the internal topic, and create it if needed. Raises ApiError."""
        if self.topic is None:
            if self._creating is None or self._creating.done():
                self._creating = asyncio.create_task(self._create_topic(), name=f"create-{self.topic_name}")
            # All requests share this task, so the cancellation of one must not cancel it.
            await asyncio.shield(self._creating)
        topic = self.topic
        assert topic is not None, "an admin request is answered when this node shows the change"
        return topic

    def partition_for(self, name: str, topic: Topic) -> Partition:
        """Return the partition that stores this group id or transactional id, from the newest image."""
        return topic.partitions[partition_of(name, len(topic.partitions))]

    # --- the state of partitions -------------------------------------------------------------------------------------

    def context(self, name: str) -> ContextT:
        """Return the context that coordinates this group id or transactional id. See ``context_at``."""
        topic = self.topic
        return self.context_at(0 if topic is None else partition_of(name, len(topic.partitions)))

    def context_at(self, number: int) -> ContextT:
        """Return the context of a partition, if this broker coordinates it.

        Raises ApiError: NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
        """
        if self._finishing:
            raise ApiError(ErrorCode.NOT_COORDINATOR, "this node is stopping")
        shard = self._shards.get(number)
        if shard is not None and shard.loaded and shard.leads:  # a replica gives up its role before it is replaced
            return shard
        topic = self.topic
        if topic is None:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, f"{self.topic_name} does not exist yet")
        shard = self._shard(topic.topic_id, number)
        if shard is None:
            raise ApiError(
                ErrorCode.NOT_COORDINATOR,
                f"{self.topic_name}-{number} is led by another broker, which is the coordinator",
            )
        if not shard.loaded:
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"{self.topic_name}-{number} is still being loaded")
        return shard

    def shards(self) -> list[ContextT]:
        """Return the shards of all partitions that this broker leads now, loaded or not."""
        topic = self.topic
        if topic is None:
            return []
        contexts = (self._shard(topic.topic_id, number) for number in range(len(topic.partitions)))
        return [shard for shard in contexts if shard is not None]

    def _shard(self, topic_id: TopicId, number: int) -> ContextT | None:
        """Return a partition's context, or None if this broker does not lead the partition.

        A context of an earlier leader epoch is closed. A new context is returned while it is still loading.
        """
        replica = self._manager.find(TopicIdPartition(topic_id, number))
        shard = self._shards.get(number)
        if shard is not None and (shard.replica is not replica or not shard.leads):
            self._unload(number)
            shard = None
        if shard is None and replica is not None and replica.leader is not None:
            shard = self._load(number, replica)
        return shard

    def _load(self, number: int, replica: Replica) -> ContextT:
        shard = self._shards[number] = self._create_context(replica)
        before = self._loading.get(number)
        if before is not None:
            before.cancel()
        self._loading[number] = asyncio.create_task(self._read(number, shard), name=f"load-{replica.name}")
        return shard

    async def _read(self, number: int, shard: ContextT) -> None:
        try:
            await shard.load(self._manager.run_blocking)
        except Exception as error:  # of the disk, or caused by a record that this release cannot read
            unknown = None if isinstance(error, LogError | OSError) else error
            log.error("coordinator.not_loaded", partition=str(shard.replica.name), problem=str(error), exc_info=unknown)
            await asyncio.sleep(CHECK_INTERVAL_S)
            if self._shards.get(number) is shard:
                self._unload(number)  # the next check tries again

    def _unload(self, number: int) -> None:
        shard = self._shards.pop(number)
        shard.close()
        task = self._loading.pop(number, None)
        if task is not None and task is not asyncio.current_task():
            task.cancel()
        log.info("coordinator.unloaded", partition=str(shard.replica.name), epoch=shard.epoch)

    def roles_changed(self) -> None:
        """Load or unload shards after a newer image was applied."""
        if self.topic is not None or self._shards:
            self._is_needed.set()
            self.sync_shards()

    def sync_shards(self) -> None:
        """Load and unload shards so that they match the partitions that this broker leads."""
        if self.topic is None:
            for number in list(self._shards):
                self._unload(number)
        self.shards()

    # --- lifecycle ---------------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Load, unload and sweep shards until cancelled."""
        sweep_at_s = self.clock.monotonic() + self._sweep_s
        while True:
            if self.topic is None and not self._shards:
                self._is_needed.clear()
                await self._is_needed.wait()
            await asyncio.sleep(CHECK_INTERVAL_S)
            self.sync_shards()
            if is_due := self.clock.monotonic() >= sweep_at_s:
                sweep_at_s = self.clock.monotonic() + self._sweep_s
            for shard in list(self._shards.values()):
                if is_due or shard.needs_sweep():
                    for _ in shard.sweeping():
                        await asyncio.sleep(0)
                    await asyncio.sleep(0)

    def finish(self) -> None:
        """For shutdown, refuse new requests, and fail the waiting ones unless they only await a commit."""
        self._finishing = True
        for shard in self._shards.values():
            shard.finish()

    async def stop(self) -> None:
        for number in list(self._shards):
            self._unload(number)
        await cancel_and_wait(*self._loading.values(), self._creating)


# --- reading stored records -------------------------------------------------------------------------------------------


def read_records[T](
    data: bytes, parse: Callable[[bytes, bytes | None], T | None], bad: str, *, skips_superseded: bool = False
) -> tuple[list[tuple[T, Offset, int]], Offset]:
    """Return the records of whole batches with their offsets and timestamps, and the offset of the next batch.

    ``parse`` returns None for records of later releases, which are skipped. An unreadable record is logged as the event
    ``bad`` and skipped too, because failing the load would make all keys of the partition unavailable. With
    ``skips_superseded``, only the last readable record of each key is parsed.
    """
    records: list[tuple[T, Offset, int]] = []
    superseded: set[bytes | None] = set()
    batches = list(batches_in(data))
    for columns in (batch.columns() for batch in reversed(batches) if not batch.is_control):
        for at in reversed(range(len(columns.offsets))):
            if (key := columns.keys[at]) in superseded:
                continue
            try:
                parsed = parse(key or b"", columns.values[at])
            except Malformed as error:
                log.error(bad, offset=columns.offsets[at], problem=str(error))
                continue
            if parsed is not None:
                records.append((parsed, Offset(columns.offsets[at]), columns.timestamps[at]))
                if skips_superseded:
                    superseded.add(key)
    return records[::-1], batches[-1].next_offset if batches else Offset(0)


# --- backup hold ------------------------------------------------------------------------------------------------------
# Postpones what would make a backup inconsistent. A backup that is interrupted leaves nothing postponed for long.

KEEP_S_MAX, COMMITS_S_MAX = 300.0, 10.0


class BackupHold:
    """Lets a running backup postpone transaction commits and, separately, compaction and trimming.

    While ``keeps`` is true, compaction and the trimming of the share state log must not begin. They could remove
    records that the backup has not copied yet, in favour of newer records that are not part of the backup.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._keep_until_s = self._commit_from_s = -inf
        self._holds: dict[str, tuple[float, float]] = {}  # these two times for each holder
        self._changed = asyncio.Event()

    @property
    def keeps(self) -> bool:
        """Whether compaction and the trimming of the share state log are on hold now."""
        return self._clock.monotonic() < self._keep_until_s

    def begin(self, keep_s: float, commits_s: float, holder: str = "") -> tuple[bool, bool]:
        """Postpone compaction for ``keep_s`` and commits for ``commits_s`` from now, replacing ``holder``'s last call.

        Returns whether the holder's previous hold on compaction, and its previous hold on commits, were still active.
        """
        now_s = self._clock.monotonic()
        keep_until_s, commit_from_s = self._holds.get(holder, (-inf, -inf))
        self._holds = {name: times for name, times in self._holds.items() if max(times) > now_s}
        self._holds[holder] = now_s + min(keep_s, KEEP_S_MAX), now_s + min(commits_s, COMMITS_S_MAX)
        self._keep_until_s, self._commit_from_s = map(max, zip(*self._holds.values(), strict=True))
        self._changed.set()
        self._changed = asyncio.Event()
        return now_s < keep_until_s, now_s < commit_from_s

    async def may_commit(self) -> None:
        """Wait until no backup is delaying the commits of transactions."""
        while (left_s := self._commit_from_s - self._clock.monotonic()) > 0:
            await wait_at_most(left_s, self._changed.wait())
