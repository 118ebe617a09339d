"""All nodes are killed at once under each flush policy, on real processes.

flush_kills.py prints figures of more kills.
"""

import random

import pytest

from .flush_kills import cluster_quarantined, kill_all
from .harness import Cluster
from .load import verify

pytestmark = pytest.mark.nightly


@pytest.mark.quick_cases(kills=1)
@pytest.mark.parametrize("kills", [1, 3])
async def test_nothing_acknowledged_is_lost_with_all_nodes_killed_at_once(tmp_path, kills):
    async with Cluster(tmp_path) as cluster:
        reports, _ = await kill_all(cluster, kills, random.Random(1))
        for name, report in reports.items():
            await verify(cluster.servers, name, report)
            assert not report.errors
    assert not cluster_quarantined(tmp_path)
