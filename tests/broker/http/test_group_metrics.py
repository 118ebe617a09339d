"""The metrics of consumer groups on `/metrics`."""

import asyncio
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client.parser import text_string_to_metric_families

from ottla.broker.coordinator.group.coordinator import GroupProgress
from ottla.broker.http import group_metrics
from ottla.broker.http.group_metrics import GroupMetrics, metrics_of
from ottla.broker.metrics.kafka_names import GroupLagSample
from ottla.broker.metrics.node_metrics import Metrics
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.common.clock import SystemClock
from ottla.log.model import BrokerId, Offset, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.offsets import EARLIEST, ListOffsetsRequest, OffsetResult

pytestmark = pytest.mark.slow

LAG, MEMBERS = "kafka_consumergroup_lag_sum", "kafka_consumergroup_members"
GROUPS = [f"group-{number}" for number in range(12)]
TIMEOUT_S = 120.0
Samples = dict[tuple[str, ...], float]


def read(page: str, name: str) -> Samples:
    """Return the samples of a metric by their labels: group and, if there is one, topic."""
    return {
        tuple(sample.labels[label] for label in ("consumergroup", "topic") if label in sample.labels): sample.value
        for family in text_string_to_metric_families(page)
        for sample in family.samples
        if sample.name == name
    }


def scrape(address: str) -> str:
    with urllib.request.urlopen(f"http://{address}/metrics", timeout=30) as response:
        return str(response.read().decode())


def reported_by_all(servers: LocalCluster, name: str, until: Callable[[list[Samples]], bool]) -> list[Samples]:
    """Return the samples of each running node, once they are as expected. A scrape itself waits for new figures."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        found = [read(scrape(servers.servers[number - 1]), name) for number in servers.running()]
        if until(found) or time.monotonic() > deadline_s:
            return found


@pytest.fixture
def three(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """Start three nodes with twelve groups, which have read three of the ten records in each partition of ``t``."""
    monkeypatch.setattr(group_metrics, "FRESH_S", 0.0)
    with cluster(nodes=3) as servers:
        with sync.connect(servers) as client:
            client.admin.create_topic("t", partitions=3, replication=1)
            with client.producer() as producer:
                for number in range(30):
                    producer.send("t", b"x", partition=number % 3)
            for group in GROUPS:
                client.admin.set_offsets(group, {("t", number): 3 for number in range(3)})
        yield servers


def test_each_group_is_reported_by_one_node_with_its_lag(three: LocalCluster) -> None:
    found = reported_by_all(three, LAG, lambda nodes: sum(map(len, nodes)) == len(GROUPS))
    assert sorted(labels for node in found for labels in node) == sorted((group, "t") for group in GROUPS)
    assert {lag for node in found for lag in node.values()} == {21}
    assert sum(map(bool, found)) > 1, "several nodes coordinate groups"
    members = reported_by_all(three, MEMBERS, lambda nodes: sum(map(len, nodes)) == len(GROUPS))
    assert sorted(labels for node in members for labels in node) == sorted((group,) for group in GROUPS)


def test_a_member_counts_and_a_deleted_record_does_not(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_metrics, "FRESH_S", 0.0)
    monkeypatch.setattr(group_metrics, "WAIT_S", 60.0)  # a busy node would show the figures of the scrape before
    with cluster() as servers, sync.connect(servers) as client:
        client.admin.create_topic("t", partitions=1)
        with client.producer() as producer:
            for _ in range(10):
                producer.send("t", b"x")
        client.admin.set_offsets('g"\n\\', {("t", 0): 2})
        assert read(scrape(servers.servers[0]), LAG) == {('g"\n\\', "t"): 8}
        client.admin.delete_records("t", {0: 7})
        assert read(scrape(servers.servers[0]), LAG) == {('g"\n\\', "t"): 3}
        client.admin.set_offsets('g"\n\\', "earliest", topics="t")
        with client.consumer("t", group='g"\n\\') as consumer:
            next(consumer)
            assert read(scrape(servers.servers[0]), MEMBERS) == {('g"\n\\',): 1}
        client.admin.delete_topic("t")
        assert read(scrape(servers.servers[0]), LAG) == {}


SCRAPED = """
import sys, urllib.request
from ottla.client.testing import cluster
with cluster() as servers:
    urllib.request.urlopen(f"http://{servers.servers[0]}/metrics").read()
    print(*sys.modules)
"""


def test_a_scrape_of_a_node_without_groups_does_not_load_the_sdk() -> None:
    done = subprocess.run([sys.executable, "-c", SCRAPED], capture_output=True, text=True, check=True)
    assert not {"ottla.client.client", "ottla.broker.http.records"} & {*done.stdout.split()}


# --- the lag --------------------------------------------------------------------------------------------------------


class Leaders:
    """Brokers 1 and 2 lead the even and the odd partitions of ``a`` and ``b``. Each has records 5 to 9."""

    def __init__(self, *silent: int, partitions: int = 2) -> None:
        self.asked: list[tuple[int, str, int]] = []
        self._silent = silent
        states = [SimpleNamespace(leader=BrokerId(1 + number % 2)) for number in range(partitions)]
        topics = {name: SimpleNamespace(name=name, topic_id=TopicId(name), partitions=states) for name in "ab"}
        self.image: Any = SimpleNamespace(topics=topics)

    async def ask(self, leader: BrokerId, request: ListOffsetsRequest) -> Sequence[OffsetResult]:
        queries = request.partitions
        self.asked.append((leader, queries[0].position, len(queries)))
        if leader in self._silent:
            return ()
        offset = Offset(5 if queries[0].position == EARLIEST else 10)
        return [OffsetResult(query.topic_id, query.partition, ErrorCode.NONE, offset) for query in queries]


def group(name: str, **committed: Sequence[int]) -> GroupProgress:
    places = {(topic, number): Offset(at) for topic, offsets in committed.items() for number, at in enumerate(offsets)}
    return GroupProgress(name, 1, places)


async def test_the_lag_has_the_records_that_still_exist() -> None:
    leaders = Leaders()
    found = await metrics_of([group("g", a=[0, 7], b=[10, 12])], leaders.image, leaders.ask)
    assert found["g"].members == 1
    assert found["g"].lags == {"a": 5 + 3, "b": 0}


async def test_a_lag_that_needs_a_silent_leader_is_missing() -> None:
    leaders = Leaders(2)
    found = await metrics_of([group("g", a=[0, 7], b=[9])], leaders.image, leaders.ask)
    assert found["g"].lags == {"b": 1}


async def test_assigned_partitions_without_a_commit_count_with_all_their_records() -> None:
    assigned = frozenset({("a", 0), ("a", 1), ("b", 0), ("b", -1), ("b", 2), ("gone", 0)})
    progress, leaders, half = group("g", a=[7])._replace(assigned=assigned), Leaders(), Leaders(2)
    assert (await metrics_of([progress], leaders.image, leaders.ask))["g"].lags == {"a": 3 + 5, "b": 5}
    assert (await metrics_of([progress], half.image, half.ask))["g"].lags == {"b": 5}


async def test_leaders_are_asked_for_many_partitions_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_metrics, "BATCH", 100)
    leaders = Leaders(2, partitions=300)
    await metrics_of([group(f"g{n}", a=[10] * 300) for n in range(50)], leaders.image, leaders.ask)
    assert sorted(leaders.asked) == [(1, "latest", 50), (1, "latest", 100), (2, "latest", 100)]


# --- when it is computed --------------------------------------------------------------------------------------------


class Clock(SystemClock):
    """A clock that stands still until a test moves it."""

    now_s = 100.0

    def monotonic(self) -> float:
        return self.now_s


class Measured:
    """Group metrics whose figures come when a test says so."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.times = 0
        self.response: Mapping[str, GroupLagSample] | None = {
            "g": GroupLagSample(1, {("t", 0): Offset(3)}, {("t", 0): 7})
        }
        self.may_end = asyncio.Event()
        self.may_end.set()
        self.coordinated = {"g"}
        self.metrics = GroupMetrics(self._measure, lambda name: name in self.coordinated, self.clock)
        self._all = Metrics()
        self._all.registry.register(self.metrics)

    async def _measure(self) -> Mapping[str, GroupLagSample] | None:
        self.times += 1
        await self.may_end.wait()
        return self.response

    async def reported(self) -> Samples:
        await self.metrics.renew()
        return read((await self._all.exposition_in_turns()).decode(), LAG)


async def test_metrics_are_computed_on_demand_and_shared_by_readers() -> None:
    measured = Measured()
    assert measured.times == 0
    assert [await measured.reported() for _ in range(3)] == [{("g", "t"): 7}] * 3
    assert measured.times == 1
    measured.clock.now_s += group_metrics.FRESH_S
    await measured.reported()
    assert measured.times == 2


async def test_a_reader_does_not_wait_for_slow_leaders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_metrics, "WAIT_S", 0.0)
    measured = Measured()
    measured.may_end.clear()
    for _ in range(3):
        assert await measured.reported() == {}
        measured.clock.now_s += group_metrics.FRESH_S
    assert measured.times == 1, "one computation at a time"
    await measured.metrics.stop()


async def test_unknown_and_old_metrics_are_missing() -> None:
    measured = Measured()
    assert await measured.reported()
    measured.response = None
    measured.clock.now_s += group_metrics.KEPT_S - 1
    assert await measured.reported() == {("g", "t"): 7}
    measured.clock.now_s += 1
    assert await measured.reported() == {}


async def test_a_group_that_has_moved_to_another_node_is_missing_at_once() -> None:
    measured = Measured()
    assert await measured.reported()
    measured.coordinated.clear()
    assert await measured.reported() == {}
