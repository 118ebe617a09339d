"""Voters whose changes are judged from outside, by the records in their logs and the messages that they got.

The checks ask no engine whom it counts or whom it has heard. So a mistake there cannot hide itself.
"""

from collections.abc import Callable, Collection
from typing import Any

from ottla.raft.consensus.codec import AppendEntries, InstallSnapshot, NextIndex, decode
from ottla.raft.consensus.pysyncobj_core import Applied
from ottla.raft.consensus.voter_set import VoterSet

from .cluster import Boom, PowerCut, Voter, World

LATELY_S = 1.2
"""A node has answered lately if that was within the longest election timeout and two heartbeats."""
DEPOSED_S = 2.0
"""A leader that hears no majority for so long must have noticed it."""
BEHIND_MAX = 100
"""The entries that a new voter may lack."""


class WatchedVoter(Voter):
    """A node that is judged after each tick."""

    def __init__(self, world: "WatchedWorld", node_id: int) -> None:
        super().__init__(world, node_id)
        self.watcher = world
        self.led_term = 0  # the rest is about this term
        self.led_since = 0.0
        self.answered_at: dict[int, float] = {}
        self.acknowledged: dict[int, int] = {}

    def tick(self) -> None:
        committed = self.core.commit_index
        super().tick()
        if self.core.is_leader and self.core.term != self.led_term:
            self.led_term, self.led_since = self.core.term, self.world.now
            self.answered_at, self.acknowledged = {}, {}
        self.watcher.judge(self, committed)

    def note_answer(self, sender: int, response: NextIndex) -> None:
        if response.term == self.led_term:
            self.answered_at[sender] = self.world.now
            if response.success:
                self.acknowledged[sender] = max(self.acknowledged.get(sender, 0), response.next_index - 1)

    def heard_within(self, seconds: float) -> set[int]:
        """Return this leader and the nodes that have answered it."""
        return {self.id, *(node for node, at in self.answered_at.items() if self.world.now - at <= seconds)}


class WatchedWorld(World):
    """Raises Boom as soon as a promise about the voters is broken. All changes must pass through ``change``."""

    voters: dict[int, WatchedVoter]  # type: ignore[assignment]

    def __init__(self, *arguments: Any, **options: Any) -> None:
        self.written: list[tuple[int, int, frozenset[int]]] = []  # index, term and voters of each record, sorted
        self.committed: dict[int, int] = {}  # index -> term, of records
        self._leaders: dict[int, int] = {}  # term -> node
        super().__init__(*arguments, **options)

    def start(self, node_id: int) -> WatchedVoter:
        self.voters[node_id] = voter = WatchedVoter(self, node_id)
        return voter

    def deliver(self, link: tuple[int, int], count: int | None = None) -> None:
        queue, (sender, receiver) = self.queues[link], link
        for _ in range(len(queue) if count is None else min(count, len(queue))):
            voter, message = self.voters[receiver], decode(queue.popleft())
            led = voter.core.is_leader
            if led and isinstance(message, NextIndex):
                voter.note_answer(sender, message)
            voter.core.receive(sender, message)
            is_deposed = led and not voter.core.is_leader and not isinstance(message, AppendEntries | InstallSnapshot)
            if is_deposed and sender not in self.newest(voter)[1]:
                raise Boom(f"node {sender} has no vote, and its {type(message).__name__} deposed node {receiver}")

    def newest(self, voter: Voter, before: float = float("inf")) -> tuple[int, frozenset[int]]:
        """Return the index and the voters of the newest record that a node has in its log or its snapshot."""
        wal = voter.wal
        for index, term, voters in reversed(self.written):
            if index < before and index <= wal.last_index:
                held = self.committed.get(index) if index <= wal.base_index else wal.term_at(index)
                if held == term:
                    return index, voters
        return 0, frozenset(self.founders)

    # --- after each tick ---------------------------------------------------------------------------------------------

    def judge(self, voter: WatchedVoter, committed_before: int) -> None:
        """Check a node after its tick."""
        core, (index, voters) = voter.core, self.newest(voter)
        if core.commit_index > committed_before:
            self._judge_commit(voter, voters, committed_before)
        if core.voters.keys() != voters:
            raise Boom(f"node {voter.id} follows {core.voters}, but its newest record has {sorted(voters)}")
        if voter.id not in voters:
            if core.is_leader or core._is_candidate:
                raise Boom(f"node {voter.id} stands or leads, but its own record has {sorted(voters)}")
            is_open = index > voter.wal.base_index and index not in self.committed
            if is_open and voter.id in self.newest(voter, before=index)[1]:
                raise Boom(f"node {voter.id} has the record that removes it, which is not committed")
        if core.is_leader:
            if self._leaders.setdefault(core.term, voter.id) != voter.id:
                raise Boom(f"nodes {self._leaders[core.term]} and {voter.id} lead in term {core.term}")
            if self.now - voter.led_since > DEPOSED_S and not _most_of(voters, voter.heard_within(DEPOSED_S)):
                raise Boom(f"node {voter.id} leads on, but most of {sorted(voters)} are silent")

    def _judge_commit(self, leader: WatchedVoter, voters: frozenset[int], before: int) -> None:
        reached = leader.core.commit_index
        holders = {node for node, index in leader.acknowledged.items() if index >= reached}
        holders |= {leader.id} if leader.wal.synced_index >= reached else set()
        if not _most_of(voters, holders):
            raise Boom(f"node {leader.id} committed {reached} with {sorted(holders)} of the voters {sorted(voters)}")
        for index, term, _ in self.written:
            if before < index <= reached and leader.wal.term_at(index) == term:
                self.committed[index] = term

    # --- at each change ----------------------------------------------------------------------------------------------

    def change(self, leader: WatchedVoter, wanted: VoterSet, done: Callable[[Applied], None]) -> str | None:
        """Ask a leader for a change, and check it if the leader agrees. Returns why it refuses, or None."""
        last, old = self.newest(leader)
        record = (leader.wal.last_index + 1, leader.core.term, frozenset(wanted))
        try:
            reason = leader.core.change_voters(wanted, done)
        except PowerCut:  # the record may be on the disk all the same
            self._note(record)
            raise
        if reason is None:
            self._note(record)
            if (wrong := self._why_wrong(leader, last, old, frozenset(wanted))) is not None:
                raise Boom(f"node {leader.id} changed {sorted(old)} to {sorted(wanted)}, but {wrong}")
        return reason

    def _note(self, record: tuple[int, int, frozenset[int]]) -> None:
        self.written = sorted([*self.written, record], key=lambda each: each[:2])

    def _why_wrong(self, leader: WatchedVoter, last: int, old: frozenset[int], new: frozenset[int]) -> str | None:
        core, wal = leader.core, leader.wal
        if wal.term_at(core.commit_index) != core.term:
            return "it has committed no entry of its term"
        if last > core.commit_index:
            return "the record before is not committed"
        if len(old ^ new) > 1:
            return "they differ by more than one voter"
        if leader.id not in new:
            return "it is not among them"
        heard = leader.heard_within(LATELY_S)
        for node in new - old:
            if node not in leader.acknowledged:
                return f"node {node} has never acknowledged an entry"
            if (lacks := wal.last_index - 1 - leader.acknowledged[node]) > BEHIND_MAX:
                return f"node {node} lacks {lacks} entries"
            if node not in heard:
                return f"node {node} is silent"
        return None if _most_of(new, heard) else f"only {sorted(heard)} answer"


def _most_of(voters: frozenset[int], nodes: Collection[int]) -> bool:
    return 2 * len(voters.intersection(nodes)) > len(voters)
