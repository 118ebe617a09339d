"""Random histories of releases equal the model, and the model notices the faults that it is meant for."""

from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from ottla.streams.joins import steps
from ottla.streams.joins.streams import StreamJoinStep
from ottla.streams.versions import task_positions
from ottla.streams.versions.deployment import Deployment
from ottla.streams.versions.handover import Handover
from ottla.streams.versions.topic_reader import TopicReader
from ottla.streams.windows.step import WindowStep

from .histories import History, difference
from .programs import STREAMS, Pipeline, Release

pytestmark = pytest.mark.slow


@pytest.mark.quick_cases(seed=1)
@pytest.mark.parametrize("seed", range(30))
def test_results_stay_right_through_random_releases(seed: int, tmp_path: Path) -> None:
    trace = tmp_path / "trace.txt"
    assert not (found := difference(seed, trace)), f"{found}\nlogs, inputs and outputs: {trace}"


# --- planted bugs -----------------------------------------------------------------------------------------------------

LOOKUP = Pipeline("out-bills", "lookup", "bills", ("orders",), table="payments")
WINDOW = Pipeline("out-sums", "hopping", "sums", ("orders",), aggregates=("ids",), size_ms=3_000)
JOIN = Pipeline("out-paid", "outer_join", "paid", STREAMS, size_ms=6_000)
RUNNING = Pipeline("out-all", "running", "all", ("orders",), is_rekeyed=True, aggregates=("ids",))
COUNT = Pipeline("out-count", "running", "count", ("payments",))


async def new_field(history: History) -> None:
    await history.deploy(Release((LOOKUP,)))
    await history.deploy(Release((LOOKUP,), has_discount=True))


async def new_stores(history: History) -> None:
    await history.deploy(Release((COUNT,)))
    await history.deploy(Release((LOOKUP, WINDOW, JOIN)))


async def rebuilt_stores(history: History) -> None:
    await history.deploy(Release((WINDOW, RUNNING)))
    await history.deploy(
        Release((replace(WINDOW, name="w", grace_ms=4_000), replace(RUNNING, name="r"))), rebuilds=True
    )


SEEDS = {new_field: (11,), new_stores: (11,), rebuilt_stores: (7, 13, 6, 0)}
"""The timing of commits decides whether records are in flight, so a bug may need a further seed."""


def tables_encode_their_rows_again(patch: pytest.MonkeyPatch) -> None:
    right = steps.with_records
    patch.setattr(
        steps, "with_records", lambda rows: [type(it)(it.value, msgspec.json.encode(it.value)) for it in right(rows)]
    )


def tables_do_not_catch_up(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(task_positions.Version, "catches_up", lambda *_: False)


def incomplete_windows_are_emitted(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(WindowStep, "_withholds", lambda *_: False)


def missed_partners_count_as_none(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(StreamJoinStep, "_withholds", lambda *_: False)


def complete_windows_are_withheld(patch: pytest.MonkeyPatch) -> None:
    async def too_late(*arguments):
        return await right(*arguments) + 3_000

    right = TopicReader.newest_before
    patch.setattr(TopicReader, "newest_before", too_late)


def plan_names_no_missing_input(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Deployment, "missing", lambda *_: [])


def a_rebuild_ignores_the_old_watermark(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Handover, "_earlier", lambda *_: [])


def a_rebuild_ignores_records_in_flight(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Handover, "_used_topic", lambda *_: None)


BUGS = {
    tables_encode_their_rows_again: (new_field, "wrong lookup result"),
    tables_do_not_catch_up: (new_stores, "wrong lookup result"),
    incomplete_windows_are_emitted: (new_stores, "wrong final result: Output(topic='out-sums'"),
    missed_partners_count_as_none: (new_stores, "wrong final result: Output(topic='out-paid'"),
    complete_windows_are_withheld: (new_stores, "lost results"),
    plan_names_no_missing_input: (new_stores, "plan names the records []"),
    a_rebuild_ignores_the_old_watermark: (rebuilt_stores, "repeated final result"),
    a_rebuild_ignores_records_in_flight: (rebuilt_stores, "wrong running result"),
}
"""Each planted bug, with a history that shows it, and how."""


@pytest.mark.parametrize("script", SEEDS, ids=lambda script: script.__name__)
def test_the_history_of_a_planted_bug_passes_without_it(script) -> None:
    assert difference(SEEDS[script][0], script=script) is None


@pytest.mark.quick_cases(plant=2)
@pytest.mark.parametrize("plant", BUGS, ids=lambda plant: plant.__name__)
def test_a_planted_bug_is_noticed(plant, monkeypatch: pytest.MonkeyPatch) -> None:
    script, symptom = BUGS[plant]
    plant(monkeypatch)
    assert any(symptom in str(difference(each, script=script)) for each in SEEDS[script])
