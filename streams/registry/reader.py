"""Reads the worker registry topic of a streams application, and lists the applications of a cluster."""

import asyncio
import logging
from collections.abc import Container
from contextlib import suppress
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConsumerRecord, GroupDescription, NotAuthorized, OttlaError, Progress
from ottla.client.spi.cluster import check_permission, group_if_any
from ottla.common import owners
from ottla.common.figures import UNKNOWN, Figure
from ottla.common.legacy import is_compacted
from ottla.common.owners import OWNER, has_registry

from ..runtime.watermarks import NEVER, InputProgress
from ..steps.output_formats import combined
from .entries import (
    FAILURE,
    LINEAGE,
    LOADING,
    NEWEST,
    OUTPUT_FORMAT,
    PROGRAM,
    RUNNING,
    STANDBY,
    STORE,
    SUFFIX,
    StoreEntry,
    SubtopologyEntry,
    WorkerEntry,
    WorkerFailure,
)

log = logging.getLogger("ottla.streams")

PAUSE_S = 1.0


class WorkerRegistry:
    """The contents of an application's worker registry: its workers, stores, topology and input progress."""

    def __init__(self) -> None:
        self.entries: dict[bytes, WorkerEntry] = {}
        self.stores: dict[str, str] = {}
        self.lineage: dict[str, StoreEntry] = {}
        self.program: tuple[SubtopologyEntry, ...] = ()
        self.failure: WorkerFailure | None = None
        self.newest: dict[str, int] = {}  # as it was written last
        self.output_formats: dict[str, str] = {}  # the first entry of each counts
        self.progress = InputProgress()  # also with what this worker has seen

    def take(self, record: ConsumerRecord[bytes, bytes]) -> None:
        """Apply a record of the registry topic. A tombstone or undecodable value removes its key's worker entry."""
        if record.key is None:
            return
        self.entries.pop(record.key, None)
        try:
            if record.key.startswith(STORE):
                self.stores[record.key.removeprefix(STORE).decode()] = msgspec.json.decode(
                    record.value or b"", type=str
                )
            elif record.key.startswith(LINEAGE):
                entry = msgspec.json.decode(record.value or b"", type=StoreEntry)
                self.lineage[record.key.removeprefix(LINEAGE).decode()] = entry
            elif record.key.startswith(NEWEST):
                topic = record.key.removeprefix(NEWEST).decode()
                self.newest[topic] = msgspec.json.decode(record.value or b"", type=int)
                self.progress.note(topic, self.newest[topic])
            elif record.key.startswith(OUTPUT_FORMAT) and record.value:
                name, proposed = record.key.removeprefix(OUTPUT_FORMAT).decode(), record.value.decode()
                known = self.output_formats.get(name, proposed)
                self.output_formats[name] = combined(known, proposed) or known
            elif record.key == FAILURE:
                self.failure = msgspec.json.decode(record.value or b"null", type=WorkerFailure | None)
            elif record.key == PROGRAM:
                self.program = msgspec.json.decode(record.value or b"", type=tuple[SubtopologyEntry, ...])
            else:
                self.entries[record.key] = msgspec.json.decode(record.value or b"", type=WorkerEntry)
        except msgspec.MsgspecError:  # removed, or not of a worker
            return

    def running(self, group: GroupDescription | None) -> tuple[WorkerEntry, ...]:
        """Return the workers that are members of the application's group. A killed worker has left its entry."""
        members = set() if group is None else {member.member_id for member in group.members}
        return tuple(entry for entry in self.entries.values() if entry.member in members)

    def owner(self, topic: str, partition: int) -> WorkerEntry | None:
        """Return the worker that owns a task, or None. If several list it, as after a crash, the newest entry wins."""
        for entry in reversed(self.entries.values()):
            for task in entry.tasks:
                if (task.topic, task.partition) == (topic, partition) and task.state != STANDBY:
                    return entry
        return None

    @property
    def copied(self) -> set[tuple[str, int]]:
        """The tasks that have a standby replica."""
        tasks = (task for entry in self.entries.values() for task in entry.tasks)
        return {(task.topic, task.partition) for task in tasks if task.state == STANDBY}

    def time_updates(self, topics: Container[str]) -> dict[bytes, object]:
        """Return the records, by key, that would bring the registry up to date with the event times of these inputs."""
        newer = (it for it in self.progress.newest.items() if it[0] in topics and it[1] > self.newest.get(it[0], NEVER))
        return {NEWEST + topic.encode(): time_ms for topic, time_ms in newer}

    async def follow(self, client: Client, app: str) -> None:
        while True:
            try:
                async with client.consumer(app + SUFFIX) as consumer:
                    async for record in consumer:
                        self.take(record)
            except OttlaError as error:  # for example because no worker has created the topic yet
                log.debug("The worker registry of %s cannot be read: %s", app, error)
            await asyncio.sleep(PAUSE_S)


async def read_registry(client: Client, app: str) -> list[WorkerEntry]:
    """Return the workers' current entries, or [] if the application has no worker registry. Raises OttlaError."""
    return list((await read_snapshot(client, app)).entries.values())


async def read_snapshot(client: Client, app: str) -> WorkerRegistry:
    """Return the current worker registry, which is empty before the first worker has run. Raises OttlaError."""
    registry = WorkerRegistry()
    topics = {topic.name: topic for topic in await client.admin.list_topics(current=True)}
    configs = topics[app + SUFFIX].configs if app + SUFFIX in topics else {}
    if has_registry(app, topics) or (OWNER not in configs and is_compacted(configs)):  # or its records are the evidence
        async with client.consumer(app + SUFFIX) as consumer:
            async for record in consumer.read_to_end():
                registry.take(record)
    return registry


# --- listing the applications of a cluster ----------------------------------------------------------------------------


class Application(NamedTuple):
    """An application with its running workers. It has a ``failure`` only while no worker runs."""

    name: str
    workers: tuple[WorkerEntry, ...]
    progress: Progress | None = None
    failure: WorkerFailure | None = None

    @property
    def lag(self) -> Figure:
        """The records that it has still to read."""
        return UNKNOWN if self.progress is None else self.progress.lag_figure

    @property
    def state(self) -> str:
        """One of running, loading (a task is restoring its stores), failed and stopped."""
        if not self.workers:
            return "stopped" if self.failure is None else "failed"
        return LOADING if any(task.state == LOADING for worker in self.workers for task in worker.tasks) else RUNNING


def application_of(name: str, registry: WorkerRegistry, group: GroupDescription | None) -> Application:
    """Combine an application's worker registry with its group."""
    workers = registry.running(group)
    return Application(name, workers, None if group is None else group.progress, None if workers else registry.failure)


async def applications(client: Client) -> list[Application]:
    """Return the streams applications that have a group or have failed, sorted by name. Raises OttlaError."""
    names = owners.applications({topic.name: topic for topic in await client.admin.list_topics()})
    listed, found = await client.admin.list_groups(), []
    groups = {group.group_id for group in listed.groups}
    for name in names:
        if name in groups:
            found.append(await _application(client, name))
        elif not listed.unanswered:  # its worker may have failed before it joined
            with suppress(NotAuthorized):
                found += filter(lambda it: it.failure, [await _application(client, name)])
    return found


async def application(client: Client, name: str) -> Application:
    """Return one application. Raises OTTLA-NOT-FOUND, and other OttlaErrors."""
    if not has_registry(name, {topic.name: topic for topic in await client.admin.list_topics()}):
        await check_permission(client.cluster, "describe", "topic", name + SUFFIX)  # or it may exist
        raise OttlaError(f"no application {name} has run here.", code="OTTLA-NOT-FOUND")
    return await _application(client, name)


async def _application(client: Client, name: str) -> Application:
    return application_of(name, await read_snapshot(client, name), await group_if_any(client.admin, name))
