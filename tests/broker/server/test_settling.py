"""A node counts as settled when the next one may be restarted."""

import json
import urllib.error
import urllib.request
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

import ottla.client.sync as ottla
from ottla.broker.server.readiness import IsrCatchUp
from ottla.client.testing import cluster
from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch, TopicId
from ottla.raft.metadata.image import Partition, Topic
from tests.helpers.polling import wait_until

pytestmark = pytest.mark.slow

ME, OTHER = BrokerId(1), BrokerId(2)


def topic(name: str, *in_sync: tuple[BrokerId, ...], replicas: tuple[BrokerId, ...] = (ME, OTHER)) -> Topic:
    """Return a topic with a partition for each of these in-sync sets."""
    partitions = (
        Partition(replicas, isr, (), None, isr[0], LeaderEpoch(1), PartitionEpoch(number))
        for number, isr in enumerate(in_sync)
    )
    return Topic(name, TopicId(f"id-of-{name}"), tuple(partitions), {})


def settling(*topics: Topic) -> tuple[IsrCatchUp, dict[str, Topic]]:
    made = IsrCatchUp(ME)
    made.begin((each, range(len(each.partitions))) for each in topics)
    return made, {each.name: each for each in topics}


def test_all_replicas_must_have_been_in_sync_but_not_at_the_same_time() -> None:
    node, before = settling(topic("a", (OTHER,), (ME,)), topic("b", (OTHER,)))
    assert node.missing == "2 of its replicas are not in sync yet, such as a-0"
    node.follow(before, now := before | {"a": topic("a", (OTHER, ME), (ME,))})
    assert node.missing == "its replica of b-0 is not in sync yet"
    node.follow(now, last := before | {"b": topic("b", (OTHER, ME))})
    assert node.missing is None
    node.follow(last, {"b": topic("b", (OTHER,)), "new": topic("new", (OTHER,))})
    assert node.missing is None


def test_waiting_is_advised_only_if_there_is_a_leader() -> None:
    node, topics = settling(topic("a", (OTHER,), (ME,)))
    first, second = topics["a"].partitions
    leaderless = replace(topics["a"], partitions=(replace(first, leader=None, isr=()), second))
    assert node.has_leaders(SimpleNamespace(topics=topics))
    assert not node.has_leaders(SimpleNamespace(topics={"a": leaderless}))


@pytest.mark.parametrize(
    "now",
    [
        {},
        {"a": topic("a", (OTHER,), replicas=(OTHER,))},
        {"a": Topic("a", TopicId("id of another"), topic("a", (OTHER,)).partitions, {})},
    ],
    ids=["deleted", "moved away", "made anew"],
)
def test_replicas_that_the_node_has_no_more_are_not_waited_for(now: dict[str, Topic]) -> None:
    node, before = settling(topic("a", (OTHER,)))
    node.follow(before, now)
    assert node.missing is None


def get(server: str, path: str) -> tuple[int, dict[str, object]]:
    try:
        with urllib.request.urlopen(f"http://{server}{path}", timeout=10) as response:
            return response.status, json.loads(response.read())
    except urllib.error.HTTPError as refusal:
        with refusal:
            return refusal.code, json.loads(refusal.read())


def test_a_node_that_misses_records_is_ready_but_not_settled() -> None:
    with cluster(nodes=3) as servers, ottla.connect(servers.servers) as client:
        made = client.admin.create_topic("orders", 1, 2, config={"min.insync.replicas": 1})
        leader, follower = (int(replica) for replica in made.partitions[0].replicas)
        address = servers.servers[follower - 1]
        settled = partial(get, address, "/health/settled")  # during an election, it has another reason to refuse
        wait_until(settled, accept=lambda answer: answer[0] == 200, interval_s=0.05)
        servers.kill(follower)
        with client.producer() as producer:
            producer.send("orders", b"which only the leader has")
        servers.kill(leader)
        servers.start(follower)
        assert get(address, "/health/ready")[0] == 200
        status, problem = wait_until(settled, accept=lambda answer: "no contact" not in str(answer), interval_s=0.05)
        assert (status, problem["code"]) == (503, "OTTLA-NOT-SETTLED")
        assert "orders-0" in str(problem["detail"])
        servers.start(leader)
        wait_until(settled, accept=lambda answer: answer[0] == 200, interval_s=0.05)
