"""Requests that write and read records over HTTP, and a topic for them."""

import urllib.error
import urllib.request
from collections.abc import Mapping

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster

JSON = {"content-type": "application/json"}
V3 = "/v3/clusters/-/topics/t/records"
READ = "/v1/topics/t/records"
TIMEOUT_S = 120


def ask(cluster: LocalCluster, path: str, body: bytes | None = None, headers: Mapping[str, str] = JSON) -> bytes:
    request = urllib.request.Request(f"http://{next(iter(cluster))}{path}", body, dict(headers))
    with urllib.request.urlopen(request, timeout=TIMEOUT_S) as response:
        return response.read()


def values(cluster: LocalCluster) -> list[bytes | None]:
    """Return the values in the log, in the order in which they were written."""
    with sync.connect(cluster) as client, client.consumer("t") as consumer:
        return [record.value for record in consumer.read_to_end()]


@pytest.fixture
def topic(ottla_cluster: LocalCluster) -> LocalCluster:
    """Return a cluster with the topic t of one partition."""
    with sync.connect(ottla_cluster) as client:
        client.admin.create_topic("t", partitions=1)
    return ottla_cluster
