"""An operator sees which form of the data path a node runs, why, and how to get the faster one."""

import asyncio
import os
from pathlib import Path

import pytest

from .harness import Cluster, ottla
from .node_checks import metrics_of

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_the_log_a_metric_and_doctor_show_the_form_of_each_node(tmp_path: Path) -> None:
    is_built = "is compiled" in (await asyncio.to_thread(ottla, "--version")).stderr
    cluster = Cluster(tmp_path, 2)
    ordinary, interpreted = cluster.nodes
    interpreted.environment = {**os.environ, "OTTLA_INTERPRETED": "1"}
    async with cluster:
        for node, is_compiled in ((ordinary, is_built), (interpreted, False)):
            assert (await metrics_of(node)).get("ottla_data_path_compiled") == is_compiled
            [line] = (line for line in node.log.splitlines() if "node.data_path" in line)
            assert ("interpreted" not in line) == is_compiled
        doctor = await asyncio.to_thread(ottla, "doctor", "--servers", ordinary.address)
    assert doctor.stdout.count("an interpreted data path") == (1 if is_built else 2)
    [finding] = (line for line in doctor.stdout.splitlines() if "OTTLA_INTERPRETED is set" in line)
    assert finding.startswith("advice")
    assert "start without OTTLA_INTERPRETED" in doctor.stdout
