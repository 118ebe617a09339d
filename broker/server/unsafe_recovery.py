"""Begins a new quorum on this node, when an operator says that a majority of the voters is lost for good."""

import asyncio
from collections.abc import Callable
from functools import partial

import aiohttp
import structlog
from msgspec.structs import replace

from ottla.log.environment.randomness import RandomSource
from ottla.protocol.addresses import Address
from ottla.protocol.features import UNSAFE_RECOVERY_LEVEL
from ottla.raft.consensus.snapshot import SnapshotDamaged
from ottla.raft.consensus.voter_set import VoterEndpoint
from ottla.raft.consensus.wal_format import WalDamaged
from ottla.raft.membership.bootstrap import BootstrapHandler, url_of
from ottla.raft.membership.generations import RecoveredQuorum
from ottla.raft.membership.unsafe_recovery import (
    BeginRecovery,
    GenerationSuperseded,
    RecoverableMetadata,
    RecoveryRefused,
    Survivor,
    SurvivorUnreachable,
    ask_survivor,
    begin_generation,
    why_not_lost,
)
from ottla.raft.peers.handshake import PeerIdentity

from ..resources.environment import Executors
from .components import Components
from .startup import RestartRequired

log = structlog.get_logger(__name__)


TAG_BYTES = 4


class UnsafeRecovery:
    """Describes this node's metadata, and makes it the only voter of a new quorum.

    ``restart`` is called when the node must start again. After a failed attempt it follows the old quorum as before.
    """

    def __init__(
        self,
        parts: Components,
        local: PeerIdentity,
        desk: BootstrapHandler,
        session: aiohttp.ClientSession,
        workers: Executors,
        chance: RandomSource,
        restart: Callable[[RestartRequired], None],
    ) -> None:
        self._parts = parts
        self._local = local
        self._desk = desk
        self._session = session
        self._workers = workers
        self._chance = chance
        self._restart = restart
        self._is_over = False  # the node ends, and another one follows

    async def look(self, challenge: str) -> Survivor:
        """Return the description of this node."""
        parts, identity = self._parts, self._desk.directory.identity
        last = parts.quorum.last_entry if parts.quorum.takes_part else await parts.copies.newest()
        leader = parts.quorum.leader_id
        assert identity.cluster_id is not None
        return Survivor(
            node_id=parts.node_id,
            cluster_id=identity.cluster_id,
            generation=identity.generation,
            is_voter=parts.quorum.takes_part,
            index=last.index,
            term=last.term,
            leader_id=leader,
            voters={number: str(Address(each.host, each.port)) for number, each in parts.voters.items()},
            members=tuple(self._desk.addresses(parts.members())),
            challenge=challenge,
        )

    async def begin(self, begin: BeginRecovery) -> Survivor:
        """Begin a new quorum, and start this node again. Raises RecoveryRefused, which means that nothing changed."""
        parts, directory = self._parts, self._desk.directory
        if begin.cluster_id != directory.identity.cluster_id:
            raise RecoveryRefused(f"this is cluster {directory.identity.cluster_id}, not {begin.cluster_id}")
        if parts.seal.level < UNSAFE_RECOVERY_LEVEL:
            raise RecoveryRefused(
                f"this needs level {UNSAFE_RECOVERY_LEVEL}, but the cluster is at level {parts.seal.level}"
            )
        own = await self._check_loss()
        if self._is_over:
            raise RecoveryRefused("this node is starting again")
        try:
            await parts.copies.save()
        except OSError as problem:
            raise RecoveryRefused(f"the disk does not store the metadata: {problem}") from problem
        self._is_over = True
        await parts.quorum.stop()  # from here on this node gives no vote in the old quorum
        endpoint = VoterEndpoint(self._local.host, self._local.port, self._local.directory_id)
        try:
            recovered = await self._workers.run_for_raft(partial(self._convert, endpoint))
        except (GenerationSuperseded, WalDamaged, SnapshotDamaged, ValueError, OSError) as problem:
            log.error("quorum.recovery_failed", problem=str(problem))
            self._restart(RestartRequired(f"no new quorum began: {problem}", code="OTTLA-RECOVERY-FAILED"))
            raise RecoveryRefused(f"no new quorum began: {problem}") from problem
        log.warning("quorum.recovered", generation=str(recovered.generation), index=recovered.voters.index)
        self._restart(RestartRequired(f"this node begins generation {recovered.generation} of the quorum"))
        begins = {"generation": recovered.generation, "index": recovered.voters.index, "is_voter": True}
        return replace(own, voters={own.node_id: str(Address(endpoint.host, endpoint.port))}, **begins)

    def _convert(self, endpoint: VoterEndpoint) -> RecoveredQuorum:
        directory, tag = self._desk.directory, self._chance.token_bytes(TAG_BYTES).hex()
        heir = RecoverableMetadata(directory.identity.cluster_id or "", directory.identity.founded_level)
        return begin_generation(directory, self._parts.generation, endpoint, heir, tag)

    async def _check_loss(self) -> Survivor:
        """Return what this node has. Raises RecoveryRefused if there may be a leader, now or soon."""
        here = str(Address(self._local.host, self._local.port))
        others = [place for place in self._desk.addresses(self._parts.members()) if place != here]
        answers = await asyncio.gather(*map(self._ask, others))
        own = await self.look("")  # only now: there may be a leader since the others were asked
        why = why_not_lost(own, [answer for answer in answers if answer is not None])
        if why is not None:
            raise RecoveryRefused(why)
        return own

    async def _ask(self, address: str) -> Survivor | None:
        try:
            return await ask_survivor(self._session, url_of(address), self._desk.secret, self._chance)
        except SurvivorUnreachable:
            return None
