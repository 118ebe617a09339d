"""In random histories of replication, no acknowledged or visible record is lost or changed."""

from collections import Counter

import pytest

from .world import World

pytestmark = pytest.mark.slow

SEEDS_PER_TEST = 25
REQUIRED = dict.fromkeys(("acked", "truncated", "power", "kill", "fenced", "isr changed", "isr refused", "lost"), 3)
REQUIRED |= {"consumed": 3, "recent batches": 11}
"""Histories in which these have not happened so often prove nothing. More are run if some are rare by chance."""


@pytest.mark.parametrize("short", [False, True], ids=["long", "short"])
@pytest.mark.parametrize("seed", range(0, 3 * SEEDS_PER_TEST, SEEDS_PER_TEST))
def test_nothing_acknowledged_is_lost(seed: int, short: bool):
    counts: Counter[str] = Counter()
    for each_seed in range(seed, seed + 8 * SEEDS_PER_TEST):
        if each_seed >= seed + SEEDS_PER_TEST and counts >= Counter(REQUIRED):
            break
        world = World(each_seed, short=short)
        try:
            world.run(600)
            world.heal()
            world.check()
        except AssertionError as violation:
            raise AssertionError(f"seed {each_seed}: {violation}") from violation
        counts.update(world.counts)
    assert counts >= Counter(REQUIRED)
    assert (counts["short question"] > 20) == (counts["short answer"] > 100) == short, counts


def test_one_seed_is_one_history():
    worlds = [World(7), World(7)]
    for world in worlds:
        world.run(400)
    assert worlds[0].counts == worlds[1].counts
    assert worlds[0].acknowledged == worlds[1].acknowledged
