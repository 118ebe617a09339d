"""The workloads with transactions and groups under all their faults, with clients that take the cluster as distant."""

import pytest

from ottla.client.cluster import distance
from tests.chaos import story as chaos
from tests.chaos.commands import default_kinds

from .inconclusive import require_coverage

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


@pytest.mark.parametrize("workload", ["txn", "copy", "streams", "group"])
def test_faults(workload, seed, monkeypatch):
    monkeypatch.setattr(distance, "DISTANT_S", 0.0)
    verdict = chaos.run_seed(seed, chaos.Config(workload=workload, nemeses=default_kinds(workload), seconds=20)).verdict
    assert verdict.valid is not False, f"{verdict.bad_error_types}: {str(verdict.errors)[:2000]}"
    require_coverage(verdict.valid is True, verdict.invalid_because)
