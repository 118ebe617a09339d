"""The program of a task's process: it runs a connector once, and reports to its worker."""

import asyncio
import gc
import logging
import os
import signal
import socket
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

import msgspec

from ottla.client import Client, ConfigError, connect
from ottla.common.connect_topics import own_offsets_topic

from ..clock import cluster_time
from ..configuration import Configured
from ..connector import Source
from ..model import DestinationError
from ..needs import check_connectors
from ..run import make_task
from ..secrets import hide, log_to_stderr
from ..tasks.calls import call
from ..tasks.dead_letters import dead_letter_topic
from ..tasks.pauses import PAUSES, SavedPauses, saved_pauses
from ..tasks.sink.task import SinkTask
from ..tasks.source.leftovers import reason_to_keep, what_stays
from ..tasks.source.offset_store import ClusterOffsetStore, forget_positions, stored_positions
from ..tasks.source.task import SourceTask
from ..tasks.supervisor import code_of, is_invalid_topic, notes_of
from ..topic_selection import is_pattern
from .groups import WorkerGroup, completing_hints
from .properties import Properties, checked

log = logging.getLogger("ottla.connect")

SAMPLE_S, REPORT_S = 0.05, 1.0
TRACE_MAX = 20_000
STOP = b"stop\n"
"""The line with which a worker ends a task. Its other lines have the level and the name of a logger."""
ORPHANED = 3
"""The exit code of a process whose worker has died."""


class TaskSpec(NamedTuple):
    """Everything that a worker passes to a task's process.

    ``limits`` has the record size limit of each topic that refused a record of an earlier process of this task. With
    ``is_removed``, the process only releases the source's external resources, such as a replication slot.
    """

    name: str
    number: int
    properties: Properties
    servers: str
    group: str
    offsets: str
    limits: dict[str, int]
    is_removed: bool = False
    group_topics: tuple[str, ...] = ()
    pauses: SavedPauses = ()


class Failure(msgspec.Struct):
    """The reason why a task has ended. ``is_final`` means that a restart would not help."""

    message: str
    trace: str
    is_final: bool
    is_held: bool = False  # by a DestinationError
    code: str = ""  # of that error


class Report(msgspec.Struct):
    """A task's status report to its worker, as one line of JSON. The first report signals that the task has started."""

    records: int = 0
    dead_letters: int = 0
    is_idle: bool = False
    topics: list[str] = []
    limits: dict[str, int] = {}
    failure: Failure | None = None
    lag_s: float | None = None  # since the task had stored everything; None if this process never had
    waiting: str = ""
    skipped: int = 0
    unfit: int = 0
    held: str = ""  # see TaskProgress
    held_code: str | None = None
    pauses: SavedPauses = ()  # only with a failure


def run_task(spec: TaskSpec, channel: socket.socket) -> None:
    """Run a task until it fails, or the worker stops it. Errors are reported, not raised."""
    gc.freeze()  # the collector would write to the memory that this process shares with others
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the worker gets Ctrl-C, and stops its tasks
    log_to_stderr(f"{spec.name}-{spec.number}: ")
    try:
        import uvloop
    except ImportError:
        asyncio.run(_run(spec, channel))
    else:
        uvloop.run(_run(spec, channel))


async def _run(spec: TaskSpec, channel: socket.socket) -> None:
    loop, here = asyncio.get_running_loop(), asyncio.current_task()
    assert here is not None
    stop = partial(loop.call_soon_threadsafe, here.cancel)
    PAUSES.update(spec.pauses)
    threading.Thread(target=listen, args=(channel, stop), daemon=True).start()
    try:
        async with connect(spec.servers) as client, cluster_time(client):
            offset_store = ClusterOffsetStore(client, spec.name, spec.group, spec.offsets)
            offset_store.limits.update(spec.limits)
            connector = checked(spec.name, spec.properties)
            if spec.is_removed:
                await _remove(client, connector, spec)
                return
            await check_connectors(client, [(connector, offset_store)])
            task = make_task(client, connector, offset_store, group_topics=spec.group_topics)
            reports = _Reports(spec.name, channel, task, offset_store, connector.topics)
            reporting = asyncio.create_task(reports.run())
            try:
                with completing_hints(spec.name, _group_of(spec)):
                    await task.run()
            finally:
                reporting.cancel()
                reports.send()
    except asyncio.CancelledError:
        return
    except Exception as error:
        is_final = isinstance(error, ConfigError) or is_invalid_topic(error)
        is_held = isinstance(error, DestinationError)
        message = str(error) if is_final or is_held else f"{type(error).__name__}: {error}{notes_of(error)}"
        trace = message if is_final else "".join(traceback.format_exception(error))
        failure = Failure(hide(message), hide(trace)[-TRACE_MAX:], is_final, is_held, code_of(error))
        channel.sendall(msgspec.json.encode(Report(failure=failure, pauses=saved_pauses())) + b"\n")


def _group_of(spec: TaskSpec) -> WorkerGroup:
    name = spec.group
    return WorkerGroup(
        name, *(spec.group_topics or (f"{name}-configs", spec.offsets, f"{name}-status", f"{name}-work"))
    )


async def _remove(client: Client, connector: Configured, spec: TaskSpec) -> None:
    """Release a removed source's external resources, such as a replication slot, unless they may still be needed."""
    source = connector.make()
    if not isinstance(source, Source) or type(source).remove is Source.remove:
        return
    source.stored_positions = await stored_positions(client, spec.name, spec.offsets)
    if reason := await reason_to_keep(client, source, spec.name, spec.group, spec.offsets):
        if warning := await what_stays(source, reason):
            log.warning("%s", warning)
    elif await call(source.remove):
        await forget_positions(client, spec.name, spec.group, spec.offsets)


def listen(channel: socket.socket, stop: Callable[[], object]) -> None:
    """Apply the worker's stop and log level commands. If the worker dies, exit before the task restarts elsewhere."""
    try:
        for line in channel.makefile("rb"):
            if line != STOP:
                level, _, name = line.decode().strip().partition(" ")
                logging.getLogger(name).setLevel(int(level))
                continue
            with suppress(RuntimeError):  # the loop has ended already
                stop()
    finally:  # also after ConnectionResetError: the worker has not read everything
        os._exit(ORPHANED)


class _Reports:
    """Sends the task's metrics to the worker whenever they change."""

    def __init__(
        self,
        name: str,
        channel: socket.socket,
        task: SourceTask | SinkTask,
        offset_store: ClusterOffsetStore,
        topics: list[str],
    ) -> None:
        self._channel = channel
        self._task = task
        self._offset_store = offset_store
        self._topics = [topic for topic in topics if not is_pattern(topic)]
        self._internal = {offset_store.group_offsets, own_offsets_topic(name), dead_letter_topic(name)}
        self._sent: Report | None = None

    async def run(self) -> None:
        while True:
            self.send()
            await asyncio.sleep(SAMPLE_S if self._sent is None else REPORT_S)

    def send(self) -> None:
        """Report the task's progress to the worker, if it has changed. The report is skipped if the socket is full."""
        task, offset_store = self._task, self._offset_store
        topics = sorted({*self._topics, *task.progress.topics, *offset_store.topics} - self._internal)
        report = Report(
            task.records, task.dead_letters, task.is_idle, topics, dict(offset_store.limits), skipped=task.skipped
        )
        report.unfit, report.held, report.held_code = task.unfit, task.progress.held, task.progress.held_code
        lag_s = task.progress.lag_s(report.is_idle)
        report.lag_s, report.waiting = lag_s if task.progress.was_complete else None, hide(task.progress.waiting)
        if (task.has_begun or report.waiting) and report != self._sent:
            line = msgspec.json.encode(report) + b"\n"
            with suppress(BlockingIOError):
                count = self._channel.send(line, socket.MSG_DONTWAIT)
                if count < len(line):  # a report with thousands of topics; a partial line would damage the next one
                    self._channel.sendall(line[count:])
                self._sent = report


if __name__ == "__main__":  # started by OtherPython
    given = msgspec.json.decode(sys.stdin.buffer.read(), type=TaskSpec)
    run_task(given._replace(group_topics=tuple(sys.argv[2:])), socket.socket(fileno=int(sys.argv[1])))
