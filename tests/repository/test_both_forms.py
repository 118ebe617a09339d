"""The compiled data path passes the tests of the interpreted one, and takes the same steps in the simulator.

A process has one form, and that of pytest is interpreted (helpers/forms.py). So these tests start other processes.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.helpers.examples import examples
from tests.helpers.forms import VARIABLE

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("_compiled_form")]

KAFKA_TESTS = ("connection", "data_path", "fast_commit", "fetch_sessions", "frames", "permissions", "semantics")
DATA_PATH_TESTS = {
    "log": ["log/batch", "log/partition", "log/segment", "protocol", "wire"],
    "broker": ["broker/api", "broker/replication", *(f"broker/kafka/test_{name}.py" for name in KAFKA_TESTS)],
    "client": [
        *(f"client/produce/test_{name}.py" for name in ("appender", "partitioner", "send_columns", "waiters")),
        "client/produce/test_refused_records.py",
        "client/consume/test_columns.py",
    ],
}
"""The tests that CI runs in both forms. The SDK's cover its batches, and how it hashes, encodes and decodes."""
PACKAGES = ("log", "protocol", "wire", "broker")


def run_module(*arguments: str, is_compiled: bool) -> str:
    """Return the output of ``python -m``, which must succeed."""
    # Further seeds and examples, and coverage, are for the interpreted run.
    left_out = ("TESTS_NIGHTLY", "PYTEST_", "COV_CORE_")
    variables = {name: value for name, value in os.environ.items() if not name.startswith(left_out)}
    variables[VARIABLE] = str(int(is_compiled))
    command, root = [sys.executable, "-m", *arguments], Path(__file__).parents[2]
    ended = subprocess.run(command, cwd=root, env=variables, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended.stdout


@pytest.mark.parametrize(
    "paths",
    [
        *(pytest.param(paths, id=name) for name, paths in DATA_PATH_TESTS.items()),
        *(pytest.param([name], id=f"all-of-{name}", marks=pytest.mark.nightly) for name in PACKAGES),
    ],
)
def test_the_tests_pass_compiled(paths: list[str]) -> None:
    options = "-q", "--tb=short", "-p", "no:cacheprovider", "-m", "not real_system"
    run_module("pytest", *options, *(f"tests/{path}" for path in paths), is_compiled=True)


def test_both_forms_have_the_same_trace_hashes() -> None:
    seeds, time_s = examples(20, quick=2), examples(30, quick=3)
    command = "tests.simulation.run", "--hashes", f"--seeds=0:{seeds}", f"--time={time_s}"
    expected = run_module(*command, is_compiled=False)
    assert expected.count(" trace ") == seeds
    assert run_module(*command, is_compiled=True) == expected
