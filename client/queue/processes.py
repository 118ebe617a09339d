"""Loads a job handler, and runs it in child processes, for `ottla queue work` and Django's `ottla_worker`.

Over a socket, a child gets the name of its handler, and then one job at a time. It responds to each with a failure or
None, and a value. All messages are pickled, with a length prefix.
Each child has its own session, so only its parent signals it, and a kill also reaches the child's subprocesses.
"""

import asyncio
import contextvars
import importlib
import importlib.util
import os
import pickle
import re
import signal
import socket
import struct
import sys
import traceback
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from functools import partial, reduce
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO, NamedTuple

from ottla.common.durations import Duration
from ottla.common.system import signal_at_parent_exit, watch_parent
from ottla.common.tasks import wait_at_most

from ..errors import OttlaError
from ..runtime.handlers import completed, describe, end_if_forked, needs_await, with_hook
from ..runtime.retries import Reject, Retry
from ..runtime.traces import is_configured
from .job import Job, JobFields
from .runner import NotBegun

if TYPE_CHECKING:
    from .queue import Queue

TARGET = re.compile(r"[^:\s][^:]*:[^\W\d][\w.]*")
"""``module:function`` or ``file.py:function``."""
LENGTH = struct.Struct(">Q")
LAST_READ_S = 0.2
"""How long the socket of an ended child is still read. A process that it has forked may keep the socket open."""
EXIT_S = 5.0
"""How long an idle child has for its exit handlers."""


class WorkerFailed(OttlaError):
    """A fault of the worker, and not of its job. See ``run_until_failure``."""


class NotLoaded(WorkerFailed):
    """The job handler cannot be imported or, if it is an external program, cannot be started."""

    code = "OTTLA-PROGRAM-FAILED"


class JobFailure(NamedTuple):
    """What a handler's exception means for its job. Unlike the exception, this can always be pickled."""

    reason: str
    is_rejected: bool = False
    delay_s: Duration | None = None
    counts: bool = True
    whole_key: bool = False

    @classmethod
    def of(cls, error: BaseException) -> "JobFailure":
        if isinstance(error, Retry):
            return cls(
                describe(error, named=False), delay_s=error.delay_s, counts=error.counts, whole_key=error.whole_key
            )
        return cls(describe(error, named=not isinstance(error, Reject)), isinstance(error, Reject))

    def exception(self) -> Exception:
        return (
            Reject(self.reason)
            if self.is_rejected
            else Retry(self.reason, delay_s=self.delay_s, counts=self.counts, whole_key=self.whole_key)
        )


async def run_until_failure(
    queue: "Queue[Any, Any]",
    handler: Callable[[Job[Any, Any]], Awaitable[object]],
    report: Callable[[str], object],
    **options: Any,
) -> None:
    """Run the queue. At a WorkerFailed, release that job, let the running ones end, and then raise the error."""
    failures: list[WorkerFailed] = []

    async def handle(job: Job[Any, Any]) -> None:
        try:
            await handler(job)
        except WorkerFailed as error:
            report(f"{error} The worker stops after its running jobs.")
            failures.append(error)
            queue.stop()
            raise NotBegun from error

    await queue.run(handle, **options)
    if failures:
        raise failures[0]


def die_with_parent() -> None:
    """Have Linux kill this process when its parent ends, so that its job does not run beside a redelivery."""
    signal_at_parent_exit(signal.SIGKILL)


def signal_group(process: asyncio.subprocess.Process, number: int) -> None:
    """Send a signal to a child's whole process group. The child must have been started in a new session."""
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, number)


def load_function(target: str, around: str = "") -> Callable[[Any], Any]:
    """Import a handler, and wrap it in the hook that ``around`` names, if any. Raises NotLoaded and ConfigError."""
    return with_hook(_load(target), _load(around) if around else None)


def _load(target: str) -> Callable[[Any], Any]:
    location, _, name = target.rpartition(":")
    try:
        found: Callable[[Any], Any] = reduce(getattr, name.split("."), _load_module(location))
    except (Exception, SystemExit) as error:
        frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.name == "<module>"]
        line = f" ({frames[-1].filename}:{frames[-1].lineno})" if frames else ""
        raise NotLoaded(f"{target} cannot be loaded: {describe(error)}{line}.") from error
    return found


def _load_module(location: str) -> Any:
    if not location.endswith(".py"):
        sys.path.insert(0, os.getcwd())
        return importlib.import_module(location)
    path = Path(location).resolve()
    if getattr(loaded := sys.modules.get(path.stem), "__file__", None) == str(path):
        return loaded  # the handler and its hook share the file's variables
    sys.path.insert(0, str(path.parent))
    spec = importlib.util.spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = importlib.util.module_from_spec(spec)
    sys.modules.setdefault(path.stem, module)  # json.py must not replace json
    spec.loader.exec_module(module)
    return module


def ending_of(code: int) -> str:
    """Describe a process's return code, such as "exit code 1" or "killed by SIGKILL"."""
    if code >= 0:
        return f"exit code {code}"
    with suppress(ValueError):
        return f"killed by {signal.Signals(-code).name}"
    return f"killed by signal {-code}"


# --- The parent -------------------------------------------------------------------------------------------------------


class _Child:
    """A child process that has loaded the job handler, and runs one job at a time."""

    def __init__(
        self, process: asyncio.subprocess.Process, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        self.process = process
        self._reader = reader
        self._writer = writer
        self._watching = asyncio.create_task(self._close_at_exit(), name="ottla-child")

    async def _close_at_exit(self) -> None:
        await self.process.wait()
        await asyncio.sleep(LAST_READ_S)
        self._writer.transport.abort()

    @classmethod
    async def start(cls, target: str, around: str, arguments: tuple[Any, ...] | None) -> "_Child":
        """Return a child that is ready for a job. Raises NotLoaded."""
        own, other = socket.socketpair()
        with other:
            command = sys.executable, "-P", "-c", f"from {__name__} import main; main({other.fileno()})", target
            options: dict[str, Any] = {"pass_fds": (other.fileno(),), "start_new_session": True}
            process = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.DEVNULL, **options)
        child = cls(process, *await asyncio.open_connection(sock=own))
        try:
            response = await child.ask(target, around, arguments)
            if response is None or response[0] is not None:
                raise NotLoaded(response[0].reason if response else f"{target} cannot be loaded: {await child.kill()}.")
        except BaseException:
            await child.kill()
            raise
        return child

    async def ask(self, *message: object) -> Any:
        """Send a message, and return the child's response, or None if the process ends first."""
        data = pickle.dumps(message)
        with suppress(asyncio.IncompleteReadError, ConnectionError, RuntimeError):  # the last is uvloop's
            self._writer.write(LENGTH.pack(len(data)) + data)
            [size] = LENGTH.unpack(await self._reader.readexactly(LENGTH.size))
            return pickle.loads(await self._reader.readexactly(size))
        await wait_at_most(LAST_READ_S, self.process.wait())  # for its own exit status
        return None

    async def kill(self) -> str:
        """Kill the process and its process group. Returns its exit status as text."""
        signal_group(self.process, signal.SIGKILL)
        self._watching.cancel()
        self._writer.close()
        return ending_of(await self.process.wait())

    async def close(self) -> None:
        self._writer.close()
        await wait_at_most(EXIT_S, self.process.wait())
        await self.kill()


class ProcessPool:
    """Calls a function in ``size`` processes. One that dies, or exceeds ``timeout_s``, is replaced.

    With ``arguments``, each child calls ``target`` with them to get the function, whose values ``call`` then returns.
    """

    def __init__(
        self,
        target: str,
        size: int,
        timeout_s: float | None,
        around: str = "",
        arguments: tuple[Any, ...] | None = None,
    ) -> None:
        self._start = partial(_Child.start, target, around, arguments)
        self._size = size
        self._timeout_s = timeout_s
        self._idle: list[_Child] = []

    async def __aenter__(self) -> "ProcessPool":
        """Start all processes. Raises NotLoaded."""

        async def add() -> None:
            self._idle.append(await self._start())

        try:
            errors = await asyncio.gather(*(add() for _ in range(self._size)), return_exceptions=True)
            for error in filter(None, errors):
                raise error
        except BaseException:
            await self.__aexit__()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        idle, self._idle = self._idle, []
        await asyncio.gather(*(child.close() for child in idle))

    async def call(self, job: JobFields[Any, Any]) -> Any:
        """Run a job. Raises Retry or Reject with the reason if it fails. Cancelling kills its process.

        Also raises TimeoutError, ChildProcessError if the process dies, and NotLoaded if a new one cannot start.
        """
        child, carrier = await self._free_child(), None
        if is_configured():
            from ..runtime.spans import current_carrier

            carrier = current_carrier()
        try:
            async with asyncio.timeout(self._timeout_s):
                response = await child.ask(carrier, job.record, job.locked, job.attempt, job.last_attempt)
        except TimeoutError:
            await child.kill()
            raise TimeoutError(f"the job took longer than {self._timeout_s:g} s, so its process was killed") from None
        except BaseException:
            await child.kill()
            raise
        if response is None:
            raise ChildProcessError(f"the job's process has ended: {await child.kill()}")
        self._idle.append(child)
        failure, value = response
        if failure is not None:
            raise failure.exception()
        return value

    async def _free_child(self) -> _Child:
        while self._idle:
            child = self._idle.pop()
            if child.process.returncode is None:
                return child
            await child.kill()
        return await self._start()


# --- The child --------------------------------------------------------------------------------------------------------


def _serve(stream: BinaryIO) -> None:
    def respond(*message: object) -> None:
        for output in (sys.stdout, sys.stderr):
            with suppress(OSError, ValueError):
                output.flush()
        data = pickle.dumps(message)
        stream.write(LENGTH.pack(len(data)) + data)
        stream.flush()

    def receive() -> Any:
        head = stream.read(LENGTH.size)
        return head and pickle.loads(stream.read(*LENGTH.unpack(head)))

    target, around, arguments = receive()
    try:
        function: Callable[..., Any] = load_function(target, around)
        caller = _Caller(function if arguments is None else function(*arguments), has_values=arguments is not None)
    except Exception as error:
        reason = str(error) if isinstance(error, OttlaError) else f"a child process cannot start: {describe(error)}."
        respond(JobFailure(reason), None)
        return
    respond(None, None)
    while message := receive():
        respond(*caller.outcome(JobFields(*message[1:]), message[0]))
    caller.loop.close()


class _Caller:
    """Calls the job handler in a child process. All jobs share one event loop, so they can reuse connections."""

    def __init__(self, function: Callable[[Any], Any], *, has_values: bool) -> None:
        self._function = function
        self._has_values = has_values
        self._pid = os.getpid()
        self.loop = asyncio.Runner()

    def outcome(self, job: JobFields[Any, Any], carrier: dict[str, str] | None) -> tuple[JobFailure | None, Any]:
        """Run a job, and return the response for the parent. ``carrier`` is the context of the parent's span."""
        try:
            with _traced(job, carrier):
                value = self._call(job)
        except (Reject, Retry) as error:
            return JobFailure.of(error), None
        except BaseException as error:
            print(f"{job!r} failed.", file=sys.stderr)
            traceback.print_exception(error)
            if not isinstance(error, Exception):  # SystemExit of a subtask leaves the job's own task in the loop
                with suppress(BaseException):
                    self.loop.close()
                self.loop = asyncio.Runner()
            return JobFailure.of(error), None
        return None, value if self._has_values else None

    def _call(self, job: JobFields[Any, Any]) -> Any:
        context = contextvars.copy_context()
        with self._ending_forks():
            result = context.run(self._function, job)
            return self.loop.run(self._completed(result), context=context) if needs_await(result) else result

    async def _completed(self, result: Any) -> Any:
        with self._ending_forks():  # within the task, because a forked child's event loop cannot end a task
            return await completed(result)

    @contextmanager
    def _ending_forks(self) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            end_if_forked(self._pid, error)
            raise
        end_if_forked(self._pid, None)


def _traced(job: JobFields[Any, Any], carrier: dict[str, str] | None) -> AbstractContextManager[object]:
    """Return the context of a job's span. The handler's module may configure OpenTelemetry only in this process."""
    if not is_configured():
        return nullcontext()
    from ..runtime.spans import Processing, continuing

    return Processing(job, None).block() if carrier is None else continuing(carrier)


def _default_signals() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)


def main(descriptor: int) -> None:
    """The entry point of a child process: run jobs until the parent closes the socket."""
    die_with_parent()
    watch_parent(os.getppid(), signal.SIGKILL)
    for number in (signal.SIGTERM, signal.SIGINT):  # a service manager may signal all processes; the parent decides
        signal.signal(number, lambda *_: None)
    os.register_at_fork(after_in_child=_default_signals)  # ``multiprocessing`` ends its processes with SIGTERM
    with socket.socket(fileno=descriptor) as own, own.makefile("rwb") as stream:
        own.set_inheritable(False)
        _serve(stream)  # type: ignore[arg-type]
