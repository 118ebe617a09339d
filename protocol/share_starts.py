"""Where a share group begins to read a topic, as Kafka's config ``share.auto.offset.reset`` says it.

The value is "earliest", "latest", or "by_duration:" and a duration of ISO 8601, such as "by_duration:PT1H": the first
record of the last hour. The metadata quorum decides by these rules, so released ones never change.
"""

import re

from .offsets import EARLIEST, LATEST

BY_DURATION = "by_duration:"
START_MAX = 100
"""Limit of the characters of a value."""
START_SHOWN = "earliest, latest, or by_duration: with an ISO 8601 duration, such as by_duration:PT1H"

_NUMBER = "([-+]?[0-9]+)"
_DURATION = re.compile(
    rf"([-+]?)P(?=[^T]|T.)(?:{_NUMBER}D)?(?:T(?=.)(?:{_NUMBER}H)?(?:{_NUMBER}M)?(?:{_NUMBER}(?:[.,]([0-9]{{0,9}}))?S)?)?",
    re.ASCII | re.IGNORECASE,
)
"""As ``java.time.Duration`` reads it: each number may have a sign, and there are no years, months and weeks."""
_SECONDS = 86_400, 3_600, 60, 1
_SECONDS_MAX = 2**63 - 1


def is_start(value: str) -> bool:
    """Return whether this is where a share group can begin."""
    return value in (EARLIEST, LATEST) or duration_ms(value) is not None


def duration_ms(value: str) -> int | None:
    """Return the duration of a "by_duration:" in milliseconds, or None if it is none, or negative."""
    found = _DURATION.fullmatch(value, len(BY_DURATION)) if value.startswith(BY_DURATION) else None
    if found is None or len(value) > START_MAX:
        return None
    sign, *numbers, fraction = found.groups()
    nanoseconds = sum(int(number or 0) * seconds for number, seconds in zip(numbers, _SECONDS, strict=True)) * 10**9
    if fraction:
        nanoseconds += int(fraction.ljust(9, "0")) * (-1 if numbers[-1].startswith("-") else 1)
    nanoseconds *= -1 if sign == "-" else 1
    return nanoseconds // 10**6 if 0 <= nanoseconds <= _SECONDS_MAX * 10**9 else None
