"""The meters of partitions and clients: their rates, and their limits."""

import pytest

from ottla.broker.metrics import client_traffic
from ottla.broker.metrics.client_traffic import IDLE_S, KEPT_S, ClientName, Meter, TrafficMeters, client_name
from ottla.log.model import TopicPartition
from ottla.protocol.traffic import RATE_WINDOW_S

ORDERS = TopicPartition("orders", 0)


class Node:
    def __init__(self) -> None:
        self.now_s = 1000.0
        self.meters = TrafficMeters(lambda: self.now_s, lambda name: name != "deleted")

    def write(self, client: str, topic: str = "orders") -> None:
        self.meters.wrote(TopicPartition(topic, 0), ClientName("User:a", client, "", "10.0.0.1", "kafka"), 1, 100)

    def producers(self, topic: str = "orders") -> tuple[list[str], int]:
        """Return the listed producers, and the records of the others."""
        table = self.meters.topics[topic].producers
        self.meters.expire(table)
        return [each.client for each in table.meters], 0 if table.unlisted is None else table.unlisted.records


@pytest.mark.parametrize("interval_s", [0.01, 0.3, 1.0])
@pytest.mark.parametrize("seconds", [5, 12, 61])
def test_a_steady_rate_is_right_from_its_beginning(interval_s: float, seconds: int) -> None:
    meter = Meter(0.0)
    meter.add(1_000_000, 1_000_000, 0.0)  # long ago
    for number in range(round(seconds / interval_s)):
        meter.add(3, 500, 100 + number * interval_s)
    assert meter.rates(100 + seconds) == pytest.approx((3 / interval_s, 500 / interval_s), rel=0.11)


def test_a_rate_ends_with_the_traffic_and_the_totals_stay() -> None:
    meter = Meter(0.0)
    meter.add(10, 1000, 0.0)
    assert meter.rates(5.0) == (2, 200)
    assert meter.rates(RATE_WINDOW_S + 0.001) == (0, 0)
    assert (meter.records, meter.bytes, meter.last_s) == (10, 1000, 0)


def test_a_client_of_last_night_is_listed_for_a_week() -> None:
    node = Node()
    node.write("nightly")
    node.now_s += KEPT_S - 1
    assert node.producers() == (["nightly"], 0)
    node.now_s += 2
    assert node.producers() == ([], 0)


def test_clients_beyond_a_topics_limit_are_summed_and_only_idle_ones_lose_their_place() -> None:
    node, limit = Node(), client_traffic.TOPIC_CLIENTS_MAX
    names = [f"c{number}" for number in range(limit + 5)]
    for name in names:
        node.write(name)
    assert node.producers() == (names[:limit], 5)
    node.now_s += IDLE_S + 1
    node.write("c0")
    node.write("new")
    assert node.producers() == (["c0", *names[2:limit], "new"], 6)
    assert node.meters.topics["orders"].producers.unlisted.rates(node.now_s) == (0, 0), "old records are no rate"


def test_at_the_nodes_limit_idle_clients_of_other_topics_make_room() -> None:
    node, each_topic = Node(), client_traffic.TOPIC_CLIENTS_MAX
    for number in range(client_traffic.NODE_CLIENTS_MAX):
        node.write(f"c{number}", f"t{number // each_topic}")
    node.write("first")
    assert node.producers() == ([], 1)
    node.now_s += IDLE_S + 1
    node.write("second")
    assert node.producers() == (["second"], 1)
    others = [name for name in node.meters.topics if name != "orders"]
    assert sum(node.producers(name)[1] for name in others) == 1
    node.meters.forget("t1")
    node.write("third")
    assert node.producers() == (["second", "third"], 1)
    assert sum(node.producers(name)[1] for name in others if name != "t1") == 1, "a deleted topic has made room"


def test_a_request_that_ends_after_its_topic_was_deleted_leaves_nothing() -> None:
    node = Node()
    node.write("late", "deleted")
    assert node.meters.topics == {}


def test_names_are_cut_and_can_be_encoded() -> None:
    name = client_name("User:a", "x" * 30_000, "curl/\udcff", "::1", "http")
    assert (name.client, name.software.encode()) == ("x" * 199 + "…", b"curl/?")
