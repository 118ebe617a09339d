"""The files of deleted topics are removed from the disk, and no others."""

from pathlib import Path

import pytest

from ottla.broker.cleaning.removed_replicas import RemovedReplicas
from ottla.log.directory.manager import LogManager, Stray
from ottla.raft.metadata.commands import (
    AlterConfigs,
    AlterPartitionReassignments,
    ConfigChange,
    DeleteTopic,
    Reassignment,
)
from ottla.raft.metadata.feature_levels import NEWEST
from tests.broker.small_quorum import OTHER, TOPIC, A, B, OneBroker, SmallQuorum, a_batch
from tests.simulation.crashing_storage import SeededRandomSource

DATA = Path("/data/logs")


@pytest.fixture
def quorum() -> SmallQuorum:
    return SmallQuorum(A, B)


def removed_by(broker: OneBroker) -> RemovedReplicas:
    return RemovedReplicas(broker.manager, broker.logs, broker.clock, broker.executor, 15.0)


async def passes(broker: OneBroker, removed: RemovedReplicas, seconds: float) -> None:
    await removed.delete()  # it finds the removed files
    broker.clock.seconds += seconds
    await removed.delete()


async def test_files_of_a_deleted_topic_go_after_the_delay_of_the_topic(quorum):
    quorum.create("t", TOPIC, A)
    quorum.create("other", OTHER, A)
    quorum.decide(AlterConfigs(TOPIC, "", (ConfigChange("file.delete.delay.ms", "set", "5000"),), level=NEWEST))
    broker = OneBroker(quorum)
    await broker.start()
    broker.replica().append(memoryview(a_batch()), need_all=False)
    removed = removed_by(broker)
    quorum.decide(DeleteTopic(TOPIC))
    await broker.see()
    await passes(broker, removed, 4.9)
    assert [stray.topic_id for stray in broker.logs.strays()] == [TOPIC]
    await passes(broker, removed, 0.2)
    assert broker.directories() == ["other-0"]
    assert broker.logs.strays() == []


async def test_files_of_a_topic_that_was_deleted_while_the_node_was_down(quorum):
    quorum.create("t", TOPIC, A)
    quorum.create("other", OTHER, A)
    broker = OneBroker(quorum)
    await broker.start()
    quorum.decide(DeleteTopic(TOPIC))
    again = OneBroker(quorum, broker.storage.kill())
    await again.manager.open_all(quorum.image)
    removed = removed_by(again)
    await passes(again, removed, 61)
    assert len(again.directories()) == 2, "metadata may be late until the node is registered"
    again.manager.activate(quorum.register(A))
    await again.see()
    await passes(again, removed, 59)
    assert len(again.directories()) == 2
    await passes(again, removed, 2)
    assert again.directories() == ["other-0"]


async def test_strays_of_an_earlier_run_go_too_unless_their_topic_is_unknown_or_here(quorum):
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    for name in (f"old-3.{OTHER}-stray", f"old-3.{OTHER}.2-stray", "x-0.unknown-stray", f"t-0.{TOPIC}-stray"):
        broker.storage.mkdir(DATA / name)
        broker.storage.open(DATA / name / "a.log", create=True).close()
    broker.logs = broker.manager.logs = LogManager(broker.storage, DATA, broker.clock, SeededRandomSource(1))
    await broker.start()
    await passes(broker, removed_by(broker), 61)
    assert broker.directories() == ["t-0", f"t-0.{TOPIC}-stray", "x-0.unknown-stray"]


async def test_a_partition_that_moved_away_goes_though_its_topic_has_others_here(quorum):
    quorum.create("t", TOPIC, A, partitions=2)
    broker = OneBroker(quorum)
    broker.storage.mkdir(DATA / f"t-2.{TOPIC}-stray")
    broker.logs = broker.manager.logs = LogManager(broker.storage, DATA, broker.clock, SeededRandomSource(1))
    await broker.start()
    await passes(broker, removed_by(broker), 61)
    assert broker.directories() == ["t-0", "t-1"]


async def test_what_moved_away_is_deleted_even_if_the_partition_is_back(quorum):
    quorum.create("t", TOPIC, B, A)
    broker = OneBroker(quorum)
    await broker.start()
    for target in ((B,), (B, A)):
        quorum.decide(AlterPartitionReassignments((Reassignment(TOPIC, 0, target),)))
        await broker.see()
    removed = removed_by(broker)
    await passes(broker, removed, 59)
    assert broker.directories() == ["t-0", f"t-0.{TOPIC}-stray"]
    await passes(broker, removed, 2)
    assert broker.directories() == ["t-0"]


async def test_a_directory_that_cannot_be_deleted_is_tried_again(quorum, monkeypatch):
    quorum.create("t", TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    quorum.decide(DeleteTopic(TOPIC))
    await broker.see()
    removed = removed_by(broker)
    with monkeypatch.context() as patch:
        patch.setattr(broker.storage, "remove_tree", lambda path: (_ for _ in ()).throw(OSError("busy")))
        await passes(broker, removed, 61)
    assert len(broker.directories()) == 1
    await removed.delete()
    assert broker.directories() == []


@pytest.mark.parametrize(
    ("name", "partition"),
    [(f"a-b-7.{TOPIC}-stray", 7), (f"{'t' * 226}.{TOPIC}-stray", None), ("t-1.unknown-stray", ...), ("t-1", ...)],
)
def test_the_name_of_a_stray(name, partition):
    stray = Stray.at(DATA / name)
    assert (... if stray is None else stray.partition) == partition
