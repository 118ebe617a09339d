"""A quorum of real voters in one process: their network, disks, clocks and deaths are simulated, their code is not.

Each voter is a MetadataQuorum behind an aiohttp server of its own, on a disk of its own. The clients of clients.py call
it directly, as a broker does.
"""

import asyncio
import errno
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

import msgspec
from aiohttp import web

from ottla.raft.consensus.compaction import CompactionSettings
from ottla.raft.consensus.proposals import AppliedIndex
from ottla.raft.consensus.snapshot_manager import StateHooks
from ottla.raft.consensus.voter_set import VOTERS_MAX, VoterEndpoint, VoterSet
from ottla.raft.consensus.wal import WalFull
from ottla.raft.membership.quorum import MetadataQuorum, QuorumSettings
from ottla.raft.peers.handshake import PeerIdentity

from ..crashing_storage import CrashingStorage, PowerCut, SeededRandomSource
from ..loop import SimulatedLoop
from ..network import Pair, host_of
from ..world import Violation, seeded
from .machine import Command, Machine
from .safety_checker import SafetyChecker
from .voter import HostClock, Voter

PORT = 7080
CLUSTER = "simulated"
ECHO_PROBABILITY = 0.05
SETTINGS = QuorumSettings(propose_timeout_s=2.0, compaction=CompactionSettings(entries=60, kept=10))


class QuorumWorld:
    """Voters ``v1`` ... ``vn``. ``effects`` counts each kind of fault that changed something."""

    def __init__(self, loop: SimulatedLoop, seed: int, size: int, founders: int = VOTERS_MAX) -> None:
        self.loop = loop
        self.seed = seed
        self.effects: Counter[str] = Counter()
        self.echoing: set[str] = set()  # hosts whose voters hear messages again, later
        self.echo_probability = ECHO_PROBABILITY
        self.raising = False  # callbacks of proposals may raise
        rng = seeded(seed, "hosts")
        self.voters = {
            f"v{n}": Voter(
                f"v{n}",
                n,
                CrashingStorage(seed * 100 + n, holes=seed % 2 == 1),
                HostClock(loop.time, rng.uniform(0, 1e6)),
            )
            for n in range(1, size + 1)
        }
        self._endpoints = {number: self._endpoint(number, f"10.0.0.{number}") for number in range(1, size + 1)}
        self.founders = VoterSet({number: each for number, each in self._endpoints.items() if number <= founders})
        self.checker = SafetyChecker(list(self.voters), self.founders)
        for voter in self.voters.values():
            loop.network.hosts[f"10.0.0.{voter.node_id}"] = voter.host

    converging_s = 5.0
    resuming_s = 5.0

    def _endpoint(self, node_id: int, address: str) -> VoterEndpoint:
        return VoterEndpoint(address, PORT)

    def _cluster_name(self, voter: Voter) -> str:
        return CLUSTER

    def _home(self, voter: Voter) -> Path:
        return Path("/raft")

    def serving(self) -> list[Voter]:
        """Return the voters that clients may ask."""
        return [voter for voter in self.voters.values() if voter.up]

    def begin(self) -> None:
        """Do more after the first start. Subclasses use this."""

    def calm_down(self) -> None:
        """Do more after the last fault. Subclasses use this."""

    @property
    def hosts(self) -> list[str]:
        return list(self.voters)

    def running(self) -> list[Voter]:
        return [voter for voter in self.voters.values() if voter.process is not None]

    def leaders(self) -> list[Voter]:
        """Return the voters that believe to lead."""
        return [voter for voter in self.voters.values() if voter.quorum is not None and voter.quorum.is_leader]

    def skew_of(self, process: str) -> float:
        voter = self.voters.get(host_of(process))
        return 0.0 if voter is None else voter.clock.skew_s

    # --- life --------------------------------------------------------------------------------------------------------

    def start(self, host: str) -> None:
        """Start a new process on ``host``'s disk."""
        voter = self.voters[host]
        assert voter.process is None, f"{host} runs"
        self.loop.network.power_on(host)
        voter.incarnation += 1
        voter.process = process = f"{host}#{voter.incarnation}"
        voter.storage.on_power_cut = lambda: self._went_dark(voter, process)
        voter.disk_may_fail = voter.stopping = False
        self.loop.trace.record("start", process, shown=True)
        self.loop.spawn(process, self._live(voter, process))

    def start_all(self) -> None:
        for voter in self.voters.values():
            if voter.process is None:
                self.start(voter.host)

    async def _live(self, voter: Voter, process: str) -> None:
        failed: asyncio.Future[BaseException] = self.loop.create_future()
        try:
            await self._open(voter, process, failed)
        except (Exception, PowerCut) as error:
            reason: BaseException = error
        else:
            reason = await failed
        if voter.process == process:
            self._ended_by_itself(voter, process, reason)

    async def _open(self, voter: Voter, process: str, failed: "asyncio.Future[BaseException]") -> None:
        voter.machine = machine = Machine(lambda index, digest: self.checker.holds_state(process, index, digest))
        identity = PeerIdentity(
            node_id=voter.node_id,
            cluster_id=self._cluster_name(voter),
            directory_id=voter.directory,
            incarnation=process,
            host=self._endpoints[voter.node_id].host,
            port=PORT,
        )
        app = web.Application()
        quorum = self._make_quorum(voter, identity, machine, failed, app)
        voter.runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await voter.runner.setup()
        await web.TCPSite(voter.runner, self._endpoints[voter.node_id].host, PORT).start()
        await quorum.start()
        voter.quorum = quorum

    def _make_quorum(
        self,
        voter: Voter,
        identity: PeerIdentity,
        machine: Machine,
        failed: "asyncio.Future[BaseException]",
        app: web.Application,
        applied: AppliedIndex | None = None,
        founders: VoterSet | None = None,
    ) -> Any:
        """Return the quorum that the clients use. ``app`` gets its routes."""
        process, executor = identity.incarnation, object()
        quorum = MetadataQuorum(
            local=identity,
            voters=self.founders if founders is None else founders,
            directory=self._home(voter),
            storage=voter.storage,
            clock=voter.clock,
            rng=SeededRandomSource(f"{self.seed} {process}"),  # type: ignore[arg-type]  # any seed of Random will do
            secret=b"secret" if self.seed % 2 else None,
            apply=lambda index, term, data: self._apply(process, machine, index, term, data),
            state=StateHooks(machine.capture, machine.restore),
            settings=SETTINGS,
            run_blocking=lambda call: self.loop.run_in_executor(executor, call),
            on_fatal=lambda error: None if failed.done() else failed.set_result(error),
            applied=applied,
        )
        if applied is None:
            quorum.add_routes(app)
        return quorum

    def _apply(self, process: str, machine: Machine, index: int, term: int, data: bytes) -> bytes:
        checker = self.checker
        first = index not in checker.commands
        checker.applies(process, index, term, data)
        result, effective = None, False
        try:
            result, effective = machine.apply(index, data)
            return result
        finally:
            checker.applied(process, index, machine.digest, result)
            if first:
                self._first_applied(index, data, result, effective)

    def _first_applied(self, index: int, data: bytes, result: bytes | None, effective: bool) -> None:
        command = msgspec.msgpack.decode(data, type=Command)
        done = effective and result is not None and bool(msgspec.msgpack.decode(result)[1])
        self.checker.first_applied(index, command, effective, done)

    def _ended_by_itself(self, voter: Voter, process: str, reason: BaseException) -> None:
        """Check that a voter ended by itself only because of its disk, which was full at the start, or fails."""
        self.loop.trace.note(process, "ended by itself", repr(reason), repr(reason.__cause__))
        number = reason.errno if isinstance(reason, OSError) else None
        if number == errno.EIO and voter.disk_may_fail:
            self.effects["failing disk"] += 1
            # The next start may be without a reboot of the host. Then the page cache treats its unsynced data as clean.
            self._die(voter, power=rng_for(self, f"failing disk {process}").random() < 0.4)
        elif number == errno.ENOSPC or isinstance(reason, WalFull):
            self._die(voter, power=False)
        else:
            self.checker.breaks(f"{process} ended by itself: {reason!r} {reason.__cause__ or ''}")
            self._die(voter, power=False)

    def _went_dark(self, voter: Voter, process: str) -> None:
        if voter.process == process:
            self.effects["kill in a write" if voter.dies_in_write else "power cut in a write"] += 1
            self._die(voter, power=not voter.dies_in_write)

    def _die(self, voter: Voter, *, power: bool) -> None:
        process = voter.process
        assert process is not None
        self.loop.trace.record("power" if power else "kill", process, shown=True)
        self.loop.kill(process)
        if power:
            self.loop.network.power_off(voter.host)
        self.loop.network.process_died(process)
        capacity, voter.storage.capacity = voter.storage.capacity, None
        if power:
            voter.storage = voter.storage.crash(SeededRandomSource(f"{self.seed} crash {process}"))  # type: ignore[arg-type]
        else:
            voter.storage = voter.storage.kill()
        voter.storage.capacity = capacity
        voter.process = voter.quorum = voter.runner = None
        self.checker.has_role(voter.host, False)

    def kill(self, host: str) -> bool:
        """End a voter as kill -9 does: its memory is lost, the page cache is not. Returns whether anything ran."""
        return self._end(host, "kill", power=False)

    def power_loss(self, host: str) -> bool:
        """Cut a host's power. Its disk loses a part of its unsynced data, and no other host is informed."""
        return self._end(host, "power loss", power=True)

    def _end(self, host: str, kind: str, *, power: bool) -> bool:
        voter = self.voters[host]
        if voter.process is None:
            return False
        self.effects[kind] += 1
        self._die(voter, power=power)
        return True

    async def stop(self, host: str) -> None:
        """Send SIGTERM, and wait for the end. A leader gives its leadership to another voter before."""
        voter = self.voters[host]
        process, quorum, runner = voter.process, voter.quorum, voter.runner
        if process is None or quorum is None or runner is None or voter.stopping or self.loop.is_stopped(process):
            return
        voter.stopping = True
        self.loop.trace.record("terminate", process, shown=True)
        self.effects["stop of the leader" if quorum.is_leader else "stop"] += 1

        async def end() -> None:
            await quorum.stop()
            await runner.cleanup()

        await asyncio.wait([self.loop.spawn(process, end())], timeout=10)
        if voter.process == process:
            self._die(voter, power=False)

    def pause(self, host: str) -> None:
        """Stop a voter as SIGSTOP does."""
        voter = self.voters[host]
        if voter.process is not None:
            self.loop.trace.record("pause", voter.process, shown=True)
            self.loop.stop_process(voter.process)
            self.effects["pause of the leader" if voter in self.leaders() else "pause"] += 1

    def resume(self, host: str) -> None:
        """Let a voter continue, as SIGCONT does."""
        process = self.voters[host].process
        if process is not None and self.loop.is_stopped(process):
            self.loop.trace.record("resume", process, shown=True)
            self.loop.continue_process(process)

    # --- network and disks -------------------------------------------------------------------------------------------

    def cut(self, pairs: set[Pair]) -> None:
        """Stop all data from the first host of a pair to the second."""
        self.loop.trace.record("cut", sorted(pairs), shown=True)
        self.loop.network.cut(pairs)

    def heal(self) -> None:
        """Mend the network and the disks."""
        self.loop.trace.record("heal", shown=True)
        self.loop.network.heal()
        self.loop.slow_disks.clear()
        self.echoing.clear()
        self.echo_probability = ECHO_PROBABILITY
        self.raising = False
        for voter in self.voters.values():
            voter.storage.capacity = None
            voter.storage.cut_power_at(None)
            voter.storage.forgive()
            voter.clock.disturb(1.0)

    def mend(self) -> None:
        """Undo every fault: heal, let stopped processes continue, and start those that are down."""
        self.heal()
        for host in self.hosts:
            self.resume(host)
        self.start_all()

    async def until(self, condition: Callable[[], bool], what: str, seconds: float) -> None:
        """Wait in virtual time. Ends the run with an error after ``seconds``."""
        deadline = self.loop.now + seconds
        while not condition():
            if self.loop.now > deadline:
                raise Violation(f"not {what} within {seconds:g} s: {self.describe()}")
            await asyncio.sleep(0.05)

    def converged(self) -> bool:
        """Return whether all voters run, have applied all entries of any log, and have one state."""
        if not all(voter.up for voter in self.voters.values()) or len(self.leaders()) != 1:
            return False
        quorums = [voter.quorum for voter in self.voters.values() if voter.quorum is not None]
        ends = {(quorum.applied_index, quorum.last_index) for quorum in quorums}
        digests = {(voter.machine.index, voter.machine.digest) for voter in self.voters.values()}
        return len(ends) == 1 and len(set(ends.pop())) == 1 and len(digests) == 1

    def let_go(self) -> None:
        """Drop all references to objects of the loop after the run."""
        for voter in self.voters.values():
            voter.quorum = voter.runner = None

    def describe(self) -> str:
        """Return the process, term and role of each voter as a text."""
        parts = []
        for voter in self.voters.values():
            quorum = voter.quorum
            where = "" if quorum is None else f"term {quorum.term} applied {quorum.applied_index}/{quorum.last_index}"
            leads = " leads" if voter in self.leaders() else ""
            if quorum is not None:
                leads += f" voters {','.join(map(str, quorum.voters))}"
                leads += "" if getattr(quorum, "takes_part", True) else " observes"
            parts.append(f"{voter.process or voter.host + ' down'} {where}{leads}")
        return "; ".join(parts)


def rng_for(world: QuorumWorld, purpose: str) -> Random:
    """Return a generator of its own for each purpose."""
    return seeded(world.seed, purpose)
