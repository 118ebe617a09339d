"""`ottla queue put` and `ottla queue work`: sends jobs, and runs a program for each."""

import asyncio
import os
import shutil
import time
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.protocol.jobs import DELIVER_AT

from ..output import counted, talk
from ..problems import UsageProblem
from ..sdk import with_client
from .produce import ProduceOptions, produce

if TYPE_CHECKING:
    from ottla.client.client import Client
    from ottla.client.queue.job import Job

GIVE_UP = 65
"""The exit code of a program that gives a job up (EX_DATAERR of sysexits.h)."""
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


def put(servers: str, topic: str, delay_s: float | None, separator: str | None) -> None:
    """Send each line of standard input as a job."""
    headers = () if delay_s is None else (f"{DELIVER_AT}={int((time.time() + delay_s) * 1000)}",)
    produce(servers, ProduceOptions(topic, separator, headers, None, "all", "none", False))


def work(servers: str, options: WorkOptions) -> None:
    """Run a program for each job, until Ctrl-C or the limit. Raises UsageProblem if there is no such program."""
    if shutil.which(options.program[0]) is None:
        hint = "Name a program, such as ./resize.sh, after --. It must be executable."
        raise UsageProblem(f"{options.program[0]} is no program", hint=hint)
    with_client(servers, lambda client: _Worker(options).run(client))


class _Worker:
    def __init__(self, options: WorkOptions) -> None:
        self._options = options
        self._begun = self._done = self._failed = 0
        self._over = asyncio.Event()

    async def run(self, client: "Client") -> None:
        options = self._options
        try:
            async with client.queue(options.topic, group=options.group) as queue:
                working = asyncio.ensure_future(
                    queue.run(self._handle, concurrency=options.concurrency, timeout_s=options.timeout_s)
                )
                over = asyncio.ensure_future(self._over.wait())
                try:
                    await asyncio.wait([working, over], return_when=asyncio.FIRST_COMPLETED)
                    if working.done():
                        working.result()
                finally:
                    working.cancel()
                    over.cancel()
                    await asyncio.gather(working, over, return_exceptions=True)
        finally:
            talk(f"{counted(self._done, 'job')} done, {self._failed:,} failed.")

    async def _handle(self, job: "Job[bytes, bytes]") -> None:
        from ottla.client.queue.job import Reject

        if self._options.limit is not None and self._begun >= self._options.limit:
            await asyncio.Event().wait()  # until the run is cancelled, which gives the job back
        self._begun += 1
        code, said = await self._call(job)
        if code == 0:
            self._done += 1
            await job.ack()
        else:
            self._failed += 1
        self._over_at_limit()
        if code == GIVE_UP:
            raise Reject(said or f"exit code {code}")
        if code:
            await job.retry(reason=f"exit code {code}: {said}" if said else f"exit code {code}")

    def _over_at_limit(self) -> None:
        if self._options.limit is not None and self._done + self._failed >= self._options.limit:
            asyncio.get_running_loop().call_soon(self._over.set)

    async def _call(self, job: "Job[bytes, bytes]") -> tuple[int, str]:
        """Run the program. Returns its exit code and the last line that it wrote to standard error."""
        process = await asyncio.create_subprocess_exec(
            *self._options.program,
            stdin=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={**os.environ, **_environment(job)},
        )
        assert process.stdin is not None
        assert process.stderr is not None
        try:
            _, errors = await asyncio.gather(_feed(process.stdin, job.value or b""), process.stderr.read())
            await process.wait()
        except BaseException:
            await _end(process)
            raise
        if errors:
            os.write(2, errors)
        lines = errors.decode(errors="replace").strip().splitlines()
        return process.returncode or 0, lines[-1][:REASON_MAX] if lines else ""


async def _feed(stdin: asyncio.StreamWriter, data: bytes) -> None:
    """Write a program's input. It need not read that: its exit code decides."""
    with closing(stdin), suppress(ConnectionError, RuntimeError):  # uvloop raises the latter for a closed pipe
        stdin.write(data)
        await stdin.drain()


def _environment(job: "Job[Any, Any]") -> Mapping[str, str]:
    """Return what a program can know of its job."""
    key = b"" if job.key is None else job.key
    return {
        "OTTLA_TOPIC": job.topic,
        "OTTLA_PARTITION": str(job.partition),
        "OTTLA_OFFSET": str(job.offset),
        "OTTLA_KEY": key.decode(errors="surrogateescape").replace("\0", ""),
        "OTTLA_ATTEMPT": str(job.attempt),
        "OTTLA_LAST_ATTEMPT": "1" if job.last_attempt else "",
        "OTTLA_TAKING": str(job.taking),
    }


async def _end(process: asyncio.subprocess.Process) -> None:
    """End a program whose job was taken away from it."""
    if process.returncode is None:
        process.terminate()
        try:
            async with asyncio.timeout(END_S):
                await process.wait()
        except TimeoutError:
            process.kill()
            await process.wait()
