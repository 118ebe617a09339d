"""Nodes that die in the middle of the product's own steps."""

import asyncio

from .nemesis import Nemesis


async def failpoint(nemesis: Nemesis) -> bool:
    """Let a node die in the middle of one of the product's own steps."""
    host = nemesis.aim(await nemesis.anybody())
    # Mostly a place that this run has passed. Others may never be passed, or will be for once.
    known = sorted(nemesis.arena.passed) if nemesis.rng.random() < 0.8 else []
    place = nemesis.rng.choice(known or nemesis.failpoints)
    power = nemesis.rng.random() < 0.3 and (nemesis.durable or nemesis.wounded in (None, host))
    if power and not nemesis.durable:
        nemesis.wounded = host
    within_s = nemesis.rng.uniform(1, 6)
    done = nemesis.arena.is_up(host) and await nemesis.arena.kill_at(host, place, power=power, within_s=within_s)
    await nemesis.wait(0, 2)
    await nemesis.start(host)
    return done


async def die_at(nemesis: Nemesis, place: str) -> bool:
    """Let a node that probably passes the place die there: as it serves, starts, stops, or returns to the others."""
    likely = [await nemesis.arena.quorum_leader(), await nemesis.anybody()]
    some = await nemesis.arena.some_place(nemesis.rng)
    likely.append(some.leader if some is not None else None)
    if place.startswith("raft.truncate") and likely[0] is not None:  # only a leader has entries that others lack
        del likely[1:]
    host = nemesis.aim(nemesis.rng.choice([name for name in likely if name is not None]))
    if place.startswith("log.quarantine") and not await nemesis.wound(host):
        return False
    waiting = asyncio.ensure_future(nemesis.arena.kill_at(host, place, power=False, within_s=8))
    await nemesis.wait(0, 1)
    await _bring_to(nemesis, place, host)
    done = await waiting
    await nemesis.arena.heal()
    await nemesis.wait(0, 1)
    await nemesis.start(host)
    return done


async def _bring_to(nemesis: Nemesis, place: str, host: str) -> None:
    dice = nemesis.rng.random()
    if place.startswith("log.quarantine"):
        await nemesis.arena.stop(host)
        await nemesis.arena.spoil(host, nemesis.rng, tear=True, tails=True, only_logs=True)
    elif place.startswith("raft.truncate"):
        await nemesis.isolate(host)
        await nemesis.wait(2, 4)
        await nemesis.arena.heal()
    elif dice < 0.25:
        await nemesis.arena.kill(host)
    elif dice < 0.5:
        await nemesis.arena.stop(host)
    elif dice < 0.75:
        await nemesis.isolate(host)
        await nemesis.wait(1, 5)  # long enough for another one to lead meanwhile, or not
        await nemesis.arena.heal()
    else:  # another node leaves and returns, and leaders react to it
        another = nemesis.rng.choice([other for other in nemesis.arena.hosts if other != host])
        await nemesis.arena.kill(nemesis.aim(another))
        await nemesis.wait(0.2, 0.5)
        await nemesis.start(another)
    await nemesis.start(host)
