"""The problems that `ottla status` names below its table."""

import pytest

from ottla.cli.cluster.status import _show, describe_all
from ottla.cli.output import Output
from tests.helpers.diagnosis import diagnosis_of, status_of

from .descriptions import node, three

pytestmark = pytest.mark.slow


def test_a_healthy_cluster_has_no_problems() -> None:
    assert status_of(three(), ())["problems"] == []


def test_without_a_quorum_leader_the_unhealthy_partitions_are_unknown() -> None:
    document = status_of(three(leader=None), ())
    assert (len(document["problems"]), document["leaderless"], document["under_replicated"]) == (1, None, None)


def test_a_lost_disk_is_named_until_its_node_is_removed() -> None:
    voters = ((2, "b", 1), (3, "a", 1))
    known = three(node(1, runs=False, fenced=True), node(2, voters=voters), node(3, host="a", voters=voters), leader=2)
    (problem,) = status_of(known, ())["problems"]
    assert problem.startswith("n1 is gone: n3 runs at its address")
    assert problem.endswith("ottla node decommission 1")


def test_status_names_the_parts_that_were_not_examined(capsys: pytest.CaptureFixture[str]) -> None:
    document = describe_all(three(), (), diagnosis_of(three(), unexamined={"dead_letters": "they were not read"}))
    _show(document, Output.table)
    assert "unexamined  dead letters." in capsys.readouterr().out
