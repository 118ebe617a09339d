"""Simulates three rules for choosing a queue's next job, without a cluster.

    python -m tests.benchmarks.bench_key_rules

Twenty workers serve a slow tenant with 1,000 jobs of 2 s. Sixty other tenants send 50 jobs a second together, which
take 50 ms. In the second case, a further tenant has 5,000 such quick jobs.
"""

import random
from collections import Counter, defaultdict, deque
from heapq import heappop, heappush
from itertools import count

WORKERS, SECONDS = 20, 60


def simulate(rule: str, quick_backlog: int) -> tuple[float, int]:
    """Return the small tenants' p99 wait in seconds, and how many jobs of the quick backlog began within a minute."""
    rng, numbers = random.Random(1), count()
    events = [(0.0, next(numbers), "sent", key) for key in ["slow"] * 1_000 + ["quick"] * quick_backlog]
    for _ in range(50 * SECONDS):
        heappush(events, (rng.uniform(0, SECONDS), next(numbers), "sent", str(rng.randrange(60))))
    waiting: defaultdict[str, deque[tuple[int, float]]] = defaultdict(deque)
    running, turns, waits, quick = Counter[str](), Counter[str](), [], 0
    rank = {
        "lowest offset": lambda key: waiting[key][0][::-1],
        "round robin": lambda key: turns[key],
        "fewest running": lambda key: (running[key], turns[key]),
    }[rule]
    while events:
        now_s, number, event, key = heappop(events)
        if event == "sent":
            waiting[key].append((number, now_s))
        else:
            running[key] -= 1
        while running.total() < WORKERS and (keys := [key for key, jobs in waiting.items() if jobs]):
            key = min(keys, key=rank)
            waits += [now_s - waiting[key][0][1]] * key.isdigit()
            quick += key == "quick" and now_s < SECONDS
            waiting[key].popleft()
            running[key], turns[key] = running[key] + 1, next(numbers)
            heappush(events, (now_s + (2 if key == "slow" else 0.05) * rng.uniform(0.5, 1.5), turns[key], "done", key))
    return sorted(waits)[len(waits) * 99 // 100], quick


if __name__ == "__main__":
    for rule in ("lowest offset", "round robin", "fewest running"):
        (alone_s, _), (beside_s, quick) = simulate(rule, 0), simulate(rule, 5_000)
        print(f"{rule:15} p99 wait {alone_s:6.2f} s; with the quick backlog {beside_s:6.2f} s, and {quick} of it began")
