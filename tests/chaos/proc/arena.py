"""The real arena: `ottla start` processes on 127.0.1.n, kernel signals, packet filters, small disks, libfaketime.

Some faults are only possible in the simulation, and not ``able`` here. Slow links need netem, which not every kernel
has. Clients cannot be cut off, because all of them are at 127.0.0.1, like the process that watches the run. Only a
run with one of ``DISK_KINDS`` has its own disks. In others the page cache survives, so ``lose_power`` is kill -9.
"""

import asyncio
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

from ottla.protocol.metadata import MetadataResponse, PartitionMetadata

from ..arena import Pair, Place
from ..coordinated import coordinated
from ..faults.kinds import GROUP_KINDS, KEY_KINDS, KINDS
from ..group.runners import RealHand
from ..members import administer, undrain_all
from .disk import Disk, new_boot_id
from .host import KAFKA_PORT, PORT, RESERVE_BYTES, Host, faketime_library
from .network import Network, address_of
from .view import View, trouble

STOP_S_MAX = 20.0
ADMIN_S_MAX = 5.0
SYNC_S_MAX = 4.0
END_S_MAX = 3.0
LOOK_S = 0.1
SECRET = "only the nodes of one run know this"
STANDBY = "b9"
DISK_KINDS = frozenset({"power", "power-all", "diskfull"})
IMPOSSIBLE = frozenset(
    {
        "delay",
        "reconnect-reorder",
        "stale-join",
        "slow-election",
        "client-cut",
        "member-cut",
        "lone-coordinator",
    }
)


class ProcessArena:
    """An async context manager inside a room (sandbox.py).

    Sets up network and disks, and ends all processes at the end.

    ``effects``: how often each elementary fault changed something; ``died_at``: failpoints at which a node died.
    """

    able = frozenset(KINDS | GROUP_KINDS | KEY_KINDS) - IMPOSSIBLE - (frozenset() if faketime_library() else {"clock"})

    def __init__(
        self,
        directory: Path,
        size: int,
        *,
        observers: int = 0,
        kinds: frozenset[str] = frozenset(),
        bug: str | None = None,
        kafka: bool = False,
        seed: int = 0,
        settings: tuple[str, ...] = (),
    ) -> None:
        self.directory = directory
        self.hosts = [f"b{number}" for number in range(1, size + observers + 1)]
        self.effects: Counter[str] = Counter()
        self.died_at: Counter[str] = Counter()
        self.passed: Counter[str] = Counter()  # nobody counts here
        self.kafka_servers = [(address_of(host), KAFKA_PORT) for host in self.hosts if kafka]
        self.programs = directory / "programs"  # their disk
        self.hands: list[RealHand] = []
        self.hiring = asyncio.Lock()  # no program starts during a power cut
        self._has_disks = bool(kinds & DISK_KINDS)
        self._programs_disk: Disk | None = None
        self._standbys: list[Host] = []
        self._bug = bug
        self._tearing = Random(f"tearing {seed}")
        join = ",".join(f"127.0.1.{number}:{PORT}" for number in range(1, size + 1))
        sets = [*settings, *([f"disk.reserve.bytes={RESERVE_BYTES}"] if "diskfull" in kinds else [])]
        self._secret = directory / "cluster.key"
        arguments = [
            "--join",
            join,
            "--secret-file",
            str(self._secret),
            *(part for pair in sets for part in ("--set", pair)),
        ]
        self._members = {
            name: Host(
                name,
                directory,
                arguments,
                own_disk=self._has_disks,
                kafka=kafka,
                skewable="clock" in kinds,
                bug=bug,
                failpoints=any(kind.startswith("failpoint") for kind in kinds),
            )
            for name in self.hosts
        }
        self._network = Network()
        self._view = View()
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._cuts_open = False
        self._loses = False

    async def __aenter__(self) -> "ProcessArena":
        await self._network.open()
        await self._view.__aenter__()
        self._secret.parent.mkdir(parents=True, exist_ok=True)
        self._secret.write_text(SECRET)
        for member in self._members.values():
            member.prepare()
        self.programs.mkdir()
        if self._has_disks:
            self._programs_disk = Disk(self.programs)
        return self

    async def __aexit__(self, *exception: object) -> None:
        for member in (*self._members.values(), *self._standbys):
            await member.kill()
        await self._view.__aexit__()

    @property
    def servers(self) -> list[str]:
        return [member.address for member in self._members.values()]

    @property
    def surprises(self) -> list[str]:
        """Return the events on nodes that no fault explains."""
        return [surprise for member in (*self._members.values(), *self._standbys) for surprise in member.surprises]

    def member(self, host: str) -> Host:
        return self._members[host]

    def now_s(self) -> float:
        return self._loop.time() - self._began_s

    # --- processes ---------------------------------------------------------------------------------------------------

    def is_up(self, host: str) -> bool:
        return self._members[host].up

    async def start(self, host: str) -> None:
        await self._members[host].start()

    async def kill(self, host: str) -> bool:
        return self._count("kill", await self._members[host].kill())

    async def lose_power(self, host: str) -> bool:
        return self._count("power" if self._has_disks else "kill", await self._members[host].lose_power(self._tearing))

    async def lose_all_power(self, rng: Random, *, programs: bool) -> bool:
        hosts = [*self._members.values(), *(self._standbys if programs else ())]
        async with self.hiring:
            hands = [hand for hand in self.hands if programs and not hand.ended.is_set()]
            for host in hosts:  # or one would see another die
                host.pause()
            for hand in hands:
                hand.lose_power()
            ran = await asyncio.gather(*(host.kill() for host in hosts))
            await asyncio.gather(*(hand.ended.wait() for hand in hands))
            seed = rng.random()  # all lose a like share, or one replica would mostly have everything
            for host in hosts:
                host.boot(Random(seed))
            if programs and self._programs_disk is not None:
                self._programs_disk.lose_power(rng)
                new_boot_id(self.directory)
        for standby in self._standbys:
            await standby.start()
        return self._count("power-all", any(ran))

    async def start_standby(self) -> list[str]:
        options = {"own_disk": self._has_disks, "kafka": True, "skewable": False, "failpoints": False}
        self._standbys.append(standby := Host(STANDBY, self.directory, [], bug=self._bug, **options))
        standby.prepare()
        await standby.start()
        while not await self._view.ready(standby.address):
            assert standby.up, standby.surprises
            await asyncio.sleep(LOOK_S)
        return [standby.address]

    async def pause(self, host: str) -> bool:
        return self._count("pause", self._members[host].pause())

    async def resume(self, host: str) -> None:
        self._members[host].resume()

    async def stop(self, host: str) -> bool:
        return self._count("stop", await self._members[host].stop(STOP_S_MAX))

    async def kill_at(self, host: str, failpoint: str, *, power: bool, within_s: float) -> bool:
        member = self._members[host]
        if not member.up or member.paused:
            return False
        member.excused = True
        await member.order("trap", place=failpoint)
        died = await member.ended(within_s)
        if not died:
            calmed = await member.order("calm")
            died = not calmed and await member.ended(END_S_MAX)
            member.excused = not calmed
        self.died_at[failpoint] += died
        return self._count("failpoint", died)

    # --- network -----------------------------------------------------------------------------------------------------

    async def administer(self, rng: Random) -> bool:
        try:
            async with asyncio.timeout(ADMIN_S_MAX):
                return self._count("admin", await administer(self.servers, rng))
        except TimeoutError:
            return self._count("admin", False)

    async def undrain(self) -> bool:
        try:
            async with asyncio.timeout(ADMIN_S_MAX):
                return await undrain_all(self.servers)
        except TimeoutError:
            return False

    async def cut(self, pairs: set[Pair]) -> None:
        self._cuts_open = True
        await self._network.cut(pairs)

    def members(self) -> list[str]:
        return []

    async def reset(self, first: str, second: str) -> bool:
        return self._count("reset", await self._network.reset(first, second) > 0)

    async def slow_link(self, first: str, second: str, seconds: float) -> None:
        raise NotImplementedError("real links cannot be slowed without netem: 'delay' is not able")

    async def hold_request(self, message: str, late_s: float, *, within_s: float) -> bool:
        raise NotImplementedError("packet filters cannot hold one request: 'held-request' is not able")

    async def use_up_epochs(self, rng: Random) -> bool:
        raise NotImplementedError("this changes a node's memory: 'last-epochs' is not able")

    async def lose_packets(self, share: float) -> None:
        self._loses = True
        await self._network.lose(share)

    async def heal(self) -> int:
        stopped, lost = await self._network.heal()
        if self._cuts_open:
            self._count("cut", stopped > 0)
        if self._loses:
            self._count("loss", lost > 0)
        self._cuts_open = self._loses = False
        for member in self._members.values():
            member.free_disk()
        await asyncio.gather(*(member.order("calm") for member in self._members.values() if not member.paused))
        return stopped

    # --- disks and clocks --------------------------------------------------------------------------------------------

    async def slow_disk(self, host: str, seconds: float) -> None:
        self._count("slowdisk", await self._members[host].order("slow", seconds=seconds))

    async def fail_sync(self, host: str) -> bool:
        member = self._members[host]
        if not member.up or member.paused:
            return False
        member.excused = True
        await member.order("fail_sync")
        try:
            async with asyncio.timeout(SYNC_S_MAX):
                await member.failed_sync.wait()
            ended = await member.ended(END_S_MAX)
            if not ended:
                member.surprises.append(f"{host} went on after a sync that failed: {member.last_words()}")
        except TimeoutError:
            member.excused = not await member.order("calm")
        return self._count("fsync-eio", member.failed_sync.is_set())

    async def fill_disk(self, host: str) -> bool:
        member = self._members[host]
        return self._count("diskfull", member.fill_disk() and member.up)

    async def skew(self, host: str, seconds: float) -> None:
        self._members[host].skew(seconds)
        self._count("clock", self.is_up(host))

    # --- aims --------------------------------------------------------------------------------------------------------

    async def newest(self) -> MetadataResponse | None:
        """Return the newest view of the running nodes."""
        return await self._view.newest(m.address for m in self._members.values() if m.up and not m.paused)

    async def some_place(self, rng: Random) -> Place | None:
        response = await self.newest()
        topics = [topic for topic in response.topics if topic.partitions] if response is not None else []
        return _place(rng.choice(rng.choice(topics).partitions)) if topics else None

    async def quorum_leader(self) -> str | None:
        response = await self.newest()
        return None if response is None else _host(response.quorum_leader)

    async def coordinator(self) -> str | None:
        response = await self.newest()
        topics = {} if response is None else {topic.name: topic.partitions for topic in response.topics}
        partition = coordinated(topics.get)
        return None if partition is None else _place(partition).leader

    async def survives_power(self, host: str) -> bool:
        response = await self.newest()
        partitions = [] if response is None else [each for topic in response.topics for each in topic.partitions]
        return all(len(each.replicas) > 2 for each in partitions if host in _place(each).replicas)

    async def is_whole(self) -> bool:
        return await self.why_not_whole() is None

    async def why_not_whole(self) -> str | None:
        """Return a fault that is left, or None if the cluster has recovered."""
        down = [host for host, member in self._members.items() if not member.up or member.paused]
        if down:
            return f"{down} do not run"
        addresses = {host: member.address for host, member in self._members.items()}
        ready = await asyncio.gather(*(self._view.ready(address) for address in addresses.values()))
        if not all(ready):
            return f"{[host for host, fine in zip(addresses, ready, strict=True) if not fine]} are not ready"
        views = await asyncio.gather(*(self._view.metadata(address, current=True) for address in addresses.values()))
        for host, view in zip(addresses, views, strict=True):
            problem = f"{host} does not tell what is current" if view is None else trouble(view)
            if problem is not None:
                return problem
        return None

    async def until_live(self, seconds: float) -> None:
        """Wait until Python has loaded each node. On a busy machine that takes longer than the node's recovery."""
        async with asyncio.timeout(seconds):
            for member in self._members.values():
                while member.up and not await self._view.ready(member.address, "live"):
                    await asyncio.sleep(LOOK_S)

    async def until_whole(self, seconds: float) -> None:
        """Start nodes that ended late, as ordered. Raises AssertionError with the fault that is left."""
        until_s = self.now_s() + seconds
        while (problem := await self.why_not_whole()) is not None:
            for member in self._members.values():
                assert member.up or member.excused, member.surprises
                await member.start()
            assert self.now_s() < until_s, f"not whole within {seconds:g} s: {problem}"
            await asyncio.sleep(LOOK_S)

    def _count(self, kind: str, effective: Any) -> bool:
        self.effects[kind] += bool(effective)
        return bool(effective)


def _host(broker: int | None) -> str | None:
    return None if broker is None else f"b{broker}"


def _place(partition: PartitionMetadata) -> Place:
    return Place(
        _host(partition.leader),
        tuple(f"b{replica}" for replica in partition.replicas),
        tuple(f"b{replica}" for replica in partition.isr),
    )
