"""Runs many seeds, records them, and counts the results."""

import time
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import as_completed
from pathlib import Path
from typing import Any

import msgspec

from tests.simulation.processes import process_pool
from tests.simulation.world import ignore_logs

from .checkers.verdict import write_verdict
from .faults.plan import Act
from .report import write_report
from .story import Config, Lived, run_seed

ACTS_FILE = "acts.json"
CONFIG_FILE = "config.json"
TRACE_FILE = "trace.txt"
SEEDS_FOR_EACH_KIND = 40
CALM = ()
"""The schedule of the run without faults, with which every seed search begins."""


class SeedReport(msgspec.Struct):
    """A worker's report of a seed."""

    seed: int
    calm: bool
    valid: bool | str
    because: list[str]
    acked: int
    ops: int
    effects: dict[str, int]
    kinds: dict[str, int]  # acts that changed something
    passed: dict[str, int]
    died_at: dict[str, int]
    digest: str
    virtual_s: float
    cpu_s: float
    recovery_ms: float | None
    acts: int
    remote_reads: int = 0


def directory_of(out: Path, config: Config, seed: int, *, calm: bool) -> Path:
    """Return the directory for the record of a run."""
    return out / config.workload / (f"{seed}-calm" if calm else str(seed))


def write_run(directory: Path, lived: Lived, *, report: bool) -> None:
    """Write history, faults, verdict and schedule; with ``report`` also the nodes' logs, and pages with figures."""
    lived.history.write(directory)
    write_verdict(directory, lived.verdict)
    (directory / ACTS_FILE).write_bytes(msgspec.json.encode(lived.acts))
    (directory / CONFIG_FILE).write_bytes(msgspec.json.encode(lived.config))
    if report:
        lived.trace.write(directory / TRACE_FILE)
        write_report(directory)


def read_acts(directory: Path) -> list[Act]:
    """Read the schedule of a recorded run."""
    return msgspec.json.decode((directory / ACTS_FILE).read_bytes(), type=list[Act])


def read_config(directory: Path) -> Config:
    """Read the configuration of a recorded run."""
    return msgspec.json.decode((directory / CONFIG_FILE).read_bytes(), type=Config)


def run_one(seed: int, config: Config, out: Path, *, calm: bool, keep: bool) -> SeedReport:
    """Run one seed, and record it."""
    began = time.process_time()
    lived = run_seed(seed, config, CALM if calm else None)
    verdict = lived.verdict
    if keep or verdict.valid is not True:
        write_run(directory_of(out, config, seed, calm=calm), lived, report=verdict.valid is False)
    return SeedReport(
        seed=seed,
        calm=calm,
        valid=verdict.valid,
        because=verdict.bad_error_types if verdict.valid is False else verdict.invalid_because,
        acked=verdict.acked,
        ops=verdict.ops,
        effects=lived.effects,
        kinds=verdict.faults,
        passed=lived.passed,
        died_at=lived.died_at,
        digest=lived.digest,
        virtual_s=lived.virtual_s,
        cpu_s=time.process_time() - began,
        recovery_ms=verdict.recovery.first_ack_ms,
        acts=len(lived.acts),
        remote_reads=lived.remote_reads,
    )


def run_many(seeds: Iterable[int], config: Config, out: Path, *, jobs: int, keep: bool) -> Iterator[SeedReport]:
    """Run the first seed without faults, and then every seed, in order if there is one job."""
    seeds = list(seeds)
    work = [(seeds[0], config, out, True, keep), *((seed, config, out, False, keep) for seed in seeds)]
    if jobs == 1:
        yield from map(_run, work)
        return
    with process_pool(jobs, ignore_logs, tasks_each=1) as pool:
        yield from (done.result() for done in as_completed([pool.submit(_run, each) for each in work]))


def _run(work: tuple[int, Config, Path, bool, bool]) -> SeedReport:
    seed, config, out, calm, keep = work
    return run_one(seed, config, out, calm=calm, keep=keep)


class Tally:
    """Adds up the reports of the seeds."""

    def __init__(self) -> None:
        self.reported: list[SeedReport] = []
        self.effects: Counter[str] = Counter()
        self.kinds: Counter[str] = Counter()
        self.passed: Counter[str] = Counter()
        self.died_at: Counter[str] = Counter()

    def add(self, reported: SeedReport) -> None:
        self.reported.append(reported)
        self.effects.update(reported.effects)
        self.kinds.update(reported.kinds)
        self.passed.update(reported.passed)
        self.died_at.update(reported.died_at)

    def count(self, valid: bool | str) -> int:
        return sum(reported.valid == valid for reported in self.reported)

    def unmet(self, kinds: Iterable[str]) -> list[str]:
        """Return the kinds of fault that never changed anything, if the seed search was long enough for this."""
        if len(self.reported) <= SEEDS_FOR_EACH_KIND:
            return []
        return sorted(kind for kind in kinds if not self.kinds[kind])

    def summary(self, fault_s: float) -> dict[str, Any]:
        """Return the sums. ``fault_s`` is the virtual time with faults in each run, in seconds."""
        hours = fault_s * sum(not reported.calm for reported in self.reported) / 3600
        cpu_s, virtual_s = sum(t.cpu_s for t in self.reported), sum(t.virtual_s for t in self.reported)
        return {
            "passed": self.count(True),
            "failed": self.count(False),
            "invalid": self.count("INVALID"),
            "acknowledged": sum(reported.acked for reported in self.reported),
            "operations": sum(reported.ops for reported in self.reported),
            "remote_reads": sum(reported.remote_reads for reported in self.reported),
            "virtual_s": round(virtual_s),
            "cpu_s": round(cpu_s),
            "virtual_s_per_cpu_s": round(virtual_s / max(cpu_s, 1e-9), 1),
            "effective_faults": sum(self.effects.values()),
            "effective_faults_per_hour": round(sum(self.effects.values()) / hours) if hours else 0,
            "faults": dict(sorted(self.effects.items())),
            "first_ack_ms_max": max((reported.recovery_ms or 0 for reported in self.reported), default=0),
            "acts": dict(sorted(self.kinds.items())),
            "failpoints_passed": len(self.passed),
            "killed_at_failpoints": len(+self.died_at),
        }
