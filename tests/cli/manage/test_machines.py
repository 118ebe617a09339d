"""`ottla node` on all nodes of a machine at once."""

import pytest

from ottla.cli.main import run
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow


def test_a_machine_is_drained_by_its_name(capfd: pytest.CaptureFixture[str]) -> None:
    def said(*words: str, code: int = 0) -> str:
        assert run([*words, "--servers", ",".join(running)]) == code
        reported = capfd.readouterr()
        return reported.out + reported.err

    with cluster(nodes=2, machine="db1") as running:
        assert said("node", "ls").split()[:2] == ["NODE", "MACHINE"]
        assert "MACHINE" in said("top", "-n", "1")
        said("topic", "create", "t", "-p", "2")
        assert "Would drain db1: 0 partitions" in said("node", "drain", "db1", "--dry-run")  # it has all replicas
        assert "db1 is drained. To end this: ottla node undrain db1" in said("node", "drain", "db1")
        assert said("node", "ls").count("drained") == 2
        assert "db1 may lead again" in said("node", "undrain", "db1")
        assert said("node", "ls").count("drained") == 0
        assert "db1 cannot be decommissioned" in said("node", "decommission", "db1", "-y", code=1)
        assert "there is no node or machine db2" in said("node", "drain", "db2", code=3)


def test_a_machine_with_one_node_has_no_column(capfd: pytest.CaptureFixture[str]) -> None:
    with cluster(nodes=1, machine="db1") as running:
        assert run(["node", "ls", "--servers", *running]) == 0
    assert "MACHINE" not in capfd.readouterr().out
