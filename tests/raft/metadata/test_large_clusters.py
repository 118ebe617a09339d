"""A command costs what it changes, whatever the size of the cluster."""

import asyncio
from unittest import mock

import pytest
from msgspec.structs import replace

from ottla.raft.metadata import topic_decisions
from ottla.raft.metadata.commands import (
    AlterPartition,
    AlterPartitions,
    CreatePartitions,
    CreateTopic,
    OpenLevel,
    Requester,
    SetLevel,
)
from ottla.raft.metadata.large_placements import with_placement
from ottla.raft.metadata.legacy import CreatePartitions3, CreateTopic4
from ottla.raft.metadata.results import PartitionsAltered
from tests.helpers.calls import counted_calls

from ..metadata_cluster import TOPIC, Cluster, code, topic_id


def newest(brokers: int = 3) -> Cluster:
    cluster = Cluster()
    cluster.start(*range(1, brokers + 1))
    for level in range(2, 6):
        cluster(SetLevel(level))
        cluster(OpenLevel(level))
    return cluster


def placed(cluster: Cluster, body):
    return asyncio.run(with_placement(body, cluster.machine, asyncio.to_thread))


def test_a_batch_of_isr_changes_has_the_effect_of_single_commands() -> None:
    batched, single = newest(), newest()
    for cluster in (batched, single):
        cluster(CreateTopic("t", TOPIC, 12, 3, level=5))
    changes = [
        AlterPartition(TOPIC, number, 0, int(number == 3), ((1, single.epoch(1)), (2, single.epoch(2))))
        for number in [*range(13), *range(12)]
    ]
    refused: dict[str, list[int]] = {}
    for position, change in enumerate(changes):
        if (error := code(single(change, Requester(1, single.epoch(1), position)))) is not None:
            refused.setdefault(error, []).append(position)
    result = batched(AlterPartitions(tuple(changes)), Requester(1, batched.epoch(1), 0))
    assert batched.image.topics == single.image.topics
    assert set().union(*result.refused.values()) == set().union(*refused.values())
    assert isinstance(result, PartitionsAltered)
    assert 0 < sum(map(len, refused.values())) < len(changes)


@pytest.mark.slow
@pytest.mark.parametrize("grows", [False, True], ids=["a new topic", "more partitions"])
def test_a_large_placement_is_computed_once_and_equals_that_of_the_decision(grows: bool) -> None:
    ahead, plain = newest(20), newest(20)
    body = CreateTopic("t", TOPIC, 300, 3, placement_seed=7, level=5)
    if grows:
        for cluster in (ahead, plain):
            cluster(replace(body, partition_count=5))
        body = CreatePartitions(TOPIC, 300, 7)
    plain(body)
    body = placed(ahead, body)
    with counted_calls() as calls:
        ahead(body)
    assert not calls["place"]
    assert ahead.image.topics == plain.image.topics


def test_a_small_topic_is_placed_by_the_decision() -> None:
    body = CreateTopic("t", TOPIC, 6, 3, level=5)
    assert placed(newest(20), body) is body


def test_a_placement_whose_brokers_were_fenced_meanwhile_is_computed_again() -> None:
    cluster = newest(20)
    body = placed(cluster, CreateTopic("t", TOPIC, 300, 1, level=5))
    cluster.fence(1)
    cluster(body)
    assert {partition.leader for partition in cluster.image.topics["t"].partitions} == set(range(2, 21))


def test_only_the_commands_of_level_5_have_the_higher_limit() -> None:
    cluster = newest()
    with mock.patch.multiple(topic_decisions, MAX_PARTITIONS=20, SMALL_CLUSTER_PARTITIONS=10):
        assert code(cluster(CreateTopic4("t", TOPIC, 11))) == "POLICY_VIOLATION"
        assert code(cluster(CreateTopic("t", TOPIC, 11, level=5))) is None
        assert code(cluster(CreatePartitions3(TOPIC, 12))) == "POLICY_VIOLATION"
        assert code(cluster(CreatePartitions(TOPIC, 20))) is None
        assert code(cluster(CreateTopic("u", topic_id(2), 1, level=5))) == "POLICY_VIOLATION"
