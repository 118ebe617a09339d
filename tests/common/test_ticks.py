"""Periodic tasks wake at the same moments, and once in each interval."""

import pytest

from ottla.common.scheduling import until_tick_s


@pytest.mark.parametrize(
    ("now_s", "interval_s", "tick_s"),
    [(7.3, 1.0, 8.0), (7.8, 0.25, 8.0), (8.0, 1.0, 9.0), (8.001, 1.0, 9.0), (7.999, 1.0, 9.0), (7.999, 0.25, 8.25)],
)
def test_the_next_tick_is_a_multiple_of_the_interval(now_s: float, interval_s: float, tick_s: float) -> None:
    assert now_s + until_tick_s(now_s, interval_s) == pytest.approx(tick_s)


def test_an_interval_of_zero_means_no_pause() -> None:
    assert until_tick_s(7.3, 0.0) == 0
