"""Damage to the files of one node never changes what consumers read. The matrix is in the package ``damage``."""

import pytest

from .damage.bugs import PLANTED
from .damage.cells import Run, all_runs, run_cells
from .damage.files import GROUPS, KINDS, unknown_kinds
from .damage.scene import STOPS, scene_of

pytestmark = pytest.mark.slow

QUICK = (
    Run("clean", "raft/wal/N.wal last", "flip"),
    Run("clean", "logs/P/N.log middle", "flip"),
    Run("clean", "logs/P/N.txnindex middle", "delete"),
    Run("clean", "logs/P/partition.metadata", "flip"),
    Run("clean", "identity.json", "flip"),
    Run("killed", "logs/log-start-offset-checkpoint", "delete"),
    Run("last", "logs/P/N.log first", "delete"),
    Run("last", "raft/wal/N.wal last", "delete"),
)


def marks_of(run: Run) -> list[pytest.MarkDecorator]:
    return [] if run in QUICK else [pytest.mark.nightly]


@pytest.mark.parametrize("run", [pytest.param(run, id=str(run), marks=marks_of(run)) for run in all_runs()])
def test_consumers_read_the_same_and_the_replicas_end_equal(run: Run) -> None:
    if not run.changes():  # for example, an empty file cannot be cut
        assert run not in QUICK
        return
    outcome = run_cells(run)
    again = f"python -m tests.simulation.damage --only '{run}' --trace FILE"
    assert outcome.error is None, f"{outcome.error!r}\nagain: {again}\n{outcome.loop.trace.tail()}"
    assert not outcome.result or run.kind == "identity.json" or "meta.properties flip" in str(run), (
        "the node has refused to start"
    )


def test_the_matrix_has_every_kind_of_file() -> None:
    assert not unknown_kinds(scene_of("clean").versions), "add these to KINDS"
    assert set(QUICK) <= set(all_runs())


@pytest.mark.nightly
def test_every_kind_of_file_has_cells() -> None:
    assert not unknown_kinds(name for stop in STOPS for name in scene_of(stop).versions), "add these to KINDS"
    assert {run.kind for run in all_runs() if run.changes()} == {*KINDS, *GROUPS}


@pytest.mark.quick_cases(bug=2)
@pytest.mark.parametrize("bug", PLANTED)
def test_a_planted_bug_is_caught(bug: str) -> None:
    plant, run = PLANTED[bug]
    assert run.changes()  # this also builds the scene without the bug
    with plant():
        assert run_cells(run).error is not None
