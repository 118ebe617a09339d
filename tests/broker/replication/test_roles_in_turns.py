"""An image that changes many partitions is applied in several turns of the event loop."""

import asyncio

import pytest

from ottla.broker.replication import replica_manager
from ottla.log.model import TopicId
from ottla.raft.metadata.commands import AlterConfigs, ConfigChange, DeleteTopic, FenceBroker
from ottla.raft.metadata.feature_levels import NEWEST

from ..small_quorum import OTHER, TOPIC, A, B, C, OneBroker, SmallQuorum

PARTITIONS = 5


@pytest.fixture(autouse=True)
def _two_at_once(monkeypatch) -> None:
    monkeypatch.setattr(replica_manager, "ROLES_AT_ONCE", 2)


async def after_the_death_of_b(partitions: int = PARTITIONS) -> tuple[OneBroker, SmallQuorum]:
    """Return broker A, which has applied the first partitions of an image that makes it the leader of all."""
    quorum = SmallQuorum(A, B, C)
    quorum.create("t", TOPIC, B, A, C, partitions=partitions)
    broker = OneBroker(quorum)
    await broker.start()
    await broker.manager.wait_until_applied()
    quorum.decide(FenceBroker(B, quorum.epochs[B]))
    broker.manager.apply_image(quorum.image)
    return broker, quorum


async def test_other_tasks_run_between_the_turns_until_all_roles_are_taken():
    broker, _ = await after_the_death_of_b()
    counts, reported = [len(broker.manager.led)], []
    broker.manager.on_roles = lambda: reported.append(len(broker.manager.led))
    while counts[-1] < PARTITIONS:
        await asyncio.sleep(0)
        counts.append(len(broker.manager.led))
    assert sorted(set(counts)) == [2, 4, 5]
    assert reported == [4, 5]


async def test_a_later_image_applies_to_partitions_that_still_wait():
    broker, quorum = await after_the_death_of_b()
    quorum.decide(FenceBroker(C, quorum.epochs[C]))
    broker.manager.apply_image(quorum.image)
    await broker.manager.wait_until_applied()
    assert [list(replica.leader.isr.committed) for replica in broker.manager.led] == [[A]] * PARTITIONS


async def test_a_topic_deleted_meanwhile_gets_no_roles():
    broker, quorum = await after_the_death_of_b()
    quorum.decide(DeleteTopic(TOPIC))
    quorum.create("t", TopicId("N" * 22), C, partitions=1)
    broker.manager.apply_image(quorum.image)
    await broker.manager.wait_until_applied()
    assert broker.manager.replicas == {}


async def test_a_node_that_lays_down_its_roles_takes_no_others():
    broker, _ = await after_the_death_of_b()
    broker.manager.deactivate()
    await broker.manager.wait_until_applied()
    assert broker.manager.led == []


async def test_an_isr_change_counts_once_its_outcome_is_known_though_its_partition_still_waits():
    quorum = SmallQuorum(A, B, C)
    quorum.create("first", OTHER, A, partitions=2)
    quorum.create("t", TOPIC, A, B, C)
    quorum.alter_isr(TOPIC, A, B)
    broker = OneBroker(quorum)
    await broker.start()
    await broker.manager.wait_until_applied()
    replica = broker.replica()
    leader = replica.leader
    leader.isr.propose(frozenset({A, B, C}))
    quorum.alter_isr(TOPIC, A, B, C)
    quorum.decide(AlterConfigs(OTHER, "", (ConfigChange("retention.ms", "set", "5"),), level=NEWEST))
    broker.manager.apply_image(quorum.image)
    assert leader.isr.committed == {A, B}
    broker.manager.isr_resolved(replica, leader)
    assert leader.isr.maximal == {A, B, C}, "C is in the ISR, so the high watermark must wait for it"
