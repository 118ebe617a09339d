"""Scenes of a consumer group's coordinator."""

from .nemesis import Nemesis, both


async def coordinator(nemesis: Nemesis) -> bool:
    """Kill the group's coordinator, stop it for a while, or cut it off from the other nodes, but not from its members.

    This often happens twice.
    """
    done = False
    for _ in range(nemesis.rng.choice((1, 2, 2))):
        host = await nemesis.arena.coordinator()
        if host is None:
            return done
        nemesis.aim(host)
        match nemesis.rng.choice(("kill", "kill", "pause", "cut", "cut", "stop")):
            case "kill":
                done |= await nemesis.arena.kill(host)
                await nemesis.wait(0, 4)
                await nemesis.start(host)
            case "pause":
                done |= await nemesis.arena.pause(host)
                await nemesis.wait(0.2, 8)
                await nemesis.arena.resume(host)
            case "cut":
                await nemesis.isolate(host)
                await nemesis.wait(0.5, 8)
                done |= await nemesis.arena.heal() > 0
            case _:
                done |= await nemesis.arena.stop(host)
                await nemesis.start(host)
        await nemesis.wait(0, 2)
    return done


async def lone_coordinator(nemesis: Nemesis) -> bool:
    """Cut the group's coordinator off from its members, and then from the other nodes.

    Another one takes its place, and only clients with few requests still use the old one.
    """
    host = await nemesis.arena.coordinator()
    if host is None:
        return False
    await nemesis.cut({pair for member in nemesis.arena.members() for pair in both(nemesis.aim(host), member)})
    await nemesis.wait(0.2, 1.5)  # until all requested writes are done
    await nemesis.isolate(host)
    await nemesis.wait(3, 9)
    return await nemesis.arena.heal() > 0


async def slow_load(nemesis: Nemesis) -> bool:
    """Kill the coordinator, and let the next one read its records slowly."""
    host = await nemesis.arena.coordinator()
    if host is None:
        return False
    for other in nemesis.arena.hosts:
        if other != host:
            await nemesis.arena.slow_disk(other, 1.0)
    done = await nemesis.arena.kill(nemesis.aim(host))
    await nemesis.wait(1, 5)
    await nemesis.arena.heal()
    await nemesis.start(host)
    return done
