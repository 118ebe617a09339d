"""The state of share groups in one partition of `__share_group_state`: its records, and the operations. No I/O.

Only the partition leader that last loaded a share partition's state may write it. So a leader that was deposed without
knowing it cannot deliver or acknowledge any job.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Any, NamedTuple

from ottla.log.model import LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.primitives import Malformed, topic_id_bytes

from ...peers.coordinator_messages import (
    BUCKET_STATES,
    KEY_STATES,
    DeleteState,
    InitializeState,
    ReadState,
    ReadStateSummary,
    SharePartitionKey,
    StateBatch,
    StateOperation,
    StateResult,
    StoredState,
    WriteState,
    merged,
)
from .. import state_machine
from ..record_format import RecordCursor, compact_array, i8, i16, i32, i64, string, tags
from ..state_machine import Timers

# --- records ----------------------------------------------------------------------------------------------------------
# The records of `__share_group_state`, in Kafka's format (ShareSnapshotKey, ShareSnapshotValue, ShareUpdateValue).
#
#     key      | kind: i16 (0 snapshot, 1 update) | group: string | topic id: 16 bytes | partition: i32 |
#     snapshot | version: i16 = 0 | snapshot epoch: i32 | state epoch: i32 | leader epoch: i32 | start: i64 |
#                created ms: i64 | written ms: i64 | batches | tags |
#     update   | version: i16 = 0 | snapshot epoch: i32 | leader epoch: i32 | start: i64 (-1: unchanged) | batches |
#                tags |
#     batches  | compact array of | first: i64 | last: i64 | state: i8 | acquisitions: i16 | tags | |
#
# Tag 0 of both values is the number of finished jobs from ``start`` on (i32). Kafka has none of these tags, and ignores
# them: 1003 of a value is the number of the leader's last write (i64), and 1004 the epoch of that leader (i32), if it
# is not the value's leader epoch. 1000 of a batch says that the jobs are held (i8), 1001 is the time before which they
# are not available (ms, i64), 1002 the number of acquisitions that do not count (i16), 1005 the reason for their
# dead letters (UTF-8), and 1006 the number of attempts that failed without an expired lock (i16). The entry of
# a key has the tags 1007 for the key (absent for the jobs without one), 1008 for its count (i64) and 1009 for its bound
# (ms, i64).

_SNAPSHOT, _UPDATE = 0, 1
_VERSION = 0
_FINISHED, _HELD, _NOT_BEFORE, _UNCOUNTED, _NUMBER, _WRITTEN, _REASON = 0, 1000, 1001, 1002, 1003, 1004, 1005
_FAILURES, _KEY, _COUNT, _BOUND = 1006, 1007, 1008, 1009
_UNCHANGED = -1


class ShareSnapshot(NamedTuple):
    """The whole state of a share partition. ``made_ms`` is when the state was created, and serves as its id.

    ``leader_epoch`` is that of the last leader that loaded the state, and ``written_epoch`` that of the last writer.
    """

    snapshot_epoch: int
    state_epoch: int
    leader_epoch: LeaderEpoch
    start: Offset
    made_ms: int
    written_ms: int
    jobs: tuple[StateBatch, ...]
    finished: int = 0
    number: int = 0
    written_epoch: LeaderEpoch = LeaderEpoch(-1)


class ShareUpdate(NamedTuple):
    """The changes of a share partition since its last record. ``start`` is None if the start offset is unchanged.

    ``number`` counts the writes. It repeats if the update only records the epoch of a leader that loaded the state.
    """

    snapshot_epoch: int
    leader_epoch: LeaderEpoch
    start: Offset | None
    jobs: tuple[StateBatch, ...]
    finished: int = 0
    number: int = 0


class StateRecord(NamedTuple):
    """A record of `__share_group_state`. If ``value`` is None, it deletes the state of the share partition ``key``."""

    key: SharePartitionKey
    value: ShareSnapshot | ShareUpdate | None


def encode_record(record: StateRecord) -> tuple[bytes, bytes | None]:
    """Encode a record of the share state topic as its key and value."""
    group, topic_id, partition = record.key
    kind = _UPDATE if isinstance(record.value, ShareUpdate) else _SNAPSHOT
    key = i16(kind) + string(group) + topic_id_bytes(topic_id) + i32(partition)
    return key, None if record.value is None else _encode_value(record.value)


def _encode_value(value: ShareSnapshot | ShareUpdate) -> bytes:
    if isinstance(value, ShareSnapshot):
        head = i32(value.state_epoch) + i32(value.leader_epoch) + i64(value.start)
        head += i64(value.made_ms) + i64(value.written_ms)
    else:
        head = i32(value.leader_epoch) + i64(_UNCHANGED if value.start is None else value.start)
    tagged = {}
    if value.finished:
        tagged[_FINISHED] = i32(min(value.finished, 2**31 - 1))
    if value.number:
        tagged[_NUMBER] = i64(value.number)
    if isinstance(value, ShareSnapshot) and value.written_epoch != value.leader_epoch:
        tagged[_WRITTEN] = i32(value.written_epoch)
    return i16(_VERSION) + i32(value.snapshot_epoch) + head + compact_array(value.jobs, _encode_range) + tags(tagged)


def _encode_range(jobs: StateBatch) -> bytes:
    tagged = {}
    if jobs.held:
        tagged[_HELD] = i8(1)
    if jobs.not_before_ms:
        tagged[_NOT_BEFORE] = i64(jobs.not_before_ms)
    if jobs.uncounted:
        tagged[_UNCOUNTED] = i16(jobs.uncounted)
    if jobs.reason:
        tagged[_REASON] = jobs.reason.encode()
    if jobs.failures:
        tagged[_FAILURES] = i16(jobs.failures)
    if jobs.key is not None:
        tagged[_KEY] = jobs.key
    if jobs.count:
        tagged[_COUNT] = i64(jobs.count)
    if jobs.bound_ms:
        tagged[_BOUND] = i64(jobs.bound_ms)
    return i64(jobs.first) + i64(jobs.last) + i8(jobs.state) + i16(jobs.taking) + tags(tagged)


def decode_record(key: bytes, value: bytes | None) -> StateRecord | None:
    """Decode a record of the share state topic, or return None if its type is unknown. Raises Malformed."""
    reader = RecordCursor(key)
    kind = reader.i16()
    if kind not in (_SNAPSHOT, _UPDATE):
        return None
    name = SharePartitionKey(reader.text(), reader.uuid(), reader.i32())
    if value is None:
        return StateRecord(name, None)
    body = RecordCursor(value)
    version = body.i16()
    if version != _VERSION:
        raise Malformed(f"the state of a share partition has version {version}, not {_VERSION}")
    return StateRecord(name, _decode_snapshot(body) if kind == _SNAPSHOT else _decode_update(body))


def _decode_snapshot(reader: RecordCursor) -> ShareSnapshot:
    snapshot_epoch, state_epoch, leader_epoch = reader.i32(), reader.i32(), LeaderEpoch(reader.i32())
    start, made_ms, written_ms = Offset(reader.i64()), reader.i64(), reader.i64()
    jobs = tuple(reader.compact_array(lambda: _decode_range(reader)))
    tagged = reader.tagged_fields()
    written = LeaderEpoch(_number(tagged, _WRITTEN)) if _WRITTEN in tagged else leader_epoch
    return ShareSnapshot(
        snapshot_epoch,
        state_epoch,
        leader_epoch,
        start,
        made_ms,
        written_ms,
        jobs,
        _number(tagged, _FINISHED),
        _number(tagged, _NUMBER),
        written,
    )


def _decode_update(reader: RecordCursor) -> ShareUpdate:
    snapshot_epoch, leader_epoch, start = reader.i32(), LeaderEpoch(reader.i32()), reader.i64()
    jobs = tuple(reader.compact_array(lambda: _decode_range(reader)))
    tagged = reader.tagged_fields()
    finished, number = _number(tagged, _FINISHED), _number(tagged, _NUMBER)
    return ShareUpdate(snapshot_epoch, leader_epoch, None if start < 0 else Offset(start), jobs, finished, number)


def _decode_range(reader: RecordCursor) -> StateBatch:
    first, last, state, acquisition = Offset(reader.i64()), Offset(reader.i64()), reader.i8(), reader.i16()
    if state not in set(StoredState) or last < first:
        raise Malformed(f"jobs {first} to {last} have the unknown state {state}")
    tagged = reader.tagged_fields()
    held, not_before_ms, uncounted = (_number(tagged, tag) for tag in (_HELD, _NOT_BEFORE, _UNCOUNTED))
    reason = bytes(tagged.get(_REASON, b"")).decode(errors="replace")
    return StateBatch(
        first,
        last,
        StoredState(state),
        acquisition,
        bool(held),
        not_before_ms,
        uncounted,
        reason,
        _number(tagged, _FAILURES),
        bytes(tagged[_KEY]) if _KEY in tagged else None,
        _number(tagged, _COUNT),
        _number(tagged, _BOUND),
    )


def _number(tagged: dict[int, bytes], tag: int) -> int:
    return int.from_bytes(tagged[tag], "big", signed=True) if tag in tagged else 0


# --- state batches ----------------------------------------------------------------------------------------------------


class StateBatches:
    """The states of jobs, as sorted ranges of offsets that do not overlap. Other offsets were never acquired.

    The buckets of delayed jobs follow these ranges, and then the entries of keys.
    """

    def __init__(self, ranges: Iterable[StateBatch] = ()) -> None:
        self._ranges: list[StateBatch] = []
        self._buckets: dict[Offset, StateBatch] = {}
        self._keys: dict[tuple[StoredState, bytes | None], StateBatch] = {}
        for each in ranges:
            if each.state in BUCKET_STATES:
                self._buckets[each.first] = each
            elif each.state in KEY_STATES:
                self._keys[each.state, each.key] = each
            else:
                self._ranges.append(each)

    def __iter__(self) -> Iterator[StateBatch]:
        return chain(self._ranges, sorted(self._buckets.values(), key=_last), sorted(self._keys.values(), key=_place))

    def __len__(self) -> int:
        return len(self._ranges) + len(self._buckets) + len(self._keys)

    def put(self, new: StateBatch) -> None:
        """Set the state of a range of jobs. Jobs that are available, undelayed and never acquired get no entry."""
        if new.state in KEY_STATES:
            if new.count:
                self._keys[new.state, new.key] = new
            else:
                self._keys.pop((new.state, new.key), None)
        elif new.state not in BUCKET_STATES:
            self._put_range(new)
        elif new.taking:
            self._buckets[new.first] = new
        else:
            self._buckets.pop(new.first, None)

    def _put_range(self, new: StateBatch) -> None:
        ranges = self._ranges
        at = bisect_left(ranges, new.first, key=_last)  # the first range that does not end before the new one
        end = at
        pieces: list[StateBatch] = []
        if at and new.continues(ranges[at - 1]):
            at -= 1
            pieces.append(ranges[at])
        while end < len(ranges) and ranges[end].first <= new.last:
            if ranges[end].first < new.first:
                pieces.append(ranges[end].between(Offset(0), Offset(new.first - 1)))
            end += 1
        if new.taking or new.state is not StoredState.AVAILABLE or new.not_before_ms:
            pieces.append(new)
        if end > 0 and ranges[end - 1 : end] and ranges[end - 1].last > new.last >= ranges[end - 1].first:
            pieces.append(ranges[end - 1].between(Offset(new.last + 1), ranges[end - 1].last))
        elif end < len(ranges) and ranges[end].continues(new):
            pieces.append(ranges[end])
            end += 1
        ranges[at:end] = merged(pieces)

    def drop_below(self, start: Offset) -> None:
        ranges = self._ranges
        end = bisect_left(ranges, start, key=_last)
        del ranges[:end]
        if ranges and ranges[0].first < start:
            ranges[0] = ranges[0].between(start, ranges[0].last)


def _last(jobs: StateBatch) -> Offset:
    return jobs.last


def _place(entry: StateBatch) -> tuple[Offset, bytes]:
    return entry.first, entry.key or b""


# --- shard ------------------------------------------------------------------------------------------------------------

UPDATES_MAX = 500
"""After this many updates a snapshot is written."""
SNAPSHOT_MS = 300_000
"""A state with updates gets a snapshot at least this often, so that the log below can be deleted."""
HISTORY_RECORDS = 1_000
"""A snapshot is also renewed once this many records follow it, and more if the shard is large."""
NO_LEADER = LeaderEpoch(-1)

RecordAtOffset = tuple[StateRecord, Offset]
"""A record with its offset."""
ShareResult = state_machine.CoordinatorResult[StateRecord, tuple[StateResult, ...]]


@dataclass(slots=True)
class SharePartitionState:
    """The share state of one share group in one partition. See ``ShareSnapshot``."""

    snapshot_epoch: int
    state_epoch: int
    leader_epoch: LeaderEpoch
    start: Offset
    made_ms: int
    written_ms: int
    written_epoch: LeaderEpoch
    finished: int
    number: int
    jobs: StateBatches = field(default_factory=StateBatches)
    updates: int = 0  # since the last snapshot
    snapshot_at: Offset = field(default=Offset(0))  # offset of the last snapshot; nothing before it is needed

    def snapshot(self, now_ms: int) -> ShareSnapshot:
        return ShareSnapshot(
            self.snapshot_epoch + 1,
            self.state_epoch,
            self.leader_epoch,
            self.start,
            self.made_ms,
            now_ms,
            tuple(self.jobs),
            self.finished,
            self.number,
            self.written_epoch,
        )

    def portable(self) -> bytes:
        """Encode the state as a snapshot without epochs and times, so that its bytes are the same in every cluster."""
        return _encode_value(ShareSnapshot(0, 0, NO_LEADER, self.start, 0, 0, tuple(self.jobs), self.finished))

    def summary(self) -> StateResult:
        """Return the state without its jobs."""
        return StateResult(
            ErrorCode.NONE,
            "",
            self.state_epoch,
            self.written_epoch,
            self.start,
            self.made_ms,
            self.number,
            self.finished,
            leader_epoch=self.leader_epoch,
        )


class ShareCoordinatorShard:
    """The share-partition states in one partition of `__share_group_state`. Only replayed records change them."""

    def __init__(self) -> None:
        self.timers: Timers[Any] = Timers()  # the share coordinator has no timeouts
        self.states: dict[SharePartitionKey, SharePartitionState] = {}
        self._newest_ms = 0  # the latest creation time of a state

    # --- records -----------------------------------------------------------------------------------------------------

    def replay(self, record: StateRecord | RecordAtOffset, written_ms: int) -> None:
        """Apply a record to the state. While the log is loaded, ``record`` is a pair of a record and its offset."""
        if isinstance(record, StateRecord):
            self._apply(record)
        else:
            self._apply(record[0])
            self.note_offset(*record)

    def _apply(self, record: StateRecord) -> None:
        value = record.value
        if value is None:
            self.states.pop(record.key, None)
        elif isinstance(value, ShareSnapshot):
            self._newest_ms = max(self._newest_ms, value.made_ms)
            self.states[record.key] = SharePartitionState(
                value.snapshot_epoch,
                value.state_epoch,
                value.leader_epoch,
                value.start,
                value.made_ms,
                value.written_ms,
                value.written_epoch,
                value.finished,
                value.number,
                StateBatches(value.jobs),
            )
        elif (state := self.states.get(record.key)) is not None:
            _update(state, value)

    def note_offset(self, record: StateRecord, offset: Offset) -> None:
        """Remember the log offset of a snapshot for ``needed_from``. Other records are ignored."""
        if isinstance(record.value, ShareSnapshot) and record.key in self.states:
            self.states[record.key].snapshot_at = offset

    def loaded(self, now_s: float, now_ms: int) -> None: ...

    def expire(self, key: Any, now_s: float, now_ms: int) -> ShareResult:
        return state_machine.CoordinatorResult()

    @property
    def needed_from(self) -> Offset | None:
        """The lowest log offset that is needed to rebuild all states, or None if there are no states."""
        return min((state.snapshot_at for state in self.states.values()), default=None)

    def history_max(self) -> int:
        """Return how many records may follow a snapshot. Renewing all snapshots costs a fraction of as many updates."""
        return HISTORY_RECORDS + sum(4 + len(state.jobs) for state in self.states.values())

    def old_snapshots(
        self, now_ms: int, end: Offset, among: Iterable[SharePartitionKey], below: int = 0
    ) -> list[StateRecord]:
        """Return fresh snapshots for the states in ``among`` whose last snapshot keeps the log from being trimmed.

        ``end`` is the log end offset. An unchanged state gets a snapshot only if most records after its last one are
        obsolete, so a partition in which all states are idle stops writing. A snapshot before the offset ``below`` is
        old, however recent its time is.
        """
        return [
            StateRecord(key, state.snapshot(now_ms))
            for key in among
            if (state := self.states.get(key)) is not None
            and (state.updates or end - state.snapshot_at > 2 * len(self.states))
            and (now_ms - state.written_ms >= SNAPSHOT_MS or state.snapshot_at < below)
        ]

    # --- decisions ---------------------------------------------------------------------------------------------------

    def decide(
        self, operations: tuple[StateOperation, ...], waiter: state_machine.ResponseHandle, now_ms: int
    ) -> ShareResult:
        """Return the records and the results for all operations of a request.

        An operation does not see the effect of the earlier ones, so each share partition may occur only once.
        """
        records: list[StateRecord] = []
        results = []
        for operation in operations:
            result, record = self._decide(operation, now_ms)
            results.append(result)
            if record is not None:
                records.append(record)
        return state_machine.CoordinatorResult(records, [(waiter, tuple(results))])

    def _decide(self, operation: StateOperation, now_ms: int) -> tuple[StateResult, StateRecord | None]:
        state = self.states.get(operation.key)
        if isinstance(operation, InitializeState):
            return self._initialize(operation, state, now_ms)
        if isinstance(operation, DeleteState):
            if state is None or state.state_epoch > operation.state_epoch:
                return StateResult(ErrorCode.NONE), None
            return state.summary(), StateRecord(operation.key, None)
        if state is None:
            key = operation.key
            name = f"{key.group} has no progress in partition {key.partition} of {key.topic_id}"
            return StateResult(ErrorCode.GROUP_ID_NOT_FOUND, name), None
        if isinstance(operation, ReadStateSummary):
            return state.summary(), None
        if isinstance(operation, ReadState):
            return _load(operation, state)
        return _write(operation, state, now_ms)

    def _initialize(
        self, operation: InitializeState, state: SharePartitionState | None, now_ms: int
    ) -> tuple[StateResult, StateRecord | None]:
        if state is not None and state.state_epoch >= operation.state_epoch:
            return state.summary(), None
        made_ms = max(now_ms, self._newest_ms + 1)  # no two states have the same creation time
        epoch, leader = (0, NO_LEADER) if state is None else (state.snapshot_epoch + 1, state.leader_epoch)
        snapshot = ShareSnapshot(
            epoch, operation.state_epoch, leader, operation.start, made_ms, now_ms, (), 0, 0, NO_LEADER
        )
        result = StateResult(
            ErrorCode.NONE, "", operation.state_epoch, NO_LEADER, operation.start, made_ms, leader_epoch=leader
        )
        return result, StateRecord(operation.key, snapshot)


def _load(operation: ReadState, state: SharePartitionState) -> tuple[StateResult, StateRecord | None]:
    """Return the state for a partition leader, and a record that fences the leaders of earlier epochs.

    The record is written even if the epoch is the current one. A deposed coordinator cannot commit it, and so cannot
    respond with an outdated state.
    """
    if operation.leader_epoch < state.leader_epoch:
        return _fenced(state), None
    result = StateResult(
        ErrorCode.NONE,
        "",
        state.state_epoch,
        state.written_epoch,
        state.start,
        state.made_ms,
        state.number,
        state.finished,
        tuple(state.jobs),
    )
    update = ShareUpdate(state.snapshot_epoch, operation.leader_epoch, None, (), state.finished, state.number)
    return result, StateRecord(operation.key, update)


def _write(operation: WriteState, state: SharePartitionState, now_ms: int) -> tuple[StateResult, StateRecord | None]:
    if operation.state_epoch != state.state_epoch:
        reason = f"the group's progress has state epoch {state.state_epoch}, not {operation.state_epoch}"
        return StateResult(ErrorCode.FENCED_STATE_EPOCH, reason), None
    if operation.leader_epoch != state.leader_epoch:
        return _fenced(state), None
    if operation.number <= state.number:
        return StateResult(ErrorCode.NONE), None  # a repeated write, which newer ones may have followed
    update = ShareUpdate(
        state.snapshot_epoch,
        operation.leader_epoch,
        operation.start,
        operation.jobs,
        operation.finished,
        operation.number,
    )
    if state.updates < UPDATES_MAX:
        return StateResult(ErrorCode.NONE), StateRecord(operation.key, update)
    after = replace(state, jobs=StateBatches(state.jobs))
    _update(after, update)
    return StateResult(ErrorCode.NONE), StateRecord(operation.key, after.snapshot(now_ms))


def _fenced(state: SharePartitionState) -> StateResult:
    reason = f"the partition's leader of epoch {state.leader_epoch} has loaded the group's progress"
    return StateResult(ErrorCode.FENCED_LEADER_EPOCH, reason)


def _update(state: SharePartitionState, update: ShareUpdate) -> None:
    state.leader_epoch = update.leader_epoch
    if update.number != state.number:
        state.written_epoch = update.leader_epoch
    for jobs in update.jobs:
        state.jobs.put(jobs)
    if update.start is not None:
        state.start = update.start
        state.jobs.drop_below(update.start)
    state.finished, state.number = update.finished, update.number
    state.updates += 1
