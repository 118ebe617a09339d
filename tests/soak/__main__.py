"""Runs all random tests with fresh seeds until the time is over: ``python -m tests.soak --minutes 30 [PATH ...]``.

seeds.py says which tests are random, and worker.py how they share the time. This process only starts and stops the
workers, and reports. So the search ends on time even if a test hangs, and names the seed even if a worker crashes.
"""

import argparse
import asyncio
import json
import os
import re
import shlex
import signal
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryFile

from . import found_seeds
from .found_seeds import Case

RUN_TIMEOUT_S = 600
TEARDOWN_S = 15
"""For an interrupted test to stop its servers. Then its process group is killed."""


class Results:
    """Prints and stores each failure at once, because the search may be killed."""

    def __init__(self, found: Path) -> None:
        self.outcomes: dict[str, Counter[str]] = {}  # by workload
        self.failures: list[str] = []
        self._found = found

    def add(self, workload: str, case: Case, outcome: str, explanation: str) -> None:
        self.outcomes[workload][outcome] += 1
        if outcome == "skipped":
            print(f"SKIPPED {case.test}: {explanation.removeprefix('Skipped: ')}")
        elif outcome == "failed":
            found_seeds.append(case, self._found)
            self.failures.append(f"To repeat it: {shlex.join(case.command())}")
            print(f"\nFAILED {case.test}\n{explanation}\n{self.failures[-1]}\nThe seed is now in {self._found}.\n")

    def summarize(self) -> int:
        """Return the exit code. A search that has proved nothing does not succeed."""
        total = sum(self.outcomes.values(), Counter())
        for name, counts in sorted(self.outcomes.items()):
            print(f"{', '.join(f'{count} {outcome}' for outcome, count in counts.items()) or 'not run':>12}  {name}")
        judged = sum(bool(counts["passed"] or counts["failed"]) for counts in self.outcomes.values())
        runs = ", ".join(f"{total[outcome]} {outcome}" for outcome in ("passed", "failed", "inconclusive", "skipped"))
        print(*self.failures, f"{judged} of {len(self.outcomes)} workloads have a result. Runs: {runs}", sep="\n")
        return int(bool(self.failures) or not total["passed"])


async def run_worker(index: int, count: int, arguments: list[str], results: Results) -> None:
    """Collect the results of one worker until it has no workload left, or this task is cancelled."""
    reading, writing = os.pipe()
    command = [sys.executable, "-m", "pytest", "-q", "--seed=0", "--tb=short", f"--timeout={RUN_TIMEOUT_S}"]
    command += ["-p", "tests.soak.seeds", "-p", "tests.soak.worker", f"--soak-worker={index},{count},{writing}"]
    command += ["-p", "no:cacheprovider", "-o", "tmp_path_retention_policy=failed", *arguments]
    events, running = asyncio.StreamReader(limit=2**28), None
    with TemporaryFile("w+", errors="replace") as log, open(reading, "rb") as pipe:
        process = await asyncio.create_subprocess_exec(
            *command, env=found_seeds.environment(), stdout=log, stderr=log, pass_fds=[writing], start_new_session=True
        )
        os.close(writing)
        try:
            await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(events), pipe)
            async for line in events:
                match json.loads(line):
                    case {"workloads": names}:
                        results.outcomes |= {name: Counter() for name in names}
                    case {"workload": name, "test": test, "seed": seed}:
                        running, began = Case(test, seed), time.monotonic()
                    case {"outcome": outcome, "explanation": explanation}:
                        results.add(name, running, outcome, explanation)
                        running = None
            code = await process.wait()
        except asyncio.CancelledError:
            if running:
                print(f"Interrupted after {time.monotonic() - began:.0f} s: {shlex.join(running.command())}")
            raise
        finally:
            await stop(process)
        log.seek(0)
        explanation = f"A worker has exited with {code}, so its workloads have stopped:\n{log.read()[-8000:]}"
    if running:
        results.add(name, running, "failed", explanation)
    elif code:
        results.failures.append(explanation)


async def stop(process: asyncio.subprocess.Process) -> None:
    with suppress(ProcessLookupError, TimeoutError):
        process.send_signal(signal.SIGINT)
        await asyncio.wait_for(process.wait(), TEARDOWN_S)
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    await process.wait()


async def search(minutes: float, jobs: int, arguments: list[str], results: Results) -> None:
    for ending in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(ending, asyncio.current_task().cancel)
    with suppress(TimeoutError, asyncio.CancelledError):
        async with asyncio.timeout(60 * minutes), asyncio.TaskGroup() as workers:
            for index in range(jobs):
                workers.create_task(run_worker(index, jobs, arguments, results))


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
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)), help="by default one for each core")
    parser.add_argument("--found", type=Path, default=found_seeds.FILE, help="the file that gets the failing seeds")
    options = parser.parse_args()
    sys.stdout.reconfigure(line_buffering=True)
    print(f"Searching for {options.minutes:g} minutes in {options.jobs} processes. Failures are printed at once.")
    results, files = Results(options.found), [file for path in options.paths for file in candidates(path)]
    asyncio.run(search(options.minutes, options.jobs, ["-k", options.k, *files], results))
    return results.summarize()


if __name__ == "__main__":
    sys.exit(main())
