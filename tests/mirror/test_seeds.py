"""Some histories of promotions.py and failovers.py."""

import pytest

from . import failovers, promotions

pytestmark = pytest.mark.slow


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", [49, 52, 77])  # these have found faults in cuts
def test_a_failover_and_a_failback_lose_no_acknowledged_record(seed: int) -> None:
    assert promotions.run(seed) > 20


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_last_primary_has_all_orders_of_the_database(seed: int) -> None:
    assert failovers.run(seed) > 20
