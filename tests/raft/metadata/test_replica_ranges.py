"""A subset of a broker's replicas is stored exactly, and fits into a command even at the limit of partitions."""

from base64 import urlsafe_b64encode
from random import Random

import msgspec
import pytest

from ottla.log.model import TopicId, TopicIdPartition
from ottla.raft.metadata.commands import MAX_COMMAND_BYTES
from ottla.raft.metadata.replica_ranges import in_ranges, ranges_of
from ottla.raft.metadata.topic_decisions import MAX_PARTITIONS


def topic_id(rng: Random) -> TopicId:
    return TopicId(urlsafe_b64encode(rng.randbytes(16)).decode()[:22])


def some_replicas(rng: Random) -> dict[TopicIdPartition, bool]:
    replicas = {}
    for topic in [topic_id(rng) for _ in range(rng.randrange(100))]:
        share = rng.choice((0, 0.5, 1))
        replicas |= {
            TopicIdPartition(topic, n): rng.random() < share for n in rng.sample(range(120), rng.randrange(30))
        }
    return replicas


@pytest.mark.parametrize("seed", range(20))
def test_the_ranges_have_exactly_the_selected_replicas(seed: int) -> None:
    replicas = some_replicas(Random(seed))
    bounds = ranges_of(replicas, MAX_COMMAND_BYTES)
    assert {replica: in_ranges(bounds, replica) for replica in replicas} == replicas


@pytest.mark.parametrize("seed", range(20))
def test_without_room_no_selected_replica_is_left_out(seed: int) -> None:
    rng = Random(seed)
    replicas, bytes_max = some_replicas(rng), rng.randrange(32, 1000)
    bounds = ranges_of(replicas, bytes_max)
    assert sum(len(msgspec.msgpack.encode(bound)) for bound in bounds) <= bytes_max
    assert all(in_ranges(bounds, replica) for replica, is_selected in replicas.items() if is_selected)


@pytest.mark.slow
def test_the_most_topics_fit_into_a_command_if_half_are_selected() -> None:
    rng = Random(0)
    replicas = {TopicIdPartition(topic_id(rng), 0): rng.random() < 0.5 for _ in range(MAX_PARTITIONS)}
    bounds = ranges_of(replicas, MAX_COMMAND_BYTES * 3 // 4)
    assert {replica: in_ranges(bounds, replica) for replica in replicas} == replicas
