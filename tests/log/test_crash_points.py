"""A few hundred of the crash points. tests/log/crash_points.py runs thousands."""

import pytest

from tests.log.crash_points import CrashPoint

pytestmark = pytest.mark.slow


@pytest.mark.quick_cases(first=2)
@pytest.mark.parametrize("first", range(0, 400, 50))
def test_power_cuts_in_random_histories(first: int) -> None:
    for seed in range(first, first + 50):
        CrashPoint(seed).run()


@pytest.mark.parametrize("seed", [198, 1657, 4231, 9262, 10584])
def test_histories_that_once_failed(seed: int) -> None:
    """In some, records that had been cut off returned among later ones. In others, an unsynced index was trusted."""
    CrashPoint(seed).run()
