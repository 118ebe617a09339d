"""Starts three nodes for all tests of the registry that need them."""

from collections.abc import Iterator

import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

from ottla.client.testing import LocalCluster, cluster


@pytest.fixture(scope="package")
def servers() -> Iterator[LocalCluster]:
    with cluster(nodes=3) as running:
        yield running


@pytest.fixture
def registry(servers: LocalCluster) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": ",".join(f"http://{each}" for each in servers)}) as client:
        yield client
