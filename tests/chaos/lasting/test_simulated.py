"""Lasting faults in the simulator: two cases for each change, the matrix each night, and fresh seeds in the soak."""

import pytest

from .cases import CONTROLS, FAULTS, ROLES, SECOND_FAULTS, Case
from .story import run_case

pytestmark = pytest.mark.slow


def check(seed: int, case: Case) -> None:
    findings = run_case(seed, case).findings
    assert not findings, f"{findings}\nagain: {case.command(seed)} --trace FILE"


@pytest.mark.nightly
@pytest.mark.parametrize(
    "case",
    [Case("cut-link", "coordinator", seconds=90), Case("delay", "controller", second="death", seconds=90)],
    ids=lambda case: case.fault,
)
def test_a_cluster_works_during_a_fault(case):
    check(0, case)


@pytest.mark.nightly
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("role", ROLES)
@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_in_each_role(fault, role, nodes, seed):
    check(seed, Case.of(seed, fault=fault, role=role, nodes=nodes, second="none", seconds=120))


@pytest.mark.nightly
@pytest.mark.parametrize("workload", SECOND_FAULTS)
@pytest.mark.parametrize("seed", range(2))
def test_a_second_fault(workload, seed):
    check(seed, Case.of(seed, second=workload))


@pytest.mark.nightly
@pytest.mark.parametrize("control", CONTROLS)
def test_what_is_no_fault_demotes_nobody(control, seed):
    check(seed, Case.of(seed, fault=control, second="none", seconds=90))


@pytest.mark.nightly
def test_twenty_minutes_of_overload_demote_nobody():
    check(0, Case("overload", seconds=1200))
