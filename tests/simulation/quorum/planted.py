"""Bugs to plant in the quorum: mistakes of real systems, or missing overrides (docs/internals/raft.md).

python -m tests.simulation.quorum.run --seeds 0:200 --plant stale_acks --first
"""

import contextlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple
from unittest import mock

import msgspec
from pysyncobj.config import FAIL_REASON

from ottla.raft.consensus import engine, proposals, transport
from ottla.raft.consensus.barrier import BarrierTransport
from ottla.raft.consensus.compaction import Compaction
from ottla.raft.consensus.engine import SafeSyncObj
from ottla.raft.consensus.pysyncobj_core import Applied, PySyncObjCore, _notify
from ottla.raft.consensus.replication import AcceptEntries, decide_append, majority_index
from ottla.raft.consensus.snapshot import SnapshotStore
from ottla.raft.consensus.transport import SEQUENCE
from ottla.raft.consensus.voting import Elections
from ottla.raft.consensus.wal import WriteAheadLog
from ottla.raft.consensus.wal_format import FILE_HEADER, HardState, Truncate, decode_file
from ottla.raft.consensus.wal_segments import Segments
from ottla.raft.membership.bootstrap import BootstrapResult
from ottla.raft.membership.identity import founders_of
from ottla.raft.membership.quorum import MetadataQuorum
from ottla.raft.peers import handshake
from ottla.raft.peers.identity import Generation


def _truncate_matching(log: Any, prev_index: int, prev_term: int, entries: Any) -> Any:
    """D1: remove all entries after the message's predecessor, even matching ones."""
    decision = decide_append(log, prev_index, prev_term, entries)
    if isinstance(decision, AcceptEntries) and entries and log.base_index < prev_index < log.last_index:
        return AcceptEntries(prev_index + 1, entries, decision.matched)
    return decision


def _answer_at_once(barrier: BarrierTransport, position: int, synced: int, node: Any, message: Any) -> bool:
    """D2: do not wait for the disk before a promise."""
    barrier.deliver(node, message)
    return True


def _vote_not_written(wal: WriteAheadLog, term: int, voted_for: int | None) -> None:
    """Remember the vote only until the process ends."""
    wal._write(HardState(term, None))
    wal._hard_state = HardState(term, voted_for)


def _hard_state_in_memory(wal: WriteAheadLog, term: int, voted_for: int | None) -> None:
    """Write neither term nor vote into the log."""
    wal._hard_state = HardState(term, voted_for)


def _any_term(core: Any, node: Any, message: Any, now: float, *, hear: Any = SafeSyncObj._on_next_index) -> None:
    """D4: count an acknowledgement for any term of the leader."""
    hear(core, node, msgspec.structs.replace(message, term=max(message.term, core.term)), now)


def _vote_per_message(core: Any, node: Any, message: Any) -> None:
    """D5: count a vote twice if it comes twice."""
    if message.term == core.term and core._is_candidate:
        core._votes |= {object()}


def _commit_by_count(core: Any) -> None:
    """Commit an entry of an older term as soon as a majority has it (figure 8)."""
    matches = [progress.match for progress in core._progress.values()]
    index = majority_index([*matches, core._wal.synced_index])
    if index > core.commit_index:
        core._commit(index)


def _minority(matches: Any) -> int:
    """Commit with one voter too few."""
    ranked = sorted(matches, reverse=True)
    return int(ranked[len(ranked) // 2 - 1])


def _offer_commits(
    core: Any, node: Any, message: Any, now: float, *, hear: Any = Compaction._on_install_snapshot
) -> None:
    """D3b: let an offer commit the local log, which was not compared."""
    hear(core, node, message, now)
    if message.term == core.term:
        core._commit(max(core.commit_index, min(message.index, core._wal.last_index)))


def _install_keeps_log(core: Any, snapshot: Any) -> None:
    """Keep the log when a snapshot is installed."""
    core._jump_to(snapshot.index)
    core.snapshot_offer = None
    core.snapshot_taken(snapshot)


async def _barrier_without_commit(quorum: MetadataQuorum, timeout_s: float | None = None) -> int:
    """Answer from the present state if the node believes to lead."""
    return quorum.commit_index


def _sync_error_ignored(wal: WriteAheadLog, *, sync: Any = WriteAheadLog.sync_file) -> None:
    """Treat a failed sync as a good one."""
    with contextlib.suppress(OSError):
        sync(wal)


def _torn_tail_kept(files: Segments, segment: Any, remember: Any) -> None:
    """Keep a damaged end of the last file, and write the next record behind it."""
    data = segment.file.read(0, segment.file.size())
    oldest, bare = segment is files._segments[0], segment.number == 1
    segment.begins = 0 if oldest else files._segments[files._segments.index(segment) - 1].end
    for record, end, _ in decode_file(data):
        segment.note(record)
        remember(record, segment.begins + end, oldest)
        bare = True
    if len(data) < FILE_HEADER.size or not bare:
        segment.file.truncate(len(data))


def _truncate_in_memory(wal: WriteAheadLog, entry_from: int) -> None:
    """Truncate the log only in memory."""
    if entry_from < wal.last_index:
        wal._remember(Truncate(entry_from + 1), wal.position)


def _frame_out_of_turn(data: bytes, expected: int) -> Any:
    """Ignore the number of a frame."""
    return transport.decode(memoryview(data)[SEQUENCE.size :])


def _count_after_telling(core: Any) -> None:
    """D8: count an entry as applied after its proposer was informed, so that an error there repeats it."""
    while core.applied_index < core.commit_index:
        command, index, term = core._wal.entry(core.applied_index + 1)
        outcome = core._SyncObj__doApplyCommand(command, index, term)
        waiting = core._SyncObj__commandsWaitingCommit.pop(index, ())
        try:
            for proposed_term, done in waiting:
                if done is not None:
                    done(outcome if proposed_term == term else Applied(index, None, FAIL_REASON.DISCARDED))
        except RuntimeError:
            return
        core._SyncObj__raftLastApplied += 1


def _anybody_is_served(core: Any) -> None:
    """Give every proposer that waits for an index the result there, even that of another command."""
    while core.applied_index < core.commit_index:
        command, index, term = core._wal.entry(core.applied_index + 1)
        outcome = core._SyncObj__doApplyCommand(command, index, term)
        core._SyncObj__raftLastApplied += 1
        for _, done in core._SyncObj__commandsWaitingCommit.pop(index, ()):
            _notify(done, outcome)


def _lost_is_failed(applied: Applied, *, reported: Any = proposals.proposal_of) -> Any:
    """Report a command FAILED if a snapshot has replaced it."""
    if applied.error == FAIL_REASON.LEADER_CHANGED:
        return proposals.failed("LEADER_CHANGED")
    return reported(applied)


async def _gave_up_is_failed(
    quorum: Any, command: bytes, timeout_s: float | None = None, *, ask: Any = MetadataQuorum.propose
) -> Any:
    """Report a command FAILED if no answer came in time."""
    response = await ask(quorum, command, timeout_s)
    return proposals.failed("TIMEOUT") if response.reason == "TIMEOUT" else response


def _snapshot_unsynced(store: SnapshotStore, path: Any, data: bytes) -> None:
    """Replace the log by a snapshot that is not on the disk yet."""
    store._storage.remove(path)
    file = store._storage.open(path, create=True)
    file.append(data)
    file.close()


def _names_not_synced(store: SnapshotStore, *, recover: Any = SnapshotStore.recover) -> Any:
    """Start from a snapshot whose name may not be on the disk."""
    with mock.patch.object(store._storage, "sync_directory", return_value=None):
        return recover(store)


def _snapshot_early(core: Any) -> Any:
    """Name a snapshot after the last entry, even if that is not applied."""
    due = _SNAPSHOT_DUE(core)
    return None if due is None else core._wal.last


_SNAPSHOT_DUE = Compaction.snapshot_due.fget  # type: ignore[attr-defined]


@contextmanager
def _patched(target: Any, name: str, replacement: Any) -> Iterator[None]:
    with mock.patch.object(target, name, replacement):
        yield


class Bug(NamedTuple):
    """``caught_by`` is the first seed (of 60 s) that finds it, as the last seed search recorded, or None if none has
    yet.

    Bugs with ``changing`` do harm only if voters change. Their seeds are of 30 s.
    """

    plant: Callable[[], Any]
    caught_by: int | None
    changing: bool = False


BUGS: dict[str, Bug] = {
    "truncate_matching": Bug(lambda: _patched(engine, "decide_append", _truncate_matching), 0),
    "count_unsynced": Bug(lambda: _patched(WriteAheadLog, "synced_index", property(lambda wal: wal.last_index)), 0),
    "answer_before_sync": Bug(lambda: _patched(BarrierTransport, "send_after", _answer_at_once), 0),
    "vote_forgotten": Bug(lambda: _patched(WriteAheadLog, "setCurrentTerm", _vote_not_written), 0),
    "hard_state_forgotten": Bug(lambda: _patched(WriteAheadLog, "setCurrentTerm", _hard_state_in_memory), 0),
    "votes_for_all": Bug(lambda: _patched(SafeSyncObj, "_voted_for", property(lambda core: None)), 13),
    "votes_for_the_stale": Bug(lambda: _patched(Elections, "_is_up_to_date", lambda core, index, term: True), 1),
    "vote_per_message": Bug(lambda: _patched(Elections, "_on_response_vote", _vote_per_message), 4),
    "stale_acks": Bug(lambda: _patched(SafeSyncObj, "_on_next_index", _any_term), 24),
    "commit_by_count": Bug(lambda: _patched(SafeSyncObj, "_advance_commit", _commit_by_count), None),
    "commit_by_minority": Bug(lambda: _patched(engine, "majority_index", _minority), 0),
    "offer_commits": Bug(lambda: _patched(SafeSyncObj, "_on_install_snapshot", _offer_commits), 30),
    "install_keeps_log": Bug(lambda: _patched(SafeSyncObj, "install", _install_keeps_log), 0),
    "snapshot_unsynced": Bug(lambda: _patched(SnapshotStore, "_write", _snapshot_unsynced), 1),
    "snapshot_early": Bug(lambda: _patched(SafeSyncObj, "snapshot_due", property(_snapshot_early)), None),
    "sync_skipped": Bug(lambda: _patched(Segments, "sync", lambda files: None), 0),
    "sync_error_ignored": Bug(lambda: _patched(WriteAheadLog, "sync_file", _sync_error_ignored), None),
    "torn_tail_kept": Bug(lambda: _patched(Segments, "_recover_one", _torn_tail_kept), None),
    "cache_trusted": Bug(lambda: _patched(Segments, "renew", lambda files: None), None),
    "snapshot_name_unsynced": Bug(lambda: _patched(SnapshotStore, "recover", _names_not_synced), None),
    "truncate_in_memory": Bug(lambda: _patched(WriteAheadLog, "deleteEntriesFrom", _truncate_in_memory), 0),
    "frame_out_of_turn": Bug(lambda: _patched(transport, "_decode_frame", _frame_out_of_turn), 0),
    "count_after_telling": Bug(lambda: _patched(PySyncObjCore, "_apply_committed", _count_after_telling), 6),
    "anybody_is_told": Bug(lambda: _patched(PySyncObjCore, "_apply_committed", _anybody_is_served), 0),
    "lost_is_failed": Bug(lambda: mock.patch("ottla.raft.consensus.proposals.proposal_of", _lost_is_failed), None),
    "gave_up_is_failed": Bug(lambda: _patched(MetadataQuorum, "propose", _gave_up_is_failed), 2),
    "moved_voters_not_found": Bug(lambda: _patched(MetadataQuorum, "found", lambda quorum, voters: None), 4, True),
    "founders_for_ever": Bug(
        lambda: _patched(BootstrapResult, "founders", property(lambda formed: founders_of(formed.voters))), 0, True
    ),
    "generation_not_checked": Bug(
        lambda: _patched(Generation, "name_of", lambda generation, cluster_id: cluster_id), 0, True
    ),
    "old_disk_unnoticed": Bug(
        lambda: _patched(SafeSyncObj, "has_forgotten", lambda core, acknowledged: False), 10, True
    ),
    "any_disk_votes": Bug(lambda: _patched(handshake, "_check_directory", lambda *_, **__: None), 41, True),
    "barrier_without_commit": Bug(lambda: _patched(MetadataQuorum, "read_barrier", _barrier_without_commit), 1),
}
