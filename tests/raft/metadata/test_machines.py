"""Brokers that share a machine: no partition ever has two replicas there."""

import random

import pytest

from ottla.log.model import BrokerId
from ottla.raft.metadata.commands import AlterPartitionReassignments, Reassignment, SetLevel
from ottla.raft.metadata.image import MetadataImage
from ottla.raft.metadata.image_codec import decode_image, encode_image
from ottla.raft.metadata.legacy import CreateTopic1
from ottla.raft.metadata.results import CommandResult, PartitionsChanged, Refused, Registered, TopicCreation

from ..metadata_cluster import TOPIC, Cluster, code, topic_id
from .random_histories import History, check_replay_from_scratch, check_second_machine


def two_machines() -> Cluster:
    """Return a cluster with brokers 1 and 2 on machine a, and 3 and 4 on machine b."""
    cluster = Cluster()
    cluster(SetLevel(2))
    cluster.start(1, 2, machine="a")
    cluster.start(3, 4, machine="b")
    return cluster


def move(cluster: Cluster, *replicas: int) -> CommandResult:
    return cluster(AlterPartitionReassignments((Reassignment(TOPIC, 0, tuple(map(BrokerId, replicas))),)))


def test_the_replication_factor_counts_machines() -> None:
    cluster = two_machines()
    made = cluster(CreateTopic1("t", TOPIC))
    assert isinstance(made, TopicCreation)
    assert made.replication_factor == 2
    assert cluster(CreateTopic1("u", topic_id(2), 1, 3)) == Refused(
        "INVALID_REPLICATION_FACTOR", "replication factor 3 is impossible with 4 brokers on 2 machines"
    )


def test_named_replicas_on_one_machine_are_refused() -> None:
    cluster = two_machines()
    together = "brokers 1 and 2 are both on machine 'a'"
    assert cluster.create(1, 2) == Refused("INVALID_REPLICA_ASSIGNMENT", f"partition 0: {together}")
    cluster.create(1, 3)
    response = move(cluster, 3, 1, 2)
    assert isinstance(response, PartitionsChanged)
    assert [refusal.message for refusal in response.failed] == [together]


def test_a_partition_may_move_to_another_broker_of_its_machine() -> None:
    cluster = two_machines()
    cluster.create(1, 3)
    move(cluster, 2, 3)
    assert cluster.partition().replicas == (2, 3, 1)
    cluster.alter(1, 2, 3)
    assert cluster.partition().replicas == (2, 3)


def test_a_broker_cannot_come_to_a_machine_that_has_its_partition() -> None:
    cluster = Cluster()
    cluster(SetLevel(2))
    cluster.start(1, 2)
    cluster.create(1, 2)
    assert isinstance(cluster.register(1, machine="a"), Registered)
    before = cluster.image.brokers
    assert cluster.register(2, machine="a") == Refused(
        "INVALID_REQUEST",
        "partition 0 of topic 't' needs different machines, but brokers 1 and 2 are both on machine 'a'",
    )
    assert cluster.image.brokers == before
    assert isinstance(cluster.register(2, machine="b"), Registered)
    assert isinstance(cluster.register(1), Registered)
    assert isinstance(cluster.register(2, machine="a"), Registered)


def test_machines_need_level_2_and_are_in_snapshots() -> None:
    cluster = Cluster()
    assert code(cluster.register(1, machine="a")) == "INVALID_REQUEST"
    image = two_machines().image
    assert decode_image(encode_image(image)) == image


class MachineHistory(History):
    """Brokers move to a machine and leave it at random. 3 and 4 are often together."""

    def register(self, broker: int, **how: object) -> CommandResult:  # type: ignore[override]
        if self.image.feature_level == 1:
            self(SetLevel(2))
        machine = {0: "", 1: f"own{broker}"}.get((self.index * 7 + broker) % 8, "shared" if broker > 2 else "")
        response = super().register(broker, **how, machine=machine)  # type: ignore[arg-type]
        if code(response) == "INVALID_REQUEST":
            assert machine == "shared"
            self.refused = True
            return super().register(broker, **how)  # type: ignore[arg-type]
        return response

    refused = False

    def _check(self, before: MetadataImage, after: MetadataImage) -> None:
        super()._check(before, after)
        for topic in after.topics.values():
            for partition in topic.partitions:
                for replicas in (partition.target, partition.original_replicas):
                    assert len({after.brokers[replica].failure_domain for replica in replicas}) == len(replicas)


def test_random_histories_never_put_two_replicas_on_one_machine() -> None:
    refused = 0
    for seed in range(10):
        rng = random.Random(seed)
        history = MachineHistory(rng.randint(1, 3), rng.randint(1, 3))
        for _ in range(100):
            history.step(rng.randrange(27), rng.randrange(16), rng.randrange(16), rng.randrange(16))
        check_replay_from_scratch(history)
        check_second_machine(history)
        refused += history.refused
    assert refused, "no history tried it"


@pytest.mark.parametrize("machine", ["a", ""])
def test_a_machine_of_one_broker_changes_nothing(machine: str) -> None:
    placed = []
    for name in (machine, ""):
        cluster = Cluster()
        cluster(SetLevel(2))
        cluster.start(1, machine=name)
        cluster.start(2, 3)
        cluster(CreateTopic1("t", TOPIC, 6, 3, placement_seed=5))
        placed.append([partition.replicas for partition in cluster.image.topics["t"].partitions])
    assert placed[0] == placed[1]
