"""A warm-up does not end while a JVM still becomes faster."""

import os

import pytest

from .warm_up import Step, is_warm, warm_up


def steps_until_warm(series: list[Step]) -> int | None:
    return next((count for count in range(len(series) + 1) if is_warm(series[:count])), None)


def test_a_decline_must_have_ended() -> None:
    series = [Step(max(4, 43 * 0.9**number), 0) for number in range(60)]
    count = steps_until_warm(series)
    assert count is not None
    assert [step.cpu_us for step in series[count - 3 : count]] == [4, 4, 4]


def test_one_slow_step_is_no_end_of_a_decline() -> None:
    assert steps_until_warm([Step(cpu_us, 0) for cpu_us in (40, 35, 30, 25, 20, 45, 15, 12)]) is None


def test_a_level_cost_counts_only_once_the_compilers_are_idle() -> None:
    assert steps_until_warm([Step(20, 0.5)] * 10 + [Step(20, 0.02)] * 10) == 13


@pytest.mark.parametrize(("factor", "expected"), [(1.0, True), (0.5, False)])
async def test_it_prints_the_series_and_reports_a_warm_up_that_was_too_short(
    capsys: pytest.CaptureFixture[str], factor: float, expected: bool
) -> None:
    costs = (64 * factor**number for number in range(100))

    async def step() -> float:
        return next(costs)

    assert await warm_up("peer", [os.getpid()], step, limit_s=0) is expected
    printed = capsys.readouterr().out
    assert (printed.count("µs for each record"), "NOT WARM" in printed) == (6, not expected)
