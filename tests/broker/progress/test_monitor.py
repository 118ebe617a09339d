"""When progress is measured, and what `/metrics` shows of it."""

import asyncio
import subprocess
import sys
import time
import urllib.request
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest
from prometheus_client.parser import text_string_to_metric_families

from ottla.broker.coordinator.group.decision import GroupLimits
from ottla.broker.coordinator.group.group_table import GroupTable
from ottla.broker.coordinator.group.records import CommittedOffset, GroupRecord, OffsetCommitKey
from ottla.broker.errors import ApiError
from ottla.broker.metrics.node_metrics import Metrics
from ottla.broker.peers.coordinator_messages import Backlog, BacklogsResponse
from ottla.broker.progress import monitor
from ottla.broker.progress.facts import ReaderFacts
from ottla.broker.progress.metrics import GroupMetrics
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from ottla.common.clock import SystemClock
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.progress import ProgressQuery, is_complete
from tests.helpers.polling import until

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


def reported_by_all(servers: LocalCluster, name: str, accept: Callable[[list[Samples]], bool]) -> list[Samples]:
    """Return the samples of each running node, once they are as expected. A scrape itself waits for new figures."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        found = [read(scrape(servers.servers[number - 1]), name) for number in servers.running()]
        if accept(found) or time.monotonic() > deadline_s:
            return found


@pytest.fixture
def three(monkeypatch: pytest.MonkeyPatch) -> Iterator[LocalCluster]:
    """Start three nodes with twelve groups, which have read three of the ten records in each partition of ``t``."""
    monkeypatch.setattr(monitor, "FRESH_S", 0.0)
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
    monkeypatch.setattr(monitor, "FRESH_S", 0.0)
    monkeypatch.setattr(monitor, "WAIT_S", 60.0)  # a busy node would show the figures of the scrape before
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
    urllib.request.urlopen(f"http://{servers.servers[0]}/metrics/kafka").read()
    print(*sys.modules)
"""


def test_a_scrape_of_a_node_without_groups_does_not_load_the_sdk() -> None:
    """On the quorum's leader, /metrics does load it, since that page has the diagnosis."""
    done = subprocess.run([sys.executable, "-c", SCRAPED], capture_output=True, text=True, check=True)
    assert not {"ottla.client.client", "ottla.broker.http.records"} & {*done.stdout.split()}


# --- with fake leaders ------------------------------------------------------------------------------------------------


class Clock(SystemClock):
    """A clock that stands still until a test moves it."""

    now_s = 100.0

    def monotonic(self) -> float:
        return self.now_s


class Node:
    """A coordinator. Brokers 1 and 2 lead the even and the odd partitions, which have the records 5 to 9."""

    def __init__(self, partitions=2, **groups):
        states = [SimpleNamespace(leader=1 + number % 2) for number in range(partitions)]
        self.table = GroupTable(GroupLimits(), lambda name: (name, partitions))
        for group, topics in groups.items():
            for topic, offsets in topics.items():
                for number, offset in enumerate(offsets):
                    self.commit(group, topic, number, offset)
        image = SimpleNamespace(topic_names={}, topic_by_id=lambda _: SimpleNamespace(partitions=states))
        shard = SimpleNamespace(replica=SimpleNamespace(partition=0), state=self.table, loaded=True)
        self.shards, self.clock, self.asked, self.silent, self.is_confirmed = [shard], Clock(), [], set(), True
        self.may_respond = asyncio.Event()
        self.may_respond.set()
        coordinator = SimpleNamespace(
            topic=SimpleNamespace(partitions=[None]),
            shards=lambda: self.shards,
            shard_of=lambda *_, **__: shard,
            coordinates=lambda _: bool(self.shards),
        )
        facts = ReaderFacts(None, lambda: image, self.clock)
        self.monitor = monitor.ProgressMonitor(
            coordinator, None, lambda: image, self._confirm, self._ask, facts, self.clock
        )
        self.metrics, self._all = GroupMetrics(self.monitor, self.clock), Metrics()
        self._all.registry.register(self.metrics)

    def commit(self, group, topic, number, offset):
        value = CommittedOffset(offset, None, "", 1, topic)
        self.table.replay(GroupRecord(OffsetCommitKey(group, topic, number), value), 0)

    async def _confirm(self):
        if not self.is_confirmed:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "no quorum")

    async def _ask(self, leader, queries):
        self.asked.append((leader, len(queries)))
        await self.may_respond.wait()
        backlogs = [Backlog(5, 10, min(10, max(5, each.offset))) for each in queries]
        return None if leader in self.silent else BacklogsResponse(backlogs, [0] * len(backlogs))

    async def scraped(self, name=LAG):
        await self.metrics.renew()
        return read((await self._all.exposition_in_turns()).decode(), name)

    async def is_complete(self):
        return is_complete([(await self.monitor.report(ProgressQuery()))[1]])


async def test_deleted_records_are_expired_and_no_lag():
    node = Node(g={"a": [0, 7], "b": [10, 12]})
    assert await node.scraped() == {("g", "a"): 5 + 3, ("g", "b"): 0}
    assert await node.scraped("ottla_group_expired_records") == {("g", "a"): 5}


async def test_records_that_are_read_and_deleted_during_a_measurement_have_not_expired():
    node = Node(g={"a": [0]})
    node.may_respond.clear()
    report = asyncio.create_task(node.monitor.report(ProgressQuery("g")))
    await until(lambda: node.asked)
    node.commit("g", "a", 0, 5)
    node.may_respond.set()
    assert [each.expired for each in (await report)[0]] == [0]


async def test_a_sum_that_needs_a_silent_leader_is_missing_and_says_so():
    node = Node(g={"a": [0, 7], "b": [9]})
    node.silent = {2}
    assert await node.scraped() == {("g", "b"): 1}
    assert await node.scraped("ottla_group_unknown_partitions") == {("g", "a"): 1}


async def test_groups_at_the_same_position_share_a_query_and_a_silent_leader_is_asked_once(monkeypatch):
    monkeypatch.setattr(monitor, "PIECE", 200)
    node = Node(60, **{f"g{n}": {"a": [10] * 60} for n in range(8)})
    node.silent = {2}
    await node.monitor.report(ProgressQuery())
    assert sorted(node.asked) == [(1, 30), (1, 30), (2, 30)]


async def test_scrapes_share_a_measurement_and_a_command_gets_its_own():
    node = Node(g={"a": [7]})
    assert [await node.scraped() for _ in range(3)] == [{("g", "a"): 3}] * 3
    assert len(node.asked) == 1
    node.clock.now_s += monitor.FRESH_S
    await node.scraped()
    await node.monitor.report(ProgressQuery())
    assert len(node.asked) == 3


async def test_a_scrape_does_not_wait_for_slow_leaders(monkeypatch):
    monkeypatch.setattr(monitor, "WAIT_S", 0.0)
    node = Node(g={"a": [7]})
    node.may_respond.clear()
    for _ in range(3):
        assert await node.scraped() == {}
        node.clock.now_s += monitor.FRESH_S
    assert await until(lambda: node.asked) == [(1, 1)], "one measurement at a time"
    await node.monitor.stop()


async def test_without_a_quorum_the_groups_are_unknown():
    node = Node(g={"a": [7]})
    assert await node.is_complete()
    node.is_confirmed = False
    assert not await node.is_complete()
    assert [each.status for each in (await node.monitor.sums())[0]] == ["unknown"]
    assert await node.scraped() == {}


async def test_an_overdue_measurement_is_not_shown():
    node = Node(g={"a": [7]})
    assert await node.scraped()
    node.clock.now_s += monitor.PERIOD_S + monitor.LATE_S
    assert list(node.monitor.groups()) == []


async def test_a_group_that_has_moved_to_another_node_is_missing_at_once():
    node = Node(g={"a": [7]})
    assert await node.scraped()
    node.shards = []
    assert await node.scraped() == {}
    assert (await node.monitor.sums())[1].measured == ()


@pytest.mark.parametrize("limit", ["GROUPS_MAX", "OFFSETS_MAX", "GROUP_OFFSETS_MAX"])
async def test_groups_beyond_a_limit_are_reported_as_missing_and_measured_on_request(monkeypatch, limit):
    monkeypatch.setattr(monitor, limit, 1)
    node = Node(first={"a": [7]}, second={"a": [7, 7]})
    assert await node.scraped() == {("first", "a"): 3}
    assert not await node.is_complete()
    assert [each.lag for each in (await node.monitor.report(ProgressQuery("second")))[0]] == [3, 3]
