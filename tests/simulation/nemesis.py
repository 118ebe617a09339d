"""Faults on a schedule that one seed decides.

Each seed prefers some kinds of fault and never has others, because an even mix of all reaches less. Some faults are
scenes of several acts, because many mistakes of protocols depend on the order.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection

from ottla.raft.metadata.image import Partition

from . import age
from .full_disks import stay_full
from .network import Pair
from .world import SimulatedCluster, seeded

Fault = Callable[[], Awaitable[None]]


class Nemesis:
    """Call ``run`` with ``stop_at``, and mend the cluster afterwards."""

    def __init__(self, cluster: SimulatedCluster, only: Collection[str] = ()) -> None:
        """``only`` names kinds of fault that replace the seed's preferences."""
        self._cluster = cluster
        self._rng = seeded(cluster.seed, "nemesis")
        self._faults: dict[str, Fault] = {
            "kill": self._kill,
            "kill_all": self._kill_all,
            "power": self._power,
            "power_all": self._power_all,
            "pause": self._pause,
            "isolate": self._isolate,
            "isolate_leader": self._isolate_leader,
            "one_way": self._one_way,
            "cut_pair": self._cut_pair,
            "reset": self._reset,
            "slow": self._slow,
            "loss": self._loss,
            "strand": self._strand,
            "power_in_write": self._power_in_write,
            "slow_disk": self._slow_disk,
            "slow_then_end": self._slow_then_end,
            "skew": self._skew,
            "restart": self._restart,
            "lagging_leader": self._lagging_leader,
            "kill_while_cut": self._kill_while_cut,
            "last_one": self._last_one,
            "swap": self._swap,
            "storm": self._storm,
            "roll": self._roll,
        }
        names = list(self._faults)
        self._weights = {name: self._rng.choice((0, 0, 1, 1, 3)) for name in names}
        if self._rng.random() < 0.5:
            few = self._rng.sample(names, 3)
            self._weights = {name: int(name in few) for name in names}
        self._faults |= {"full_one": self._full_one, "full_all": self._full_all}  # these are chosen only by name
        if only:
            self._weights = {name: int(name in only) for name in self._faults}
        if not any(self._weights.values()):
            self._weights["kill"] = 1
        self._pause_s = self._rng.choice((0.5, 2.0, 5.0))

    async def run_for(self, seconds: float) -> None:
        """Cause faults for so long, with the run's age in their middle."""
        if age.is_due():
            seconds /= 2
            await self.run(self._cluster.loop.now + seconds)
            self._cluster.mend()
            await age.pass_time(self._cluster)
        await self.run(self._cluster.loop.now + seconds)

    async def run(self, stop_at: float) -> None:
        """Cause one fault after another, and mostly mend it before the next."""
        names, weights = list(self._weights), list(self._weights.values())
        while self._cluster.loop.now < stop_at:
            await asyncio.sleep(self._rng.expovariate(1 / self._pause_s))
            (name,) = self._rng.choices(names, weights)
            await self._faults[name]()
            if self._rng.random() < 0.7:
                await self._mend()

    async def _mend(self) -> None:
        self._cluster.heal()
        for host in self._cluster.hosts:
            self._cluster.resume(host)
        for host in self._some_order():
            if self._cluster.members[host].process is None:
                self._cluster.start(host)
                await self._wait(0, 1)

    # --- faults ------------------------------------------------------------------------------------------------------

    async def _kill(self) -> None:
        self._cluster.kill(self._any())
        await self._wait(0, 6)

    async def _kill_all(self) -> None:
        for host in self._some_order():
            self._cluster.kill(host)
            await self._wait(0, 0.05)
        await self._wait(0, 2)

    async def _power(self) -> None:
        host = self._any()
        self._cluster.power_loss(host)
        await self._wait(0, 5)
        if self._cluster.members[host].process is None:
            self._cluster.start(host)

    async def _power_all(self) -> None:
        await self._cluster.lose_all_power(self._rng)
        await self._wait(0, 2)
        await self._mend()

    def _end(self, host: str) -> None:
        """End a host by a kill or a power cut."""
        if self._rng.random() < 0.5:
            self._cluster.power_loss(host)
        else:
            self._cluster.kill(host)

    async def _pause(self) -> None:
        host = self._any()
        self._cluster.pause(host)
        await self._wait(0.2, 9)
        self._cluster.resume(host)

    async def _isolate(self) -> None:
        self._cluster.isolate(self._any(), clients_too=self._rng.random() < 0.3)
        await self._wait(0.5, 8)

    async def _isolate_leader(self) -> None:
        """Cut the quorum's leader off."""
        self._cluster.isolate(self._raft_leader())
        await self._wait(0.5, 8)

    async def _one_way(self) -> None:
        first, second = self._two()
        self._cluster.partition({(first, second)})
        await self._wait(0.5, 8)

    async def _cut_pair(self) -> None:
        """Cut two hosts off from each other. The third can reach both."""
        self._cluster.partition(_both(*self._two()))
        await self._wait(0.5, 8)

    async def _reset(self) -> None:
        self._cluster.reset(*self._two())
        await self._wait(0, 0.5)

    async def _slow(self) -> None:
        first, second = self._two()
        self._cluster.slow_link(first, second, self._rng.choice((0.05, 0.5, 2.0)))
        await self._wait(0.5, 8)

    async def _loss(self) -> None:
        self._cluster.lose(self._rng.choice((0.05, 0.2, 0.5)))
        await self._wait(0.5, 6)

    async def _strand(self) -> None:
        """Let data of old connections arrive after that of their successors."""
        first, second = self._two()
        self._cluster.slow_link(first, second, self._rng.choice((0.5, 2.0)))
        await self._wait(0.2, 2)
        self._cluster.strand(first, second)
        await self._wait(0.2, 2)

    async def _power_in_write(self) -> None:
        """Cut the power after one of the next changes of a disk, perhaps in the middle of a series of writes."""
        self._cluster.tear_writes(self._rng)
        self._cluster.cut_power_at(self._any(), self._rng.randrange(1, 60))
        await self._wait(0.5, 4)

    async def _slow_disk(self) -> None:
        self._cluster.slow_disk(self._any(), self._rng.choice((0.1, 0.5, 2.0)))
        await self._wait(0.5, 6)

    async def _full_one(self) -> None:
        await self._cluster.until(self._cluster.in_sync, "whole before a disk fills", 120)
        await stay_full(self._cluster, [self._any()])

    async def _full_all(self) -> None:
        await self._cluster.until(self._cluster.in_sync, "whole before the disks fill", 120)
        await stay_full(self._cluster, self._cluster.hosts)

    async def _slow_then_end(self) -> None:
        """Slow a host's disk down, so that more depends on unsynced data, and then end the host.

        Often this is the quorum's leader. A follower is cut off before, so that few others have the leader's data.
        """
        host = self._raft_leader() if self._rng.random() < 0.7 else self._any()
        self._cluster.slow_disk(host, self._rng.choice((0.5, 2.0)))
        if self._rng.random() < 0.5:
            other = self._rng.choice([one for one in self._cluster.hosts if one != host])
            self._cluster.partition(_both(host, other))
        await self._wait(0.1, 4)
        self._end(host)
        await self._wait(0, 0.2)
        self._cluster.heal()
        if self._cluster.members[host].process is None:
            self._cluster.start(host)
        await self._wait(0, 3)

    async def _skew(self) -> None:
        self._cluster.skew(self._any(), self._rng.uniform(-600, 600))

    async def _restart(self) -> None:
        host = self._any()
        member = self._cluster.members[host]
        if member.ready and member.process is not None and not self._cluster.loop.is_stopped(member.process):
            self._cluster.faults += 1
            stopping = asyncio.ensure_future(self._cluster.stop(host))
            await asyncio.wait([stopping], timeout=20)
            if member.process is None:
                self._cluster.start(host)

    # --- scenes ------------------------------------------------------------------------------------------------------

    async def _lagging_leader(self) -> None:
        """Let a partition's leader lose a follower's fetches first and the quorum next, and then return."""
        partition = self._some_partition()
        if partition is None or partition.leader is None:
            return await self._isolate()
        leader = f"b{partition.leader}"
        followers = [host for host in self._cluster.hosts if host != leader]
        self._rng.shuffle(followers)
        self._cluster.partition({(followers[0], leader)})
        await self._wait(0.1, 7)
        self._cluster.isolate(leader)
        await self._wait(0.1, 7)
        if self._rng.random() < 0.5:
            self._cluster.kill(followers[0])
            await self._wait(0, 1)
        self._cluster.heal()

    async def _kill_while_cut(self) -> None:
        """Cut a follower off until it leaves the ISR, and kill the leader when it returns."""
        partition = self._some_partition()
        if partition is None or partition.leader is None:
            return await self._kill()
        leader = f"b{partition.leader}"
        (follower, *_) = [host for host in self._some_order() if host != leader]
        self._cluster.partition(_both(follower, leader))
        await self._wait(0.1, 7)
        self._cluster.heal()
        await self._wait(0, 1)
        self._end(leader)
        await self._wait(0, 4)

    async def _last_one(self) -> None:
        """Cut every follower off from a partition's leader, mostly not from the quorum, and then kill the leader."""
        partition = self._some_partition()
        if partition is None or partition.leader is None:
            return await self._isolate()
        leader = f"b{partition.leader}"
        for member in partition.replicas:
            if member != partition.leader:
                self._cluster.partition(_both(f"b{member}", leader))
                await self._wait(0, 1)
        await self._wait(3, 8)
        self._end(leader)
        await self._wait(0, 1)
        self._cluster.heal()
        await self._wait(0, 4)

    async def _swap(self) -> None:
        """Let one majority decide and another one continue. The only host in both loses its power between."""
        common = self._raft_leader() if self._rng.random() < 0.6 else self._any()
        others = [host for host in self._some_order() if host != common]
        first, second = others[: len(others) // 2], others[len(others) // 2 :]
        slow_s = self._rng.choice((0.0, 0.5, 2.0))
        if slow_s:
            self._cluster.slow_disk(common, slow_s)
        for outside in second:
            for inside in (common, *first):
                self._cluster.partition(_both(outside, inside))
        await self._wait(0.1, 4)
        self._cluster.power_loss(common)
        for host in first:
            self._cluster.kill(host)
        self._cluster.heal()
        if self._cluster.members[common].process is None:
            self._cluster.start(common)
        await self._wait(0.5, 5)

    async def _storm(self) -> None:
        """Cut random directions everywhere, and mend them."""
        for _ in range(self._rng.randrange(3, 8)):
            self._cluster.partition({self._two() for _ in range(self._rng.randrange(1, 4))})
            await self._wait(0.1, 3)
            self._cluster.heal()
            await self._wait(0, 0.3)

    async def _roll(self) -> None:
        """Kill and restart each host in turn, before or after the one before has recovered."""
        for host in self._some_order():
            self._end(host)
            await self._wait(0, 2)
            if self._cluster.members[host].process is None:
                self._cluster.start(host)
            await self._wait(0, 2)

    # --- choices -----------------------------------------------------------------------------------------------------

    def _some_partition(self) -> Partition | None:
        for member in self._cluster.running():
            if member.node is not None and member.node.components is not None:
                topics = list(member.node.components.manager.image.topics.values())
                if topics:
                    return self._rng.choice(self._rng.choice(topics).partitions)
        return None

    def _raft_leader(self) -> str:
        for member in self._cluster.running():
            if (
                member.node is not None
                and member.node.components is not None
                and member.node.components.quorum.is_leader
            ):
                return member.host
        return self._any()

    def _any(self) -> str:
        return self._rng.choice(self._cluster.hosts)

    def _two(self) -> tuple[str, str]:
        first, second = self._rng.sample(self._cluster.hosts, 2)
        return first, second

    def _some_order(self) -> list[str]:
        return self._rng.sample(self._cluster.hosts, len(self._cluster.hosts))

    async def _wait(self, least_s: float, most_s: float) -> None:
        await asyncio.sleep(self._rng.uniform(least_s, most_s))


def _both(first: str, second: str) -> set[Pair]:
    return {(first, second), (second, first)}
