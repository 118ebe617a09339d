"""Runs all random tests with fresh seeds until the time is over: ``python -m tests.soak --minutes 30 [PATH ...]``.

seeds.py says which tests are random. A workload is such a function, or one value of its parameter ``workload``; its
other parameters take turns. This process chooses the cases, and processes of pytest (worker.py) run them. So the search
ends on time even if a test hangs, and continues after a crash.
"""

import argparse
import asyncio
import json
import os
import random
import re
import shlex
import signal
import socket
import sys
import time
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryFile

from . import found_seeds
from .found_seeds import Case

SEED_MAX = 10**9
TEARDOWN_S = 15
"""For an interrupted test to stop its servers. Then its process group is killed."""


@dataclass
class Workload:
    name: str
    tests: list[str]  # empty once it has failed, or all are skipped
    outcomes: Counter[str] = field(default_factory=Counter)
    runs: int = 0  # including those in progress
    spent_s: float = 0

    def usage(self) -> tuple[float, int]:
        """The lowest runs next. So each runs once at first, and then its time grows with the square root of its cost.

        With equal times the many small tests would displace the simulators, and with equal runs the reverse.
        """
        return self.runs * self.spent_s, self.runs


class WorkerLost(Exception):
    """The process has crashed, or was stopped because it did not respond."""


class Worker:
    """A process of pytest. It has its own process group, so that the servers of its tests end with it."""

    def __init__(self, arguments: list[str]) -> None:
        self._arguments = arguments

    async def __aenter__(self) -> "Worker":
        ours, theirs = socket.socketpair()
        command = [sys.executable, "-m", "pytest", "-q", "--seed=0", "--tb=short", "--timeout=0"]
        command += ["-p", "tests.soak.seeds", "-p", "tests.soak.worker", f"--soak-worker={theirs.fileno()}"]
        command += ["-p", "no:cacheprovider", "-o", "tmp_path_retention_policy=failed", *self._arguments]
        self._reader, self._writer = await asyncio.open_connection(sock=ours, limit=2**28)
        self._log = TemporaryFile("w+", errors="replace")  # noqa: SIM115 (__aexit__ closes it)
        with theirs:
            self._process = await asyncio.create_subprocess_exec(
                *command,
                env=found_seeds.environment(),
                stdout=self._log,
                stderr=self._log,
                pass_fds=[theirs.fileno()],
                start_new_session=True,
            )
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stop()
        self._writer.close()
        self._log.close()

    def request(self, case: Case) -> None:
        self._writer.write(json.dumps(case).encode() + b"\n")

    async def response(self, timeout_s: float | None = None):
        """pytest-timeout cannot replace this timeout: a simulated task may absorb its exception."""
        try:
            async with asyncio.timeout(timeout_s):
                if line := await self._reader.readline():
                    return json.loads(line)
                cause = f"pytest has exited with {await self._process.wait()}"
        except TimeoutError:
            cause = f"The test has not ended within {timeout_s:g} s"
        await self._stop()
        self._log.seek(0)
        raise WorkerLost(f"{cause}:\n{self._log.read()[-8000:]}")

    async def _stop(self) -> None:
        with suppress(ProcessLookupError, TimeoutError):
            self._process.send_signal(signal.SIGINT)
            await asyncio.wait_for(self._process.wait(), TEARDOWN_S)
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        await self._process.wait()


class Search:
    def __init__(self, options: argparse.Namespace) -> None:
        self._options = options
        self._workloads: list[Workload] | None = None  # until a worker has collected the tests
        self._failures: list[str] = []

    async def run(self) -> None:
        arguments = ["-k", self._options.k, *(file for path in self._options.paths for file in candidates(path))]
        for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            asyncio.get_running_loop().add_signal_handler(ending, asyncio.current_task().cancel)
        with suppress(TimeoutError, asyncio.CancelledError):
            async with asyncio.timeout(60 * self._options.minutes), asyncio.TaskGroup() as jobs:
                for _ in range(self._options.jobs):
                    jobs.create_task(self._run_job(arguments))

    async def _run_job(self, arguments: list[str]) -> None:
        while self._workloads is None or self._next():
            async with Worker(arguments) as worker:
                try:
                    listed = await worker.response()
                except WorkerLost as error:
                    self._failures.append(str(error))
                    return
                if self._workloads is None:
                    self._workloads = [Workload(name, random.sample(ids, len(ids))) for name, ids in listed.items()]
                    random.shuffle(self._workloads)
                await self._run_cases(worker)

    def _next(self) -> Workload | None:
        return min((each for each in self._workloads if each.tests), key=Workload.usage, default=None)

    async def _run_cases(self, worker: Worker) -> None:
        """Return when no workload is left, or the worker is lost."""
        while workload := self._next():
            case = Case(workload.tests[workload.runs % len(workload.tests)], random.randrange(SEED_MAX))
            workload.runs += 1
            began = time.monotonic()
            worker.request(case)
            try:
                self._record(workload, case, *await worker.response(self._options.timeout))
            except WorkerLost as error:
                self._record(workload, case, "failed", str(error))
                return
            except asyncio.CancelledError:
                print(f"Interrupted after {time.monotonic() - began:.0f} s: {shlex.join(case.command())}")
                raise
            workload.spent_s += time.monotonic() - began

    def _record(self, workload: Workload, case: Case, outcome: str, explanation: str) -> None:
        """Print and store a failure at once, because the search may be killed."""
        workload.outcomes[outcome] += 1
        if outcome == "skipped":
            workload.tests = [test for test in workload.tests if test != case.test]
            print(f"SKIPPED {case.test}: {explanation.removeprefix('Skipped: ')}")
        elif outcome == "failed":
            workload.tests = []  # further seeds would mostly show the same fault
            found_seeds.append(case, self._options.found)
            self._failures.append(repeat := f"To repeat it: {shlex.join(case.command())}")
            print(f"\nFAILED {case.test}\n{explanation}\n{repeat}\nThe seed is now in {self._options.found}.\n")

    def summarize(self) -> int:
        """Return the exit code. A search that has proved nothing does not succeed."""
        outcomes = {each.name: each.outcomes for each in self._workloads or ()}
        for name, counts in sorted(outcomes.items()):
            print(f"{', '.join(f'{count} {outcome}' for outcome, count in counts.items()) or 'not run':>12}  {name}")
        total = sum(outcomes.values(), Counter())
        judged = sum(bool(counts["passed"] or counts["failed"]) for counts in outcomes.values())
        runs = ", ".join(f"{total[outcome]} {outcome}" for outcome in ("passed", "failed", "inconclusive", "skipped"))
        print(*self._failures, f"{judged} of {len(outcomes)} workloads have a result. Runs: {runs}", sep="\n")
        return int(bool(self._failures) or not total["passed"])


def candidates(path: Path) -> list[str]:
    """Return the files that may have random tests. Collecting all others would take most of a minute."""
    if not path.is_dir():
        return [str(path)]
    files = sorted(path.rglob("test_*.py"))
    return [str(file) for file in files if re.search(r"\b(seed|hypothesis)\b", file.read_text("utf-8"))] or [str(path)]


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("paths", nargs="*", type=Path, default=[Path("tests")], help="directories, files or tests")
    parser.add_argument("-k", default="", metavar="EXPRESSION", help="select tests by name, as pytest does")
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--timeout", type=float, default=300, metavar="SECONDS", help="after which a run has failed")
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="by default one for each core")
    parser.add_argument("--found", type=Path, default=found_seeds.FILE, help="the file that gets the failing seeds")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    print(f"Searching for {options.minutes:g} minutes in {options.jobs} processes. Failures are printed at once.")
    search = Search(options)
    asyncio.run(search.run())
    return search.summarize()


if __name__ == "__main__":
    sys.exit(main())
