"""A majority of the voters is lost, an operator recovers the quorum, and the old nodes return (recovery.py)."""

import pytest

from tests.soak.inconclusive import require_coverage

from .planted.recovery import RECOVERY
from .recovery import run_seed
from .world import free_silently

pytestmark = pytest.mark.slow

SEEDS = (13, 10, 16, 17, 18, 24)
"""Runs in which a new quorum begins. The old nodes come back as a majority of their own, or late."""


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", SEEDS)
def test_the_recovered_quorum_keeps_what_it_has_and_old_nodes_do_no_harm(seed: int) -> None:
    outcome = run_seed(seed)
    again = f"python -m tests.simulation.recovery --seeds {seed} --trace FILE"
    assert outcome.error is None, f"{outcome.error!r}\nagain: {again}\n{outcome.loop.trace.tail(60)}"
    assert outcome.result.generation <= 1
    require_coverage(outcome.result.generation == 1 and outcome.result.acknowledged > 20, outcome.result)


@pytest.mark.quick_cases(name=1)
@pytest.mark.parametrize("name", ["indexes_reused", "leader_epochs_reused", "generation_not_checked", "old_nodes_stay"])
def test_a_planted_bug_is_found(name: str) -> None:
    with RECOVERY[name].plant():
        assert any(run_seed(seed).error is not None for seed in SEEDS)
    free_silently()  # a failed run leaves its clients open
