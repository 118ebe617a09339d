"""Scenes of a partition's leader that continues, or returns, after others have led."""

from .nemesis import Nemesis, between
from .network import partition


async def lagging_leader(nemesis: Nemesis) -> bool:
    """Let a partition's leader lose a follower's fetches first and the quorum next, and then return."""
    place = await nemesis.arena.some_place(nemesis.rng)
    if place is None or place.leader is None:
        return await partition(nemesis)
    leader = nemesis.aim(place.leader)
    followers = [host for host in nemesis.some_order() if host != leader]
    await nemesis.cut({(followers[0], leader)})
    await nemesis.wait(0.1, 7)
    await nemesis.cut(between([leader], followers))
    await nemesis.wait(0.1, 7)
    done = False
    if nemesis.rng.random() < 0.5:
        done = await nemesis.arena.kill(nemesis.aim(followers[0]))
        await nemesis.wait(0, 1)
    return await nemesis.arena.heal() > 0 or done


async def comeback(nemesis: Nemesis) -> bool:
    """Depose a partition's leader with writes that only it has, and let it lead again when the next one falls.

    Meanwhile the clients of these writes still wait.
    """
    place = await nemesis.arena.some_place(nemesis.rng)
    if place is None or place.leader is None or len(place.replicas) < 2:
        return await partition(nemesis)
    leader = nemesis.aim(place.leader)
    others = [host for host in place.replicas if host != leader]
    if len(nemesis.arena.hosts) >= 5:  # a majority is left without it: it misses all of this
        await nemesis.arena.pause(nemesis.aim(others[-1]))
    await nemesis.isolate(leader)
    await nemesis.wait(3.2, 4.5)
    await nemesis.arena.heal()
    await nemesis.wait(0.7, 3)
    done = await nemesis.arena.kill(nemesis.aim(others[0]))
    await nemesis.wait(0.5, 3)
    await nemesis.arena.resume(others[-1])
    return done


async def frozen_view(nemesis: Nemesis) -> bool:
    """Depose a partition's leader while it is stopped, and let it wake with its old view."""
    place = await nemesis.arena.some_place(nemesis.rng)
    host = nemesis.aim(place.leader if place is not None and place.leader is not None else await nemesis.anybody())
    done = await nemesis.arena.pause(host)
    await nemesis.wait(3.2, 7)
    if nemesis.rng.random() < 0.5:
        await nemesis.isolate(host)
    await nemesis.arena.resume(host)
    await nemesis.wait(0.5, 5)
    return done


async def replaced_leader(nemesis: Nemesis) -> bool:
    """Isolate a partition's leader until its successor has worked for a few seconds. Clients still reach both."""
    place = await nemesis.arena.some_place(nemesis.rng)
    host = nemesis.aim(place.leader if place is not None and place.leader is not None else await nemesis.anybody())
    await nemesis.isolate(host)
    await nemesis.wait(7, 9)
    return await nemesis.arena.heal() > 0
