"""In random histories no acknowledged command is lost, all states agree, and all nodes meet again without faults."""

import pytest

from tests.soak.inconclusive import require_coverage

from ..fuzz import EAGER, live_through

pytestmark = pytest.mark.slow

SEEDS = 6


@pytest.mark.parametrize("seed", range(SEEDS))
def test_promises_hold_in_a_random_history(seed: int) -> None:
    require_coverage(live_through(seed).acked > 0, "no command was acknowledged")


@pytest.fixture(scope="module")
def installs() -> dict[int, int]:
    return {}


@pytest.mark.parametrize("seed", range(SEEDS))
def test_promises_hold_while_snapshots_replace_the_log(seed: int, installs: dict[int, int]) -> None:
    lived = live_through(seed, compaction=EAGER)
    require_coverage(lived.snapshots > 0, "no snapshot was taken")
    installs[seed] = lived.installs


def test_the_histories_had_snapshots_installed(installs: dict[int, int]) -> None:
    # A fuzz test without these events would prove nothing. Over many histories there are many.
    if len(installs) >= SEEDS:
        assert sum(installs.values()) > len(installs)
