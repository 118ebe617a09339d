"""Some histories of failovers.py."""

import pytest

from .failovers import run

pytestmark = pytest.mark.slow


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", [49, 52, 77])  # these have found faults in cuts
def test_a_failover_and_a_failback_lose_no_acknowledged_record(seed: int) -> None:
    assert run(seed) > 20
