"""Turns changes in the progress of groups into events of the timeline, and the progress into samples of the history."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.common.messages import counted
from ottla.common.scheduling import in_turns
from ottla.protocol.history import EventKind
from ottla.protocol.progress import STALLED, Progress, cause, dead_warning, loss_warning

from ..history.sampler import ReaderSample
from ..history.timeline import Timeline
from . import tracker
from .monitor import MeasuredGroup, ProgressMonitor

LOSS_AGAIN_MS, GROWTH = 3_600_000, 10
"""While a loss grows, the timeline gets the new total this often, and when it has grown so many times."""
LOSS_ENDED_MS = 600_000
"""It also gets the total of a loss that has not grown for so long, which is two runs of retention."""


def history_samples(monitor: ProgressMonitor) -> Iterator[ReaderSample] | None:
    """Return a sample for each group of this node and each of its topics, or None if they are unknown."""
    if not monitor.has_all_groups:
        return None
    return (
        ReaderSample(each.group, each.topic, each.known_lag, None if each.unknown else each.behind_s, each.read_per_s)
        for _, measured in monitor.groups()
        for each in measured.topics
    )


class _Count(NamedTuple):
    """The count in the last event of a kind, and its time. ``newest`` is the count since ``grown_ms``."""

    total: int = 0
    at_ms: int = 0
    newest: int = 0
    grown_ms: int = 0


class _Reported(NamedTuple):
    """What the timeline has about a group in a topic. ``expiring`` is its progress while it has lag and no members."""

    status: str = ""
    since_ms: int = 0
    expired: _Count = _Count()
    dead: _Count = _Count()
    expiring: Progress | None = None
    offsets_expire_ms: int = 0  # not ``expiring.expires_ms``, which may be the earlier deadline of the records


_NOTHING = _Reported()


class ProgressEvents:
    """Records when a group stops making progress, when it reads again, and when it loses records.

    A stall is recorded with the time at which it began. So a new coordinator's event is merged with the old one's.
    """

    def __init__(self, timeline: Timeline, clock: Clock) -> None:
        self._timeline = timeline
        self._clock = clock
        self._reported: dict[tuple[str, str], _Reported] = {}

    async def note(self, groups: Mapping[str, MeasuredGroup]) -> None:
        before, reported, now_ms = self._reported, {}, self._clock.now_ms()
        async for some in in_turns(each for measured in groups.values() for each in measured.topics):
            for progress in some:
                last = before.get(key := (progress.group, progress.topic), _NOTHING)
                is_notable = progress.expired or progress.dead or progress.status in STALLED
                if not progress.unknown and (is_notable or last is not _NOTHING):
                    expire_ms = groups[progress.group].offsets_expire_ms.get(progress.topic, 0) if progress.lag else 0
                    last = _Reported(
                        *self._stall(progress, last, now_ms),
                        self._count("group_expired", progress, progress.expired, loss_warning(progress), last.expired),
                        self._count("jobs_dead", progress, progress.dead, dead_warning(progress), last.dead),
                        progress if expire_ms else None,
                        expire_ms,
                    )
                if last != _NOTHING:
                    reported[key] = last
        self._reported = reported
        for key in before.keys() - reported.keys():
            gone = before[key].expiring
            if gone is not None and key[0] not in groups and now_ms >= before[key].offsets_expire_ms:
                text = f"Its offsets in {gone.topic} have expired, with {counted(gone.lag, 'unread record')}."
                self._add("group_expired", gone, text)

    def _add(self, kind: EventKind, progress: Progress, text: str, since_ms: int | None = None) -> None:
        resource = f"group:{progress.group}"
        key = "" if since_ms is None else f"{kind} {progress.topic} {resource}"
        self._timeline.add(kind, resource, text, topics=(progress.topic,), key=key, time_ms=since_ms)

    def _stall(self, progress: Progress, last: _Reported, now_ms: int) -> tuple[str, int]:
        if progress.status not in STALLED:
            has_advanced = (progress.progress_ms or 0) > last.since_ms
            if last.status and has_advanced:
                self._add("group_recovered", progress, f"Its position in {progress.topic} advances again.")
            return ("", 0) if has_advanced or progress.status not in ("behind", "unsubscribed") else last[:2]
        since_ms = progress.since_ms or now_ms
        is_known = progress.status == last.status or (last.status and progress.status == "stopped")
        if is_known or now_ms - since_ms < 1000 * tracker.STUCK_S:
            return last[:2]
        holder = "" if progress.client is None else f" Its consumer is {progress.client} on {progress.host}."
        text = f"It stops making progress in {progress.topic}: {cause(progress)}.{holder}"
        self._add("group_stopped" if progress.status == "stopped" else "group_stuck", progress, text, since_ms)
        return progress.status, since_ms

    def _count(self, kind: EventKind, progress: Progress, count: int, warning: str | None, last: _Count) -> _Count:
        now_ms = self._clock.now_ms()
        if not count:
            return _Count()
        if count != last.newest:
            last = last._replace(newest=count, grown_ms=now_ms)
        is_due = now_ms - last.at_ms >= LOSS_AGAIN_MS or now_ms - last.grown_ms >= LOSS_ENDED_MS
        if count <= last.total or not (is_due or count >= GROWTH * last.total):
            return last
        self._add(kind, progress, f"In {progress.topic}, {warning}")
        return last._replace(total=count, at_ms=now_ms)
