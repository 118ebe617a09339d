"""Reads the worker registry topic of a streams application, and lists the applications of a cluster."""

import asyncio
import logging
from collections.abc import Container
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConsumerRecord, GroupDescription, OttlaError, Progress
from ottla.client.spi.cluster import check_permission
from ottla.common.legacy import is_compacted
from ottla.common.owners import OWNER, has_registry

from ..runtime.watermarks import NEVER, InputProgress
from ..steps.output_formats import combined
from .entries import (
    LINEAGE,
    NEWEST,
    OUTPUT_FORMAT,
    PROGRAM,
    STANDBY,
    STORE,
    SUFFIX,
    StoreEntry,
    SubtopologyEntry,
    WorkerEntry,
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
            elif record.key == PROGRAM:
                self.program = msgspec.json.decode(record.value or b"", type=tuple[SubtopologyEntry, ...])
            else:
                self.entries[record.key] = msgspec.json.decode(record.value or b"", type=WorkerEntry)
        except msgspec.MsgspecError:  # removed, or not of a worker
            return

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
    """An application, its running workers, and how many records it has still to read."""

    name: str
    workers: tuple[WorkerEntry, ...]
    lag: int
    progress: Progress | None = None


async def applications(client: Client) -> list[Application]:
    """Return the streams applications that are registered in a cluster, sorted by name. Raises OttlaError."""
    topics = {topic.name: topic for topic in await client.admin.list_topics()}
    groups = [group.group_id for group in (await client.admin.list_groups()).groups]
    return [await _application(client, name) for name in sorted(groups) if has_registry(name, topics)]


async def application(client: Client, name: str) -> Application:
    """Return one application. Raises OTTLA-NOT-FOUND, and other OttlaErrors."""
    if not has_registry(name, {topic.name: topic for topic in await client.admin.list_topics()}):
        await check_permission(client.cluster, "describe", "topic", name + SUFFIX)  # or it may exist
        raise OttlaError(f"no application {name} has run here.", code="OTTLA-NOT-FOUND")
    return await _application(client, name)


async def _application(client: Client, name: str) -> Application:
    entries = await read_registry(client, name)
    group: GroupDescription = await client.admin.describe_group(name)
    members = {member.member_id for member in group.members}  # a killed worker has left its entry
    return Application(name, tuple(entry for entry in entries if entry.member in members), group.lag, group.progress)
