"""A majority of the voters is lost, and an operator recovers the quorum from one survivor's disk.

The lost nodes return later with their disks. Perhaps they still are a majority by their own logs.
"""

import asyncio
import contextlib

from ottla.raft.consensus.snapshot_manager import Captured
from ottla.raft.consensus.wal_format import WalDamaged
from ottla.raft.controller.voter_planner import VoterPolicy
from ottla.raft.membership import unsafe_recovery
from ottla.raft.membership.identity import LockedDirectory

from ..world import Violation
from .changing import IDENTITY, REPLACE_S, ChangingWorld
from .clients import Clients
from .machine import Machine
from .voter import Voter
from .world import rng_for

ATTEMPTS = 5
THREE_VOTERS_S = 20.0


class RecoveredRegisters:
    """The registers, as a recovery uses them (unsafe_recovery.py)."""

    def __init__(self, world: ChangingWorld, tag: str) -> None:
        self._world, self._tag = world, tag
        self._machine = Machine()

    def restore(self, state: bytes) -> None:
        self._machine.restore(state)()

    def apply(self, index: int, term: int, command: bytes) -> object:
        with contextlib.suppress(ValueError):  # a poisoned command
            self._machine.apply(index, command)
        return None

    def renumbered(self, index: int) -> Captured:
        self._machine.renumber(index)
        self._world.checkers.expect(self._tag, index, self._machine.registers)
        return self._machine.capture()


async def lose_majority(world: ChangingWorld, clients: Clients) -> None:
    """Let most of the voters disappear, recover the quorum, and let them return at any time."""
    rng = rng_for(world, "loss of a majority")
    world.policy, world.wants_three = VoterPolicy(3, REPLACE_S), True
    await world.until(lambda: _ready(world) is not None, "three voters", THREE_VOTERS_S)
    world.wants_three = False
    leader = _ready(world)
    assert leader is not None
    hosts = [f"v{number}" for number in leader.quorum.voters]
    survivors = rng.sample(hosts, (len(hosts) - 1) // 2)
    for host in hosts:
        if host not in survivors:
            (world.kill if rng.random() < 0.5 else world.power_loss)(host)
    world.effects["loss of a majority"] += 1
    await asyncio.sleep(rng.uniform(0, 2))
    for host in survivors:
        if world.voters[host].process is None:  # an earlier fault, from which its disk survived
            world.start(host)
    left = [world.voters[host] for host in survivors]
    await world.until(lambda: all(one.up for one in left), "started", 5)
    best = max(left, key=lambda one: one.quorum.last_entry[::-1])
    if rng.random() < 0.4:
        best.storage.cut_power_at(rng.randrange(1, 40))  # the recovery may be interrupted
    for _ in range(ATTEMPTS):
        begun = world.identity(best).generation
        if begun > world.newest:
            break
        if best.up and best.process is not None:
            tag = rng.randbytes(4).hex()
            done, _ = await asyncio.wait([world.loop.spawn(best.process, _begin(world, best, tag))], timeout=5)
            for task in done:
                task.result()
        if best.process is not None:
            world.kill(best.host)
        world.start(best.host)
        await world.until(lambda: best.up, "started", 5)
    else:
        raise Violation(f"{best.host} has not begun another quorum: {world.describe()}")
    world.newest = begun
    clients.begin_anew()
    await asyncio.sleep(rng.uniform(0, 5))
    for host in rng.sample(hosts, len(hosts)):
        if world.voters[host].process is None:
            world.start(host)
            await asyncio.sleep(rng.uniform(0, 0.5))


def _ready(world: ChangingWorld) -> Voter | None:
    leaders = [voter for voter in world.serving() if voter.quorum.is_active and len(voter.quorum.voters) >= 3]
    leaders = [voter for voter in leaders if all(f"v{number}" in world.voters for number in voter.quorum.voters)]
    return max(leaders, key=lambda voter: voter.quorum.term, default=None)


async def _begin(world: ChangingWorld, voter: Voter, tag: str) -> None:
    identity, storage = world.identity(voter), voter.storage
    await voter.quorum.stop()
    endpoint = world.endpoint_of(voter)

    def begin() -> None:
        world.checkers.is_recovering = True
        try:
            directory = LockedDirectory(IDENTITY.parent, storage, identity)
            unsafe_recovery.begin_generation(
                directory, identity.generation, endpoint, RecoveredRegisters(world, tag), tag
            )
        finally:
            world.checkers.is_recovering = False

    with contextlib.suppress(WalDamaged):
        await world.loop.run_in_executor(None, begin)
