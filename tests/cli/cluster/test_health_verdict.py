"""`ottla health` claims only what the nodes have examined, also while some of them run an earlier release."""

from collections.abc import Collection
from typing import Any

import pytest

from ottla.cli.cluster import health
from ottla.cli.output import Output

VOTERS = [[number, "127.0.0.1", number] for number in range(1, 6)]
CLEAN = {"serving": True, "problems": [], "unexamined": []}


def observe(upgraded: Collection[int], diagnosis: dict[str, Any] | None) -> dict[str, Any]:
    """Observe five settled nodes, of which the ``upgraded`` ones respond with ``diagnosis``."""

    def describe(host: str, port: int) -> dict[str, Any]:
        levels = [1, 7 if port in upgraded else 6]
        return {"state": "ready", "quorum_leader": 1, "quorum_term": 1, "voters": VOTERS, "levels": levels}

    def diagnose(host: str, port: int) -> dict[str, Any] | None:
        return diagnosis if port in upgraded else None

    return health.observe([("127.0.0.1", 1)], describe, lambda *_: True, lambda *_: None, diagnose)


@pytest.mark.parametrize(
    ("upgraded", "diagnosis", "succeeds", "shown"),
    [
        (range(6), CLEAN, True, ["Healthy: "]),
        (range(6), CLEAN | {"unexamined": ["queues"]}, True, ["Serving, but not fully", "Not examined: queues."]),
        (range(6), None, False, ["Not healthy: ", "No node has made a diagnosis"]),
        ([5], CLEAN, True, ["Healthy: "]),
        ([5], CLEAN | {"serving": False}, False, ["Not healthy: "]),
        ([5], None, False, ["Not healthy: ", "No node has made a diagnosis"]),
        ([], None, True, ["All nodes are settled: ", "The nodes run an earlier release"]),
    ],
)
def test_the_verdict_follows_what_was_examined(
    upgraded: Collection[int],
    diagnosis: dict[str, Any] | None,
    succeeds: bool,
    shown: list[str],
    capsys: pytest.CaptureFixture[str],
) -> None:
    seen = observe(upgraded, diagnosis)
    health._show(seen, Output.table)
    lines = capsys.readouterr().err.splitlines()
    assert seen["healthy"] == succeeds
    assert [line[: len(start)] for line, start in zip(lines, shown, strict=True)] == shown
