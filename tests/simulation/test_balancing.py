"""A cluster repairs and balances itself (balancing.py). The directed tests catch the bugs in planted/balancing.py."""

from collections import Counter

import pytest

from .balancing import run_seed

pytestmark = pytest.mark.slow


def run(seed: int, *scenes: str) -> Counter[str]:
    """Return the moves of a run by reason. An error that is no broken promise is raised as it is."""
    outcome = run_seed(seed, scenes)
    if outcome.error is not None and not isinstance(outcome.error, AssertionError):
        raise outcome.error
    only = f" --only {','.join(scenes)}" if scenes else ""
    again = f"python -m tests.simulation.balancing --seeds {seed}{only} --trace FILE"
    assert outcome.error is None, f"{outcome.error!r}\nagain: {again}\n{outcome.loop.trace.tail(60)}"
    return outcome.result


@pytest.mark.parametrize("seed", range(2))
def test_moves_keep_the_rules_and_end_with_all_replicas_in_sync(seed: int) -> None:
    assert run(seed)["acknowledged"]


def test_an_empty_node_takes_over() -> None:
    assert run(0, "lost")["replace"]


def test_a_new_controller_waits_before_it_repairs() -> None:
    assert run(0, "lost_at_election")["replace"]


def test_the_replicas_of_a_node_that_is_gone_are_rebuilt_except_pinned_ones() -> None:
    assert run(0, "gone")["repair"]


def test_a_returning_node_cancels_repairs() -> None:
    assert run(0, "returning")["cancelled"]


def test_nothing_is_repaired_while_many_nodes_are_away() -> None:
    assert not run(0, "many_away")["repair"]


def test_nothing_is_repaired_during_an_upgrade() -> None:
    assert not run(0, "upgrade")["repair"]


def test_a_drained_node_keeps_its_replicas() -> None:
    assert not run(0, "drained")["repair"]
