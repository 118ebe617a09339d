"""Real worker processes with all kinds of jobs, through rolling restarts and signals."""

import asyncio
import os
import random
import signal
import sys
from collections import Counter, defaultdict
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest

from tests.helpers.polling import until

from . import mixed_jobs
from .mixed_jobs import FAILING, FATAL, GOOD
from .queues import client as client, dead_letters, put, servers as servers

pytestmark = pytest.mark.slow

ATTEMPTS = 3
KINDS = ("asyncio", "blocking", "function", "processes")
FILE = mixed_jobs.__file__


class Workers:
    """Starts workers of one topic, and reads what their handlers have noted."""

    def __init__(self, servers, topic: str, directory: Path) -> None:
        self._servers, self._topic = ",".join(servers), topic
        self._log, self.errors = directory / "jobs", directory / "errors"
        self._log.touch()
        self.all: list[asyncio.subprocess.Process] = []

    async def start(self, kind: str, *options: str) -> asyncio.subprocess.Process:
        command = [FILE, kind, self._servers, self._topic]
        if kind not in ("asyncio", "blocking"):
            command = ["-m", "ottla.cli.main", "queue", "work", self._topic, "-g", self._topic]
            own = {"function": ["-c", "4", f"{FILE}:plain"], "processes": ["--processes", "2", f"{FILE}:asynchronous"]}
            command += ["--servers", self._servers, *options, *own.get(kind, ())]
        with self.errors.open("ab") as errors:
            environment = {**os.environ, "JOB_LOG": str(self._log)}
            self.all.append(
                await asyncio.create_subprocess_exec(
                    sys.executable, "-P", *command, stderr=errors, env=environment, start_new_session=True
                )
            )
        return self.all[-1]

    def noted(self, event: str) -> list[tuple[str, int, int]]:
        """Return the job, the attempt and the process of each such event."""
        lines = (line.split() for line in self._log.read_text().splitlines())
        return [(job, int(attempt), int(pid)) for found, job, attempt, pid in lines if found == event]

    async def until(self, event: str, count: int = 1) -> None:
        await until(lambda: len(self.noted(event)) >= count, interval_s=0.02)


@asynccontextmanager
async def workers_of(servers, topic, directory):
    workers = Workers(servers, topic, directory)
    try:
        yield workers
    finally:
        for process in workers.all:
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


async def left(client, topic) -> int:
    found = await client.admin.describe_queue(topic, topic)
    return found.waiting + found.held + found.delayed


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(2))
async def test_good_jobs_are_done_and_bad_ones_tried_as_often_as_allowed(client, servers, tmp_path, seed):
    """With odd seeds, one job kills the process that runs it.

    A second such job is not suspected at its first attempts, so it could kill a worker that has just got the last
    attempt of any other job.
    """
    rng, topic, has_crashes = random.Random(seed), f"rolling-{seed}", seed % 2
    good = [f"{rng.choice(GOOD)}-{number}" for number in range(40)] + ["blocking-0", "forking-0", "forking-1"]
    fatal = f"{FATAL[seed // 2 % len(FATAL)]}-0"
    bad = [f"{kind}-0" for kind in FAILING] + [fatal] * has_crashes
    jobs = rng.sample(good + bad, len(good + bad))
    configs = {"share.delivery.count.limit": ATTEMPTS, "share.record.lock.duration.ms": 1_500}
    await put(client, topic, *(job.encode() for job in jobs), **configs)
    async with workers_of(servers, topic, tmp_path) as workers:

        async def supervise(kinds):
            """Replace a worker that dies, and stop each one gracefully after a few jobs."""
            for kind in kinds:
                process = await workers.start(kind)
                progress = asyncio.create_task(workers.until("begun", len(workers.noted("begun")) + 12))
                ended = asyncio.create_task(process.wait())
                try:
                    await asyncio.wait([progress, ended], return_when=asyncio.FIRST_COMPLETED)
                    with suppress(ProcessLookupError):
                        os.killpg(process.pid, signal.SIGTERM)
                    await ended
                finally:
                    progress.cancel()

        supervisors = [asyncio.create_task(supervise(rng.sample(KINDS, 4) * 50)) for _ in range(2)]
        try:
            await workers.until("begun")
            while await left(client, topic):
                await asyncio.sleep(0.1)
        finally:
            for supervisor in supervisors:
                supervisor.cancel()
            await asyncio.wait(supervisors)
    done, tries = Counter(job for job, _, _ in workers.noted("done")), defaultdict(list)
    for job, attempt, _ in workers.noted("begun"):
        tries[job].append(attempt)
    assert set(done) == set(good), workers.errors.read_text()[-3000:]
    assert sorted(record.value.decode() for record in await dead_letters(client, topic, len(bad))) == sorted(bad)
    if has_crashes:  # a worker may die with a job that it has not begun
        assert tries[fatal] == list(range(1, ATTEMPTS + 1))
        assert all(len(tries[job]) == len(set(tries[job])) <= ATTEMPTS for job in jobs)
    else:
        assert tries == {job: [1] if job in good else list(range(1, ATTEMPTS + 1)) for job in jobs}
        assert set(done.values()) == {1}


@pytest.mark.parametrize("kind", ["blocking", "processes"])
async def test_a_second_signal_stops_at_once_and_gives_the_job_back(client, servers, tmp_path, kind):
    topic = f"signals-{kind}"
    await put(client, topic, b"endless-0")
    async with workers_of(servers, topic, tmp_path) as workers:
        process = await workers.start(kind, "--grace", "1h")
        await workers.until("begun")
        process.terminate()
        while "SIGTERM" not in workers.errors.read_text():
            await asyncio.sleep(0.02)
        process.terminate()
        assert await process.wait() == (0 if kind == "blocking" else 128 + signal.SIGTERM)
    [(_, _, pid)] = workers.noted("begun")
    assert not Path(f"/proc/{pid}").exists()
    async with client.queue(topic, group=topic) as queue:
        assert (await queue.take()).attempt == 1


@pytest.mark.parametrize("kind", KINDS)
async def test_a_child_that_a_handler_has_forked_ends_with_the_handler(client, servers, tmp_path, kind):
    await put(client, f"forks-{kind}", b"forking-0")
    async with workers_of(servers, f"forks-{kind}", tmp_path) as workers:
        await workers.start(kind)
        await workers.until("done")
    assert [attempt for _, attempt, _ in workers.noted("begun")] == [1]


async def test_a_process_is_killed_at_the_timeout_and_replaced(client, servers, tmp_path):
    await put(client, "hard", b"endless-0", b"killed-0", b"quick-0", **{"share.delivery.count.limit": 1})
    async with workers_of(servers, "hard", tmp_path) as workers:
        process = await workers.start("", "--processes", "1", "--timeout", "2", "-n", "3", f"{FILE}:plain")
        assert await process.wait() == 0
    assert [job for job, _, _ in workers.noted("done")] == ["quick-0"]
    assert "1 job done, 2 failed." in workers.errors.read_text()
    reasons = {
        record.value: dict(record.headers)["__dlq.errors.message"] for record in await dead_letters(client, "hard", 2)
    }
    assert b"took longer than 2 s" in reasons[b"endless-0"]
    assert b"killed by SIGKILL" in reasons[b"killed-0"]


async def test_a_program_ends_its_job_after_sigterm_to_the_whole_group(client, servers, tmp_path):
    await put(client, "programs", b"1", b"2")
    script = f'echo begun x 1 1 >>"$JOB_LOG"; until grep -q SIGTERM {tmp_path}/errors; do sleep 0.05; done'
    async with workers_of(servers, "programs", tmp_path) as workers:
        process = await workers.start("", "--", "sh", "-c", script)
        await workers.until("begun")
        os.killpg(process.pid, signal.SIGTERM)
        assert await process.wait() == 0
    assert "1 job done, 0 failed." in workers.errors.read_text()
    assert await left(client, "programs") == 1


@pytest.mark.parametrize("options", [(), ("--processes", "2")])
async def test_a_function_that_cannot_be_loaded_takes_no_job(servers, tmp_path, options):
    async with workers_of(servers, "unloaded", tmp_path) as workers:
        assert await (await workers.start("", *options, f"{FILE}:missing")).wait() == 1
    assert "OTTLA-PROGRAM-FAILED" in workers.errors.read_text()
    assert "Traceback" not in workers.errors.read_text()


async def test_a_program_is_done_although_its_child_runs_on(client, servers, tmp_path):
    await put(client, "background", b"1")
    script = f"(until [ -e {tmp_path}/over ]; do sleep 0.05; done) >/dev/null & echo begun >&2"
    async with workers_of(servers, "background", tmp_path) as workers:
        try:
            assert await (await workers.start("", "-n", "1", "--", "sh", "-c", script)).wait() == 0
        finally:
            (tmp_path / "over").touch()
    assert workers.errors.read_text().splitlines() == ["begun", "1 job done, 0 failed."]


async def test_a_program_that_cannot_be_started_stops_the_worker_and_costs_no_attempt(client, servers, tmp_path):
    await put(client, "unstartable", b"1", b"2", **{"share.delivery.count.limit": 1})
    script = tmp_path / "once.sh"
    script.write_text('#!/bin/sh\nchmod -x "$0"\n')
    script.chmod(0o755)
    async with workers_of(servers, "unstartable", tmp_path) as workers:
        process = await workers.start("", "-n", "2", "--", str(script))
        assert await process.wait() == 1
    assert "cannot be started" in workers.errors.read_text()
    assert await left(client, "unstartable") == 1


HOOKED = """
from contextlib import contextmanager
events = []

@contextmanager
def around(job):
    events.append("before")
    yield
    print(*events, "after", flush=True)

def handle(job):
    events.append(job.value.decode())
"""


@pytest.mark.parametrize("processes", [(), ("--processes", "1")])
async def test_the_command_runs_a_function_within_its_hook(client, servers, tmp_path, processes):
    topic = f"hooked-{len(processes)}"
    await put(client, topic, b"job")
    (tmp_path / "hooked.py").write_text(HOOKED)
    command = ["-m", "ottla.cli.main", "queue", "work", topic, "-g", topic, "--servers", ",".join(servers), "-n", "1"]
    command += [*processes, "--around", "hooked.py:around", "hooked.py:handle"]
    worker = await asyncio.create_subprocess_exec(
        sys.executable, *command, cwd=tmp_path, stdout=asyncio.subprocess.PIPE
    )
    assert ((await worker.communicate())[0], worker.returncode) == (b"before job after\n", 0)
