"""A broker with two log directories."""

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.api.log_directories import LogDirectoriesApi
from ottla.broker.disks.directory_moves import DirectoryMoves
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.security.audit import Audit
from ottla.protocol.replicas import AlterReplicaLogDirsRequest, ReplicaDirectory, ReplicaDirectoryResult
from tests.log.directory.moving import started
from tests.simulation.crashing_storage import SeededRandomSource

from ..small_quorum import TOPIC, A, B, OneBroker, SmallQuorum, a_batch

QUIET_TURNS = 20
"""After so many turns of the event loop without a call of its executor, the broker has nothing to do."""
SLOW_TURNS = 100


class TwoDisks(OneBroker):
    """Broker 1 with ``t-0`` in SOURCE. ``before_call`` runs before each call of its executor."""

    def __init__(self, quorum: SmallQuorum) -> None:
        super().__init__(quorum)
        self.calls = self.busy_turns = 0
        self.before_call: Callable[[], None] = lambda: None
        self.disks = started(self.storage)
        self.manager = ReplicaManager(local=A, logs=self.disks, clock=self.clock, run_blocking=self._run, lag_s_max=5)
        self.bugs: list[BaseException] = []
        self.manager.on_bug = self.bugs.append
        self.moves = DirectoryMoves(self.manager, self.disks, self.storage, SeededRandomSource(1))
        self.api = LogDirectoriesApi(self.manager, self.moves, Audit(self.clock.now_ms))

    async def _run(self, call: Callable[[], Any]) -> Any:
        self.calls += 1
        before_call = self.before_call
        before_call()
        for _ in range(1 if self.before_call is before_call else SLOW_TURNS):  # the effects of a change overtake it
            self.busy_turns += 1
            await asyncio.sleep(0)
        return call()

    async def idle(self) -> None:
        before = -1
        while before != self.busy_turns:
            before = self.busy_turns
            for _ in range(QUIET_TURNS):
                await asyncio.sleep(0)

    async def ask(self, directory: Path | str | None, topic: str = "t", **options: bool) -> ReplicaDirectoryResult:
        asked = ReplicaDirectory(topic, 0, None if directory is None else str(directory))
        return (await self.api.alter(AlterReplicaLogDirsRequest((asked,), **options))).replicas[0]

    def when(self, has_come: Callable[[], bool], change: Callable[[], object]) -> None:
        """Make the change once, before the first call of the executor at which ``has_come`` is true."""

        def look() -> None:
            if has_come():
                self.before_call = lambda: None
                change()

        self.before_call = look

    def kinds(self, path: Path) -> list[str]:
        return [name.rpartition("-")[2] for name in self.storage.listdir(path) if name.startswith("t-0")]


@pytest.fixture
async def broker() -> AsyncIterator[TwoDisks]:
    quorum = SmallQuorum(A, B)
    quorum.create("t", TOPIC, A)
    broker = TwoDisks(quorum)
    await broker.start()
    broker.disks.damage_reported()
    broker.replica().append(memoryview(a_batch(count=5)), need_all=False)
    task = asyncio.create_task(broker.moves.run())
    yield broker
    assert not task.done()
    assert broker.bugs == []
    task.cancel()
    await asyncio.wait([task])
