"""Every test runs in some command, and ``make test`` has an end-to-end case of each package."""

import ast
import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.compatibility.__main__ import CASES

TESTS = Path(__file__).parents[1]
END_TO_END = {
    "log raft broker wire protocol common": "processes/test_failover.py",
    "client": "client/test_transaction.py",
    "cli connect": "cli/connect/test_connect.py",
    "streams": "streams/runtime/test_workers.py",
    "schemas": "schemas/test_clients.py",
    "backup objects": "backup/test_restore.py",
    "mirror": "mirror/test_promotion.py",
}
"""Packages, and a file with a case that uses them in a cluster and is marked ``smoke``."""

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
def test_every_test_runs_somewhere_and_make_test_has_a_case_of_each_package(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("OTTLA_", "PYTEST_"))}
    command = [sys.executable, "-c", COLLECT, str(tmp_path / "tests.json")]
    done = subprocess.run(command, cwd=TESTS.parent, env={**environment, "TESTS_NIGHTLY": "1"}, capture_output=True)
    assert done.returncode == 0, done.stdout.decode()[-4000:]
    rows = json.loads((tmp_path / "tests.json").read_text())

    left_out = {test for test, _, selected in rows if not selected}
    assert {test for test in left_out if str(path_of(test)) not in CASES} == set(), "not in the client matrix either"
    assert [test for test, markers, _ in rows if "skip" in markers] == []

    smoke = [(path_of(test), set(markers)) for test, markers, selected in rows if selected and "smoke" in markers]
    assert [path for path, markers in smoke if markers & {"real_system", "nightly"}] == []
    assert {TESTS / file for file in END_TO_END.values()} <= {path for path, _ in smoke}
    assert set(" ".join(END_TO_END).split()) == {path.parent.name for path in TESTS.parent.glob("*/py.typed")}


def test_the_workflows_run_each_part_of_test_all_and_the_supported_python() -> None:
    def found(pattern: str, file: str) -> list[str]:
        return re.findall(pattern, (TESTS.parent / file).read_text())

    [parts], [jobs] = found(r"PARTS := (.*)", "Makefile"), found(r"target: \[(.*)]", ".github/workflows/nightly.yml")
    assert jobs.split(", ") == ["soak", *parts.split()]
    [supported] = found(r"Python :: (3\.\d+)", "setup.cfg")
    for file in ("workflows/test.yml", "workflows/wheels.yml", "actions/toolchains/action.yml"):
        assert set(found(r'python-version: "(.*)"', f".github/{file}")) == {supported}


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
