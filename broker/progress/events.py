"""Turns changes in the progress of groups into events of the timeline, and the progress into samples of the history."""

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.scheduling import in_turns
from ottla.protocol.progress import STALLED, Progress, loss_warning, summary

from ..history.sampler import ReaderSample
from ..history.timeline import Timeline
from . import tracker
from .monitor import MeasuredGroup, ProgressMonitor

LOSS_AGAIN_MS = 3_600_000
"""While a group keeps losing records, the timeline gets the new total this often, and when it has doubled."""


def history_samples(monitor: ProgressMonitor) -> Iterator[ReaderSample] | None:
    """Return a sample for each group of this node and each of its topics, or None if they are unknown."""
    if not monitor.has_all_groups:
        return None
    return (
        ReaderSample(each.group, each.topic, each.known_lag, None if each.unknown else each.behind_s, each.read_per_s)
        for _, measured in monitor.groups()
        for each in measured.topics
    )


class _Reported(NamedTuple):
    """What the timeline has about a group in a topic: its stall, and its loss with the time of that event."""

    status: str = ""
    expired: int = 0
    expired_ms: int = 0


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
                if not progress.unknown and (last is not _NOTHING or progress.expired or progress.status in STALLED):
                    last = _Reported(self._stall(progress, last.status, now_ms), *self._loss(progress, last, now_ms))
                if last != _NOTHING:
                    reported[key] = last
        self._reported = reported

    def _stall(self, progress: Progress, reported: str, now_ms: int) -> str:
        resource, topic = f"group:{progress.group}", progress.topic
        if progress.status not in STALLED:
            if reported and progress.status != "paused":
                text = f"It makes progress in {topic} again: {summary(progress)}."
                self._timeline.add("group_recovered", resource, text, topics=(topic,))
            return ""
        since_ms = progress.since_ms or now_ms
        # A consumer that crashes on a record alternates between stuck and stopped.
        is_known = progress.status == reported or (reported and progress.status == "stopped")
        if is_known or now_ms - since_ms < 1000 * tracker.STUCK_S:
            return reported
        holder = "" if progress.client is None else f" Its consumer is {progress.client} on {progress.host}."
        text = f"It stops making progress in {topic}: {summary(replace(progress, since_ms=None))}.{holder}"
        self._timeline.add(
            "group_stopped" if progress.status == "stopped" else "group_stuck",
            *(resource, text),
            topics=(topic,),
            key=f"{progress.status} {topic} {resource}",
            time_ms=since_ms,
        )
        return progress.status

    def _loss(self, progress: Progress, last: _Reported, now_ms: int) -> tuple[int, int]:
        if not progress.expired:
            return 0, 0
        is_due = now_ms - last.expired_ms >= LOSS_AGAIN_MS or progress.expired >= 2 * last.expired
        if progress.expired <= last.expired or not is_due:
            return last.expired, last.expired_ms
        text = f"In {progress.topic}, {loss_warning(progress)}"
        self._timeline.add("group_expired", f"group:{progress.group}", text, topics=(progress.topic,))
        return progress.expired, now_ms
