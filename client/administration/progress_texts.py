"""The sentences and the JSON document that describe a reader's progress. All interfaces use them."""

from collections.abc import Sequence
from typing import Any

import msgspec

from ottla.common.messages import counted, show_duration
from ottla.protocol.progress import Progress, named_partitions


def summary(progress: Progress) -> str:
    """Return the state in a few words. If ``since_ms`` is set, a view appends "since" and that time in its own zone."""
    noun = _words(progress)[0]
    if progress.status in ("caught-up", "unknown"):
        return progress.status.replace("-", " ")
    if progress.kind == "retries":
        return "marks which dead letters were retried"  # their owner has the number of those that wait
    lag = progress.lag_figure.text(noun)
    without_age = {
        "delayed": f"caught up, with {progress.lag_figure.text('delayed job')}",
        "uncommitted": f"no commit yet in {_where(progress)}, so {lag} may be unread",
        "out-of-range": f"its offset is beyond the end of {_where(progress)}, so it will skip or repeat records",
    }
    if progress.status in without_age:
        return without_age[progress.status]
    least = "at least " * bool(progress.unknown)
    behind = f"{lag if progress.behind_s is None else least + show_duration(progress.behind_s)} behind"
    if progress.expired and not progress.lag:
        behind = f"its backlog of {counted(progress.expired, noun)} has expired"
    if (reason := cause(progress)) is None:
        return behind + _trend(progress)
    return f"{behind}, {reason}{' and no progress' if progress.status == 'stopped' and progress.since_ms else ''}"


def cause(progress: Progress) -> str | None:
    """Return why a group makes no progress, or None if it does."""
    topics = ", ".join(dict.fromkeys(topic for topic, _ in named_partitions(progress)))
    return {
        "unsubscribed": f"no member subscribes to {topics}",
        "stuck": f"{'a consumer is stuck, probably' if progress.waits_for_member else 'stuck'} on {_where(progress)}",
        "behind": "waiting for a consumer that is stuck on another partition" if progress.waits_for_member else None,
        "blocked": f"waiting for an open transaction in {_where(progress)}",
        "stopped": "no worker" if progress.kind == "queue" else "no consumer",
        "paused": "paused",
    }.get(progress.status)


def _where(progress: Progress) -> str:
    named = named_partitions(progress)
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
    """Return a sentence about a queue's dead letters that still wait, or the jobs that it has dropped lately."""
    if progress.dead:
        return f"{progress.dead_letters.text('dead letter').capitalize()} wait{'s' * (progress.dead == 1)} for a retry."
    return f"{given_up_text(progress)} The queue keeps no dead letters." if progress.dropped else None


def given_up_text(progress: Progress) -> str:
    """Return a sentence about the jobs that were given up lately."""
    return f"{counted(progress.given_up, 'job')} {'was' if progress.given_up == 1 else 'were'} given up lately."


def _words(progress: Progress) -> tuple[str, str]:
    return ("job", "unfinished") if progress.kind == "queue" else ("record", "unread")


def warnings_of(progress: Progress, now_ms: int) -> list[str]:
    """Return a sentence for what the group has lost, for what it may lose, and for figures that are missing."""
    unknown = f"The lag in {counted(progress.unknown, 'partition')} is unknown, because a node does not respond."
    found = loss_warning(progress), risk_warning(progress, now_ms), dead_warning(progress)
    return [*filter(None, found), *[unknown] * bool(progress.unknown)]


class ProgressDocument(Progress, array_like=False):
    """A group's progress in one partition, or a sum. See docs/internals/progress.md for each field.

    ``summary`` states it in words, and ``warnings`` names losses and missing figures.
    """

    catch_up_s: float | None = None
    summary: str = ""
    warnings: Sequence[str] = ()


def document_of(progress: Progress, now_ms: int) -> ProgressDocument:
    """Return a record with its wording, as HTTP and the commands show it."""
    fields = msgspec.structs.astuple(msgspec.structs.replace(progress, lag_bound=progress.lag_figure.bound))
    return ProgressDocument(*fields, progress.time_to_catch_up_s(), summary(progress), warnings_of(progress, now_ms))  # type: ignore[call-arg]


def json_of(progress: Progress | None, now_ms: int) -> dict[str, Any] | None:
    """Return ``document_of`` as a dict."""
    return None if progress is None else msgspec.structs.asdict(document_of(progress, now_ms))
