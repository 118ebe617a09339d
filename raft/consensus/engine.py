"""One Raft node of the metadata quorum: log replication and the event dispatch (Raft paper, section 5.3).

Its counterpart in Kafka is KafkaRaftClient, but here the leader pushes entries, as in the paper. ``SafeSyncObj`` is the
last of a chain of classes on top of PySyncObj: pysyncobj_core.py, voting.py, compaction.py, voter_changes.py and
read_index.py. The inputs are ``receive``, ``connected``, ``propose`` and ``doTick``; the outputs are the write-ahead
log and the transport. Callbacks must not call the inputs. docs/internals/raft.md lists the defects of PySyncObj
(D1, D2, ...) that the comments cite.

Roles::

    follower  -> candidate   after an election timeout and a successful pre-vote, or on TimeoutNow
    candidate -> leader      with the votes of a majority; it first appends a no-op entry of its term
    any role  -> follower    on a higher term; a leader also steps down if no majority responds (check quorum)

The leader tracks each follower in a ``Progress``. While the logs may differ, it sends one probe at a time. Once they
match, it pipelines up to WINDOW_BYTES. A follower whose next entry has been compacted is offered a snapshot.

Invariants:

- A follower acknowledges entries only when they are durable, and the leader counts only its own synced entries.
- The leader commits by majority only an entry of its own term; earlier entries are committed with it.
- A follower commits only entries that it has just matched against the leader's log.
- Responses from earlier terms are ignored.
- Truncating a committed entry, or a second leader in this node's term, raises RaftInvariantBroken.
"""

from typing import Any

import structlog
from pysyncobj.node import Node

from ottla.common.failpoints import failpoint

from .codec import (
    AppendEntries,
    ConfirmTerm,
    InstallSnapshot,
    NextIndex,
    PreVote,
    RaftMessage,
    RequestVote,
    ResponsePreVote,
    ResponseVote,
    TermConfirmed,
    TimeoutNow,
)
from .pysyncobj_core import NO_OP_COMMAND, RaftInvariantBroken, Role
from .read_index import ReadIndexRounds
from .replication import Entry, Progress, RejectEntries, decide_append, majority_index
from .wal import WalFull

log = structlog.get_logger(__name__)

BATCH_BYTES = 16 << 10
"""Limit of one AppendEntries, unless a single entry is larger. Heartbeats wait behind it, also on a slow link."""
WINDOW_BYTES = 2 << 20  # limit of bytes sent to one follower but not acknowledged
QUIET_HEARTBEATS = 1.5
"""For this many heartbeats after a response, a message without new information gets no response.

So every second heartbeat of an idle leader gets a response, or each one if they come late. This saves the leader a
sixth of its work.
"""


class SafeSyncObj(ReadIndexRounds):
    """The complete Raft engine of a voter or learner. Its parameters are those of PySyncObjCore and Compaction.

    An exception while it processes an input is fatal to the node.
    """

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        self._next_heartbeat = 0.0
        self._last_response: tuple[Node, int, int] | None = None  # leader, term and match of the last response sent
        self._last_response_at = 0.0
        super().__init__(*arguments, **keywords)

    def transfer_leadership(self) -> bool:
        """Ask a follower with the whole log to take over (Raft thesis, 3.10). Returns False if there is none."""
        ready = [
            (progress.match, node.id, node)
            for node, progress in self._progress.items()
            if node in self._others and node in self._connected_nodes and progress.match == self._wal.last_index
        ]
        if not self.is_leader or not ready:
            return False
        self._barrier.send(max(ready)[2], TimeoutNow(self.term))
        return True

    def next_deadline(self) -> float:
        """Return the monotonic time in seconds at which a tick is due even if nothing happens before."""
        if self.commit_index > self.applied_index or self._pending():
            return self._clock.monotonic()
        return self._next_heartbeat if self.is_leader else self._deadline

    @property
    def is_due(self) -> bool:
        """Whether a tick has work to do. Merely receiving a heartbeat or its response creates none."""
        is_deposed = self._round is not None and not self.is_leader  # its readers must ask the new leader
        return self._needs_tick or is_deposed or self.next_deadline() <= self._clock.monotonic()

    def _turn(self, now: float) -> None:
        try:
            self._campaign_when_due(now)
            self._become_leader_when_elected(now)
        except WalFull as full:
            log.warning(f"no election: {full}")
        if self.is_leader:
            self._advance_commit()
            self._check_quorum(now)
            self._follow_learners_term()
        self._apply_committed()
        self._append_proposals()
        self._advance_reads(heartbeat=now >= self._next_heartbeat)
        if self.is_leader:
            if not self._progress:
                self._next_heartbeat = now + self._timing.heartbeat_s
            self._replicate_all(now)

    @failpoint("raft.take_office")
    def _become_leader(self, now: float) -> None:
        # Write the no-op first: if the disk has no space for it, this node does not lead.
        last = self._wal.last_index
        self._wal.add(NO_OP_COMMAND, last + 1, self.term)
        self._set_no_op(last + 1)
        self._leader = self.selfNode
        self._begin_progress(last + 1, now)
        self._next_heartbeat = now
        self._set_role(Role.LEADER)

    def _dispatch(self, node: Node, message: RaftMessage, now: float) -> None:
        match message:
            case AppendEntries():
                self._on_append_entries(node, message, now)
            case InstallSnapshot():
                self._on_install_snapshot(node, message, now)
            case NextIndex():
                self._on_next_index(node, message, now)
            case RequestVote():
                self._on_request_vote(node, message, now)
            case ResponseVote():
                self._on_response_vote(node, message)
            case PreVote():
                self._on_pre_vote(node, message, now)
            case ResponsePreVote():
                self._on_response_pre_vote(node, message, now)
            case TimeoutNow():
                self._on_timeout_now(node, message, now)
            case ConfirmTerm():
                self._on_confirm_term(node, message)
            case TermConfirmed():
                self._on_term_confirmed(node, message)

    def _on_append_entries(self, node: Node, message: AppendEntries, now: float) -> None:
        if message.term < self.term:
            # Because of pre-votes no other message shows a leader that it was replaced. An empty response with the
            # higher term does.
            self._send_keepalive(node)
            return
        self._follow(node, message.term, now)
        decision = decide_append(self._wal, message.prev_index, message.prev_term, message.entries)
        if isinstance(decision, RejectEntries):
            self._last_response = None
            self._barrier.send(node, NextIndex(self.term, decision.next_index, success=False, reset=True))
            return
        if decision.truncate_from is not None:
            self._truncate(decision.truncate_from)
        for entry in decision.append:
            self._add_entry(*entry)
        # D1, D3b: only entries that were just compared with the leader's log may be committed, not later ones in this
        # log.
        self._commit(max(self.commit_index, min(message.commit_index, decision.matched)))
        if message.entries or not self._has_just_responded(node, decision.matched, now):
            self._accept_up_to(node, decision.matched, now)

    def _has_just_responded(self, leader: Node, matched: int, now: float) -> bool:
        """Return whether this node has recently acknowledged the index ``matched``, and so need not respond again.

        To the leader, a skipped response looks like a lost message, which is harmless as long as its check-quorum
        timeout does not expire.
        """
        known = self._last_response == (leader, self.term, matched)
        return known and now - self._last_response_at < QUIET_HEARTBEATS * self._timing.heartbeat_s

    def _follow(self, leader: Node, term: int, now: float) -> None:
        if self.is_leader and term == self.term:
            raise RaftInvariantBroken(f"two leaders in term {term}: this node and node {leader.id}")
        if term > self.term:
            self._set_term(term, None)
        self._leader = leader
        self._pre_votes = None
        self._set_role(Role.FOLLOWER)
        self._leader_heard_at, self._campaigns = now, 0
        if not self._transfer:
            self._rearm(now)

    def _truncate(self, from_index: int) -> None:
        if from_index <= self.commit_index:
            raise RaftInvariantBroken(f"asked to truncate from {from_index}, committed up to {self.commit_index}")
        self._drop_entries(from_index)

    def _accept_up_to(self, node: Node, matched: int, now: float) -> None:
        # D4: the response has its term. D2: it is sent once its content is durable. Until then only a keepalive is
        # sent, so that a slow disk causes no election.
        position = max(self._wal.end_of(matched), self._wal.hard_state_end)
        response = NextIndex(self.term, matched + 1, success=True, reset=False)
        if self._barrier.send_after(position, self._wal.synced_position, node, response):
            self._last_response, self._last_response_at = (node, self.term, matched), now
        else:
            self._last_response = None
            self._send_keepalive(node)

    def _on_next_index(self, node: Node, message: NextIndex, now: float) -> None:
        if message.term > self.term:
            self._observe_term(node, message.term, now)
            self._needs_tick = True
        progress = self._progress.get(node)
        if message.term != self.term or not self.is_leader or progress is None:
            return  # D4: a response to an earlier leadership means nothing for this one
        progress.responded_at = now
        # Not for a response to a mere heartbeat: only other responses can commit something or allow more to be sent.
        self._needs_tick |= message.reset or progress.probing or message.next_index - 1 > progress.match
        if message.success and message.next_index <= self._wal.last_index + 1:
            progress.accepted(message.next_index - 1, now)
        elif message.reset:
            progress.rejected(message.next_index, now)

    def _advance_commit(self) -> None:
        # D2: this node's own entries count once they are synced here. Figure 8 of the Raft paper: only an entry of this
        # term commits.
        matches = [self._progress[node].match for node in self._others]
        index = majority_index([*matches, self._wal.synced_index])
        if index > self.commit_index and self._wal.term_at(index) == self.term:
            self._commit(index)

    def _check_quorum(self, now: float) -> None:
        # D12: a leader steps down if no majority has responded for an election timeout. One heartbeat is added, because
        # not every heartbeat gets a response.
        timeout = self._timing.election_max_s + self._timing.heartbeat_s
        if not self._is_majority([n for n, each in self._progress.items() if now - each.responded_at <= timeout]):
            self._step_down(self.term, now)

    def _replicate_all(self, now: float) -> None:
        # D13, D16, D17: each follower has a bounded window, a single probe at a time while the logs may differ, and no
        # entries in pieces. Followers that need a snapshot fetch it.
        heartbeat = now >= self._next_heartbeat
        if heartbeat:
            self._next_heartbeat = now + self._timing.heartbeat_s
        for node, progress in self._progress.items():
            if node in self._connected_nodes:
                self._replicate(node, progress, now, heartbeat)

    def _replicate(self, node: Node, progress: Progress, now: float, heartbeat: bool) -> None:
        if progress.waiting and now - progress.moved_at > 4 * self._timing.heartbeat_s:
            if progress.last_sent < self._wal.base_index:
                progress.restart(self._wal.last_index, now)
            else:
                # The entries may still be on a slow link. An empty message behind them is rejected if they were lost.
                progress.moved_at = now
                self._send_entries(node, progress.last_sent, ())
        if progress.next <= self._wal.base_index:
            if heartbeat:  # D16: never more often
                self._offer_snapshot(node)
            return
        sent = False
        while self._may_send(progress):
            entries = self._wal.batch(progress.next, BATCH_BYTES)
            through = progress.next - 1 + len(entries)
            self._send_entries(node, progress.next - 1, tuple(entries))
            progress.sent(through, self.commit_index, now)
            sent = True
        commit = min(self.commit_index, progress.match)
        if not sent and (heartbeat or commit > progress.commit_sent):
            # Start from the last entry known to match, not from the last one sent, because this message may overtake
            # bulk data. If that entry is deleted, use entry 1, which every log accepts: the message is then only a
            # keepalive.
            known = progress.match if progress.match >= self._wal.base_index else 1
            self._send_entries(node, max(known, 1), ())
            progress.commit_sent = max(commit, progress.commit_sent)

    def _may_send(self, progress: Progress) -> bool:
        if progress.leaves:
            return False
        if progress.probing:
            return not progress.probe_sent
        if progress.next > self._wal.last_index:
            return False
        in_flight = self._wal.end_of(progress.next - 1) - self._wal.end_of(max(progress.window_start, 1))
        return in_flight < WINDOW_BYTES

    def _send_entries(self, node: Node, prev_index: int, entries: tuple[Entry, ...]) -> None:
        # This needs no barrier: the leader's term was durable before it led, and its own unsynced entries are not
        # counted.
        prev_term = self._wal.term_at(prev_index)
        self._barrier.send(node, AppendEntries(self.term, self.commit_index, prev_index, prev_term, entries))

    def _peer_connected(self, node: Node, now: float) -> None:
        self._last_response = None  # messages in transit to this node are lost
        if self.is_leader and node in self._progress:
            self._progress[node].restart(self._wal.last_index, now)
