"""The verdict on a run, at its end or from its recorded files."""

from pathlib import Path

import msgspec

from .checkers.verdict import RunFacts, Verdict, judge, read_verdict
from .history import FAULTS_FILE, OPS_FILE, Fault, Op, read_faults, read_ops
from .workloads import WORKLOADS

HEAL = "heal"
"""The kind of the record of the last mending."""


def facts_of(faults: list[Fault], known: RunFacts) -> RunFacts:
    """Complete ``known`` with the facts about the workload and those in the faults."""
    workload = WORKLOADS[known.workload]
    healed = [fault.time_ns for fault in faults if fault.kind == HEAL]
    return msgspec.structs.replace(
        known,
        expected_f=list(workload.expected_f),
        healed_ns=healed[-1] if healed else None,
        **workload.facts,  # type: ignore[arg-type]
    )


def judge_run(ops: list[Op], faults: list[Fault], known: RunFacts) -> Verdict:
    """Return the verdict of all checkers."""
    return judge(ops, [fault for fault in faults if fault.kind != HEAL], facts_of(faults, known))


def judge_directory(directory: Path) -> Verdict:
    """Judge a recorded run with the present checkers."""
    reported = read_verdict(directory)
    known = (
        RunFacts()
        if reported is None
        else RunFacts(
            workload=reported.workload,
            backend=reported.backend,  # type: ignore[arg-type]
            seed=reported.seed,
            trace_hash=reported.trace_hash,
            config=reported.config,
        )
    )
    return judge_run(read_ops(directory / OPS_FILE), read_faults(directory / FAULTS_FILE), known)
