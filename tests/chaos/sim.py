"""The simulated arena: whole nodes, real aiohttp and the SDK, in one process on virtual time."""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Coroutine
from pathlib import Path
from random import Random
from typing import Any

from ottla.broker.errors import ApiError
from ottla.raft.metadata.image import Partition
from tests.simulation.full_disks import stay_full
from tests.simulation.loop import PROCESS
from tests.simulation.network import host_of
from tests.simulation.world import CLIENT, Member, SimulatedCluster

from .arena import Pair, Place
from .coordinated import coordinated
from .faults.kinds import ALL_KINDS
from .group.messages import Order
from .group.runners import Hear, SimulatedHand
from .history import History
from .last_epochs import use_up_epochs
from .members import administer, undrain_all
from .rot import rot_log, spoil_files

STOP_S_MAX = 20.0
ADMIN_S_MAX = 5.0
SYNC_S_MAX = 4.0
FULL_BYTES = 4096
NURSE_S_MAX = 60.0
NURSE_QUIET_S = 5.0
TIMEOUT_S = 6.0
"""This is several times as long as a scrubber's pass takes in these runs."""


class Killed(BaseException):
    """Raised at a failpoint at which the process ended."""


class SimulatedStage:
    """The stage for workloads in the simulation."""

    has_threads = False

    def __init__(self, cluster: SimulatedCluster, *, rate: float, clients: int, directory: Path | None = None) -> None:
        self.servers = cluster.servers
        self.kafka_servers = cluster.kafka_servers
        self.seed = cluster.seed
        self.rate = rate
        self.clients = clients
        self.counts_days = False
        self.history = History(self.history_ns)
        self.directory = directory
        self.standbys: list[SimulatedCluster] = []
        self._hands: list[SimulatedHand] = []
        self._cluster = cluster
        self._loop = cluster.loop

    def spawn(self, work: Coroutine[Any, Any, Any]) -> "asyncio.Task[Any]":
        return self._loop.spawn(CLIENT, work)

    def now_s(self) -> float:
        return self._loop.now

    def history_ns(self) -> int:
        """Return the time of the history. It includes the days of an aged run for checkers that measure a retention."""
        return int((self._loop.now + self.counts_days * self._loop.passed_s) * 1e9)

    members_max = 20

    async def hire(self, order: Order, hear: Hear) -> SimulatedHand:
        hand = SimulatedHand(self._loop, order, hear)
        self._hands.append(hand)
        return hand

    def members(self) -> list[SimulatedHand]:
        return [hand for hand in self._hands if not hand.ended.is_set()]

    async def start_standby(self) -> list[str]:
        standby = SimulatedCluster(self._loop, self.seed + 1_000_000, 1, kafka=True, site=1)
        standby.violations = self._cluster.violations
        self.standbys.append(standby)
        standby.start_all()
        await standby.until_ready()
        return standby.servers

    def lose_power(self) -> None:
        """Cut the power of the members and of the standby, which starts again."""
        for hand in self.members():
            hand.lose_power()
        for standby in self.standbys:
            for host in standby.hosts:
                standby.power_loss(host)
            standby.start_all()


class SimulatedArena:
    """``effects`` counts the elementary faults that changed something, and ``passed`` the passes of each failpoint."""

    able = frozenset(ALL_KINDS)

    def __init__(self, cluster: SimulatedCluster, stage: SimulatedStage) -> None:
        self.hosts = cluster.hosts
        self._stage = stage
        self.effects: Counter[str] = Counter()
        self.passed: Counter[str] = Counter()
        self.died_at: Counter[str] = Counter()  # failpoints
        self._cluster = cluster
        self._trap: tuple[str, str, bool] | None = None  # host, place, power
        self._cuts_open = False
        self._seen = Counter(cluster.loop.network.effects)
        self._slowed = 0
        self._spoiled: dict[str, list[Path]] = {}  # files of hosts

    def now_s(self) -> float:
        return self._cluster.loop.now

    # --- processes ---------------------------------------------------------------------------------------------------

    def is_up(self, host: str) -> bool:
        return self._cluster.members[host].process is not None

    async def start(self, host: str) -> None:
        if not self.is_up(host):
            self._cluster.start(host)

    async def kill(self, host: str) -> bool:
        return self._count("kill", self._cluster.kill(host))

    async def lose_power(self, host: str) -> bool:
        return self._count("power", self._cluster.power_loss(host))

    async def lose_all_power(self, rng: Random, *, programs: bool) -> bool:
        for standby in self._stage.standbys:
            standby.tear_writes(rng)
        beside = self._stage.lose_power if programs else lambda: None
        return self._count("power-all", await self._cluster.lose_all_power(rng, beside))

    async def pause(self, host: str) -> bool:
        return self._count("pause", self._cluster.pause(host))

    async def resume(self, host: str) -> None:
        self._cluster.resume(host)

    async def stop(self, host: str) -> bool:
        member = self._cluster.members[host]
        if not member.ready or member.process is None or self._cluster.loop.is_stopped(member.process):
            return False
        stopping = asyncio.ensure_future(self._cluster.stop(host))
        await asyncio.wait([stopping], timeout=STOP_S_MAX)
        return self._count("stop", True)

    async def kill_at(self, host: str, failpoint: str, *, power: bool, within_s: float) -> bool:
        self._trap = (host, failpoint, power)
        until_s = self.now_s() + within_s
        while self._trap is not None and self.now_s() < until_s:
            await asyncio.sleep(0.05)
        trapped, self._trap = self._trap is None, None
        self.died_at[failpoint] += trapped
        return self._count("failpoint", trapped)

    def hit(self, place: str) -> None:
        """Note that a process passes a failpoint, and end it if it has a trap there."""
        host = host_of(PROCESS.get())
        self.passed[place] += 1
        if self._trap is None or self._trap[:2] != (host, place):
            return
        power, self._trap = self._trap[2], None
        self._cluster.loop.trace.record("failpoint", host, place, shown=True)
        (self._cluster.power_loss if power else self._cluster.kill)(host)
        raise Killed(place)

    # --- operators ---------------------------------------------------------------------------------------------------

    async def administer(self, rng: Random) -> bool:
        working = self._cluster.loop.spawn(CLIENT, administer(self._cluster.servers, rng))
        await asyncio.wait([working], timeout=ADMIN_S_MAX)
        if not working.done():
            working.cancel()
            return self._count("admin", False)
        kind = working.result()
        self._cluster.loop.trace.record("admin", kind or "in vain", shown=True)
        return self._count("admin", kind is not None)

    async def undrain(self) -> bool:
        working = self._cluster.loop.spawn(CLIENT, undrain_all(self._cluster.servers))
        await asyncio.wait([working], timeout=STOP_S_MAX)
        if not working.done():
            working.cancel()
            return False
        return bool(working.result())

    # --- network -----------------------------------------------------------------------------------------------------

    async def cut(self, pairs: set[Pair]) -> None:
        self._cuts_open = True
        self._cluster.partition(pairs)

    def members(self) -> list[str]:
        return [hand.host for hand in self._stage.members()]

    async def reset(self, first: str, second: str) -> bool:
        before = self._cluster.faults
        if self._cluster.loop.network.slow.get((first, second)):
            self._cluster.strand(first, second)
        else:
            self._cluster.reset(first, second)
        return self._count("reset", self._cluster.faults > before)

    async def slow_link(self, first: str, second: str, seconds: float) -> None:
        self._cluster.slow_link(first, second, seconds)
        self._count("delay", True)

    async def lose_packets(self, share: float) -> None:
        self._cluster.lose(share)
        self._count("loss", True)

    async def hold_request(self, message: str, late_s: float, *, within_s: float) -> bool:
        network, until_s = self._cluster.loop.network, self.now_s() + within_s
        self._cluster.get_stuck(message.encode(), late_s)
        while network.stuck is not None and self.now_s() < until_s:
            await asyncio.sleep(0.01)
        held, network.stuck = network.stuck is None, None
        return self._count("held-request", held)

    async def heal(self) -> int:
        effects = self._cluster.loop.network.effects
        stopped = effects["stopped"] - self._seen["stopped"]
        self._seen = Counter(effects)
        if self._cuts_open:
            self._count("cut", stopped > 0)
            self._cuts_open = False
        self._cluster.heal()
        for member in self._cluster.members.values():
            member.storage.capacity = None
        return stopped

    # --- disks and clocks --------------------------------------------------------------------------------------------

    async def slow_disk(self, host: str, seconds: float) -> None:
        self._cluster.slow_disk(host, seconds)
        self._count("slowdisk", True)

    async def fail_sync(self, host: str) -> bool:
        member = self._cluster.members[host]
        if member.process is None:
            return False
        storage = member.storage
        self._cluster.excused.add(host)
        storage.fail("sync")
        process, ends = member.process, len(member.ends)
        until_s = self.now_s() + SYNC_S_MAX
        while storage.has_faults and self.now_s() < until_s and member.storage is storage:
            await asyncio.sleep(0.05)
        met = not storage.has_faults
        storage.forgive()
        await asyncio.sleep(0.5)
        # A node whose logs have failed stops at its next periodic flush. Only after its exit can it be started again.
        parts = member.node and member.node.components
        if len(member.ends) > ends or (parts and parts.logs.failed):
            await self._cluster.until(lambda: member.process != process, "stopped after a failed sync")
        self._cluster.excused.discard(host)
        return self._count("fsync-eio", met)

    async def fill_disk(self, host: str) -> bool:
        storage = self._cluster.members[host].storage
        storage.capacity = storage.used_bytes() + FULL_BYTES
        return self._count("diskfull", self.is_up(host))

    async def keep_full(self, hosts: list[str]) -> bool:
        await stay_full(self._cluster, hosts)
        return self._count("full", True)

    async def skew(self, host: str, seconds: float) -> None:
        self._cluster.skew(host, seconds)
        self._count("clock", True)

    async def spoil(self, host: str, rng: Random, *, tear: bool, tails: bool, only_logs: bool = False) -> bool:
        storage = self._cluster.members[host].storage
        hit = spoil_files(storage, host, rng, tear=tear, tails=tails, only_logs=only_logs)
        self._cluster.loop.trace.record("spoil", host, [str(path) for path in hit], shown=True)
        self._spoiled[host] = [*self._spoiled.get(host, ()), *hit]
        return self._count("torn" if tear else "corrupt", bool(hit))

    async def rot(self, host: str, rng: Random) -> bool:
        member = self._cluster.members[host]
        if not member.ready or member.node is None or member.node.components is None:
            return False
        logs = [log for log in member.node.components.logs.logs() if log.size_bytes]
        hit = rot_log(member.storage, rng.choice(logs), rng) if logs else None
        self._cluster.loop.trace.record("rot", host, str(hit), shown=True)
        return self._count("rot", hit is not None)

    async def nurse(self, host: str) -> None:
        member = self._cluster.members[host]
        self._cluster.excused.add(host)
        until_s, quiet_s, offline_s = self.now_s() + NURSE_S_MAX, 0.0, 0.0
        while self.now_s() < until_s and quiet_s < NURSE_QUIET_S:
            await asyncio.sleep(0.1)
            quiet_s += 0.1
            if member.process is None:
                for path in self._spoiled.get(host, ()):
                    if path.name.endswith("-offset-checkpoint") and f"{path}: " in (member.ends or [""])[-1]:
                        member.storage.remove(path)
                self._cluster.start(host)
                quiet_s = 0.0
            elif not member.ready:
                quiet_s = 0.0
            elif (
                member.node is not None
                and member.node.components is not None
                and member.node.components.manager.offline
            ):
                quiet_s, offline_s = 0.0, offline_s + 0.1
                if offline_s > TIMEOUT_S:  # the damage was too great, and the node does not copy everything anew
                    offline_s = 0.0
                    await self.stop(host)
            else:
                offline_s = 0.0
        self._cluster.excused.discard(host)

    # --- transactions ------------------------------------------------------------------------------------------------

    async def use_up_epochs(self, rng: Random) -> bool:
        hosts = [member for member in self._cluster.running() if member.ready]
        using = [self._cluster.loop.spawn(str(each.process), _use_up_epochs(each, rng)) for each in hosts]
        changed = sum(await asyncio.gather(*using))
        self._cluster.loop.trace.record("last epochs", changed, shown=True)
        return self._count("last-epochs", changed > 0)

    # --- aims --------------------------------------------------------------------------------------------------------

    async def some_place(self, rng: Random) -> Place | None:
        for member in self._cluster.running():
            if member.node is not None and member.node.components is not None:
                topics = [topic for _, topic in sorted(member.node.components.manager.image.topics.items())]
                if topics:
                    return _place(rng.choice(rng.choice(topics).partitions))
        return None

    async def quorum_leader(self) -> str | None:
        for member in self._cluster.running():
            if (
                member.node is not None
                and member.node.components is not None
                and member.node.components.quorum.is_leader
            ):
                return member.host
        return None

    async def coordinator(self) -> str | None:
        for member in self._cluster.running():
            if member.node is not None and member.node.components is not None:
                topics = {name: topic.partitions for name, topic in member.node.components.manager.image.topics.items()}
                if (partition := coordinated(topics.get)) is not None:
                    return _place(partition).leader
        return None

    async def survives_power(self, host: str) -> bool:
        images = [
            m.node.components.manager.image for m in self._cluster.running() if m.node is not None and m.node.components
        ]
        if not images:
            return True
        image = max(images, key=lambda each: each.index)
        return all(
            image.min_insync(topic, state) > 1
            for topic in image.topics.values()
            for state in topic.partitions
            if host in (f"b{member}" for member in state.replicas)
        )

    async def is_whole(self) -> bool:
        return self._cluster.in_sync()

    def _count(self, kind: str, effective: bool) -> bool:
        self.effects[kind] += effective
        return effective


async def _use_up_epochs(member: Member, rng: Random) -> int:
    assert member.node is not None
    assert member.node.components is not None
    shards = [shard for shard in member.node.components.transactions.coordinator.shards() if shard.loaded]
    changed = 0
    for shard in shards:
        with contextlib.suppress(ApiError):  # another node leads, or too few replicas are in sync
            changed += use_up_epochs(shard, rng)
    return changed


def _place(partition: Partition) -> Place:
    return Place(
        None if partition.leader is None else f"b{partition.leader}",
        tuple(f"b{replica}" for replica in partition.replicas),
        tuple(f"b{replica}" for replica in partition.isr),
    )
