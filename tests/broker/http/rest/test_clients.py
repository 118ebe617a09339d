"""`GET /v1/clients` of a cluster with clients at several nodes and ports."""

import json
import os
import urllib.request
from collections.abc import Iterator
from typing import Any

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster
from tests.broker.kafka_client import connected

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=2, kafka=True) as running:
        yield running


def ask(servers: LocalCluster, query: str = "") -> Any:
    with urllib.request.urlopen(f"http://{next(iter(servers))}/v1/clients?limit=1000&{query}") as response:
        return json.load(response)


def test_the_clients_of_all_nodes_and_ports(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.http.rest.context.TIMEOUT_S", 60.0)  # a busy node would be left out
    with connected(servers, 2, "billing-7", "librdkafka", "2.16.0") as kafka, sync.connect(servers) as client:
        client.admin.create_topic("orders", partitions=1)
        found = ask(servers)
        host, port = kafka.getsockname()
        (row,) = [each for each in found["clients"] if each["port"] == "kafka"]
        assert (row["client"], row["software"], row["user"]) == ("billing-7", "librdkafka/2.16.0", "ANONYMOUS")
        assert (row["node"], row["address"], found["unanswered"]) == (2, f"{host}:{port}", [])
        assert any(each["software"].startswith("Ottla/") for each in found["clients"] if each["port"] == "sdk")
        assert any(each["software"].startswith("Python-urllib") for each in found["clients"] if each["port"] == "http")
        assert [each["client"] for each in ask(servers, "match=LIBRD")["clients"]] == ["billing-7"]
    while ask(servers, "match=billing-7")["total"]:
        pass  # the node has not noticed the end of the connection yet


def test_the_bytes_a_second_of_each_client(servers: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.http.rest.cluster_metrics.SAMPLE_INTERVAL_S", 0.0)
    monkeypatch.setattr("ottla.broker.http.rest.context.TIMEOUT_S", 60.0)  # a busy node would be left out
    with sync.connect(servers) as client, client.producer() as producer, connected(servers, 1, "idle", "a", "1"):
        producer.send("rates", b"first")
        ask(servers)
        for _ in range(10):
            producer.send("rates", os.urandom(100_000))
        found = ask(servers, "sort=-bytes_in_per_s")["clients"]
        assert found[0]["port"] == "sdk"
        assert found[0]["bytes_in_per_s"] > 10 * found[0]["bytes_out_per_s"] > 0
        (idle,) = [each for each in found if each["client"] == "idle"]
        assert (idle["bytes_in_per_s"], idle["bytes_out_per_s"], idle["requests_per_s"]) == (0, 0, 0)
        assert found[0]["requests_per_s"] > 1


def test_a_node_that_does_not_respond_is_named(servers: LocalCluster) -> None:
    servers.pause(2)
    try:
        assert [each["node"] for each in ask(servers)["unanswered"]] == [2]
    finally:
        servers.resume(2)
