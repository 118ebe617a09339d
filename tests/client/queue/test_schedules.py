"""The periods of schedules, and a schedule through both APIs. tests/simulation/test_schedules.py adds faults."""

from datetime import datetime, timedelta
from itertools import islice, pairwise

import pytest

from ottla.client import ConfigError, UnencodableRecord
from ottla.client.queue.periods import COUNTED_MAX, due_periods, periods_of
from ottla.client.testing import cluster

HOUR_MS = 3_600_000


def ms(text):
    return int(datetime.fromisoformat(f"2027-{text}").timestamp() * 1000)


@pytest.mark.parametrize(
    ("cron", "times"),
    [
        ("30 2 * * *", "03-27T02:30+01 03-28T03:00+02 03-29T02:30+02"),
        ("30 2 * * *", "10-30T02:30+02 10-31T02:30+02 11-01T02:30+01"),
        ("0,30 2,3 * * *", "03-27T03:30+01 03-28T03:00+02 03-28T03:30+02"),
        ("30 * * * *", "03-28T01:30+01 03-28T03:30+02"),
        ("30 * * * *", "10-31T01:30+02 10-31T02:30+02 10-31T02:30+01 10-31T03:30+01"),
        ("0 9 4 * fri", "01-01T09:00+01 01-04T09:00+01 01-08T09:00+01"),
        ("0 23-0 * dec-jan sat-sun", "01-02T00:00+01 01-02T23:00+01 01-03T00:00+01 01-03T23:00+01 01-09T00:00+01"),
    ],
)
def test_cron_has_the_same_periods_from_every_start(cron, times):
    periods, expected = periods_of(None, cron, "Europe/Berlin"), [ms(each) for each in times.split()]
    for start_ms in range(expected[0], expected[-1], 299_999):
        left = [each for each in expected if each > start_ms]
        assert list(islice(periods.after(start_ms), len(left))) == left


@pytest.mark.parametrize("periods", [periods_of("20m", None, None), periods_of(None, "*/20 * * * *", None)])
def test_after_a_stop_recent_periods_are_due_and_at_least_the_newest(periods):
    last, recent = ms("01-01T08:00Z"), [ms(f"01-01T{each}Z") for each in ("11:20", "11:40", "12:00")]
    assert due_periods(periods, last, ms("01-01T12:10Z"), HOUR_MS) == (recent, 9)
    assert due_periods(periods, last, ms("01-01T12:10Z"), 0) == (recent[2:], 11)
    assert due_periods(periods, 0, ms("01-01T12:10Z"), HOUR_MS) == (recent, COUNTED_MAX)
    assert due_periods(periods, last, ms("01-01T08:19Z"), 0) == ([], 0)
    assert due_periods(periods, last, ms("01-01T07:00Z"), HOUR_MS) == ([], 0)


@pytest.mark.parametrize(
    "given",
    [
        (None, None, None),
        (1, "* * * * *", None),
        (0.01, None, None),
        ("1d", None, "Europe/Berlin"),
        (None, "0 0 3 * * *", None),
        (None, "0 3 30 2 *", None),
        (None, "*/0 * * * *", None),
        (None, "* * * * *", "Europe"),
        (None, "* * * * *", ""),
    ],
)
def test_a_wrong_definition_is_refused(given):
    with pytest.raises(ConfigError):
        periods_of(*given)


@pytest.mark.slow
async def test_a_schedule_sends_its_job_for_each_period(connect):
    async with cluster() as nodes, connect(nodes) as client:
        with pytest.raises((TypeError, UnencodableRecord)):
            async with client.schedule(
                "yearly", "jobs", {"no": "bytes"}, cron="0 0 1 1 *", timezone="Asia/Tokyo", catch_up=0
            ):
                pass
        schedule = client.schedule("tick", "jobs", datetime.isoformat, every=0.1, catch_up="1h", key="k", value=str)
        async with schedule, client.queue("jobs", group="workers", value=str) as queue:
            jobs = [await queue.take() for _ in range(3)]
    times = [datetime.fromisoformat(job.value) for job in jobs]
    assert [later - earlier for earlier, later in pairwise(times)] == [timedelta(seconds=0.1)] * 2
    assert dict(jobs[0].headers) == {"ottla-schedule": b"tick", "ottla-period": jobs[0].value.encode()}
    assert (jobs[0].key, schedule.closed) == (b"k", True)
