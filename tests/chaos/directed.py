"""Runs one test with a planted bug, for bugs whose faults are too rare in random runs. This is also a pytest plugin.

python -m pytest -p tests.chaos.directed --plant=renew_revives tests/broker/share
"""

import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.helpers.timeouts import is_timeout
from tests.simulation.planted import BUGS

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 300


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--plant", help="run the tests with this bug of tests/simulation/planted")


def pytest_sessionstart(session: pytest.Session) -> None:
    if name := session.config.getoption("plant"):
        planted = ExitStack()
        planted.enter_context(BUGS[name].plant())
        session.config.add_cleanup(planted.close)


def pytest_exception_interact(call: pytest.CallInfo[object]) -> None:
    """Count only a failed assertion as a catch. Another exception may mean that the plant no longer fits the code."""
    if call.excinfo is None:
        return
    if is_timeout(call.excinfo.value) or not call.excinfo.errisinstance((AssertionError, pytest.fail.Exception)):
        pytest.exit(f"not an assertion: {call.excinfo.exconly()}", pytest.ExitCode.INTERNAL_ERROR)


def mistakes_of(test: str, bug: str) -> list[str]:
    """Return a sentence for each mistake. There is none if the test fails with the bug, and passes without it."""
    wrong = []
    for options, expected, mistake in (
        ([f"--plant={bug}"], pytest.ExitCode.TESTS_FAILED, "no assertion fails with the bug"),
        ([], pytest.ExitCode.OK, "the clean build fails"),
    ):
        command = [sys.executable, "-m", "pytest", "-qx", "-n0", "-p", __name__, *options, test]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        if done.returncode != expected:
            wrong.append(f"{mistake}: {(done.stdout + done.stderr).strip()[-300:]}")
    return wrong
