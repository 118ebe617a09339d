"""No ordinary job meets the bound of a message or page. The jobs of above_bounds.py run in a process of their own."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]


@pytest.mark.nightly
def test_ordinary_jobs_run_above_all_lowered_bounds() -> None:
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-x",
        "-p",
        "tests.helpers.lowered_bounds",
        "tests/client/above_bounds.py",
    ]
    environment = {**os.environ, "TESTS_COMPILED": "0", "PYTEST_ADDOPTS": "-p no:cacheprovider"}
    done = subprocess.run(command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-20_000:] + done.stderr[-5_000:]
