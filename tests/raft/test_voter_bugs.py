"""Each planted bug fails a seed, usually the recorded one, and the histories hold without bugs."""

from collections.abc import Callable

import pytest

from .kept_voters import live_through_upgrade, live_with_voter_managers
from .mixed_releases import live_beside_first_release
from .planted import BUGS
from .recovered_metadata import live_through_recovery
from .voter_bugs import QUICK_MEDIAN, SEEDS, failure_with, failure_without_bug, recorded
from .whole_nodes import live_through_restore, live_with_damage, live_with_old_generation, live_with_quorum_roles

pytestmark = pytest.mark.slow

COSTLY = [name for name, bug in BUGS.items() if bug.history is live_with_old_generation]
"""These take seconds. For each change, tests/simulation/test_recovery.py runs the same story."""


def test_all_bugs_are_caught_and_two_thirds_soon() -> None:
    caught = recorded()
    assert caught.keys() == BUGS.keys()
    assert 3 * sum(each.median <= QUICK_MEDIAN for each in caught.values()) >= 2 * len(BUGS)


@pytest.mark.quick_cases(name=20)
@pytest.mark.parametrize("name", [pytest.param(n, marks=[pytest.mark.nightly] * (n in COSTLY)) for n in BUGS])
def test_a_recorded_seed_fails_with_its_bug_and_holds_without(name: str) -> None:
    seeds = [recorded()[name].seed, *range(SEEDS)]  # a change of the product's timing may move the catch
    seed = next((seed for seed in seeds if failure_with(name, seed) is not None), None)
    assert seed is not None, f"no seed below {SEEDS} catches it any more"
    assert failure_without_bug(BUGS[name].history, seed) is None


@pytest.mark.parametrize("seed", [20])
@pytest.mark.parametrize(
    "history", [live_with_voter_managers, live_through_upgrade, live_through_recovery, live_beside_first_release]
)
def test_histories_hold(history: Callable[[int], object], seed: int) -> None:
    for each_seed in range(seed, seed + 4):
        history(each_seed)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("history", [live_through_restore, live_with_damage, live_with_quorum_roles])
def test_histories_of_whole_nodes_hold(history: Callable[[int], object], seed: int) -> None:
    history(seed)
