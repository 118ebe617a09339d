"""The events that the progress of a group leaves in the timeline."""

from types import SimpleNamespace

import pytest

from ottla.broker.history.queries import EventPage
from ottla.broker.history.timeline import Timeline, merge_events
from ottla.broker.progress.events import ProgressEvents
from ottla.broker.progress.monitor import MeasuredGroup
from ottla.protocol.progress import Progress

START_MS = 1_800_000_000_000


class Watched:
    def __init__(self, earlier=()):
        async def read(request):
            return EventPage([each for each in earlier if each.time_ms >= request.start_ms], None, {})

        self.now_ms = START_MS
        clock = SimpleNamespace(now_ms=lambda: self.now_ms, monotonic=lambda: self.now_ms / 1000)
        self._timeline = Timeline(1, clock)
        self._events = ProgressEvents(self._timeline, clock, read)

    async def after(self, seconds, status, offsets_expire_ms=None, **fields):
        self.now_ms += 1000 * seconds
        progress = Progress("g", "t", None, "group", status, named=(("t", 4),), **fields)
        measured = MeasuredGroup(1, [progress], [progress], {"t": offsets_expire_ms} if offsets_expire_ms else {})
        await self._events.note({"g": measured} if status else {})
        self.taken = self._timeline.take()
        return [(each.kind, (each.time_ms - START_MS) // 1000) for each in self.taken]


async def test_a_crash_loop_is_one_incident_that_begins_with_the_last_progress():
    watched, stalled = Watched(), {"lag": 3, "since_ms": START_MS}
    assert await watched.after(10, "stopped", **stalled) == [], "a deploy is no incident"
    assert await watched.after(60, "stuck", **stalled) == [("group_stuck", 0)]
    for status in ("stopped", "stuck", "stopped"):
        assert await watched.after(10, status, **stalled) == []
    assert await watched.after(10, "unknown", unknown=1) == [], "an outage is no recovery"
    assert await watched.after(0, "behind", lag=1, progress_ms=START_MS) == [], "it has read nothing"
    assert await watched.after(10, "behind", lag=1, progress_ms=START_MS + 1) == [("group_recovered", 120)]
    assert await watched.after(10, "caught-up") == []


async def test_a_growing_loss_is_recorded_when_it_has_grown_tenfold_and_once_an_hour():
    watched = Watched()
    steps = ((10, 100), (10, 150), (10, 1_000), (10, 1_010), (3_600, 1_010), (3_600, 1_010))
    assert [len(await watched.after(seconds, "behind", expired=count)) for seconds, count in steps] == [
        1,
        0,
        1,
        0,
        1,
        0,
    ]


async def test_the_total_of_a_loss_is_recorded_once_it_has_stopped_growing():
    watched = Watched()
    steps = ((10, 1_222), (300, 3_973), (300, 3_973), (300, 3_973), (600, 3_973))
    assert [len(await watched.after(seconds, "behind", expired=count)) for seconds, count in steps] == [1, 0, 0, 1, 0]


@pytest.mark.parametrize(("risk", "expires_ms"), [("offsets", START_MS + 600_000), ("time", START_MS)])
async def test_offsets_that_expire_with_lag_leave_an_event_and_those_that_move_to_another_node_do_not(risk, expires_ms):
    for seconds, events in ((60, []), (3_600, [("group_expired", 3_600)])):
        watched = Watched()
        await watched.after(0, "stopped", START_MS + 600_000, lag=5, risk=risk, expires_ms=expires_ms)
        assert await watched.after(seconds, None) == events


@pytest.mark.parametrize(
    ("loss", "other", "later_s"),
    [
        ({"expired": 5, "committed": 3}, {"expired": 5, "committed": 9}, 86_400),
        ({"expired": 5, "committed": 3}, {"expired": 6, "committed": 3}, 60),
        ({"given_up": 2}, {"given_up": 3}, 600),
    ],
)
async def test_a_new_coordinator_records_only_the_losses_that_the_timeline_lacks(loss, other, later_s):
    old = Watched()
    assert await old.after(0, "behind", **loss)
    new = Watched(old.taken)
    assert await new.after(later_s, "unknown", unknown=1) == []
    for seconds in (0, 7_200):
        assert await new.after(seconds, "behind", **loss) == []
    assert await new.after(10, "behind") == []
    assert await new.after(10, "behind", **loss), "it has happened again"
    assert await Watched(old.taken).after(later_s, "behind", **other)


async def test_a_stall_appears_once_however_often_its_coordinator_changes():
    reports = []
    for _ in range(2):
        watched = Watched()
        await watched.after(100, "stuck", lag=3, since_ms=START_MS)
        reports += watched.taken
    assert (len(reports), len(merge_events([reports]))) == (2, 1)
