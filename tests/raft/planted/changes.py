"""Bugs in the engine's changes of the voters: mistakes of other Raft implementations, or rules that are missing."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from pysyncobj.node import Node

from ottla.raft.consensus.codec import ResponsePreVote
from ottla.raft.consensus.engine import SafeSyncObj
from ottla.raft.consensus.replication import Progress, majority_index
from ottla.raft.consensus.voter_set import VoterHistory, VoterRecord, VoterSet
from tests.simulation.planted.base import put, together

from ..changing_voters import live_through_changes
from .base import Bug

_WHY_NO_CHANGE = SafeSyncObj._change_error
_CAMPAIGN = SafeSyncObj._campaign_when_due


def _allowed_though(reason: str) -> Callable[[], AbstractContextManager[Any]]:
    """Let a leader ignore one reason against a change."""

    def why(core: Any, wanted: VoterSet) -> str | None:
        found = _WHY_NO_CHANGE(core, wanted)
        return core.voters.transition_error(wanted) if found is not None and reason in found else found

    return put(SafeSyncObj, "_change_error", why)


def _count_committed(core: Any, node_id: int) -> None:
    """Let a record count only after it is committed, as in several implementations that then need further rules."""
    voters = core._history.at(max(core.commit_index, core._history._records[0].index)).voters if _runs(core) else None
    voters = core._history.newest.voters if voters is None else voters
    core._others = tuple(Node(other) for other in voters if other != node_id)
    core._votes_itself = node_id in voters


def _runs(core: Any) -> bool:
    return hasattr(core, "_SyncObj__raftCommitIndex")


def _commit_by(core: Any, matches: list[int]) -> None:
    index = majority_index([*matches, core._wal.synced_index])
    if index > core.commit_index and core._wal.term_at(index) == core.term:
        core._commit(index)


def _commit_with_learners(core: Any) -> None:
    """Count the acknowledgements of learners."""
    _commit_by(core, [each.match for each in core._progress.values()])


def _commit_alone(core: Any) -> None:
    """Keep the shortcut of a single voter until the record with the second one is committed."""
    is_pending = core.is_active and core.newest_voters.index > core.commit_index
    is_alone = is_pending and len(core._history.before_newest.voters) == 1
    _commit_by(core, [] if is_alone else [core._progress[node].match for node in core._others])


def _learners_keep_leader(core: Any, now: float) -> None:
    """Stay in office as long as enough nodes answer, whether they vote or not."""
    timeout = core._timing.election_max_s + core._timing.heartbeat_s
    if 2 * (1 + sum(now - each.responded_at <= timeout for each in core._progress.values())) <= len(core.voters):
        core._step_down(core.term, now)


def _learner_stands(core: Any, now: float) -> None:
    """Begin an election without asking whether this node has a vote."""
    votes, core._votes_itself = core._votes_itself, True
    try:
        _CAMPAIGN(core, now)
    finally:
        core._votes_itself = votes


def _contact_is_enough(core: Any, node_id: int, *, behind: Any = SafeSyncObj.behind) -> int | None:
    """Take a learner that has acknowledged something for one that has caught up."""
    return None if behind(core, node_id) is None else 0


def _not_silent_for_long(core: Any) -> set[int]:
    """Use the clocks by which a leader stays in office. They start at its election, without an answer."""
    since = core._clock.monotonic() - core._timing.election_max_s - core._timing.heartbeat_s
    return {core.selfNode.id, *(node.id for node, each in core._progress.items() if each.responded_at >= since)}


def _voters_only(core: Any, node: Any, message: Any, now: float, *, hear: Any = SafeSyncObj._on_append_entries) -> None:
    """Let a node accept entries only from voters that its own log names."""
    if node in core._others:
        hear(core, node, message, now)


def _no_vote(core: Any, node: Any, message: Any, now: float, *, hear: Any = SafeSyncObj._on_request_vote) -> None:
    """Let a learner refuse its vote, although the candidate may know that it is a voter by now."""
    if core._votes_itself:
        hear(core, node, message, now)


def _always_granted(core: Any, node: Any, message: Any, now: float) -> None:
    """Hold no candidate back, as in the Raft paper, which has no pre-votes."""
    core._barrier.send(node, ResponsePreVote(message.term, True))


def _founders_again(history: VoterHistory, snapshot: Any) -> None:
    """Let a snapshot forget its voters."""
    history._records = [history._founders]


def _second_copy() -> AbstractContextManager[Any]:
    """Note each record in a file of its own, too, and believe that file at a start. Nothing truncates it."""
    files: dict[int, VoterRecord] = {}
    begin, add = SafeSyncObj.__init__, SafeSyncObj._add_entry

    def begin_with_file(core: Any, node_id: int, history: VoterHistory, **more: Any) -> None:
        if node_id in files and files[node_id].index > history.newest.index:
            history._records.append(files[node_id])
        begin(core, node_id, history, **more)

    def add_and_note(core: Any, command: bytes, index: int, term: int) -> None:
        add(core, command, index, term)
        if core.newest_voters.index == index:
            files[core.selfNode.id] = core.newest_voters

    return together(put(SafeSyncObj, "__init__", begin_with_file), put(SafeSyncObj, "_add_entry", add_and_note))()


_bug = partial(Bug, live_through_changes)

CHANGES = {
    "change_before_own_entry": _bug(
        put(SafeSyncObj, "is_active", property(lambda core: core.is_leader)),
        "A leader changes the voters only after it has committed an entry of its own term",
    ),
    "change_before_last_commits": _bug(
        _allowed_though("the last change"), "The next record of the voters waits until the last one is committed"
    ),
    "two_voters_at_once": _bug(
        put(VoterSet, "transition_error", lambda old, new: None), "Two sets in a row differ by one voter"
    ),
    "counts_once_committed": _bug(
        put(SafeSyncObj, "_count_voters", _count_committed), "A set counts as soon as it is in a node's log"
    ),
    "truncated_record_counts": _bug(
        put(VoterHistory, "truncated", lambda history, index: False), "A truncated record brings the set before it back"
    ),
    "lone_leader_commits_alone": _bug(
        put(SafeSyncObj, "_advance_commit", _commit_alone),
        "A leader that was alone commits the record of a second voter only with that voter",
    ),
    "learners_commit": _bug(put(SafeSyncObj, "_advance_commit", _commit_with_learners), "A learner commits nothing"),
    "learners_keep_leader": _bug(
        put(SafeSyncObj, "_check_quorum", _learners_keep_leader), "A learner keeps no leader in office"
    ),
    "learner_stands": _bug(put(SafeSyncObj, "_campaign_when_due", _learner_stands), "A learner never stands"),
    "promoted_behind": _bug(
        put(SafeSyncObj, "behind", _contact_is_enough), "A learner gets its vote only when it has caught up"
    ),
    "learner_gives_no_vote": _bug(
        put(SafeSyncObj, "_on_request_vote", _no_vote), "A learner that is asked for its vote gives it"
    ),
    "unknown_leader_ignored": _bug(
        put(SafeSyncObj, "_on_append_entries", _voters_only), "A node obeys a leader that its own set does not name"
    ),
    "removed_voter_disrupts": _bug(
        together(
            put(SafeSyncObj, "_on_pre_vote", _always_granted),
            put(SafeSyncObj, "_leader_is_live", lambda core, now: False),
        ),
        "A removed voter deposes nobody",
    ),
    "outside_term_deposes": _bug(
        put(SafeSyncObj, "_observe_term", lambda core, node, term, now: core._step_down(term, now)),
        "A higher term of a node without a vote deposes nobody",
    ),
    "learners_term_ignored": _bug(
        put(SafeSyncObj, "_follow_learners_term", lambda core: None),
        "A leader moves into a term above that of a learner, so that the learner obeys",
    ),
    "leader_removes_itself": _bug(
        _allowed_though("a leader does not remove itself"), "No set lacks the leader that wrote it"
    ),
    "removed_voter_gets_the_record": _bug(
        put(Progress, "leaves", property(lambda progress: False, lambda progress, value: None)),
        "A voter never has the uncommitted record that removes it",
    ),
    "snapshot_without_voters": _bug(put(VoterHistory, "replaced", _founders_again), "A snapshot brings its voters"),
    "snapshot_with_newest_voters": _bug(
        put(SafeSyncObj, "voters_at", lambda core, index: core.newest_voters),
        "A snapshot has the voters of its last entry, not the newest ones",
    ),
    "voters_stored_twice": _bug(_second_copy, "Only the log and its snapshot say which nodes vote"),
    "too_few_answer_afterwards": _bug(
        _allowed_though("OTTLA-QUORUM-UNSAFE"), "A change after which too few voters answer is refused"
    ),
    "new_leader_hears_all": _bug(
        put(SafeSyncObj, "responsive_nodes", _not_silent_for_long),
        "A voter counts as answering only after it has answered",
    ),
    "silent_learner_promoted": _bug(
        _allowed_though("does not answer"), "A node that the leader does not reach gets no vote"
    ),
}
