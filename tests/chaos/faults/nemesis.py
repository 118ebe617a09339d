"""The tools of all kinds of fault: to choose targets, limit losses, cut, wait, start and mend.

A target is chosen when an act begins: one host, the controller, a partition's leader, a minority, or all. With
``flush=os``, at most one host at a time loses its unsynced data, and the next only after the cluster has recovered,
because no more is promised to survive.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection
from random import Random

from ..arena import Arena, Pair

WHOLE_LOOKS_MAX = 30


class Nemesis:
    """Causes faults on the hosts of an arena. Each kind of fault is a function of it.

    ``rng`` belongs to the present act, and ``targets`` are its hosts. ``cuts`` is true if it cut something.
    ``wounded`` is the host whose disk has lost data and may not have it back yet. ``drained`` is true if some node may
    be drained.
    """

    def __init__(self, arena: Arena, failpoints: Collection[str], *, durable: bool) -> None:
        """With ``durable``, all acknowledged data is on the disks, so that any host may lose its power at any time."""
        self.arena = arena
        self.failpoints = sorted(failpoints)
        self.durable = durable
        self.rng = Random(0)
        self.targets: tuple[str, ...] = ()
        self.cuts = False
        self.wounded: str | None = None
        self.drained = False

    def begin(self, rng: Random) -> None:
        """Begin the next act."""
        self.rng, self.targets, self.cuts = rng, (), False

    async def mend(self) -> None:
        """Undo every fault: heal, let stopped processes continue, and start those that are down."""
        await self.arena.heal()
        for host in self.arena.hosts:
            await self.arena.resume(host)
        for host in self.some_order():
            if not self.arena.is_up(host):
                await self.arena.start(host)
                await self.wait(0, 1)
        if self.drained:
            self.drained = not await self.arena.undrain()

    # --- aims --------------------------------------------------------------------------------------------------------

    async def anybody(self) -> str:
        """Choose one of all hosts, or the controller, or a leader."""
        dice = self.rng.random()
        if dice < 0.25:
            leader = await self.arena.quorum_leader()
            if leader is not None:
                return leader
        elif dice < 0.5:
            place = await self.arena.some_place(self.rng)
            if place is not None and place.leader is not None:
                return place.leader
        return self.rng.choice(self.arena.hosts)

    def two(self) -> tuple[str, str]:
        """Choose two different hosts."""
        first, second = self.rng.sample(self.arena.hosts, 2)
        return first, second

    def some_order(self) -> list[str]:
        """Return all hosts in random order."""
        return self.rng.sample(self.arena.hosts, len(self.arena.hosts))

    def aim(self, host: str) -> str:
        """Note the host as a target, and return it."""
        if host not in self.targets:
            self.targets = (*self.targets, host)
        return host

    # --- faults and repairs ------------------------------------------------------------------------------------------

    async def cut(self, pairs: set[Pair]) -> None:
        """Cut these directions until the next healing, or the end of the act."""
        self.targets = tuple(sorted({*self.targets, *(host for pair in pairs for host in pair)}))
        self.cuts = True
        await self.arena.cut(pairs)

    async def isolate(self, host: str) -> None:
        """Cut it off from all other nodes, but not from clients."""
        await self.cut(between([host], [other for other in self.arena.hosts if other != host]))

    async def start(self, host: str) -> None:
        """Start it if it is down."""
        if not self.arena.is_up(host):
            await self.arena.start(host)

    async def wait(self, least_s: float, most_s: float) -> None:
        """Wait for a random time between the two."""
        await asyncio.sleep(self.rng.uniform(least_s, most_s))

    async def end(self, host: str) -> bool:
        """End it by a power cut or a kill."""
        if self.rng.random() < 0.5:
            return await self.lose_power(host)
        return await self.arena.kill(host)

    # --- limits of losses --------------------------------------------------------------------------------------------

    async def lose_power(self, host: str) -> bool:
        """Cut its power, or only kill it if another host has not recovered yet."""
        if self.durable:
            return await self.arena.lose_power(host)
        if not await self.arena.survives_power(host):
            return await self.arena.kill(host)
        if await self.another_is_wounded(host):
            return await self.arena.kill(host)
        self.wounded = host
        return await self.arena.lose_power(host)

    async def another_is_wounded(self, host: str) -> bool:
        """Return whether another host may not have all its data back yet."""
        if self.wounded is not None and await self.arena.is_whole():
            self.wounded = None
        return self.wounded not in (None, host)

    async def wound(self, host: str) -> bool:
        """Return whether this host may lose data, because the cluster has recovered, perhaps after some mending."""
        if is_whole := await self.recover():
            self.wounded = host
        return is_whole

    async def recover(self) -> bool:
        """Mend everything, and return whether the cluster has recovered in time."""
        await self.mend()
        for _ in range(WHOLE_LOOKS_MAX):
            if await self.arena.is_whole():
                return True
            await asyncio.sleep(0.5)
        return False


Kind = Callable[[Nemesis], Awaitable[bool]]
"""A kind of fault. It returns whether it changed anything."""
AimedKind = Callable[[Nemesis, str], Awaitable[bool]]
"""The same with an aim, such as a place in the code."""


def both(first: str, second: str) -> set[Pair]:
    """Return both directions between two hosts."""
    return {(first, second), (second, first)}


def between(some: Collection[str], others: Collection[str]) -> set[Pair]:
    """Return both directions between each of some hosts and each of others."""
    return {pair for a in some for b in others for pair in both(a, b)}
