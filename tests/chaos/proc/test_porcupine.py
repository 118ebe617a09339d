"""Porcupine, a linearizability checker that is not ours, judges reads by key and conditional appends."""

import json
import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from tests.chaos.faults.plan import Act
from tests.chaos.history import OPS_FILE, History
from tests.chaos.key_histories import LINEARIZABLE, NOT_LINEARIZABLE
from tests.chaos.story import Config

from . import sandbox
from .story import run_real

pytestmark = pytest.mark.real_system

FAULTS = (("pause", 5), ("replaced-leader", 1), ("kill", 3))


@pytest.fixture(scope="module")
def porcupine(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The program of tests/chaos/porcupine. CI builds it beforehand, because tox hides the settings of Go."""
    if built := os.environ.get("TESTS_PORCUPINE"):
        return Path(built)
    if shutil.which("go") is None or "HOME" not in os.environ:
        pytest.skip("Porcupine needs Go and HOME, or OTTLA_PORCUPINE with the program of tests/chaos/porcupine")
    program = tmp_path_factory.mktemp("porcupine") / "porcupine"
    subprocess.run(["go", "build", "-o", program, "."], cwd=Path(__file__).parents[1] / "porcupine", check=True)
    return program


def verdict_on(history: History, porcupine: Path, directory: Path) -> dict[str, Any]:
    history.write(directory)
    done = subprocess.run([porcupine, directory / OPS_FILE], capture_output=True, text=True, check=False)
    assert done.stdout, done.stderr
    verdict = json.loads(done.stdout)
    assert done.returncode == bool(verdict["rejected"])
    return verdict


@pytest.mark.parametrize("name", LINEARIZABLE | NOT_LINEARIZABLE)
def test_it_accepts_only_linearizable_histories(name: str, porcupine: Path, tmp_path: Path) -> None:
    rejected = verdict_on((LINEARIZABLE | NOT_LINEARIZABLE)[name].history, porcupine, tmp_path)["rejected"]
    assert rejected == ({} if name in LINEARIZABLE else {"registers/k": "Illegal"})


@pytest.mark.nightly
@pytest.mark.processes
def test_it_accepts_real_nodes_under_a_kill_a_pause_and_a_partition(porcupine: Path, tmp_path: Path) -> None:
    if (reason := sandbox.why_not()) is not None:
        pytest.skip(reason)
    acts = [Act(0.0, kind, seed, True) for kind, seed in FAULTS]
    lived = run_real(1, Config(workload="keys", seconds=10), acts, directory=tmp_path / "run")
    assert lived.verdict.valid is True, (lived.verdict.errors, lived.verdict.bad_error_types)
    assert all(lived.effects.get(effect) for effect in ("kill", "pause", "cut"))
    assert verdict_on(lived.history, porcupine, tmp_path)["rejected"] == {}

    of_account = (op for op in lived.history.ops if (op.value.get("topic"), op.value.get("key")) == ("ledger", "k0"))
    first, *_, last = (op for op in of_account if op.value.get("records"))
    last.value["records"] = first.value["records"][:1]  # a stale read
    assert verdict_on(lived.history, porcupine, tmp_path)["rejected"] == {"ledger/k0": "Illegal"}
