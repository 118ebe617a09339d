"""The keys of a worker's prefetched jobs take turns."""

from collections import deque
from types import SimpleNamespace

from ottla.client.queue.turns import PrefetchTurns


def test_a_new_key_passes_a_prefetched_backlog_but_no_other_new_key_and_no_higher_priority():
    ready = deque()
    turns = PrefetchTurns(ready)

    def arrive(keys, rank=0):
        for key in keys:
            turns.append(SimpleNamespace(key=key, rank=rank), key.encode())
        turns.sort()
        return "".join(job.key for job in ready)

    assert arrive("aaaaab") == "abaaaa"
    for _ in range(3):
        ready.popleft()
    assert arrive("c") == "acaa"
    assert arrive("dd") == "acdada"
    assert arrive("e", rank=1) == "acdadae"
