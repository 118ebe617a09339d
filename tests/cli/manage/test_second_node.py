"""`ottla node drain` warns while another node is not back in service."""

import pytest

from ottla.broker.diagnosis.stopping import second_node_warning

from ..cluster.descriptions import node, three, topic

pytestmark = pytest.mark.slow

IN_SYNC = (topic((1, 2, 3)),)


def test_there_is_no_warning_while_the_others_are_in_service() -> None:
    assert second_node_warning("n1", [1], three(), IN_SYNC) is None
    assert second_node_warning("n1", [1], three(node(1, runs=False)), (topic((2, 3)),)) is None
    assert second_node_warning("db", [1, 2], three(node(2, drained=True)), IN_SYNC) is None


def test_a_node_that_is_away_endangers_the_quorum() -> None:
    for away in (node(3, runs=False), node(3, fenced=True)):
        assert second_node_warning("n1", [1], three(away), IN_SYNC) == (
            "n3 is down. If n1 stops too, the quorum loses its majority, and partitions may refuse writes or "
            "lose their leader.\nKeep n1 running until the other nodes are back and in sync: ottla status"
        )


def test_a_node_that_is_not_settled_endangers_partitions() -> None:
    warning = second_node_warning("n1", [1], three(), (topic((1, 2), (1, 2), (1, 2, 3)),)) or ""
    assert "n3 has 2 replicas out of sync. If n1 stops too, partitions may refuse writes" in warning


def test_a_drained_node_is_named() -> None:
    assert "n2 is drained" in (second_node_warning("n1", [1], three(node(2, drained=True)), IN_SYNC) or "")


def test_a_node_without_replicas_and_vote_does_not_count() -> None:
    voters = ((1, "a", 1),)
    known = three(node(1, voters=voters), node(2, voters=voters), node(3, runs=False))
    assert second_node_warning("n2", [2], known, (topic((1, 2), replicas=(1, 2)),)) is None
    assert "n3 is down. If n2 stops too, partitions" in (second_node_warning("n2", [2], known, IN_SYNC) or "")
