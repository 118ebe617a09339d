"""The search finds what fixed seeds miss, prints a command that repeats it, and stops on time."""

import re
import subprocess
import sys

import pytest

from . import found_seeds

pytestmark = pytest.mark.slow

FAULTY = """
import pytest
from hypothesis import given, settings, strategies as st, Phase
from tests.soak.inconclusive import require_coverage

@pytest.mark.parametrize("word", ["right", "a 'wrong' one"])
@pytest.mark.parametrize("seed", range(2))
def test_parameter(seed, word):
    require_coverage(seed % 7 != 6)
    assert word == "right" or seed % 7 != 5, f"drew {seed}."

async def test_fixture(seed):
    assert seed % 7 != 5, f"drew {seed}."

@settings(phases=[Phase.generate])
@given(st.binary(min_size=16, max_size=16))
def test_property(data):
    assert len(set(data)) < 12, f"drew {data.hex()}."

def test_missing(seed):
    pytest.skip("no such server")

def test_not_random():
    assert False
"""


@pytest.fixture
def run(tmp_path, pytestconfig):
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = -p tests.soak.seeds\nasyncio_mode = auto\n")
    environment = found_seeds.environment() | {"PYTHONPATH": str(pytestconfig.rootpath)}
    return lambda line: subprocess.run(line, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True)


@pytest.fixture
def search(run, tmp_path):
    def search(source, options=""):
        (tmp_path / "test_a.py").write_text(source)
        return run(f"'{sys.executable}' -m tests.soak --minutes 10 --jobs 1 {options} --found found.txt .")

    return search


def test_each_failure_is_stored_and_its_command_repeats_it(search, run, tmp_path):
    done = search(FAULTY)
    failures = re.findall(r"(?s)\nFAILED .*?AssertionError: (drew \w+\.).*?To repeat it: ([^\n]*)", done.stdout)
    stored = found_seeds.read(tmp_path / "found.txt")
    assert (done.returncode, len(failures)) == (1, 3), done.stdout + done.stderr
    assert "SKIPPED test_a.py::test_missing: no such server" in done.stdout
    for (drawn, command), case in zip(failures, stored, strict=True):
        assert command.endswith(f"--seed={case.seed}")
        assert drawn in run(command).stdout


def test_a_crash_names_its_seed(search, tmp_path):
    done = search("import os\ndef test_crash(seed):\n    os.system(f'echo {seed} > seed')\n    os._exit(0)")
    assert done.returncode == 1
    assert found_seeds.read(tmp_path / "found.txt") == [("test_a.py::test_crash", int((tmp_path / "seed").read_text()))]


def test_a_hang_is_a_failure_and_the_search_continues(search, tmp_path):
    search("import signal\ndef test_a(seed): signal.pause()\ndef test_b(seed): signal.pause()", "--timeout 0.5")
    assert {case.test for case in found_seeds.read(tmp_path / "found.txt")} == {
        "test_a.py::test_a",
        "test_a.py::test_b",
    }


def test_a_file_that_cannot_be_collected_fails_the_search(search):
    done = search("import no_such_module\ndef test_a(seed): pass")
    assert (done.returncode, "no_such_module" in done.stdout) == (1, True)


def test_the_deadline_ends_a_test_that_hangs_and_no_result_is_no_success(search, tmp_path):
    done = search("import signal\ndef test_hang(seed): signal.pause()", "--minutes 0.1")
    assert (done.returncode, "0 passed, 0 failed" in done.stdout) == (1, True)
    assert not (tmp_path / "found.txt").exists()
