"""An impatient operator loses nothing. The directed tests catch the bugs in planted/operations.py."""

import pytest

from .run import Plan, run_plan

pytestmark = pytest.mark.slow


def run(seed: int, plan: Plan, again: str = "") -> None:
    """An error that is no broken promise is raised as it is."""
    outcome = run_plan(seed, plan)
    if outcome.error is not None and not isinstance(outcome.error, AssertionError):
        raise outcome.error
    assert outcome.error is None, f"{outcome.error!r}\n{again}\n{outcome.loop.trace.tail(60)}"


def play(*scenes: str, seed: int = 0, nodes: int = 3) -> None:
    run(seed, Plan(scenes, nodes, is_grown="founder_mount" in scenes, is_throttled=True, has_snapshots=False))


@pytest.mark.parametrize("seed", range(2))
def test_procedures_and_mistakes_lose_nothing(seed: int) -> None:
    run(seed, Plan.of(seed), f"again: python -m tests.simulation.operator --seeds {seed} --trace FILE")


def test_disks_are_replaced_in_turn() -> None:
    play("replace_disks")


def test_a_founder_without_its_mount_begins_no_second_cluster() -> None:
    play("founder_mount")


def test_a_grown_cluster_is_settled_when_its_internal_topics_are_replicated() -> None:
    run(0, Plan((), nodes=3, is_grown=True, is_throttled=False, has_snapshots=False))


def test_a_late_mount_hides_no_only_replica() -> None:
    play("mount")


def test_a_week_off_brings_no_deleted_or_aborted_record_back() -> None:
    play("week")


def test_a_voter_that_was_replaced_during_a_week_off_returns() -> None:
    play("week", seed=1, nodes=4)


def test_a_deleted_segment_is_fetched_again() -> None:
    play("oldest_segment")


def test_deleted_transaction_indexes_are_rebuilt() -> None:
    play("txn_index")


def test_a_decommissioned_voter_is_replaced_when_the_command_ends() -> None:
    play("decommission")
