"""Finished jobs as ranges agree with a dictionary."""

import random

import pytest

from ottla.broker.peers.coordinator_messages import StoredState
from ottla.broker.share.record_states import FinishedRanges

pytestmark = pytest.mark.slow


def test_finished_jobs_are_like_a_dictionary(seed):
    for each_seed in range(seed, seed + 300):
        rng, finished, model, start = random.Random(each_seed), FinishedRanges(), {}, 0
        for _ in range(80):
            offset = start + rng.randrange(40)
            match rng.randrange(5):
                case 0 | 1 if offset not in model:
                    dead = rng.random() < 0.2
                    finished.add(offset, offset, is_dead=dead)
                    model[offset] = StoredState.DEAD if dead else StoredState.DONE
                case 2:
                    last, keep = (
                        offset + rng.randrange(6),
                        {offset + rng.randrange(6) for _ in range(2)} - set(model),
                    )
                    finished.fill(offset, last, keep=keep)
                    model.update(
                        {o: StoredState.DONE for o in range(offset, last + 1) if o not in model and o not in keep}
                    )
                case 3 if offset in model:
                    finished.remove(offset)
                    del model[offset]
                case 4 if rng.random() < 0.3:
                    start += rng.randrange(10)
                    finished.drop_below(start)
                    model = {o: state for o, state in model.items() if o >= start}
            assert len(finished) == len(model)
            for o in range(start, start + 50):
                assert finished.state_of(o) == model.get(o)
                assert finished.end_of(o) == next(x for x in range(o, o + 100) if x not in model)
            assert finished.count_below(offset) == sum(o < offset for o in model)
