"""Random programs equal their definitions, and the comparison notices the faults that it is meant for."""

import importlib

import msgspec
import pytest

from ottla.streams.rows import InputBatch
from ottla.streams.runtime.input_merge import LAST, InputMerger
from ottla.streams.runtime.watermarks import NEVER, PartitionWatermark
from ottla.streams.state.codecs import ExactCodec
from ottla.streams.state.store import Store
from ottla.streams.steps.source import SourceStep
from ottla.streams.steps.step import TaskContext

from .runs import difference

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(12))
def test_a_random_program_equals_its_definition_however_its_input_arrives(seed: int) -> None:
    assert difference(seed) is None


@pytest.mark.parametrize("number", [722, 893, 1814, 361])
def test_a_program_that_has_shown_a_fault(number: int) -> None:
    """A rounding error of virtual time; a window's result that overtook a timer; a flat_map before a diamond;
    commits within one millisecond.
    """
    assert difference(number) is None


def history_follows_the_clock(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PartitionWatermark, "_idle_time_ms", lambda self, now_ms: now_ms - 10_000)


def state_is_plain_json(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ExactCodec, "encode", lambda self, value: msgspec.json.encode(value))


def arguments_are_shared(patch: pytest.MonkeyPatch) -> None:
    for name in ("state.steps", "windows.step"):
        module = importlib.import_module(f"ottla.streams.{name}")
        for function in {"copied", "copied_all"}.intersection(vars(module)):
            patch.setattr(module, function, lambda given: given)


def time_advances_after_a_batch(patch: pytest.MonkeyPatch) -> None:
    def pass_on(self, rows, batch):
        self.pass_on(rows._replace(batch=InputBatch._make(batch)))
        self.advance(self, batch.watermarks[-1])

    patch.setattr(SourceStep, "_pass_on_timed", pass_on)
    patch.setattr(TaskContext, "own_watermarks", lambda self, rows: [NEVER] * len(rows.values))


def failed_records_keep_their_changes(patch: pytest.MonkeyPatch) -> None:
    settle = Store._write_back
    patch.setattr(Store, "_restore", lambda *_: None)
    patch.setattr(Store, "_write_back", lambda self, has_succeeded: settle(self, True))


def no_task_waits_for_another(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(InputMerger, "_limit", lambda self, heads: (LAST, ""))


BUGS = {
    history_follows_the_clock: 1,
    state_is_plain_json: 0,
    arguments_are_shared: 87,
    time_advances_after_a_batch: 2,
    failed_records_keep_their_changes: 50,
    no_task_waits_for_another: 0,
}
"""Each planted bug, with the first seed that shows it."""


@pytest.mark.parametrize("plant", BUGS, ids=lambda plant: plant.__name__)
def test_a_planted_bug_gives_a_wrong_result(plant, monkeypatch: pytest.MonkeyPatch) -> None:
    assert difference(BUGS[plant]) is None
    plant(monkeypatch)
    assert difference(BUGS[plant]) is not None
