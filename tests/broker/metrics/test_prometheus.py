"""Prometheus reads `/metrics/kafka`, and answers the queries of the usual dashboards for Kafka."""

import json
import shutil
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ottla.cli.generate.alerts import rules_file
from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.helpers.polling import wait_until
from tests.helpers.ports import free_ports

PROMETHEUS = shutil.which("prometheus")
pytestmark = [
    pytest.mark.processes,
    pytest.mark.real_system,
    pytest.mark.skipif(PROMETHEUS is None, reason="prometheus is not installed"),
]
CONFIG = """
global: {{scrape_interval: 1s}}
scrape_configs:
  - job_name: ottla
    metrics_path: /metrics/kafka
    static_configs: [{{targets: {targets}, labels: {{namespace: prod}}}}]
"""
OF_TOPICS = 'topic=~".*",namespace="prod"'
QUERIES = [
    "kafka_broker_info",
    f"sum(kafka_topic_partitions{{{OF_TOPICS}}}) by (topic)",
    f"sum(kafka_topic_partition_replicas{{{OF_TOPICS}}})",
    f"sum(kafka_topic_partition_in_sync_replica{{{OF_TOPICS}}})",
    f"sum(kafka_topic_partition_under_replicated_partition{{{OF_TOPICS}}})",
    f"sum(kafka_topic_partition_leader_is_preferred{{{OF_TOPICS}}} < bool 1)",
    f"sum(rate(kafka_topic_partition_current_offset{{{OF_TOPICS}}}[1m])) by (topic)",
    f"sum(kafka_topic_partition_oldest_offset{{{OF_TOPICS}}}) by (partition, topic)",
    'sum(kafka_consumergroup_lag{consumergroup=~".*"}) by (consumergroup, topic)',
    'sum(delta(kafka_consumergroup_current_offset{consumergroup=~".*"}[1m])) by (consumergroup, topic)',
    "sum(kafka_cluster_partition_atminisr)",
    "sum(kafka_cluster_partition_underminisr)",
    "count(kafka_server_replicamanager_leadercount)",
    "sum(kafka_server_replicamanager_partitioncount)",
    "sum(kafka_controller_kafkacontroller_activecontrollercount)",
    "sum(irate(kafka_controller_controllerstats_uncleanleaderelections_total[1m]))",
    *(
        f'sum(irate(kafka_server_brokertopicmetrics_{name}_total{{topic=~".*",topic!=""}}[1m]))'
        for name in ("bytesin", "bytesout", "messagesin", "totalproducerequests", "failedfetchrequests")
    ),
    "kafka_log_log_size",
    "sum(irate(kafka_server_kafkaserver_linux_disk_write_bytes[1m]))",
    "max(kafka_server_raftmetrics_current_state) by (current_state)",
    "sum(kafka_server_raftmetrics_high_watermark) by (instance)",
]


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        with sync.connect(running) as client:
            client.admin.create_topic("orders", partitions=3)
            with client.producer() as producer:
                for number in range(30):
                    producer.send("orders", b"tea", partition=number % 3)
            client.admin.set_offsets("billing", {("orders", number): 4 for number in range(3)})
        yield running


@pytest.fixture(scope="module")
def prometheus(servers: LocalCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start Prometheus, and yield its address."""
    directory = tmp_path_factory.mktemp("prometheus")
    [port] = free_ports(1)
    config = directory / "prometheus.yml"
    config.write_text(CONFIG.format(targets=json.dumps(list(servers))))
    address = f"127.0.0.1:{port}"
    flags = (f"--config.file={config}", f"--storage.tsdb.path={directory}", f"--web.listen-address={address}")
    with (directory / "log").open("wb") as log, subprocess.Popen([str(PROMETHEUS), *flags], stderr=log) as running:
        try:
            yield address
        finally:
            running.terminate()


def ask(address: str, query: str) -> list[Any]:
    """Return the result of a query, once there is one."""
    url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}"

    def result() -> list[Any]:
        try:
            with urllib.request.urlopen(url) as response:
                return list(json.load(response)["data"]["result"])
        except OSError:  # it has not started yet
            return []

    return wait_until(result, f"data for {query}", interval_s=0.2)


@pytest.mark.parametrize("query", QUERIES)
def test_dashboards_have_data(prometheus: str, query: str) -> None:
    assert ask(prometheus, query)


def test_the_lag_is_that_of_the_group(prometheus: str) -> None:
    [lag] = ask(prometheus, 'sum(kafka_consumergroup_lag{consumergroup="billing"})')
    assert float(lag["value"][1]) == 3 * (10 - 4)


def test_alerts_are_valid(tmp_path: Path) -> None:
    (tmp_path / "rules.yml").write_text(rules_file())
    done = subprocess.run(["promtool", "check", "rules", "rules.yml"], cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
