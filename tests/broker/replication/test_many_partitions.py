"""The work for a created or deleted partition does not grow with the number of the others. It is counted, not timed."""

import asyncio
import errno
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla.broker.replication import log_tasks
from ottla.log.model import Offset, TopicId, TopicIdPartition, TopicPartition
from ottla.log.partition.checkpoint import OffsetCheckpoint
from ottla.raft.metadata.commands import DeleteTopic
from tests.log.builders import TOPIC_ID
from tests.log.directory.two_directories import ONE, TWO, name, opened
from tests.simulation.crashing_storage import CrashingStorage

from ..small_quorum import OTHER, TOPIC, A, OneBroker, SmallQuorum, a_batch

NEW = TopicId("N" * 22)


@contextmanager
def counting_storage_calls() -> Iterator[Counter[str]]:
    """Count the calls of the storage's public methods, and the writes of checkpoint files."""
    calls: Counter[str] = Counter()

    def profile(frame, event, _):
        method = frame.f_code.co_qualname
        if event == "call" and (method == "OffsetCheckpoint.write" or method.startswith("CrashingStorage.")):
            calls[method] += "._" not in method and "<" not in method

    sys.setprofile(profile)
    try:
        yield calls
    finally:
        sys.setprofile(None)


async def broker_with(deleted: int, others: int) -> OneBroker:
    """Return a broker with two topics, whose partitions are all in the checkpoints."""
    quorum = SmallQuorum(A, flush="os")
    quorum.create("old", TOPIC, A, partitions=deleted)
    quorum.create("other", OTHER, A, partitions=others)
    broker = OneBroker(quorum)
    await broker.start()
    for replica in broker.manager.replicas.values():
        replica.append(memoryview(a_batch()), need_all=False)
    await broker.logs.flush(broker.executor)
    broker.logs.checkpoint_high_watermarks(await broker.manager.high_watermarks())
    return broker


async def calls_of_a_change(deleted: int, others: int) -> Counter[str]:
    broker = await broker_with(deleted, others)
    broker.quorum.decide(DeleteTopic(TOPIC))
    broker.quorum.create("new", NEW, A, partitions=2)
    with counting_storage_calls() as calls:
        await broker.see()
    assert len(broker.logs.strays()) == deleted
    return calls


async def test_deleting_and_creating_touch_no_other_partition():
    few, many = await calls_of_a_change(3, others=1), await calls_of_a_change(3, others=40)
    assert few["CrashingStorage.replace"] >= 3
    assert many == few


async def test_checkpoints_are_written_once_for_all_deleted_partitions():
    assert (await calls_of_a_change(40, others=1))["OffsetCheckpoint.write"] == 2


@pytest.mark.parametrize("topic", ["new", "old"])
async def test_a_new_partition_does_not_wait_for_a_queue_of_deletions(topic, monkeypatch):
    monkeypatch.setattr(log_tasks, "REMOVALS_PER_CALL", 1)
    broker = await broker_with(1, others=60)
    one_thread = asyncio.Lock()

    async def in_order(call):
        async with one_thread:
            await asyncio.sleep(0)
            return call()

    broker.manager.run_blocking = broker.manager._opener._run_blocking = in_order
    broker.manager._remover._run_blocking = in_order
    for deleted in (OTHER, TOPIC):
        broker.quorum.decide(DeleteTopic(deleted))
        broker.manager.apply_image(broker.quorum.image)
    await asyncio.sleep(0)
    broker.quorum.create(topic, NEW, A)
    broker.manager.apply_image(broker.quorum.image)
    await broker.manager.opened(TopicIdPartition(NEW, 0))
    assert broker.replica(NEW).log.log_end_offset == 0
    assert len(broker.logs.strays()) < 15
    await broker.manager.wait_until_applied()
    assert len(broker.logs.strays()) == 61


async def test_one_directory_that_cannot_be_renamed_does_not_keep_the_others(monkeypatch):
    broker = await broker_with(3, others=1)
    replace = broker.storage.replace

    def refusing(source: Path, target: Path) -> None:
        if source.name == "old-1":
            raise OSError(errno.EACCES, "Permission denied")
        replace(source, target)

    monkeypatch.setattr(broker.storage, "replace", refusing)
    outcomes = broker.logs.remove(*(TopicPartition("old", number) for number in range(3)))
    assert [isinstance(outcome, Path) for outcome in outcomes.values()] == [True, False, True]
    assert [broker.logs.high_watermark(each) for each in outcomes] == [Offset(0), Offset(1), Offset(0)]


async def test_a_node_that_dies_before_it_writes_the_checkpoints_does_not_miss_the_deleted_logs(monkeypatch):
    broker = await broker_with(2, others=1)
    broker.quorum.decide(DeleteTopic(TOPIC))
    with monkeypatch.context() as patch:
        patch.setattr(OffsetCheckpoint, "write", lambda *_: None)
        await broker.see()
    again = OneBroker(broker.quorum, broker.storage.kill())
    await again.start()
    broker.quorum.create("old", NEW, A, partitions=2)
    await again.see()
    assert again.logs.quarantined == []
    assert again.logs.high_watermark(TopicPartition("other", 0)) == 1


def test_placing_a_partition_does_not_scan_the_others():
    class Unlisted(dict):
        __iter__ = values = items = None

    directories = opened(CrashingStorage())
    directories.damage_reported()
    directories._homes = Unlisted()
    for number in range(4):
        directories.get_or_create(name(number), TOPIC_ID)
    directories.remove(name(1), name(3))
    for number in range(4, 7):
        directories.get_or_create(name(number), TOPIC_ID)
    assert [directories.path_of(name(number)) for number in range(4, 7)] == [TWO, TWO, ONE]
