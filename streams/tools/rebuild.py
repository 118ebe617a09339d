"""`ottla streams rebuild`: fills stores from the retained input, without outputs.

The stores are first computed in a local file (``versions.replay``), which may happen while workers run. Once none does,
they are installed:

1. Their positions are marked as partial. The coordinator refuses that if the group has members, and from then on no
   worker starts with these stores.
2. Their changelogs, and the repartition topics that are named after them, are created again and filled.
3. Their positions are set to the group's offsets.

If the command is killed, the next run continues with the file. Without the file, it begins again.
"""

import asyncio
import gc
import hashlib
import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any
from urllib.parse import quote

from msgspec.structs import replace

from ottla.client import Client, OttlaError
from ottla.client.spi.cluster import commits_of, group_if_any, set_commits

from ..dsl.topic_codecs import open_codecs
from ..dsl.topology import open_resources
from ..registry.entries import StoreEntry
from ..runtime.app_definition import AppDefinition
from ..runtime.internal_topics import internal_configs, layout_of
from ..runtime.worker import SESSION_S
from ..state.directory import DEFAULT_DIRECTORY, store_files, worker_identity
from ..state.store import Store
from ..state.task_file import StoreCache, TaskFile
from ..steps.topic_limits import RecordLimits, TopicLimits, read_limits
from ..versions.deployment import Deployment, times_of
from ..versions.handover import Handover
from ..versions.positions import StorePosition, positions_at
from ..versions.replay import Replay
from ..versions.replay_file import Checkpoint, read_checkpoint
from ..versions.topic_reader import TopicReader
from .checks import registry_updates, update_registry
from .rebuild_preview import RebuildPreview, bypassed_topics, checked_deployment, preview_rebuild, replaced_topics

LEAVE_S = SESSION_S + 5
"""How long a rebuild waits for members of the group, since a worker that has ended may remain one for a session."""
POLL_S = 0.5
GC_OBJECTS = 200_000
"""The garbage collector waits for this many new objects. Those of a batch are then freed before it visits them."""
PAGE_ENTRIES, PAGE_BYTES = 5_000, 4 << 20
TRANSACTION_S = 2.0
"""How long one transaction writes entries."""


class WorkersRunning(OttlaError):
    """A rebuild has replayed the input, but cannot install its stores yet."""

    code = "OTTLA-NON-EMPTY-GROUP"


async def rebuild(
    client: Client, app: AppDefinition, stores: Collection[str] = (), data: Path = Path(DEFAULT_DIRECTORY)
) -> RebuildPreview:
    """Rebuild these stores, or by default all that need it. Returns what was done. Raises OttlaError."""
    preview = await preview_rebuild(client, app, stores)
    if preview.stores:
        await Rebuild(client, app, preview.stores, data).run()
    return preview


class Rebuild:
    """Rebuilds the stores of a ``RebuildPreview``, with a file below ``data``.

    ``version`` identifies the program's code: a file of another version is not continued. ``report`` gets progress.
    """

    def __init__(
        self,
        client: Client,
        app: AppDefinition,
        stores: Collection[str],
        data: Path,
        version: str = "",
        report: Callable[[str], None] = lambda text: None,
        *,
        skips_failed: bool = False,
    ) -> None:
        self._skips_failed = skips_failed
        self._client, self._app, self._stores = client, app, sorted(stores)
        self._directory = data / quote(app.name, safe="")
        self._version = version
        self._report = report

    async def run(self) -> None:
        """Replay and install. Raises WorkersRunning, StepFailed and other OttlaErrors."""
        async with AsyncExitStack() as opened:
            opened.callback(gc.set_threshold, *gc.get_threshold())
            gc.set_threshold(GC_OBJECTS)
            await open_resources(self._app.resources, opened)
            directory = opened.enter_context(worker_identity(self._directory, "rebuild")).stores
            with store_files(directory, StoreCache(self._app.memory_bytes), lambda: 0) as files:
                if await self._has_workers():
                    await self._replay(files("replay", 0), is_final=False)
                    await self._until_workers_leave()
                await self._replay(files("replay", 0), is_final=True)
            shutil.rmtree(directory)

    async def _has_workers(self) -> bool:
        group = await group_if_any(self._client.admin, self._app.name)
        return group is not None and bool(group.members)

    async def _until_workers_leave(self) -> None:
        for attempt in range(round(LEAVE_S / POLL_S)):
            if not await self._has_workers():
                return
            if not attempt:
                self._report(f"Waiting {LEAVE_S:g} s for the workers to stop.")
            await asyncio.sleep(POLL_S)
        raise WorkersRunning(
            f"the stores are prepared, but not installed, because workers of {self._app.name} are running.",
            hint="Stop them, and run this command again. It then replays only what they have handled since.",
        )

    async def _replay(self, file: TaskFile, *, is_final: bool) -> None:
        client, app = self._client, self._app
        deployment, _ = await checked_deployment(client, app, 1)
        await deployment.load({it.name: it for it in await client.admin.list_topics(current=True)}, stable=is_final)
        graph, replaced = deployment.lineage.for_rebuild(self._stores), replaced_topics(deployment, self._stores)
        partitions, handover = layout_of(app.graph, deployment.present).checked(), Handover(deployment, graph, replaced)
        await handover.find_ends()
        await handover.find_progress(partitions)
        async with AsyncExitStack() as opened:
            opened.callback(file.close)
            checkpoint = await self._open(file, deployment, handover, partitions, is_final=is_final)
            replay = Replay(app, deployment, graph, partitions, file, checkpoint)
            replay.on_progress = self._report_progress
            replay.skips_failed = self._skips_failed
            await self._start(replay, deployment, handover, opened)
            if checkpoint.times is None:
                topic_reader = TopicReader(client, await open_codecs(graph.codecs, (), client))
                await replay.read_up_to(handover, topic_reader, opened, is_final=is_final)
                if not is_final:
                    return
                await replay.finish(handover)
                checkpoint.times = dict(_task_times(deployment, replay, handover, replaced))
                replay.commit()
            await self._install(deployment, replay, {topic: partitions[topic] for topic in replaced})

    async def _start(self, replay: Replay, deployment: Deployment, handover: Handover, opened: AsyncExitStack) -> None:
        """Open a replay. A new one gets the rows that tables have of deleted records."""
        is_new = not replay.checkpoint.starts
        tables = [*handover.base_tables, *await handover.tables_to_copy()] if is_new else []
        await replay.open(await self._limits(), list(map(deployment.changelog_of, tables)), opened)
        for table in handover.base_tables if is_new else ():
            replay.checkpoint.whole += deployment.lineage.inputs_of(table)
            await replay.forward_rows(table)

    def _report_progress(self, done: int, total: int) -> None:
        self._report(f"Replayed {done:,} of {total:,} offsets ({100 * done // total if total else 100} %).")

    async def _limits(self) -> TopicLimits:
        configs = internal_configs(self._app.graph)
        found = await read_limits(self._client, configs)
        sizes = {topic: {"max.message.bytes": limits.max_message_bytes} for topic, limits in found.items()}
        return TopicLimits({topic: RecordLimits.of({**config, **sizes[topic]}) for topic, config in configs.items()})

    async def _open(
        self, file: TaskFile, deployment: Deployment, handover: Handover, counts: Mapping[str, int], *, is_final: bool
    ) -> Checkpoint:
        """Open the file, and return the checkpoint from which to go on. The file is emptied if it does not fit."""
        graph, inputs = self._app.graph, sorted({topic for topic, _ in handover.ends})
        ids = [str((await self._client.cluster.topic(topic)).topic_id) for topic in inputs]
        stores = [(name, spec.meaning, spec.lossy_fields) for name, spec in graph.stores.items()]
        program = _digest(self._version, self._stores, str(graph), stores, graph.formats, ids, counts)
        offsets = _digest([deployment.positions[partition].offset for partition in sorted(handover.ends)])
        in_flight = sorted((topic, len(records)) for topic, records in handover.in_flight.items())
        point = f"{offsets} {_digest(sorted(handover.watermarks.items()), in_flight)}" if is_final else ""
        file.open()
        found = read_checkpoint(file)
        if found is not None and found.program == program:
            # An installation that has begun has replaced what the second part of the point is read from.
            is_partial = any(it.is_partial for name in self._stores for _, _, it in deployment.of(name))
            is_same = found.handover.startswith(offsets) if is_partial and is_final else found.handover == point
            if is_same if found.times is not None else _continues(found, handover, point):
                self._report("Continuing the last replay.")
                found.handover = point
                return found
        file.close()
        shutil.rmtree(file.path.parent)
        file.open()
        read_checkpoint(file)
        return Checkpoint(program, handover=point)

    # --- installing --------------------------------------------------------------------------------------------------

    async def _install(self, deployment: Deployment, replay: Replay, replaced: Mapping[str, int]) -> None:
        client, graph, checkpoint = self._client, self._app.graph, replay.checkpoint
        self._report("Writing the stores.")
        async with client.transaction(f"{graph.app}-rebuild"):  # fences another rebuild
            await self._set_positions(deployment, replaced, None)
        for topic in bypassed_topics(deployment, self._stores):
            await client.admin.delete_topic(topic)
        for topic, count in replaced.items():
            replication = None
            if topic in deployment.present:
                partitions = (await client.cluster.topic(topic)).partitions
                if not any(each.gains_replicas for each in partitions):
                    replication = min(len(each.replicas) for each in partitions)
                await client.admin.delete_topic(topic)
            config = {**internal_configs(graph)[topic], **deployment.configs.get(topic, {})}
            await client.admin.create_topic(topic, count, replication, config)
        deployment.commits = {it: commit for it, commit in deployment.commits.items() if it[0] not in replaced}
        await deployment.identify_stores()
        assert checkpoint.times is not None
        for subtopology in {task.subtopology for task in replay.tasks}:
            names = {it.number: f"{subtopology} {it.number}" for it in replay.tasks if it.subtopology == subtopology}
            # A task whose stores all stay needs its times too: after a seek backwards, its watermark is too late.
            await deployment.write_times(subtopology, {n: checkpoint.times[name] for n, name in names.items()})
        await self._write(_contents(replay, replaced, graph.repartition_topics))
        for name in self._stores:  # nothing is left of their entries
            deployment.registry.lineage[name] = StoreEntry(depth=-1)
        await update_registry(client, graph.app, registry_updates(deployment, replaced))
        starts = {name: start for name, start in checkpoint.starts.items() if name.split()[0] not in checkpoint.whole}
        await self._set_positions(deployment, replaced, starts)
        if checkpoint.failed:
            self._report(f"Records that failed in a step, and were left out as on_error says: {checkpoint.failed}.")

    async def _write(self, contents: Iterator[tuple[Any, ...]]) -> None:
        loop, columns = asyncio.get_running_loop(), next(contents, None)
        while columns is not None:
            async with self._client.transaction(f"{self._app.name}-rebuild") as transaction:
                until_s = loop.time() + TRANSACTION_S
                while columns is not None and loop.time() < until_s:
                    await transaction.send_columns(*columns)
                    columns = next(contents, None)

    async def _set_positions(
        self, deployment: Deployment, replaced: Collection[str], starts: Mapping[str, int] | None
    ) -> None:
        """Commit that the replaced topics reflect their inputs from ``starts`` on, or without these, are partial."""
        cluster, lineage, commits = self._client.cluster, deployment.lineage, {}
        for (topic, number), found in deployment.positions.items():
            stores = {name: found.stores[name] for name in lineage.fed[topic] if lineage.topics[name] in replaced}
            for name, old in stores.items():
                new = StorePosition(old.topic_id, 0, layout=lineage.layout_of(name), timeline=old.timeline)
                new = replace(new.skipped_to((starts or {}).get(f"{topic} {number}", 0)), offset=found.offset)
                stores[name] = replace(old, is_partial=True) if starts is None else new
            # An offset of 0 would be out of range in an input that has never been read, and has lost records.
            if stores and ((topic, number) in deployment.commits or topic in replaced):
                # Other stores that have diverged keep the positions by which they are refused.
                stored = positions_at(deployment.commits.get((topic, number), (0, "")), {}).stores
                refused = {name: stored[name] for name in stored.keys() & deployment.diverged.keys()}
                emptied = deployment.emptied(found, bypassed_topics(deployment, self._stores))
                commits[topic, number] = found.updated(refused | emptied | stores).commit(cluster.time.now_ms())
        counts = {topic: deployment.present.get(topic, 0) for topic in deployment.graph.topics}
        if await commits_of(cluster, self._app.name, counts) != deployment.commits or await self._has_workers():
            text = f"workers of {self._app.name} have started during the rebuild."
            raise WorkersRunning(text, hint="Stop them, and run this command again.")
        await set_commits(cluster, self._app.name, commits)
        deployment.commits |= commits


def _digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()


def _continues(checkpoint: Checkpoint, handover: Handover, point: str) -> bool:
    """Whether an incomplete replay can go on: it has assumed no other end, and the next records are retained."""
    offsets = {it: checkpoint.offsets.get(f"{it[0]} {it[1]}", -1) for it in handover.ends}
    has_input = all(min(end, handover.logs[it].start) <= offsets[it] <= end for it, end in handover.ends.items())
    return has_input and checkpoint.handover in ("", point)


def _task_times(
    deployment: Deployment, replay: Replay, handover: Handover, replaced: Collection[str]
) -> Iterator[tuple[str, dict[str, int]]]:
    """Yield the times with which each task continues: the workers' own, and those of the replaced stores."""
    graph, lineage = deployment.graph, deployment.lineage
    # The records in flight come again, so the watermarks of their channels must not have passed them.
    own = {*replaced} - handover.in_flight.keys()
    inputs = {it for name, topic in lineage.topics.items() if topic in replaced for it in lineage.inputs_of(name)}
    for task in replay.tasks:
        times = times_of(graph, inputs, task.times) | handover.times[task.subtopology, task.number]
        times |= {key: max(it, times.get(key, it)) for key, it in times_of(graph, own, task.times).items()}
        yield f"{task.subtopology} {task.number}", times


def _contents(replay: Replay, topics: Mapping[str, int], queues: Collection[str]) -> Iterator[tuple[Any, ...]]:
    """Yield the records of the replaced topics, as arguments of ``send_columns``."""
    for task in replay.tasks:
        for store in task.stores.values():
            for keys, values in _pages(store) if store.spec.changelog in topics else ():
                yield store.spec.changelog, values, keys, None, task.number
    for topic in sorted(topics.keys() & queues):
        for number in range(topics[topic]):
            for batch in replay.held(topic, number):
                yield topic, batch.values, batch.keys, batch.headers, number, batch.times


def _pages(store: Store[Any, Any]) -> Iterator[tuple[list[bytes], list[bytes]]]:
    begin, count = b"", 16
    while entries := store.committed(begin, None, count):
        keys, values = [key for key, _ in entries], [value for _, value in entries]
        yield keys, values
        begin = keys[-1] + b"\0"
        count = max(1, min(PAGE_ENTRIES, PAGE_BYTES * len(values) // (1 + sum(map(len, values)))))
