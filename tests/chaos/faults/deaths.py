"""Processes that die or stop, one or all, with or without the loss of unsynced data."""

from .nemesis import Nemesis


async def kill(nemesis: Nemesis) -> bool:
    """Kill one node."""
    done = await nemesis.arena.kill(nemesis.aim(await nemesis.anybody()))
    await nemesis.wait(0, 3)
    return done


async def kill_all(nemesis: Nemesis) -> bool:
    """Kill all nodes, one after the other."""
    done = False
    for host in nemesis.some_order():
        done |= await nemesis.arena.kill(nemesis.aim(host))
        await nemesis.wait(0, 0.05)
    await nemesis.wait(0, 2)
    return done


async def power(nemesis: Nemesis) -> bool:
    """Cut the power of one node."""
    host = nemesis.aim(await nemesis.anybody())
    done = await nemesis.lose_power(host)
    await nemesis.wait(0, 3)
    await nemesis.start(host)
    return done


async def power_all(nemesis: Nemesis) -> bool:
    """Cut the power of all nodes at once, and mostly that of the programs too.

    The nodes return in some order, some of them only to lose it again. A slow disk leaves more that is not synced.
    """
    if not nemesis.durable:
        return await power(nemesis)
    arena, rng, done = nemesis.arena, nemesis.rng, False
    if rng.random() < 0.7:  # or few cuts of a series would meet any work
        await nemesis.recover()
        await nemesis.wait(1, 5)
    for _ in range(rng.choice((1, 1, 2))):
        if rng.random() < 0.3:
            await arena.slow_disk(await nemesis.anybody(), 0.1)
            await nemesis.wait(0.1, 0.5)
        done |= await arena.lose_all_power(rng, programs=rng.random() < 0.6)
        await arena.heal()
        await nemesis.wait(0, 2)
        for host in nemesis.some_order():
            await nemesis.start(nemesis.aim(host))
            await nemesis.wait(0, 1)
    return done


async def pause(nemesis: Nemesis) -> bool:
    """Stop one node for a while."""
    host = nemesis.aim(await nemesis.anybody())
    done = await nemesis.arena.pause(host)
    await nemesis.wait(0.2, 6)
    await nemesis.arena.resume(host)
    return done
