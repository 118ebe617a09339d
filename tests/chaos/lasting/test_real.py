"""Lasting faults with real processes and real TCP. bench_lasting_faults measures the times."""

import pytest

from tests.chaos.proc import machines, sandbox

pytestmark = [pytest.mark.real_system, pytest.mark.processes]


@pytest.mark.parametrize(
    ("fault", "role"),
    [
        ("hung-syncs", "controller"),
        ("cut-link", "leader"),
        *(
            pytest.param(each, "leader", marks=pytest.mark.nightly)
            for each in ("closed-port", "small-mtu", "hung-reads")
        ),
    ],
)
def test_writes_and_transactions_continue_without_the_faulty_node(fault, role, tmp_path):
    if reason := machines.why_not():
        pytest.skip(reason)
    arguments, output = [fault, role, str(tmp_path.resolve())], tmp_path / "output"
    code = sandbox.run_inside("tests.chaos.lasting.real_case", arguments, limit_s=900, output=output)
    assert code == 0, output.read_text()
