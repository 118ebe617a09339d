"""A histogram of durations for hot paths. That of prometheus_client takes a lock and five calls for each value."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from itertools import accumulate, repeat

from prometheus_client.core import HistogramMetricFamily

BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class LatencyHistogram:
    """Counts durations. ``buckets`` has one count for each bound of BUCKETS_S, and one for longer durations."""

    __slots__ = ("buckets", "sum_s")

    def __init__(self) -> None:
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self.buckets[bisect_left(BUCKETS_S, seconds)] += 1
        self.sum_s += seconds

    def observe_all(self, durations_s: list[float]) -> None:
        """Count many durations. This takes fewer instructions for each of them than ``observe``."""
        self.sum_s += sum(durations_s)
        if max(durations_s) <= BUCKETS_S[0]:
            self.buckets[0] += len(durations_s)
            return
        ordered, below = sorted(durations_s), 0
        for index, up_to in enumerate((*map(bisect_right, repeat(ordered), BUCKETS_S), len(ordered))):
            self.buckets[index] += up_to - below
            below = up_to

    @property
    def counts(self) -> list[int]:
        """A copy of the number of durations in each bucket."""
        return self.buckets.copy()

    def add_to(self, family: HistogramMetricFamily, *labels: str, bounds_s: Sequence[float] = BUCKETS_S) -> None:
        """Add cumulative buckets to ``family`` under ``labels``. ``bounds_s`` must be a subset of BUCKETS_S."""
        *bounded, count = accumulate(self.buckets)
        buckets = [(str(bound), below) for bound, below in zip(BUCKETS_S, bounded, strict=True) if bound in bounds_s]
        family.add_metric(labels, [*buckets, ("+Inf", count)], self.sum_s)


def quantile_s(counts: Sequence[int], quantile: float) -> float:
    """Estimate a quantile from the counts of buckets, as Prometheus's histogram_quantile does. 0 if all are empty."""
    rank, below, lower_s = quantile * sum(counts), 0, 0.0
    for upper_s, count in zip(BUCKETS_S, counts, strict=False):
        if below + count >= rank:
            return lower_s + (upper_s - lower_s) * (rank - below) / count if count else lower_s
        below, lower_s = below + count, upper_s
    return lower_s
