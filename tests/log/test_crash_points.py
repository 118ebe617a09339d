"""A hundred of the crash points. tests/log/crash_points.py runs thousands."""

import pytest

from tests.log.crash_points import CrashPoint

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", [0, 50])
def test_power_cuts_in_random_histories(seed: int) -> None:
    for each_seed in range(seed, seed + 50):
        CrashPoint(each_seed).run()


@pytest.mark.parametrize("seed", [198, 1657, 4231, 9262, 10584])
def test_histories_that_once_failed(seed: int) -> None:
    """In some, records that had been cut off returned among later ones. In others, an unsynced index was trusted."""
    CrashPoint(seed).run()
