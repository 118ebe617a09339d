"""One node for all tests of this directory."""

from collections.abc import Iterator
from itertools import count

import pytest

from ottla.client import sync
from ottla.client.testing import LocalCluster, cluster

_NUMBERS = count()


@pytest.fixture(scope="package")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


@pytest.fixture(scope="package")
def client(servers: LocalCluster) -> Iterator[sync.Client]:
    with sync.connect(servers) as connected:
        yield connected


@pytest.fixture
def topic() -> str:
    """A name that no other test has."""
    return f"topic{next(_NUMBERS)}"
