"""Validation of the DSL's arguments: names of applications, topics and stores, and durations."""

import re
from datetime import timedelta

from ottla.client import ConfigError
from ottla.common.durations import Duration, seconds_of

_NAME = re.compile(r"[a-zA-Z0-9._-]{1,249}")


def check_name(what: str, given: object) -> None:
    """Check that ``given`` is valid as a topic name or a part of one. Raises ConfigError, which names ``what``."""
    if not isinstance(given, str) or not _NAME.fullmatch(given) or given in (".", ".."):
        raise ConfigError(f"{what} is {given!r:.100}.", hint="Use letters of ASCII, digits, '.', '_' and '-'.")


def duration_ms(name: str, given: Duration) -> int:
    """Return a duration in milliseconds, at least 1. Raises ConfigError, which names the option."""
    return max(1, round(seconds_of(name, given) * 1000))


def grace_ms(given: Duration | None, what: str = "a window") -> int:
    """Return a grace period, which has no default. Raises ConfigError."""
    if given is None:
        raise ConfigError(
            f"{what} needs a grace period.",
            hint='Add grace="1m", or however long it should wait for delayed records after its end. A longer period '
            "delays the final results, and a record that misses it becomes a dead letter.",
        )
    return duration_or_zero_ms("grace", given)


def duration_or_zero_ms(name: str, given: Duration) -> int:
    """Return a duration in milliseconds, which may be 0. Raises ConfigError, which names the option."""
    is_zero = given in (0, "0", "0s", timedelta(0)) and not isinstance(given, bool)
    return 0 if is_zero else duration_ms(name, given)
