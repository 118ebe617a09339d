"""Topics whose replication factor nobody chose gain replicas when the cluster has three machines."""

import pytest

from ottla.raft.controller.balance_planner import plan
from ottla.raft.metadata.commands import (
    AlterPartitionReassignments,
    AlterPartitionReassignments2,
    CreatePartitions,
    Reassignment,
)
from ottla.raft.metadata.feature_levels import DEFAULT_FACTOR_LEVEL
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.placement import inherited_factor

from .planned_cluster import GB, LONG, Cluster


@pytest.fixture
def cluster():
    return Cluster(1, level=DEFAULT_FACTOR_LEVEL)


def factors(cluster, name):
    return [len(replicas) for replicas in cluster.replicas(name)]


def grow(cluster, *brokers):
    for broker in brokers:
        cluster.start(broker)
    return cluster.settle()


def reassign(cluster, topic, partition, replicas, kind=AlterPartitionReassignments, **more):
    assert not cluster.decide(kind((Reassignment(topic, partition, replicas),), **more)).failed
    cluster.catch_up()


@pytest.mark.parametrize("mode", ["balance", "repair"])
def test_only_a_factor_that_nobody_chose_rises(cluster, mode):
    cluster.set("auto.balance", mode)
    cluster.create_by_default("on-one")
    cluster.create_by_default("chosen", replication_factor=1)
    cluster.create_by_default("assigned", assignments=((1,), (1,)))
    grow(cluster, 2)
    cluster.create_by_default("on-two")
    cluster.create_by_default("chosen-two", replication_factor=2)
    assert (factors(cluster, "on-one"), factors(cluster, "on-two")) == ([1, 1], [2, 2])
    assert decode_image(encode_image(cluster.image)).topics == cluster.image.topics
    assert not grow(cluster, 3, 4)
    found = {name: set(factors(cluster, name)) for name in cluster.image.topics}
    assert found == {"on-one": {3}, "on-two": {3}, "chosen": {1}, "assigned": {1}, "chosen-two": {2}}


def test_a_topic_from_below_the_level_keeps_its_factor():
    cluster = Cluster(1, level=DEFAULT_FACTOR_LEVEL - 1)
    cluster.create_by_default("t")
    assert b"has_default_factor" not in encode_image(cluster.image), "the last release has the same digest"
    grow(cluster, 2, 3)
    assert factors(cluster, "t") == [1, 1]


def test_three_nodes_on_two_machines_add_nothing():
    cluster = Cluster(1, machines="abb", level=DEFAULT_FACTOR_LEVEL)
    cluster.create_by_default("t")
    grow(cluster, 2, 3)
    assert factors(cluster, "t") == [1, 1]


def test_nothing_is_added_while_automatic_moves_are_off_or_an_upgrade_runs(cluster):
    cluster.create_by_default("t")
    cluster.set("auto.balance", "off")
    grow(cluster, 2, 3)
    assert factors(cluster, "t") == [1, 1]
    cluster.set("auto.balance", "repair")
    assert not plan(cluster.image, cluster.facts()._replace(may_add_replicas=False), cluster.policy).moves
    assert len(cluster.plan().moves) == 2


def test_added_partitions_follow_their_topic(cluster):
    default, chosen = cluster.create_by_default("default"), cluster.create_by_default("chosen", replication_factor=1)
    for topic in (default, chosen):
        cluster.decide(CreatePartitions(topic, 3))
    cluster.start(2)
    cluster.start(3)
    cluster.begin(cluster.plan().moves[1:2])
    cluster.decide(CreatePartitions(default, 4))
    cluster.begin(cluster.plan().moves[:1])
    cluster.decide(CreatePartitions(default, 5))
    cluster.settle()
    assert (factors(cluster, "default"), factors(cluster, "chosen")) == ([3] * 5, [1] * 3)


def test_a_later_choice_of_the_number_stays_but_a_move_is_no_choice(cluster):
    topic = cluster.create_by_default("t", 5)
    cluster.start(2)
    reassign(cluster, topic, 0, (1,))
    reassign(cluster, topic, 1, (1, 2))
    reassign(cluster, topic, 2, (2,))
    reassign(cluster, topic, 3, (2,), AlterPartitionReassignments2)
    grow(cluster, 3)
    assert factors(cluster, "t") == [1, 2, 3, 1, 3]
    reassign(cluster, topic, 3, (), AlterPartitionReassignments2, pins=False)
    reassign(cluster, topic, 4, (1,))
    cluster.settle()
    assert factors(cluster, "t") == [1, 2, 3, 3, 1]


def test_writes_need_two_replicas_only_once_the_new_ones_are_in_sync(cluster):
    def minimum():
        topic = cluster.image.topics["t"]
        return cluster.image.min_insync(topic, topic.partitions[0])

    cluster.create_by_default("t", 1)
    cluster.start(2)
    cluster.start(3)
    cluster.begin(cluster.plan().moves)
    assert (factors(cluster, "t"), minimum()) == ([3], 1)
    cluster.stop(3, away_s=LONG)
    assert cluster.cancel() == 1
    assert (factors(cluster, "t"), minimum()) == ([1], 1)
    grow(cluster, 3)
    assert (factors(cluster, "t"), minimum()) == ([3], 2)


def test_copies_stay_below_the_disk_limit_and_the_obstacle_is_named(cluster):
    cluster.set("auto.balance", "repair")
    cluster.create_by_default("large", 2, size=100 * GB)
    cluster.create_by_default("small", 2, size=1_000)
    cluster.other_bytes.update({2: 650 * GB, 3: 900 * GB})
    assert grow(cluster, 2, 3) == {"too_large": 2}
    assert (factors(cluster, "large"), factors(cluster, "small")) == ([2, 1], [3, 3])
    cluster.other_bytes.clear()
    assert not cluster.settle()
    assert factors(cluster, "large") == [3, 3]


def test_repairs_and_internal_topics_come_first_and_few_copies_run_at_once(cluster):
    cluster.create_by_default("a", 20, size=GB)
    internal = cluster.create("__internal", 1, factor=1)
    for broker in (2, 3, 4):
        cluster.start(broker)
    damaged = cluster.place("z", (2, 3, 4))
    cluster.stop(4, away_s=LONG)
    started, waiting = cluster.begin(cluster.plan().moves)
    assert [move.topic_id for move in started[:2]] == [internal, damaged]
    assert len(started) <= cluster.policy.moves_max + 1
    assert len(started) + len(waiting) == 22


@pytest.mark.parametrize(
    ("factor", "machines", "gains_replicas", "expected"),
    [(1, 1, True, None), (1, 3, True, None), (1, 3, False, 1), (2, 2, False, 2), (3, 2, False, None), (5, 4, False, 4)],
)
def test_a_copy_keeps_only_a_chosen_factor(factor, machines, gains_replicas, expected):
    assert inherited_factor(factor, machines, gains_replicas=gains_replicas) == expected
