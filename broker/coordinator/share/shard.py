"""The share state of share groups in one partition of `__share_group_state`: decides on operations. No I/O.

A state belongs to the leader that loaded it last. Writes of any other leader are refused, so a leader that was deposed
and does not know it can deliver and acknowledge nothing.
"""

from dataclasses import dataclass, field
from typing import Any

from ottla.log.model import LeaderEpoch, Offset
from ottla.protocol.error_codes import ErrorCode

from ...peers.share_messages import (
    DeleteState,
    InitializeState,
    ReadState,
    ReadStateSummary,
    SharePartitionKey,
    StateOperation,
    StateResult,
    WriteState,
)
from .. import state_machine
from ..state_machine import Timers
from .records import ShareSnapshot, ShareUpdate, StateBatches, StateRecord

UPDATES_MAX = 500
"""After this many updates a snapshot is written."""
SNAPSHOT_MS = 300_000
"""A state with updates gets a snapshot at least this often, so that the log below can be deleted."""
NO_LEADER = LeaderEpoch(-1)

RecordAtOffset = tuple[StateRecord, Offset]
"""A record with its offset."""
ShareResult = state_machine.CoordinatorResult[StateRecord, tuple[StateResult, ...]]


@dataclass(slots=True)
class SharePartitionState:
    """The share state of one share group in one partition. See ``records.ShareSnapshot``."""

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
        """Return the whole state as a record."""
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
    """The states of one partition. Only replayed records change them."""

    def __init__(self) -> None:
        self.timers: Timers[Any] = Timers()  # the share coordinator has no timeouts
        self.states: dict[SharePartitionKey, SharePartitionState] = {}
        self._newest_ms = 0  # the latest creation time of a state

    # --- records -----------------------------------------------------------------------------------------------------

    def replay(self, record: StateRecord | RecordAtOffset, written_ms: int) -> None:
        """Apply a record that is in the log, with its offset if it was read from there."""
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
        """Note the offset of a record that was replayed just now."""
        if isinstance(record.value, ShareSnapshot) and record.key in self.states:
            self.states[record.key].snapshot_at = offset

    def loaded(self, now_s: float, now_ms: int) -> None: ...

    def expire(self, key: Any, now_s: float, now_ms: int) -> ShareResult:
        return state_machine.CoordinatorResult()

    @property
    def needed_from(self) -> Offset | None:
        """The offset of the oldest snapshot that is needed; None if there is no state."""
        return min((state.snapshot_at for state in self.states.values()), default=None)

    def old_snapshots(self, now_ms: int) -> list[StateRecord]:
        """Return new snapshots of the states whose last one is old, and that have changed since."""
        return [
            StateRecord(key, state.snapshot(now_ms))
            for key, state in self.states.items()
            if state.updates and now_ms - state.written_ms >= SNAPSHOT_MS
        ]

    # --- decisions ---------------------------------------------------------------------------------------------------

    def decide(
        self, operations: tuple[StateOperation, ...], waiter: state_machine.ResponseHandle, now_ms: int
    ) -> ShareResult:
        """Decide on all operations of a request. An operation does not see the ones before it.

        So a request has at most one operation for each state.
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
    """Fence all other leaders. This is written even if the epoch is the current one.

    Only a coordinator that is not deposed can commit it, so the response is the newest state.
    """
    if operation.leader_epoch < state.leader_epoch:
        return _fenced(state), None
    result = state.summary()
    result = StateResult(
        ErrorCode.NONE,
        "",
        result.state_epoch,
        result.written_epoch,
        result.start,
        result.made_ms,
        result.number,
        result.finished,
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
    after = SharePartitionState(
        state.snapshot_epoch,
        state.state_epoch,
        state.leader_epoch,
        state.start,
        state.made_ms,
        state.written_ms,
        state.written_epoch,
        state.finished,
        state.number,
        StateBatches(state.jobs),
    )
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
