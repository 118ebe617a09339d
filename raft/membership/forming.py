"""Forming a cluster over HTTP: nodes ask each other with ``POST /internal/forming`` until they can decide.

forming_rules.py has the decision. A node that is no voter of a formed cluster joins it as an observer (joining.py).
"""

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial

import aiohttp

from ..consensus.group_commit import RunSync
from ..consensus.voter_set import VoterSet
from ..peers.generation import FIRST_GENERATION, Generation
from ..peers.levels import KNOWN
from .forming_desk import BootstrapHandler, ask_node, url_of
from .forming_rules import (
    JOIN_MISMATCH,
    AdoptVoters,
    BootstrapDecision,
    BootstrapResponse,
    LocalState,
    Observe,
    Refuse,
    Wait,
    WriteVoters,
    decide_forming,
    split_address,
    split_text,
)
from .identity import DirectoryIdentity, Voter, cluster_id_of, founders_of
from .joining import JoinRefused, join_cluster
from .known_voters import save_known_voters

log = logging.getLogger(__name__)

JOIN_REFUSED = "OTTLA-JOIN-REFUSED"
POLL_FIRST_S = 0.05
POLL_MAX_S = 1.0
MOVED_TRIES = 30
"""So often a node asks whether its cluster has moved to the addresses in ``--join``, until one answers."""


class BootstrapRefused(Exception):
    """This node cannot join the cluster that it was given. ``code`` and the message are for the operator."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"{code}: {message}")
        self.code = code
        self.message = message


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """The cluster that this node belongs to. ``voter`` is None for an observer; a voter's position is its node id."""

    cluster_id: str
    node_id: int
    voters: tuple[Voter, ...]
    founded_level: int  # the level at which the cluster began
    generation: Generation = FIRST_GENERATION  # of the quorum that this node follows

    @property
    def name(self) -> str:
        """The name by which the nodes of this generation call the cluster."""
        return self.generation.name_of(self.cluster_id)

    @property
    def founders(self) -> VoterSet:
        """The nodes that vote until a record in the log says otherwise. A recovered quorum has none.

        Otherwise a node that has nothing of its log yet could take itself for a voter, and lead by the old rules.
        """
        is_first = self.generation == FIRST_GENERATION
        return founders_of(self.voters) if is_first else VoterSet({})

    @property
    def is_founder(self) -> bool:
        """Whether this node votes until a record in its log says otherwise."""
        return self.node_id in self.founders

    @property
    def voter(self) -> Voter | None:
        """This node in the voter set; None for an observer."""
        return next((voter for voter in self.voters if voter.position == self.node_id), None)


async def form(
    desk: BootstrapHandler,
    *,
    host: str,
    port: int,
    session: aiohttp.ClientSession,
    run_blocking: RunSync,
    report: Callable[[str], None],
) -> BootstrapResult:
    """Form or join a cluster, or read from the data directory which cluster this node belongs to.

    This waits without a limit. ``host`` and ``port`` are the address of a node without a ``join`` list. ``report`` is
    called with a line of text whenever the reason for waiting changes. Raises BootstrapRefused.
    """
    identity = desk.directory.identity
    if identity.state == "formed":
        known = _is_of(identity, desk.local.join) or desk.known.newest is not None
        return _remembered(desk.local, identity, is_known=known or await _has_moved(desk, session))
    if not desk.local.join:
        alone = (Voter(1, host, port, identity.directory_id),)
        return await _become(desk, WriteVoters(alone, 1, KNOWN.newest), run_blocking)
    desk.local = replace(desk.local, address=f"{host.lower()}:{port}")
    said: tuple[str, ...] = ()
    poll_s = POLL_FIRST_S
    while True:
        match await _ask_all(desk, session):
            case Observe() as observed:
                return await _become(desk, await _join(desk, observed, session, report), run_blocking)
            case Refuse(code, message):
                raise BootstrapRefused(code, message)
            case (WriteVoters() | AdoptVoters()) as decision:
                return await _become(desk, decision, run_blocking)
            case Wait(waiting_for):
                if waiting_for != said:
                    report("waiting for " + ", ".join(waiting_for) + _absence(desk, host, port))
                    said, poll_s = waiting_for, POLL_FIRST_S
        poll_s = await _pause(desk, poll_s)


def _absence(desk: BootstrapHandler, host: str, port: int) -> str:
    """Return a warning if no address in the list is this node's, and none has led to it; otherwise ""."""
    if desk.found_itself or (host.lower(), port) in map(split_address, desk.local.join):
        return ""
    return (
        f"; this node listens on {host}:{port}, which --join does not name: it joins as an observer, once there is a "
        "cluster. To form one, put the address at which others reach this node into every node's --join"
    )


async def _pause(desk: BootstrapHandler, poll_s: float) -> float:
    """Wait before asking again, for less time if a new node asks. Returns the length of the next pause."""
    await asyncio.sleep(POLL_FIRST_S)
    desk.asked.clear()
    try:
        async with asyncio.timeout(poll_s - POLL_FIRST_S):
            await desk.asked.wait()
        return POLL_FIRST_S
    except TimeoutError:
        return min(poll_s * 1.5, POLL_MAX_S)


async def _has_moved(desk: BootstrapHandler, session: aiohttp.ClientSession) -> bool:
    """Return whether this node's cluster is at the addresses in the list now, which are all new.

    This waits for another node of it for a while, because all of them may be starting.
    """
    identity, join = desk.directory.identity, desk.local.join
    if {split_text(voter.address) for voter in identity.voters} & {split_text(address) for address in join}:
        return False
    for _ in range(MOVED_TRIES):
        answers = await asyncio.gather(*(ask_node(desk, session, address) for address in join))
        told = [each for each in answers if isinstance(each, BootstrapResponse)]
        others = {each.cluster_id for each in told if each.node_nonce != desk.local.node_nonce} - {None}
        if others or len(told) == len(join):
            return others <= {identity.cluster_id}
        await asyncio.sleep(POLL_MAX_S)
    return False


def _remembered(local: LocalState, identity: DirectoryIdentity, *, is_known: bool) -> BootstrapResult:
    assert identity.cluster_id is not None
    assert identity.node_id is not None
    if not is_known:
        raise BootstrapRefused(
            JOIN_MISMATCH,
            f"this node's cluster was formed by {','.join(voter.address for voter in identity.voters)}, but it was "
            f"started with --join {','.join(local.join)}. Use the former list, or none: the voters change by "
            "themselves.",
        )
    return BootstrapResult(
        identity.cluster_id, identity.node_id, identity.voters, identity.founded_level, identity.generation
    )


def _is_of(identity: DirectoryIdentity, join: tuple[str, ...]) -> bool:
    """Return whether a ``--join`` list fits the cluster in this data directory.

    A founder's list must name all founders; others may have joined since. An observer's list must name at least one of
    them, or be the list it joined with.
    """
    voters = {split_text(voter.address) for voter in identity.voters}
    named = {split_text(address) for address in join}
    if not named or named >= voters:
        return True
    return not identity.is_voter and (join == identity.joined_by or bool(named & voters))


async def _join(
    desk: BootstrapHandler, observed: Observe, session: aiohttp.ClientSession, report: Callable[[str], None]
) -> AdoptVoters:
    """Get a node id from any node of the cluster."""
    voters, level = observed.voters, observed.founded_level
    addresses = dict.fromkeys((*desk.local.join, *(voter.address for voter in voters)))
    try:
        node_id = await join_cluster(
            session,
            [url_of(address) for address in addresses],
            secret=desk.secret,
            chance=desk.chance,
            cluster_id=observed.generation.name_of(cluster_id_of(voters, level)),
            directory_id=desk.local.directory_id,
            report=report,
        )
    except JoinRefused as refused:
        raise BootstrapRefused(JOIN_REFUSED, str(refused)) from refused
    return AdoptVoters(voters, node_id, level, observed.generation)


async def _become(
    desk: BootstrapHandler, decision: WriteVoters | AdoptVoters, run_blocking: RunSync
) -> BootstrapResult:
    # Save the identity before others can see it, so that no node adopts what this one could still forget.
    cluster_id = cluster_id_of(decision.voters, decision.founded_level)
    generation = decision.generation if isinstance(decision, AdoptVoters) else FIRST_GENERATION
    identity = DirectoryIdentity(
        format_version=decision.founded_level,  # no older release starts on it
        directory_id=desk.directory.identity.directory_id,
        state="formed",
        node_id=decision.node_id,
        cluster_id=cluster_id,
        voters=decision.voters,
        joined_by=() if decision.node_id <= len(decision.voters) else desk.local.join,
        founded_level=decision.founded_level,
        generation=generation,
    )
    if (newest := desk.known.newest) is not None:
        await run_blocking(partial(save_known_voters, desk.directory.path, desk.directory.storage, newest, generation))
    await run_blocking(lambda: desk.directory.save(identity))
    return BootstrapResult(cluster_id, decision.node_id, decision.voters, decision.founded_level, generation)


async def _ask_all(desk: BootstrapHandler, session: aiohttp.ClientSession) -> BootstrapDecision:
    answers = await asyncio.gather(*(ask_node(desk, session, address) for address in desk.local.join))
    told = [answer for answer in answers if isinstance(answer, BootstrapResponse)]
    desk.known.learn(told)
    desk.found_itself = desk.found_itself or any(answer.node_nonce == desk.local.node_nonce for answer in told)
    return decide_forming(desk.local, dict(zip(desk.local.join, answers, strict=True)))
