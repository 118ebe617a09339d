"""Compares the workers' topologies, to tell two versions of an application from two applications with one name."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping

from ottla.client import Client, OttlaError
from ottla.client.spi.cluster import group_if_any

from ..dsl.topology import Topology
from .entries import FORMAT, SubtopologyEntry, WorkerEntry
from .reader import WorkerRegistry, read_snapshot

log = logging.getLogger("ottla.streams")

OLDER_POLL_S = 1.0

Program = tuple[SubtopologyEntry, ...]


def program_of(graph: Topology) -> Program:
    """Return each subtopology's inputs, stores and outputs. Functions are left out, as any version may change them."""
    stores: defaultdict[str, list[str]] = defaultdict(list)
    for spec in graph.stores.values():
        if (topic := graph.changelogs.get(spec.changelog)) is not None:
            stores[graph.subtopology_of(topic)].append(f"{spec.name} ({spec.meaning})" if spec.meaning else spec.name)
    return tuple(
        SubtopologyEntry(
            tuple(sorted(topics)), tuple(sorted(stores[subtopology])), tuple(sorted(graph.outputs_of(subtopology)))
        )
        for subtopology, topics in sorted(graph.subtopologies.items())
    )


def _parts(program: Program) -> frozenset[str]:
    return frozenset(part for subtopology in program for part in subtopology.parts)


def _listed(parts: Iterable[str]) -> str:
    *others, last = sorted(parts)
    return f"{', '.join(others)} and {last}" if others else last


def difference(own: Program, other: Program) -> str:
    """Describe which inputs, stores and outputs only one of two topologies has. Returns "" if they have the same."""
    mine, theirs = _parts(own), _parts(other)
    sentences = (("Only this version", mine - theirs), ("Only the other one", theirs - mine))
    return " ".join(f"{which} {_listed(parts)}." for which, parts in sentences if parts)


def check_name(app: str, own: Program, other: Program) -> None:
    """Raise OTTLA-NAME-IN-USE if two topologies with the same application name share no input, store or output."""
    mine, theirs = _parts(own), _parts(other)
    if mine.isdisjoint(theirs):
        raise OttlaError(
            f"another application with the name {app} is running. It {_listed(theirs)}; this one {_listed(mine)}.",
            code="OTTLA-NAME-IN-USE",
            hint='Give one of them another name: App("name").',
        )


async def _running(client: Client, app: str, entries: Collection[WorkerEntry]) -> list[WorkerEntry]:
    """Return the entries whose workers are still members of the application's consumer group. Raises OttlaError."""
    if not entries or (group := await group_if_any(client.admin, app)) is None:
        return []
    members = {member.member_id for member in group.members}
    return [entry for entry in entries if entry.member in members]


async def running_programs(client: Client, app: str, registry: WorkerRegistry) -> Mapping[Program, str]:
    """Map each topology that running workers use to the host of one such worker. Raises OttlaError."""
    entries = [entry for entry in registry.entries.values() if entry.program]
    return {entry.program: entry.host for entry in await _running(client, app, entries)}


async def until_no_older_format(client: Client, graph: Topology) -> None:
    """Wait until every running worker can read this Ottla release's repartition records. Raises OttlaError."""
    has_logged = False
    while graph.repartition_topics:
        entries = (await read_snapshot(client, graph.app)).entries.values()
        older = await _running(client, graph.app, [entry for entry in entries if entry.format < FORMAT])
        if not older:
            return
        if not has_logged:
            has_logged = True
            log.warning(
                "%s: workers on %s run an older release of Ottla, which cannot read this one's repartition topics. "
                "They do all the work until the last of them has stopped; this worker waits.",
                graph.app,
                _listed({entry.host for entry in older}),
            )
        await asyncio.sleep(OLDER_POLL_S)


def _moved_stores(own: Program, other: Program) -> set[str]:
    """Return the stores that two topologies have in tasks without a common topic."""
    apart = ((mine, theirs) for mine in own for theirs in other if {*mine.topics}.isdisjoint(theirs.topics))
    return {store.partition(" ")[0] for mine, theirs in apart for store in mine.stores if store in theirs.stores}


async def until_no_moved_stores(client: Client, graph: Topology) -> None:
    """Wait while a running worker has a store in other tasks, as both would write its changelog. Raises OttlaError."""
    own, has_logged = program_of(graph), False
    while graph.stores:
        others = await running_programs(client, graph.app, await read_snapshot(client, graph.app))
        if not (moved := {store for other in others for store in _moved_stores(own, other)}):
            return
        if not has_logged:
            has_logged = True
            log.warning(
                "%s: workers of another version fill %s from other topics. "
                "They do all the work until the last of them has stopped; this worker waits.",
                graph.app,
                _listed(moved),
            )
        await asyncio.sleep(OLDER_POLL_S)


async def check_program(client: Client, graph: Topology, registry: WorkerRegistry) -> list[str]:
    """Compare a topology with those of the running workers, and return how they differ. Raises OTTLA-NAME-IN-USE."""
    own, differences = program_of(graph), []
    for other, host in (await running_programs(client, graph.app, registry)).items():
        if other != own:
            check_name(graph.app, own, other)
            differences.append(f"a worker on {host} runs another version. {difference(own, other)}")
    return differences
