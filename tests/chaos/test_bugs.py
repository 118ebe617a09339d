"""Planted bugs make runs fail that pass without them. These are the fastest; for all: tests.chaos bugs --recorded."""

from pathlib import Path

import pytest

from tests.simulation.planted import BUGS

from .bug_table import list_of
from .bugs import again
from .queue_searches import QUEUE_TESTS
from .seed_searches import SEARCHES, WHY_NOT

CHEAPEST = (
    "dedup_lost_at_failover",
    "raft_counts_unsynced",
    "isr_takes_fenced",
    "ack_early",
)


@pytest.mark.slow
@pytest.mark.quick_cases(bug=1)
@pytest.mark.parametrize("bug", CHEAPEST)
def test_a_planted_bug_is_caught_and_the_clean_build_passes_the_same_seed(bug: str) -> None:
    assert again(bug, twice=False).wrong == []


def test_every_bug_has_a_seed_search_and_a_catch_or_a_reason() -> None:
    assert set(SEARCHES) == set(BUGS)
    assert {name for name, seed_search in SEARCHES.items() if not seed_search.is_caught} == set(WHY_NOT)


def test_every_bug_can_be_planted() -> None:
    """A renamed method would otherwise be noticed only by the nightly run."""
    for bug in BUGS.values():
        with bug.plant():  # raises AttributeError if its target is gone
            pass


def test_the_tests_that_catch_bugs_exist() -> None:
    root = Path(__file__).parents[2]
    directed = {bug: seed_search.test for bug, seed_search in SEARCHES.items() if seed_search.test}
    for bug, named in (QUEUE_TESTS | directed).items():
        path, _, name = named.partition("::")
        assert f"def {name}(" in (root / path).read_text(), bug


def test_every_bug_is_listed_with_its_rule() -> None:
    shown = list_of(BUGS)
    assert all(f"{name} " in shown and bug.rule in shown for name, bug in BUGS.items())
