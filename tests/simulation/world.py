"""A cluster of real nodes in one process: their network, disks, clocks and deaths are simulated, their code is not.

    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        cluster.kill("b2")
        ...
    outcome = simulate(seed, story)

Known limits: a blocking call takes no virtual time but what the executor's delay gives it, and work on the event loop
takes none, except under ``limit_cpu``; there is no TLS and no IPv6; a host is one process, and clients never die.
"""

import asyncio
import contextlib
import gc
import logging
import math
import sys
import traceback
import warnings
from collections.abc import Awaitable, Callable, Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

import structlog

from ottla.broker.node import Node
from ottla.broker.resources.environment import Executors
from ottla.broker.server.startup import RestartRequired
from ottla.broker.settings import Settings
from ottla.client.errors import OttlaError
from ottla.client.testing import _forget_handlers

from .crashing_storage import CrashingStorage, SeededRandomSource
from .hardware import Disk, Processor, SimulatedThreads
from .links import Link
from .loop import SimulatedLoop
from .network import Pair, host_of
from .patches import EPOCH_S, simulated_world
from .remote_store import SimulatedStore

PORT = 7080
KAFKA_PORT = 9092
CLIENT = "client"
READY_S_MAX = 60.0
CHANGES_TO_CUT_MAX = 20
FLAPPING_S, RETURN_S = 60.0, 30.0
"""A fencing counts against a node for a minute. It returns 30 s after it was last an outlier, if demoted once."""
CUT_S_MAX = 1.0
"""A power cut that waits for a write comes after this time anyway."""
DEFAULTS = {"disk_ballast_bytes": 0, "offsets_topic_num_partitions": 6}
"""A simulated disk is in memory, and each further log slows all runs."""
SECRET_FILE = Path("/secret/cluster.key")
SECRET = b"the same secret for every simulated node"


class Violation(AssertionError):
    """A broken promise of the product."""


def write_secret(storage: CrashingStorage) -> None:
    storage.mkdir(SECRET_FILE.parent)
    file = storage.open(SECRET_FILE, create=True)
    file.append(SECRET)
    file.sync()
    file.close()
    storage.sync_directory(SECRET_FILE.parent)


class SimulatedClock:
    """The Clock of one process. Its wall clock may be wrong by its host's skew."""

    def __init__(self, loop: SimulatedLoop, skew_s: Callable[[], float]) -> None:
        self._loop = loop
        self._skew_s = skew_s

    def now_ms(self) -> int:
        return int((EPOCH_S + self._loop.now + self._skew_s()) * 1000)

    def monotonic(self) -> float:
        return self._loop.now


@dataclass
class Member:
    """A host and the node on it. ``process`` is None while none runs."""

    host: str
    address: str
    storage: CrashingStorage
    incarnation: int = 0
    process: str | None = None
    node: Node | None = None
    skew_s: float = 0.0
    ends: list[str] = field(default_factory=list)
    settings: dict[str, Any] = field(default_factory=dict)  # in addition to those of all nodes

    @property
    def ready(self) -> bool:
        return self.process is not None and self.node is not None and self.node.state == "ready"


class SimulatedCluster:
    """Brokers ``b1`` ... ``bn``, which form a cluster of so many voters, and observers after them.

    A further cluster in the same world has another ``site``: the brokers of site 1 are ``c1`` ... ``cn``.
    """

    def __init__(
        self,
        loop: SimulatedLoop,
        seed: int,
        brokers: int = 3,
        settings: dict[str, Any] | None = None,
        *,
        observers: int = 0,
        kafka: bool = False,
        secured: bool = False,
        remote: bool = False,
        site: int = 0,
    ) -> None:
        self.store = SimulatedStore(seed) if remote else None  # the remote store of all nodes
        self._kafka = kafka
        self._secured = secured
        self.loop = loop
        self.seed = seed
        self.faults = 0  # those that changed something
        letter = chr(ord("b") + site)
        self.members = {
            f"{letter}{n}": Member(f"{letter}{n}", f"10.0.{site}.{n}:{PORT}", CrashingStorage(seed * 100 + n))
            for n in range(1, brokers + observers + 1)
        }
        self._voters = self.servers[:brokers]
        self.violations: list[str] = []
        self.excused: set[str] = set()  # hosts whose node may end by itself: its disk fails
        self._settings = settings or {}
        for member in self.members.values():
            if secured:
                write_secret(member.storage)
            loop.network.hosts[member.address.partition(":")[0]] = member.host

    @property
    def servers(self) -> list[str]:
        """The addresses for clients."""
        return [member.address for member in self.members.values()]

    @property
    def kafka_servers(self) -> list[tuple[str, int]]:
        """The addresses for Kafka clients, if nodes serve them."""
        return (
            []
            if not self._kafka
            else [(member.address.partition(":")[0], KAFKA_PORT) for member in self.members.values()]
        )

    @property
    def hosts(self) -> list[str]:
        return list(self.members)

    def running(self) -> list[Member]:
        """Return the members whose process lives, also stopped ones."""
        return [member for member in self.members.values() if member.process is not None]

    def skew_of(self, process: str) -> float:
        member = self.members.get(host_of(process))
        return self._aged_s(host_of(process)) + (0.0 if member is None else member.skew_s)

    def _aged_s(self, host: str) -> float:
        return self.loop.passed_s + self.loop.skews_s.get(host, 0.0)

    # --- life --------------------------------------------------------------------------------------------------------

    def start(self, host: str) -> None:
        """Start a new process on ``host``'s disk."""
        member = self.members[host]
        assert member.process is None, f"{host} runs"
        self.loop.network.power_on(host)
        member.incarnation += 1
        member.process = process = f"{host}#{member.incarnation}"
        self.loop.trace.record("start", process, shown=True)
        self.loop.spawn(process, self._live(member, process))

    def start_all(self) -> None:
        for member in self.members.values():
            if member.process is None:
                self.start(member.host)

    async def _live(self, member: Member, process: str) -> None:
        """Do the same as `ottla start`, without signals."""
        runs = 0
        while await self._live_once(member, process, f"{process} again {runs}" if runs else process):
            runs += 1
        self._exit(member, process)

    async def _live_once(self, member: Member, process: str, seed: str) -> bool:
        """Run a node, and return whether the process starts another one, because the quorum was recovered."""
        defaults = {"join": ",".join(self._voters), **DEFAULTS}
        settings = Settings(
            data=f"/{member.host}",
            http=member.address,
            insecure=True,  # a secured simulation begins open, too
            secret_file=str(SECRET_FILE) if self._secured else None,
            kafka=f"{member.address.partition(':')[0]}:{KAFKA_PORT}" if self._kafka else "off",
            **{**defaults, **self._settings, **member.settings},
        )
        clock = SimulatedClock(self.loop, lambda: member.skew_s + self._aged_s(member.host))
        if self.store is not None:  # local retention counts from the times of files
            member.storage.now_ms = clock.now_ms
        member.node = node = Node(
            settings,
            version="simulated",
            can_use_tls=False,
            storage=member.storage,
            clock=clock,
            rng=SeededRandomSource(f"{self.seed} {seed}"),
            remote_store=self.store,
            workers=Executors(SimulatedThreads),
        )
        starting = asyncio.create_task(node.start())
        await asyncio.wait([starting, node.failed], return_when=asyncio.FIRST_COMPLETED)
        reason: BaseException | None = None
        if starting.done():
            reason = starting.exception()
        if reason is None:
            reason = await node.failed
        starting.cancel()
        await asyncio.gather(starting, return_exceptions=True)
        again = isinstance(reason, RestartRequired)
        if again:
            self.loop.trace.note(process, f"{process} starts again: {reason}")
        else:
            self._ended_by_itself(member, process, reason)
        await node.stop(drain=False)
        return again

    def _ended_by_itself(self, member: Member, process: str, reason: BaseException) -> None:
        code = f"{reason.code}: " if isinstance(reason, OttlaError) else ""
        text = f"{process} ended by itself: {code}{reason!r} {reason.__cause__ or ''}"
        self.loop.trace.note(process, text)
        member.ends.append(text)
        if member.host not in self.excused:
            self.violations.append(text)

    def _exit(self, member: Member, process: str) -> None:
        self.loop.trace.record("exit", process, shown=True)
        self.loop.kill(process)
        self.loop.network.process_died(process)
        member.storage = member.storage.kill()
        member.process = member.node = None

    async def stop(self, host: str) -> None:
        """Send SIGTERM, and wait for the end."""
        member = self.members[host]
        process, node = member.process, member.node
        if process is None or node is None:
            return
        self.loop.trace.record("terminate", process, shown=True)
        await asyncio.wait([self.loop.spawn(process, node.stop())])
        if member.process == process:
            self._exit(member, process)

    def kill(self, host: str) -> bool:
        """End a node as kill -9 does: its memory is lost, the page cache is not. Returns whether anything ran."""
        return self._die(host, power=False)

    def power_loss(self, host: str) -> bool:
        """Cut a host's power. Its disk loses a part of its unsynced data, and no other host is informed."""
        return self._die(host, power=True)

    async def lose_all_power(self, rng: Random, beside: Callable[[], object] = lambda: None) -> bool:
        """Cut the power of all hosts at one moment, and call ``beside`` then. Returns whether any node ran.

        A call in an executor is one step here, so most cuts wait for a change of a disk, to come before its sync.
        """
        ran: list[bool] = []

        def go_dark() -> None:
            ran.extend([self.power_loss(host) for host in self.hosts])
            beside()

        self.tear_writes(rng)
        member = self.members[rng.choice(self.hosts)]
        if member.process is not None and rng.random() < 0.7:
            storage, until_s = member.storage, self.loop.now + CUT_S_MAX
            storage.on_power_cut = go_dark
            storage.cut_power_at(rng.randint(1, CHANGES_TO_CUT_MAX))
            while not ran and self.loop.now < until_s:
                await asyncio.sleep(0.01)
            storage.cut_power_at(None)
        if not ran:
            go_dark()
        return any(ran)

    def tear_writes(self, rng: Random) -> None:
        """Choose the disks on which later power cuts leave out sectors in the middle of unsynced writes."""
        for member in self.members.values():
            member.storage.holes = rng.random() < 0.5

    def _die(self, host: str, *, power: bool) -> bool:
        member = self.members[host]
        if member.process is None:
            if power:  # a killed node has left its page cache
                member.storage = member.storage.crash()
            return False
        process = member.process
        self.loop.trace.record("power" if power else "kill", process, shown=True)
        self.loop.kill(process)
        if power:
            self.loop.network.power_off(host)
        self.loop.network.process_died(process)
        if power:
            rng = SeededRandomSource(f"{self.seed} crash {process}")
            member.storage = member.storage.crash(rng)
        else:
            member.storage = member.storage.kill()
        member.process = member.node = None
        self.faults += 1
        return True

    def _go_dark(self, host: str) -> None:
        self._die(host, power=True)

    def pause(self, host: str) -> bool:
        """Stop a node as SIGSTOP does."""
        member = self.members[host]
        if member.process is None:
            return False
        self.loop.trace.record("pause", member.process, shown=True)
        self.loop.stop_process(member.process)
        self.faults += 1
        return True

    def resume(self, host: str) -> None:
        """Let a node continue, as SIGCONT does."""
        member = self.members[host]
        if member.process is not None and self.loop.is_stopped(member.process):
            self.loop.trace.record("resume", member.process, shown=True)
            self.loop.continue_process(member.process)

    # --- network and clocks ------------------------------------------------------------------------------------------

    def partition(self, pairs: set[Pair]) -> None:
        """Cut these directions, in addition to earlier cuts."""
        self.loop.trace.record("cut", sorted(pairs), shown=True)
        self.loop.network.cut(pairs)
        self.faults += 1

    def isolate(self, host: str, *, clients_too: bool = False) -> None:
        """Cut a host off from the others."""
        others = [*(other for other in self.hosts if other != host), *([CLIENT] if clients_too else [])]
        self.partition({(host, other) for other in others} | {(other, host) for other in others})

    def heal(self) -> None:
        """Mend the network, the disks, the CPUs and the remote store."""
        self.loop.trace.record("heal", shown=True)
        self.loop.network.heal()
        self.loop.slow_disks.clear()
        for host in [*self.loop.disks, *self.loop.processors]:
            self.loop.heal_hardware(host)
        if self.store is not None:
            self.store.heal()
        for member in self.members.values():
            member.storage.cut_power_at(None)
            member.storage.is_short_of_memory = False

    def reset(self, first: str, second: str) -> None:
        """Break every connection between two hosts."""
        self.loop.trace.record("reset", first, second, shown=True)
        broken = self.loop.network.reset(first, second) + self.loop.network.reset(second, first)
        self.faults += broken > 0

    def strand(self, first: str, second: str) -> None:
        """Break the first host's ends of its connections to the second. Data that they sent is still on its way."""
        self.loop.trace.record("strand", first, second, shown=True)
        self.loop.network.slow.pop((first, second), None)
        self.faults += self.loop.network.strand(first, second) > 0

    def lose(self, rng: float) -> None:
        """Lose each segment with this probability, each time it is sent."""
        self.loop.trace.record("lose", rng, shown=True)
        self.loop.network.loss = rng
        self.faults += 1

    def cut_power_at(self, host: str, change: int) -> None:
        """Cut a host's power after so many more changes of its disk, unless all is healed before."""
        member = self.members[host]
        if member.process is not None:
            self.loop.trace.record("power at change", host, change, shown=True)
            member.storage.on_power_cut = lambda: self._go_dark(host)
            member.storage.cut_power_at(change)

    def slow_disk(self, host: str, seconds: float) -> None:
        """Let each sync, and any other call of an executor, take up to ``seconds`` more.

        Reads need the disk too, because the page cache keeps only what is not synced.
        """
        self.loop.trace.record("slow disk", host, seconds, shown=True)
        self.members[host].storage.evict()
        self.members[host].storage.is_short_of_memory = True
        self.loop.slow_disks[host] = seconds
        self.faults += 1

    def slow_link(self, first: str, second: str, seconds: float) -> None:
        """Let each segment from the first host to the second take up to ``seconds`` more."""
        self.loop.trace.record("slow link", first, second, seconds, shown=True)
        self.loop.network.slow[first, second] = seconds
        self.faults += 1

    def get_stuck(self, content: bytes, seconds: float) -> None:
        """Let the next message that contains these bytes arrive so late, after its sender has lost the connection."""
        self.loop.trace.record("stuck", content, seconds, shown=True)
        self.loop.network.stuck = (content, seconds)

    def skew(self, host: str, seconds: float) -> None:
        """Set a host's wall clock wrong by so many seconds."""
        self.loop.trace.record("skew", host, seconds, shown=True)
        self.members[host].skew_s = seconds
        self.faults += 1

    def mend(self) -> None:
        """Undo every fault: heal, let stopped processes continue, and start those that are down."""
        self.heal()
        for host in self.hosts:
            self.resume(host)
        self.start_all()

    # --- lasting faults ----------------------------------------------------------------------------------------------
    # They last until ``heal``, also through restarts. A host may be a client's: CLIENT for the tasks of
    # ``loop.spawn(CLIENT, ...)``, and "" for the story itself. ``peers`` defaults to these two and all other nodes.

    def limit_bandwidth(
        self, host: str, bits_per_s: float, *, incoming: bool = True, outgoing: bool = True, queue_s: float = 0.02
    ) -> None:
        """Limit each direction of a host's link. While one is saturated, its queue adds ``queue_s`` to the delay."""
        links = self.loop.network.links
        if incoming:
            links.incoming[host] = Link(bits_per_s / 8, queue_s)
        if outgoing:
            links.outgoing[host] = Link(bits_per_s / 8, queue_s)
        self._lasting("bandwidth", host, bits_per_s)

    def delay(self, host: str, round_trip_s: float, peers: Iterable[str] | None = None) -> None:
        """Lengthen the round trips between a host and its peers."""
        self.loop.network.links.delays_s.update(dict.fromkeys(self._directions(host, peers), round_trip_s / 2))
        self._lasting("delay", host, round_trip_s)

    def lose_packets(self, host: str, probability: float, peers: Iterable[str] | None = None) -> None:
        """Lose packets from and to a host. Each loss stalls its connection for a retransmission timeout."""
        self.loop.network.links.losses.update(dict.fromkeys(self._directions(host, peers), probability))
        self._lasting("loss", host, probability)

    def cut_link(self, first: str, second: str) -> None:
        """Drop all packets between two hosts, without a reset."""
        self.loop.network.links.cuts.update(self._directions(first, [second]))
        self._lasting("cut link", first, second)

    def close_port(self, host: str, peers: Iterable[str] | None = None, *, rejects: bool = False) -> None:
        """Let a firewall drop or reject old and new connections to a host. Those that the host dials still work."""
        for peer in self._peers(host, peers):
            self.loop.network.links.closed[peer, host] = rejects
            if rejects:
                self.loop.network.strand(peer, host)
        self._lasting("closed port", host, rejects)

    def drop_large_packets(
        self, host: str, peers: Iterable[str] | None = None, *, mtu: int = 1400, incoming: bool = False
    ) -> None:
        """Make an MTU black hole: a connection stalls at the host's first larger write, or also at its peer's."""
        pairs = [pair for pair in self._directions(host, peers) if incoming or pair[0] == host]
        self.loop.network.links.mtus.update(dict.fromkeys(pairs, mtu))
        self._lasting("mtu", host, mtu)

    def slow_syncs(self, host: str, seconds: float) -> None:
        """Let each sync of a file or directory take so long."""
        self._delay_disk(host, "sync", seconds)

    def hang_syncs(self, host: str) -> None:
        self._delay_disk(host, "sync", math.inf)

    def hang_reads(self, host: str) -> None:
        """Let reads of the disk hang. The page cache keeps only what is not synced."""
        self.members[host].storage.evict()
        self.members[host].storage.is_short_of_memory = True
        self._delay_disk(host, "read", math.inf)

    def limit_cpu(self, host: str, share: float, *, period_s: float = 0.25, step_s: float = 0.000_1) -> None:
        """Let a host run only for ``share`` of each period, and each of its callbacks take ``step_s`` of that."""
        self.loop.set_processor(host, Processor(self.loop, share, period_s, step_s))
        self._lasting("cpu", host, share)

    def bytes_carried(self, source: str | None = None, target: str | None = None) -> int:
        """Return the bytes that the network has carried from one host to another. None stands for all hosts."""
        carried = self.loop.network.carried
        return sum(size for pair, size in carried.items() if source in (None, pair[0]) and target in (None, pair[1]))

    def _delay_disk(self, host: str, operation: str, seconds: float) -> None:
        loop = self.loop
        loop.disks.setdefault(host, Disk(loop)).delays_s[operation] = seconds
        self.members[host].storage.on_wait = lambda operation, path: loop.wait_for_disk(host, operation)
        self._lasting(f"slow {operation}", host, seconds)

    def _peers(self, host: str, peers: Iterable[str] | None) -> list[str]:
        return [peer for peer in ([*self.hosts, CLIENT, ""] if peers is None else peers) if peer != host]

    def _directions(self, host: str, peers: Iterable[str] | None) -> list[Pair]:
        return [pair for peer in self._peers(host, peers) for pair in ((host, peer), (peer, host))]

    def _lasting(self, *fault: Any) -> None:
        self.loop.trace.record(*fault, shown=True)
        self.loop.network.links.changed()
        self.faults += 1

    # --- waiting -----------------------------------------------------------------------------------------------------

    async def until(self, condition: Callable[[], bool], what: str, seconds: float = READY_S_MAX) -> None:
        """Wait in virtual time. Raises Violation after ``seconds``."""
        deadline = self.loop.now + seconds
        while not condition():
            if self.loop.now > deadline:
                raise Violation(f"not {what} within {seconds:g} s: {self.describe()}")
            await asyncio.sleep(0.05)

    async def until_whole(self, what: str) -> None:
        """Wait until all replicas are in sync. A node that was demoted stays out for its backoff."""
        began, seconds = self.loop.now, READY_S_MAX
        while not self.in_sync():
            seconds = max(seconds, self._return_s())  # a demotion may follow the end of its fault
            if self.loop.now > began + seconds:
                raise Violation(f"not {what} within {seconds:g} s: {self.describe()}")
            await asyncio.sleep(0.05)

    def _return_s(self) -> float:
        nodes = [each.node.components for each in self.running() if each.node and each.node.components]
        marks = [broker.degradation for node in nodes for broker in node.machine.image.brokers.values()]
        demotions = [mark.count for mark in marks if mark is not None and mark.cause in ("flapping", "disk_full")]
        return FLAPPING_S + RETURN_S * 2 ** (max(demotions) - 1) if demotions else 0.0

    async def until_ready(self, seconds: float = READY_S_MAX) -> None:
        await self.until(lambda: all(member.ready for member in self.members.values()), "ready", seconds)

    def in_sync(self) -> bool:
        """Return whether every node is ready, and all replicas are in sync according to every node's image."""
        return all(member.ready and _all_in_sync(member.node) for member in self.members.values())

    def describe(self) -> str:
        """Return the state of each node, and the partitions without all their replicas, as a text."""
        parts = [f"{m.process or m.host + ' down'} {m.node.state if m.node else ''}" for m in self.members.values()]
        parts += [m.ends[-1] for m in self.members.values() if m.ends and m.process is None]
        for member in self.running():
            if member.node is not None and member.node.components is not None:
                for topic in member.node.components.manager.image.topics.values():
                    parts += [
                        f"{member.process} sees {topic.name}-{n}: {p}"
                        for n, p in enumerate(topic.partitions)
                        if set(p.isr) != set(p.replicas)
                    ]
        return "; ".join(parts)


def _all_in_sync(node: Node | None) -> bool:
    if node is None or node.components is None:
        return False
    image = node.components.manager.image
    partitions = [p for topic in image.topics.values() for p in topic.partitions]
    return all(set(p.isr) == set(p.replicas) and p.leader is not None for p in partitions)


@dataclass
class Outcome:
    """The result of a run. ``error`` is None if all promises were kept."""

    seed: int
    digest: str
    virtual_s: float
    steps: int
    result: Any
    error: BaseException | None
    loop: SimulatedLoop


Story = Callable[[SimulatedCluster], Awaitable[Any]]


def simulate(
    seed: int,
    story: Story,
    *,
    brokers: int = 3,
    settings: dict[str, Any] | None = None,
    observers: int = 0,
    kafka: bool = False,
    secured: bool = False,
    remote: bool = False,
) -> Outcome:
    """Run ``story`` in a world of its own. The outcome contains any error of the story."""
    loop = SimulatedLoop(seed)
    cluster = SimulatedCluster(
        loop, seed, brokers, settings, observers=observers, kafka=kafka, secured=secured, remote=remote
    )
    result, error = None, None
    collecting = gc.isenabled()
    with _deaf():  # an earlier outcome may have kept its nodes until now
        gc.collect()
    gc.disable()  # a collection runs finalizers at moments that no seed decides
    try:
        with simulated_world(loop, seed, cluster.skew_of):
            try:
                result = loop.run_until_complete(loop.spawn("", story(cluster)))
            except Exception as raised:
                error = raised
                loop.trace.note("", "".join(traceback.format_exception(raised)))
                _let_go_of_frames(raised)
            if error is None and loop.problems:
                error = Violation(f"unheard: {loop.problems[:5]}")
            digest, now = loop.trace.digest, loop.now
            _dispose(loop)
        if kafka:  # the cluster may refer to killed nodes, whose queued requests warn that they were never awaited
            del cluster
            free_silently()
    finally:
        if collecting:
            gc.enable()
    return Outcome(seed, digest, now, loop.steps, result, error, loop)


def _drop(logger: Any, method: str, event: Any) -> Any:
    raise structlog.DropEvent


def ignore_logs() -> None:
    """Show no logs of nodes in this process.

    The nodes of a finished run log errors when they are freed. Showing them took a quarter of all time.
    """
    structlog.configure(processors=[_drop])


def _dispose(loop: SimulatedLoop) -> None:
    """Free the objects of killed processes now."""
    with _deaf():
        loop.dispose()
        free_silently()


def free_silently() -> None:
    """Free all objects without references.

    aiohttp keeps nodes whose handlers it has seen. Otherwise they would be freed during another test, all at once.
    """
    with _deaf():
        _forget_handlers()
        gc.collect()


@contextlib.contextmanager
def _deaf() -> Iterator[None]:
    """Ignore the output of the finalizers of killed nodes."""
    hook, logs = sys.unraisablehook, structlog.get_config()
    sys.unraisablehook = lambda _: None
    structlog.configure(processors=[_drop])
    logging.disable()
    try:
        with warnings.catch_warnings(action="ignore"):  # a killed process closes nothing and awaits nothing
            yield
    finally:
        sys.unraisablehook = hook
        structlog.configure(**logs)
        logging.disable(logging.NOTSET)


def _let_go_of_frames(error: BaseException | None) -> None:
    """Drop the frames of an error, which refer to objects of killed processes."""
    while error is not None:
        error.__traceback__ = None
        error = error.__cause__ or error.__context__


def seeded(seed: int, purpose: str) -> Random:
    """Return a generator of its own for each purpose, so that one more number here changes nothing there."""
    return Random(f"{purpose} {seed}")
