"""Bugs in the controller's care for the voters, and in raising the cluster's level."""

from functools import partial
from typing import Any

from msgspec.structs import replace

from ottla.raft.controller import voter_manager, voter_planner
from ottla.raft.controller.member_levels import MemberLevels
from ottla.raft.controller.voter_manager import VoterManager
from ottla.raft.controller.voter_planner import VoterPolicy, VoterStep
from ottla.raft.membership.identity import DowngradeGuard
from ottla.raft.metadata import broker_decisions, state_machine
from ottla.raft.metadata.commands import SetLevel
from ottla.raft.peers.feature_levels import KNOWN
from tests.simulation.planted.base import put

from ..kept_voters import live_through_upgrade, live_with_voter_managers
from .base import Bug


def _dead_are_removed(
    voters: Any, leader: int, members: Any, gone: Any, policy: VoterPolicy, ready_behind: int
) -> VoterStep:
    """Take a dead voter out, whether a node can replace it or not."""
    step = voter_planner.next_step(voters, leader, members, gone, policy, ready_behind)
    dead = [node for node in voters if voter_planner._is_dead(members.get(node), members, policy)]
    return (
        VoterStep(step.learners, voters.without(dead[0])) if dead and step.voters is None and len(voters) > 2 else step
    )


def _all_dead_leave_first(
    voters: Any, leader: int, members: Any, gone: Any, policy: VoterPolicy, ready_behind: int
) -> VoterStep:
    """Take each dead voter out before a learner is promoted, even if there is only one learner."""
    step = voter_planner.next_step(voters, leader, members, gone, policy, ready_behind)
    dead = [node for node in voters if voter_planner._is_dead(members.get(node), members, policy)]
    promotes = step.voters is not None and len(step.voters) > len(voters) > 2
    return VoterStep(step.learners, voters.without(dead[0])) if dead and promotes else step


def _dead_without_session(member: Any, members: Any, policy: VoterPolicy) -> bool:
    """Take a voter for dead as soon as its session has ended."""
    return member is not None and member.silent_s > 0


def _retired_registers(context: Any, body: Any) -> Any:
    """Let a data directory register without a look at the list of the retired ones."""
    image = replace(context.image, retired=frozenset())
    return broker_decisions.register(type(context)(image, context.index, context.requester, context.replicas), body)


def _only_own_changes(voter_manager: Any, *known: Any, plan: Any = VoterManager._next) -> VoterStep:
    """Make an even number of voters odd only if this controller remembers the step before."""
    step = plan(voter_manager, *known)
    quorum = voter_manager._quorum
    if step.voters is None:
        return step
    if len(quorum.voters) % 2:
        voter_manager.began_in_term = quorum.term
    return step if getattr(voter_manager, "began_in_term", None) == quorum.term else VoterStep(step.learners)


def _previous_policy(voter_manager: Any, image: Any, *, read: Any = VoterManager._policy) -> VoterPolicy:
    """Keep the number of voters that an operator has set in memory, and never read it again."""
    policy = read(voter_manager, image)
    voter_manager.number = getattr(voter_manager, "number", None) or policy.voters
    return policy._replace(voters=voter_manager.number)


def _most_are_sealed(levels: Any, image: Any, without: Any = ()) -> bool:
    """Wait for the seals of a majority of the voters only."""
    voters = levels._voters()
    return 2 * sum(levels.is_guarded(image, voter) for voter in voters) > len(voters)


def _prevented_except_by(reason: str) -> Any:
    """Overlook the members that prevent a level for one reason."""
    ask = MemberLevels.who_prevents
    return put(
        MemberLevels,
        "who_prevents",
        lambda *known: {member: cause for member, cause in ask(*known).items() if reason not in cause},
    )


def _finalizes_itself(levels: Any, image: Any, *, opening: Any = MemberLevels.opening) -> Any:
    """Raise the level as soon as all members know the next one."""
    return SetLevel(KNOWN.newest) if image.feature_level < KNOWN.newest and image.brokers else opening(levels, image)


_keeping, _upgrading = partial(Bug, live_with_voter_managers), partial(Bug, live_through_upgrade)

VOTER_PLANNER = {
    "dead_voters_removed": _keeping(
        put(voter_manager, "next_step", _dead_are_removed), "A dead voter stays if no node can replace it"
    ),
    "two_leave_for_one": _keeping(
        put(voter_manager, "next_step", _all_dead_leave_first), "Only an operator lowers the number of voters"
    ),
    "restart_costs_the_vote": _keeping(
        put(voter_planner, "_is_dead", _dead_without_session), "A restart of all nodes costs no node its vote"
    ),
    "removed_node_returns": _keeping(
        put(state_machine, "register", _retired_registers),
        "A node that an operator has removed does not come back by itself",
    ),
    "half_done_change_stays": _keeping(
        put(VoterManager, "_next", _only_own_changes), "A new leader ends a change that the old one left half done"
    ),
    "keepers_disagree": _keeping(
        put(VoterManager, "_policy", _previous_policy),
        "All controllers follow the newest wish, so none undoes a step",
    ),
    "voters_change_before_all_seals": _upgrading(
        put(MemberLevels, "all_guarded", _most_are_sealed),
        "A level opens only when all members are sealed",
    ),
    "seal_told_before_written": _upgrading(
        put(
            DowngradeGuard,
            "level",
            property(lambda seal: getattr(seal, "_wanted", seal._directory.identity.format_version)),
        ),
        "A member counts as sealed only when its disk says so",
    ),
    "level_rises_past_silent_member": _upgrading(
        _prevented_except_by("does not answer"), "The level rises only while every member answers"
    ),
    "level_rises_past_old_member": _upgrading(
        _prevented_except_by("knows only"), "The level rises only if every member knows the next one"
    ),
    "level_rises_by_itself": _upgrading(
        put(MemberLevels, "opening", _finalizes_itself), "The level rises only when an operator asks for it"
    ),
}
