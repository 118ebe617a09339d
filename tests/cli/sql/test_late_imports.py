"""The libraries of tables are large, so only a query loads them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import ottla.client as ottla
from tests.processes.harness import Cluster

pytestmark = pytest.mark.slow

LIBRARIES = {"pyarrow", "duckdb", "_duckdb", "pandas", "polars", "numpy"}
ENVIRONMENT = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
ENVIRONMENT["PYTHONPROFILEIMPORTTIME"] = "1"


def imported(log: str) -> set[str]:
    lines = [line for line in log.splitlines() if line.startswith("import time:")]
    packages = {line.rpartition("|")[2].strip().partition(".")[0] for line in lines}
    assert "ottla" in packages
    return packages


@pytest.mark.parametrize("words", ["--help", "sql --help"])
def test_help_loads_none_of_them(words: str) -> None:
    command = [sys.executable, "-m", "ottla.cli.main", *words.split()]
    done = subprocess.run(command, capture_output=True, text=True, env=ENVIRONMENT, timeout=60, check=True)
    assert not imported(done.stderr) & LIBRARIES


async def test_a_running_node_loads_none_of_them(tmp_path: Path) -> None:
    nodes = Cluster(tmp_path, 1)
    nodes.node(1).environment = ENVIRONMENT
    async with nodes, ottla.connect(nodes.servers) as client:
        await client.admin.create_topic("t", partitions=1)
        async with client.producer() as producer:
            await producer.send("t", b'{"n": 1}')
        assert (await client.table("t").to_arrow())["n"].to_pylist() == [1]
    assert not imported((tmp_path / "n1.log").read_text()) & LIBRARIES
