"""One disk or all disks are full under each workload, whose progress is judged before any space is freed."""

import pytest

from tests.chaos.workloads import WORKLOADS
from tests.simulation import schemas, story

from .fault_tests import config, judge
from .inconclusive import require_coverage

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


@pytest.mark.parametrize("disks", ["full-one", "full-all"])
@pytest.mark.parametrize("workload", WORKLOADS)
def test_simulated_nodes(workload, disks, seed):
    judge(seed, config(workload, disks, 10))


@pytest.mark.parametrize("disks", ["full_one", "full_all"])
@pytest.mark.parametrize("workload", ["cluster", "schemas"])
def test_other_simulators(workload, disks, seed):
    outcome = {"cluster": story, "schemas": schemas}[workload].run_seed(seed, 10, only=(disks,))
    require_coverage(not isinstance(outcome.error, story.InvalidRun), outcome.error)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"
