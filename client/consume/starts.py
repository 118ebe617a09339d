"""Parses the options ``start`` of consumers and queues, and ``since`` and ``until`` of tables."""

from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple

from ottla.log.model import TopicPartition
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import EARLIEST, LATEST
from ottla.protocol.share_groups import BY_DURATION, duration_ms, is_start

from ..cluster.limits import OFFSET_MAX
from ..errors import ConfigError
from .arguments import check_offset, is_whole, pair
from .times import parse_time

Start = str | int | datetime | timedelta | Mapping[int, int] | Mapping[tuple[str, int], int]
"""Either "earliest", "latest", a time, a duration before now, an offset, or offsets by partition."""
START_HINT = (
    'Give "earliest", "latest", a time such as "-1h" or "2026-11-01T00:00Z", a datetime, a timedelta, or offsets by '
    "partition."
)
_MS = timedelta(milliseconds=1)
_EPOCH = datetime.fromtimestamp(0, UTC)


class Time(NamedTuple):
    """A time in milliseconds: before now if ``is_relative``, and otherwise since 1970."""

    ms: int
    is_relative: bool

    def timestamp_ms(self, now_ms: int) -> int:
        """Return this time in milliseconds since 1970. A relative time counts back from ``now_ms``."""
        return max(0, now_ms - self.ms if self.is_relative else self.ms)


Offsets = dict[int | TopicPartition, int]
ParsedStart = str | int | Time | Offsets
"""Text is EARLIEST or LATEST, and a number is the offset in each partition."""


def parse_start(given: Any, name: str = "start") -> ParsedStart:
    """Parse any form of ``Start``. A datetime without a time zone is in UTC. Raises ConfigError."""
    if isinstance(given, timedelta):
        return Time(abs(given) // _MS, is_relative=True)
    if isinstance(given, datetime):  # rounded up, so that no earlier record is included
        return Time(-((_EPOCH - given.replace(tzinfo=given.tzinfo or UTC)) // _MS), is_relative=False)
    if isinstance(given, str) and (found := _parse_text(given)) is not None:
        return found
    if is_whole(given):
        check_offset(given)
        return int(given)
    if isinstance(given, Mapping) and all(isinstance(key, tuple) or str(key).isdecimal() for key in given):
        for offset in given.values():
            check_offset(offset)
        # JSON turns the numbers of partitions into text.
        return {pair(key) if isinstance(key, tuple) else int(key): offset for key, offset in given.items()}
    raise ConfigError(f"{name} is {given!r:.100}.", hint=START_HINT)


def _parse_text(text: str) -> str | Time | None:
    if (end := with_plain_end(text)) in (EARLIEST, LATEST):
        return end
    if (ago_ms := duration_ms(text)) is not None:
        return Time(ago_ms, is_relative=True)
    with suppress(ValueError):
        if text.removeprefix("@").startswith("-"):
            return Time(OFFSET_MAX - parse_time(text, OFFSET_MAX), is_relative=True)
        return Time(parse_time(text, 0), is_relative=False)
    return None


def share_group_start(given: Start) -> str:
    """Convert the option ``start`` to ``share.auto.offset.reset``. Raises ConfigError for an offset or a fixed time."""
    if isinstance(given, str) and is_start(given):
        return given
    start = parse_start(given)
    if isinstance(start, str):
        return start
    if isinstance(start, Time) and start.is_relative:
        return f"{BY_DURATION}PT{start.ms / 1000:.6f}S"
    raise ConfigError(
        f"start is {given!r:.100}, but a queue cannot begin at an offset or a fixed time.",
        hint='Give "earliest", "latest", or a duration such as "-1h". To skip or repeat jobs: ottla group seek.',
    )
