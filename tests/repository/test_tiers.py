"""Every test runs in some command, and ``make test`` is fast and has tests of every area."""

import ast
import json
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests import durations
from tests.compatibility.__main__ import CASES
from tests.helpers.tiers import BUDGET_S, REAL_SYSTEM_DIRECTORIES, SMOKE_TESTS, TESTS, TIERS, area_of, is_too_slow

COLLECT = """
import json, sys, pytest

class Listing:
    collected = []

    def pytest_itemcollected(self, item):
        self.collected.append(item)

    def pytest_collection_finish(self, session):
        selected = set(session.items)
        rows = [(item.nodeid, [m.name for m in item.iter_markers()], item in selected) for item in self.collected]
        with open(sys.argv[1], "w") as file:
            json.dump(rows, file)

sys.exit(pytest.main(["--collect-only", "-qq", "-p", "no:cacheprovider"], plugins=[Listing()]))
"""


def path_of(test: str) -> Path:
    return TESTS.parent / test.partition("::")[0]


@pytest.mark.slow
def test_every_test_is_in_one_tier_and_every_area_is_in_make_test(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "PYTEST_"))}
    command = [sys.executable, "-c", COLLECT, str(tmp_path / "tests.json")]
    done = subprocess.run(command, cwd=TESTS.parent, env={**environment, "TESTS_NIGHTLY": "1"}, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()[-4000:]
    rows = json.loads((tmp_path / "tests.json").read_text())

    tiers = {test: set(markers) & set(TIERS) for test, markers, selected in rows if selected}
    assert {test: found for test, found in tiers.items() if len(found) != 1} == {}
    assert set().union(*tiers.values()) == set(TIERS)
    left_out = {test for test, _, selected in rows if not selected}
    assert {test for test in left_out if str(path_of(test)) not in CASES} == set(), "not in the client matrix either"
    assert [test for test, markers, _ in rows if "skip" in markers] == []

    areas = {area_of(path_of(test)) for test in tiers}
    sampled = {area_of(path_of(test)) for test, found in tiers.items() if found <= {"unit", "integration"}}
    compare_both_forms = {"fuzz", "test_both_forms.py"}  # make test does not wait for the compiler
    assert areas - sampled - compare_both_forms <= {directory.name for directory in REAL_SYSTEM_DIRECTORIES}
    assert {promise: tiers.get(test) for promise, test in SMOKE_TESTS.items()} == {
        promise: {"integration"} for promise in SMOKE_TESTS
    }
    recorded = durations.read()
    quick = {test for test, found in tiers.items() if found <= {"unit", "integration"}}
    assert {test for test in quick if is_too_slow(recorded.get(durations.function_of(test)))} <= {*SMOKE_TESTS.values()}


def test_the_recorded_durations_fit_into_make_test() -> None:
    recorded = durations.read()
    smoke = [recorded[durations.function_of(test)] for test in SMOKE_TESTS.values()]
    quick_s = sum(duration.seconds for duration in recorded.values() if not is_too_slow(duration))
    assert quick_s + sum(seconds / cases for seconds, cases in smoke) <= BUDGET_S, (
        "lower the limits in tests/helpers/tiers.py"
    )


@pytest.mark.parametrize(
    ("seconds", "cases", "expected"), [(0.05, 1, False), (0.9, 1, True), (0.9, 20, False), (9, 900, True)]
)
def test_a_slow_case_or_many_cases_are_too_slow(seconds: float, cases: int, expected: bool) -> None:
    assert is_too_slow(durations.Duration(seconds, cases)) == expected


def report(name: str, seconds: float, when: str = "call", outcome: str = "passed", tier: str = "unit"):
    location = ("tests/test_a.py", 1, name)
    return pytest.TestReport(f"{location[0]}::{name}", location, {tier: 1}, outcome, None, when, duration=seconds)


@pytest.mark.parametrize(("replace", "old"), [(False, (7, 1)), (True, (2, 1))])
def test_durations_are_recorded_for_functions_that_pass_and_exist(tmp_path: Path, replace: bool, old) -> None:
    file = tmp_path / "tests" / "durations.txt"
    file.parent.mkdir()
    file.with_name("test_a.py").write_text("test_old, test_new, test_skipped, test_long, test_leaks, TestMachine")
    file.write_text("7 1 tests/test_a.py::test_old\n1 1 tests/test_a.py::test_deleted\n1 1 tests/test_b.py::test_old\n")
    recorder, lines = durations.Recorder(replace=replace, file=file), []
    with file.open("a") as entries:
        entries.write("3 1 tests/test_a.py::TestMachine::runTest\n")
    for each in (
        report("test_old", 4, "setup"),
        report("test_old", 1),
        report("test_new[a::b]", 2),
        report("test_new[c]@group", 3),
        report("test_skipped", 0, outcome="skipped"),
        report("test_long", 50, tier="long"),
        report("test_leaks", 1),
        report("test_leaks", 0, "teardown", "failed"),
    ):
        recorder.pytest_runtest_logreport(each)
    recorder.pytest_terminal_summary(SimpleNamespace(line=lambda text, bold: lines.append(text)))
    assert durations.read(file) == {
        "tests/test_a.py::test_old": old,
        "tests/test_a.py::test_new": (7, 2),
        "tests/test_a.py::TestMachine::runTest": (3, 1),
    }
    assert f"Commit {file}" in lines[0]


def test_this_test_has_a_timeout(request: pytest.FixtureRequest) -> None:
    assert request.node.get_closest_marker("timeout") or request.config.getoption("timeout") is not None


HANGS = """
import asyncio, signal, threading
from tests.conftest import pytest_runtest_makereport

async def waits_in_a_task():
    asyncio.get_running_loop().call_soon(signal.setitimer, signal.ITIMER_REAL, 0.2)  # lets the timeout expire
    await asyncio.Event().wait()

async def test_hangs():
    threading.Thread(target=threading.Event().wait, name="waits-in-a-thread", daemon=True).start()
    await waits_in_a_task()
"""


@pytest.mark.slow
def test_a_test_that_hangs_fails_with_the_stacks_of_threads_and_tasks(tmp_path: Path) -> None:
    (tmp_path / "test_hangs.py").write_text(HANGS)
    options = "--timeout=600", "--asyncio-mode=auto", "-p", "test_hangs"
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(tmp_path), str(TESTS.parent)])}
    command = [sys.executable, "-m", "pytest", *options]
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 1, done.stdout + done.stderr
    assert "Stack of waits-in-a-thread" in done.stdout
    assert "in waits_in_a_task" in done.stdout.partition("Stacks of asyncio tasks")[2]


def test_no_test_is_in_a_file_that_pytest_ignores() -> None:
    helpers = [path for path in TESTS.rglob("*.py") if not path.name.startswith(("test_", "bench_"))]
    helpers.remove(TESTS / "client/above_bounds.py")  # test_lowered_bounds.py runs it
    assert [
        f"{path}: {node.name}"
        for path in helpers
        if "def test_" in (source := path.read_text())
        for node in ast.parse(source).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
    ] == []
