"""Every test runs in some command, and ``make test`` has tests of every area."""

import ast
import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from .compatibility.__main__ import CASES
from .tiers import REAL_SYSTEM_DIRECTORIES, TESTS, TIERS, area_of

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


@pytest.mark.long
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
    assert areas - sampled <= {directory.name for directory in REAL_SYSTEM_DIRECTORIES}


def test_no_test_is_in_a_file_that_pytest_ignores() -> None:
    helpers = [path for path in TESTS.rglob("*.py") if not path.name.startswith(("test_", "bench_"))]
    assert [
        f"{path}: {node.name}"
        for path in helpers
        if "def test_" in (source := path.read_text())
        for node in ast.parse(source).body
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_")
    ] == []
