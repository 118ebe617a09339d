"""Ranges of jobs agree with a dictionary of single jobs."""

import random

import pytest

from ottla.broker.coordinator.share.shard import StateBatches, merged
from ottla.broker.peers.coordinator_messages import StateBatch, StoredState

pytestmark = pytest.mark.slow


def as_jobs(ranges):
    return {
        offset: (each.state, each.taking, each.held, each.not_before_ms, each.uncounted)
        for each in ranges
        for offset in range(each.first, each.last + 1)
    }


def test_ranges_are_like_a_dictionary_of_jobs(seed):
    for each_seed in range(seed, seed + 300):
        rng = random.Random(each_seed)
        ranges, jobs, start = StateBatches(), {}, 0
        for _ in range(60):
            first = start + rng.randrange(30)
            new = StateBatch(
                first,
                first + rng.randrange(8),
                rng.choice([StoredState.AVAILABLE, StoredState.DONE]),
                rng.randrange(3),
                rng.random() < 0.2,
            )
            if new.held and not new.taking:
                continue
            ranges.put(new)
            jobs.update(as_jobs([new]))
            jobs = {offset: job for offset, job in jobs.items() if job != (StoredState.AVAILABLE, 0, False, 0, 0)}
            if rng.random() < 0.1:
                start += rng.randrange(5)
                ranges.drop_below(start)
                jobs = {offset: job for offset, job in jobs.items() if offset >= start}
            found = list(ranges)
            assert as_jobs(found) == jobs
            assert found == merged(sorted(found, key=lambda each: each.first)), "sorted, and no equal neighbours"


def test_neighbours_merge_only_if_they_are_alike():
    base = StateBatch(1, 2, StoredState.AVAILABLE, 1)
    assert merged([base, StateBatch(3, 4, StoredState.AVAILABLE, 1)]) == [StateBatch(1, 4, StoredState.AVAILABLE, 1)]
    for other in (
        StateBatch(4, 4, StoredState.AVAILABLE, 1),
        StateBatch(3, 4, StoredState.DONE, 1),
        StateBatch(3, 4, StoredState.AVAILABLE, 2),
        StateBatch(3, 4, StoredState.AVAILABLE, 1, held=True),
        StateBatch(3, 4, StoredState.AVAILABLE, 1, not_before_ms=5),
        StateBatch(3, 4, StoredState.AVAILABLE, 1, uncounted=1),
    ):
        assert merged([base, other]) == [base, other]
