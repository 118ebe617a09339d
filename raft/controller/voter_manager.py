"""Applies changes of the quorum's voters: collects the members' state, and executes the steps of voter_planner.py."""

import asyncio
from collections.abc import Mapping
from typing import Protocol

import structlog

from ..consensus.proposals import Proposal
from ..consensus.voter_changes import BEHIND_MAX
from ..consensus.voter_set import VoterEndpoint, VoterSet
from ..metadata.image import ALL_BROKERS, Broker, MetadataImage
from .balance_planner import successor_of
from .member_levels import MemberLevels
from .sessions import BrokerSessions
from .voter_planner import AUTO, QuorumMember, SlowLearners, VoterPolicy, VoterStep, next_step

log = structlog.get_logger(__name__)


QUORUM_VOTERS = "quorum.voters"
QUORUM_REPLACE_MS = "quorum.replace.ms"
CHANGE_TIMEOUT_S = 10.0
IDLE_AFTER_S = 2.0
IDLE_POLL_S = 1.0
"""If the metadata has not changed and no step was due for IDLE_AFTER_S, the voters are checked only this often."""


class VotersPort(Protocol):
    """The part of the quorum that changes its voters."""

    @property
    def voters(self) -> VoterSet:
        """The voters in effect."""
        ...

    @property
    def leader_id(self) -> int | None:
        """The quorum's leader."""
        ...

    def set_learners(self, learners: Mapping[int, VoterEndpoint]) -> None:
        """Replicate the Raft log to these non-voting nodes as well, and to no other learners."""
        ...

    def behind(self, node_id: int) -> int | None:
        """Return by how many entries a voter or learner lags, or None if that is unknown."""
        ...

    def is_responsive(self, node_id: int) -> bool:
        """Return whether a voter or learner has responded recently."""
        ...

    def transfer_leadership(self) -> bool:
        """Transfer the leadership to another voter. Returns False if none is ready."""
        ...

    async def change_voters(self, wanted: VoterSet, timeout_s: float | None = None) -> Proposal:
        """Replace the voters."""
        ...


class VoterManager:
    """The controller's driver of voter changes, one step at a time. Only the active controller calls ``poll``."""

    def __init__(self, quorum: VotersPort, defaults: VoterPolicy) -> None:
        self._quorum = quorum
        self._defaults = defaults
        self._learners: Mapping[int, VoterEndpoint] = {}
        self._slow = SlowLearners()
        self._changing: asyncio.Task[None] | None = None
        self._last_message = ""
        self._idle_image: MetadataImage | None = None  # the image in which no step has been due ...
        self._idle_since = self._polled_at = 0.0  # ... since this time

    def wants(self, node_id: int) -> bool:
        """Return whether a node should be a voter or learner, and so replicate the Raft log."""
        return node_id in self._quorum.voters or node_id in self._learners

    @property
    def is_stable(self) -> bool:
        """Whether a majority of the voters responds to the leader, and no change of voters is in progress."""
        quorum = self._quorum
        responsive = sum(voter == quorum.leader_id or quorum.is_responsive(voter) for voter in quorum.voters)
        return 2 * responsive > len(quorum.voters) and (self._changing is None or self._changing.done())

    def clear(self) -> None:
        """Forget the learners, because this node becomes or stops being the controller."""
        self._learners, self._slow = {}, SlowLearners()
        self._idle_image = None
        if self._changing is not None:
            self._changing.cancel()

    def poll(self, image: MetadataImage, sessions: BrokerSessions, levels: MemberLevels, now: float) -> None:
        """Execute the next planned change of voters or learners, unless a change is still in progress."""
        if self._changing is not None and not self._changing.done():
            return
        is_idle = image is self._idle_image and self._polled_at - self._idle_since >= IDLE_AFTER_S
        if is_idle and now - self._polled_at < IDLE_POLL_S:
            return
        if self._has_better_leader(image) and self._quorum.transfer_leadership():
            return
        step = self._next(image, sessions, levels, now)
        self._polled_at = now
        if step != VoterStep({}):
            self._idle_image = None
        elif image is not self._idle_image:
            self._idle_image, self._idle_since = image, now
        if step.learners != self._learners:
            self._learners = step.learners
            self._quorum.set_learners(step.learners)
        if step.transfers_leadership:
            self._quorum.transfer_leadership()
        elif step.voters is not None and self._could_commit(step.voters):
            self._changing = asyncio.create_task(self._change(step.voters, step.reason), name="quorum-voters")

    def _could_commit(self, voters: VoterSet) -> bool:
        """Return False if a removal would leave a majority that lacks entries. A voter whose syncs hang still responds.

        The removal takes effect at once, so not even the return of the removed voter would repair the quorum.
        """
        quorum = self._quorum
        current = {number for number in voters if quorum.behind(number) == 0}
        return len(voters) >= len(quorum.voters) or voters.is_majority(current)

    def _has_better_leader(self, image: MetadataImage) -> bool:
        """Return whether this leader is degraded, and another voter is not about to stop."""
        voters = [broker for number, broker in image.brokers.items() if number in self._quorum.voters]
        is_degraded = any(each.broker_id == self._quorum.leader_id and each.degradation for each in voters)
        return is_degraded and any(each.active and not each.degradation for each in voters)

    def _next(self, image: MetadataImage, sessions: BrokerSessions, levels: MemberLevels, now: float) -> VoterStep:
        members: dict[int, QuorumMember] = {
            number: _member(image, broker)._replace(
                silent_s=sessions.silence_s(broker, now),
                may_vote=broker.willing and levels.is_guarded(image, number),
                behind=self._quorum.behind(number),
                is_responsive=self._quorum.is_responsive(number),
            )
            for number, broker in image.brokers.items()
        }
        members = self._slow.marked(members, self._learners, BEHIND_MAX, now)
        return _step(image, self._quorum.voters, self._quorum.leader_id or 0, members, self._policy(image))

    def _policy(self, image: MetadataImage) -> VoterPolicy:
        return _policy_in(image, self._defaults)

    async def _change(self, voters: VoterSet, reason: str) -> None:
        try:
            proposal = await self._quorum.change_voters(voters, CHANGE_TIMEOUT_S)
        except Exception:
            log.exception("changing the quorum's voters failed; a later pass tries again")
            return
        message = f"{reason}: {proposal.outcome.name} {proposal.reason}".strip()
        if message != self._last_message:
            self._last_message = message
            log.info(f"the quorum's voters are {', '.join(f'n{node}' for node in self._quorum.voters)}; {message}")


def expected_step(image: MetadataImage, voters: VoterSet, leader: int) -> VoterStep:
    """Predict the controller's next change of the voters, assuming its learners catch up. Works on any node."""
    members: dict[int, QuorumMember] = {number: _member(image, broker) for number, broker in image.brokers.items()}
    return _step(image, voters, leader, members, _policy_in(image, VoterPolicy()))


def _member(image: MetadataImage, broker: Broker) -> QuorumMember:
    """Build a QuorumMember from the metadata alone, assuming no lag, and 1 s of silence if the broker is fenced."""
    return QuorumMember(
        broker.broker_id,
        VoterEndpoint(broker.host, broker.port, broker.directory_id),
        broker.rack,
        silent_s=float(broker.fenced),
        may_vote=broker.willing,
        behind=0,
        is_responsive=not broker.fenced,
        machine=broker.machine,
        eligible=broker.eligible,
        has_successor=successor_of(image, broker) is not None,
    )


def _policy_in(image: MetadataImage, defaults: VoterPolicy) -> VoterPolicy:
    configs = image.broker_configs.get(ALL_BROKERS, {})
    voters, replace_ms = configs.get(QUORUM_VOTERS, AUTO), configs.get(QUORUM_REPLACE_MS)
    return VoterPolicy(
        None if voters == AUTO else int(voters),
        defaults.replace_s if replace_ms is None else int(replace_ms) / 1000,
        bool(image.retired),
    )


def _step(
    image: MetadataImage, voters: VoterSet, leader: int, members: Mapping[int, QuorumMember], policy: VoterPolicy
) -> VoterStep:
    gone = {node_id for node_id, endpoint in voters.items() if endpoint.directory_id in image.retired}
    return next_step(voters, leader, members, gone, policy, BEHIND_MAX)
