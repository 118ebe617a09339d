"""Says what a release of an application changes before it runs."""

import uuid
from typing import NamedTuple

from ottla.client import Client

from ..app import App
from ..graph import PASSAGE, Graph
from ..roster.programs import Program
from .checks import CHANGED, MISSING, REFUSED, StartChecks

STAYS, NEW, UNUSED = "stays", "new", "unused"
REFUSALS = (CHANGED, MISSING, REFUSED)
"""The changes with which a worker does not start."""

__all__ = ["CHANGED", "MISSING", "NEW", "REFUSALS", "REFUSED", "STAYS", "UNUSED", "PlannedChange", "plan"]


class PlannedChange(NamedTuple):
    """The effect of a release on a store or a topic, and the remedy."""

    what: str
    name: str
    change: str
    advice: str = ""


async def plan(client: Client, app: App) -> list[PlannedChange]:
    """Compare an application with its last release, and run the checks of a worker's start. Raises OttlaError.

    The refusals come first.
    """
    checks = StartChecks(client, app, f"{app.name}-{uuid.uuid4().hex}", values_max=None)
    await checks.run()
    refused = [PlannedChange(each.what, each.name, each.change, str(each.error)) for each in checks.refusals]
    others = _topics(app.graph, checks.roster.program) + _stores(app.graph, checks)
    others += [PlannedChange(what, name, STAYS, text) for what, name, text in checks.warnings if what == "topic"]
    at_fault = {change[:2] for change in refused}
    return refused + [change for change in others if change[:2] not in at_fault]


def _stores(graph: Graph, checks: StartChecks) -> list[PlannedChange]:
    changes = []
    for name, spec in sorted(graph.stores.items()):
        if spec.changelog not in checks.present:
            changes.append(PlannedChange("store", name, NEW, "It is built from the records that come from now on."))
        else:
            count = checks.decoded.get(name)
            changes.append(
                PlannedChange("store", name, STAYS, "" if count is None else f"Stored values checked: {count}.")
            )
    for name in sorted(checks.roster.stores.keys() - graph.stores.keys()):
        topic = f"{graph.app}-{name}-changelog"
        if topic in checks.present:
            changes.append(PlannedChange("store", name, UNUSED, f"Once no old worker runs: ottla topic rm {topic}"))
    return changes


def _topics(graph: Graph, last: Program) -> list[PlannedChange]:
    """Compare the inputs and outputs with those of the last release."""
    inner = frozenset(graph.passages)
    read = {topic for unit in last for topic in unit.topics if not topic.endswith(PASSAGE)}
    written = {topic for unit in last for topic in unit.outputs}
    changes = []
    for what, now, before in (("input", set(graph.topics) - inner, read), ("output", set(graph.outputs), written)):
        for topic in sorted(now | before):
            if topic not in now:
                changes.append(PlannedChange(what, topic, UNUSED))
            else:
                changes.append(PlannedChange(what, topic, STAYS if topic in before else NEW))
    return changes
