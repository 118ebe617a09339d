"""Positions in a log as people write them: start, end, an offset, a time, or the last N records."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from ottla.common.command_errors import UsageProblem
from ottla.protocol.log_ends import with_plain_end
from ottla.protocol.offsets import EARLIEST, LATEST


class TimestampPosition(NamedTuple):
    """A position in a log, given as a time in milliseconds since 1970."""

    timestamp_ms: int


class LastPosition(NamedTuple):
    """A position in a topic, given as a number of records before its end, in all partitions together."""

    records: int


StartPosition = str | int | TimestampPosition | LastPosition


def parse_start(text: str) -> StartPosition:
    """Convert the value of ``--from``: what ``parse_position`` accepts, or ``-N`` for the last N records."""
    count = text.removeprefix("-")
    if count != text and count.isascii() and count.isdigit() and int(count) > 0:
        return LastPosition(int(count))
    try:
        return parse_position(text, "--from")
    except UsageProblem as problem:
        if text.startswith("@"):
            raise
        raise UsageProblem(f"--from {text!r} is not start, end, an offset, -N or @TIME") from problem


def parse_position(text: str, flag: str) -> str | int | TimestampPosition:
    """Convert ``start``, ``end``, an offset or ``@TIME`` to the SDK's form. Raises UsageProblem, naming ``flag``.

    Kafka's ``earliest`` and ``latest`` are accepted too.
    """
    from ottla.client.consume.times import parse_time
    from ottla.common.clock import SystemClock

    end = with_plain_end(text)
    if end in (EARLIEST, LATEST):
        return end
    if text.isascii() and text.isdigit():
        return int(text)
    if not text.startswith("@"):
        raise UsageProblem(f"{flag} {text!r} is not start, end, an offset or @TIME")
    try:
        return TimestampPosition(parse_time(text, SystemClock().now_ms()))
    except ValueError as error:
        raise UsageProblem(f"{flag}: {error}") from error


_EXACT = re.compile(r"(?P<topic>[a-zA-Z0-9._-]{1,249}):(?P<partition>[0-9]{1,9}):(?P<offset>[0-9]{1,19})")


def parse_targets(to: Sequence[str]) -> dict[tuple[str, int], int | str] | str:
    """Parse ``--to`` into offsets by partition, or into one position for all partitions. Raises UsageProblem."""
    exact: dict[tuple[str, int], int | str] = {}
    for text in to:
        if (found := _EXACT.fullmatch(text)) and not re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d", text):
            topic_partition = found["topic"], int(found["partition"])
            if topic_partition in exact:
                raise UsageProblem(
                    f"--to names {topic_partition[0]}:{topic_partition[1]} twice",
                    hint="Give each partition one offset.",
                )
            exact[topic_partition] = int(found["offset"])
        elif re.match(r"\d{4}-\d\d-\d\d($|[T ])", text):
            raise UsageProblem(f"--to {text!r} lacks the @ of a time", hint=f"Write --to {'@' + text!r}")
        elif len(to) > 1 or (":" in text and not text.startswith("@")):
            raise UsageProblem(f"--to {text!r} is not TOPIC:PARTITION:OFFSET, and only that may be repeated")
    if exact:
        return exact
    try:
        position = parse_position(to[0], "--to")
    except UsageProblem as problem:
        if to[0].startswith("@"):
            raise
        raise UsageProblem(f"--to {to[0]!r} is not start, end, @TIME or TOPIC:PARTITION:OFFSET") from problem
    if isinstance(position, int):
        raise UsageProblem("an offset needs a partition", hint="Write --to TOPIC:PARTITION:OFFSET.")
    return position if isinstance(position, str) else to[0]
