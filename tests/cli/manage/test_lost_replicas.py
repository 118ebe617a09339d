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

from ..cluster.test_doctor import at_level_2, node, topic

LOST = topic((), replicas=(3,), leader=None)
MOVING = replace(LOST, partitions=(replace(LOST.partitions[0], replicas=(1, 3), adding=(1,), removing=(3,)),))


def serve(monkeypatch: pytest.MonkeyPatch, known: TopicMetadata) -> list[str]:
    """Let the command see a cluster with this topic, in which n3 is stopped. Returns the list of its steps."""
    steps: list[str] = []

    async def describe_cluster() -> Any:
        return at_level_2(node(3, runs=False, fenced=True))

    async def list_topics(current: bool) -> Any:
        return (known,)

    async def drain_node(number: int, *, validate_only: bool = False) -> None:
        steps.append("validate" if validate_only else "drain")

    async def move_partitions(moves: Any, *, validate_only: bool) -> Changed:
        assert validate_only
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
