"""A node's figures of the last 15 minutes."""

from types import SimpleNamespace

from ottla.broker.http.group_metrics import GroupMetrics
from ottla.broker.http.rest.cluster import _merged
from ottla.broker.metrics import topic_traffic
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.metrics.topic_traffic import (
    OF_NODE,
    OF_TOPIC,
    STEP_S,
    STEPS,
    MetricsHistory,
    TopicStats,
    is_user_topic,
)


def grow(traffic: TopicStats, written: int, read: int = 0) -> None:
    traffic.bytes_in += written
    traffic.messages_in += written // 100
    traffic.bytes_out += read


def test_rates_are_remembered_for_fifteen_minutes() -> None:
    orders, metrics = TopicStats(), Metrics()
    lags = iter([None, *range(STEPS)])
    history = MetricsHistory({"orders": orders, "idle": TopicStats()}, metrics, lambda: 2, lambda: next(lags, 0))
    grow(orders, 5_000, 1_000)
    for _ in range(99):
        metrics.answered("produce", 0.002)
    metrics.answered("produce", 3.0)
    history.note(STEP_S)
    history.note(STEP_S)
    series = history.series("", 3)
    assert list(series) == list(OF_NODE)
    assert series["bytes_in"] == [None, 1_000, 0]
    assert (series["records_in"], series["bytes_out"], series["requests"]) == (
        [None, 10, 0],
        [None, 200, 0],
        [None, 20, 0],
    )
    assert series["produce_p99_ms"] == [None, 2.5, None]  # the upper end of its bucket
    assert (series["under_replicated"], series["lag"]) == ([None, 2, 2], [None, None, 0])
    assert history.series("orders", 2) == {"bytes_in": [1_000, 0], "records_in": [10, 0], "bytes_out": [200, 0]}
    assert history.series("idle", 2) == {}
    for _ in range(STEPS):
        history.note(STEP_S)
    assert set(history.series("", STEPS)["bytes_in"]) == {0}


def test_the_busiest_topics_are_remembered() -> None:
    topics = {f"t{number}": TopicStats() for number in range(topic_traffic.TOPICS_MAX)}
    history = MetricsHistory(topics, Metrics(), lambda: 0, lambda: None)
    for number, traffic in enumerate(topics.values()):
        grow(traffic, 1_000 + number)
    history.note(STEP_S)
    topics["quiet"], topics["busy"] = TopicStats(), TopicStats()
    grow(topics["quiet"], 10)
    grow(topics["busy"], 1_000_000)
    history.note(STEP_S)
    known = [name for name in topics if history.series(name, 1)]
    assert ("busy" in known, "quiet" in known, "t0" in known, len(known)) == (True, False, False, 200)
    assert list(history.series("busy", 1)) == list(OF_TOPIC)
    del topics["busy"]
    history.note(STEP_S)
    assert history.series("busy", 1) == {}


async def test_an_old_lag_is_not_recorded_as_current() -> None:
    async def measure():
        return {}

    clock = SimpleNamespace(monotonic=lambda: 100.0)
    groups = GroupMetrics(measure, lambda group: True, clock)
    await groups.renew()
    assert groups.lag() == 0
    clock.monotonic = lambda: 130.0
    assert groups.lag() is None


def test_the_lag_of_the_cluster_is_unknown_unless_all_nodes_have_measured_it() -> None:
    assert _merged("lag", [[0, 0], [None, 796]]) == [None, 796]
    assert _merged("bytes_in", [[0, 0], [None, 796]]) == [0, 796]


def test_the_totals_leave_out_internal_topics() -> None:
    internal = ("__consumer_offsets", "tea-sales-sums-changelog", "tea-sales-sums-repartition")
    topics = {name: TopicStats() for name in (*internal, "tea-sales-roster", "product-changelog")}
    history = MetricsHistory(topics, Metrics(), lambda: 0, lambda: None, lambda name: is_user_topic(name, topics))
    for name in (*internal, "product-changelog"):
        grow(topics[name], 5_000)
    history.note(STEP_S)
    assert history.series("", 1)["bytes_in"] == history.series(internal[1], 1)["bytes_in"] == [1_000]
