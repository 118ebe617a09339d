"""Random histories of a quorum whose voters change, from one seed each.

Removed nodes continue to run with the voters that they know, and ask for votes as if nothing had happened. In a
product they would become observers soon.

Many cuts of the network are aimed: they come at the moment of a change, and separate the nodes so that both sides have
a majority by the knowledge of some node there. If the rules for changes are right, the sides still decide the same.
Each tick and each change is also judged at once (watched_voters.py).
"""

import itertools
import logging
from collections.abc import Collection
from typing import NamedTuple

from ottla.raft.consensus.engine import SafeSyncObj
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterSet

from .cluster import Boom, Voter
from .fuzz import EAGER, _one_step, _surviving
from .watched_voters import WatchedVoter, WatchedWorld

NODES = 6
PEACE_STEPS = 6
FOUNDERS = (1, 2, 3, 4, 2, 4, 5, 3)
"""The number of voters at the beginning, by seed. Most mistakes in changes do harm only if there are two to four."""
AIMED_CUT_PROBABILITY = 0.5
"""The probability of a cut at the moment of a change."""
DOOM_PROBABILITY = 0.5
"""The probability that the leader loses its power instead, before it has synced the change."""
MEND_PROBABILITY = 0.005
"""The probability at each step that an aimed cut ends."""


class Changed(NamedTuple):
    """The numbers of acknowledged commands and of committed records of the voters in a history."""

    acked: int
    records: int


class ChangingWorld(WatchedWorld):
    """Only the first ``voters`` nodes vote at the beginning. The others can become learners and then voters."""

    def __init__(self, seed: int, voters: int, core: type[SafeSyncObj], *, eager: bool) -> None:
        self.apart: set[tuple[int, int]] = set()  # links that an aimed cut keeps down
        compaction = {"compaction": EAGER, "segment_bytes": 1000} if eager else {}
        super().__init__(seed, NODES, core=core, voters=voters, **compaction)
        self.records = 0
        self.leaders: dict[int, int] = {}  # term -> node
        self.is_calm = False  # no more changes
        self.doomed = 0  # a leader whose power goes soon

    def endpoint(self, node_id: int) -> VoterEndpoint:
        return VoterEndpoint("h", node_id, f"d{node_id}")

    def look_at_leaders(self) -> None:
        """Check that at most one node leads in a term."""
        for voter in self.voters.values():
            if not voter.core.is_leader:
                continue
            is_new = voter.core.term not in self.leaders
            if self.leaders.setdefault(voter.core.term, voter.id) != voter.id:
                raise Boom(f"nodes {self.leaders[voter.core.term]} and {voter.id} lead in term {voter.core.term}")
            if is_new and not self.is_calm:  # it has not committed anything yet, so it must refuse
                known = voter.core.voters
                self._ask(voter, known.without(self.random.choice(list(known))), cut_probability=1.0)

    def change_something(self) -> None:
        """Ask a leader for a random change, also one that was deposed and does not know it."""
        leaders = [voter for voter in self.voters.values() if voter.core.is_leader]
        if not leaders:
            return
        leader = self.random.choice(leaders)
        known, outside = leader.core.voters, [i for i in self.ids if i not in leader.core.voters]
        dice = self.random.random()
        if dice < 0.5 and outside:
            learners = self.random.sample(outside, min(2, len(outside)))
            leader.core.set_learners({i: self.endpoint(i) for i in learners})
        elif dice < 0.8 and outside:
            self._ask(leader, known.with_voter(i := self.random.choice(outside), self.endpoint(i)))
        elif dice < 0.93 and len(known) > 1:
            self._ask(leader, known.without(self.random.choice(list(known))))
        else:  # two changes at once, which must be refused
            wanted = known
            for i in self.random.sample(self.ids, 2):
                wanted = wanted.without(i) if i in wanted else wanted.with_voter(i, self.endpoint(i))
            self._ask(leader, wanted)

    def _ask(self, leader: WatchedVoter, wanted: VoterSet, cut_probability: float = AIMED_CUT_PROBABILITY) -> None:
        def done(outcome: object) -> None:
            self.records += getattr(outcome, "error", None) == 0

        _surviving(self, leader.id, lambda: self.change(leader, wanted, done))
        if leader.id not in self.voters or leader.core.voters != wanted:
            return
        if self.random.random() < cut_probability:
            self._cut_in_two(leader)
        elif self.random.random() < DOOM_PROBABILITY:
            self.doomed = leader.id

    def _cut_in_two(self, leader: Voter) -> None:
        """Separate the nodes so that both sides have a majority by the knowledge of a voter there.

        If there is no such cut, the leader keeps only nodes that did not vote before.
        """
        others = [i for i in self.ids if i != leader.id]
        sides = [{leader.id, *some} for size in range(NODES) for some in itertools.combinations(others, size)]
        fitting = [side for side in sides if self._can_decide(side) and self._can_decide(set(self.ids) - side)]
        before = leader.history.before_newest.voters
        side = self.random.choice(fitting) if fitting else {leader.id, *(i for i in others if i not in before)}
        self.apart = {(a, b) for a in self.ids for b in self.ids if (a in side) != (b in side)}
        for a, b in sorted(self.apart):
            self.link(a, b, False)

    def _can_decide(self, side: Collection[int]) -> bool:
        known = [self.voters[i].core.voters for i in side if i in self.voters]
        return any(voters.is_majority(side) for voters in known)

    def link(self, a: int, b: int, up: bool) -> None:
        """Change a link, unless an aimed cut keeps it down."""
        super().link(a, b, up and (a, b) not in self.apart)

    def end_doomed(self) -> None:
        """Cut the power of a leader that has just sent a change, perhaps before its own disk has it."""
        if self.doomed in self.voters and self.random.random() < 0.5:
            self.crash(self.doomed, power=True)
            self.doomed = 0

    def mend(self) -> None:
        """End an aimed cut."""
        if self.apart:
            self.apart = set()
            self.mesh()

    def members(self) -> VoterSet:
        """The voters that the quorum has agreed upon."""
        leader = self.leader()
        if leader is None:
            raise Boom("nobody leads")
        return leader.core.voters

    def check_members(self) -> None:
        """Check that all voters have the same state, with everything that was acknowledged."""
        members = [self.voters[i] for i in self.members()]
        ends = {(voter.core.applied_index, voter.wal.last_index) for voter in members}
        if len(ends) != 1 or len(set(ends.pop())) != 1:
            raise Boom(f"not converged: {', '.join(map(_describe, self.voters.values()))}")
        if any(voter.applied != self.canon for voter in members):
            raise Boom("a voter lacks something")
        if lost := set(self.acked) - set(self.canon):
            raise Boom(f"lost {len(lost)} of {len(self.acked)} acknowledged commands")
        if set(self.failed) & set(self.canon):
            raise Boom("a command was reported FAILED and applied")


def _describe(voter: Voter) -> str:
    role = "leads" if voter.core.is_leader else "follows"
    ends = f"{voter.core.applied_index}/{voter.core.commit_index}/{voter.wal.last_index}"
    return f"{voter.id} {role} in term {voter.core.term} at {ends} with {list(voter.core.voters)}"


def live_through_changes(
    seed: int, *, core: type[SafeSyncObj] = SafeSyncObj, steps: int = 900, crashes: bool = True
) -> Changed:
    """Run a history with faults and changes of the voters, and then without. Raises Boom, or the engine's own alarm."""
    logging.disable(logging.CRITICAL)
    try:
        world = ChangingWorld(seed, FOUNDERS[seed % len(FOUNDERS)], core, eager=seed % 3 == 0)
        commands = itertools.count()
        for _ in range(steps):
            _one_step(world, commands, crashes, crashes)
            world.look_at_leaders()
            if crashes:
                world.end_doomed()
            if world.random.random() < 0.15:
                world.change_something()
            if world.random.random() < MEND_PROBABILITY:
                world.mend()
        _make_peace(world)
        _take_back_a_candidate(world)
        return Changed(len(world.acked), world.records)
    except SystemExit as divergence:
        raise Boom(str(divergence)) from None
    finally:
        logging.disable(logging.NOTSET)


def _make_peace(world: ChangingWorld) -> None:
    world.is_calm = True
    world.mend()
    for i in world.ids:
        world.disks[i].cut_power_at(None)
        if i not in world.voters:
            world.start(i)
    world.mesh()
    failure: Boom | None = None
    for _ in range(PEACE_STEPS):
        try:
            world.run(4, 0.03)
            world.look_at_leaders()
            world.check_members()
            return
        except Boom as boom:
            failure = boom
    assert failure is not None
    raise failure


def _take_back_a_candidate(world: ChangingWorld) -> None:
    """Remove a voter that was cut off while it stood for a higher term. It must catch up when it is a learner."""
    leader = world.voters[world.run_to_leader().id]
    term = leader.core.term
    if len(leader.core.voters) < 3 or not leader.core.transfer_leadership():
        return
    world.run(0.015)  # two steps: the request arrives, and the voter stands
    (candidate,) = (world.voters[i] for i in leader.core.voters if world.voters[i].core.term > term)
    world.isolate(candidate.id)
    leader.core.set_learners({})  # the history may have left it one, for which the leader would end its term
    if (reason := world.change(leader, leader.core.voters.without(candidate.id), lambda outcome: None)) is not None:
        raise Boom(f"a voter that is cut off cannot be removed: {reason}")
    world.run(0.3, 0.03)
    world.mesh()
    world.run(world.random.uniform(0.1, 2), 0.03)
    if not leader.core.is_leader or leader.core.term != term:
        raise Boom(f"a removed voter has ended term {term}")
    for _ in range(6):
        world.run_to_leader().core.set_learners({candidate.id: world.endpoint(candidate.id)})
        world.run(0.5, 0.03)
        if candidate.wal.last == world.run_to_leader().wal.last:
            _promote_after_silence(world, candidate.id)
            return
    raise Boom(f"a learner does not catch up: {', '.join(map(_describe, world.voters.values()))}")


def _promote_after_silence(world: ChangingWorld, learner: int) -> None:
    """Cut off a learner that has caught up, and ask for its vote some time later. The answer is judged as any other."""
    world.isolate(learner)
    world.run(world.random.uniform(0.1, 2), 0.03)
    leader = world.voters[world.run_to_leader().id]
    world.change(leader, leader.core.voters.with_voter(learner, world.endpoint(learner)), lambda outcome: None)
