"""Random histories of controllers that keep the voters, while nodes die, restart, leave and are upgraded.

Each node has a real engine, metadata, controller and downgrade guard. The rest of a node is a few lines here: it
registers and sends heartbeats by direct calls, and follows the leader's level as an observer would. Every record of the
voters and every rise of the level must have a reason in the real events of the history.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import Any

from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId
from ottla.raft.consensus.proposals import Proposal, ProposalStatus, failed, proposal_of
from ottla.raft.consensus.pysyncobj_core import Applied
from ottla.raft.consensus.voter_set import VoterEndpoint, VoterSet
from ottla.raft.controller.controller import Controller, ControllerSettings, Heartbeat
from ottla.raft.controller.voter_manager import VoterManager
from ottla.raft.controller.voter_planner import VoterPolicy
from ottla.raft.membership.identity import DowngradeGuard, LockedDirectory, open_directory
from ottla.raft.metadata.commands import (
    Body,
    Command,
    LongConfigChange,
    OpenLevel,
    RegisterBroker,
    RetireNode,
    SetLevel,
)
from ottla.raft.metadata.image import empty_image
from ottla.raft.metadata.legacy import AlterConfigs2, decode_stored, upgraded
from ottla.raft.metadata.results import CommandResult, Done, Registered, decode_result
from ottla.raft.metadata.state_machine import MetadataStateMachine
from ottla.raft.peers.feature_levels import KNOWN, SupportedLevels
from tests.simulation.loop import SimulatedLoop

from .cluster import Boom, CrashingStorage, SeededRandomSource, VirtualClock
from .watched_voters import WatchedVoter, WatchedWorld

STEP_S = 0.05
HEARTBEAT_S = 0.4
SETTINGS = ControllerSettings(session_s=1.5)
REPLACE_S = 5.0
"""This stands for the five minutes after which a silent voter is replaced."""
NOTICED_S = 3.0
"""After so long a controller must know what has happened to a node: a session, a heartbeat and some delay."""
SETTLED_S = 10.0
"""When all nodes run again, the voters must be complete within this time."""
DATA = Path("/data")


@dataclass
class Host:
    """The real state of a node, whatever a controller believes."""

    disk: Any  # has its identity
    is_new: bool  # it has the release that knows the newest level
    rack: str | None = None
    runs: int = 0
    away_since: float | None = None  # it is down or cut off
    was_away: tuple[float, float] = (0.0, 0.0)  # the last absence that has ended
    is_member: bool = False
    is_retired: bool = False
    showed_new_at: float = float("-inf")  # its last heartbeat, if the new release sent it

    def absence_s(self, now: float) -> float:
        """Return for how long the node is away, or was away until a moment ago."""
        began, ended = self.was_away
        recent = ended - began if now - ended < NOTICED_S else 0.0
        return recent if self.away_since is None else max(recent, now - self.away_since)


class Node(WatchedVoter):
    """One run of a node. It is also the quorum that its controller uses."""

    def __init__(self, world: "KeptWorld", node_id: int) -> None:
        self.machine = MetadataStateMachine(empty_image("c", world.founded_level))
        super().__init__(world, node_id)
        self.kept, self.host = world, world.hosts[node_id]
        self.host.runs += 1
        self.process = f"n{node_id}#{self.host.runs}"
        self.seal = DowngradeGuard(_opened(self.host.disk), self._write_slowly)
        self._listeners: list[Callable[[], None]] = []
        self._announced: object = None
        self.controller = Controller(
            quorum=self,
            machine=self.machine,
            clock=VirtualClock(world),
            settings=SETTINGS,
            probe=world.accepts_connections,
            voters=lambda: self.voters.keys(),
            voter_manager=VoterManager(self, VoterPolicy(replace_s=REPLACE_S)),
        )
        # These nodes do not probe each other, so all would count as unreachable.
        self.controller._demote = self.controller._awaits_probes = lambda *_: None
        for work in (self.controller.run(), self.seal.run(), self._stay_registered()):
            world.watch(world.loop.spawn(self.process, work))

    def _apply(self, index: int, term: int, command: bytes) -> bytes:
        super()._apply(index, term, command)
        return self.machine.apply(index, term, command)

    def tick(self) -> None:
        super().tick()
        if (seen := (self.is_active, self.term, self.applied_index)) != self._announced:
            self._announced = seen
            for listener in self._listeners:
                listener()

    async def _write_slowly(self, write: Callable[[], Any]) -> Any:
        await asyncio.sleep(self.world.random.choice((0.01, 0.3, 2.0)))
        return write()

    async def _stay_registered(self) -> None:
        me, epoch = BrokerId(self.id), BrokerEpoch(0)
        levels = KNOWN if self.host.is_new else SupportedLevels(1, KNOWN.oldest)
        while True:
            await asyncio.sleep(HEARTBEAT_S * self.world.random.uniform(0.5, 1))
            leader = self.kept.active()
            if leader is None or (leader is not self and (self.id, leader.id) not in self.world.up):
                continue
            if not epoch:
                body = RegisterBroker(me, self.process, DirectoryId(f"d{me}"), "h", me, self.host.rack, unclean=False)
                result = await self.kept.ask(leader, body)
                if not isinstance(result, Registered):
                    continue
                epoch, self.host.is_member = result.broker_epoch, not self.host.is_retired
            if self.host.is_new:
                self.seal.follow(leader.machine.image.feature_level)
            self.host.showed_new_at = self.world.now if self.host.is_new else float("-inf")
            beat = Heartbeat(me, epoch, leader.applied_index, None, levels, self.seal.level)
            self.kept.loop.context_of(leader.process).run(leader.controller.heartbeat, beat)

    # --- the quorum, as MetadataQuorum offers it ----------------------------------------------------------------------

    is_active = property(lambda self: self.core.is_active)
    leader_id = property(lambda self: self.core.leader_id)
    term = property(lambda self: self.core.term)
    commit_index = property(lambda self: self.core.commit_index)
    applied_index = property(lambda self: self.core.applied_index)
    voters = property(lambda self: self.core.voters)

    def add_listener(self, callback: Callable[[], None]) -> None:
        self._listeners.append(callback)

    def set_learners(self, learners: Mapping[int, VoterEndpoint]) -> None:
        self.core.set_learners(learners)

    def behind(self, node_id: int) -> int | None:
        return self.core.behind(node_id)

    def is_responsive(self, node_id: int) -> bool:
        return node_id in self.core.responsive_nodes()

    def transfer_leadership(self) -> bool:
        return self.core.transfer_leadership()

    async def propose(self, command: bytes, timeout_s: float) -> Proposal:  # type: ignore[override]
        self.kept.judge_command(upgraded(decode_stored(command)).body)
        return await _outcome(lambda done: self.core.propose(command, done), timeout_s)

    async def change_voters(self, wanted: VoterSet, timeout_s: float | None = None) -> Proposal:
        return await _outcome(lambda done: self.kept.change(self, wanted, done), timeout_s)


async def _outcome(begin: Callable[[Callable[[Applied], None]], str | None], timeout_s: float | None) -> Proposal:
    future: asyncio.Future[Applied] = asyncio.get_running_loop().create_future()
    if (reason := begin(lambda applied: None if future.done() else future.set_result(applied))) is not None:
        return failed(reason)
    await asyncio.wait([future], timeout=timeout_s)
    return proposal_of(future.result()) if future.done() else Proposal(ProposalStatus.UNKNOWN, None, None, "TIMEOUT")


def _opened(disk: Any) -> LockedDirectory:
    with open_directory(DATA, disk, SeededRandomSource()) as directory:
        return directory


class KeptWorld(WatchedWorld):
    """``size`` nodes, of which ``voters`` are founders. Below the newest level they begin with the older release."""

    voters: dict[int, Node]  # type: ignore[assignment]

    def __init__(self, loop: SimulatedLoop, seed: int, size: int, voters: int, level: int) -> None:
        self.loop = loop
        self.founded_level = level
        self.hosts = {node: Host(CrashingStorage(seed), is_new=level > KNOWN.oldest) for node in range(1, size + 1)}
        racks = Random(f"racks {seed}")
        for host in self.hosts.values():
            host.rack = racks.choice("abc") if seed % 5 == 4 else None
            directory = _opened(host.disk)
            directory.save(replace(directory.identity, format_version=level))
        self.broken: BaseException | None = None  # controllers log errors and go on, so the first is kept here
        self.policy: int | None = None  # the number of voters that the operator has set
        self.former_policies: list[int | None] = []  # those that may still be in force
        self.is_finalizing = False
        self.leader_dies_in_change = False
        super().__init__(seed, size, voters=voters)

    def watch(self, task: "asyncio.Task[None]") -> None:
        """Let an error of this task end the history."""
        task.add_done_callback(lambda _: None if task.cancelled() else self._breaks(task.exception()))

    def _breaks(self, error: BaseException | None) -> None:
        self.broken = self.broken or error

    # --- the lives of nodes -------------------------------------------------------------------------------------------

    def start(self, node_id: int) -> Node:
        self.voters[node_id] = node = Node(self, node_id)
        return node

    def stop(self, node_id: int) -> None:
        """Cut the power of a node that runs."""
        if node_id in self.voters:
            host = self.hosts[node_id]
            self.loop.kill(self.voters[node_id].process)
            self.crash(node_id, power=True)
            host.disk = host.disk.crash(node_id)
            host.away_since = host.away_since or self.now

    def cut_off(self, node_id: int) -> None:
        self.isolate(node_id)
        self.hosts[node_id].away_since = self.hosts[node_id].away_since or self.now

    def bring_back(self, node_id: int) -> None:
        """Start a node if it is down, and connect it to all that are there."""
        host = self.hosts[node_id]
        if node_id not in self.voters:
            self.start(node_id)
        if host.away_since is not None:
            host.was_away, host.away_since = (host.away_since, self.now), None
        for other in self.voters:
            self.link(node_id, other, self.hosts[other].away_since is None)

    async def accepts_connections(self, host: str, port: int) -> bool:
        return port in self.voters

    def active(self) -> Node | None:
        leading = [node for node in self.voters.values() if node.is_active]
        return max(leading, key=lambda node: node.term, default=None)

    async def ask(self, leader: Node, body: Body) -> CommandResult | None:
        """Submit a command to a leader. None means that no answer came."""
        asking = self.loop.spawn(leader.process, leader.controller.submit(Command(0, None, body)))
        await asyncio.wait([asking], timeout=2)
        result = asking.result().result if asking.done() else None
        return None if result is None else decode_result(result)

    async def go_on(self) -> None:
        """Run the engines, and raise the first broken promise."""
        while self.broken is None:
            await asyncio.sleep(STEP_S)
            self.run(STEP_S / 2, STEP_S)
        raise self.broken

    # --- promises -----------------------------------------------------------------------------------------------------

    def members(self) -> list[int]:
        return [node for node, host in self.hosts.items() if host.is_member]

    def change(self, leader: WatchedVoter, wanted: VoterSet, done: Callable[[Applied], None]) -> str | None:
        old = self.newest(leader)[1]
        try:
            reason = super().change(leader, wanted, done)
        except Boom as boom:
            self._breaks(boom)
            raise
        if reason is None:
            if (wrong := self._why_unfounded(old, frozenset(wanted))) is not None:
                self._breaks(Boom(f"the voters {sorted(old)} became {sorted(wanted)}, but {wrong}"))
            if self.leader_dies_in_change:
                self.leader_dies_in_change = False
                self.loop.call_later(self.random.uniform(0, 0.25), self.stop, leader.id)
        return reason

    def _why_unfounded(self, old: frozenset[int], new: frozenset[int]) -> str | None:
        for node in new - old:
            if not self.hosts[node].is_member:
                return f"node {node} is no member"
        for node in old - new:
            host = self.hosts[node]
            if not host.is_member or len(old) > min(map(self._enough, [self.policy, *self.former_policies])):
                return None
            if host.absence_s(self.now) < REPLACE_S - NOTICED_S / 2:
                return f"node {node} was away for {host.absence_s(self.now):.1f} s only"
            spare = [self.hosts[other] for other in self.members() if other not in old]
            if not any(each.away_since is None or self.now - each.away_since < NOTICED_S for each in spare):
                return f"no node can replace node {node}"
            if len(new) < self._enough(self.policy) - 1 and len(new) % 2:
                return "the voter that was removed before is not replaced yet"
        return None

    def _enough(self, policy: int | None) -> int:
        """Return the number of voters that the operator wants, or that suits the members."""
        members = len(self.members())
        return policy or (1 if members < 3 else 3 if members < 5 else 5)

    def judge_command(self, body: Body) -> None:
        """Check a command that a controller proposes."""
        if isinstance(body, RetireNode):
            self.hosts[body.broker_id].is_member = False
        for node in self.members() if isinstance(body, OpenLevel) else ():
            if _opened(self.hosts[node].disk).identity.format_version < body.level:
                self._breaks(Boom(f"the level opens, but an older release can start on the disk of node {node}"))
        levels = [node.machine.image.feature_level for node in self.voters.values()]
        if not isinstance(body, SetLevel) or KNOWN.newest in levels:
            return
        if not self.is_finalizing:
            self._breaks(Boom("the level rises, but nobody has asked for that"))
        for node in self.members():
            if self.now - self.hosts[node].showed_new_at > NOTICED_S:
                self._breaks(Boom(f"the level rises, but node {node} is silent or has the older release"))

    def why_unsettled(self) -> str | None:
        """Return what the voters lack while all members run, or None."""
        leader = self.active()
        if leader is None:
            return "nobody leads"
        (index, voters), members = self.newest(leader), self.members()
        listed = sorted(leader.machine.image.brokers)
        if listed != members:
            return f"the cluster lists {listed}, but its members are {members}"
        wanted = min(self._enough(self.policy), len(members) - 1 + len(members) % 2)
        if index > leader.commit_index or not voters <= set(members) or len(voters) != wanted:
            return f"{sorted(voters)} vote, but {wanted} of {members} should"
        return None


class Operator:
    """Does one random thing after another. After each, all nodes return, and the voters must become complete."""

    def __init__(self, world: KeptWorld) -> None:
        self.world, self.rng = world, world.random

    async def work(self, scenes: int) -> None:
        world = self.world
        await self._until(lambda: None if world.members() == world.ids else "not all nodes have registered")
        if world.founded_level == KNOWN.oldest:
            await self._upgrade()
        else:
            world.leader_dies_in_change = self.rng.random() < 0.5
        await self._settle()
        choices = (self._deaths, self._restarts, self._decommission, self._other_number, self._other_leader)
        for _ in range(scenes):
            world.leader_dies_in_change = self.rng.random() < 0.4
            await self.rng.choice(choices)()
            await self._settle()
        await asyncio.sleep(NOTICED_S)
        records = len(world.written)
        await asyncio.sleep(NOTICED_S)
        if len(world.written) > records:
            raise Boom("the voters go on changing, although nothing happens")

    async def _pause(self, least_s: float, most_s: float) -> None:
        await asyncio.sleep(self.rng.uniform(least_s, most_s))

    async def _until(self, why_not: Callable[[], str | None], meanwhile: Callable[[], None] = lambda: None) -> None:
        deadline = self.world.now + SETTLED_S
        while (reason := why_not()) is not None:
            if self.world.now > deadline:
                raise Boom(f"after {SETTLED_S:g} s without a fault {reason}")
            await asyncio.sleep(0.3)
            meanwhile()

    async def _settle(self) -> None:
        def bring_all_back() -> None:
            for node in self.world.members():
                self.world.bring_back(node)

        bring_all_back()
        await self._until(self.world.why_unsettled, bring_all_back)
        self.world.former_policies, self.world.leader_dies_in_change = [], False

    async def _submit(self, body: Body) -> bool:
        leader = self.world.active()
        return leader is not None and await self.world.ask(leader, body) == Done()

    async def _retry_forever(self, body: Body) -> None:
        for _ in range(50):
            if await self._submit(body):
                return
            await asyncio.sleep(0.3)
            for node in self.world.members():
                if not self.world.hosts[node].is_retired:
                    self.world.bring_back(node)
        raise Boom(f"the cluster does not accept {body}")

    def _some_voters(self, most: int) -> list[int]:
        leader = self.world.active()
        voters = self.world.members() if leader is None else list(leader.voters)
        return self.rng.sample(voters, self.rng.randint(1, min(most, len(voters))))

    async def _deaths(self) -> None:
        """Voters die or are cut off, together or one long after the other. Sometimes another node dies, too."""
        apart_s = self.rng.choice((0.0, 1.0, REPLACE_S + 2))
        for node in [*self._some_voters(3), *self.rng.sample(self.world.members(), self.rng.randrange(2))]:
            self.rng.choice((self.world.stop, self.world.cut_off))(node)
            await asyncio.sleep(apart_s)
        await self._pause(REPLACE_S - apart_s, REPLACE_S + 3 - apart_s)

    async def _restarts(self) -> None:
        """All nodes restart, about a second apart."""
        for node in self.rng.sample(self.world.members(), len(self.world.members())):
            self.world.stop(node)
            await self._pause(0.5, 1.5)
            self.world.bring_back(node)

    async def _decommission(self) -> None:
        """A voter is stopped and removed. Later its machine starts it again."""
        world, (node,) = self.world, self._some_voters(1)
        leader = world.active()
        if leader is None or len(leader.voters) < 3 or len(world.members()) <= max(3, world.policy or 0):
            return
        world.hosts[node].is_retired = True
        world.stop(node)
        await self._pause(1, 3)
        await self._retry_forever(RetireNode(BrokerId(node)))
        await self._pause(0, 1)
        world.bring_back(node)
        await self._pause(1, 2)

    async def _other_number(self) -> None:
        """The operator sets the number of voters. Sometimes the leader dies right afterwards."""
        world = self.world
        world.former_policies.append(world.policy)
        world.policy = self.rng.choice([number for number in (1, 3, 5) if number <= len(world.members())])
        await self._retry_forever(
            AlterConfigs2(None, "", (LongConfigChange("quorum.voters", "set", str(world.policy)),))
        )
        if self.rng.random() < 0.3 and (leader := world.active()) is not None:
            world.stop(leader.id)
            await self._pause(1, 3)

    async def _other_leader(self) -> None:
        if (leader := self.world.active()) is not None:
            leader.transfer_leadership()
        await self._pause(1, 2)

    async def _upgrade(self) -> None:
        """Nodes get the new release, some go back or stay down, and the operator tries to finalise at any time."""
        world = self.world

        async def finalize(submit: Callable[[Body], Awaitable[object]]) -> None:
            world.is_finalizing = True
            await submit(SetLevel(KNOWN.newest))
            world.is_finalizing = False

        async def install(node: int, *, is_new: bool) -> None:
            world.stop(node)
            world.hosts[node].is_new = is_new
            await self._pause(0.1, 0.5)
            world.bring_back(node)

        for node in self.rng.sample(world.ids, len(world.ids)):
            await install(node, is_new=True)
            if self.rng.random() < 0.3 and not all(host.is_new for host in world.hosts.values()):
                await finalize(self._submit)
        await self._pause(1, 3)
        node, mishap = self.rng.choice(world.ids), self.rng.choice(("back", "down", "down later", ""))
        if mishap in ("back", "down"):
            await install(node, is_new=False) if mishap == "back" else world.stop(node)
            await self._pause(NOTICED_S, NOTICED_S + 1)
            await finalize(self._submit)
            await install(node, is_new=True)
        await finalize(self._retry_forever)
        if mishap == "down later":
            world.stop(node)
            await self._pause(1, 4)


def live_with_voter_managers(seed: int) -> int:
    """Run a history at the newest level. Returns the number of committed records of the voters. Raises Boom."""
    size, voters = ((4, 3), (5, 5), (6, 3), (3, 1), (6, 5), (5, 3))[seed % 6]
    return _live(seed, size, voters, level=KNOWN.newest, scenes=6)


def live_through_upgrade(seed: int) -> int:
    """Run a history of a rolling upgrade, in a cluster that needs more voters.

    The result is that of ``live_with_voter_managers``.
    """
    size, voters = ((4, 1), (6, 3), (3, 2), (5, 3))[seed % 4]
    return _live(seed, size, voters, level=KNOWN.oldest, scenes=0)


def _live(seed: int, size: int, voters: int, *, level: int, scenes: int) -> int:
    async def history() -> int:
        world = KeptWorld(loop, seed, size, voters, level)
        tasks = [loop.create_task(world.go_on()), loop.create_task(Operator(world).work(scenes))]
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        if world.broken is not None:
            raise world.broken
        next(task for task in tasks if task.done()).result()
        return len(world.committed)

    loop = SimulatedLoop(seed)
    logging.disable(logging.CRITICAL)
    try:
        return loop.run_until_complete(history())
    finally:
        _end(loop)
        logging.disable(logging.NOTSET)


def _end(loop: SimulatedLoop) -> None:
    """Cancel all tasks, also those of dead nodes, so that none is left for the garbage collector."""
    loop.kill = lambda process: None  # type: ignore[method-assign]
    loop._dead.clear()
    loop._ready.extend(each for each in loop._graveyard if isinstance(each, asyncio.Handle))
    while tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.gather(*tasks, return_exceptions=True))
    loop.close()
