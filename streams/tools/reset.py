"""The application reset tool: it empties stores, and moves the offsets of their inputs.

The stores' positions then say what they lack, so tables catch up, and incomplete windows are withheld.

The dead letters of records that will be processed again are dismissed, since each of these records gets a new one if it
needs it. Any other dead letter may be the last copy of its record, so it stays if there is doubt.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from msgspec.structs import replace

from ottla.client import Client, ConfigError, NotAuthorized, TopicNotFound
from ottla.client.spi.cluster import Need, require_all, set_commits
from ottla.common.command_errors import NotFound

from ..app import App
from ..registry.entries import SUFFIX
from ..registry.failures import clear_failure
from ..registry.reader import WorkerRegistry, read_snapshot
from ..versions.deployment import Deployment, pending_changelog, times_of
from ..versions.lineage import Lineage
from ..versions.positions import InputPositions
from .dead_letters import StepDeadLetter, dismiss, settling_needs, trimmed_inputs, waiting_dead_letters

EARLIEST = "earliest"


class ResetResult(NamedTuple):
    """The topics that a reset deletes, the inputs that it reads from their start, and the tables that it keeps.

    ``lost`` are the inputs that it reads from their start, but which have lost records that the deleted stores include.
    Of the waiting dead letters, it dismisses ``dismissed``, and leaves ``waiting``.
    """

    deleted: list[str]
    whole: list[str]
    kept: list[str]
    lost: list[str]
    dismissed: int
    waiting: int


async def reset(
    client: Client, app: App, to: str, inputs: Collection[str] = (), *, validate_only: bool = False
) -> ResetResult:
    """Move the offsets of ``inputs``, or of all, to ``to`` as in ``Admin.set_offsets``. Delete the stores they feed.

    With ``validate_only``, nothing changes. Output topics never do. Raises OttlaError if workers still run. If the
    reset fails halfway, call it again.
    """
    graph, lineage = app.graph, Lineage(app.graph)
    moved = _checked_inputs(lineage, inputs)
    names = _fed_topics(lineage, moved)
    is_whole = len(moved) + len(graph.repartition_topics) == len(graph.topics)
    has_letters = any(topic.name == app.dead_letters for topic in await client.admin.list_topics(current=True))
    needs = _needs(app.name, moved, [*names, app.name + SUFFIX] if is_whole else names)
    await require_all(client.cluster, f"a reset of {app.name}", [*needs, *(settling_needs(app) if has_letters else ())])
    whole = [] if to == EARLIEST else list(filter(lineage.needs_whole_input, moved))
    changes = await client.admin.set_offsets(app.name, to, topics=moved, validate_only=True)
    changes += await client.admin.set_offsets(app.name, EARLIEST, topics=whole, validate_only=True) if whole else ()
    deployment = await _deployment(client, app)
    kept = [] if to == EARLIEST else await _tables_to_keep(deployment, moved)
    of_kept = {graph.stores[each].changelog for name in kept for each in lineage.companions(name)}
    names += [pending_changelog(topic) for topic in graph.repartition_topics if topic in names]  # see ``keep_order``
    names += [app.name + SUFFIX] * (is_whole and not kept)
    deleted = await _deletable(deployment, [it for it in names if it not in of_kept], with_unused=is_whole)
    lost = await trimmed_inputs(client, lineage, _recomputed_from(lineage, moved if to == EARLIEST else whole, deleted))
    offsets = {(it.topic, it.partition): it.after for it in changes}
    waiting = await waiting_dead_letters(client, app) if has_letters else []
    obsolete = _processed_again(lineage, waiting, offsets)
    if not validate_only:
        await _apply(deployment, deleted, offsets)
        if obsolete:
            await dismiss(client, app, obsolete)
    return ResetResult(deleted, whole, kept, lost, len(obsolete), len(waiting) - len(obsolete))


def _recomputed_from(lineage: Lineage, inputs: Collection[str], deleted: Collection[str]) -> list[str]:
    """Return those of ``inputs`` that feed a store whose changelog is deleted."""
    emptied = {name for name, topic in lineage.topics.items() if name in lineage.stores and topic in deleted}
    return [topic for topic in inputs if emptied.intersection(lineage.fed[topic])]


def _needs(app: str, inputs: Collection[str], internal: Collection[str]) -> list[Need]:
    needs = [Need("read", "group", app), *(Need("read", "topic", topic) for topic in inputs)]
    return needs + [Need("delete", "topic", topic) for topic in internal]


def _processed_again(
    lineage: Lineage, dead_letters: Sequence[StepDeadLetter], offsets: Mapping[tuple[str, int], int]
) -> list[StepDeadLetter]:
    """Return the dead letters whose records the application will process again, if it continues at ``offsets``."""
    graph = lineage.graph
    complete = {topic for topic, _ in offsets} - {topic for (topic, _), offset in offsets.items() if offset}
    others = set(graph.topics).difference(graph.repartition_topics, complete)
    # Records of repartition topics and results of windows do not say from which input record they derive.
    steps = lineage.steps_after(complete) - lineage.steps_after(others)

    def comes_again(dead_letter: StepDeadLetter) -> bool:
        topic, partition, offset = dead_letter.not_before
        if (topic, partition) in offsets and offset >= offsets[topic, partition]:
            return True
        topic, _, offset = dead_letter.record[:3]
        return (offset < 0 or topic in graph.repartition_topics) and dead_letter.step in steps

    return list(filter(comes_again, dead_letters))


async def _deletable(deployment: Deployment, own: Collection[str], *, with_unused: bool) -> list[str]:
    """Return those of ``own`` that exist, after the topics of earlier versions. Raises what a deletion would raise."""
    admin, found = deployment.client.admin, []
    for topic in deployment.unused_topics() if with_unused else ():  # first, since only the registry names them
        with suppress(NotAuthorized):
            await admin.delete_topic(topic, validate_only=True)
            found.append(topic)
    for topic in own:
        if topic in deployment.present and topic not in found:
            await admin.delete_topic(topic, validate_only=True)
            found.append(topic)
    return found


def _checked_inputs(lineage: Lineage, chosen: Collection[str]) -> list[str]:
    graph = lineage.graph
    inputs = [topic for topic in graph.topics if topic not in graph.repartition_topics]
    for topic in chosen:
        if topic not in inputs:
            hint = f"It has offsets in {', '.join(inputs)}."
            raise NotFound(f"{graph.app} has no input {topic!r:.100}.", hint=hint)
        for name in lineage.fed[topic]:
            if others := [each for each in lineage.inputs_of(name) if each not in chosen]:
                raise ConfigError(
                    f"{name} would be deleted, but also has records of {', '.join(others)}.",
                    hint=f"Add {' '.join(f'--input {each}' for each in others)}",
                )
    return sorted({*chosen}) or inputs


def _fed_topics(lineage: Lineage, inputs: Collection[str]) -> list[str]:
    """Return the repartition topics and changelogs that these inputs feed."""
    graph, names = lineage.graph, {name for topic in inputs for name in lineage.fed[topic]}
    topics = [topic for topic in graph.repartition_topics if lineage.name_of(topic) in names]
    stores = {each for name in names.intersection(lineage.stores) for each in lineage.companions(name)}
    stores |= {spec.name for topic, spec in graph.ordered.items() if topic in topics}
    partners = (spec for spec in graph.stores.values() if spec.meaning == "partners")
    stores |= {spec.name for spec in partners if graph.changelogs[spec.changelog] in (*inputs, *topics)}
    return topics + [spec.changelog for spec in graph.stores.values() if spec.name in stores]


async def _deployment(client: Client, app: App) -> Deployment:
    listed, registry = {it.name: it for it in await client.admin.list_topics(current=True)}, WorkerRegistry()
    with suppress(NotAuthorized):
        registry = await read_snapshot(client, app.name)
    deployment = Deployment(client, app.graph, registry)
    await deployment.load(listed, stable=True)
    return deployment


async def _tables_to_keep(deployment: Deployment, inputs: Collection[str]) -> list[str]:
    """Return the tables that may have rows which their inputs no longer have."""
    lineage, logs = deployment.lineage, await deployment.log_offsets(inputs)
    names = {name for (topic, _), log in logs.items() if log.start for name in lineage.fed[topic]}
    names -= deployment.diverged.keys()
    return sorted(name for name in names if lineage.is_table(name) and deployment.exists(name))


async def _apply(deployment: Deployment, deleted: Collection[str], offsets: Mapping[tuple[str, int], int]) -> None:
    client, graph = deployment.client, deployment.graph
    for topic in deleted:
        with suppress(TopicNotFound):
            await client.admin.delete_topic(topic)
    await deployment.identify_stores()
    inputs = {topic for topic, _ in offsets}
    stale = {*inputs, *_fed_topics(deployment.lineage, inputs)}
    for subtopology, topics in graph.subtopologies.items():
        if stale.intersection(topics) and (changelogs := deployment.changelogs_with_times(subtopology)):
            tasks = {
                n: await deployment.topic_reader.task_times(changelogs, n)
                for _, n in deployment.partitions_of(changelogs[0])
            }
            for times in tasks.values():
                for key in times_of(graph, stale, times):
                    del times[key]
            await deployment.write_times(subtopology, tasks)
    commits = {}
    for partition, offset in offsets.items():
        found = deployment.positions[partition]
        stores = {name: replace(it, is_partial=False) for name, it in found.stores.items()}
        stores |= deployment.emptied(found, deleted)
        commits[partition] = InputPositions(offset, stores).commit(client.cluster.time.now_ms())
    await set_commits(client.cluster, graph.app, commits)
    if deployment.registry.failure is not None and graph.app + SUFFIX not in deleted:
        with suppress(NotAuthorized):  # the next start removes it
            await clear_failure(client, graph.app)
