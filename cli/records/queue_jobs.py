"""`ottla queue put` and `ottla queue work`: sends jobs, and runs a program or a function for each."""

import asyncio
import errno
import os
import shutil
import signal
import sys
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack, closing, suppress
from functools import partial
from typing import IO, TYPE_CHECKING, Any, NamedTuple

from ottla.client.cluster.grants import to_consume
from ottla.common.command_errors import UsageProblem
from ottla.common.messages import counted, eprint
from ottla.common.tasks import wait_at_most

from ..sdk import with_client
from .produce import ProduceOptions, produce
from .record_text import refuse_word

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.queue.job import Job
    from ottla.client.queue.processes import ProcessPool

GIVE_UP = 65
"""The exit code of a program that rejects a job (EX_DATAERR of sysexits.h)."""
END_S = 5.0
"""How long a program has to end after SIGTERM."""
REASON_MAX = 500


class WorkOptions(NamedTuple):
    """The options of `ottla queue work`."""

    topic: str
    group: str
    program: Sequence[str]
    concurrency: int
    timeout_s: float | None
    limit: int | None
    processes: int | None
    rate: float | None
    grace_s: float | None
    around: str = ""


def put(servers: str, topic: str, delay_s: float | None, separator: str | None, *, raw: bool = False) -> None:
    """Send each line of standard input as a job."""
    refuse_word(separator, "To give all jobs one key, use ottla produce --key.")
    produce(servers, ProduceOptions(topic, separator, (), None, "all", "none", as_json=False, delay_s=delay_s, raw=raw))


def work(servers: str, options: WorkOptions) -> int:
    """Run a program or a Python function for each job, until a signal or the limit. Returns the exit code.

    Raises UsageProblem if there is no such program, and OTTLA-PROGRAM-FAILED if the function cannot be loaded.
    """
    from ottla.client.queue.processes import TARGET, load_function

    name, is_program = options.program[0], shutil.which(options.program[0]) is not None
    if not is_program and not (len(options.program) == 1 and TARGET.fullmatch(name)):
        hint = "Name an executable program after --, such as ./resize.sh, or a Python function as module:function."
        raise UsageProblem(f"{name} is not a program", hint=hint)
    if options.processes is not None and is_program:
        raise UsageProblem("--processes is for Python functions.", hint="Each job of a program has a process. Use -c.")
    if options.processes is not None and options.concurrency not in (1, options.processes):
        raise UsageProblem("each process runs one job at a time.", hint="Give either --processes or --concurrency.")
    if options.around and (is_program or not TARGET.fullmatch(options.around)):
        raise UsageProblem("--around is for Python functions.", hint="Name both as module:function.")
    function = None if is_program or options.processes else load_function(name, options.around)
    needs = to_consume([options.topic], options.group)
    return with_client(servers, lambda client: _Worker(options, function).run(client), needs=needs, follows=True)


class _Worker:
    """One run of `ottla queue work`. If ``function`` is None, a program or a pool's child process runs each job."""

    def __init__(self, options: WorkOptions, function: Callable[[Any], Any] | None) -> None:
        self._options = options
        self._function = function
        self._pool: ProcessPool | None = None

    async def run(self, client: "Client") -> int:
        from ottla.client.queue.processes import ProcessPool, run_until_failure
        from ottla.client.queue.queue import showing_stops
        from ottla.client.runtime.stopping import GRACE_S

        options = self._options
        async with AsyncExitStack() as opened:
            if options.processes is not None:
                pool = ProcessPool(options.program[0], options.processes, options.timeout_s, options.around)
                self._pool = await opened.enter_async_context(pool)
            queue = client.queue(options.topic, group=options.group)
            opened.callback(
                lambda: eprint(f"{counted(queue.outcomes.done, 'job')} done, {queue.outcomes.failed:,} failed.")
            )
            await opened.enter_async_context(queue)
            if threading.current_thread() is threading.main_thread():
                asyncio.get_running_loop().remove_signal_handler(signal.SIGTERM)  # which would cancel everything
                opened.enter_context(showing_stops())
            run = partial(run_until_failure, queue, self._run_job, eprint)
            if self._function is not None:
                run = partial(queue.run, self._function)
            await run(
                concurrency=options.processes or options.concurrency,
                timeout_s=None if self._pool else options.timeout_s,  # the start of a process does not count
                rate=options.rate,
                limit=options.limit,
                stop_on_sigterm=threading.current_thread() is threading.main_thread(),
                grace_s=GRACE_S if options.grace_s is None else options.grace_s,
            )
        if not queue.outcomes.interrupted:
            return 1 if queue.outcomes.unconfirmed else 0
        if self._function is not None:  # Python would wait for its threads, while another worker has the job
            sys.stdout.flush()
            os._exit(128 + signal.SIGTERM)
        return 128 + signal.SIGTERM

    async def _run_job(self, job: "Job[bytes, bytes]") -> None:
        from ottla.client import Reject, Retry
        from ottla.client.queue.processes import ending_of

        if self._pool is None:
            code, last_line = await self._call(job)
            if code == GIVE_UP:
                raise Reject(last_line or ending_of(code))
            if code:
                raise Retry(f"{ending_of(code)}: {last_line}" if last_line else ending_of(code))
            return
        try:
            await self._pool.call(job)
        except (TimeoutError, ChildProcessError) as error:
            eprint(f"{job!r} failed: {error}.")
            raise Retry(str(error)) from error

    async def _start(self, job: "Job[bytes, bytes]", stderr: IO[bytes]) -> asyncio.subprocess.Process:
        """Start the program. Raises NotLoaded if it is missing or not executable, which is no fault of the job."""
        from ottla.client.queue.processes import NotLoaded, die_with_parent

        try:
            return await asyncio.create_subprocess_exec(
                *self._options.program,
                stdin=asyncio.subprocess.PIPE,
                stderr=stderr,
                env={**os.environ, **_environment(job)},
                start_new_session=True,  # a signal for the worker's process group must not interrupt it
                preexec_fn=die_with_parent,
            )
        except OSError as error:
            if error.errno in (errno.ENOENT, errno.EACCES, errno.ENOEXEC, errno.ETXTBSY):
                raise NotLoaded(f"{self._options.program[0]} cannot be started: {error.strerror}.") from error
            raise

    async def _call(self, job: "Job[bytes, bytes]") -> tuple[int, str]:
        """Run the program. Returns its exit code and the last line that it wrote to standard error."""
        with tempfile.TemporaryFile() as stderr:  # the end of a pipe would wait for what runs on in the background
            process = await self._start(job, stderr)
            assert process.stdin is not None
            try:
                await _feed(process.stdin, job.value or b"")
                await process.wait()
            except BaseException:
                await _end(process)
                raise
            errors = os.pread(stderr.fileno(), os.fstat(stderr.fileno()).st_size, 0)
        if errors:
            os.write(2, errors)
        lines = errors.decode(errors="replace").strip().splitlines()
        return process.returncode or 0, lines[-1][:REASON_MAX] if lines else ""


async def _feed(stdin: asyncio.StreamWriter, data: bytes) -> None:
    """Write a job's value to a program's standard input. A closed pipe is no error: only the exit code counts."""
    with closing(stdin), suppress(ConnectionError, RuntimeError):  # uvloop raises the latter for a closed pipe
        stdin.write(data)
        await stdin.drain()


def _environment(job: "Job[Any, Any]") -> Mapping[str, str]:
    key = b"" if job.key is None else job.key
    return {
        "OTTLA_TOPIC": job.topic,
        "OTTLA_PARTITION": str(job.partition),
        "OTTLA_OFFSET": str(job.offset),
        "OTTLA_KEY": key.decode(errors="surrogateescape").replace("\0", ""),
        "OTTLA_ATTEMPT": str(job.attempt),
        "OTTLA_LAST_ATTEMPT": "1" if job.last_attempt else "",
        "OTTLA_ACQUISITION": str(job.acquisition),
    }


async def _end(process: asyncio.subprocess.Process) -> None:
    """End the program of a cancelled job, and its child processes: with SIGTERM, and after END_S with SIGKILL."""
    from ottla.client.queue.processes import signal_group

    signal_group(process, signal.SIGTERM)
    try:
        await wait_at_most(END_S, process.wait())
    finally:
        signal_group(process, signal.SIGKILL)
    await process.wait()
