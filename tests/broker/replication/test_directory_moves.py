"""A broker moves replicas between its log directories, whatever happens to their partitions meanwhile."""

import asyncio
import errno
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from ottla.broker.api.log_directories import LogDirectoriesApi
from ottla.broker.errors import ApiError
from ottla.broker.replication.directory_moves import DirectoryMoves
from ottla.broker.replication.replica_manager import ReplicaManager
from ottla.broker.security.audit import Audit
from ottla.log.errors import StorageFailed
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.replicas import AlterReplicaLogDirsRequest, ReplicaDirectory, ReplicaDirectoryResult
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterPartitionReassignments,
    ConfigChange,
    DeleteTopic,
    Reassignment,
)
from tests.log.directory.moving import SOURCE, TARGET, started
from tests.simulation.crashing_storage import SeededRandomSource

from ..small_quorum import OTHER, TOPIC, A, B, OneBroker, SmallQuorum, a_batch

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
    quorum.finalize()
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


async def listed(broker: TwoDisks) -> list[tuple[str, bool, int, str]]:
    directories = (await broker.api.describe()).directories
    return [(each.path, log.is_future, log.offset_lag, log.move_problem) for each in directories for log in each.logs]


async def test_a_replica_moves_and_keeps_its_role(broker: TwoDisks) -> None:
    leader = broker.replica().leader
    assert (await broker.ask(TARGET, validate_only=True)).changed
    assert await listed(broker) == [("/one", False, 0, "")]
    assert (await broker.ask("/two/")).changed
    assert await listed(broker) == [("/one", False, 0, ""), ("/two", True, 5, "")]
    assert not (await broker.ask(TARGET)).changed
    await broker.idle()
    assert await listed(broker) == [("/two", False, 0, "")]
    assert (broker.kinds(SOURCE), broker.kinds(TARGET), broker.replica().leader) == ([], ["0"], leader)
    broker.manager.fail_directory(TARGET, StorageFailed("broken"))
    assert broker.manager.replicas == {}, "it now depends on the other disk"


@pytest.mark.parametrize("back", [None, SOURCE])
async def test_a_move_is_cancelled(broker: TwoDisks, back: Path | None) -> None:
    await broker.ask(TARGET)
    while not broker.kinds(TARGET):
        await asyncio.sleep(0)
    result = await broker.ask(back)
    await broker.idle()
    assert (result.changed, result.target, broker.kinds(TARGET)) == (True, "/one", [])
    assert await listed(broker) == [("/one", False, 0, "")]


@pytest.mark.parametrize("call", range(1, 26))
async def test_a_topic_is_deleted_and_created_again_at_any_call_of_a_move(broker: TwoDisks, call: int) -> None:
    def create_again() -> None:
        broker.quorum.decide(DeleteTopic(TOPIC))
        broker.quorum.create("t", OTHER, A)
        broker.manager.apply_image(broker.quorum.image)

    broker.replica().log.sync()  # the target then expects records
    broker.disks.managers.reverse()  # the new log is created in the target
    await broker.ask(TARGET)
    due = broker.calls + call
    broker.when(lambda: broker.calls >= due, create_again)
    await broker.idle()
    if broker.calls < due:
        create_again()
        await broker.idle()
    assert broker.replica(OTHER).log.directory.parent == TARGET
    assert sorted(broker.kinds(SOURCE) + broker.kinds(TARGET)) == ["0", "stray"]
    assert (broker.replica(OTHER).log.log_end_offset, broker.disks.quarantined) == (0, [])
    assert (broker.disks.failed_count, dict(broker.moves.problems)) == (0, {})


async def test_a_replica_is_reassigned_to_another_broker_while_it_moves(broker: TwoDisks) -> None:
    def reassign() -> None:
        broker.quorum.decide(AlterPartitionReassignments((Reassignment(TOPIC, 0, (B,)),)))
        broker.quorum.alter_isr(TOPIC, A, B)
        broker.manager.apply_image(broker.quorum.image)

    broker.when(lambda: broker.kinds(TARGET) == ["future"], reassign)
    await broker.ask(TARGET)
    await broker.idle()
    assert (broker.kinds(SOURCE), broker.kinds(TARGET)) == (["stray"], [])
    assert (await broker.ask(TARGET)).message == "node 1 has no replica of it; these have: 2"


@pytest.mark.parametrize("switches", [True, False])
async def test_a_record_that_waits_for_a_sync_during_the_switch_is_committed(broker: TwoDisks, switches: bool) -> None:
    broker.quorum.decide(AlterConfigs(TOPIC, "", (ConfigChange("flush", "set", "ack"),)))
    await broker.see()
    await broker.idle()
    replica = broker.replica()

    def append() -> None:
        replica.append(memoryview(a_batch()), need_all=True)
        if not switches:
            broker.storage.fail("replace", name_contains="/two/t-0")

    broker.when(lambda: replica.log._durability.held, append)
    await broker.ask(TARGET)
    await broker.idle()
    assert (replica.high_watermark, replica.log.directory.parent) == (6, TARGET if switches else SOURCE)
    assert started(broker.storage.crash(0)).get_or_create(replica.name, TOPIC).log_end_offset == 6


async def test_a_failed_move_reports_the_reason_and_can_be_repeated(broker: TwoDisks) -> None:
    broker.storage.fail("write", error=errno.ENOSPC, name_contains=".log")
    await broker.ask(TARGET)
    await broker.idle()
    [(path, _, _, problem)] = await listed(broker)
    assert (path, broker.kinds(TARGET)) == ("/one", [])
    assert problem.startswith("the move to /two has failed: [Errno 28] No space left on device")
    await broker.ask(TARGET)
    await broker.idle()
    assert await listed(broker) == [("/two", False, 0, "")]


async def test_wrong_moves_are_refused_with_their_cause(broker: TwoDisks) -> None:
    async def refusal(directory: Path | str | None, topic: str = "t") -> str:
        result = await broker.ask(directory, topic)
        return f"{result.error.name}: {result.message}"

    known = "of node 1; its log.dirs are /one, /two"
    assert await refusal("/three") == f"LOG_DIR_NOT_FOUND: '/three' is not a log directory {known}"
    assert await refusal("two") == f"LOG_DIR_NOT_FOUND: 'two' is a relative path, and not a log directory {known}"
    assert await refusal(TARGET, "nope") == "REPLICA_NOT_AVAILABLE: node 1 knows no such partition"
    assert (await refusal(None)).startswith("NO_REASSIGNMENT_IN_PROGRESS: node 1 is not moving it")
    broker.storage.capacity = broker.storage.used_bytes() + 10
    assert (await refusal(TARGET)).startswith("KAFKA_STORAGE_ERROR: /two has 10 bytes free above its reserve")
    with pytest.raises(StorageFailed), broker.disks.managers[1].guarded():
        raise OSError(errno.EIO, "broken")
    assert (await refusal(TARGET)).startswith("KAFKA_STORAGE_ERROR: /two of node 1 is out of service")


async def test_nothing_moves_at_the_first_level() -> None:
    with pytest.raises(ApiError, match="level 2") as refused:
        await TwoDisks(SmallQuorum(A)).ask(TARGET)
    assert refused.value.error is ErrorCode.UNSUPPORTED_VERSION
