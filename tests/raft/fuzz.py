"""One random history of a small cluster, from one seed."""

import itertools
import logging
from collections.abc import Callable
from typing import NamedTuple

from ottla.raft.consensus.compaction import CompactionSettings
from ottla.raft.consensus.engine import SafeSyncObj

from .cluster import Boom, PowerCut, World

EAGER = CompactionSettings(entries=20, kept=6)
"""There are so many snapshots that a node which was away needs one."""


class Lived(NamedTuple):
    """The numbers of acknowledged commands, of snapshots taken, and of installed snapshots of a leader."""

    acked: int
    snapshots: int
    installs: int


def live_through(
    seed: int,
    *,
    core: type[SafeSyncObj] = SafeSyncObj,
    steps: int = 700,
    power: bool = True,
    crashes: bool = True,
    compaction: CompactionSettings | None = None,
) -> Lived:
    """Run a history with delays, broken links, kills, power cuts and slow disks, and then without faults.

    With ``compaction``, the power also fails in the middle of writes. Raises Boom, or the engine's own alarm, if a
    promise was broken.
    """
    logging.disable(logging.CRITICAL)
    try:
        size = 3 if seed % 2 else 5
        if compaction is None:
            world = World(seed, size, core=core)
        else:
            world = World(seed, size, core=core, compaction=compaction, segment_bytes=1000)
        commands = itertools.count()
        try:
            for _ in range(steps):
                _one_step(world, commands, power, crashes)
        except SystemExit as divergence:
            raise Boom(str(divergence)) from None
        _make_peace(world)
        return Lived(len(world.acked), world.snapshots, world.installs)
    finally:
        logging.disable(logging.NOTSET)


def _surviving(world: World, node_id: int, step: Callable[[], object]) -> bool:
    """Do a step of a node, and return whether the node is still there. It ends if the power fails in the middle."""
    try:
        step()
    except PowerCut:
        world.crash(node_id, power=True)
        return False
    return True


def _start(world: World, node_id: int) -> None:
    try:
        world.start(node_id)
    except PowerCut:
        world.disks[node_id] = world.disks[node_id].crash(world.random.randrange(1 << 30))


def _live(world: World, node_id: int) -> None:
    voter, rng = world.voters[node_id], world.random
    if rng.random() < 0.4:
        voter.finish_sync()
    if rng.random() < 0.3:
        voter.install_snapshot()
    if rng.random() < 0.8:
        voter.tick()
    if rng.random() < 0.8:
        voter.begin_sync()
    if world.compaction is not None:
        if rng.random() < 0.2:
            voter.write_snapshot()
        if rng.random() < 0.5:
            voter.fetch_snapshot(rng.choice((100, 1000, 10_000)))


def _one_step(world: World, commands: "itertools.count[int]", power: bool, crashes: bool) -> None:
    rng = world.random
    world.now += rng.choice((0.002, 0.005, 0.01, 0.03, 0.06))
    for i in rng.sample(world.ids, len(world.ids)):
        if i in world.voters:
            _surviving(world, i, lambda i=i: _live(world, i))
    for link in sorted(world.up):
        if rng.random() < 0.7 and link in world.up:
            _surviving(world, link[1], lambda link=link: world.deliver(link, rng.choice((1, 1, 2, 5, None))))
    if rng.random() < 0.4:
        for voter in world.voters.values():
            if voter.core.is_leader:
                for _ in range(rng.choice((1, 1, 3, 12))):
                    voter.propose(b"%d" % next(commands) + b"z" * 100)
    _one_fault(world, power, crashes)


def _one_fault(world: World, power: bool, crashes: bool) -> None:
    rng = world.random
    dice = rng.random()
    a, b = rng.sample(world.ids, 2)
    if dice < 0.03:
        world.link(a, b, False)
    elif dice < 0.09:
        if a in world.voters and b in world.voters:
            world.link(a, b, True)
    elif dice < 0.11 and crashes:
        if a in world.voters:
            world.crash(a, power=power and rng.random() < 0.7)
    elif dice < 0.115 and crashes and power:
        for i in list(world.voters):  # all nodes lose their power
            world.crash(i, power=True)
    elif dice < 0.16:
        for i in world.ids:
            if i not in world.voters:
                _start(world, i)
                for j in world.voters:
                    if i in world.voters:
                        world.link(i, j, True)
                break
    elif dice < 0.18 and crashes and power and world.compaction is not None:
        world.disks[a].cut_power_at(rng.randrange(1, 12))


def _make_peace(world: World) -> None:
    for i in world.ids:
        world.disks[i].cut_power_at(None)
        if i not in world.voters:
            world.start(i)
    world.mesh()
    failure: Boom | None = None
    for _ in range(6):
        try:
            world.run(4, 0.03)
            if world.leader() is None:
                raise Boom("nobody leads")
            world.check_converged()
            return
        except SystemExit as divergence:
            raise Boom(str(divergence)) from None
        except Boom as boom:
            failure = boom
    assert failure is not None
    raise failure
