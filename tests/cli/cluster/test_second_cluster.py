"""A node has lost its disk and its secret, and began a cluster of its own at its old address."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from ottla.broker.config import load_settings
from ottla.cli.cluster import health
from ottla.cli.main import run
from ottla.cli.output import Output
from ottla.client.test_cluster.node_thread import NodeThread
from ottla.client.testing import QUICK, LocalCluster, cluster

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def divided(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LocalCluster]:
    """Return a cluster of three nodes. At the address of n1, the n1 of another cluster answers."""
    data: Path = tmp_path_factory.mktemp("empty")
    secret = tmp_path_factory.mktemp("secret") / "other.key"
    secret.write_text("a secret that the other nodes do not have")
    with cluster(nodes=3, kafka=True) as running:
        running.kill(1)
        own = {"data": str(data), "http": running.servers[0], "kafka": running.kafka_servers[0]}
        own["secret_file"] = str(secret)
        stranger = NodeThread(1, load_settings({**QUICK, **own}), set())
        stranger.begin()
        try:
            stranger.until_ready()
            yield running
        finally:
            stranger.request_stop()()


def shown(capfd: pytest.CaptureFixture[str], *command: str) -> str:
    """Run a command that succeeds, and return what it prints."""
    capfd.readouterr()
    assert run(list(command)) == 0
    return capfd.readouterr().out


def test_its_metrics_are_not_those_of_the_lost_node(divided: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    others = ("--servers", ",".join(divided.servers[1:]), "-o", "json")
    status = json.loads(shown(capfd, "status", *others))
    assert status["spare_voters"] == 0
    first = status["nodes"][0]
    assert (first["node"], first["uptime_s"], first["free_bytes"]) == (1, None, None)
    assert "another cluster answers at its address" in first["problem"]
    voters = json.loads(shown(capfd, "quorum", "ls", *others))
    assert [(row["node"], row["answers"]) for row in voters] == [(1, False), (2, True), (3, True)]


def test_the_doctor_explains_how_the_node_comes_back(divided: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    first, *others = divided.servers
    assert run(["doctor", "--servers", ",".join(others), "-o", "json"]) == 1
    found = [each for each in json.loads(capfd.readouterr().out) if first in each["what"]]
    (about,) = found
    assert about["what"].startswith(f"Another cluster answers at {first}, the address of n1: ")
    assert about["then"].endswith(
        f"what clients wrote there. Then start it with the cluster's secret and --join {','.join(others)}"
    )


def test_health_names_both_clusters(divided: LocalCluster, capfd: pytest.CaptureFixture[str]) -> None:
    for servers in (divided.servers, divided.servers[::-1]):
        assert run(["health", "--servers", ",".join(servers)]) == 1
        output = capfd.readouterr().err
        assert "Not healthy" in output
        assert "These addresses belong to 2 clusters: " in output
        assert f"({divided.servers[0]})" in output, "this address is the only one of its cluster"
    assert run(["health", "--servers", divided.servers[1]]) == 1
    assert "in another cluster" in capfd.readouterr().out


def test_health_asks_for_the_mounts_of_members_that_are_in_no_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    voters = [(1, "a", 1), (2, "b", 1)]
    accounts = {"a": {"state": "forming"}, "b": {"state": "recovering", "node_id": 2, "voters": voters}}
    health._show(
        health.observe([("b", 1)], lambda host, _: accounts[host], lambda *_: False, diagnose=lambda *_: None),
        Output.table,
    )
    assert "In no cluster yet: a:1. Unless these nodes are new, check that" in capsys.readouterr().err
