"""The share coordinator: stores the state of share partitions in `__share_group_state` (KIP-932).

A share partition is one partition as one share group consumes it. Its leader delivers the records and keeps their
states in memory (``broker.share``); this coordinator, often on another broker, makes them durable. It runs on
``coordinator.runtime``. shard.py makes the decisions, and persister.py is the client.

| operation        | sent by            | effect                                                                  |
|------------------|--------------------|-------------------------------------------------------------------------|
| InitializeState  | group coordinator  | creates the state, or replaces one of a lower state epoch               |
| ReadState        | partition's leader | returns the state, and records the leader epoch; an older one is fenced |
| WriteState       | partition's leader | stores changes, if state epoch and leader epoch are the recorded ones   |
| ReadStateSummary | group coordinator  | returns the start offset and the number of finished records             |
| DeleteState      | group coordinator  | deletes the state, unless it has a higher state epoch                   |

The log holds snapshots and updates. It is not compacted, since updates are deltas. Instead ``sweep_steps`` renews old
snapshots of states that have changed, and deletes the log below the oldest snapshot that is still needed. A busy
log is swept each second, so that a load replays little more than the live state.

Invariants:

* A state belongs to the leader that read it last, so a deposed leader can neither deliver nor acknowledge.
* Writes are numbered, and a repeated one changes nothing. So all operations can be retried.
* A successful result is sent only when the records on which it is based are committed.
* Records are deleted only when the snapshots and tombstones that replace them are committed. Otherwise a new
  coordinator could lack the replacements, but still adopt the raised log start offset.
"""

from collections.abc import Callable, Coroutine, Iterable, Iterator
from functools import partial
from typing import Any

from ottla.common.clock import Clock
from ottla.log.model import Offset, TopicId
from ottla.protocol.error_codes import ErrorCode

from ...errors import ApiError
from ...peers.coordinator_messages import ReadStateSummary, SharePartitionKey, StateOperation, StateResult
from ...replication.replica import Replica
from ...replication.replica_manager import ReplicaManager
from ..runtime import BackupHold, CoordinatorContext, CoordinatorRuntime, read_records
from ..state_machine import CoordinatorResult, EncodedRecord
from .shard import RecordAtOffset, ShareCoordinatorShard, StateRecord, decode_record, encode_record

STATE_TOPIC = "__share_group_state"
SHARE_TOPIC_CONFIGS = {
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "compression.type": "uncompressed",
    "segment.bytes": str(16 << 20),
    "max.message.bytes": str(16 << 20),  # a batch has the writes of a request, each for thousands of jobs
    "unclean.leader.election.enable": "false",
}
"""Most records are deltas, so compaction would lose some. The share coordinator deletes obsolete records itself."""
SNAPSHOTS_AT_ONCE = 10
"""States that one step of a sweep examines. Each may have thousands of jobs."""
_NO_KEY = SharePartitionKey("", TopicId(""), 0)


class ShareCoordinatorContext(
    CoordinatorContext[ShareCoordinatorShard, StateRecord, tuple[StateOperation, ...], tuple[StateResult, ...]]
):
    """The share states in one partition of `__share_group_state`, in one leader epoch. Valid after ``loaded``."""

    what = "the progress of the share group"

    def __init__(
        self, replica: Replica, state: ShareCoordinatorShard, clock: Clock, commit_timeout_s: float, hold: BackupHold
    ) -> None:
        super().__init__(replica, state, clock, commit_timeout_s)
        self._hold = hold
        # As of the last sweep: the records below the first offset are obsolete once the second one is committed.
        self._obsolete_below = self._replaced_below = Offset(0)
        self._history_max = state.history_max()

    @staticmethod
    def encode(record: StateRecord) -> EncodedRecord:
        return encode_record(record)

    @staticmethod
    def decode(data: bytes) -> tuple[list[tuple[RecordAtOffset, int]], Offset]:
        """Return the records in these batches with their timestamps, and the end offset. Unknown types are skipped."""
        found, end = read_records(data, decode_record, "queues.bad_record")
        return [((record, offset), time_ms) for record, offset, time_ms in found], end

    def refusal(self, request: tuple[StateOperation, ...], error: ErrorCode, message: str) -> tuple[StateResult, ...]:
        return (StateResult(error, message),) * len(request)

    def _append(self, records: list[StateRecord]) -> None:
        super()._append(records)
        first = self.end - len(records)
        for number, record in enumerate(records):
            self.state.note_offset(record, Offset(first + number))

    async def is_committed(self) -> bool:
        """Wait until all decisions so far are committed. Returns False if this context cannot confirm that."""
        probe = (ReadStateSummary(_NO_KEY),)  # its result waits for them, as each one does
        (result,) = await self.handle(probe, lambda waiter: self.state.decide(probe, waiter, self._clock.now_ms()))
        return result.error is ErrorCode.GROUP_ID_NOT_FOUND

    def _is_held(self) -> bool:
        """Return whether a backup forbids trimming the log now. That can change between two steps of a sweep."""
        return self._hold.keeps

    def needs_sweep(self) -> bool:
        return self.end - self.replica.log.log_start_offset > 2 * self._history_max

    def sweep_steps(self) -> Iterator[None]:
        """Trim obsolete records from the log, and rewrite old snapshots, yielding between batches. Raises ApiError."""
        if self._is_held():
            return
        is_committed = self.replica.high_watermark >= self._replaced_below
        if is_committed and self._obsolete_below > self.replica.log.log_start_offset:
            self.replica.delete_below(self._obsolete_below)
            self.replica.on_deletion(self.replica)  # or a load after a crash would replay the deleted records
        keys, self._history_max = list(self.state.states), self.state.history_max()
        below = self.end - self._history_max
        for first in range(0, len(keys), SNAPSHOTS_AT_ONCE):
            examined = keys[first : first + SNAPSHOTS_AT_ONCE]
            for record in self.state.old_snapshots(self._clock.now_ms(), self.end, examined, below):
                self.apply_result(CoordinatorResult([record]))  # separately, so that no batch is too large
            yield
            if self._is_held():
                return
        needed = self.state.needed_from
        self._obsolete_below, self._replaced_below = self.end if needed is None else needed, self.end


class ShareCoordinator(CoordinatorRuntime[ShareCoordinatorContext]):
    """The share coordinator of this broker. ``create_topic`` is explained at ``CoordinatorRuntime``."""

    topic_name = STATE_TOPIC

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        create_topic: Callable[[], Coroutine[Any, Any, None]],
        commit_timeout_s: float,
        sweep_s: float,
        hold: BackupHold,
    ) -> None:
        super().__init__(manager, create_topic, sweep_s)
        self._hold = hold
        self._commit_timeout_s = commit_timeout_s

    def _create_context(self, replica: Replica) -> ShareCoordinatorContext:
        return ShareCoordinatorContext(replica, ShareCoordinatorShard(), self.clock, self._commit_timeout_s, self._hold)

    async def handle(self, number: int, operations: tuple[StateOperation, ...]) -> tuple[StateResult, ...]:
        """Execute operations on states in one partition of the topic. Errors are part of the results."""
        try:
            context = self.context_at(number)
        except ApiError as declined:
            return (StateResult(declined.error, str(declined)),) * len(operations)
        decide = partial(context.state.decide, operations)
        return await context.handle(operations, lambda waiter: decide(waiter, self.clock.now_ms()))

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        kept = sum(len(shard.state.states) for shard in self._shards.values() if shard.loaded)
        yield "ottla_queue_states", "Partitions of share groups whose progress this broker stores", kept
