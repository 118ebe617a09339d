"""Internal topics get more replicas when there are more nodes."""

from msgspec.structs import replace

from ottla.log.model import BrokerId
from ottla.raft.controller.maintenance import AT_ONCE, next_replicas
from ottla.raft.metadata.commands import SetDrained, SetLevel
from ottla.raft.metadata.legacy import CreateTopic1
from tests.raft.metadata_cluster import Cluster, topic_id

OFFSETS = "__consumer_offsets"


def made_by_one_node(partitions: int) -> Cluster:
    cluster = Cluster()
    cluster.start(1)
    cluster(CreateTopic1(OFFSETS, topic_id(1), partitions, 1))
    cluster(CreateTopic1("orders", topic_id(2), 1, 1))
    return cluster


def test_three_nodes_share_what_one_had() -> None:
    cluster = made_by_one_node(AT_ONCE + 1)
    cluster.start(2)
    assert next_replicas(cluster.image, {OFFSETS}) is None, "two nodes are too few"
    cluster.start(3)
    body = next_replicas(cluster.image, {OFFSETS})
    assert body is not None
    assert len(body.changes) == AT_ONCE
    cluster(body)
    partitions = cluster.image.topics[OFFSETS].partitions
    assert [sorted(partition.replicas) for partition in partitions[:AT_ONCE]] == [[1, 2, 3]] * AT_ONCE
    assert next_replicas(cluster.image, {OFFSETS}) is None, "the rest waits until these are in sync"
    assert cluster.image.topics["orders"].partitions[0].replicas == (BrokerId(1),)


def test_the_replicas_come_to_different_machines() -> None:
    cluster = made_by_one_node(2)
    cluster(SetLevel(2))
    cluster.start(2, 3, machine="a")
    cluster.start(4, 5, machine="b")
    cluster(SetDrained(BrokerId(4), True))
    body = next_replicas(cluster.image, {OFFSETS})
    assert body is not None
    assert [change.replicas for change in body.changes] == [(1, 2, 5), (1, 3, 5)]
    cluster(SetDrained(BrokerId(5), True))
    assert next_replicas(cluster.image, {OFFSETS}) is None, "only two machines are left"


def test_a_pinned_partition_keeps_its_single_replica() -> None:
    cluster = made_by_one_node(2)
    cluster.start(2, 3)
    topic = cluster.image.topics[OFFSETS]
    first, second = topic.partitions
    topics = {OFFSETS: replace(topic, partitions=(replace(first, pinned=True), second))}
    body = next_replicas(replace(cluster.image, topics=topics), {OFFSETS})
    assert body is not None
    assert [change.partition for change in body.changes] == [1]


def test_nothing_changes_without_need() -> None:
    cluster = made_by_one_node(1)
    cluster.start(2, 3)
    assert next_replicas(cluster.image, set()) is None
    cluster.fence(2)
    assert next_replicas(cluster.image, {OFFSETS}) is None
