"""`ottla node decommission` on a stopped node that has the only replica of a partition."""

from collections.abc import Iterable
from types import SimpleNamespace
from typing import Any

import pytest
from msgspec.structs import replace

from ottla.cli.main import run
from ottla.cli.manage import nodes
from ottla.cli.sdk import run_async
from ottla.client.administration.reassignment import Changed
from ottla.protocol.metadata import TopicMetadata

from ..cluster.descriptions import node, three, topic

pytestmark = pytest.mark.slow

LOST = topic((), replicas=(3,), leader=None)
MOVING = replace(LOST, partitions=(replace(LOST.partitions[0], replicas=(1, 3), adding=(1,), removing=(3,)),))


def serve(monkeypatch: pytest.MonkeyPatch, known: TopicMetadata, drained: TopicMetadata | None = None) -> list[str]:
    """Let the command see a cluster with this topic, in which n3 is stopped. Returns the list of its steps.

    ``drained`` is the topic after the drain, if it changes until then.
    """
    steps: list[str] = []

    async def describe_cluster() -> Any:
        return three(node(3, runs=False, fenced=True))

    async def list_topics(current: bool) -> Any:
        return (drained if drained and "drain" in steps else known,)

    async def drain_node(number: int, *, validate_only: bool = False) -> None:
        steps.append("validate" if validate_only else "drain")

    async def move_partitions(moves: Any, *, pin: bool = True, validate_only: bool = False) -> Changed:
        if not validate_only:
            steps.append(f"move {moves}, {pin=}")
        return Changed(len(moves), ())

    async def require_permission(client: Any, operation: str, resource: str) -> None:
        assert (operation, resource) == ("describe", "topic")

    async def retire_node(number: int) -> None:
        steps.append("retire")

    async def until_moved(client: Any, moves: Iterable[tuple[str, int]]) -> None:
        steps.append(f"wait for {[*moves]}")

    admin = SimpleNamespace(
        **{call.__name__: call for call in (describe_cluster, list_topics, drain_node, move_partitions, retire_node)}
    )
    monkeypatch.setattr(nodes, "with_client", lambda servers, work: run_async(work(SimpleNamespace(admin=admin))))
    monkeypatch.setattr(nodes, "until_moved", until_moved)
    monkeypatch.setattr(nodes, "require_permission", require_permission)
    return steps


def test_it_reports_that_the_move_will_wait(monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> None:
    serve(monkeypatch, LOST)
    assert run(["node", "decommission", "3", "--dry-run"]) == 0
    assert "Warning: t-0 has no leader, so nothing can be copied" in capfd.readouterr().err
    serve(monkeypatch, topic((1,), replicas=(1, 3)))
    assert run(["node", "decommission", "3", "--dry-run"]) == 0
    assert "Warning" not in capfd.readouterr().err


def test_a_repeated_command_waits_for_the_moves_of_the_first(
    monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    steps = serve(monkeypatch, MOVING)
    assert run(["node", "decommission", "3", "-y"]) == 0
    assert steps == ["drain"]
    assert "When they are moved, repeat this command" in capfd.readouterr().err
    assert run(["node", "decommission", "3", "-y", "--watch"]) == 0
    assert steps[1:] == ["drain", "wait for [('t', 0)]", "retire"]


def moving(replicas: tuple[int, ...], adding: int, removing: int) -> TopicMetadata:
    known = topic((removing,), replicas=replicas, leader=removing)
    state = replace(known.partitions[0], adding=(adding,), removing=(removing,), move="balance")
    return replace(known, partitions=(state,))


def test_a_replica_that_arrives_before_the_drain_is_moved_too(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = serve(monkeypatch, topic((1,), replicas=(1,)), drained=moving((3, 1), adding=3, removing=1))
    assert run(["node", "decommission", "3", "-y", "--watch"]) == 0
    assert steps == ["drain", "move {('t', 0): [1]}, pin=False", "wait for [('t', 0)]", "retire"]


def test_an_automatic_move_away_is_requested_again_since_the_drain_cancels_it(monkeypatch: pytest.MonkeyPatch) -> None:
    steps = serve(monkeypatch, moving((2, 3), adding=2, removing=3))
    assert run(["node", "decommission", "3", "-y"]) == 0
    assert steps == ["drain", "move {('t', 0): [2]}, pin=False"]
