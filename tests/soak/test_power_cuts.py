"""All power is cut under each workload, with default settings, in the simulator and with real processes.

test_workloads.py has such cuts among all other faults. Here they are most of the faults.
"""

import pytest

from tests.chaos.proc.story import run_real, why_not
from tests.chaos.workloads import WORKLOADS
from tests.simulation import schemas, story

from .fault_tests import config, judge
from .inconclusive import require_coverage

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

CUTS = "power-all"
MIXED = "power-all,power,kill,kill-all,partition,failpoint"
"""A cut may then meet a replica that lags, or unsynced data that an earlier process has left."""
REAL = ("queue", "txn", "group", "copy", "streams", "connect", "mirror", "jobs", "keys", "compact")


@pytest.mark.parametrize("workload", WORKLOADS)
def test_simulated_nodes(workload, seed):
    judge(seed, config(workload, MIXED if seed % 2 else CUTS, 20))


@pytest.mark.parametrize("workload", ["cluster", "schemas"])
def test_other_simulators(workload, seed):
    outcome = {"cluster": story, "schemas": schemas}[workload].run_seed(seed, 20, only=("power_all", "power_in_write"))
    require_coverage(not isinstance(outcome.error, story.InvalidRun), outcome.error)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.real_system
@pytest.mark.processes
@pytest.mark.parametrize("workload", REAL)
def test_real_processes(workload, seed, tmp_path):
    setup = config(workload, CUTS, 20)
    if (reason := why_not(setup.nemeses)) is not None:
        pytest.skip(reason)
    verdict = run_real(seed, setup, directory=tmp_path).verdict
    assert verdict.valid is not False, f"{verdict.bad_error_types}: {str(verdict.errors)[:2000]}\nhistory: {tmp_path}"
    require_coverage(verdict.valid is True, verdict.invalid_because)
