"""`ottla streams plan`: reports what a version of an application changes, before it runs."""

import uuid
from collections.abc import Mapping
from typing import NamedTuple

from ottla.client import Client
from ottla.common.streams_topics import CHANGELOG_SUFFIX, REPARTITION_SUFFIX

from ..dsl.topology import Topology
from ..errors import REBUILD
from ..registry.entries import STORE
from ..registry.topologies import Program
from ..runtime.app_definition import AppDefinition
from ..versions.deployment import Deployment, OffsetRange, describe_ranges
from ..versions.handover import count_in_flight
from .checks import ACCEPTED, REFUSALS, StartChecks, acceptance, update_registry

STAYS, NEW, UNUSED, INCOMPLETE = "stays", "new", "unused", "incomplete"
FAILURES = (*REFUSALS, INCOMPLETE)
"""The changes with which a plan fails, and workers do not start."""
ACCEPT = "Or, if the results are right without a rebuild: ottla streams plan FILE --accept"
CONTINUES, CATCHES_UP, BEGINS_EMPTY = "continues", "catches up", "begins empty"
HAS_A_GAP, IS_DROPPED = "has a gap", "is dropped"
DELETE = "Once no old worker runs and you will not roll back, delete its state: ottla topic rm"


class PlannedChange(NamedTuple):
    """How a new version of the application would affect a store or topic, with advice for the operator.

    For a store with which workers start, ``outcome`` is what happens to it, and ``missing`` the input that it lacks.
    """

    what: str
    name: str
    change: str
    advice: str = ""
    outcome: str = ""
    missing: tuple[OffsetRange, ...] = ()


async def plan(client: Client, app: AppDefinition, *, accepts: bool = False) -> list[PlannedChange]:
    """Return what deploying this version of an application would change, blocking errors first. Raises OttlaError.

    With ``accepts``, this records that workers may start with the stores that are incomplete.
    """
    checks = StartChecks(client, app, f"{app.name}-{uuid.uuid4().hex}", values_max=None)
    await checks.run()
    if accepts and (deployment := checks.deployment) is not None:
        digests = {ACCEPTED + row.name: deployment.digest(row.name) for row in await incomplete_stores(checks)}
        await update_registry(client, app.name, {STORE + name.encode(): text for name, text in digests.items()})
        checks.registry.stores.update(digests)
    refused = [PlannedChange(each.what, each.name, each.change, str(each.error)) for each in checks.refusals]
    others = _topics(app.graph, checks.registry.program) + await _stores(app.graph, checks)
    others += [] if checks.deployment is None else await _unused_repartition_topics(checks.deployment)
    at_fault = {change[:2] for change in refused}
    return refused + [change for change in others if change[:2] not in at_fault]


async def incomplete_stores(checks: StartChecks) -> list[PlannedChange]:
    """Return the rows of the stores with which an output would lack results or have wrong ones."""
    if (deployment := checks.deployment) is None:
        return []
    # Only these need further requests, which could delay a start while a partition has no leader.
    signs = deployment.catches_up, deployment.is_behind, deployment.redefinition, deployment.new_fields
    suspects = [name for name in deployment.lineage.stores if any(sign(name) for sign in signs)]
    rows = [await _store(deployment.graph, checks, name) for name in suspects]
    return [row for row in rows if row.change == INCOMPLETE]


async def _store(graph: Topology, checks: StartChecks, name: str) -> PlannedChange:
    count, exists = checks.decoded.get(name), graph.stores[name].changelog in checks.present
    advice, change = "" if count is None else f"Stored values checked: {count}.", STAYS if exists else NEW
    row = PlannedChange("store", name, change, advice)
    if (deployment := checks.deployment) is None:
        return row
    row = row._replace(outcome=CONTINUES if exists else BEGINS_EMPTY)
    if name not in deployment.lineage.stores:
        return row
    tables = deployment.lineage.inputs_of(name) if deployment.lineage.can_catch_up(name) else ()
    row = _if_outdated(_with_positions(row, deployment, await deployment.log_offsets(tables)), deployment)
    return row._replace(change=change) if acceptance(deployment, name) == deployment.digest(name) else row


async def _stores(graph: Topology, checks: StartChecks) -> list[PlannedChange]:
    changes = [await _store(graph, checks, name) for name in sorted(graph.stores)]
    for name in sorted(checks.registry.stores.keys() - graph.stores.keys()):
        if (topic := f"{graph.app}-{name}{CHANGELOG_SUFFIX}") in checks.present:
            changes.append(PlannedChange("store", name, UNUSED, f"{DELETE} {topic}", IS_DROPPED))
    return changes


def _with_positions(row: PlannedChange, deployment: Deployment, logs: Mapping[tuple[str, int], range]) -> PlannedChange:
    """Complete the row of a store with what its positions say."""
    name, lineage = row.name, deployment.lineage
    row = row._replace(missing=tuple(deployment.missing(name, logs)))
    lacks = f"It lacks {describe_ranges(row.missing)}."
    if deployment.catches_up(name):
        advice = "It reads its input before other records are handled, and emits nothing meanwhile."
        if row.missing and (table := deployment.stand_in(name, logs)):
            advice = f"{lacks} These records are deleted, but {table} has their rows. {REBUILD}"
            return row._replace(change=INCOMPLETE, outcome=HAS_A_GAP, advice=advice)
        if row.missing:
            return row._replace(outcome=HAS_A_GAP, advice=f"{advice} {lacks} These records are deleted.")
        if (fields := deployment.gained_fields(name)) and any(log.start for log in logs.values()):
            advice += f" Rows whose records are deleted have the defaults of {', '.join(fields)}."
            return row._replace(outcome=HAS_A_GAP, advice=advice)
        return row._replace(outcome=CATCHES_UP, advice=advice)
    if deployment.is_behind(name):
        return _behind(row, deployment, lacks)
    if row.change == NEW:
        outcome = CATCHES_UP if lineage.is_table(name) else BEGINS_EMPTY
        return row._replace(outcome=outcome, advice="It gets all retained records, since none has been read yet.")
    return row._replace(advice=f"{row.advice} {lacks}".strip()) if row.missing else row


def _if_outdated(row: PlannedChange, deployment: Deployment) -> PlannedChange:
    has_new_fields = bool(deployment.new_fields(row.name))
    if deployment.redefinition(row.name) or (has_new_fields and deployment.lineage.is_table(row.name)):
        row = row._replace(change=INCOMPLETE)
    advice = f"{row.advice} {deployment.outdated(row.name)}".strip()
    return row._replace(advice=advice, outcome=HAS_A_GAP if has_new_fields else row.outcome)


def _behind(row: PlannedChange, deployment: Deployment, lacks: str) -> PlannedChange:
    row = row._replace(outcome=BEGINS_EMPTY if row.change == NEW else HAS_A_GAP)
    if not deployment.lineage.withholds_results(row.name):
        change = INCOMPLETE if deployment.returns_with_gap(row.name) else row.change
        return row._replace(change=change, advice=f"{lacks} {REBUILD}")
    advice = f"{lacks} Results that need these records are withheld."
    if replaced := [name for name in deployment.predecessors(row.name) if name in deployment.version.earlier]:
        advice += f" So are those that are open in {', '.join(replaced)}, which it replaces."
    return row._replace(change=INCOMPLETE if replaced else row.change, advice=f"{advice} {REBUILD}")


async def _unused_repartition_topics(deployment: Deployment) -> list[PlannedChange]:
    changes = []
    for topic in deployment.unused_topics():
        if topic.endswith(REPARTITION_SUFFIX):
            count = await count_in_flight(deployment, topic)
            lost = f"Records in it without results, unless a rebuilt store takes them over: {count}. "
            changes.append(PlannedChange("topic", topic, UNUSED, f"{'' if count == '0' else lost}{DELETE} {topic}"))
    return changes


def _topics(graph: Topology, last: Program) -> list[PlannedChange]:
    """Compare the input and output topics with those of the application's previous version, ``last``."""
    inner = frozenset(graph.repartition_topics)
    read = {topic for subtopology in last for topic in subtopology.topics if not topic.endswith(REPARTITION_SUFFIX)}
    written = {topic for subtopology in last for topic in subtopology.outputs}
    changes = []
    for what, now, before in (("input", set(graph.topics) - inner, read), ("output", set(graph.outputs), written)):
        for topic in sorted(now | before):
            if topic not in now:
                changes.append(PlannedChange(what, topic, UNUSED))
            else:
                changes.append(PlannedChange(what, topic, STAYS if topic in before else NEW))
    return changes
