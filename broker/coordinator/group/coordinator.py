"""A broker's group coordinator. It coordinates the groups in those partitions of `__consumer_offsets` that it leads."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain
from math import inf
from typing import Any

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.cluster_clock import expiry_ms, observed_s
from ottla.common.owners import has_registry
from ottla.common.randomness import RandomSource, new_id
from ottla.common.scheduling import RunBlocking, TurnLimit, in_turns
from ottla.common.tasks import cancel_and_wait
from ottla.log.batch.batch_format import HEADER_SIZE, MAGIC
from ottla.log.batch.markers import Marker, read_marker
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.model import LeaderEpoch, Offset, TopicId
from ottla.protocol.committed_offsets import OffsetFetchRequest
from ottla.protocol.config_tables import RESTORE_BACKUP
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import GROUP_ID_BYTES_MAX, pieces
from ottla.protocol.primitives import Malformed
from ottla.raft.metadata.image import NO_SECURITY, Topic
from ottla.raft.metadata.image_changes import changed_topics, replaced_topics

from ...errors import ApiError
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from ...security.authorizer import Authorizer
from ...security.visibility import EVERYTHING, NODE, NOTHING, ClientIdentity, Visibility
from ..eviction import EvictionQueue
from ..runtime import SWEEP_RECORDS, CoordinatorContext, CoordinatorRuntime, Linger
from ..share.interface import Persister, SharePartitionKey
from ..state_machine import CoordinatorBatch, EncodedRecord, TransactionalProducer
from . import migration, undo
from .assigned_partitions import NO_PARTITIONS
from .classic import SESSION
from .classic_state import ClassicGroup
from .consumer_state import ConsumerGroupState
from .decision import INTERNAL_TOPIC, GroupLimits, GroupResult, OneGroupRequest, coordinator_error, refusal, refusal_of
from .matched_topics import MatchedTopics
from .member_changes import MemberChange
from .offsets import must_wait
from .records import GroupRecord, OffsetCommitKey, decode_offset_commit, decode_record, encode_key, encode_value
from .saved_offsets import TRASHED
from .shard import GroupCoordinatorShard
from .share.offsets import StateChanges, StateDeletion, StateInitialization
from .share.state import ShareGroupState
from .streams.state import StreamsGroupState
from .targets import MEMBER_SIZE

log = structlog.get_logger(__name__)


# --- coordinator context ----------------------------------------------------------------------------------------------

STABLE_S = 0.5
"""How long a request for stable offsets waits for transactions to end. Kafka's clients retry after fixed pauses."""
GROUP_WORK = 10
"""The fixed cost of sweeping one group, measured in offsets."""
LINGER_S = 0.002
"""Other coordinators do not linger: transactions and queues wait for each write before they go on."""
FIRST_TARGET_S = 2.0
"""How long the join of a group's only member waits for a target. Otherwise a later heartbeat gets the partitions."""


class GroupCoordinatorContext(CoordinatorContext[GroupCoordinatorShard, GroupRecord, OneGroupRequest, GroupResponse]):
    """One shard of groups in one leader epoch. ``state`` is valid only after ``loaded``."""

    what = "the group"

    def __init__(self, replica: Replica, state: GroupCoordinatorShard, clock: Clock, commit_timeout_s: float) -> None:
        super().__init__(replica, state, clock, commit_timeout_s)
        self._changed: asyncio.Event | None = None  # exists while a request waits for the next change
        self._assigning: dict[str, asyncio.Task[None]] = {}  # the tasks that compute targets, by group id
        self.has_trash: Callable[[], bool] = lambda: False
        self._outdated: set[str] = set()  # groups that may have changed since their task took its input
        self._is_timeout = False  # the current decision is that of a timer

    @staticmethod
    def encode(record: GroupRecord) -> EncodedRecord:
        return encode_key(record.key), None if record.value is None else encode_value(record.value)

    @staticmethod
    def producer_of(record: GroupRecord) -> TransactionalProducer | None:
        return record.producer

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[GroupRecord | Marker, int]], Offset]:
        return decode_batches(data, skips_superseded=True)

    def refusal(self, request: OneGroupRequest, error: ErrorCode, message: str) -> GroupResponse:
        return refusal(request, error, message)

    def refusal_of(self, request: OneGroupRequest, refused: ApiError) -> GroupResponse:
        return refusal_of(request, refused)

    @staticmethod
    def append_error(error: ErrorCode) -> ErrorCode:
        return coordinator_error(error)

    # --- targets of large groups -------------------------------------------------------------------------------------

    def assign_later(self, run_blocking: RunBlocking, group_id: str) -> None:
        """Compute a group's target in an executor, from the next turn of the event loop on. See ``targets``."""
        self._outdated.add(group_id)
        if group_id not in self._assigning:
            self._assigning[group_id] = asyncio.create_task(
                self._assign(run_blocking, group_id), name=f"assign-{group_id}"
            )

    async def first_target(self, group_id: str, member_epoch: int) -> bool:
        """Wait up to FIRST_TARGET_S for the target assignment of a group that has a single member.

        Returns whether the target's epoch is above ``member_epoch``. For any other group, it returns False at once.
        """
        task, group = self._assigning.get(group_id), self.state.groups.get(group_id)
        if not isinstance(group, ConsumerGroupState | ShareGroupState) or len(group.members) != 1:
            return False
        if task is not None:
            await asyncio.wait([task], timeout=FIRST_TARGET_S)
        return group.target_epoch > member_epoch

    async def _assign(self, run_blocking: RunBlocking, group_id: str) -> None:
        state = self.state
        try:
            while self.leads and group_id in self._outdated:
                self._outdated.remove(group_id)
                group = state.groups.get(group_id)
                if not isinstance(group, ConsumerGroupState | ShareGroupState):
                    return
                computed = await run_blocking(partial(state.target_input(group).compute, state.find_topic))
                if computed is not None and self.leads and state.groups.get(group_id) is group:
                    result, is_newest = state.set_target(group, computed, observed_s(self._clock))
                    self.apply_result(result)
                    if not is_newest:
                        self._outdated.add(group_id)
        except Exception as error:  # a refused append, or a bug
            unknown = None if isinstance(error, ApiError) else error
            log.warning("groups.not_assigned", group=group_id, problem=str(error), exc_info=unknown)
            state.seen_topics.pop(group_id, None)  # so that the next heartbeat tries again
        finally:
            del self._assigning[group_id]

    # --- transactions ------------------------------------------------------------------------------------------------

    def append_marker(self, marker: Marker, *, raises_epoch: bool) -> Offset:
        """Append and replay a transaction marker, and return the log end offset. See ``Replica.append_marker``."""
        self.flush()
        self.require_leader()
        self.end = self.replica.append_marker(marker, raises_epoch=raises_epoch)
        self.state.replay(marker, self._clock.now_ms())
        self._note_change()
        return self.end

    def _append(self, records: list[GroupRecord]) -> None:
        if self.has_trash() and (saved := list(self.state.saved.displaced(records, self._clock.now_ms()))):
            super()._append(saved)  # separately, since ``records`` may belong to a transaction
        super()._append(records)
        if type(records[0].key) is not OffsetCommitKey:
            self.state.member_changes.replayed(records, is_timeout=self._is_timeout)
        self._note_change()

    def _tick(self) -> None:
        self._is_timeout = True
        try:
            super()._tick()
        finally:
            self._is_timeout = False

    def _note_change(self) -> None:
        if self._changed is not None:
            self._changed.set()
            self._changed = None

    async def until_stable(self, request: OffsetFetchRequest) -> None:
        """Wait briefly if the request wants stable offsets, and a transaction may still change one of them."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STABLE_S):
                while self.leads and must_wait(self.state.offsets, request):
                    self._changed = self._changed or asyncio.Event()
                    await self._changed.wait()

    def close(self) -> None:
        super().close()
        for task in self._assigning.values():
            task.cancel()
        self._note_change()

    def report_loaded(self, records: int, seconds: float) -> None:
        log.info(
            "groups.loaded",
            partition=str(self.replica.name),
            epoch=self.epoch,
            records=records,
            groups=len(self.state.groups),
            seconds=seconds,
        )

    def sweep_steps(self) -> Iterator[None]:
        """Remove expired offsets and groups, yielding between steps so that other tasks can run. Raises ApiError."""
        work = 0
        for done in chain(self._sweep_active(), self._sweep_inactive(), self._sweep_saved()):
            if (work := work + GROUP_WORK + done) >= SWEEP_RECORDS:
                work = 0
                yield

    def _sweep_active(self) -> Iterator[int]:
        """Sweep the groups that exist. Yields the number of offsets of each step."""
        for group_id in self.state.all_ids():
            held = list(self.state.offsets.partitions_of(group_id))
            for first in range(0, max(1, len(held)), SWEEP_RECORDS):
                among = held[first : first + SWEEP_RECORDS] if len(held) > SWEEP_RECORDS else None
                if records := self.state.sweep(group_id, expiry_ms(self._clock), among):
                    self.apply_result(GroupResult(records))
                yield len(among or held)
            if group_id not in self.state and self.state.remembers(group_id):
                log.info("groups.expired", group=group_id, is_dormant=self.state.offsets.has_dormant(group_id))

    def _sweep_inactive(self) -> Iterator[int]:
        """Delete the inactive offsets of deleted topics and surplus groups. Yields the offset count of each step."""
        inactive, queue = self.state.offsets.inactive, EvictionQueue()
        for group_id in list(inactive):
            yield from self._delete_inactive(group_id, evicts=False)
            if group_id in inactive and group_id not in self.state:
                queue.add(group_id, max(value.timestamp_ms for value in inactive[group_id].values()))
        for group_id in queue.surplus():
            yield from self._delete_inactive(group_id, evicts=True)
            if not self.state.remembers(group_id):
                log.info("groups.evicted", group=group_id)

    def _delete_inactive(self, group_id: str, *, evicts: bool) -> Iterator[int]:
        for some in pieces(list(self.state.offsets.inactive.get(group_id, ())), SWEEP_RECORDS):
            if records := self.state.sweep_inactive(group_id, some, evicts=evicts):
                self.apply_result(GroupResult(records))
            yield len(some)

    def end_sessions(self) -> None:
        """Let the sessions of all members time out now, so that a mirror can write their groups' offsets."""
        for key in [key for key in self.state.timers if key[0] == SESSION]:
            self.state.timers.set(key, observed_s(self._clock))
        self._arm()

    def _sweep_saved(self) -> Iterator[int]:
        """Delete the saved offsets that have expired, and the undo points of surplus groups that no longer exist."""
        saved, queue = self.state.saved, EvictionQueue()
        for group_id in list(saved.groups):
            yield from self._delete_saved(group_id, [TRASHED, *undo.superseded(self.state, group_id)])
            if not (numbers := saved.undo_points(group_id)):
                continue
            saved_ms = next(iter(saved.point(group_id, numbers[-1]).values())).saved_ms
            if saved_ms + undo.UNDO_MS <= expiry_ms(self._clock):
                yield from self._delete_saved(group_id, numbers)
            elif group_id not in self.state:
                queue.add(group_id, saved_ms)
        for group_id in queue.surplus():
            if group_id not in self.state:
                log.info("groups.undo_evicted", group=group_id)
                yield from self._delete_saved(group_id, saved.undo_points(group_id))

    def _delete_saved(self, group_id: str, points: Iterable[int]) -> Iterator[int]:
        saved = self.state.saved
        for some in pieces([key for number in points for key in saved.point(group_id, number)], SWEEP_RECORDS):
            gone = (key for key in some if key.point != TRASHED or not saved.is_trashed(key.topic_id))
            self.apply_result(GroupResult([GroupRecord(key, None) for key in gone]))
            yield len(some)
        yield 0

    # --- metrics -----------------------------------------------------------------------------------------------------

    @property
    def members(self) -> int:
        return sum(len(group.members) for group in self.state.groups.values())

    @property
    def rebalances(self) -> int:
        """The number of rebalances since the shard was loaded."""
        state = self.state
        return state.rebalances + state.classic.rebalances + state.share.rebalances + state.streams.rebalances


def make_batch(records: list[GroupRecord], now_ms: int) -> bytes:
    """Encode the records of one decision as a record batch. All belong to the same transaction, or to none."""
    batch = CoordinatorBatch(inf)
    batch.add(list(map(GroupCoordinatorContext.encode, records)), now_ms)
    return batch.build(records[0].producer)


def decode_batches(
    data: bytes, *, skips_superseded: bool = False
) -> tuple[list[tuple[GroupRecord | Marker, int]], Offset]:
    """Return the records and markers of whole batches with their timestamps, and the offset of the next batch.

    With ``skips_superseded``, an offset commit is skipped if a later one of the same key takes effect; so the
    records are read backwards. Compaction would remove the earlier commit too, so a replay gives the same state.
    """
    decoded: list[tuple[GroupRecord | Marker, int]] = []
    superseded: set[bytes | None] = set()
    commits: dict[int, bool] = {}  # how the next marker of each producer ends its transaction
    batches = list(batches_in(data))
    for batch in reversed(batches):
        producer, supersedes = None, skips_superseded
        if batch.attributes:
            if batch.is_control:
                if (marker := read_marker(batch)) is not None:
                    decoded.append((marker, batch.max_timestamp))
                    commits[marker.producer_id] = marker.commits
                continue
            if batch.is_transactional and batch.producer_id is not None and batch.producer_epoch is not None:
                producer = batch.producer_id, batch.producer_epoch
                supersedes &= commits.get(batch.producer_id, False)
        for offset, time_ms, key, value in _only_record(batch) or _backwards(batch):
            if key in superseded:
                continue
            record = decode_offset_commit(key, value, producer) if key and value else None
            if record is None and (record := _decode_any(offset, key, value, producer)) is None:
                continue
            decoded.append((record, time_ms))
            if supersedes and type(record.key) is OffsetCommitKey:
                superseded.add(key)
    decoded.reverse()
    return decoded, batches[-1].next_offset if batches else Offset(0)


def _decode_any(
    offset: int, key: bytes | None, value: bytes | None, producer: TransactionalProducer | None
) -> GroupRecord | None:
    """Decode a record of any type. An unreadable one is logged and returns None, so that the groups still load."""
    try:
        record = decode_record(key or b"", value)
    except Malformed as error:
        log.error("groups.bad_record", offset=offset, problem=str(error))
        return None
    return record if record is None or producer is None else replace(record, producer=producer)


_Rows = Iterable[tuple[int, int, bytes | None, bytes | None]]
"""The offset, timestamp, key and value of records."""


def _backwards(batch: RecordBatch) -> _Rows:
    columns = batch.columns()
    return zip(columns.offsets[::-1], columns.timestamps[::-1], columns.keys[::-1], columns.values[::-1], strict=True)


def _only_record(batch: RecordBatch) -> _Rows | None:
    """Fast path: decode a batch of one small record as ``((offset, time, key, value),)``. Other batches give None."""
    # | length: varint | attributes, timestamp delta, offset delta: 0 | length | key | length | value | headers: 0 |
    # Varints are zigzag-encoded: one byte has twice a length of up to 63.
    if batch.record_count != 1 or batch.attributes or batch.magic != MAGIC or batch.last_offset_delta < 0:
        return None
    data = bytes(batch.buffer[HEADER_SIZE:])
    try:
        at, length = (1, data[0]) if data[0] < 0x80 else (2, data[0] & 0x7F | data[1] << 7)
        key_end = at + 4 + (data[at + 3] >> 1)
        if (data[at + 3] | data[key_end]) & 0x81 or data[at - 1] & 0x80 or data[at : at + 3] != b"\0\0\0" or data[-1]:
            return None
    except IndexError:
        return None
    if length != 2 * (len(data) - at) or data[key_end] != 2 * (len(data) - key_end - 2):
        return None
    return ((batch.base_offset, batch.base_timestamp, data[at + 4 : key_end], data[key_end + 1 : -1]),)


# --- initialization of share state ------------------------------------------------------------------------------------

AT_ONCE = 1_000
"""The partitions whose share state is changed in one round, rounded up to whole topics. Each round is recorded."""
CONCURRENT_MAX = 200
"""The most requests about share state that a group has in flight."""
PAUSE_S = 0.5
"""Pause after a failure."""


class ShareStateInitializer:
    """Initializes and deletes share state as the records of share groups require, and retries until it succeeds.

    After a crash, the group's next coordinator resumes the work. Only committed records are acted on, so that no group
    loses state because of a decision that is itself lost.
    """

    def __init__(self, states: Persister) -> None:
        self.states = states
        self._running: dict[tuple[GroupCoordinatorContext, str], asyncio.Task[None]] = {}

    def begin(self, shard: GroupCoordinatorContext, group_id: str) -> "asyncio.Task[None]":
        """Return the task that applies a group's pending changes of share state, and start it if there is none."""
        key = (shard, group_id)
        task = self._running.get(key)
        if task is None:
            task = self._running[key] = asyncio.create_task(self._work(shard, group_id), name=f"share-group-{group_id}")
            task.add_done_callback(lambda _: self._running.pop(key, None))
        return task

    async def wait(self, shard: GroupCoordinatorContext, group_id: str, timeout_s: float) -> bool:
        """Start applying a group's pending share state changes. Returns whether that ended within the timeout."""
        done, _ = await asyncio.wait([self.begin(shard, group_id)], timeout=timeout_s)
        return bool(done)

    async def stop(self) -> None:
        """Cancel all tasks. Each group's next coordinator resumes its pending changes."""
        await cancel_and_wait(*self._running.values())

    async def _work(self, shard: GroupCoordinatorContext, group_id: str) -> None:
        done = StateChanges()
        while True:
            try:
                left = await _left(shard, group_id, done)
                if left == StateChanges():
                    return
                done = await self._apply_changes(group_id, left)
                if done == left:
                    continue
            except ApiError as refused:
                done = StateChanges()
                log.warning("groups.progress_not_stored", group=group_id, problem=str(refused))
            except Exception:  # a bug; the group must still become usable when its cause has gone
                done = StateChanges()
                log.exception("groups.progress_failed", group=group_id)
            await asyncio.sleep(PAUSE_S)

    async def _apply_changes(self, group_id: str, work: StateChanges) -> StateChanges:
        """Initialize and delete share state. Returns the changes known to have succeeded. Raises ApiError if none."""
        results: list[BaseException | None] = []
        changes: list[StateInitialization | StateDeletion] = [*work.make, *work.remove]
        async for some in in_turns(changes, CONCURRENT_MAX):
            results += await asyncio.gather(*(self._change(group_id, each) for each in some), return_exceptions=True)
        failures = [result for result in results if result is not None]
        for failure in failures:
            if not isinstance(failure, ApiError) or len(failures) == len(results):
                raise failure
        initialized, removed = results[: len(work.make)], results[len(work.make) :]
        return StateChanges(
            tuple(each for each, failure in zip(work.make, initialized, strict=True) if failure is None),
            tuple(each for each, failure in zip(work.remove, removed, strict=True) if failure is None),
        )

    async def _change(self, group_id: str, change: StateInitialization | StateDeletion) -> None:
        key = SharePartitionKey(group_id, *change.partition)
        if isinstance(change, StateDeletion):
            await self.states.delete(key, change.state_epoch)
        else:
            await self.states.initialize(key, change.state_epoch, change.start)


async def _left(shard: GroupCoordinatorContext, group_id: str, done: StateChanges) -> StateChanges:
    """Record the share state changes in ``done`` as applied, and return the next pending ones. Raises ApiError.

    Only changes that committed records require are returned, and none if this broker is no longer the coordinator.
    """
    left: list[StateChanges] = []

    def decide(waiter: object) -> GroupResult:
        return shard.state.share.done(group_id, done, waiter, left, AT_ONCE)

    response = await shard.handle(OpenQueueRequest(group_id, ()), decide)
    assert isinstance(response, OpenQueueResponse)
    if response.error in (ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_LOAD_IN_PROGRESS):
        return StateChanges()
    if response.error is not ErrorCode.NONE:
        raise ApiError(response.error, response.message, info=response.info)
    return left[0] if left else StateChanges()


# --- coordinator ------------------------------------------------------------------------------------------------------


def group_id_error(group_id: str, *, may_be_empty: bool = False) -> str | None:
    """Return why a group cannot have this id, or None.

    ``may_be_empty`` is for offset commits and fetches, which old Kafka clients without a group send with an empty id.
    """
    if not group_id and not may_be_empty:
        return "the group id is empty"
    size = len(group_id.encode())
    return f"the group id has {size} bytes, not up to {GROUP_ID_BYTES_MAX}" if size > GROUP_ID_BYTES_MAX else None


TURN_WORK_MAX = 16
"""Requests of members that are decided in one turn. One that computes a small group's target takes up to 3 ms."""
REQUEST_TOPICS = 200
"""For TURN_WORK_MAX, this number of topics, tasks or members counts as one more request."""
VERSIONS_MAX = 64
NAMES_MAX = 500
"""The names of changed topics are kept for the last VERSIONS_MAX changes, of up to NAMES_MAX topics each."""


def _changed_names(before: Mapping[str, Topic], now: Mapping[str, Topic]) -> list[str]:
    """Return the names of the topics that were created, deleted or undeleted, or whose partition count has changed."""
    changed = changed_topics(before, now)
    grown = [
        each.name
        for each in changed
        if each.name not in before
        or len(before[each.name].partitions) != len(each.partitions)
        or before[each.name].is_being_undeleted != each.is_being_undeleted
    ]
    return list(dict.fromkeys([*grown, *replaced_topics(before, now)]))


class GroupCoordinator(CoordinatorRuntime[GroupCoordinatorContext]):
    """Coordinates the groups of this broker.

    ``create_topic`` is explained at ``CoordinatorRuntime``. ``share_states`` stores the share state of share groups.
    """

    topic_name = INTERNAL_TOPIC

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        rng: RandomSource,
        limits: GroupLimits,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        commit_timeout_s: float,
        sweep_s: float,
        share_states: Persister,
    ) -> None:
        super().__init__(manager, create_topic, sweep_s)
        self.initializer = ShareStateInitializer(share_states)
        self._linger = Linger(LINGER_S)
        self._rng = rng
        self._turns = TurnLimit(TURN_WORK_MAX)
        self._limits = limits
        self._commit_timeout_s = commit_timeout_s
        self._seen: Mapping[str, Topic] | None = None  # the topics that were last compared
        self._versioned: Mapping[str, Topic] = {}  # those with which ``_version`` began
        self._changed_names: deque[list[str]] = deque(maxlen=VERSIONS_MAX)
        self._matched = MatchedTopics(_changed_names)
        self._version = 0
        self._security = NO_SECURITY  # with which ``_permissions_version`` began
        self._permissions_version = 0
        self._authorizer: Authorizer | None = None  # built when a pattern needs it
        self.on_member_change: Callable[[MemberChange], None] = lambda change: None

    def new_member_id(self, client_id: str = "") -> str:
        identity = new_id(self._rng)
        return f"{client_id[:100]}-{identity}" if client_id else identity

    # --- shards ------------------------------------------------------------------------------------------------------

    def shard_of(self, group_id: str, *, may_be_empty: bool = False) -> GroupCoordinatorContext:
        """Return the shard of a group that this broker coordinates.

        Raises ApiError: INVALID_GROUP_ID, NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS, COORDINATOR_NOT_AVAILABLE.
        """
        if (reason := group_id_error(group_id, may_be_empty=may_be_empty)) is not None:
            raise ApiError(ErrorCode.INVALID_GROUP_ID, reason)
        shard = self.context(group_id)
        self._check_topics()
        self._check_security()
        return shard

    async def admit(self, group_id: str, member_id: str, topics: int = 0) -> None:
        """Wait until the event loop has time for a member's request. ``topics`` is the number of topics in it."""
        await self._turns.admit(lambda: 1 + (topics + self._size_for(group_id, member_id)) // REQUEST_TOPICS)

    def _size_for(self, group_id: str, member_id: str) -> int:
        """Estimate the cost of a member's request: the number of topics, tasks or members that it may iterate over."""
        try:
            group = self.context(group_id).state.groups.get(group_id)
        except ApiError:
            return 0
        if isinstance(group, StreamsGroupState):  # its target and its endpoints are computed within a heartbeat
            return len(group.holders) + MEMBER_SIZE * len(group.members)
        if isinstance(group, ShareGroupState):
            return len(group.progress)
        if isinstance(group, ClassicGroup):
            return len(group.members)
        return len(group.target.get(member_id, NO_PARTITIONS).topics) if isinstance(group, ConsumerGroupState) else 0

    async def prepare_upgrade(self, group_id: str) -> migration.Upgrade | None:
        """Compute a large classic group's upgrade to the consumer protocol in an executor. None for other groups."""
        with suppress(ApiError):  # the decision reports it, once it is based on committed records
            group = self.context(group_id).state.groups.get(group_id)
            if isinstance(group, ClassicGroup) and migration.is_large(group):
                convert = partial(migration.Upgrade.of, group.snapshot(), self._limits, self.find_topic)
                return await self._manager.run_blocking(convert)
        return None

    def coordinates(self, group_id: str) -> bool:
        try:
            return group_id in self.shard_of(group_id).state
        except ApiError:
            return False

    def _create_context(self, replica: Replica) -> GroupCoordinatorContext:
        state = GroupCoordinatorShard(self._limits, self.find_topic, self.matching)
        state.topics_version, state.changed_names = self._version, self._changed_names
        state.permissions_version, state.visibility_of = self._permissions_version, self.visibility_of
        state.count_all, state.member_changes.report = self._count_all, self.on_member_change
        state.configs_of = lambda group_id: self._manager.image.group_configs.get(group_id, {})
        state.is_application = lambda group_id: has_registry(group_id, self._manager.image.topics)
        context = GroupCoordinatorContext(replica, state, self.clock, self._commit_timeout_s)
        state.find_complete, state.saved.is_trashed = self._find_complete, self._is_trashed
        context.linger = self._linger
        context.has_trash = lambda: bool(self._manager.image.trash)
        state.defer_large_targets(partial(context.assign_later, self._manager.run_blocking))
        return context

    def sync_shards(self) -> None:
        """Load and unload shards, and resume all pending changes of share state in the loaded shards."""
        super().sync_shards()
        for shard in self._shards.values():
            for group_id in list(shard.state.pending_share_groups) if shard.loaded else ():
                self.initializer.begin(shard, group_id)
            if shard.loaded and self._manager.image.site.has_successor:
                shard.end_sessions()

    async def stop(self) -> None:
        await self.initializer.stop()
        await super().stop()

    def _count_all(self) -> tuple[int, int]:
        """Return the number of groups with members or a generation, and the number of groups with offsets."""
        states = [shard.state for shard in self._shards.values()]
        return sum(len(state.groups) for state in states), sum(len(state.offsets) for state in states)

    # --- topics of subscriptions -------------------------------------------------------------------------------------

    def find_topic(self, name: str) -> tuple[TopicId, int] | None:
        topic = self._manager.image.topics.get(name)
        return None if topic is None else (topic.topic_id, len(topic.partitions))

    def _find_complete(self, name: str) -> tuple[TopicId, int] | None:
        topic = self._manager.image.topics.get(name)
        if topic is None or (RESTORE_BACKUP in topic.configs and topic.is_being_undeleted):
            return None
        return topic.topic_id, len(topic.partitions)

    def _is_trashed(self, topic_id: TopicId) -> bool:
        entry = self._manager.image.trash.get(topic_id)
        return entry is not None and entry.deleted_ms is not None

    def leader_epoch(self, topic_id: TopicId, partition: int) -> LeaderEpoch | None:
        """Return the leader epoch of a partition in the newest image, or None if there is no such partition."""
        return self._manager.leader_of(topic_id, partition)[1]

    def matching(self, pattern: str) -> tuple[str, ...]:
        """Return the names of all topics in the newest image that match a valid regular expression."""
        self._check_topics()
        return self._matched.names(pattern, self._versioned)

    def visibility_of(self, identity: ClientIdentity | None) -> Visibility:
        """Return the topics that a client may describe. With security on, an unknown client (None) sees no topic."""
        self._check_security()
        if not self._security.is_on or identity == NODE:
            return EVERYTHING
        if identity is None:
            return NOTHING
        self._authorizer = self._authorizer or Authorizer(self._security)
        return self._authorizer.visibility(identity)

    def may_read_group(self, identity: ClientIdentity, group_id: str) -> bool:
        self._check_security()
        if not self._security.is_on or identity == NODE:
            return True
        self._authorizer = self._authorizer or Authorizer(self._security)
        principal, host, roles = identity
        return self._authorizer.decide(principal, host, "read", "group", group_id, roles).allowed

    def _check_security(self) -> None:
        """Inform the shards if users, ACLs or the security mode have changed."""
        if (security := self._manager.image.security) is not self._security:
            self._security, self._authorizer = security, None
            self._permissions_version += 1
            for shard in self._shards.values():
                shard.state.permissions_version = self._permissions_version

    def _check_topics(self) -> None:
        """Inform the shards if topics have changed. Groups check their subscriptions with the next heartbeats."""
        before, now = self._seen, self._manager.image.topics
        if before is now:
            return
        self._seen = now
        if before is None or len(names := _changed_names(before, now)) > NAMES_MAX:
            self._changed_names.clear()  # every group checks its topics
        elif names:
            self._changed_names.append(names)
        else:
            return  # only leaders, replicas or configs have changed
        self._versioned = now
        self._version += 1
        for shard in self._shards.values():
            shard.state.topics_version = self._version

    # --- metrics -----------------------------------------------------------------------------------------------------

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        shards = [shard for shard in self._shards.values() if shard.loaded]
        yield "ottla_groups", "Groups that this broker coordinates", sum(len(s.state.ids()) for s in shards)
        yield (
            "ottla_group_members",
            "Members of the groups that this broker coordinates",
            sum(shard.members for shard in shards),
        )
        yield (
            "ottla_group_rebalances",
            "Rebalances since the groups were loaded here",
            sum(s.rebalances for s in shards),
        )
