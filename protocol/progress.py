"""The progress of a reader: a consumer group, a queue, a Streams application or a sink connector.

A group's coordinator computes one record for each partition (broker/progress). All views only add these records up
with ``total``, and display them. Their wording is in client/administration/progress_texts.py.
"""

from collections.abc import Sequence
from operator import attrgetter
from typing import Literal, get_args

from msgspec.structs import replace

from ottla.common.figures import Bound, Figure, at_least, at_most, figure_of, sum_of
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
_COUNTS = attrgetter("partitions", "unknown", "lag", "expired", "given_up", "dropped")


class Progress(Message, gc=False):
    """A group's progress in one partition, or the sum for several. None means unknown, or that there is no such time.

    * ``topic``, ``partition``: "" and None in a sum over several.
    * ``kind``: "group", "queue", "streams", "connector", or "retries" for the position in a topic of dead letters.
    * ``status``: such as "caught-up", "behind", "stuck", "stopped" or "unknown". A sum has the most urgent status of
      its parts, and ``named`` has the first of the ``affected`` partitions with it.
    * ``partitions``: how many partitions it covers. The figures of ``unknown`` ones are missing from all sums.
    * ``lag``: the unread records, or a queue's unfinished jobs. ``expired``: those that were deleted unread.
      ``lag_bound`` is "at-most" if transaction markers or the gaps of compaction may count in ``lag``.
    * ``dead``: a queue's dead letters that still wait. ``dead_bound`` says whether that is exact. ``given_up``: the
      jobs that it has given up lately, whether they were retried since or not. ``dropped``: the same, if it
      has no dead-letter topic.
    * ``behind_s``: the age of the oldest unread record; 0 if there is none.
    * ``progress_ms``: when the group last advanced. ``since_ms``: since when records have waited without any progress.
    * ``read_per_s``, ``written_per_s``: how fast the group's position and the end of the log advance.
    * ``risk``: "time" or "size" if that retention will soon delete unread records, or "offsets" if the group's offsets
      expire first. ``expires_ms``: the time for it.
    * ``member``, ``client``, ``host``: who has the partition, or the first of the ``named`` ones.
    * ``committed``, ``first``, ``end``: a partition's position, its first unread record, and its high watermark.
    * ``waits_for_member``: the partition makes no progress because its member is stuck on another one. In a
      sum, that is so for some partition.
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
    dead_bound: Bound = "exact"
    given_up: int = 0
    dropped: int = 0
    lag_bound: Bound = "exact"
    waits_for_member: bool = False

    @property
    def lag_figure(self) -> Figure:
        """The lag, which is a lower bound if a part of it is unknown."""
        if self.unknown:
            return at_least(self.lag if self.lag_bound in ("exact", "at-least") else 0)
        return figure_of(self.lag, self.lag_bound)

    @property
    def whole_lag(self) -> Figure:
        """The lag, which is unknown if a part of it is."""
        return figure_of(self.known_lag, self.lag_bound)

    @property
    def dead_letters(self) -> Figure:
        """The dead letters of a queue that still wait."""
        return figure_of(self.dead, self.dead_bound)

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
    dead_bound: Bound = "unknown" if progress.kind == "queue" else "exact"
    about = group, topic, partition, progress.kind
    return Progress(*about, "unknown", progress.members, count, count, dead_bound=dead_bound)


def of_lag(group: str, topic: str, partition: int | None, kind: Kind, lag: int | None, expired: int = 0) -> Progress:
    """Return the record for a lag that follows from offsets alone."""
    unknown = unknown_of(Progress(group, topic, partition, kind, "unknown"))
    if lag is None:
        return unknown
    return replace(
        unknown,
        status="behind" if lag or expired else "caught-up",
        unknown=0,
        lag=lag,
        lag_bound=at_most(lag).bound,
        expired=expired,
        behind_s=None if lag else 0.0,
    )


def total(parts: Sequence[Progress]) -> Progress:
    """Add up at least one record, or sums of records, of one group."""
    worst = max(parts, key=lambda each: _URGENCY[each.status])
    alike = sorted((each for each in parts if each.status == worst.status), key=_longest_first)
    at_risk = min((each for each in parts if each.risk), key=lambda each: each.expires_ms or 0, default=worst)
    partitions, unknown, lag, expired, given_up, dropped = map(sum, zip(*map(_COUNTS, parts), strict=True))
    dead = _dead_letters(parts)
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
        dead=dead.value or 0,
        dead_bound=dead.bound,
        given_up=given_up,
        dropped=dropped,
        lag_bound="at-most" if any(each.lag_bound == "at-most" for each in parts) else "exact",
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
        waits_for_member=any(each.waits_for_member for each in parts),
        affected=sum(each.affected for each in alike),
        named=tuple(key for each in alike[:NAMED_MAX] for key in named_partitions(each))[:NAMED_MAX],
    )


def _dead_letters(parts: Sequence[Progress]) -> Figure:
    return sum_of(each.dead_letters for each in parts if each.kind == "queue")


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
    has_loss = bool(progress.expired or progress.risk or progress.dead or progress.dropped)
    return not has_loss, not is_stuck, not progress.unknown, -(progress.behind_s or 0), -progress.lag, progress.group


def _longest_first(progress: Progress) -> tuple[float, int]:
    return -(progress.behind_s or 0), -progress.lag


def named_partitions(progress: Progress) -> tuple[tuple[str, int], ...]:
    """Return the first partitions that have the status of a record or a sum."""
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
