"""The seeds that have failed in a search pass now, or still show their known fault."""

import re
import subprocess
from contextlib import nullcontext

import pytest

from . import found_seeds
from .known_faults import expected_failure, known_fault

pytestmark = [pytest.mark.slow, pytest.mark.nightly]
KNOWN = found_seeds.known_failures()


@pytest.mark.parametrize(
    "case",
    [
        pytest.param(each, id=str(each.seed), marks=[known_fault(KNOWN[each])] if each in KNOWN else [])
        for each in found_seeds.read()
    ],
)
def test_a_seed_that_has_failed_passes(case, pytestconfig):
    command = [*case.command(), "-q", "-p", "no:cacheprovider"]
    environment = found_seeds.environment()
    done = subprocess.run(command, cwd=pytestconfig.rootpath, env=environment, capture_output=True, text=True)
    with expected_failure(KNOWN[case]) if case in KNOWN else nullcontext():
        assert done.returncode == 0, done.stdout + done.stderr
    if skipped := re.search(r"(?m)^SKIPPED .*", done.stdout):
        pytest.skip(skipped[0])
