"""`/metrics/kafka` has the figures that dashboards for Kafka need, and each partition and group once."""

import urllib.request
from collections.abc import Iterator
from unittest.mock import patch
from urllib.error import HTTPError

import pytest
from prometheus_client.parser import text_string_to_metric_families

from ottla.broker.metrics.kafka_names import FAMILIES, MetricsPage
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

pytestmark = pytest.mark.slow

Samples = dict[str, dict[tuple[tuple[str, str], ...], float]]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    """Start three nodes, and a group that has read 2 of 10 records in each of 6 partitions."""
    patient = patch("ottla.broker.progress.monitor.WAIT_S", 60.0)  # a busy node would show no lag
    with patient, cluster(nodes=3) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("t", partitions=6, replication=2)
            with client.producer() as producer:
                for number in range(60):
                    producer.send("t", b"value", partition=number % 6)
            client.admin.set_offsets("g", {("t", number): 2 for number in range(6)})
        while sum(len(read(server).get("kafka_consumergroup_lag", {})) for server in running) < 6:
            pass  # pages do not wait long for the figures of groups
        yield running


def read(server: str, scope: str = "") -> Samples:
    with urllib.request.urlopen(f"http://{server}/metrics/kafka{scope}") as response:
        text = response.read().decode()
    found: Samples = {}
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            found.setdefault(sample.name, {})[tuple(sample.labels.items())] = sample.value
    return found


def test_each_partition_and_group_is_on_one_page(servers: LocalCluster) -> None:
    pages = [read(server) for server in servers]
    for name, value in {
        "kafka_topic_partition_current_offset": 10,
        "kafka_topic_partition_oldest_offset": 0,
        "kafka_topic_partition_replicas": 2,
        "kafka_topic_partition_in_sync_replica": 2,
        "kafka_topic_partition_under_replicated_partition": 0,
        "kafka_consumergroup_lag": 8,
        "kafka_consumergroup_current_offset": 2,
    }.items():
        found = [labels for page in pages for labels, seen in page.get(name, {}).items() if ("topic", "t") in labels]
        assert len(found) == len(set(found)) == 6, name
        assert {page[name][labels] for page in pages for labels in page.get(name, {}) if labels in found} == {value}
    assert sum(page.get("kafka_consumergroup_lag_sum", {}).get(GROUP_T, 0) for page in pages) == 48
    assert sum("kafka_brokers" in page for page in pages) == 1


GROUP_T = (("consumergroup", "g"), ("topic", "t"))


def test_one_node_can_report_on_all(servers: LocalCluster) -> None:
    read(next(iter(servers)), "?scope=cluster")  # its requests to the other nodes add lines to their pages
    pages, whole = [read(server) for server in servers], read(next(iter(servers)), "?scope=cluster")
    for name in set().union(*pages):
        together = {labels for page in pages for labels in page.get(name, {})}
        assert set(whole[name]) == together, name
    assert whole["kafka_brokers"] == {(): 3}
    assert len(whole["kafka_broker_info"]) == 3
    assert sum(whole["kafka_server_replicamanager_leadercount"].values()) == len(
        whole["kafka_topic_partition_current_offset"]
    )
    assert sum(whole["kafka_server_brokertopicmetrics_messagesin_total"].values()) >= 60
    assert sum(whole["kafka_controller_kafkacontroller_activecontrollercount"].values()) == 1


def test_unknown_parameters_are_refused(servers: LocalCluster) -> None:
    with pytest.raises(HTTPError) as refused:
        read(next(iter(servers)), "?scope=all")
    refused.value.close()
    assert refused.value.code == 400


def test_offsets_are_integers_and_text_stays_text() -> None:
    page = MetricsPage()
    page.add("kafka_consumergroup_current_offset", 2**63 - 1, consumergroup='a"b\\c\nd', topic="t", partition=0)
    assert "".join(page.pieces()).splitlines()[2] == (
        r'kafka_consumergroup_current_offset{consumergroup="a\"b\\c\nd",topic="t",partition="0"} 9223372036854775807'
    )


def test_too_many_lines_are_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.metrics.kafka_names.SERIES_MAX", 3)
    page = MetricsPage()
    for number in range(5):
        page.add("kafka_topic_partitions", 1, topic=f"t{number}")
    lines = "".join(page.pieces()).splitlines()
    assert lines[-1] == "ottla_series_dropped 2"
    assert len([line for line in lines if line.startswith("kafka_")]) == 3
    assert set(page.families) <= set(FAMILIES)
