"""The quorum alone on virtual time: seeds keep all promises, a run is repeatable, and planted bugs are found."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from ottla.raft.membership.quorum import MetadataQuorum

from .planted import BUGS
from .run import Total
from .story import run_seed

pytestmark = pytest.mark.slow

SEEDS = (0, 1, 4, 7, 13, 26)
"""One of these finds each planted bug (planted.py) that any of the first 50 seeds finds within FAULTY_S."""
FAULTY_S = 20.0
MOVING_SEEDS, MOVING_S = (0, 10, 12), 30.0
"""In the first, a majority is lost for good. In the others, a voter starts on an old copy of its disk, and on
another disk."""


def test_what_raft_promises_holds_at_every_step() -> None:
    total = Total()
    for seed in SEEDS:
        verdict = run_seed(seed, FAULTY_S)
        again = f"python -m tests.simulation.quorum.run --seeds {seed} --time {FAULTY_S:g} --trace FILE"
        assert verdict.error is None, f"{verdict.error}\nagain: {again}\n{verdict.lines}"
        total.add(verdict)
    assert total.faults.total() > 2 * len(SEEDS)
    assert total.mechanisms["snapshot installed"] + total.mechanisms["truncated on conflict"] > 0


def test_voters_may_change_move_and_be_lost_meanwhile() -> None:
    for seed in MOVING_SEEDS:
        verdict = run_seed(seed, MOVING_S, changing=True)
        assert verdict.error is None, f"seed {seed}: {verdict.error}\n{verdict.lines}"


@pytest.mark.quick_cases(name=1)
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.changing])
def test_a_planted_bug_is_found_where_voters_change(name: str) -> None:
    seed = BUGS[name].caught_by
    assert seed is not None
    with BUGS[name].plant():
        verdict = run_seed(seed, MOVING_S, changing=True)
    assert str(verdict.error).startswith("Violation"), verdict.error


def test_one_seed_is_one_history_in_every_process_and_under_every_hash_seed() -> None:
    here = run_seed(4, 2.0)
    command = [sys.executable, "-m", "tests.simulation.quorum.run", "--seeds", "4", "--time", "2"]
    root, environment = Path(__file__).parents[3], os.environ | {"PYTHONHASHSEED": "1"}
    there = subprocess.run(command, cwd=root, env=environment, capture_output=True, text=True, check=False).stdout
    assert re.findall(r"trace ([0-9a-f]{24})", there) == [here.digest], there
    assert run_seed(3, 2.0).digest != here.digest


@pytest.mark.parametrize("name", ["truncate_matching", "answer_before_sync", "sync_skipped", "barrier_without_commit"])
def test_a_planted_bug_is_found_where_it_was_found_before(name: str) -> None:
    seed = BUGS[name].caught_by
    assert seed is not None
    with BUGS[name].plant():
        verdict = run_seed(seed)
    assert verdict.error is not None
    assert verdict.error.startswith("Violation"), verdict.error


@pytest.mark.parametrize(("seed", "changing"), [(1, False), (4, False), (0, True), (10, True)])
def test_reads_at_a_read_index_are_linearizable(seed: int, changing: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MetadataQuorum, "read_barrier", MetadataQuorum.read_index)
    verdict = run_seed(seed, MOVING_S, changing=changing)
    assert verdict.error is None, verdict.error
    assert verdict.outcomes["read behind a barrier"] > 0
