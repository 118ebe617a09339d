"""Chooses the stores of a rebuild, and says beforehand what it would run, read and lose."""

from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, datetime
from typing import NamedTuple

from ottla.client import Client, ConfigError
from ottla.client.spi.cluster import Need, require_all
from ottla.common.command_errors import NotFound

from ..registry.entries import SUFFIX
from ..runtime.app_definition import AppDefinition
from ..runtime.internal_topics import internal_configs
from ..runtime.watermarks import NEVER
from ..versions.deployment import Deployment, OffsetRange, describe_ranges, pending_changelog
from ..versions.handover import Handover
from .checks import StartChecks


class RebuildPreview(NamedTuple):
    """What a rebuild would do. ``stores`` has the reason for each store, and ``notes`` whatever else matters."""

    stores: Mapping[str, str]
    steps: list[str]
    inputs: list[OffsetRange]
    missing: list[OffsetRange]
    notes: list[str]


async def checked_deployment(
    client: Client, app: AppDefinition, values_max: int | None
) -> tuple[Deployment, dict[str, str]]:
    """Return the deployment, and the stores that prevent a start with their reasons. Raises all other refusals."""
    client.cluster.use_cluster_time()
    checks = StartChecks(client, app, f"{app.name}-rebuild", values_max)
    await checks.run()
    for refusal in checks.refusals:
        if not refusal.needs_rebuild:
            raise refusal.error
    deployment, reasons = checks.deployment, dict[str, str]()
    assert deployment is not None
    for what, name, _, error, _ in checks.refusals:
        if not (stores := deployment.lineage.stores_with(name) if what == "topic" else [name]):
            raise ConfigError(error.args[0], hint="It feeds no store. Keep the type, or give its step another name.")
        reasons = dict.fromkeys(stores, str(error.args[0])) | reasons
    return deployment, reasons


async def preview_rebuild(client: Client, app: AppDefinition, named: Collection[str]) -> RebuildPreview:
    """Return what a rebuild of these stores would do, or without any, of all that need it. Raises OttlaError."""
    deployment, refused = await checked_deployment(client, app, 1 if named else None)
    lineage = deployment.lineage
    for name in {*named} - {*lineage.stores}:
        hint = f"It has {', '.join(sorted(lineage.stores)) or 'none'}."
        raise NotFound(f"{app.name} has no store {name!r:.100} to rebuild.", hint=hint)
    logs = await deployment.log_offsets(sorted({it for name in lineage.stores for it in lineage.inputs_of(name)}))
    reasons = {name: refused.get(name) or _reason(deployment, name, logs) for name in lineage.stores}
    chosen, notes = await _chosen(deployment, named, reasons, refused, logs)
    stores = {
        name: reasons[name] or ("it was named." if name in named else "another store depends on it.") for name in chosen
    }
    return await _preview(app, deployment, stores, notes) if stores else RebuildPreview({}, [], [], [], notes)


async def _preview(
    app: AppDefinition, deployment: Deployment, chosen: Mapping[str, str], notes: list[str]
) -> RebuildPreview:
    graph, replaced = deployment.lineage.for_rebuild(chosen), replaced_topics(deployment, chosen)
    needs = [Need(each, "topic", topic) for topic in (*replaced, app.name + SUFFIX) for each in ("create", "write")]
    needs += [Need("delete", "topic", topic) for topic in replaced if topic in deployment.present]
    needs += [Need("delete", "topic", topic) for topic in bypassed_topics(deployment, chosen)]
    await require_all(deployment.client.cluster, f"a rebuild of {app.name}", needs)
    handover = Handover(deployment, graph, replaced)
    await handover.find_ends()
    starts = {it: min(end, handover.logs[it].start) for it, end in handover.ends.items()}
    steps = list(dict.fromkeys(map(str.strip, str(graph).splitlines())))
    return RebuildPreview(
        chosen,
        steps,
        [OffsetRange(*it, starts[it], end) for it, end in handover.ends.items() if starts[it] < end],
        [OffsetRange(*it, 0, start) for it, start in starts.items() if start],
        [*notes, *_notes(app, deployment, chosen, steps), *await _notes_on_input(app, deployment, chosen, handover)],
    )


async def _notes_on_input(
    app: AppDefinition, deployment: Deployment, stores: Collection[str], handover: Handover
) -> list[str]:
    lineage, notes = deployment.lineage, []
    if handover.deleted_ms and any(map(lineage.withholds_results, stores)):
        until = datetime.fromtimestamp(max(handover.deleted_ms.values()) / 1000, UTC)
        notes.append(
            f"Deleted records may be as new as {until:%Y-%m-%dT%H:%M:%SZ}, so results that may need them are withheld."
        )
    for topic in sorted({topic for name in stores for topic in lineage.inputs_of(name)}):
        if "compact" in deployment.configs[topic].get("cleanup.policy", ""):
            notes.append(f"{topic} is compacted, so earlier values of its keys may be missing.")
    for name in await handover.tables_to_copy():
        notes.append(
            f"The input of the table {name} has lost records. Until its first retained one, a key has today's row. "
            "So records from before that may be joined differently than they were."
        )
    notes += [f"The rows of the table {name} stand for its deleted input." for name in handover.base_tables]
    if app.dead_letters in deployment.present:
        notes.append("The records of dead letters are replayed too. One that was also written again may count twice.")
    return notes


def _reason(deployment: Deployment, name: str, logs: Mapping[tuple[str, int], range]) -> str:
    if deployment.is_behind(name):
        return "it has a gap." if deployment.exists(name) else "it is new."
    missing = deployment.missing(name, logs)
    if any(each.end > logs.get(each[:2], range(0)).start or deployment.stand_in(name, logs) for each in missing):
        return "it lacks earlier records."
    if text := deployment.redefinition(name):
        return f"its entries {text}."
    if stores := deployment.changed_before(name):
        return f"it has results of {stores[0]} as it was."
    return "its entries lack new fields." if deployment.new_fields(name) else ""


async def _chosen(
    deployment: Deployment,
    named: Collection[str],
    reasons: Mapping[str, str],
    refused: Collection[str],
    logs: Mapping[tuple[str, int], range],
) -> tuple[list[str], list[str]]:
    """Return the stores to rebuild, and a note for each that has state from deleted records."""
    lineage, chosen, notes = deployment.lineage, set[str](), []
    for name in named or [name for name, reason in reasons.items() if reason]:
        if lost := await _irreplaceable(deployment, name, logs):
            text = (
                f"the store {name} may have state from deleted or compacted records, which a rebuild loses: "
                f"{describe_ranges(lost)}."
            )
            hint = f"To rebuild it all the same, add --store {name}"
            if not named and name in refused:
                raise ConfigError(text, hint=hint)
            notes.append(f"T{text[1:]}" if named else f"Left out, because {text} {hint}")
        if named or not lost:
            chosen |= {name, *(each for each in lineage.stores_before(name) if not deployment.exists(each))}
    together = {each for name in chosen for each in lineage.companions(name)}
    return sorted(together.intersection(lineage.stores)), notes


async def _irreplaceable(deployment: Deployment, name: str, logs: Mapping[tuple[str, int], range]) -> list[OffsetRange]:
    """Return the deleted records on which a store's future results depend."""
    lineage = deployment.lineage
    if not deployment.exists(name) and name not in deployment.diverged:  # a lost changelog may still be brought back
        return []
    own, others = [] if deployment.stand_in(name, logs) else _deleted(deployment, name, logs), []
    if not lineage.is_table(name) and lineage.base_table(name) is None:
        others += await deployment.compacted(name, logs)
    for each in filter(deployment.exists, lineage.looked_up(name)):
        if not lineage.is_table(each) or lineage.forgotten_ms(name, 0) is None:  # recent records find recent rows
            others += _deleted(deployment, each, logs) or await deployment.compacted(each, logs)
    if own and lineage.withholds_results(name):
        deleted_ms = await deployment.deleted_times({each[:2]: logs[each[:2]] for each in own})
        tasks = [
            await deployment.topic_reader.task_times([topic], n)
            for topic, n in deployment.partitions_of(lineage.topics[name])
        ]
        reached_ms = max((it.get(store, NEVER) for it in tasks for store in lineage.companions(name)), default=NEVER)
        forgotten_ms = lineage.forgotten_ms(name, max(deleted_ms.values(), default=NEVER))
        if forgotten_ms is not None and forgotten_ms <= reached_ms:
            return others
    return own + others


def _deleted(deployment: Deployment, name: str, logs: Mapping[tuple[str, int], range]) -> list[OffsetRange]:
    """Return the deleted records that a store reflects."""
    found = []
    for partition, group, position in deployment.of(name):
        offset = position.offset if deployment.exists(name) else group.offset
        begin = position.missed[0][1] if position.missed and not position.missed[0][0] else 0
        if partition in logs and not position.is_partial and begin < (end := min(offset, logs[partition].start)):
            found.append(OffsetRange(*partition, begin, end))
    return found


def _notes(
    app: AppDefinition, deployment: Deployment, stores: Collection[str], steps: Collection[str]
) -> Iterator[str]:
    lineage = deployment.lineage
    for name in sorted(lineage.calling_steps.intersection(steps)):
        yield f"The step {name} repeats its side effects."
    for name in lineage.stores:
        if name not in stores and lineage.stores_before(name).intersection(stores):
            yield f"The later store {name} keeps the results that it has got so far, unless you add --store {name}"
    for topic in app.graph.global_tables:
        yield f"The global table {topic} has today's values."
    for name in stores:
        if earlier := deployment.predecessors(name):
            yield f"The store {name} continues the results of {', '.join(earlier)}."
        for step in lineage.undoing_steps(name):
            if step.name not in steps and (step.survives_errors or app.on_error != "stop"):
                yield f"The step {step.name} does not run, so the store {name} also gets the records that fail there."


def replaced_topics(deployment: Deployment, stores: Collection[str]) -> list[str]:
    """Return the internal topics that a rebuild of these stores creates again."""
    graph, lineage = deployment.graph, deployment.lineage
    topics = {graph.stores[each].changelog for name in stores for each in lineage.companions(name)}
    for topic in graph.repartition_topics:
        if (own := lineage.stores_with(topic)) and {*own} <= {*stores}:
            topics |= {topic, pending_changelog(topic)} & internal_configs(graph).keys()
    return sorted(topics)


def bypassed_topics(deployment: Deployment, stores: Collection[str]) -> list[str]:
    """Return the unused topics whose records a rollback would add to the rebuilt stores a second time."""
    topics = filter(None, map(deployment.bypassed_topic, stores))
    return [each for topic in topics for each in (pending_changelog(topic), topic) if each in deployment.present]
