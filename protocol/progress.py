"""The progress of a reader: a consumer group, a queue, a Streams application or a sink connector.

A group's coordinator computes one record for each partition (broker/progress). All views only add these records up
with ``total``, and display them. So the rules for sums, warnings and their wording exist once, here.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Any, Literal, get_args

import msgspec

from ottla.common.messages import counted, show_duration
from ottla.log.model import Offset

from .message import GroupId, Message, Name

Status = Literal[
    "caught-up",
    "delayed",
    "uncommitted",
    "unknown",
    "behind",
    "paused",
    "unsubscribed",
    "stopped",
    "out-of-range",
    "blocked",
    "stuck",
]
"""In the order of their urgency."""
Risk = Literal["time", "size", "offsets", ""]
Kind = Literal["group", "queue", "streams", "connector", "retries"]

_URGENCY = {status: rank for rank, status in enumerate(get_args(Status))}
STALLED = frozenset({"stuck", "blocked", "stopped"})
NAMED_MAX = 4
_COUNTS = attrgetter("partitions", "unknown", "lag", "expired", "dead")


class Progress(Message, gc=False):
    """A group's progress in one partition, or the sum for several. None means unknown, or that there is no such time.

    * ``topic``, ``partition``: "" and None in a sum over several.
    * ``kind``: "group", "queue", "streams", "connector", or "retries" for the position in a topic of dead letters.
    * ``status``: such as "caught-up", "behind", "stuck", "stopped" or "unknown". A sum has the most urgent status of
      its parts, and ``named`` has the first of the ``affected`` partitions with it.
    * ``partitions``: how many partitions it covers. The figures of ``unknown`` ones are missing from all sums.
    * ``lag``: the unread records, or a queue's unfinished jobs. ``expired``: those that were deleted unread.
      ``dead``: the jobs that were given up lately.
    * ``behind_s``: the age of the oldest unread record; 0 if there is none.
    * ``progress_ms``: when the group last advanced. ``since_ms``: since when records have waited without any progress.
    * ``read_per_s``, ``written_per_s``: how fast the group's position and the end of the log advance.
    * ``risk``: "time" or "size" if that retention will soon delete unread records, or "offsets" if the group's offsets
      expire first. ``expires_ms``: the time for it.
    * ``member``, ``client``, ``host``: who has the partition, or the first of the ``named`` ones.
    * ``committed``, ``first``, ``end``: a partition's position, its first unread record, and its high watermark.
    """

    group: str
    topic: str
    partition: int | None
    kind: Kind
    status: Status
    members: int = 0
    partitions: int = 1
    unknown: int = 0
    lag: int = 0
    expired: int = 0
    behind_s: float | None = None
    progress_ms: int | None = None
    since_ms: int | None = None
    read_per_s: float | None = None
    written_per_s: float | None = None
    risk: Risk = ""
    expires_ms: int | None = None
    member: str | None = None
    client: str | None = None
    host: str | None = None
    committed: Offset | None = None
    first: Offset | None = None
    end: Offset | None = None
    affected: int = 1
    named: tuple[tuple[str, int], ...] = ()
    dead: int = 0

    @property
    def known_lag(self) -> int | None:
        """The lag, or None if a part of it is unknown."""
        return None if self.unknown else self.lag

    def time_to_catch_up_s(self) -> float | None:
        """Return the time to read the lag at the current rates, or None if these are unknown or it does not fall."""
        if self.status != "behind" or self.unknown or self.read_per_s is None or self.written_per_s is None:
            return None
        gain_per_s = self.read_per_s - self.written_per_s
        return round(self.lag / gain_per_s, 1) if gain_per_s > 0 else None


class ProgressQuery(Message):
    """Asks a node for the progress of the groups that it coordinates.

    For ``group``, it measures each partition now. Otherwise it returns its latest sums by group and topic, of ``topic``
    or of all topics.
    """

    group: GroupId | None = None
    topic: Name = ""


class ProgressCoverage(Message):
    """Of the ``total`` partitions of `__consumer_offsets`, those whose groups a node has measured completely."""

    measured: tuple[int, ...]
    total: int


def is_complete(coverages: Sequence[ProgressCoverage]) -> bool:
    """Return whether the reports of these nodes together have all groups of the cluster."""
    measured = {number for each in coverages for number in each.measured}
    return bool(coverages) and len(measured) >= max(each.total for each in coverages)


# --- sums -------------------------------------------------------------------------------------------------------------


def unknown_of(progress: Progress) -> Progress:
    """Return the record without its figures, for when they are out of date."""
    group, topic, partition, count = progress.group, progress.topic, progress.partition, progress.partitions
    return Progress(group, topic, partition, progress.kind, "unknown", progress.members, count, count)


def of_lag(group: str, topic: str, partition: int | None, kind: Kind, lag: int | None, expired: int = 0) -> Progress:
    """Return the record for a lag that follows from offsets alone."""
    if lag is None:
        return Progress(group, topic, partition, kind, "unknown", unknown=1)
    status: Status = "behind" if lag or expired else "caught-up"
    return Progress(group, topic, partition, kind, status, lag=lag, expired=expired, behind_s=None if lag else 0.0)


def total(parts: Sequence[Progress]) -> Progress:
    """Add up at least one record, or sums of records, of one group."""
    worst = max(parts, key=lambda each: _URGENCY[each.status])
    alike = sorted((each for each in parts if each.status == worst.status), key=_longest_first)
    at_risk = min((each for each in parts if each.risk), key=lambda each: each.expires_ms or 0, default=worst)
    partitions, unknown, lag, expired, dead = map(sum, zip(*map(_COUNTS, parts), strict=True))
    return Progress(
        group=worst.group,
        topic=worst.topic if all(each.topic == worst.topic for each in parts) else "",
        partition=None,
        kind=worst.kind,
        status=worst.status,
        members=worst.members,
        partitions=partitions,
        unknown=unknown,
        lag=lag,
        expired=expired,
        dead=dead,
        behind_s=_behind_s(parts),
        progress_ms=max((each.progress_ms for each in parts if each.progress_ms is not None), default=None),
        since_ms=_since_ms(alike),
        read_per_s=_rate([each.read_per_s for each in parts]),
        written_per_s=_rate([each.written_per_s for each in parts]),
        risk=at_risk.risk,
        expires_ms=at_risk.expires_ms,
        member=alike[0].member,
        client=alike[0].client,
        host=alike[0].host,
        affected=sum(each.affected for each in alike),
        named=tuple(key for each in alike[:NAMED_MAX] for key in _named(each))[:NAMED_MAX],
    )


def _behind_s(parts: Sequence[Progress]) -> float | None:
    """Return the largest age among the known partitions. Records that a member may have skipped do not count."""
    known = [each for each in parts if each.unknown < each.partitions]
    ages = [each.behind_s for each in known if each.status != "uncommitted"]
    return None if None in ages or not known else max((age or 0.0 for age in ages), default=0.0)


def totals_by_group(parts: Sequence[Progress]) -> list[Progress]:
    """Add up the records of each group. The most urgent group is first."""
    by_group: dict[str, list[Progress]] = {}
    for each in parts:
        by_group.setdefault(each.group, []).append(each)
    return sorted(map(total, by_group.values()), key=most_urgent_first)


def most_urgent_first(progress: Progress) -> tuple[bool, bool, bool, float, int, str]:
    """Return a sort key: losses, then stuck groups, then by the age of the oldest unread record."""
    is_stuck = progress.status in ("stuck", "blocked", "out-of-range")
    has_loss = bool(progress.expired or progress.risk or progress.dead)
    return not has_loss, not is_stuck, not progress.unknown, -(progress.behind_s or 0), -progress.lag, progress.group


def _longest_first(progress: Progress) -> tuple[float, int]:
    return -(progress.behind_s or 0), -progress.lag


def _named(progress: Progress) -> tuple[tuple[str, int], ...]:
    return progress.named if progress.partition is None else ((progress.topic, progress.partition),)


def _since_ms(alike: Sequence[Progress]) -> int | None:
    """Return when the first partition got stuck. A stopped group may since have worked on others."""
    since_ms = min((each.since_ms for each in alike if each.since_ms is not None), default=None)
    if since_ms is None or alike[0].status != "stopped":
        return since_ms
    return max(since_ms, *(each.progress_ms or 0 for each in alike))


def _rate(rates: Sequence[float | None]) -> float | None:
    known = [each for each in rates if each is not None]
    return round(sum(known), 3) if len(known) == len(rates) else None


# --- wording ----------------------------------------------------------------------------------------------------------


def summary(progress: Progress) -> str:
    """Return the state in a few words. If ``since_ms`` is set, a view appends "since" and that time in its own zone."""
    noun = _words(progress)[0]
    if progress.status in ("caught-up", "unknown"):
        return progress.status.replace("-", " ")
    if progress.kind == "retries":
        return f"{counted(progress.lag, 'dead letter')} not retried"
    lag = counted(progress.lag, noun)
    without_age = {
        "delayed": f"caught up, with {counted(progress.lag, 'delayed job')}",
        "uncommitted": f"no commit yet in {_where(progress)}, so {lag} may be unread",
        "out-of-range": f"its offset is beyond the end of {_where(progress)}, so it will skip or repeat records",
    }
    if progress.status in without_age:
        return without_age[progress.status]
    amount = lag if progress.behind_s is None else show_duration(progress.behind_s)
    behind = f"{'at least ' if progress.unknown else ''}{amount} behind"
    if progress.expired and not progress.lag:
        behind = f"its backlog of {counted(progress.expired, noun)} has expired"
    if (reason := cause(progress)) is None:
        return behind + _trend(progress)
    return f"{behind}, {reason}{' and no progress' if progress.status == 'stopped' and progress.since_ms else ''}"


def cause(progress: Progress) -> str | None:
    """Return why a group makes no progress, or None if it does."""
    topics = ", ".join(dict.fromkeys(topic for topic, _ in _named(progress)))
    return {
        "unsubscribed": f"no member subscribes to {topics}",
        "stuck": f"stuck on {_where(progress)}",
        "blocked": f"waiting for an open transaction in {_where(progress)}",
        "stopped": "no worker" if progress.kind == "queue" else "no consumer",
        "paused": "paused",
    }.get(progress.status)


def _where(progress: Progress) -> str:
    named = _named(progress)
    more = f" and {progress.affected - len(named):,} more" if progress.affected > len(named) else ""
    if not progress.topic:
        return ", ".join(f"{topic}-{number}" for topic, number in named) + more
    numbers = ", ".join(str(number) for _, number in sorted(named))
    return f"partition{'s' if progress.affected > 1 else ''} {numbers}{more}"


TREND_S = 10.0
"""A group that is less behind only has the records between two commits, so its rates show no trend."""


def _trend(progress: Progress) -> str:
    read, written = progress.read_per_s, progress.written_per_s
    if (progress.behind_s or 0) < TREND_S or read is None or written is None or progress.unknown:
        return ""
    if (catch_up_s := progress.time_to_catch_up_s()) is not None:
        return f", catches up in about {show_duration(max(1, catch_up_s))}"
    return ", and not catching up"


def loss_warning(progress: Progress) -> str | None:
    """Return a sentence about the records that were deleted unread, if there are any."""
    if not progress.expired:
        return None
    noun, unread = _words(progress)
    return f"{counted(progress.expired, noun)} {'was' if progress.expired == 1 else 'were'} deleted {unread}."


def risk_warning(progress: Progress, now_ms: int) -> str | None:
    """Return a sentence about the records that retention will soon delete unread, if there are any."""
    noun, unread = _words(progress)
    if progress.expires_ms is not None:
        left_s = (progress.expires_ms - now_ms) / 1000
        when = f"in {show_duration(left_s)}" if left_s >= 1 else "at any moment"
        if progress.risk == "offsets":
            return f"Its offsets expire {when}. Kafka's consumers then skip the unread records, or repeat all."
        return f"Retention deletes {unread} {noun}s {when}."
    return f"The {unread} {noun}s are near retention.bytes, which deletes the oldest." if progress.risk else None


def dead_warning(progress: Progress) -> str | None:
    """Return a sentence about the jobs that were given up lately, if there are any."""
    verb = "was" if progress.dead == 1 else "were"
    return f"{counted(progress.dead, 'job')} {verb} given up lately." if progress.dead else None


def _words(progress: Progress) -> tuple[str, str]:
    return ("job", "unfinished") if progress.kind == "queue" else ("record", "unread")


def warnings_of(progress: Progress, now_ms: int) -> list[str]:
    """Return a sentence for what the group has lost, for what it may lose, and for figures that are missing."""
    unknown = f"The lag in {counted(progress.unknown, 'partition')} is unknown, because a node does not respond."
    found = loss_warning(progress), risk_warning(progress, now_ms), dead_warning(progress)
    return [*filter(None, found), *[unknown] * bool(progress.unknown)]


class ProgressDocument(Progress, array_like=False):
    """A group's progress in one partition, or a sum. See docs/reference/progress.md for each field.

    ``summary`` states it in words, and ``warnings`` names losses and missing figures.
    """

    catch_up_s: float | None = None
    summary: str = ""
    warnings: Sequence[str] = ()


def document_of(progress: Progress, now_ms: int) -> ProgressDocument:
    """Return a record with its wording, as HTTP and the commands show it."""
    fields = msgspec.structs.astuple(progress)
    return ProgressDocument(*fields, progress.time_to_catch_up_s(), summary(progress), warnings_of(progress, now_ms))  # type: ignore[call-arg]


def json_of(progress: Progress | None, now_ms: int) -> dict[str, Any] | None:
    """Return ``document_of`` as a dict."""
    return None if progress is None else msgspec.structs.asdict(document_of(progress, now_ms))
