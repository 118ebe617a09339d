"""`ottla node decommission` on a node that runs, and again when it is stopped."""

import json
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.manage.nodes import removal_blocker
from ottla.client.testing import LocalCluster, cluster as running_cluster

from .mixed_releases import NEW, cluster

pytestmark = pytest.mark.slow

COMMAND = [sys.executable, "-m", "ottla.cli.main"]


def start(directory: Path, running: LocalCluster) -> subprocess.Popen[str]:
    """Start node 2, or `ottla start` on its directory after it has left."""
    command = [*COMMAND, "start", "--data", str(directory), "--http", "127.0.0.1:0", "--kafka", "off"]
    return subprocess.Popen([*command, "--join", *running], stderr=subprocess.PIPE, text=True)


@contextmanager
def second_node(directory: Path, running: LocalCluster) -> Iterator[subprocess.Popen[str]]:
    with start(directory, running) as second:
        try:
            assert second.stderr is not None
            while "node.ready" not in second.stderr.readline():
                assert second.poll() is None
            yield second
        finally:
            second.kill()


def stop(node: subprocess.Popen[str]) -> None:
    node.send_signal(signal.SIGTERM)
    node.communicate(timeout=60)


def test_a_stopped_voter_can_be_removed() -> None:
    assert removal_blocker(cluster(NEW, None, NEW), 2) is None
    running = removal_blocker(cluster(NEW, NEW, NEW), 2)
    assert running is not None
    assert "When n2 is stopped" in running


@pytest.mark.processes
def test_the_cluster_forgets_it(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    with running_cluster(nodes=1) as running:
        servers = ("--servers", *running)
        with second_node(tmp_path, running) as second:
            assert run(["topic", "create", "t", "-p", "2", "-r", "1", *servers]) == 0
            assert run(["node", "decommission", "2", "-y", "--watch", *servers]) == 0
            assert "When n2 is stopped, repeat this command to remove it from the cluster." in capfd.readouterr().err
            stop(second)
        assert run(["doctor", *servers]) == 0
        assert "To remove it: ottla node decommission 2" in capfd.readouterr().out
        assert run(["node", "decommission", "2", "--dry-run", *servers]) == 0
        assert "The cluster would forget n2." in capfd.readouterr().err
        assert run(["node", "decommission", "2", "-y", *servers]) == 0
        assert run(["node", "ls", "-o", "json", *servers]) == 0
        assert '"node": 2' not in capfd.readouterr().out
        with start(tmp_path, running) as again:
            _, output = again.communicate(timeout=60)
        assert (again.returncode != 0, "OTTLA-DECOMMISSIONED" in output) == (True, True), output
        with second_node(tmp_path / "new", running):
            assert run(["node", "ls", "-o", "json", *servers]) == 0
            assert '"node": 3' in capfd.readouterr().out


@pytest.mark.processes
def test_another_node_takes_over_all_replicas(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    def replace(*words: str) -> tuple[int, str]:
        code = run(["node", "replace", *words, "--servers", *running])
        return code, capfd.readouterr().err

    with running_cluster(nodes=1) as running:
        servers = ("--servers", *running)
        assert run(["topic", "create", "t", "-p", "3", "-r", "1", *servers]) == 0
        code, output = replace("1", "--by", "1")
        assert (code, "n1 cannot take over from n1: it is the same node." in output) == (1, True)
        code, output = replace("1", "--by", "n7")
        assert (code, "there is no node 7" in output) == (3, True)
        with second_node(tmp_path, running):
            assert replace("1", "--by", "2", "-y", "--watch")[0] == 0
            assert run(["partition", "ls", "-o", "json", *servers]) == 0
            assert [each["replicas"] for each in json.loads(capfd.readouterr().out)] == [[2]] * 3


@pytest.mark.nightly
@pytest.mark.processes
def test_a_node_that_hung_meanwhile_ends_when_it_sees_that(tmp_path: Path) -> None:
    with running_cluster(nodes=1) as running, second_node(tmp_path, running) as second:
        second.send_signal(signal.SIGSTOP)
        assert run(["node", "decommission", "2", "-y", "--servers", *running]) == 0
        second.send_signal(signal.SIGCONT)
        _, output = second.communicate(timeout=60)
        assert "OTTLA-DECOMMISSIONED" in output
