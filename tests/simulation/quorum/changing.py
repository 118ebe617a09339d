"""A quorum whose voters change while faults come and go.

Of six hosts, one or three vote at the beginning. The others are observers. A controller on the leader wants another
number of voters every few seconds, and replaces those that are silent. It takes its steps as the product does
(voter_planner.py), and all hosts have real quorum roles.

Sometimes all hosts get other addresses at once, perhaps those of each other. Then the nodes are started with the new
ones as ``--join``, and find each other as in the product. A host that loses its disk becomes a new node.
"""

import asyncio
import contextlib
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
from aiohttp import web

from ottla.raft.consensus.proposals import AppliedIndex, QuorumUnavailable
from ottla.raft.consensus.recovery import has_gone_back, takes_part
from ottla.raft.consensus.snapshot_manager import StateHooks
from ottla.raft.consensus.snapshot_transfer import SNAPSHOT_PATH
from ottla.raft.consensus.transport import RAFT_PATH
from ottla.raft.consensus.voter_changes import BEHIND_MAX
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterRecord
from ottla.raft.controller.voter_planner import QuorumMember, SlowLearners, VoterPolicy, next_step
from ottla.raft.membership.bootstrap import BootstrapHandler, BootstrapResult
from ottla.raft.membership.generations import GenerationWatch
from ottla.raft.membership.identity import DirectoryIdentity, LockedDirectory, Voter as Founder
from ottla.raft.membership.log_position import LogPosition
from ottla.raft.membership.observer import MetadataObserver
from ottla.raft.membership.observer_fetch import TAIL_PATH
from ottla.raft.membership.quorum_role import QuorumRole
from ottla.raft.peers.handshake import PeerIdentity
from ottla.raft.peers.identity import FIRST_GENERATION, Generation
from ottla.raft.peers.session import PeerSession

from ..crashing_storage import CrashingStorage, SeededRandomSource
from ..loop import SimulatedLoop
from .generation_checkers import GenerationCheckers
from .machine import Machine
from .voter import Voter
from .world import CLUSTER, PORT, QuorumWorld, rng_for

HOSTS = 6
IDENTITY = Path("/identity.json")
REPLACE_S = 2.0
MOVED_S = 10.0
"""The voters may need so much longer after a fault if they have to find each other first."""


class FollowsAnother(Exception):
    """A node must start again, because the quorum was recovered."""


class ChangingWorld(QuorumWorld):
    """Hosts with quorum roles, and a controller that changes its mind."""

    converging_s = 15.0

    def __init__(self, loop: SimulatedLoop, seed: int, size: int) -> None:
        super().__init__(loop, seed, size, founders=3 if seed % 3 else 1)
        self.policy = VoterPolicy(replace_s=REPLACE_S)
        self._keeping = rng_for(self, "keeper")
        self._heard: dict[tuple[str, int], float] = {}  # (leader's process, node) -> when it was heard
        self._teaching: dict[tuple[str, int], tuple[SlowLearners, tuple[int, ...]]] = {}  # by process and term
        self._is_calm = False
        self.wants_three = False  # until a majority of them is lost
        self._moves = 0
        self._keeps_until = 0.0
        self._lost: dict[int, VoterEndpoint] = {}  # nodes whose disks were deleted
        self._files: dict[tuple[str, Generation], VoterRecord] = {}  # each host's voters.json
        self.newest = FIRST_GENERATION  # the generation that clients follow
        self._followed: dict[str, Generation] = {}  # by process
        self.checkers = GenerationCheckers(self.checker, lambda process: self._followed.get(process, self.newest))
        self.checker = self.checkers  # type: ignore[assignment]

    def _endpoint(self, node_id: int, address: str) -> VoterEndpoint:
        return VoterEndpoint(address, PORT, f"v{node_id}")  # no other node is accepted there

    def move(self) -> None:
        """Give all hosts other addresses. Nothing may run meanwhile."""
        self.effects["other addresses of all"] += 1
        self.resuming_s = QuorumWorld.resuming_s + MOVED_S
        self._moves += 1
        addresses = [endpoint.host for endpoint in self._endpoints.values()]
        if self._moves % 2:  # those of each other
            addresses = addresses[1:] + addresses[:1]
        else:
            addresses = [f"10.0.{self._moves}.{number}" for number in self._endpoints]
        for number, address in zip(self._endpoints, addresses, strict=True):
            self._endpoints[number] = self._endpoint(number, address)
            self.loop.network.hosts[address] = f"v{number}"

    def replace_disk(self, host: str) -> None:
        """End a node for good. A new one with an empty disk and the next id gets its address."""
        self.power_loss(host)
        old, number = self.voters.pop(host), max(self._endpoints) + 1
        lost = self._lost[old.node_id] = self._endpoints.pop(old.node_id)
        new = Voter(f"v{number}", number, CrashingStorage(self.seed * 100 + number), old.clock)
        self.voters[new.host], self._endpoints[number] = new, self._endpoint(number, lost.host)
        self.loop.network.hosts[lost.host] = new.host
        self.checkers.add_host(new.host)
        self.effects["lost disk"] += 1

    # --- generations of the quorum ------------------------------------------------------------------------------------

    def identity(self, voter: Voter) -> DirectoryIdentity:
        """Return the identity on the host's disk."""
        if voter.storage.exists(IDENTITY):
            return msgspec.json.decode(voter.storage.read_bytes(IDENTITY), type=DirectoryIdentity)
        return DirectoryIdentity(
            directory_id=voter.directory,
            state="formed",
            node_id=voter.node_id,
            cluster_id=CLUSTER,
            voters=tuple(Founder(number, at.host, at.port, f"v{number}") for number, at in self.founders.items()),
        )

    def _cluster_name(self, voter: Voter) -> str:
        return self.identity(voter).generation.name_of(CLUSTER)

    def _home(self, voter: Voter) -> Path:
        return Path("/") / self.identity(voter).generation.directory

    def serving(self) -> list[Voter]:
        own = (voter for voter in super().serving() if voter.directory == voter.host)
        return [voter for voter in own if self._followed[voter.process or ""] == self.newest]

    def _ended_by_itself(self, voter: Voter, process: str, reason: BaseException) -> None:
        if isinstance(reason, FollowsAnother):
            self.effects["node that follows a recovered quorum"] += 1
            self._die(voter, power=False)
            self.start(voter.host)
        else:
            super()._ended_by_itself(voter, process, reason)

    def endpoint_of(self, voter: Voter) -> VoterEndpoint:
        """Return the present address of a node."""
        return self._endpoints[voter.node_id]

    # --- nodes --------------------------------------------------------------------------------------------------------

    def begin(self) -> None:
        self.loop.spawn("controller", self._keep())

    def calm_down(self) -> None:
        self._is_calm, self.policy = True, VoterPolicy(replace_s=REPLACE_S)

    def _make_quorum(  # type: ignore[override]
        self,
        voter: Voter,
        identity: PeerIdentity,
        machine: Machine,
        failed: "asyncio.Future[BaseException]",
        app: web.Application,
    ) -> Any:
        process, secret = identity.incarnation, b"secret" if self.seed % 2 else None
        plain = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=None))
        session = PeerSession(plain)
        rng: Any = SeededRandomSource(f"{self.seed} {process} observer")
        make_voter = super()._make_quorum
        handler = self._make_handler(voter, secret, rng)
        stored = handler.directory.identity
        generation = self._followed[process] = stored.generation
        formed = BootstrapResult(CLUSTER, voter.node_id, stored.voters, 1, generation)
        self.checkers.follow(generation)
        if voter.directory != voter.host:
            self.checkers.strangers.add(process)

        def make_observer(
            applied: AppliedIndex, place: LogPosition | None, contacts: VoterRecord | None
        ) -> MetadataObserver:
            return MetadataObserver(
                local=identity,
                founders=formed.founders,
                contacts=contacts or handler.known.newest or VoterRecord(0, self.founders),
                session=session,
                clock=voter.clock,
                rng=rng,
                secret=secret,
                apply=lambda index, term, data: self._observe(process, machine, index, term, data),
                state=StateHooks(machine.capture, machine.restore),
                committed=lambda: 0,
                run_blocking=lambda call: self.loop.run_in_executor(None, call),
                on_fatal=lambda error: None if failed.done() else failed.set_result(error),
                position=place,
                applied=applied,
                find_voters=lambda: handler.find_voters(plain, ()),
            )

        quorum_role = QuorumRole(
            voter.node_id,
            voter.clock,
            votes=takes_part(self._home(voter), voter.storage, is_founder=formed.is_founder),
            make_voter=lambda applied: make_voter(voter, identity, machine, failed, app, applied, formed.founders),
            make_observer=make_observer,
            catch_up=lambda: self._catch_up(voter),
            went_back=has_gone_back(self._home(voter), voter.storage),
            changed=partial(self._remember, (voter.directory, generation), handler),
            on_fatal=lambda error: None if failed.done() else failed.set_result(error),
        )
        handler.add_routes(app)
        app.router.add_get(RAFT_PATH, quorum_role.raft_handler)
        app.router.add_get(SNAPSHOT_PATH, quorum_role.snapshot_handler)
        app.router.add_get(TAIL_PATH, quorum_role.tail_handler)

        async def look() -> VoterRecord | None:
            return await handler.find_voters(plain, [f"{at.host}:{at.port}" for at in self._endpoints.values()])

        async def look_around() -> None:
            quorum_role.found(await handler.locate(plain, quorum_role.voters, ()))

        def silent() -> list[str]:
            unheard = [
                other for other in self.voters.values() if quorum_role.is_leader and not self._reaches(voter, other)
            ]
            return [f"{at.host}:{at.port}" for at in (self._endpoints[other.node_id] for other in unheard)]

        watch = GenerationWatch(
            handler.directory,
            handler.known,
            lambda call: self.loop.run_in_executor(None, call),
            query_all=look_around,
            notify=lambda addresses: handler.query_nodes(plain, addresses),
            silent=silent,
            has_leader=lambda: quorum_role.leader_id is not None,
            followed=lambda _: None if failed.done() else failed.set_result(FollowsAnother()),
        )

        async def follow_newer() -> None:
            try:
                await watch.run()
            except OSError as full:
                failed.set_result(full)

        self.loop.spawn(process, quorum_role.watch(look))
        self.loop.spawn(process, follow_newer())
        return quorum_role

    async def _catch_up(self, voter: Voter) -> None:
        """Wait until the host has applied a new entry, for which it asks a leader that it reaches."""
        while True:
            await asyncio.sleep(0.1)
            for leader in self.leaders():
                if leader.process is not None and voter.up and self._reaches(voter, leader):
                    asked = self.loop.spawn(leader.process, _barrier(leader.quorum))
                    await asyncio.wait([asked], timeout=3)
                    if asked.done() and (index := asked.result()) is not None:
                        with contextlib.suppress(TimeoutError):
                            return await voter.quorum.wait_applied(index, 3)
                    break

    def _make_handler(self, voter: Voter, secret: bytes | None, rng: Any) -> BootstrapHandler:
        """Return the handler of bootstrap requests to this node. All present addresses are in its ``--join``."""
        identity = self.identity(voter)
        join = [f"{at.host}:{at.port}" for at in self._endpoints.values()]
        handler = BootstrapHandler(LockedDirectory(Path("/"), voter.storage, identity), join, secret, rng)
        handler.known.newest = self._files.get((voter.directory, identity.generation), handler.known.newest)
        return handler

    def _remember(self, file: tuple[str, Generation], handler: BootstrapHandler, voters: VoterRecord) -> None:
        if voters.index:  # a recovered quorum has no founders to remember
            self._files[file] = voters
            handler.learn_voters(voters)

    def _observe(self, process: str, machine: Machine, index: int, term: int, data: bytes) -> bytes:
        with contextlib.suppress(ValueError):  # a poisoned command: observers, too, have it without an effect
            return self._apply(process, machine, index, term, data)
        return b""

    def change_voter_policy(self) -> None:
        """Let the controller want another number of voters, unless they must stay."""
        if not self._is_calm and not self.wants_three and self.loop.now >= self._keeps_until:
            self.policy = VoterPolicy(self._keeping.choice((None, 1, 3, 5)), REPLACE_S, self._keeping.random() < 0.5)

    def keep_voters(self, seconds: float) -> None:
        """Let the controller want at least three voters for a while.

        A leader cannot know that a voter has just lost its disk. If it removed another one then, no majority were left.
        """
        self._keeps_until = self.loop.now + seconds
        if self.policy.voters == 1:
            self.policy = VoterPolicy(3, REPLACE_S)

    async def _keep(self) -> None:
        while True:
            await asyncio.sleep(self._keeping.uniform(0.1, 0.4))
            if self._keeping.random() < 0.03:
                self.change_voter_policy()
            leaders = sorted(self.leaders(), key=lambda voter: voter.quorum.term)
            for leader in leaders:
                if leader.process is not None and leader.quorum.is_active and not self.loop.is_stopped(leader.process):
                    self.loop.spawn(leader.process, self._take_step(leader))

    def _reaches(self, one: Voter, other: Voter) -> bool:
        cuts = self.loop.network.cuts
        runs = other.up and other.process is not None and not self.loop.is_stopped(other.process)
        runs = runs and other.directory == other.host
        is_heard = runs and (one.host, other.host) not in cuts and (other.host, one.host) not in cuts
        return is_heard and self._followed[one.process or ""] == self._followed[other.process or ""]

    def converged(self) -> bool:
        """Also demand an odd number of voters, all of which exist and take part."""
        if not super().converged():
            return False
        voters = [self.voters.get(f"v{number}") for number in self.leaders()[0].quorum.voters]
        return len(voters) % 2 == 1 and all(voter is not None and voter.quorum.takes_part for voter in voters)

    async def _take_step(self, leader: Voter) -> None:
        quorum_role, now = leader.quorum, self.loop.now
        assert leader.process is not None
        members = {}
        for other in self.voters.values():
            if other is leader or self._reaches(leader, other):
                self._heard[leader.process, other.node_id] = now
            heard = self._heard.setdefault((leader.process, other.node_id), now)
            members[other.node_id] = QuorumMember(
                other.node_id,
                self._endpoints[other.node_id],
                silent_s=now - heard,
                behind=quorum_role.behind(other.node_id),
                is_responsive=quorum_role.is_responsive(other.node_id),
            )
        for node_id, endpoint in self._lost.items():
            heard = self._heard.setdefault((leader.process, node_id), now)
            members[node_id] = QuorumMember(
                node_id, endpoint, silent_s=now - heard, may_vote=False, is_responsive=False
            )
        slow, learners = self._teaching.get((leader.process, quorum_role.term), (SlowLearners(), ()))
        members = slow.marked(members, learners, BEHIND_MAX, now)
        step = next_step(quorum_role.voters, leader.node_id, members, (), self.policy, BEHIND_MAX)
        self._teaching[leader.process, quorum_role.term] = slow, tuple(step.learners)
        quorum_role.set_learners(step.learners)
        for other in self.voters.values():
            if self._reaches(leader, other) and other.process is not None:
                is_wanted = other.node_id in quorum_role.voters or other.node_id in step.learners
                self.loop.spawn(other.process, _tell(other.quorum, is_wanted))
        if step.transfers_leadership:
            quorum_role.transfer_leadership()
        elif step.voters is not None:
            self.effects["change of the voters"] += (
                await quorum_role.change_voters(step.voters, 2.0)
            ).outcome.name == "OK"


async def _barrier(quorum_role: QuorumRole) -> int | None:
    try:
        return await quorum_role.read_barrier(2.0)
    except QuorumUnavailable:
        return None


async def _tell(quorum_role: QuorumRole, is_wanted: bool) -> None:
    quorum_role.wanted(is_wanted)
