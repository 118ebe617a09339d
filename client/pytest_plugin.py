"""The pytest fixture ``ottla_cluster``, which starts a cluster for a test. Installing the package is enough to use it.

    async def test_orders(ottla_cluster): ...                # one node

    @pytest.mark.ottla_cluster(3, num_partitions=1)          # or nodes=3
    async def test_failover(ottla_cluster): ...

No other module of the SDK is loaded before a test uses the fixture.
"""

# `pytest --cov=app.module` imports the package `app`, and then removes all new modules. The SDK would keep that copy of
# asyncio, whose protocols the event loop of the next copy does not recognise.
import asyncio  # noqa: F401
from collections.abc import Iterator
from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from .testing import LocalCluster

MARKER = "ottla_cluster"


def pytest_configure(config: pytest.Config) -> None:
    """Register ``@pytest.mark.ottla_cluster``."""
    config.addinivalue_line("markers", f"{MARKER}(nodes=1, **settings): the size and settings of the cluster")


def cluster_for(marker: pytest.Mark | None) -> "LocalCluster":
    """Create the cluster that the marker describes, by default one node. Raises pytest.UsageError, ConfigError."""
    from .testing import cluster

    if marker is None:
        return cluster()
    if len(marker.args) > 1 or (marker.args and "nodes" in marker.kwargs):
        raise pytest.UsageError(f"@pytest.mark.{MARKER} takes the number of nodes, once, and settings by their names")
    return cluster(*marker.args, **marker.kwargs)


@pytest.fixture
def ottla_cluster(request: pytest.FixtureRequest) -> "Iterator[LocalCluster]":
    """A separate cluster for this test: ``ottla_cluster.kill(1)``. ``connect()`` without an address reaches it."""
    with cluster_for(request.node.get_closest_marker(MARKER)) as running:
        yield running
