"""Automatic moves, planned by the pure functions and decided by the real state machine."""

import random
from collections import Counter

import pytest

from ottla.log.model import TopicId
from ottla.raft.controller.balance_manager import BalanceManager
from ottla.raft.controller.balance_planner import (
    is_network_fault_likely,
    plan,
)
from ottla.raft.metadata.commands import (
    AlterPartitionReassignments,
    AlterPartitionReassignments2,
    AutomaticMove,
    CreatePartitions,
    CreateTopic,
    MoveReplicas,
    OpenLevel,
    Reassignment,
    RetireNode,
    SetDrained,
    SetLevel,
)
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.legacy import CreatePartitions3, CreateTopic1

from .planned_cluster import GB, LONG, Cluster


def test_an_empty_node_at_the_address_of_a_lost_one_takes_over_at_once_even_pinned_replicas():
    cluster = Cluster(4)
    cluster.create("pinned", assignments=((1, 2, 3),))
    cluster.place("t", (2, 1, 3))
    cluster.stop(2)
    assert not cluster.plan().moves
    cluster.set("auto.balance", "repair")
    cluster.start(5, at=2)
    assert not cluster.settle()
    assert cluster.replicas("pinned") + cluster.replicas("t") == [(1, 5, 3), (5, 1, 3)]
    assert decode_image(encode_image(cluster.image)).digest() == cluster.image.digest()


def test_a_known_node_that_gets_the_address_of_another_does_not_take_over():
    cluster = Cluster(4)
    cluster.place("t", (1, 2, 3))
    cluster.stop(2)
    cluster.start(4, at=2)
    assert not cluster.plan().moves


def test_the_old_disk_takes_its_place_back():
    cluster = Cluster(3)
    cluster.place("t", (1, 2, 3), (1, 2, 3))
    cluster.stop(2)
    cluster.start(4, at=2)
    cluster.begin(cluster.plan().moves[:1])
    cluster.catch_up()
    cluster.begin(cluster.plan().moves)
    cluster.stop(4)
    cluster.start(2)
    cluster.settle()
    assert [set(each) for each in cluster.replicas("t")] == [{1, 2, 3}] * 2


def test_replicas_are_rebuilt_after_the_set_time_unless_something_holds_them():
    cluster = Cluster(5, racks="abcaa")
    cluster.set("auto.balance", "repair")
    cluster.place("free", (1, 2, 3))
    cluster.create("pinned", assignments=((1, 2, 3),))
    cluster.place("alone", (1,))
    cluster.place("wide", (1, 2, 3, 4, 5))
    cluster.stop(1, away_s=1_799)
    assert cluster.plan() == ([], {})
    cluster.away_s[1] = 1_800
    assert cluster.settle() == {"pinned": 1, "no_leader": 1, "no_machine": 1}
    assert cluster.replicas("free") == [(4, 2, 3)]
    cluster.start(1)
    cluster.stop(2, LONG)
    assert cluster.settle()["no_rack"] == 1


def test_a_drained_node_and_the_mode_off_are_left_alone():
    cluster = Cluster(5)
    cluster.place("t", *[(1, 2, 3)] * 10)
    cluster.decide(SetDrained(1, True))
    cluster.decide(SetDrained(5, True))
    cluster.set("auto.balance", "off")
    assert not cluster.plan().moves
    cluster.set("auto.balance", "balance")
    cluster.settle()
    assert (cluster.held()[1], cluster.held()[5], cluster.held()[4]) == (10, 0, 6)
    cluster.stop(1, LONG)
    assert not cluster.plan().moves


@pytest.mark.parametrize("drained", [2, 4])
def test_a_drain_that_holds_back_a_takeover_is_an_obstacle(drained):
    cluster = Cluster(3)
    cluster.place("t", (1, 2), (1, 3))
    cluster.stop(2)
    cluster.start(4, at=2)
    cluster.decide(SetDrained(drained, True))
    cluster.set("auto.balance", "repair")
    assert cluster.plan() == ([], {"drained": 1})
    cluster.decide(SetDrained(drained, False))
    cluster.other_bytes[4] = 1_000 * GB
    assert cluster.plan() == ([], {"no_space": 1})
    cluster.other_bytes.clear()
    assert not cluster.settle()
    assert cluster.replicas("t") == [(1, 4), (1, 3)]


def test_a_cancelled_takeover_keeps_the_preferred_leader_of_a_pinned_partition():
    cluster = Cluster(3)
    cluster.create("t", assignments=((3, 1, 2),))
    cluster.stop(3)
    cluster.start(4, at=3)
    cluster.begin(cluster.plan().moves)
    assert decode_image(encode_image(cluster.image)).topics == cluster.image.topics
    cluster.stop(4)
    cluster.start(3)
    assert cluster.cancel()
    assert cluster.replicas("t") == [(3, 1, 2)]


@pytest.mark.parametrize(("level", "restored"), [(2, (2, 1, 3)), (3, (3, 1, 2))])
def test_an_operator_cancels_a_move_that_has_replaced_another(level, restored):
    cluster = Cluster(5, level=level)
    topic = TopicId("t".ljust(22, "_"))
    cluster.decide(CreateTopic1("t", topic, None, None, assignments=((3, 1, 2),)))
    for target in (4, 1, 2), (5, 2, 1), None:
        cluster.decide(AlterPartitionReassignments((Reassignment(topic, 0, target),)))
    assert cluster.replicas("t") == [restored]
    cluster.decide(AlterPartitionReassignments((Reassignment(topic, 0, (4, 1, 2)),)))
    cluster.catch_up()
    assert cluster.image.partition(topic, 0).original_replicas == (4, 1, 2)


def test_the_fewest_copies_go_first_and_few_at_once():
    cluster = Cluster(7)
    cluster.set("auto.balance.moves.max", 2)
    cluster.place("a", *[(3, 1, 4)] * 9, size=GB)
    urgent = cluster.place("b", *[(3, 1, 2)] * 3, size=GB)
    cluster.stop(1, LONG)
    cluster.stop(2, LONG)
    started, waiting = cluster.begin(cluster.plan().moves)
    assert [move.topic_id for move in started] == [urgent] * 2
    assert not cluster.begin(waiting)[0]


@pytest.mark.parametrize("minimum", [2, 3])
def test_a_repair_ends_although_a_further_node_is_lost(minimum):
    cluster = Cluster(7)
    cluster.set("min.insync.replicas", minimum)
    cluster.place("t", (1, 2, 3))
    cluster.stop(2, LONG)
    cluster.begin(cluster.plan().moves)
    cluster.stop(3, LONG)
    cluster.settle()
    assert cluster.replicas("t") == [(1, 4, 5)]


def test_the_repair_of_two_replicas_ends_although_a_target_is_lost():
    cluster = Cluster(9)
    cluster.set("min.insync.replicas", 2)
    cluster.place("t", (1, 2, 3))
    cluster.stop(2, LONG)
    cluster.stop(3, LONG)
    cluster.begin(cluster.plan().moves)
    cluster.stop(5, LONG)
    cluster.catch_up()
    cluster.settle()
    assert cluster.replicas("t") == [(1, 4, 6)]


def test_a_move_without_a_leader_holds_up_no_repair():
    cluster = Cluster(4)
    cluster.set("auto.balance.moves.max", 1)
    cluster.place("a", (1, 2), size=GB)
    waiting = cluster.place("b", (3, 2), size=GB)
    cluster.stop(2, LONG)
    cluster.start(5, at=2)
    cluster.begin(cluster.plan().moves)
    cluster.stop(1)
    assert [move.topic_id for move in cluster.begin(cluster.plan().moves)[0]] == [waiting]


def test_a_lost_node_and_its_absent_successor_are_one_machine():
    cluster = Cluster(4)
    cluster.create("t", 12)
    cluster.stop(4)
    cluster.start(5, at=4)
    cluster.begin(cluster.plan().moves)
    cluster.stop(5)
    assert not is_network_fault_likely(cluster.image, cluster.held())


def test_a_repair_does_not_wait_for_balancing():
    cluster = Cluster(4)
    cluster.place("a", *[(1, 2)] * 20, size=GB)
    cluster.place("b", (1, 3), size=GB)
    cluster.begin(cluster.plan().moves)
    cluster.stop(3, LONG)
    assert [move.reason for move in cluster.begin(cluster.plan().moves)[0]] == ["repair"]


def test_moves_that_have_lost_their_purpose_are_cancelled():
    cluster = Cluster(4)
    topic = cluster.place("t", (1, 2, 3))
    cluster.stop(3, LONG)
    cluster.begin(cluster.plan().moves)
    assert not cluster.cancel()
    cluster.stop(4, away_s=59)
    assert not cluster.cancel()
    cluster.away_s[4] = 60
    assert cluster.cancel()
    cluster.start(4)
    cluster.begin(cluster.plan().moves)
    cluster.other_bytes[4] = 1_000 * GB
    assert cluster.cancel()
    assert cluster.plan() == ([], {"no_space": 1, "disk_full": 1})
    cluster.other_bytes.clear()
    cluster.begin(cluster.plan().moves)
    cluster.start(3)
    assert cluster.cancel()
    assert cluster.replicas("t") == [(1, 2, 3)]
    cluster.decide(AlterPartitionReassignments((Reassignment(topic, 0, (1, 2, 4)),)))
    cluster.stop(4, LONG)
    assert not cluster.cancel(), "an operator's move waits"


@pytest.mark.parametrize(
    ("prepare", "after", "reason"),
    [
        (lambda cluster: None, (1, 2, 4), "repair"),
        (lambda cluster: None, (1, 2), "balance"),
        (lambda cluster: cluster.stop(2), (1, 2, 4), "balance"),
        (lambda cluster: cluster.stop(4), (1, 2, 4), "balance"),
        (lambda cluster: [cluster.stop(broker) for broker in (1, 2, 3)], (1, 2, 4), "repair"),
        (lambda cluster: cluster.decide(SetDrained(3, True)), (1, 2, 4), "balance"),
        (lambda cluster: cluster.set("auto.balance", "off"), (1, 2, 4), "balance"),
        (lambda c: c.decide(AlterPartitionReassignments2((Reassignment(T, 0, (1, 2, 3)),))), (1, 2, 4), "balance"),
        (lambda c: c.decide(AlterPartitionReassignments((Reassignment(T, 0, (2, 1, 3)),))), (1, 2, 4), "balance"),
    ],
)
def test_the_state_machine_refuses_a_move_from_an_old_plan(prepare, after, reason):
    cluster = Cluster(4)
    cluster.place("t", (1, 2, 3))
    prepare(cluster)
    assert cluster.decide(MoveReplicas((AutomaticMove(T, 0, (1, 2, 3), after, reason),))).failed


T = TopicId("t".ljust(22, "_"))


@pytest.mark.parametrize(("brokers", "away", "is_likely"), [(3, 1, False), (5, 2, True), (6, 2, False), (9, 4, True)])
def test_many_absent_machines_are_a_network_fault(brokers, away, is_likely):
    cluster = Cluster(brokers)
    cluster.create("t", 12)
    for broker in range(1, away + 1):
        cluster.stop(broker)
    assert is_network_fault_likely(cluster.image, cluster.held()) == is_likely


def test_growth_moves_no_more_than_necessary_and_evens_out_topics_bytes_and_leaders():
    cluster = Cluster(3)
    cluster.create("wide", 100)
    for number in range(50):
        cluster.create(f"s{number}", 1, size=10 * GB if number % 5 == 0 else 1)
    cluster.start(4)
    cluster.start(5)
    cluster.settle()
    leading = Counter(each.replicas[0] for _, each in cluster.partitions())
    wide = Counter(broker for replicas in cluster.replicas("wide") for broker in replicas)
    assert cluster.copied <= 2 * 90
    assert max(cluster.held().values()) - min(cluster.held().values()) <= 4
    assert min(leading[broker] for broker in range(1, 6)) >= 29
    assert min(wide.values()) >= 45
    assert min(cluster.used().values()) >= 40 * GB


def test_balancing_waits_for_a_node_that_may_return():
    cluster = Cluster(5)
    cluster.place("t", *[(1, 2)] * 10, (3, 1))
    cluster.stop(3)
    assert not cluster.plan().moves
    assert not plan(cluster.image, cluster.facts()._replace(away_s={3: LONG}, is_stable=False), cluster.policy).moves[
        1:
    ]


def test_internal_topics_reach_three_replicas_and_new_racks_get_some():
    cluster = Cluster(2, racks="aabb", machines=["m1", "m2", "m3", "m3"])
    cluster.create("__internal", 4, factor=2)
    cluster.create("t", 4, factor=2)
    cluster.start(3)
    cluster.start(4)
    cluster.settle()
    assert {len(each) for each in cluster.replicas("__internal")} == {3}
    assert all(len(each) == 2 and len({3, 4} & set(each)) == 1 for each in cluster.replicas("t"))


def test_replicas_leave_a_full_disk_only_for_one_with_space():
    cluster = Cluster(3)
    for number, size in enumerate((400, 300, 60, 30)):
        cluster.place(f"t{number}", (1,), size=size * GB)
    cluster.place("many", *[(2,), (3,)] * 4)
    cluster.other_bytes.update({1: 100 * GB, 2: 790 * GB, 3: 790 * GB})
    assert cluster.settle() == {"disk_full": 1}
    assert cluster.copied == 0
    cluster.other_bytes[3] = 0
    assert [each.size_bytes for each in cluster.plan().moves] == [60 * GB]
    assert not cluster.settle()


def test_new_partitions_avoid_full_disks_and_assigned_ones_are_pinned():
    cluster = Cluster(4)
    topic = cluster.create("t", 8, full=(2,))
    cluster.decide(CreatePartitions3(topic, 12, full=(2,)))
    assert not cluster.held()[2]
    cluster.decide(CreatePartitions3(topic, 13, assignments=((2, 3, 4),)))
    assert [each.pinned for _, each in cluster.partitions()] == [False] * 12 + [True]


def test_an_upgraded_cluster_begins_with_off():
    cluster = Cluster(1, level=2)
    cluster.decide(SetLevel(3))
    cluster.decide(OpenLevel(3))
    assert (cluster.policy.mode, Cluster(1).policy.mode) == ("off", "balance")


@pytest.mark.parametrize("seed", range(5))
def test_moves_end_and_keep_machines_and_racks_apart(seed):
    rng = random.Random(seed)
    racks = [rng.choice("abc") for _ in range(9)] if seed % 2 else ()
    cluster = Cluster(4, racks, ["", "", "", *(rng.choice(["", "m"]) for _ in range(6))])
    for number in range(6):
        cluster.create(f"t{number}", rng.randint(1, 8), rng.randint(1, 3), size=rng.choice([0, GB, 40 * GB]))
    spread = {key: len({cluster.racks.get(broker) for broker in each.replicas}) for key, each in cluster.partitions()}
    factors = [len(each.replicas) for _, each in cluster.partitions()]
    for broker in range(5, 10):
        cluster.start(broker)
        cluster.begin(cluster.plan().moves)
        cluster.other_bytes[rng.randint(1, broker)] = rng.choice([0, 600, 800]) * GB
        cluster.stop(lost := rng.randint(1, broker), LONG)
        cluster.settle()
        cluster.start(lost)
    cluster.settle()
    assert [len(each.replicas) for _, each in cluster.partitions()] == factors
    for key, each in cluster.partitions():
        assert len({cluster.racks.get(broker) for broker in each.replicas}) >= spread[key]
        assert sum(cluster.machines[broker] == "m" for broker in each.replicas) <= 1


@pytest.mark.parametrize("is_full", [False, True], ids=["balance", "disk"])
def test_no_only_copy_moves_onto_a_successor_until_its_predecessor_is_removed(is_full):
    cluster = Cluster(3)
    cluster.place("one", *[(1,), (2,)] * 6, size=GB)
    cluster.other_bytes.update({1: 850 * GB * is_full, 2: 850 * GB * is_full})
    cluster.stop(3)
    cluster.start(4, at=3)
    cluster.settle()
    assert not cluster.held()[4]
    cluster.decide(RetireNode(3))
    cluster.settle()
    assert cluster.held()[4] >= 4


def test_new_partitions_with_one_replica_avoid_a_successor():
    cluster = Cluster(3)
    old = cluster.create("old", 1, factor=1)
    cluster.stop(3)
    cluster.start(4, at=3)
    manager = BalanceManager(None, None, (), None)
    assert manager.avoided(cluster.image, CreateTopic("one", TopicId("1" * 22), 6, 1, level=5)) == (4,)
    assert manager.avoided(cluster.image, CreatePartitions(old, 6)) == (4,)
    assert manager.avoided(cluster.image, CreateTopic("two", TopicId("2" * 22), 6, 2, level=5)) == ()
