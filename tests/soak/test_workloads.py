"""The simulated workloads at their full length. ``make soak`` gives them fresh seeds, and ``make test-all`` one each.

A new workload of tests/chaos runs here by itself, with all its faults. Another setup is one line of ``SETUPS``.
"""

from random import Random

import pytest
from msgspec.structs import replace

from tests.chaos.workloads import WORKLOADS
from tests.mirror import failovers, promotions
from tests.simulation import balancing, recovery, run as cluster, schemas, story
from tests.simulation.age import AGES, DAYS, NODE_CLOCKS, aging, is_due
from tests.simulation.damage.cells import all_runs, run_cells
from tests.simulation.operator.run import Plan, run_plan
from tests.simulation.quorum import story as quorum

from .fault_tests import config, judge
from .inconclusive import require_coverage

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

ROT = "corrupt,torn,rot,kill,power,partition"
CLEANING = "corrupt,rot,kill,power,failpoint,partition,pause,comeback,rolling,slowdisk"
"""No clocks jump in these, because they measure how long a tombstone stays."""
DELETION = "kill,kill-all,comeback,rolling,power,failpoint,partition,pause,diskfull"
"""No clocks jump in these, because they decide when records expire."""


SETUPS = {
    **{name: config(name) for name in WORKLOADS},
    "compact": config("compact", CLEANING, 40),
    "compact-txn": config("compact-txn", CLEANING, 40),
    "deletion": config("deletion", DELETION, 40),
    "damaged-disks": config("queue", ROT, 40),
    "five-nodes": config("queue", seconds=60, nodes=5),
    **{f"unsynced-{name}": config(name, flush="os") for name in ("queue", "txn", "streams", "jobs", "keys")},
    **{f"tiered-{name}": config(name, remote=True) for name in ("queue", "idem", "txn", "deletion")},
}


@pytest.mark.parametrize("workload", SETUPS)
def test_faults(workload, seed):
    judge(seed, SETUPS[workload])


def age_of(workload, seed):
    """Choose an age. A plain producer stamps records by its own clock, as in Kafka, so only workers get a wrong one."""
    return Random(f"{workload} {seed}").choice(
        [*(AGES if workload in ("streams", "group", "mirror") else DAYS | NODE_CLOCKS)]
    )


@pytest.mark.parametrize("workload", SETUPS)
def test_aged_faults(workload, seed):
    setup = SETUPS[workload]
    kinds = tuple(kind for kind in setup.nemeses if kind != "clock")  # or no majority might agree, and nothing expire
    judge(seed, replace(setup, age=age_of(workload, seed), nemeses=kinds, seconds=setup.seconds * 2 / 3))


@pytest.mark.parametrize("workload", WORKLOADS)
def test_400_days_with_default_settings_lose_nothing(workload, seed):
    judge(seed, config(workload, "kill", 10, age="400d-stopped"))


SIMULATORS = {
    "cluster": lambda seed: cluster.run_seed(seed, 20),
    "schemas": schemas.run_seed,
    "recovery": recovery.run_seed,
    "balancing": balancing.run_seed,
    "operator": lambda seed: run_plan(seed, Plan.of(seed)),
}


@pytest.mark.parametrize("workload", SIMULATORS)
def test_aged_simulators(workload, seed):
    with aging(age := age_of(workload, seed)):
        outcome = SIMULATORS[workload](seed)
        require_coverage(not isinstance(outcome.error, story.InvalidRun), outcome.error)
        assert outcome.error is None, f"{age}: {outcome.error!r}\n{outcome.loop.trace.tail()}"
        assert not is_due()


def test_aged_mirror(seed):
    with aging(age_of("mirror", seed)):
        assert (failovers if seed % 2 else promotions).run(seed)


def test_cluster(seed):
    outcome = cluster.run_seed(seed, 30)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.parametrize("workload", ["fixed-voters", "changing-voters"])
def test_quorum(workload, seed):
    verdict = quorum.run_seed(seed, 30, changing=workload == "changing-voters")
    assert verdict.error is None, f"{verdict.error}\n{verdict.lines}"


def test_damaged_files(seed):
    runs = list(all_runs(seed))
    run = next(each for each in Random(seed).sample(runs, len(runs)) if each.changes())
    outcome = run_cells(run)
    assert outcome.error is None, f"{run}: {outcome.error!r}\n{outcome.loop.trace.tail()}"
