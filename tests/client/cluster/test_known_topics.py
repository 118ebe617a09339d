"""A client knows every topic that any answer named, each in its newest state, in whatever order the answers came."""

import random

import pytest

from ottla.client.cluster import topic_cache
from ottla.client.cluster.metadata import Cluster
from ottla.client.cluster.topic_cache import TopicCache
from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch, TopicId, TopicIdPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import CLUSTER_PARTITIONS_MAX
from ottla.protocol.metadata import BrokerEndpoint, MetadataResponse, PartitionMetadata, TopicMetadata


def topic(name: str, index: int) -> TopicMetadata:
    """Return the topic at this index. At every tenth index it is created anew, and at each another broker leads it."""
    state = PartitionMetadata(0, BrokerId(index % 10), LeaderEpoch(index % 10), PartitionEpoch(index), (), ())
    return TopicMetadata(ErrorCode.NONE, name, TopicId(f"{name}{index // 10}"), (state,), {})


def missing(name: str) -> TopicMetadata:
    return TopicMetadata(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, name, None, message="there is none")


def handle(index: int, *topics: TopicMetadata) -> MetadataResponse:
    broker = BrokerEndpoint(BrokerId(1), "h", 1000 + index)
    return MetadataResponse("c", index, BrokerId(1), None, 1, (broker,), topics)


def test_a_response_older_than_a_known_change_still_adds_new_topics() -> None:
    cluster = Cluster(())
    cluster._apply(handle(3, topic("a", 3)))
    cluster.saw_index(9)  # another topic was created meanwhile
    cluster._apply(handle(5, topic("a", 5), topic("b", 5)))
    assert cluster.known_topic("a") == topic("a", 5)
    assert cluster.known_topic("b") == topic("b", 5)
    assert cluster.brokers[BrokerId(1)].port == 1005
    cluster._apply(handle(4, topic("a", 4), topic("c", 4), missing("b")))
    assert cluster.known_topic("a") == topic("a", 5)
    assert cluster.known_topic("b") == topic("b", 5)
    assert cluster.known_topic("c") == topic("c", 4)
    assert cluster.brokers[BrokerId(1)].port == 1005
    assert cluster.metadata_index == 9


@pytest.mark.parametrize("seed", range(5))
def test_the_order_of_responses_does_not_matter(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topic_cache, "TOPICS_MAX", 4)  # more would be dropped
    rng = random.Random(seed)
    known = TopicCache()
    newest: dict[str, tuple[int, TopicMetadata]] = {}
    for index in rng.sample(range(40), 30):
        for name in rng.sample("abcd", 2):
            reported = missing(name) if rng.randrange(4) == 0 else topic(name, index)
            known.learn(reported, index)
            newest[name] = max(newest.get(name, (-1, reported)), (index, reported), key=lambda each: each[0])
            reported_last = newest[name][1]
            assert known.find(name) == (None if reported_last.topic_id is None else reported_last)
            if reported_last.topic_id is not None:
                leader = known.leader(TopicIdPartition(reported_last.topic_id, 0))
                assert leader == (reported_last.partitions[0].leader, reported_last.partitions[0].leader_epoch)


def test_a_name_that_was_dropped_does_not_go_back_either(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(topic_cache, "TOPICS_MAX", 2)
    known = TopicCache()
    known.learn(missing("gone"), 50)
    for number in range(5):
        known.learn(topic(f"t{number}", 60), 60)
    known.learn(topic("gone", 49), 49)
    assert known.find("gone") is None
    assert len(known.names) == 2
    known.learn(topic("gone", 61), 61)
    assert known.find("gone") is not None


def test_all_topics_of_a_large_subscription_stay_known() -> None:
    """A consumer takes a topic that is not cached for a deleted one."""
    known = TopicCache()
    names = [f"t{number}" for number in range(topic_cache.GONE_MAX + 1)]
    for name in names:
        known.learn(topic(name, 1), 1)
    assert known.names == set(names)
    assert topic_cache.TOPICS_MAX >= CLUSTER_PARTITIONS_MAX
