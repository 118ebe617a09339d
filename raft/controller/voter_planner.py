"""The next change that the quorum's voters need (pure functions).

The controller asks at each pass and takes one step. A new controller continues where the old one ended, because each
answer depends on the present state only. The number of voters rises by itself, and never falls: of three voters that
die one after another, without a node that could replace them, all remain. If voters share a rack while another
rack has none, a node there gets a vote, and then one of them loses its own.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from math import inf
from typing import NamedTuple

from ..consensus.voter_changes import LEARNERS_MAX
from ..consensus.voter_set import VoterEndpoint, VoterSet

AUTO = "auto"
SUCCEEDED_S = 10.0
"""How long a voter must be silent if another node runs at its address."""
LEARNING_S = 10.0
"""A learner that is not ready after so long lets other members go first. Its disk may be full."""


class QuorumMember(NamedTuple):
    """A registered node, as the controller knows it. ``behind`` is None unless it is a voter or learner."""

    node_id: int
    endpoint: VoterEndpoint
    rack: str | None = None
    silent_s: float = 0.0  # since its last heartbeat
    may_vote: bool = True  # it is not being taken out of service, and its release knows the cluster's level
    behind: int | None = None  # entries that it lacks
    is_responsive: bool = True  # a voter answers the leader
    machine: str = ""  # only one member of a machine votes; "": it shares none
    eligible: bool = True  # its settings let it vote
    failed_at: float = -inf  # when it was last found to be a learner that does not become ready

    @property
    def failure_domain(self) -> str | int:
        """The name that only the members on one machine share."""
        return self.machine or self.node_id

    def is_ready(self, behind_max: int) -> bool:
        """Return whether it answers the leader, and lacks at most so many entries."""
        return self.is_responsive and self.behind is not None and self.behind <= behind_max


class SlowLearners:
    """Remembers the learners of one leader that did not become ready. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._waiting_since: dict[int, float] = {}
        self._failed_at: dict[int, float] = {}

    def marked(
        self, members: Mapping[int, QuorumMember], learners: Iterable[int], behind_max: int, now: float
    ) -> dict[int, QuorumMember]:
        """Note the state of the present learners, and return the members with their ``failed_at``."""
        waiting = (node_id for node_id in learners if node_id in members and not members[node_id].is_ready(behind_max))
        self._waiting_since = {node_id: self._waiting_since.get(node_id, now) for node_id in waiting}
        for node_id, since in self._waiting_since.items():
            if now - since >= LEARNING_S:
                self._failed_at[node_id] = self._waiting_since[node_id] = now
        failed = {n: members[n]._replace(failed_at=at) for n, at in self._failed_at.items() if n in members}
        return {**members, **failed}


class VoterStep(NamedTuple):
    """The next step. ``voters`` is the next set, if it is time for one; ``reason`` is for the log.

    ``learners`` get the quorum's log from now on. With ``transfers_leadership`` the leader must first let another voter lead.
    """

    learners: Mapping[int, VoterEndpoint]
    voters: VoterSet | None = None
    reason: str = ""
    transfers_leadership: bool = False


class VoterPolicy(NamedTuple):
    """The cluster's settings. ``replace_s`` is how long a voter must be silent before another node replaces it.

    ``may_shrink`` says whether nodes were decommissioned. Then the number of voters follows that of the members.
    """

    voters: int | None = None  # None: as many as suit the number of members
    replace_s: float = 300.0
    may_shrink: bool = False


def wanted_voters(members: int) -> int:
    """Return how many voters suit a cluster. Of two, the loss of either would stop both."""
    return 1 if members < 3 else 3 if members < 5 else 5


def next_step(
    voters: VoterSet,
    leader: int,
    members: Mapping[int, QuorumMember],
    gone: Collection[int],
    policy: VoterPolicy,
    ready_behind: int,
) -> VoterStep:
    """Return what the voters need next.

    ``gone`` are the voters whose nodes were decommissioned. A learner that lacks at most ``ready_behind`` entries can
    become a voter.
    """
    removed = [node_id for node_id in voters if node_id in gone]
    silent = [node_id for node_id in voters if _is_dead(members.get(node_id), members, policy) and node_id not in gone]
    count = len(voters) - len(removed)
    places = {member.failure_domain for member in members.values() if member.eligible or member.node_id in voters}
    wanted = policy.voters or wanted_voters(len(places))
    crowded = _crowded(voters, members, leader)
    is_exchanging = count == wanted + 1 > 2 and crowded is not None
    if policy.voters is None and not policy.may_shrink and not is_exchanging:
        wanted = max(wanted, count + (count + 1) % 2)
    lacking = max(0, wanted - count) + len(silent)
    spare = _best([node_id for node_id in voters if node_id not in (*removed, *silent)], voters, members, lacking)
    if count == wanted and not lacking and crowded is not None:
        spare = _of_another_rack(voters, members)
    learners = {member.node_id: member.endpoint for member in spare[:LEARNERS_MAX]}
    ready = [m for m in spare[:LEARNERS_MAX] if m.is_ready(ready_behind)]
    if removed and len(voters) > 1:
        return _without(voters, removed[0], leader, learners, "it was decommissioned")
    moved = next((m for m in members.values() if _has_moved(voters, m)), None)
    if moved is not None:
        return VoterStep(
            learners, voters.with_voter(moved.node_id, moved.endpoint), f"n{moved.node_id} has a new address"
        )
    # A ready learner first takes a vote that is free. Otherwise two silent voters would leave for one newcomer.
    if silent and ready and count > 2 and (count % 2 or count >= wanted):
        return _without(voters, silent[0], leader, learners, f"it is silent, and n{ready[0].node_id} replaces it")
    # An odd number of voters tolerates as many failures as the next even one. So two of them come together.
    needed = 1 if len(voters) % 2 == 0 else 2
    if count < wanted and len(ready) >= needed:
        best = ready[0]
        return VoterStep(learners, voters.with_voter(best.node_id, best.endpoint), f"n{best.node_id} becomes a voter")
    if count == wanted and ready and not silent:
        best = ready[0]
        reason = f"n{best.node_id} becomes a voter, because rack {best.rack} has none"
        return VoterStep(learners, voters.with_voter(best.node_id, best.endpoint), reason)
    if count > wanted and not silent:
        unheard = (node_id for node_id in voters if node_id in members and not members[node_id].is_responsive)
        last = max(unheard, default=None) or crowded or max(node_id for node_id in voters if node_id != leader)
        return _without(voters, last, leader, learners, f"{wanted} suit the cluster")
    return VoterStep(learners)


def _without(
    voters: VoterSet, node_id: int, leader: int, learners: Mapping[int, VoterEndpoint], reason: str
) -> VoterStep:
    if node_id == leader:
        return VoterStep(learners, None, f"n{node_id} lets another voter lead: {reason}", transfers_leadership=True)
    return VoterStep(learners, voters.without(node_id), f"n{node_id} is no voter any more: {reason}")


def _is_dead(member: QuorumMember | None, members: Mapping[int, QuorumMember], policy: VoterPolicy) -> bool:
    """Return whether a voter was silent for long. If another node runs at its address, its disk is lost."""
    if member is None or member.silent_s == 0:
        return False
    place = member.endpoint[:2]
    is_succeeded = any(m.endpoint[:2] == place and m.silent_s == 0 for m in members.values())
    return member.silent_s >= (min(SUCCEEDED_S, policy.replace_s) if is_succeeded else policy.replace_s)


def _has_moved(voters: VoterSet, member: QuorumMember) -> bool:
    """Return whether a running voter does not answer the leader because it has another address now."""
    known = voters.get(member.node_id)
    is_elsewhere = known is not None and known[:2] != member.endpoint[:2] and bool(member.endpoint.host)
    return is_elsewhere and member.silent_s == 0 and not member.is_responsive


def _best(
    staying: Iterable[int], voters: VoterSet, members: Mapping[int, QuorumMember], count: int
) -> list[QuorumMember]:
    """Return the members that should get a vote next: first from racks without a voter, then the lowest ids.

    Slow learners come last. Two votes of one machine would be lost together. So a machine with a voter that is
    ``staying`` gets no other one.
    """
    taken = {members[node_id].failure_domain for node_id in staying if node_id in members}
    free = [m for m in members.values() if m.node_id not in voters and m.may_vote and m.eligible and m.silent_s < 1.0]
    chosen: list[QuorumMember] = []
    racks = _racks(members[node_id] for node_id in voters if node_id in members)
    while (free := [m for m in free if m.failure_domain not in taken]) and len(chosen) < count:
        best = min(free, key=lambda m: (m.failed_at, m.rack in racks, m.behind is None, m.node_id))
        taken.add(best.failure_domain)
        chosen.append(best)
        racks |= _racks([best])
    return chosen


def _crowded(voters: VoterSet, members: Mapping[int, QuorumMember], leader: int) -> int | None:
    """Return a voter of the rack with the most voters, if that has several and the members are in several racks."""
    racks = Counter(members[node_id].rack for node_id in voters if node_id in members)
    del racks[None]
    if max(racks.values(), default=0) < 2 or len(_racks(members.values())) < 2:
        return None
    others = (members[node_id] for node_id in voters if node_id != leader and node_id in members)
    return max(others, key=lambda member: (racks[member.rack], member.node_id)).node_id


def _of_another_rack(voters: VoterSet, members: Mapping[int, QuorumMember]) -> list[QuorumMember]:
    """Return a member whose rack has no voter, if all voters answer. With its vote, one more rack has one."""
    if not all(node_id in members and members[node_id].is_responsive for node_id in voters):
        return []
    racks = _racks(members[node_id] for node_id in voters)
    return [m for m in _best(voters, voters, members, 1) if m.rack is not None and m.rack not in racks]


def _racks(members: Iterable[QuorumMember]) -> set[str]:
    return {member.rack for member in members if member.rack is not None}
