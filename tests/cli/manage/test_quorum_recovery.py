"""The advice of `ottla quorum recover` for each state of the nodes."""

from typing import Any

import pytest
from msgspec.structs import replace

from ottla.cli.main import run
from ottla.cli.manage.quorum import advice, best_of, newest_generation, survivor_rows, without_second_clusters
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.raft.peers.identity import Generation
from tests.raft.membership.survivors import node

pytestmark = pytest.mark.slow

A, B, C, D = "a:1", "b:1", "c:1", "d:1"


def test_a_quorum_that_works_or_will_is_left_alone() -> None:
    assert "n1 leads the quorum" in advice({B: node(2, leader=1)})
    assert "elect a leader automatically" in advice({A: node(1), B: node(2)})


@pytest.mark.parametrize(
    ("others", "best"),
    [
        ({}, 2),
        ({D: replace(node(4, votes=False), index=9)}, 2),
        ({D: node(4, votes=False)}, 2),
        ({D: replace(node(4, votes=False), index=11)}, 4),
        ({C: replace(node(3, voters=(1, 2, 3, 5, 6)), term=3, index=5)}, 3),
    ],
)
def test_the_newest_metadata_are_named(others: dict[str, Any], best: int) -> None:
    survivors = {B: replace(node(2, voters=(1, 2, 3, 5, 6))), **others}
    assert best_of(survivors).node_id == best
    text = advice(survivors)
    assert f"ottla quorum recover --from {best}" in text
    assert "n1 (h1:1)" in text
    assert "start these nodes instead" in text


def test_nodes_of_an_older_quorum_are_shown_and_not_chosen() -> None:
    recovered = replace(node(2), generation=Generation(1, "aa"))
    found: dict[str, Any] = {A: node(1), B: recovered, "other-name:1": recovered, C: "no answer"}
    assert list(newest_generation(found).values()) == [recovered]
    assert [(row["node"], row["problem"]) for row in survivor_rows(found)] == [
        (1, None),
        (2, None),
        (2, None),
        (None, "no answer"),
    ]


def test_a_founder_in_a_second_cluster_is_no_survivor() -> None:
    founder = replace(node(1, leader=1, voters=(1,)), cluster_id="second", members=(A,))
    found = without_second_clusters({"other-name:1": founder, A: founder, B: replace(node(2), members=(A, B, C))})
    assert "ottla quorum recover --from 2" in advice(newest_generation(found))
    assert ["second cluster" in str(row["problem"]) for row in survivor_rows(found)] == [True, True, False]


def test_the_command_begins_a_quorum_only_for_the_right_cluster(capsys: pytest.CaptureFixture[str]) -> None:
    with cluster(nodes=3) as running, sync.connect(running) as client:
        cluster_id = client.admin.describe_cluster().cluster_id
        recover = ["quorum", "recover", "--servers", running.servers[1]]
        assert run(recover) == 0
        assert "nothing to recover" in capsys.readouterr().err
        assert run([*recover, "--from", "2", "--cluster-id", cluster_id]) == 1
        assert "OTTLA-RECOVERY-REFUSED: n2 refused: the quorum has a leader" in capsys.readouterr().err
        running.kill(1)
        running.kill(3)
        while "Missing of 3 voters: n1 (" not in capsys.readouterr().err:
            assert run(recover) == 0
        assert run([*recover, "--from", "3"]) == 3
        assert run([*recover, "--from", "2", "--cluster-id", "another"]) == 1
        assert "Nothing changed" in capsys.readouterr().err
        assert run([*recover, "--from", "2", "--cluster-id", cluster_id]) == 0
        assert "n2 leads a new quorum" in capsys.readouterr().err
        running.start(1)  # it follows the new quorum before it is ready
        client.admin.create_topic("new", partitions=1, replication=2)
