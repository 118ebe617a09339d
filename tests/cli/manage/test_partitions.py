"""The messages of commands that move partitions and leaders, without a cluster."""

from pathlib import Path

import pytest

from ottla.cli.main import run
from ottla.cli.manage.partitions import parse_nodes
from ottla.cli.problems import EXIT_FAILED, EXIT_USAGE
from ottla.client.administration.reassignment import Changed
from ottla.client.administration.rebalancing import racks_of, replicas_of, target_of
from ottla.common.command_errors import UsageProblem
from ottla.log.model import BrokerId, LeaderEpoch, PartitionEpoch, TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.metadata import BrokerEndpoint, PartitionMetadata, TopicMetadata
from tests.helpers.nobody import NOBODY

pytestmark = pytest.mark.slow


def test_nodes_are_numbers_with_commas_between() -> None:
    assert parse_nodes("3, 1,2") == [3, 1, 2]
    for text in ("", "1,", "a", "1;2", "0", "-1", "1,2,n1", "9" * 5_000):
        with pytest.raises(UsageProblem):
            parse_nodes(text)


@pytest.mark.parametrize(
    "words",
    [
        "partition move t",  # neither --to nor --cancel
        "partition move t --to 1 --cancel",
        "partition move t --to x",
        "partition move t --to 1 --replicas 3",
        "partition move t --unpin --replicas 3",
        "partition move t --unpin --node 1",
        "partition elect t --to 2",  # only an unclean election has a choice
        "node drain 0",
    ],
)
def test_what_cannot_be_meant_is_a_wrong_command_line(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*words.split(), "--servers", NOBODY]) == EXIT_USAGE
    assert "OTTLA-USAGE" in capsys.readouterr().err


@pytest.mark.parametrize("words", ["node drain 2", "rebalance", "partition ls", "partition elect t -y"])
def test_without_a_cluster_nothing_is_done(words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert run([*words.split(), "--servers", NOBODY]) == EXIT_FAILED
    assert "OTTLA-CONNECT-FAILED" in capsys.readouterr().err


@pytest.mark.parametrize(("changed", "said"), [(1, "1 leader elected.\n"), (2, "2 leaders elected.\n")])
def test_elected_leaders_are_counted_in_english(
    changed: int, said: str, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    state = PartitionMetadata(0, BrokerId(2), LeaderEpoch(0), PartitionEpoch(0), (BrokerId(1),), ())
    responses = iter(([state], Changed(changed, ())))
    monkeypatch.setattr("ottla.cli.manage.partitions.with_client", lambda servers, work: next(responses))
    assert run(["partition", "elect", "t"]) == 0
    assert capsys.readouterr().err == said


def test_only_nodes_that_live_and_are_not_drained_are_given_replicas() -> None:
    def endpoint(number: int, **how: bool) -> BrokerEndpoint:
        return BrokerEndpoint(BrokerId(number), "h", 1, "r", **how)

    nodes = [endpoint(1), endpoint(2, fenced=True), endpoint(3, draining=True), endpoint(4, drained=True)]
    assert racks_of(nodes) == {1: "r"}


def test_a_plan_is_made_from_where_partitions_will_be() -> None:
    ids = tuple(map(BrokerId, (4, 2, 3, 1)))
    state = PartitionMetadata(
        0, ids[1], LeaderEpoch(0), PartitionEpoch(0), ids, ids[1:], adding=ids[:1], removing=ids[3:]
    )
    assert target_of(state) == (4, 2, 3)
    topic = TopicMetadata(ErrorCode.NONE, "t", TopicId("x" * 22), (state,))
    assert replicas_of([topic]) == {("t", 0): (4, 2, 3)}
