"""Begins a new quorum on this node, when an operator declares that a majority of the voters is lost for good."""

import asyncio
from collections.abc import Callable
from functools import partial

import aiohttp
import structlog
from msgspec.structs import replace

from ottla.common.randomness import RandomSource
from ottla.protocol.addresses import Address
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
    begin_generation,
    query_survivor,
    recovery_error,
)
from ottla.raft.peers.handshake import PeerIdentity

from ..resources.environment import Executors
from .components import Components
from .startup import RestartRequired

log = structlog.get_logger(__name__)


TAG_BYTES = 4


class UnsafeRecovery:
    """Describes this node's copy of the metadata, and on request makes the node the only voter of a new quorum.

    ``restart`` is called when the node must start again. If the recovery has failed, the node then uses the old quorum.
    """

    def __init__(
        self,
        components: Components,
        local: PeerIdentity,
        handler: BootstrapHandler,
        session: aiohttp.ClientSession,
        workers: Executors,
        rng: RandomSource,
        restart: Callable[[RestartRequired], None],
    ) -> None:
        self._components = components
        self._local = local
        self._handler = handler
        self._session = session
        self._workers = workers
        self._rng = rng
        self._restart = restart
        self._is_over = False  # the node ends, and another one follows

    async def look(self, challenge: str) -> Survivor:
        """Describe this node's view of the quorum: its last log entry, the leader, the voters and the members."""
        components, identity = self._components, self._handler.directory.identity
        last = components.quorum.last_entry if components.quorum.takes_part else await components.copies.newest()
        leader = components.quorum.leader_id
        assert identity.cluster_id is not None
        return Survivor(
            node_id=components.node_id,
            cluster_id=identity.cluster_id,
            generation=identity.generation,
            is_voter=components.quorum.takes_part,
            index=last.index,
            term=last.term,
            leader_id=leader,
            voters={number: str(Address(each.host, each.port)) for number, each in components.voters.items()},
            members=tuple(self._handler.addresses(components.members())),
            challenge=challenge,
        )

    async def begin(self, begin: BeginRecovery) -> Survivor:
        """Start a new quorum from this node's metadata, and restart the node. Raises RecoveryRefused on failure."""
        components, directory = self._components, self._handler.directory
        if begin.cluster_id != directory.identity.cluster_id:
            raise RecoveryRefused(f"this is cluster {directory.identity.cluster_id}, not {begin.cluster_id}")
        own = await self._check_loss()
        if self._is_over:
            raise RecoveryRefused("this node is starting again")
        try:
            await components.copies.save()
        except OSError as problem:
            raise RecoveryRefused(f"the disk does not store the metadata: {problem}") from problem
        self._is_over = True
        await components.quorum.stop()  # from here on this node gives no vote in the old quorum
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
        directory, tag = self._handler.directory, self._rng.token_bytes(TAG_BYTES).hex()
        recovered = RecoverableMetadata(
            directory.identity.cluster_id or "",
            directory.identity.founded_level,
            is_secured=directory.identity.founded_secured,
        )
        return begin_generation(directory, self._components.generation, endpoint, recovered, tag)

    async def _check_loss(self) -> Survivor:
        """Check that the quorum is lost, and return this node's description. Raises RecoveryRefused otherwise."""
        here = str(Address(self._local.host, self._local.port))
        others = [address for address in self._handler.addresses(self._components.members()) if address != here]
        responses = await asyncio.gather(*map(self._query, others))
        own = await self.look("")  # only now: there may be a leader since the others were queried
        reason = recovery_error(own, [response for response in responses if response is not None])
        if reason is not None:
            raise RecoveryRefused(reason)
        return own

    async def _query(self, address: str) -> Survivor | None:
        try:
            return await query_survivor(self._session, url_of(address), self._handler.secret, self._rng)
        except SurvivorUnreachable:
            return None
