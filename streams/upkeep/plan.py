"""Says what a release of an application changes before it runs."""

from collections.abc import Collection
from typing import NamedTuple

from ottla.client import Client, ConfigError, OttlaError
from ottla.client.administration.permissions import check_permission

from ..app import App
from ..graph import PASSAGE, Graph
from ..roster.programs import Program, check_name, program_of, running_programs
from ..roster.reading import Roster, read_whole

STAYS, NEW, UNUSED, CHANGED, MISSING = "stays", "new", "unused", "changed", "missing"


class Change(NamedTuple):
    """The effect of a release on a store or a topic, and the remedy."""

    what: str
    name: str
    change: str
    advice: str = ""


async def plan(client: Client, app: App) -> list[Change]:
    """Compare an application with its last release, as its workers have described it. Raises OttlaError."""
    graph = app.graph
    present = {topic.name for topic in await client.admin.list_topics(current=True)}
    for topic in sorted({*graph.topics, *graph.changelogs} - present):
        await check_permission(client.cluster, "describe", "topic", topic)  # or it may exist
    roster = await read_whole(client, app.name)
    changes = await _strangers(client, graph, roster) + _topics(graph, roster.program, present)
    known = roster.stores
    for name, spec in sorted(graph.stores.items()):
        if spec.changelog not in present:
            changes.append(Change("store", name, NEW, "It is built from the records that come from now on."))
        elif name in known and known[name] != spec.meaning:
            advice = f"It has {known[name]}, not {spec.meaning}. Give the new one another name."
            changes.append(Change("store", name, CHANGED, advice))
        else:
            changes.append(Change("store", name, STAYS))
    for name in sorted(known.keys() - graph.stores.keys()):
        topic = f"{app.name}-{name}-changelog"
        if topic in present:
            changes.append(Change("store", name, UNUSED, f"Once no old worker runs: ottla topic rm {topic}"))
    return changes


async def _strangers(client: Client, graph: Graph, roster: Roster) -> list[Change]:
    """Return the running application of the same name that has nothing in common with this one, if there is one."""
    for other in await running_programs(client, graph.app, roster):
        try:
            check_name(graph.app, program_of(graph), other)
        except OttlaError as error:
            return [Change("application", graph.app, CHANGED, str(error))]
    return []


def _topics(graph: Graph, last: Program, present: Collection[str]) -> list[Change]:
    """Compare the inputs and outputs with those of the last release."""
    inner = frozenset(graph.passages)
    read = {topic for unit in last for topic in unit.topics if not topic.endswith(PASSAGE)}
    written = {topic for unit in last for topic in unit.outputs}
    changes = []
    for what, now, before in (("input", set(graph.topics) - inner, read), ("output", set(graph.outputs), written)):
        for topic in sorted(now | before):
            if topic not in now:
                changes.append(Change(what, topic, UNUSED))
            elif what == "input" and topic not in present:
                changes.append(Change(what, topic, MISSING, "Create it first."))
            else:
                changes.append(Change(what, topic, STAYS if topic in before else NEW))
    return changes


async def check_stores(client: Client, graph: Graph, roster: Roster) -> None:
    """Refuse stores whose values meant something else before. Raises ConfigError."""
    known = roster.stores
    changed = [name for name, spec in graph.stores.items() if known.get(name, spec.meaning) != spec.meaning]
    present = {topic.name for topic in await client.admin.list_topics(current=True)} if changed else set()
    for name in changed:
        spec = graph.stores[name]
        if spec.changelog in present:
            raise ConfigError(
                f"the store {name} has {known[name]}, but this release needs {spec.meaning}.",
                hint="Give the new store another name, or begin anew with: ottla streams reset",
            )
