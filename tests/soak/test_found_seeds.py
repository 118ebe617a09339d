"""The seeds that have failed in a search pass now."""

import re
import subprocess

import pytest

from . import found_seeds

pytestmark = [pytest.mark.slow, pytest.mark.nightly]


@pytest.mark.parametrize("case", found_seeds.read(), ids=lambda case: str(case.seed))
def test_a_seed_that_has_failed_passes(case, pytestconfig):
    command = [*case.command(), "-q", "-p", "no:cacheprovider"]
    environment = found_seeds.environment()
    done = subprocess.run(command, cwd=pytestconfig.rootpath, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    if skipped := re.search(r"(?m)^SKIPPED .*", done.stdout):
        pytest.skip(skipped[0])
