"""Some histories of the differential test. `python -m tests.connect.mirror` runs hundreds."""

import pytest

import ottla.client as sdk
from ottla.client.testing import cluster
from tests.connect.postgres_server import server

pytest.importorskip("psycopg", reason="psycopg is not installed")

from tests.connect.mirror.runs import Run, small_steps

pytestmark = pytest.mark.real_system


@pytest.fixture(scope="module")
def systems():
    with server() as postgres, cluster() as servers:
        yield postgres, servers


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(each, marks=pytest.mark.slow) for each in range(6, 100))])
async def test_the_copies_equal_their_source(seed, systems, tmp_path):
    postgres, servers = systems
    async with sdk.connect(servers) as client:
        with small_steps():
            run = Run(seed, postgres, client, tmp_path, f"h{seed}")
            assert await run.run() == ("refused" if run.history.refused else "equal")
