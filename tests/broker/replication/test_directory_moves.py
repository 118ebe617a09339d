"""A broker moves replicas between its log directories, whatever happens to their partitions meanwhile."""

import asyncio
import errno
from pathlib import Path

import pytest

from ottla.log.errors import StorageFailed
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterPartitionReassignments,
    ConfigChange,
    DeleteTopic,
    Reassignment,
)
from ottla.raft.metadata.feature_levels import NEWEST
from tests.log.directory.moving import SOURCE, TARGET, started

from ..small_quorum import OTHER, TOPIC, A, B, a_batch
from .two_disks import TwoDisks, broker

__all__ = ["broker"]  # fixtures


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
    broker.quorum.decide(AlterConfigs(TOPIC, "", (ConfigChange("flush", "set", "ack"),), level=NEWEST))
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
