"""Leaderships return to the preferred brokers: a few at a time, and soon after a broker came back."""

from msgspec.structs import replace

from ottla.log.model import BrokerEpoch, BrokerId
from ottla.raft.controller import maintenance
from ottla.raft.controller.maintenance import ELECTIONS_AT_ONCE, ROUND_S, ROUNDS, STABLE_S, Balancer, imbalance
from ottla.raft.metadata.commands import MAX_PARTITIONS_AT_ONCE, SetDrained
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.legacy import CreateTopic1
from ottla.raft.metadata.replica_index import ReplicaIndex

from ..metadata_cluster import TOPIC, Cluster

ALL = frozenset(BrokerId(n) for n in (1, 2, 3))


def unbalanced(partitions: int = 1) -> Cluster:
    """Return a cluster whose broker 1 is preferred everywhere, is in sync, and leads nothing."""
    cluster = Cluster()
    cluster.start(1, 2, 3)
    replicas = (BrokerId(1), BrokerId(2), BrokerId(3))
    cluster(CreateTopic1("t", TOPIC, assignments=(replicas,) * partitions))
    cluster(SetDrained(BrokerId(1), True))
    cluster(SetDrained(BrokerId(1), False))
    assert all(partition.leader == 2 for partition in cluster.image.topics["t"].partitions)
    return cluster


def test_nothing_is_moved_where_all_is_as_preferred() -> None:
    cluster = Cluster()
    cluster.start(1, 2, 3)
    cluster.create(1, 2, 3)
    assert imbalance(cluster.machine.replicas, ALL) == []


def test_who_has_just_come_is_not_led_to_and_who_is_not_in_sync_neither() -> None:
    cluster = unbalanced()
    assert len(imbalance(cluster.machine.replicas, ALL)) == 1
    assert imbalance(cluster.machine.replicas, ALL - {1}) == []
    cluster.alter(2, 3)
    assert imbalance(cluster.machine.replicas, ALL) == []


def test_a_round_comes_once_who_came_has_settled_and_then_again_soon() -> None:
    cluster, balancer = unbalanced(), Balancer(300.0)
    assert balancer.round(cluster.image, cluster.machine.replicas, 100.0) == []
    assert balancer.round(cluster.image, cluster.machine.replicas, 100.0 + STABLE_S - 1) == []
    (body,) = balancer.round(cluster.image, cluster.machine.replicas, 100.0 + STABLE_S)
    cluster(body)
    assert cluster.partition().leader == 1
    assert balancer.round(cluster.image, cluster.machine.replicas, 100.0 + STABLE_S + ROUND_S) == []


def test_who_keeps_failing_never_settles() -> None:
    cluster, balancer = unbalanced(), Balancer(300.0)
    image = cluster.image
    for second in range(0, 60, 5):
        assert balancer.round(_incarnation(image, second), cluster.machine.replicas, float(second)) == []


def test_a_round_moves_few_and_the_next_continues() -> None:
    cluster, balancer = unbalanced(ELECTIONS_AT_ONCE + 7), Balancer(300.0)
    balancer.round(cluster.image, cluster.machine.replicas, 0.0)
    (first,) = balancer.round(cluster.image, cluster.machine.replicas, STABLE_S)
    assert len(first.elections) == ELECTIONS_AT_ONCE
    cluster(first)
    assert balancer.round(cluster.image, cluster.machine.replicas, STABLE_S + ROUND_S / 2) == []
    (second,) = balancer.round(cluster.image, cluster.machine.replicas, STABLE_S + ROUND_S)
    assert len(second.elections) == 7


def test_a_broker_with_many_partitions_needs_no_more_rounds() -> None:
    cluster, balancer = unbalanced(6_000), Balancer(300.0)
    balancer.round(cluster.image, cluster.machine.replicas, 0.0)
    for number in range(ROUNDS):
        commands = balancer.round(cluster.image, cluster.machine.replicas, STABLE_S + number * ROUND_S)
        assert [len(body.elections) for body in commands] == [MAX_PARTITIONS_AT_ONCE, 100]
        for body in commands:
            cluster(body)
    assert {partition.leader for partition in cluster.image.topics["t"].partitions} == {1}


def test_checks_are_rare_long_after_the_last_node_joined() -> None:
    cluster, balancer = unbalanced(), Balancer(300.0)
    balanced = replace(cluster.image, topics={})
    looks: list[float] = []
    real = maintenance.imbalance

    def counted(*arguments: object) -> object:
        looks.append(now_s)
        return real(*arguments)  # type: ignore[arg-type]

    maintenance.imbalance = counted  # type: ignore[assignment]
    try:
        for tenth in range(20_000):
            now_s = tenth / 10
            balancer.round(balanced, ReplicaIndex({}), now_s)
    finally:
        maintenance.imbalance = real
    assert 25 <= sum(look < 310 for look in looks) <= 35
    assert sum(look > 310 for look in looks) <= 6


def test_a_new_controller_lets_everybody_settle_first() -> None:
    cluster, balancer = unbalanced(), Balancer(300.0)
    balancer.round(cluster.image, cluster.machine.replicas, 0.0)
    balancer.clear()
    assert balancer.round(cluster.image, cluster.machine.replicas, STABLE_S) == []
    assert balancer.round(cluster.image, cluster.machine.replicas, 2 * STABLE_S)


def _incarnation(image: MetadataImage, epoch: int) -> MetadataImage:
    first = replace(image.brokers[BrokerId(1)], broker_epoch=BrokerEpoch(1000 + epoch))
    return replace(image, brokers={**image.brokers, first.broker_id: first})
