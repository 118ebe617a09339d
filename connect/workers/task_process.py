"""The worker's side of a task's process: starts, supervises and stops it, and reads its reports."""

import asyncio
import logging
import multiprocessing
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from multiprocessing.context import ForkServerProcess
from typing import NoReturn

import msgspec

from ottla.client import ConfigError
from ottla.common.sizes import bytes_of
from ottla.common.system import exit_descriptor, private_bytes

from ..model import DestinationError
from ..tasks.pauses import SavedPauses
from ..tasks.supervisor import ConnectorStatus, Supervisor, has_recovered
from .properties import MEMORY
from .task_program import STOP, Failure, Report, TaskSpec, run_task

log = logging.getLogger("ottla.connect")


# --- tasks in other Python environments, for connectors with conflicting dependencies ---------------------------------


class OtherPython:
    """Runs a task in another Python interpreter, behind a subset of the ``multiprocessing.Process`` interface."""

    def __init__(self, python: str, spec: TaskSpec, channel: socket.socket) -> None:
        self._python = python
        self._spec = spec
        self._channel = channel.fileno()
        self._process: subprocess.Popen[bytes] | None = None
        self.sentinel = -1

    def _started(self) -> "subprocess.Popen[bytes]":
        assert self._process is not None
        return self._process

    def start(self) -> None:
        """Start the process. Raises OSError."""
        command = [self._python, "-m", "ottla.connect.workers.task_program", str(self._channel)]
        command += self._spec.group_topics  # release 0.5.0 passes and expects them here
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, pass_fds=(self._channel,), start_new_session=True
        )
        self.sentinel = exit_descriptor(self._process)
        assert self._process.stdin is not None
        with self._process.stdin as stdin:
            stdin.write(msgspec.json.encode(self._spec))

    @property
    def pid(self) -> int:
        return self._started().pid

    @property
    def exitcode(self) -> int | None:
        """The exit code, None while the process runs, or the negated number of the signal that ended it."""
        return self._started().returncode

    def kill(self) -> None:
        self._started().kill()

    def join(self) -> None:
        self._started().wait()
        os.close(self.sentinel)


# --- task process -----------------------------------------------------------------------------------------------------

STOP_S = 5.0
"""A task that has not stopped after this time is killed."""
LINE_MAX = 1 << 20
TOO_LARGE = "the task's process needs more than memory.max."

PROCESSES = multiprocessing.get_context("forkserver")
PROCESSES.set_forkserver_preload(["ottla.connect.workers.task_program"])

AnyProcess = ForkServerProcess | OtherPython


class TaskFailed(Exception):
    """A task's process has exited unexpectedly, and may be restarted."""


class TaskProcess:
    """Runs a task in a process of its own, and restarts it after each failure, except one that a restart cannot fix.

    ``changed`` is called when its state changes.
    """

    def __init__(self, spec: TaskSpec, changed: Callable[[], None]) -> None:
        self.spec = spec
        self._changed = changed
        self.state = ConnectorStatus.UNASSIGNED
        self.trace: str | None = None
        self.failure: Failure | None = None  # the last one, until the task has recovered
        self.report = Report()
        self.records = self.dead_letters = self.skipped = self.unfit = 0  # of earlier processes
        self._pauses: SavedPauses = ()
        self._behind_since_s = time.monotonic()
        self._memory_max = bytes_of(MEMORY, spec.properties[MEMORY]) if MEMORY in spec.properties else 0
        self._process: AnyProcess | None = None
        self._channel: asyncio.StreamWriter | None = None
        self._supervisor = Supervisor(f"{spec.name}-{spec.number}", self._once)
        self._running = asyncio.create_task(self._run())

    @property
    def restarts(self) -> int:
        return self._supervisor.restarts

    @property
    def lag_s(self) -> float:
        """The time since the task was last caught up."""
        is_done = self.state is ConnectorStatus.RUNNING and self.report.is_idle
        return 0.0 if is_done else time.monotonic() - self._behind_since_s

    @property
    def waiting(self) -> str:
        return self.report.waiting

    def memory_bytes(self) -> int:
        pid = None if self._process is None else self._process.pid
        return 0 if pid is None else private_bytes(pid)

    def set_level(self, logger: str, level: int) -> None:
        if self._channel is not None:
            self._channel.write(f"{level} {logger}\n".encode())

    async def stop(self) -> None:
        """Stop the task gracefully, so that it commits its progress, and wait until it has ended."""
        self._running.cancel()
        await asyncio.wait([self._running])

    async def _run(self) -> None:
        try:
            await self._supervisor.run()
        except ConfigError as error:
            log.error("%s has stopped: %s", self._supervisor.name, error)

    async def _start(self) -> tuple[AnyProcess, socket.socket]:
        """Start the task's process, and return it with the worker's end of their socket pair."""
        ours, theirs = socket.socketpair()
        arguments = self.spec._replace(limits=self.report.limits, pauses=self._pauses), theirs
        python = self.spec.properties.get("python")
        process = OtherPython(python, *arguments) if python else PROCESSES.Process(target=run_task, args=arguments)
        starting = asyncio.create_task(asyncio.to_thread(process.start))
        try:
            await asyncio.shield(starting)
        except BaseException:
            await asyncio.wait([starting])
            ours.close()  # which ends the process
            raise
        finally:
            theirs.close()
        return process, ours

    async def _once(self) -> None:
        """Start the task's process, and handle its reports until it exits. Then raise the reason for the exit.

        It returns normally only if the process was started to clean up after a removed source, and has succeeded.
        """
        try:
            process, channel = await self._start()
        except OSError as error:
            message = f"the task's process cannot start: {error}"
            self._fail(Failure(message, message, is_final=False))
        reader, writer = await asyncio.open_connection(sock=channel, limit=LINE_MAX)
        self._process, self._channel = process, writer
        failure: Failure | None = None
        try:
            async for line in reader:
                report = msgspec.json.decode(line, type=Report)
                failure = report.failure
                if failure is not None:
                    self._pauses = report.pauses
                else:
                    self._handle_report(report)
                    if 0 < self._memory_max < self.memory_bytes():
                        failure = Failure(TOO_LARGE, TOO_LARGE, is_final=False)
                        break
        finally:
            self._process = self._channel = None
            code = await _end(process, writer)
        if self.spec.is_removed and failure is None and code == 0:
            self.state = ConnectorStatus.STOPPED
            self._changed()
            return
        self._fail(failure or Failure(_ending(code), _ending(code), is_final=False))

    def _handle_report(self, report: Report) -> None:
        if report.lag_s is not None:
            self._behind_since_s = time.monotonic() - report.lag_s
        has_changed = report.topics != self.report.topics or report.waiting != self.waiting
        is_new = has_changed or self.state is not ConnectorStatus.RUNNING
        if self.failure is not None and has_recovered(report.records, report.is_idle):
            self.failure, is_new = None, True
        self.report, self.state, self.trace = report, ConnectorStatus.RUNNING, None
        if is_new:
            self._changed()

    def _fail(self, failure: Failure) -> NoReturn:
        if self.report.is_idle:
            self._behind_since_s = time.monotonic()
        self.records += self.report.records
        self.dead_letters += self.report.dead_letters
        self.skipped += self.report.skipped
        self.unfit += self.report.unfit
        self.failure = failure
        cause = "the destination" if failure.is_held else "its next attempt"
        waiting = "" if failure.is_final else f"{cause}: {failure.message}"
        self.report = Report(topics=self.report.topics, limits=self.report.limits, waiting=waiting)
        self.state = ConnectorStatus.FAILED if failure.is_final else ConnectorStatus.RESTARTING
        self.trace = failure.trace
        self._changed()
        if failure.is_held:
            raise DestinationError(failure.message)
        raise ConfigError(failure.message) if failure.is_final else TaskFailed(failure.message)


def _ending(code: int | None) -> str:
    how = f"was killed by {signal.Signals(-code).name}" if code is not None and code < 0 else f"ended with code {code}"
    return f"the task's process {how}."


async def _end(process: AnyProcess, writer: asyncio.StreamWriter) -> int | None:
    """Ask a task's process to stop, kill it if it still runs after STOP_S, and return its exit code."""
    loop = asyncio.get_running_loop()
    ended = asyncio.Event()
    loop.add_reader(process.sentinel, ended.set)
    try:
        writer.write(STOP)
        try:
            async with asyncio.timeout(STOP_S):
                await ended.wait()
        except TimeoutError:
            process.kill()
            await ended.wait()
    finally:
        loop.remove_reader(process.sentinel)
        writer.close()
    process.join()
    return process.exitcode
