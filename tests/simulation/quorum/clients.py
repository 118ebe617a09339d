"""Clients of a simulated quorum, which remember their requests and answers, and check whether these can be true.

Each request (a write, a compare-and-set, a read behind a barrier) ends only with an answer. One with an UNKNOWN outcome
is repeated under its name, which the state machine knows. The log gives the order in which requests had their effect,
so linearizability is one comparison for each. A request that was answered before another one began has its effect
before, and the answer agrees with the registers at that point (Herlihy and Wing, 1990).
"""

import asyncio
from collections import Counter
from collections.abc import Coroutine
from typing import Any, TypeVar

import msgspec

from ottla.raft.membership.quorum import MetadataQuorum, Proposal, ProposalStatus, QuorumUnavailable

from .machine import Command, Kind, Result
from .voter import Voter
from .world import QuorumWorld, rng_for

T = TypeVar("T")

CLIENTS = 4
REGISTERS = 4
PAUSE_S = (0.05, 0.4)
CALL_TIMEOUT_S = 2.5
APPLIED_TIMEOUT_S = 1.0


class Clients:
    """``answered`` counts answers per client; ``outcomes`` every kind of answer, with its reason."""

    def __init__(self, world: QuorumWorld) -> None:
        self.world = world
        self.answered: Counter[int] = Counter()
        self.outcomes: Counter[str] = Counter()
        self._checker = world.checker
        self._rng = rng_for(world, "clients")
        self._floor = 1  # the latest effect of any request that was answered
        self._last_values: Counter[int] = Counter()
        self._values = 0
        self._tasks: list[asyncio.Task[None]] = []
        self._over = False
        self._named = 0  # clients before these

    def begin_anew(self) -> None:
        """Begin with new clients, because a recovered quorum may have lost the answers to the old ones."""
        for task in self._tasks:
            task.cancel()
        self._named += CLIENTS
        self._floor = 1
        self._last_values.clear()
        self.start()

    def start(self) -> None:
        self._tasks = [self.world.loop.spawn("client", self._live(number)) for number in range(CLIENTS)]

    def let_go(self) -> None:
        """Drop all references to objects of the loop after the run."""
        self._tasks = []

    async def finish(self) -> None:
        """Let each client end its present request."""
        self._over = True
        done, pending = await asyncio.wait(self._tasks, timeout=10)
        if pending:
            self._checker.breaks(f"{len(pending)} clients still wait for an answer: {self.world.describe()}")
        for task in done:
            task.result()

    async def _live(self, client: int) -> None:
        sequence = 0
        while not self._over:
            await asyncio.sleep(self._rng.uniform(*PAUSE_S))
            sequence += 1
            if self._rng.random() < 0.3:
                await self._read()
            else:
                await self._change(self._named + client, sequence)
            self.answered[client] += 1

    # --- asking ------------------------------------------------------------------------------------------------------

    def _somebody(self) -> Voter | None:
        """Return a voter, mostly one that believes to lead, perhaps a deposed one."""
        up = self.world.serving()
        leaders = [voter for voter in up if voter.quorum.is_leader]
        if leaders and self._rng.random() < 0.97:
            return self._rng.choice(leaders)
        return self._rng.choice(up) if up and self._rng.random() < 0.2 else None

    async def _ask(self, voter: Voter, call: Coroutine[Any, Any, T]) -> T | None:
        """Make a call in the voter's process. Returns None if no answer came."""
        process = voter.process
        assert process is not None
        task = self.world.loop.spawn(process, call)
        await asyncio.wait([task], timeout=CALL_TIMEOUT_S)
        return task.result() if task.done() and not task.cancelled() else None

    async def _change(self, client: int, sequence: int) -> None:
        kind = self._rng.choices(("write", "swap", "poison"), (60, 38, 2))[0]
        key = self._rng.randrange(REGISTERS)
        self._values += 1
        value = self._values
        expected = self._last_values[key] or None if kind == "swap" else None
        if kind == "write":
            self._last_values[key] = value
        floor, attempt = self._floor, 0
        while True:
            voter = self._somebody()
            if voter is None or voter.quorum is None:
                await asyncio.sleep(0.1)
                continue
            attempt += 1
            command = Command(client, sequence, attempt, _kind(kind), key, value, expected)
            response = await self._ask(voter, voter.quorum.propose(msgspec.msgpack.encode(command)))
            if self._settled(command, response, floor):
                return
            await asyncio.sleep(self._rng.uniform(0.02, 0.3))

    async def _read(self) -> None:
        floor, key = self._floor, self._rng.randrange(REGISTERS)
        while True:
            voter = self._somebody()
            if voter is not None and voter.quorum is not None:
                response = await self._ask(voter, _read(voter.quorum, voter, key))
                if response is not None:
                    self._was_read(key, *response, floor)
                    return
                self.outcomes["read refused"] += 1
            await asyncio.sleep(self._rng.uniform(0.05, 0.3))

    # --- checking ----------------------------------------------------------------------------------------------------

    def _settled(self, command: Command, response: Proposal | None, floor: int) -> bool:
        """Note one answer to one attempt, and return whether it ends the request."""
        if response is None or response.outcome is ProposalStatus.UNKNOWN:
            self.outcomes["UNKNOWN " + ("no answer" if response is None else response.reason)] += 1
            return False
        if response.outcome is ProposalStatus.FAILED:
            return self._was_failed(command, response)
        self.outcomes["OK"] += 1
        self._was_acknowledged(command, response, floor)
        return True

    def _was_failed(self, command: Command, response: Proposal) -> bool:
        raised = response.reason.startswith("APPLY_RAISED")
        self.outcomes["FAILED " + ("APPLY_RAISED" if raised else response.reason)] += 1
        if raised:
            return True
        self._checker.failed.add(command.name)
        if command.name in self._checker.attempts:
            self._checker.breaks(f"{command} was applied, and then reported FAILED: {response.reason}")
        return False

    def _was_acknowledged(self, command: Command, response: Proposal, floor: int) -> None:
        checker = self._checker
        index, data = response.index, response.result
        if index is None or data is None or checker.commands.get(index) != msgspec.msgpack.encode(command):
            checker.breaks(f"{command} was acknowledged at {index}, which holds {checker.commands.get(index or 0)!r}")
            return
        result = msgspec.msgpack.decode(data, type=Result)
        if data != checker.results.get(index) or result.index != checker.effects.get(command.request):
            checker.breaks(f"{command} was told {result}, its effect was at {checker.effects.get(command.request)}")
        if result.index <= floor:
            checker.breaks(f"{command} had its effect at {result.index}, and began after {floor} was answered")
        if result.held != checker.value_at(command.key, result.index - 1):
            checker.breaks(f"{command} found {result.held} at {result.index}")
        if result.done != (command.kind == "write" or result.held == command.expected):
            checker.breaks(f"{command} was told {result}")
        self._floor = max(self._floor, result.index)
        self.outcomes["repeated request answered from memory"] += result.index != index

    def _was_read(self, key: int, value: int | None, at: int, floor: int) -> None:
        if at < floor:
            self._checker.breaks(f"a read saw the state at {at} after {floor} was answered")
        if value != self._checker.value_at(key, at):
            self._checker.breaks(f"a read at {at} saw {value}, not {self._checker.value_at(key, at)}")
        self.outcomes["read behind a barrier"] += 1
        self._floor = max(self._floor, at)


def _kind(kind: str) -> Kind:
    assert kind == "write" or kind == "swap" or kind == "poison"
    return kind


async def _read(quorum: MetadataQuorum, voter: Voter, key: int) -> tuple[int | None, int] | None:
    try:
        index = await quorum.read_barrier()
        await quorum.wait_applied(index, APPLIED_TIMEOUT_S)
    except QuorumUnavailable, TimeoutError:
        return None
    return voter.machine.get(key), quorum.applied_index
