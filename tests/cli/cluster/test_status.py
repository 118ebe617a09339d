"""The problems that `ottla status` names below its table."""

import pytest

from ottla.cli.cluster.status import describe_all

from .descriptions import node, three

pytestmark = pytest.mark.slow


def test_a_healthy_cluster_has_no_problems() -> None:
    assert describe_all(three(), ())["problems"] == []


def test_metrics_without_a_quorum_leader_are_marked_stale() -> None:
    (problem,) = describe_all(three(leader=None), ())["problems"]
    assert "may be out of date" in problem


def test_a_lost_disk_is_named_until_its_node_is_removed() -> None:
    voters = ((2, "b", 1), (3, "a", 1))
    known = three(node(1, runs=False, fenced=True), node(2, voters=voters), node(3, host="a", voters=voters), leader=2)
    (problem,) = describe_all(known, ())["problems"]
    assert problem.startswith("n1 is gone: n3 runs at its address")
    assert problem.endswith("ottla node decommission 1")
