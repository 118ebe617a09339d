"""Disks that are slow, full or fail to sync, and clocks that jump."""

from .nemesis import Nemesis


async def slow_disk(nemesis: Nemesis) -> bool:
    """Slow one disk down."""
    await nemesis.arena.slow_disk(nemesis.aim(await nemesis.anybody()), nemesis.rng.choice((0.1, 0.5, 2.0)))
    await nemesis.wait(0.5, 6)
    await nemesis.arena.heal()
    return True


async def sync_fails(nemesis: Nemesis) -> bool:
    """Let a sync fail. This endangers unsynced data like a power cut, so it counts as one."""
    host = nemesis.aim(await nemesis.anybody())
    if await nemesis.another_is_wounded(host) and not nemesis.durable:
        return False
    nemesis.wounded = host
    done = await nemesis.arena.fail_sync(host)
    await nemesis.start(host)
    await nemesis.wait(0, 2)
    return done


async def disk_full(nemesis: Nemesis) -> bool:
    """Fill one disk."""
    done = await nemesis.arena.fill_disk(nemesis.aim(await nemesis.anybody()))
    await nemesis.wait(1, 5)
    await nemesis.arena.heal()
    return done


async def one_stays_full(nemesis: Nemesis) -> bool:
    """Leave one node of a healthy cluster only its reserve, for long enough to judge the progress meanwhile."""
    return await nemesis.recover() and await nemesis.arena.keep_full([nemesis.aim(await nemesis.anybody())])


async def all_stay_full(nemesis: Nemesis) -> bool:
    """Do the same to all nodes."""
    return await nemesis.recover() and await nemesis.arena.keep_full([*map(nemesis.aim, nemesis.arena.hosts)])


async def clock(nemesis: Nemesis) -> bool:
    """Let one clock jump, or jump back and forth."""
    host = nemesis.aim(await nemesis.anybody())
    await nemesis.arena.skew(host, nemesis.rng.uniform(-300, 300))
    if nemesis.rng.random() < 0.3:  # strobe
        for _ in range(10):
            await nemesis.wait(0, 0.3)
            await nemesis.arena.skew(host, nemesis.rng.uniform(-300, 300))
    return True
