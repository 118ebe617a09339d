"""No single mistake erases the remote store. The directed tests catch bugs in planted/tiering.py."""

from collections.abc import Sequence

import pytest

from .store_mistakes import run_scenes, scenes_of

pytestmark = pytest.mark.slow


def play(seed: int, scenes: Sequence[str]) -> None:
    """An error that is no broken promise is raised as it is."""
    outcome = run_scenes(seed, scenes)
    if outcome.error is not None and not isinstance(outcome.error, AssertionError):
        raise outcome.error
    assert outcome.error is None, f"{scenes}: {outcome.error!r}\n{outcome.loop.trace.tail(60)}"


@pytest.mark.parametrize("seed", range(2))
def test_uploaded_records_can_be_restored_and_no_garbage_stays(seed: int) -> None:
    play(seed, scenes_of(seed))


def test_a_deleted_topic_is_brought_back() -> None:
    play(0, ["delete_topic"])


def test_records_are_brought_back_after_tiering_was_turned_off() -> None:
    play(0, ["turn_off"])


def test_a_cluster_that_was_rolled_back_keeps_the_later_parts() -> None:
    play(0, ["roll_back_cluster"])
