"""The requests about single keys: linearizable reads, and appends under a condition.

A partition's leader may have been replaced without knowing it, and the last records in its log may never be committed.
So before the leader reports a key's record or a failed condition, it waits for two things:

* The record on which the result rests is committed.
* The quorum confirms that this broker was still the leader at some time after the request arrived (Raft's ReadIndex).

A successful append waits only for its own commit, which also proves the leadership. A condition is checked and its
batch is appended without an await in between. A retry is recognized in that same step, by the producer's sequence.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, NamedTuple

from ottla.common.scheduling import TurnLimit
from ottla.common.tasks import wait_at_most
from ottla.log.batch.pieces import decoded_pieces
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import LogError
from ottla.log.model import LeaderEpoch, Offset, TopicId
from ottla.log.segment.key_entries import TOMBSTONE
from ottla.log.segment.key_runs import IndexEntry
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import (
    KEY_INDEX,
    AppendIfRequest,
    ConditionalAppend,
    KeyChanges,
    KeyLookup,
    KeyResult,
    KeysResponse,
    ReadKeysRequest,
    is_indexed,
)

from ..coordinator.transaction.markers import CommitWaiter
from ..errors import ApiError
from ..keys.key_index import BATCH_COST, RECORDS_PER_TURN, KeyIndex
from ..keys.key_indexes import KeyIndexes
from ..keys.lookups import IsDecided, KeyFinder, size_of
from ..metrics.client_traffic import acting_client
from ..replication.replica import Replica, check_epoch
from ..replication.replica_manager import ReplicaManager
from ..replication.replica_roles import PartitionLeader
from ..resources.background_tasks import BackgroundTasks
from .batch_validator import BatchSource, BatchValidator

INDEX_WAIT_S, COMMIT_WAIT_S = 1.0, 3.0
"""How long a request waits for the index and for commits. Short, since one slow call delays all in its request."""
POLL_S_MAX = 30.0
RESPONSE_BYTES_MAX = 4 << 20
REFUSED_RETRIES_MAX = 10_000


class ReadBarrier:
    """Lets requests wait until this node has applied all metadata that was committed before they arrived.

    ``catch_up`` applies that metadata, or raises ApiError. Requests that arrive while it runs share its next call.
    """

    def __init__(self, catch_up: Callable[[], Awaitable[None]], tasks: BackgroundTasks) -> None:
        self._catch_up = catch_up
        self._tasks = tasks
        self._waiting: list[asyncio.Future[ApiError | None]] = []
        self._is_running = False

    async def wait(self) -> None:
        """Wait for a call of ``catch_up`` that begins after this call. Raises ApiError if the quorum is unavailable."""
        self._waiting.append(passed := asyncio.get_running_loop().create_future())
        if not self._is_running:
            self._is_running = True
            self._tasks.begin(self._run(), "read-barrier")
        if (refused := await passed) is not None:
            raise ApiError(refused.error, str(refused), info=refused.info)

    async def _run(self) -> None:
        while self._waiting:
            waiting, self._waiting, outcome = self._waiting, [], None
            try:
                await self._catch_up()
            except ApiError as refused:
                outcome = refused
            for each in waiting:
                if not each.done():
                    each.set_result(outcome)
        self._is_running = False


class _Served(NamedTuple):
    """A partition's replica, leader state and key index, as they were when the request began."""

    replica: Replica
    leader: PartitionLeader
    index: KeyIndex  # type: ignore[assignment]


class _Pending(NamedTuple):
    """A result that may be sent once the records below the offset ``end`` are committed."""

    served: _Served
    end: int
    result: KeyResult
    size: int = 0


class KeysApi:
    """The handler of key lookups and conditional appends. The constructor of ``Api`` sets ``validator``."""

    def __init__(
        self,
        manager: ReplicaManager,
        indexes: KeyIndexes,
        catch_up: Callable[[], Awaitable[None]],
        is_decided: IsDecided,
    ) -> None:
        self.validator: BatchValidator
        self._manager = manager
        self._clock = manager.clock
        self._indexes = indexes
        self._is_decided = is_decided
        self._tasks = BackgroundTasks(lambda error: manager.on_bug(error))
        self._barrier = ReadBarrier(catch_up, self._tasks)
        self._turns = TurnLimit(RECORDS_PER_TURN)
        # The producers whose retries were refused. A delayed earlier attempt must not be stored after that.
        self._refused_retries: dict[int | None, None] = {}
        self._polls: dict[asyncio.Event, None] = {}  # what wakes each waiting lookup
        self._is_finished = False

    def finish(self) -> None:
        """Complete all waiting lookups, and all later ones, without waiting. The node is about to stop."""
        self._is_finished = True
        for changed in self._polls:
            changed.set()

    async def stop(self) -> None:
        await self._tasks.stop()

    # --- steps of both requests --------------------------------------------------------------------------------------

    def _served(self, topic_id: TopicId, partition: int) -> _Served:
        replica = self._manager.require(topic_id, partition)
        leader, index, name = replica.require_leader(), self._indexes.of(replica), replica.name.topic
        if index is None:
            topic = self._manager.image.topic_by_id(topic_id)
            if topic is None or is_indexed(topic.configs):
                raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} has no key index yet")
            problem = f"the topic {name} has no key index. Add one: ottla topic set {name} {KEY_INDEX}=true"
            raise ApiError(ErrorCode.INVALID_CONFIG, problem)
        if replica.log.remote is not None:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"{replica.name} has remote records, which no key index covers")
        if replica.log.config.is_restoring:
            raise ApiError(ErrorCode.OFFSET_NOT_AVAILABLE, f"{replica.name} is still being restored")
        return _Served(replica, leader, index)

    def _finder(self, served: _Served, key: bytes, until_s: float) -> KeyFinder:
        replica = served.replica
        if key_partition(key, replica.log.config.key_partitions) != replica.partition:  # the topic has grown before
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"this key does not belong to {replica.name}")
        return KeyFinder(served.index, key, self._is_decided, self._turns, until_s)

    def _check(self, served: _Served) -> None:
        """Raise ApiError if the partition's leader has changed, or a key in its log hashes to another partition."""
        replica = served.replica
        if replica.leader is not served.leader or not self._manager.is_current(replica, served.leader.leader_epoch):
            raise ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has a new leader")
        if (offset := served.index.misplaced) is not None:
            raise ApiError(
                ErrorCode.POLICY_VIOLATION,
                f"the key at offset {offset} of {replica.name} belongs to another partition, so lookups would miss "
                "such records. They were sent with another partitioner, or before partitions were added. Copy the "
                'records by key into a new topic: see "An existing topic" in docs/guides/event-sourcing.md',
            )

    def _refusal(self, topic_id: TopicId, partition: int, refused: ApiError) -> KeyResult:
        return KeyResult(refused.error, str(refused), *self._manager.leader_of(topic_id, partition), info=refused.info)

    async def _outcome(
        self, topic_id: TopicId, partition: int, work: Coroutine[Any, Any, _Pending]
    ) -> _Pending | KeyResult:
        try:
            return await work
        except ApiError as refused:
            return self._refusal(topic_id, partition, refused)

    async def _response(self, outcomes: list[_Pending | KeyResult]) -> KeysResponse:
        """Return the response, after waiting for the commit of the records on which its results are based."""
        pending = [each for each in outcomes if isinstance(each, _Pending)]
        ends: dict[_Served, int] = {}
        for each in pending:
            if each.end > each.served.leader.high_watermark and each.served.replica.leader is each.served.leader:
                ends[each.served] = max(each.end, ends.get(each.served, 0))
        commits = {served.replica: CommitWaiter() for served in ends}
        try:
            for served, end in ends.items():
                served.replica.when_committed(Offset(end), commits[served.replica])
            if commits:
                await asyncio.wait([each.error for each in commits.values()], timeout=COMMIT_WAIT_S)
        finally:
            for replica, commit in commits.items():
                if not commit.error.done():
                    replica.stop_waiting(commit)
        results = tuple(self._confirmed(each) if isinstance(each, _Pending) else each for each in outcomes)
        return KeysResponse(results, sum(each.size for each in pending))

    def _confirmed(self, pending: _Pending) -> KeyResult:
        replica, leader, _ = pending.served
        if replica.leader is not leader or not self._manager.is_current(replica, leader.leader_epoch):
            refused = ApiError(ErrorCode.NOT_LEADER_OR_FOLLOWER, f"{replica.name} has a new leader")
        elif leader.high_watermark < pending.end:
            refused = ApiError(ErrorCode.REQUEST_TIMED_OUT, f"{replica.name} has not committed the key's last record")
        else:
            return pending.result
        return self._refusal(replica.topic_id, replica.partition, refused)

    # --- reads -------------------------------------------------------------------------------------------------------

    async def read(self, request: ReadKeysRequest, bytes_max: int) -> KeysResponse:
        """Handle a request's key lookups as linearizable reads. Raises ApiError."""
        await self._barrier.wait()
        left = min(bytes_max, RESPONSE_BYTES_MAX)
        if request.max_wait_ms and len(request.lookups) == 1:
            polled = self._poll(request.topic_id, request.lookups[0], min(POLL_S_MAX, request.max_wait_ms / 1000), left)
            return await self._response([await self._outcome(request.topic_id, request.lookups[0].partition, polled)])
        until_s, outcomes = self._clock.monotonic() + INDEX_WAIT_S, []
        for lookup in request.lookups:
            work = self._look_up(request.topic_id, lookup, until_s, left)
            outcomes.append(found := await self._outcome(request.topic_id, lookup.partition, work))
            left -= found.size if isinstance(found, _Pending) else 0
        return await self._response(outcomes)

    async def _look_up(self, topic_id: TopicId, lookup: KeyLookup, until_s: float, bytes_max: int) -> _Pending:
        if bytes_max <= 0:
            raise ApiError(ErrorCode.REQUEST_TIMED_OUT, "the response is full")
        served, result, size = self._served(topic_id, lookup.partition), KeyResult(), 0
        if lookup.key is None:
            await served.index.reach(served.replica.log.log_end_offset, until_s)
            if lookup.start is not None:
                result = KeyResult(changes=(changes := _changes(served, lookup.start)))
                size = len(changes.fingerprints or b"")
        elif (offset := _divergence(served.replica, lookup)) is not None:
            result = KeyResult(diverges_at=offset)
        elif lookup.start is not None:
            page = await self._finder(served, lookup.key, until_s).history(lookup.start, lookup.limit, bytes_max)
            result = KeyResult(records=tuple(page.records), offset=page.next_offset, is_pending=page.is_pending)
            size = page.size
        elif (newest := await self._finder(served, lookup.key, until_s).newest()) is not None:
            result, size = KeyResult(records=(newest,)), size_of(newest)
        self._check(served)
        if lookup.key is not None:
            self._manager.note_read(served.replica, acting_client(), size)
        return _Pending(served, result.records[-1].offset + 1 if result.records else 0, result, size)

    async def _poll(self, topic_id: TopicId, lookup: KeyLookup, wait_s: float, bytes_max: int) -> _Pending:
        """Repeat a lookup whenever its key may have changed, until it finds something or ``wait_s`` has passed."""
        served, end_s = self._served(topic_id, lookup.partition), self._clock.monotonic() + wait_s
        with served.index.watching(lookup.key) as changed:
            self._polls[changed] = None
            try:
                while True:
                    changed.clear()
                    found = await self._look_up(topic_id, lookup, self._clock.monotonic() + INDEX_WAIT_S, bytes_max)
                    left_s = 0 if self._is_finished else end_s - self._clock.monotonic()
                    if left_s <= 0 or found.served != served or _ends_wait(lookup, found.result):
                        return found
                    await wait_at_most(left_s, changed.wait())
            finally:
                del self._polls[changed]

    # --- conditional appends -----------------------------------------------------------------------------------------

    async def append(self, request: AppendIfRequest, batches: list[memoryview]) -> KeysResponse:
        """Handle a request's conditional appends, one after the other. Raises ApiError."""
        topic = self._manager.image.topic_by_id(request.topic_id)
        if topic is None or not is_indexed(topic.configs):
            await self._barrier.wait()  # the index may have been added a moment ago
        until_s, outcomes = self._clock.monotonic() + INDEX_WAIT_S, []
        for wanted, data in zip(request.partitions, batches, strict=True):
            work = self._append(request.topic_id, wanted, data, until_s)
            outcomes.append(await self._outcome(request.topic_id, wanted.partition, work))
        conflicts = [at for at, each in enumerate(outcomes) if isinstance(each, _Pending) and each.result.is_conflict]
        try:
            if conflicts:
                await self._barrier.wait()
        except ApiError as refused:
            for at in conflicts:
                outcomes[at] = self._refusal(request.topic_id, request.partitions[at].partition, refused)
        return await self._response(outcomes)

    async def _append(self, topic_id: TopicId, wanted: ConditionalAppend, data: memoryview, until_s: float) -> _Pending:
        await self._turns.admit(lambda: 2 * BATCH_COST)
        served = self._served(topic_id, wanted.partition)
        replica = served.replica
        check_epoch(replica, wanted.leader_epoch)
        batch, key, flags = await self._validated(replica, data)
        finder = self._finder(served, key, until_s)
        last = None if _is_stored(replica, batch) else await finder.last()
        self._check(served)
        is_refused = not _holds(wanted.after, last) or batch.producer_id in self._refused_retries
        if is_refused and not _is_stored(replica, batch):  # another attempt may have been stored during that await
            self._note_refused(wanted, batch)
            conflict = KeyResult(offset=None if last is None else last.offset, is_conflict=True)
            return _Pending(served, 0 if last is None else last.offset + 1, conflict)
        end = replica.log.log_end_offset
        stored = replica.append(batch, need_all=True, allow_unknown_producer=True)
        replica.traffic.batches += 1
        if records := replica.log.log_end_offset - end:
            self._manager.meters.wrote(replica.name, acting_client(), records, batch.size_bytes)
        if replica.log.log_end_offset == end + 1:
            served.index.add_appended(finder.digest, IndexEntry(end, flags), batch.size_bytes)
        result = KeyResult(offset=stored.base_offset, log_append_time_ms=stored.log_append_time_ms)
        return _Pending(served, stored.last_offset + 1, result, len(data))

    def _note_refused(self, wanted: ConditionalAppend, batch: RecordBatch) -> None:
        if wanted.is_retry:
            self._refused_retries[batch.producer_id] = None
            if len(self._refused_retries) > REFUSED_RETRIES_MAX:
                del self._refused_retries[next(iter(self._refused_retries))]

    async def _validated(self, replica: Replica, data: memoryview) -> tuple[RecordBatch, bytes, int]:
        """Validate a batch whose records must share one key. Returns (batch to store, key, index flags)."""
        source = BatchSource()  # the first batch of a source is always validated
        outcome = self.validator.admit(replica, data, source, self._clock.now_ms())
        if outcome is None:
            deferred: asyncio.Future[RecordBatch | ApiError] = asyncio.get_running_loop().create_future()
            self.validator.defer(replica, data, source, deferred.set_result)
            outcome = await asyncio.shield(deferred)
        if isinstance(outcome, ApiError):
            raise outcome
        if outcome.is_transactional or outcome.producer_id is None or outcome.base_sequence is None:
            raise ApiError(ErrorCode.INVALID_REQUEST, "a condition needs an idempotent producer without a transaction")
        keys: set[bytes | None] = set()
        for columns, _ in decoded_pieces(outcome):
            keys.update(columns.keys)
            if len(keys) != 1 or None in keys:
                raise ApiError(ErrorCode.INVALID_RECORD, "the records under one condition need one and the same key")
            await self._turns.admit(columns.offsets.__len__)
        return outcome, keys.pop() or b"", TOMBSTONE if columns.values[-1] is None else 0


def _holds(after: int | None, last: IndexEntry | None) -> bool:
    if after is None:
        return last is None or bool(last.flags & TOMBSTONE)
    return last is not None and last.offset == after


def _changes(served: _Served, start: int) -> KeyChanges:
    replica, leader, index = served
    partitions = replica.log.config.key_partitions
    return KeyChanges(index.end, index.changed_keys(start), index.marker_end > start, leader.leader_epoch, partitions)


def _divergence(replica: Replica, lookup: KeyLookup) -> Offset | None:
    """Return the offset from which the log has lost the records that the client has read, or None if it has them."""
    if lookup.start is None or lookup.leader_epoch is None:
        return None
    found = replica.log.end_offset_for_epoch(LeaderEpoch(lookup.leader_epoch))
    end = replica.log.log_end_offset if found is None else found.offset
    return end if end < lookup.start else None


def _ends_wait(lookup: KeyLookup, result: KeyResult) -> bool:
    if result.changes is not None:
        return result.changes.fingerprints != b"" or result.changes.has_marker
    if lookup.start is None:
        return any(each.value is not None for each in result.records)
    return bool(result.records) or result.offset is not None or result.diverges_at is not None


def _is_stored(replica: Replica, batch: RecordBatch) -> bool:
    try:
        return replica.log.has_batch(batch)
    except LogError as error:
        raise ApiError(ErrorCode.named(error.code), str(error), info=error.info) from error
