"""Computes a group's progress from its positions, the leaders' backlogs, and its earlier measurements. No I/O.

The lag and the age of the oldest record need only one measurement. Rates, and the time since which records have waited,
need the earlier ones. These are kept in memory. A new coordinator begins with the time of the last commit instead.

docs/internals/progress.md defines each status. The hard one is "stuck", since healthy readers also pause: a sink
commits rarely, a job takes long, and a client works off one partition while the others wait.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import groupby
from typing import NamedTuple

from msgspec.structs import replace

from ottla.common.dead_letters import application_topic, connector_topic
from ottla.common.figures import at_most, exact
from ottla.log.model import Offset, TopicId
from ottla.protocol.progress import STALLED, Progress, Risk, Status

from ..peers.coordinator_messages import Backlog, BacklogQuery, JobCounts
from .positions import Position, Reader

STUCK_S, STUCK_S_MAX = 60.0, 3_600.0
"""Records wait this long before a partition is stuck, or twice as long as before its last progress, since some
readers commit rarely."""
TURN_S_MAX = 900.0
"""A partition waits no longer than this for its turn, while its member works off a backlog in other ones."""
CRASH_LOOP_S = 600.0
"""A group without members is stuck if they have left twice while its records waited, the last time this recently."""
RATE_S, RATE_S_MIN = 30.0, 4.0
"""A rate covers the last one to two times RATE_S, and is unknown while it would cover less than RATE_S_MIN."""
LOST_MS = 3_600_000
"""Expired records are reported for this long after the group has gone on, and dead jobs after the last one."""
WARNING_MS_MAX = 86_400_000
"""The warning before retention comes this early, or at half of ``retention.ms`` if that is later."""


class _Counts(NamedTuple):
    """The offsets that a group has read, and that were written, until a monotonic time."""

    at_s: float
    read: int
    written: int


NO_JOBS = JobCounts(0, 0, 0, 0, 0)


@dataclass(slots=True)
class _Recent:
    """A count that returns to 0 once it has not grown for LOST_MS."""

    count: int = 0
    at_ms: int = 0

    def add(self, count: int, now_ms: int) -> None:
        if count > 0:
            self.count, self.at_ms = self.count + count, now_ms
        elif now_ms - self.at_ms >= LOST_MS:
            self.count = 0


@dataclass(slots=True)
class _Track:
    """What the earlier measurements of a partition have shown."""

    offset: Offset | None  # the position
    first: Offset  # the first unread record at that position, which may be far above it, or since have been deleted
    oldest_ms: int | None  # its timestamp
    done: int  # the offsets that are read, finished or deleted
    expired: int
    first_end: Offset  # the high watermark when the current member was first seen
    member: str | None
    progress_ms: int | None
    waiting_ms: int  # unread records have not waited since before this time
    older: _Counts
    newer: _Counts
    read: int = 0
    jobs: JobCounts = NO_JOBS
    lost: _Recent = field(default_factory=_Recent)  # expired records that the group has passed
    dead: _Recent = field(default_factory=_Recent)
    busy_ms: int = 0  # when its member last advanced in the backlog of another partition
    joined_ms: int | None = 0  # when the group got members again; None while it has none
    first_left_ms: int = 0  # when the members first left while the records waited
    is_unsubscribed: bool = False  # when the group last had members
    is_stuck: bool = False  # until it advances
    waited_s: float = 0.0  # how long records had waited at the last progress


class _Lag(NamedTuple):
    unread: int
    expired: int  # and the position is still below them


class GroupTracker:
    """The measurements of one group."""

    def __init__(self) -> None:
        self._tracks: dict[tuple[TopicId, int], _Track] = {}
        # By member, its last progress in a backlog. Clients work off one partition at a time, while the others wait.
        self._busy_ms: dict[str | None, int] = {}

    def query(self, reader: Reader, position: Position, *, reads_again: bool) -> BacklogQuery:
        """Return what to ask the partition's leader. A record that was found before is read only if ``reads_again``."""
        topic_id, number, offset = position.topic_id, position.partition, position.offset or Offset(0)
        queue = reader.group if reader.kind == "queue" else ""
        track = self._tracks.get((topic_id, number))
        if track is None or track.offset != position.offset or reads_again or track.oldest_ms is None or queue:
            return BacklogQuery(topic_id, number, offset, None, queue, position.finished)
        return BacklogQuery(topic_id, number, track.first, track.oldest_ms)

    def measure(
        self, reader: Reader, backlogs: Sequence[Backlog | None], now_s: float, now_ms: int
    ) -> Iterator[Progress]:
        """Yield the progress for each position of the reader. ``backlogs`` has None where the leader is silent."""
        before, tracks = self._tracks, {}
        busy_ms = self._busy_ms = {each: at for each, at in self._busy_ms.items() if now_ms - at < 1000 * STUCK_S}
        for position, backlog in zip(reader.positions, backlogs, strict=True):
            if position.owner is not None and _is_late(position, backlog, now_ms):
                last = before.get((position.topic_id, position.partition))
                is_recent = now_ms - (position.committed_ms or 0) < 1000 * STUCK_S
                if is_recent if last is None else last.offset != position.offset:
                    member = position.owner.member
                    busy_ms[member] = max(busy_ms.get(member, 0), position.committed_ms or 0)
        for _, of_topic in groupby(zip(reader.positions, backlogs, strict=True), lambda each: each[0].topic):
            pairs = list(of_topic)
            is_late = any(_is_late(position, backlog, now_ms) for position, backlog in pairs)
            for position, backlog in pairs:
                key = position.topic_id, position.partition
                if backlog is None:
                    if key in before:
                        tracks[key] = before[key]
                    yield _unknown(reader, position)
                    continue
                lag = _lag(position, backlog, before.get(key))
                track = tracks[key] = _advance(before.get(key), reader, position, backlog, lag, now_s, now_ms)
                _note_members(track, reader, position, busy_ms.get(track.member, 0), now_ms, is_new=key not in before)
                track.waiting_ms = reader.crashing_ms.get(position.topic, track.waiting_ms)
                status = _before_commit(reader, position, backlog, track, is_late=is_late) if lag.unread else None
                status = status or _status(reader, position, backlog, lag, track, now_ms)
                track.is_stuck = status == "stuck" or (track.is_stuck and status in STALLED)
                yield _progress(reader, position, backlog, lag, track, status, now_s, now_ms)
        self._tracks = tracks


def without_markers(progress: Progress, skipped: int | None) -> Progress:
    """Turn a lag in offsets into one in records. ``skipped`` offsets of the backlog are no records; None is unknown."""
    if progress.kind == "retries" and not progress.topic.startswith((connector_topic(""), application_topic(""))):
        # Queues share their dead-letter topic, so this lag would count those of others. The queue has the right number.
        return replace(progress, lag=0, status="caught-up", behind_s=0.0)
    if not progress.lag or (skipped == 0 and progress.kind != "retries"):
        return progress
    if progress.kind == "retries" or skipped is None:  # single dead letters may have been retried
        lag = at_most(max(0, progress.lag - (skipped or 0)))
    elif progress.kind == "queue":
        # A queue finishes its offsets in any order, so it is unknown how many of the skipped ones it has passed.
        offsets = (progress.end or 0) - (progress.committed or 0)
        lag = exact(offsets - skipped) if progress.lag == offsets else at_most(min(progress.lag, offsets - skipped))
    else:
        lag = exact(progress.lag - skipped)
    if lag.value or progress.expired:
        return replace(progress, lag=lag.value, lag_bound=lag.bound)
    return replace(progress, lag=0, status="caught-up", behind_s=0.0, since_ms=None, risk="", expires_ms=None)


def judged_by_member(reader: Reader, partitions: list[Progress], now_ms: int) -> list[Progress]:
    """Leave one stuck partition to each member that makes no progress at all.

    A consumer that hangs on one record reads none of its partitions. That record is probably the one that has waited
    longest. The other partitions only wait for their member, and skipping their records would lose good ones.
    """
    stuck = [it for it in partitions if it.status == "stuck" and it.member and it.topic not in reader.crashing_ms]
    if len(stuck) < 2:
        return partitions
    advancing = {it.member for it in partitions if now_ms - (it.progress_ms or 0) < 1000 * STUCK_S}
    blamed: dict[str | None, Progress] = {}
    waiting = {
        (it.topic, it.partition)
        for it in sorted(stuck, key=lambda it: (it.since_ms or 0, -(it.behind_s or 0)))
        if it.member not in advancing and blamed.setdefault(it.member, it) is not it
    }
    return [
        replace(it, status="behind", since_ms=None, waits_for_member=True)
        if (it.topic, it.partition) in waiting
        else it
        for it in partitions
    ]


def _is_late(position: Position, backlog: Backlog | None, now_ms: int) -> bool:
    """Return whether a committed partition shows that the group has a backlog, and so did not begin at the end."""
    if position.offset is None or backlog is None or backlog.oldest_ms is None:
        return False
    return now_ms - backlog.oldest_ms >= 1000 * STUCK_S


def _unknown(reader: Reader, position: Position) -> Progress:
    member, client, host = position.owner or (None, None, None)
    about = reader.group, position.topic, position.partition, reader.kind
    return Progress(
        *about, "unknown", reader.members, unknown=1, member=member, client=client, host=host, committed=position.offset
    )


def _lag(position: Position, backlog: Backlog, track: _Track | None) -> _Lag:
    if backlog.jobs is not None:
        return _Lag(backlog.jobs.unfinished, backlog.jobs.expired)
    if position.finished:
        assert position.offset is not None
        deleted = max(0, backlog.start - position.offset)
        expired = max(min(1, deleted), deleted - position.finished)
        return _Lag(max(0, backlog.end - position.offset - position.finished - expired), expired)
    unread_from = backlog.start if position.offset is None else position.offset
    if track is not None and track.offset == position.offset and not _may_be_at_end(position, backlog, track):
        unread_from = track.first
    elif track is None and unread_from == backlog.start - 1:
        unread_from = backlog.start  # probably a commit marker; an earlier coordinator has reported a record
    return _Lag(backlog.end - backlog.first, max(0, backlog.start - unread_from))


def _may_be_at_end(position: Position, backlog: Backlog, track: _Track) -> bool:
    """Return whether a member without a commit may have begun at the end, and so has nothing to commit."""
    return position.offset is None and position.owner is not None and backlog.end == track.first_end


def _advance(
    track: _Track | None, reader: Reader, position: Position, backlog: Backlog, lag: _Lag, now_s: float, now_ms: int
) -> _Track:
    """Add a measurement to a partition's track, or begin one."""
    done, member = backlog.end - lag.unread, None if position.owner is None else position.owner.member
    first = Offset(backlog.start - lag.expired) if lag.expired else backlog.first
    oldest_ms = None if lag.expired else backlog.oldest_ms
    is_idle = (backlog.first >= backlog.end and not lag.expired) or position.topic in reader.paused
    jobs = backlog.jobs or NO_JOBS
    if track is None or backlog.end < track.newer.written:  # or the log was truncated
        counts = _Counts(now_s, 0, backlog.end)
        waiting_ms = now_ms if is_idle else _first_waiting_ms(reader, position, now_ms)
        about = position.offset, first, oldest_ms, done, lag.expired, backlog.end, member, position.committed_ms
        track = _Track(*about, waiting_ms, counts, counts, jobs=jobs)
        if now_ms - position.made_ms < LOST_MS:  # so all that the leader has counted is recent
            track.dead.add(track.jobs.dead, now_ms)
        return track
    gained = done - track.done - (lag.expired - track.expired) - _note_losses(track, lag, jobs, now_ms)
    if gained > 0 if reader.kind == "queue" else position.offset != track.offset:
        _note_progress(track, reader, member, max(0, gained), position.committed_ms or now_ms)
    if position.offset is None and member is not None and track.member is None:
        track.first_end = backlog.end
    if is_idle or _may_be_at_end(position, backlog, track):
        track.waiting_ms = now_ms
    track.offset, track.first, track.oldest_ms = position.offset, first, oldest_ms
    track.done, track.expired, track.member = done, lag.expired, member
    if now_s - track.newer.at_s >= RATE_S:
        track.older, track.newer = track.newer, _Counts(now_s, track.read, backlog.end)
    return track


def _first_waiting_ms(reader: Reader, position: Position, now_ms: int) -> int:
    """Return the last progress as far as a first measurement knows it. Members without a commit may just have begun."""
    has_members = position.owner is not None or (reader.kind == "queue" and reader.members > 0)
    return position.committed_ms or (now_ms if has_members else position.made_ms)


def _note_members(
    track: _Track, reader: Reader, position: Position, busy_ms: int, now_ms: int, *, is_new: bool
) -> None:
    """Note when members returned. One that is in a backlog at the first measurement may just have done so."""
    track.busy_ms = max(track.busy_ms, busy_ms)
    if not reader.members:
        track.joined_ms = None
        if track.first_left_ms < max(track.waiting_ms, track.oldest_ms or 0):
            track.first_left_ms = reader.left_ms
        return
    track.is_unsubscribed = position.topic in reader.unsubscribed
    if track.joined_ms is None or (is_new and busy_ms):
        track.joined_ms = now_ms


def _note_losses(track: _Track, lag: _Lag, jobs: JobCounts, now_ms: int) -> int:
    """Count the new dead jobs, and the expired records that the group has just passed. Returns the latter."""
    passed = max(0, track.expired - lag.expired, jobs.trimmed - track.jobs.trimmed)
    track.lost.add(passed, now_ms)
    track.dead.add(jobs.dead - track.jobs.dead, now_ms)
    track.jobs = jobs
    return passed


def _note_progress(track: _Track, reader: Reader, member: str | None, gained: int, time_ms: int) -> None:
    is_reset = reader.subscribes and not reader.members and track.member is None
    is_usual = not is_reset and track.member == member and track.waiting_ms > 0
    track.read += 0 if is_reset else gained
    track.waited_s = max(0.0, (time_ms - max(track.waiting_ms, track.oldest_ms or 0)) / 1000) if is_usual else 0.0
    track.progress_ms = track.waiting_ms = time_ms
    track.is_stuck = False


def _since_ms(backlog: Backlog, track: _Track) -> int:
    """Return since when unread records have waited without any progress, or 0 if that is unknown."""
    return max(track.waiting_ms, 0 if track.expired else backlog.oldest_ms or 0)


def _progress(
    reader: Reader,
    position: Position,
    backlog: Backlog,
    lag: _Lag,
    track: _Track,
    status: Status,
    now_s: float,
    now_ms: int,
) -> Progress:
    seconds = now_s - track.older.at_s
    read_per_s = round((track.read - track.older.read) / seconds, 3) if seconds >= RATE_S_MIN else None
    written_per_s = round((backlog.end - track.older.written) / seconds, 3) if seconds >= RATE_S_MIN else None
    since_ms = min(now_ms, _since_ms(backlog, track))
    behind_s = None if backlog.oldest_ms is None else max(0.0, (now_ms - backlog.oldest_ms) / 1000)
    is_wanted = status != "uncommitted" and reader.kind != "retries"
    offsets_expire_ms = reader.offsets_expire_ms.get(position.topic) if lag.unread else None
    risk, expires_ms = _risk(backlog, offsets_expire_ms, position.committed_ms, now_ms) if is_wanted else ("", None)
    member, client, host = position.owner or (None, None, None)
    return Progress(
        *(reader.group, position.topic, position.partition, reader.kind, status, reader.members),
        lag=lag.unread,
        expired=lag.expired + track.lost.count if is_wanted else 0,
        given_up=track.dead.count,
        behind_s=0.0 if backlog.first >= backlog.end else behind_s,
        progress_ms=track.progress_ms,
        since_ms=since_ms if status in STALLED and since_ms else None,
        read_per_s=read_per_s,
        written_per_s=written_per_s,
        risk=risk,
        expires_ms=expires_ms,
        member=member,
        client=client,
        host=host or None,
        committed=position.offset,
        first=backlog.first if backlog.first < backlog.end else None,
        end=backlog.end,
    )


def _before_commit(
    reader: Reader, position: Position, backlog: Backlog, track: _Track, *, is_late: bool
) -> Status | None:
    """Return the status of a partition with unread records, if the lack of a commit decides it."""
    if position.topic in reader.crashing_ms:
        return "stuck"
    if _may_be_at_end(position, backlog, track):
        return "behind" if is_late else "uncommitted"
    return None


def _status(reader: Reader, position: Position, backlog: Backlog, lag: _Lag, track: _Track, now_ms: int) -> Status:
    if reader.kind == "retries":
        return "behind" if lag.unread else "caught-up"
    if track.is_unsubscribed and (lag.unread or lag.expired):
        return "unsubscribed"
    if backlog.first >= backlog.end and not lag.expired:
        return _without_backlog(reader, position, backlog, lag)
    if position.topic in reader.paused:
        return "paused"
    is_overdue = _is_overdue(backlog, track, now_ms)
    if not reader.members and not (is_overdue and _is_crash_loop(reader, position, track, now_ms)):
        return "stopped" if is_overdue or not _may_read_without_members(reader, track) else "behind"
    if not is_overdue:
        return "behind"
    if reader.subscribes and reader.members and position.owner is None and not track.is_stuck:
        return "stopped"
    return "blocked" if backlog.is_blocked else "stuck"


def _may_read_without_members(reader: Reader, track: _Track) -> bool:
    """Consumers that assign partitions to themselves, and workers over HTTP, are no members."""
    return not reader.subscribes and (track.read > track.older.read or track.jobs.held > 0)


def _without_backlog(reader: Reader, position: Position, backlog: Backlog, lag: _Lag) -> Status:
    if lag.unread:
        return "delayed"
    return "out-of-range" if reader.kind != "queue" and (position.offset or 0) > backlog.end else "caught-up"


def _is_overdue(backlog: Backlog, track: _Track, now_ms: int) -> bool:
    """Return whether a partition's records have waited longer than those of a healthy reader do."""
    since_ms = max(_since_ms(backlog, track), track.joined_ms or 0) or now_ms
    allowed_s = STUCK_S_MAX if track.jobs.held else min(STUCK_S_MAX, max(STUCK_S, 2 * track.waited_s))
    turn_s = min(TURN_S_MAX, max(0.0, (track.busy_ms - since_ms) / 1000))
    return track.is_stuck or (now_ms - since_ms) / 1000 >= allowed_s + turn_s


def _is_crash_loop(reader: Reader, position: Position, track: _Track, now_ms: int) -> bool:
    """Return whether consumers have lately come and gone without any progress in the partition."""
    is_recent = now_ms - reader.left_ms < 1000 * CRASH_LOOP_S
    return position.offset is not None and reader.left_ms > track.first_left_ms and is_recent


def _risk(
    backlog: Backlog, offsets_expire_ms: int | None, committed_ms: int | None, now_ms: int
) -> tuple[Risk, int | None]:
    """Return the first of the deadlines that are near."""
    near: list[tuple[int, Risk]] = []
    if backlog.retention_ms is not None and backlog.aged_from_ms is not None:
        near += _if_near(backlog.aged_from_ms, backlog.aged_from_ms + backlog.retention_ms, "time", now_ms)
    if offsets_expire_ms is not None:
        near += _if_near(committed_ms or 0, offsets_expire_ms, "offsets", now_ms)
    if near:
        until_ms, risk = min(near)
        return risk, until_ms
    return "size" if backlog.is_large else "", None


def _if_near(from_ms: int, until_ms: int, risk: Risk, now_ms: int) -> list[tuple[int, Risk]]:
    return [(until_ms, risk)] if until_ms - now_ms <= min(WARNING_MS_MAX, (until_ms - from_ms) // 2) else []
