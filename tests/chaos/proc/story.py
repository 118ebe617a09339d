"""One run on real processes: the same schedule, loads and checkers as a simulated one, in a room of its own."""

import shutil
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from ..checkers.verdict import RunFacts as _RunFacts, Verdict, judge, read_verdict
from ..faults.plan import Act, plan
from ..history import FAULTS_FILE, OPS_FILE, History, read_faults, read_ops
from ..story import Config, Lived
from . import sandbox
from .arena import DISK_KINDS, ProcessArena
from .disk import why_no_disks
from .live import ORDER_FILE, RESULT_FILE, RunOrder, RunResult

LIMIT_S = 180.0
"""The time beyond that of the schedule, after which everything in the room is killed."""
ACT_S_MAX = 30.0
"""The time for one act of a given schedule."""
OUTPUT_FILE = "runner.log"
NODES = "nodes"


def why_not(kinds: Iterable[str]) -> str | None:
    """Return the reason why there can be no run with these faults here, or None if there can."""
    return sandbox.why_not() or (why_no_disks() if DISK_KINDS.intersection(kinds) else None)


def run_real(seed: int, config: Config, acts: Sequence[Act] | None = None, *, directory: Path) -> Lived:
    """Run one seed on real processes, with ``acts`` in place of the seed's own schedule if they are given.

    Kinds that this backend cannot cause are left out. ``directory`` is created, and has history, verdict and the nodes'
    logs afterwards, and also their data unless the verdict is good. Raises RuntimeError if there can be no room
    (why_not).
    """
    reason = why_not(config.nemeses if acts is None else [act.kind for act in acts])
    if reason is not None:
        raise RuntimeError(reason)
    chosen = plan(seed, config.seconds, ProcessArena.able & set(config.nemeses)) if acts is None else acts
    faults_s = config.seconds if acts is None else max(config.seconds, ACT_S_MAX * len(acts))
    order = RunOrder(seed, config, [act for act in chosen if act.kind in ProcessArena.able], faults_s, acts is None)
    directory = directory.resolve()
    directory.mkdir(parents=True, exist_ok=True)
    for name in (RESULT_FILE, OPS_FILE, FAULTS_FILE, OUTPUT_FILE):
        (directory / name).unlink(missing_ok=True)
    shutil.rmtree(directory / NODES, ignore_errors=True)
    (directory / ORDER_FILE).write_bytes(msgspec.json.encode(order))
    code = sandbox.run_inside(
        "tests.chaos.proc.live",
        [str(directory)],
        limit_s=faults_s + LIMIT_S,
        output=directory / OUTPUT_FILE,
    )
    return _lived(order, directory, code)


def _lived(order: RunOrder, directory: Path, code: int) -> Lived:
    verdict = read_verdict(directory) if (directory / RESULT_FILE).exists() else None
    if verdict is None:
        words = (directory / OUTPUT_FILE).read_text(errors="replace")[-1000:]
        what = "was ended by the watchdog" if code == sandbox.EXIT_TIMED_OUT else f"ended with {code}"
        verdict = _failed(order, f"the runner {what}: {words}")
        result = RunResult([], {}, {}, [], what, order.faults_s + LIMIT_S)
    else:
        result = msgspec.json.decode((directory / RESULT_FILE).read_bytes(), type=RunResult)
    if verdict.valid is True:
        for data in (directory / NODES).glob("*/"):
            shutil.rmtree(data, ignore_errors=True)
    return Lived(
        seed=order.seed,
        config=order.config,
        acts=result.acts,
        history=_read_history(directory),
        verdict=verdict,
        effects=result.effects,
        passed={},
        died_at=result.died_at,
        digest="",
        virtual_s=result.seconds,
        steps=0,
        trace=None,
    )


def _failed(order: RunOrder, reason: str) -> Verdict:
    facts = _RunFacts(workload=order.config.workload, backend="proc", seed=order.seed)
    verdict = judge([], [], facts)
    verdict.valid, verdict.bad_error_types = False, [reason]
    return verdict


def _read_history(directory: Path) -> History:
    history = History(lambda: 0)
    if (directory / OPS_FILE).exists():
        history.ops, history.faults = read_ops(directory / OPS_FILE), read_faults(directory / FAULTS_FILE)
    return history
