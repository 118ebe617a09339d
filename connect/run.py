"""Runs the connectors of a file in one process."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from functools import partial

from ottla.client import Client, ConfigError, Fenced, NotAuthorized, connect
from ottla.client.capture.captured_tables import TABLES_TOPIC
from ottla.common.connect_topics import own_offsets_topic
from ottla.common.tasks import cancel_and_wait

from .capture.topics import CaptureTopics
from .clock import cluster_time
from .configuration import Configured
from .connector import RelaySource, Sink, Source
from .needs import check_connectors, output_patterns
from .tasks.dead_letters import dead_letter_topic, write_dead_letter_in_transaction, write_dead_letters
from .tasks.encoding import SchemaForm
from .tasks.progress import TaskProgress, TaskSample
from .tasks.sink.group_inputs import group_inputs
from .tasks.sink.subscription import SinkSubscription
from .tasks.sink.task import SinkTask
from .tasks.sites import follow_primary
from .tasks.source.offset_store import ClusterOffsetStore
from .tasks.source.output_topics import routing_checksum
from .tasks.source.source_systems import settings_checksum
from .tasks.source.task import SourceTask
from .tasks.supervisor import ConnectorStatus, Supervisor, code_of, has_recovered
from .tasks.transforms import chain, masked_input_fields
from .topic_selection import TopicSelection
from .workers.groups import WorkerGroup, completed_hint, completing_hints, group_of

log = logging.getLogger("ottla.connect")


async def run(
    connectors: Sequence[Configured], servers: str, metrics: str | None = None, group: WorkerGroup | None = None
) -> None:
    """Run connectors until cancelled. A ConfigError stops only its connector, and is raised once all have stopped.

    ``metrics`` is the address, HOST:PORT, at which /metrics is served. The connectors use the positions stored for the
    worker group ``group``. Raises NotAuthorized if all connectors lack permissions.
    """
    async with connect(servers) as client, cluster_time(client), AsyncExitStack() as stack:
        runs = [_Run(client, each, group) for each in connectors]
        await _check_permissions(client, [(each.connector, each.offset_store) for each in runs])
        if metrics is not None:
            from .metrics import serve_metrics  # the processes of workers' tasks need no web server

            def sample() -> dict[tuple[str, int], TaskSample]:
                return {(each.name, 0): each.sample() for each in runs}

            await stack.enter_async_context(serve_metrics(metrics, sample))
        tasks = [asyncio.create_task(each.run()) for each in runs]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_EXCEPTION)
            failures = [error for task in tasks if task.done() and (error := task.result()) is not None]
        finally:  # each connector needs the client until it has committed its last batch
            await cancel_and_wait(*tasks)
        if failures:
            raise failures[0]


async def _check_permissions(client: Client, connectors: Sequence[tuple[Configured, ClusterOffsetStore]]) -> None:
    """Raise NotAuthorized if every connector lacks a permission. If only some do, log the error instead."""
    try:
        await check_connectors(client, connectors)
    except NotAuthorized as error:
        for each in connectors if len(connectors) > 1 else ():
            with suppress(NotAuthorized):
                await check_connectors(client, [each])
                log.error("Not all connectors can work: %s", error)
                return
        raise


class _Run:
    """Runs one connector under a Supervisor, and sums its metrics across restarts."""

    def __init__(self, client: Client, connector: Configured, group: WorkerGroup | None = None) -> None:
        group = group or group_of()
        self.name = connector.name
        self._client = client
        self.connector = connector
        self.offset_store = ClusterOffsetStore(client, self.name, group.name, group.offsets)
        self._group = group
        self._supervisor = Supervisor(self.name, self._attempt)
        self._progress = TaskProgress(self.name)
        self._task: SourceTask | SinkTask | None = None
        self._records = self._skipped = self._unfit = 0  # of earlier attempts
        self._failure_code: str | None = None  # of the last failure, until the connector has recovered

    async def run(self) -> ConfigError | None:
        log.info("%s runs.", self.name)
        try:
            await follow_primary(self._client, self.name, self._supervisor.run)
        except ConfigError as error:
            log.error("%s has stopped: %s", self.name, error)
            return error
        return None

    async def _attempt(self) -> None:
        try:
            with completing_hints(self.name, self._group):
                await self._work()
        except Exception as error:
            self._failure_code = code_of(error)
            raise

    async def _work(self) -> None:
        task = self._task = make_task(self._client, self.connector, self.offset_store, self._progress, self._group[1:])
        try:
            await task.run()
        except Fenced as error:  # all further attempts of this process would be fenced, too
            cause = "another process runs this source now, or its offsets were reset."
            if issubclass(self.connector.kind, RelaySource):
                cause = f"another relay has taken over a batch that this one did not finish in time, {cause}"
            raise ConfigError(cause, hint="Start this process again.") from error
        finally:
            self._task = None
            self._records += task.records
            self._skipped += task.skipped
            self._unfit += task.unfit
            self._progress.stop_waiting()

    def sample(self) -> TaskSample:
        """Return the connector's metrics. The counters are summed across its restarts."""
        task, progress, supervisor = self._task, self._progress, self._supervisor
        if task is not None and has_recovered(task.records, task.is_idle):
            self._failure_code = None
        is_restarting = supervisor.state is ConnectorStatus.RESTARTING
        return TaskSample(
            records=self._records + (0 if task is None else task.records),
            dead_letters=progress.dead_letters,
            restarts=supervisor.restarts,
            running=task is not None,
            lag_seconds=progress.lag_s(task is not None and task.is_idle),
            waiting=is_restarting or bool(progress.waiting),
            skipped_records=self._skipped + (0 if task is None else task.skipped),
            unfit_records=self._unfit + (0 if task is None else task.unfit),
            failure_code=progress.held_code if progress.held else self._failure_code,
        )


def make_task(
    client: Client,
    each: Configured,
    offset_store: ClusterOffsetStore,
    progress: TaskProgress | None = None,
    group_topics: Sequence[str] = (),
) -> SourceTask | SinkTask:
    """Build the SourceTask or SinkTask for one run of the connector ``each``. Raises ConfigError."""
    connector, transform = each.make(), chain(each.transforms)
    connector.attach(client)
    progress = progress or TaskProgress(each.name)
    if group_topics:
        progress.completed_hint = partial(completed_hint, each.name, WorkerGroup(offset_store.group, *group_topics))
    of_group = (f"{offset_store.group}-{kind}" for kind in ("configs", "status", "work"))
    internal = {
        *of_group,
        *group_topics,
        offset_store.group_offsets,
        own_offsets_topic(each.name),
        dead_letter_topic(each.name),
        TABLES_TOPIC,
    }
    if isinstance(connector, Source):
        connector.connect_topics |= internal
        offset_store.outputs = output_patterns(each, connector)
        connector.capture_topics = CaptureTopics(
            client, each.name, lambda: offset_store.offsets, has_transforms=bool(each.transforms)
        )
        connector.transactional_id = offset_store.transactional_id
        connector.has_transforms = bool(each.transforms)
        connector.fields_masked_by_transforms = masked_input_fields(each.transforms)
        if isinstance(connector, RelaySource):
            connector.worker_group = offset_store.group, offset_store.group_offsets
        origin = settings_checksum(each.unresolved) if isinstance(each.unresolved, Source) else 0
        routing = routing_checksum((origin, each.transform_settings), [each.kind, *each.transforms])
        form = SchemaForm(client, source=connector).written if each.use_schema else None
        write_dead_letter = partial(write_dead_letter_in_transaction, each.name)
        return SourceTask(
            connector,
            offset_store,
            write_dead_letter,
            transform,
            form=form,
            progress=progress,
            origin_settings=origin,
            routing=routing,
        )
    assert isinstance(connector, Sink)
    connector.connector_name = each.name
    selection = TopicSelection(each.name, each.topics, each.topics_regex, internal)
    copies_empty_tables = connector.copies_empty_tables() and not each.transforms
    subscription = SinkSubscription(client, each.name, selection, copies_empty_tables=copies_empty_tables)
    join = partial(
        group_inputs,
        client,
        each.name,
        subscription,
        offsets=offset_store.group_offsets,
        progress=progress,
        transforms=each.transform_settings or len(each.transforms),
    )
    return SinkTask(connector, join, partial(write_dead_letters, client, each.name), transform, progress)
