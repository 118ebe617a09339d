"""Changes of the voters, one at a time (Raft thesis, 4.1 and 4.2), and learners, which get the log without a vote.

This extends compaction.py. It does no I/O.

A change is a record with the whole new voter set. A leader appends one only after an entry of its own term and the
previous voter record are committed, and never removes itself. A node that is being removed gets only heartbeats until
the change commits. So its log never has the record of its removal, which could keep it from voting for another node.
"""

from collections.abc import Callable, Mapping
from typing import Any

from pysyncobj.node import Node

from ..peers.identity import Acknowledged
from .compaction import Compaction
from .pysyncobj_core import Applied
from .replication import Progress
from .voter_set import VOTERS, VoterEndpoint, VoterSet
from .wal import EntryId, WalFull

LEARNERS_MAX = 2
BEHIND_MAX = 100
"""A learner may lack this many entries when it is promoted. On a busy quorum some are always in flight."""


class VoterChanges(Compaction):
    """A voter that can change the set of voters while it leads."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        self._progress: dict[Node, Progress] = {}  # of this node's latest leadership
        self._learners: dict[int, VoterEndpoint] = {}
        self._learners_term = 0  # the highest term that a learner claims
        self._has_new_partners = False
        super().__init__(*arguments, **keywords)

    # --- interface for the driver -------------------------------------------------------------------------------------

    def new_partners(self) -> Mapping[int, VoterEndpoint] | None:
        """Return all nodes to which this node must connect, or None if they have not changed since the last call.

        These are the other voters and, for a leader, learners and nodes whose removal is not committed.
        """
        if not self._has_new_partners:
            return None
        self._has_new_partners = False
        voters = {node_id: endpoint for node_id, endpoint in self.voters.items() if node_id != self.selfNode.id}
        if not self.is_leader:
            return voters
        return {**self._learners, **self._leaving(), **voters}

    def set_learners(self, learners: Mapping[int, VoterEndpoint]) -> None:
        """Replace the set of learners to which this leader replicates. Does nothing on any other node."""
        assert len(learners) <= LEARNERS_MAX
        if not self.is_leader:
            return
        self._learners = {node_id: endpoint for node_id, endpoint in learners.items() if node_id not in self.voters}
        self._update_progress()
        self._needs_tick = True

    def behind(self, node_id: int) -> int | None:
        """Return how many entries a voter or learner lacks, or None if this leader does not know."""
        if self.is_leader and node_id == self.selfNode.id:
            return int(self._wal.last_index - self._wal.synced_index)
        progress = self._progress.get(Node(node_id))
        if not self.is_leader or progress is None or not progress.match:
            return None
        return int(self._wal.last_index - progress.match)

    def acknowledged_by(self, node_id: int) -> Acknowledged | None:
        """Return the last entry that a node has acknowledged, or None if there is none or this node does not lead."""
        progress = self._progress.get(Node(node_id))
        if not self.is_leader or progress is None or not progress.match:
            return None
        if progress.match < self._wal.base_index:
            return Acknowledged(self.term, 1, 0)  # its term is forgotten here; every log begins with this entry
        return Acknowledged(self.term, progress.match, self._wal.term_at(progress.match))

    def has_forgotten(self, acknowledged: Acknowledged) -> bool:
        """Return whether this node has lost state that it has ``acknowledged`` to the leader: the term or the entry.

        A node that is in a later term returns False, because a newer leader may have replaced the entry.
        """
        term, index, entry_term = acknowledged
        if self.term != term:
            return self.term < term
        return index > self._wal.base_index and not self._wal.holds(EntryId(index, entry_term))

    def responsive_nodes(self) -> set[int]:
        """Return the ids of this leader and of the nodes that have responded recently. Empty on a follower.

        A new leader starts each voter's timeout as if the voter had just responded. So a node counts here only once it
        has accepted an entry.
        """
        timeout = self._timing.election_max_s + self._timing.heartbeat_s
        now = self._clock.monotonic()
        responsive = (
            node.id for node, each in self._progress.items() if each.match and now - each.responded_at <= timeout
        )
        return {self.selfNode.id, *responsive} if self.is_leader else set()

    def change_voters(self, wanted: VoterSet, done: Callable[[Applied], None]) -> str | None:
        """Append a record that makes ``wanted`` the voters. Returns why the change is refused, or None on success.

        ``done`` is called as in ``propose``, but never for a refused change.
        """
        reason = self._change_error(wanted)
        if reason is not None:
            return reason
        index = self._wal.last_index + 1
        try:
            self._add_entry(bytes([VOTERS]) + wanted.encoded(), index, self.term)
        except WalFull as full:
            return str(full)
        self._expect(index, done)
        self._needs_tick = True
        return None

    def _change_error(self, wanted: VoterSet) -> str | None:
        if not self.is_active:
            return "this node does not lead, or has not committed an entry of its term"
        if self._history.newest.index > self.commit_index:
            return "the last change of the voters is not committed yet"
        if self.selfNode.id not in wanted:
            return "a leader does not remove itself; another node must lead first"
        reason = self.voters.transition_error(wanted)
        if reason is not None:
            return reason
        responsive = self.responsive_nodes()
        for node_id in wanted.keys() - self.voters.keys():
            missing = self.behind(node_id)
            if missing is None or missing > BEHIND_MAX:
                return f"n{node_id} does not have the log yet"
            if node_id not in responsive:
                return f"n{node_id} does not answer"
        if not wanted.is_majority(responsive):
            silent = ", ".join(f"n{node_id}" for node_id in wanted if node_id not in responsive)
            return f"OTTLA-QUORUM-UNSAFE: too few of the new voters answer; {silent} are silent"
        return None

    # --- effects of a voter record ------------------------------------------------------------------------------------

    def _begin_progress(self, next_index: int, now: float) -> None:
        self._learners, self._learners_term = {}, 0
        self._progress = {node: Progress(next_index, now) for node in self._others}

    def _voters_changed(self) -> None:
        super()._voters_changed()
        self._has_new_partners = True
        if self.is_leader:
            self._update_progress()

    def _commit(self, index: int) -> None:
        pending = self._history.newest.index > self.commit_index
        super()._commit(index)
        if pending and self.is_leader and self._history.newest.index <= index:
            self._update_progress()  # nodes that left get no more heartbeats

    def _update_progress(self) -> None:
        """Track replication to exactly the other voters, the learners, and nodes whose removal is not committed."""
        self._has_new_partners = True
        now = self._clock.monotonic()
        before = self._progress
        leaving = {Node(node_id) for node_id in self._leaving()}
        self._progress = {}
        for node in sorted({*self._others, *map(Node, self._learners), *leaving}, key=lambda node: int(node.id)):
            progress = before.get(node) or _silent(self._wal.last_index + 1, now)
            progress.leaves = node in leaving
            self._progress[node] = progress

    def _leaving(self) -> Mapping[int, VoterEndpoint]:
        """Return the voter whose removal is not committed yet, if there is one. It cannot be a learner until then."""
        if self._history.newest.index <= self.commit_index:
            return {}
        return {
            node_id: endpoint
            for node_id, endpoint in self._history.before_newest.voters.items()
            if node_id not in self.voters and node_id != self.selfNode.id
        }

    # --- terms of nodes without a vote -------------------------------------------------------------------------------

    def _observe_term(self, node: Node, term: int, now: float) -> None:
        """React to a higher term of another node. Only a voter's term makes this node step down."""
        if node in self._others:
            self._step_down(term, now)
        elif self.is_leader and node.id in self._learners:
            self._learners_term = max(self._learners_term, term)

    def _follow_learners_term(self) -> None:
        """Start an election if a learner, such as a former voter, has a higher term and so ignores this leader.

        Voters ignore other candidates while their leader is alive, but they respond when that leader itself campaigns.
        """
        if self._learners_term > self.term and self.is_active:
            self._transfer = True
            self._rearm(self._clock.monotonic())
            self._campaign(above=self._learners_term)


def _silent(next_index: int, now: float) -> Progress:
    progress = Progress(next_index, now)
    progress.responded_at = float("-inf")
    return progress
