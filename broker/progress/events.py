"""Turns changes in the progress of groups into events of the timeline, and the progress into samples of the history."""

from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from ottla.client.administration.progress_texts import cause, given_up_text, loss_warning
from ottla.common.clock import Clock
from ottla.common.messages import counted
from ottla.common.scheduling import in_turns
from ottla.protocol.history import EventKind, ReadEventsRequest
from ottla.protocol.progress import STALLED, Progress

from ..history.queries import EventPage
from ..history.sampler import ReaderSample
from ..history.timeline import Timeline
from . import tracker
from .monitor import MeasuredGroup, ProgressMonitor

LOSS_AGAIN_MS, GROWTH = 3_600_000, 10
"""While a loss grows, the timeline gets the new total this often, and when it has grown so many times."""
LOSS_ENDED_MS = 600_000
"""It also gets the total of a loss that has not grown for so long, which is two runs of retention."""
RECALLED_MAX = 10_000
"""A new coordinator looks for a loss among so many of the newest ones."""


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
    The time of a loss is unknown, so a new coordinator looks it up with ``read``, which queries all nodes' events.
    """

    def __init__(
        self, timeline: Timeline, clock: Clock, read: Callable[[ReadEventsRequest], Awaitable[EventPage]]
    ) -> None:
        self._read = read
        self._measured: set[tuple[str, str]] = set()  # the groups and topics whose progress this node has known
        self._timeline = timeline
        self._clock = clock
        self._reported: dict[tuple[str, str], _Reported] = {}

    async def note(self, groups: Mapping[str, MeasuredGroup]) -> None:
        before, reported, now_ms = self._reported, {}, self._clock.now_ms()
        measured, recorded = set[tuple[str, str]](), None
        async for some in in_turns(each for group in groups.values() for each in group.topics):
            for progress in some:
                last = before.get(key := (progress.group, progress.topic), _NOTHING)
                if key in self._measured:
                    measured.add(key)
                elif not progress.unknown:
                    measured.add(key)
                    if progress.expired or progress.given_up:
                        recorded = await self._recorded_losses() if recorded is None else recorded
                        last = _recalled(groups[progress.group], progress, recorded, now_ms)
                is_notable = progress.expired or progress.given_up or progress.status in STALLED
                if not progress.unknown and (is_notable or last is not _NOTHING):
                    last = self._report(groups[progress.group], progress, last, now_ms)
                if last != _NOTHING:
                    reported[key] = last
        self._reported, self._measured = reported, measured
        self._note_expired_offsets(before, groups, now_ms)

    def _report(self, group: MeasuredGroup, progress: Progress, last: _Reported, now_ms: int) -> _Reported:
        expire_ms = group.offsets_expire_ms.get(progress.topic, 0) if progress.lag else 0
        return _Reported(
            *self._stall(progress, last, now_ms),
            self._count("group_expired", group, progress, progress.expired, last.expired),
            self._count("jobs_dead", group, progress, progress.given_up, last.dead),
            progress if expire_ms else None,
            expire_ms,
        )

    async def _recorded_losses(self) -> set[str]:
        """Return the keys of the losses in the timeline. If a node does not respond, a loss may be recorded twice."""
        now_ms = self._clock.now_ms()
        page = await self._read(ReadEventsRequest(0, now_ms + 1, RECALLED_MAX, ("group_expired", "jobs_dead")))
        return {it.key for it in page.events if it.kind != "jobs_dead" or now_ms - it.time_ms < tracker.LOST_MS}

    def _note_expired_offsets(
        self, before: Mapping[tuple[str, str], _Reported], groups: Collection[str], now_ms: int
    ) -> None:
        for key in before.keys() - self._reported.keys():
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

    def _count(self, kind: EventKind, group: MeasuredGroup, progress: Progress, count: int, last: _Count) -> _Count:
        now_ms = self._clock.now_ms()
        if not count:
            return _Count()
        if count != last.newest:
            last = last._replace(newest=count, grown_ms=now_ms)
        is_due = now_ms - last.at_ms >= LOSS_AGAIN_MS or now_ms - last.grown_ms >= LOSS_ENDED_MS
        if count <= last.total or not (is_due or count >= GROWTH * last.total):
            return last
        text = f"In {progress.topic}, {given_up_text(progress) if kind == 'jobs_dead' else loss_warning(progress)}"
        key = _loss_key(kind, group, progress)
        self._timeline.add(kind, f"group:{progress.group}", text, topics=(progress.topic,), key=key)
        return last._replace(total=count, at_ms=now_ms)


def _loss_key(kind: EventKind, group: MeasuredGroup, progress: Progress) -> str:
    """Identify a loss in the same way on each coordinator. Expired records count until the group passes them."""
    count, position = progress.given_up, 0
    if kind == "group_expired":
        behind = (each for each in group.partitions if each.topic == progress.topic and each.expired)
        count, position = progress.expired, sum(each.committed or 0 for each in behind)
    return f"{kind} {count} {position} {progress.topic} group:{progress.group}"


def _recalled(group: MeasuredGroup, progress: Progress, recorded: Collection[str], now_ms: int) -> _Reported:
    """Return what an earlier coordinator has reported of the losses in ``progress``."""

    def count(kind: EventKind, total: int) -> _Count:
        return _Count(total, now_ms, total, now_ms) if _loss_key(kind, group, progress) in recorded else _Count()

    return _Reported(expired=count("group_expired", progress.expired), dead=count("jobs_dead", progress.given_up))
