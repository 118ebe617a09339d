"""The seeds that have failed in a search pass now, except those of known faults."""

import re
import subprocess

import pytest

from . import found_seeds
from .known_faults import expected_failure, known_fault

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


@pytest.mark.parametrize("case", found_seeds.read(), ids=lambda case: str(case.seed))
def test_a_seed_that_has_failed_passes(case, pytestconfig):
    command = [*case.command(), "-q", "-p", "no:cacheprovider"]
    environment = found_seeds.environment()
    done = subprocess.run(command, cwd=pytestconfig.rootpath, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    if skipped := re.search(r"(?m)^SKIPPED .*", done.stdout):
        pytest.skip(skipped[0])


KNOWN = {
    300167929: (
        "soak/test_workloads.py::test_400_days_with_default_settings_lose_nothing[streams]",
        "not without open transactions",
    ),
}


@known_fault("the row on simulated days in not-yet.md")
@pytest.mark.parametrize("known", KNOWN)  # a search would replace a parameter named seed
def test_a_seed_of_a_known_fault_passes(known, pytestconfig):
    test, message = KNOWN[known]
    with expected_failure(message):
        test_a_seed_that_has_failed_passes(found_seeds.Case(f"tests/{test}", known), pytestconfig)
