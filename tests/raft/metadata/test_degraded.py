"""What the state machine does with a degraded broker."""

from random import Random

import pytest

from ottla.raft.metadata.commands import SetDegraded, SetDrained
from ottla.raft.metadata.image import Degradation
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.legacy import CreateTopic1

from ..metadata_cluster import TOPIC, Cluster, code, upgraded
from .random_histories import History, check_replay_from_scratch, check_second_machine

SLOW = Degradation("network", "it is slow")


@pytest.fixture
def cluster() -> Cluster:
    cluster = upgraded(Cluster())
    cluster.start(1, 2, 3, rack="a")
    return cluster


@pytest.mark.parametrize(
    ("replicas", "minimum", "isr"),
    [((1, 2, 3), 2, (2, 3)), ((1, 2, 3), 3, (1, 2, 3)), ((1, 2), 1, (1, 2)), ((1,), 1, (1,))],
)
def test_it_leaves_only_an_isr_that_can_spare_it(cluster, replicas, minimum, isr):
    cluster.create(*replicas, minimum=minimum)
    cluster(SetDegraded(1, SLOW))
    assert cluster.state() == (min(2, len(replicas)), isr, ())


@pytest.mark.parametrize(("minimum", "state"), [(2, (3, (3,), (1,))), (1, (1, (1,), ()))])
def test_a_lone_leader_is_replaced_only_by_a_replica_with_all_committed_records(cluster, minimum, state):
    cluster.create(1, 2, 3, minimum=minimum)
    cluster.alter(1, 3)
    cluster.alter(1)
    cluster(SetDegraded(1, SLOW))
    assert cluster.state() == state


def test_it_leads_after_a_drained_broker_and_before_none(cluster):
    cluster.create(1, 2)
    cluster(SetDrained(2, True))
    cluster(SetDegraded(1, SLOW))
    assert cluster.partition().leader == 2
    cluster.fence(2)
    assert cluster.partition().leader == 1


def test_one_machine_is_degraded_at_a_time(cluster):
    cluster.start(4, 5, machine="m")
    assert [code(cluster(SetDegraded(number, SLOW))) for number in (4, 5, 1)] == [None, None, "POLICY_VIOLATION"]


def test_it_gets_no_replica_even_for_its_rack(cluster):
    cluster.start(4, rack="b")
    cluster(SetDegraded(4, SLOW))
    cluster(CreateTopic1("t", TOPIC, 6, 3))
    assert {*(number for each in cluster.image.topics["t"].partitions for number in each.replicas)} == {1, 2, 3}


def test_the_mark_survives_a_restart_and_a_snapshot(cluster):
    cluster(SetDegraded(1, SLOW))
    cluster.start(1)
    image = decode_image(encode_image(cluster.image))
    assert [each.degradation for each in image.brokers.values()] == [SLOW, None, None]
    assert image.digest() == cluster.image.digest()


@pytest.mark.parametrize("seed", range(8))
def test_random_demotions_lose_no_committed_record_and_keep_the_minimum(seed):
    rng = Random(seed)
    history = upgraded(History(rng.choice((2, 3, 3, 4)), rng.choice((1, 2, 2, 3))))
    for _ in range(80):
        for _ in range(3):
            history.step(rng.randrange(28), *(rng.randrange(64) for _ in range(3)))
        before = history.image.topics["t"]
        history(SetDegraded(rng.randint(1, 4), rng.choice((SLOW, None))))
        for old, new in zip(before.partitions, history.image.topics["t"].partitions, strict=True):
            assert len(new.isr) >= min(len(old.isr), history.image.min_insync(before, new))
    check_replay_from_scratch(history)
    check_second_machine(history)
