"""Actions of operators at a bad moment: stopping nodes, moving partitions, draining."""

from .nemesis import Nemesis


async def rolling(nemesis: Nemesis) -> bool:
    """Stop and start every node in turn."""
    done = False
    for host in nemesis.some_order()[: nemesis.rng.choice((1, len(nemesis.arena.hosts)))]:
        nemesis.aim(host)
        done |= await nemesis.arena.stop(host)
        await nemesis.start(host)
        await nemesis.wait(0, 3)
    return done


async def transfer(nemesis: Nemesis) -> bool:
    """Stop the quorum's leader in good order."""
    leader = await nemesis.arena.quorum_leader()
    if leader is None:
        return False
    done = await nemesis.arena.stop(nemesis.aim(leader))
    await nemesis.start(leader)
    return done


async def member(nemesis: Nemesis) -> bool:
    """Move partitions, elect leaders, drain and decommission as an operator, with faults of nodes in between."""
    done, nemesis.drained = False, True
    for _ in range(nemesis.rng.randrange(1, 5)):
        done |= await nemesis.arena.administer(nemesis.rng)
        await nemesis.wait(0, 1.5)
        if nemesis.rng.random() < 0.2:
            await nemesis.end(nemesis.aim(await nemesis.anybody()))
            await nemesis.wait(0, 2)
    return done
