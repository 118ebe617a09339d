"""Summarizes the late records among the waiting dead letters of a Streams application, for commands and the console."""

from contextlib import aclosing, suppress
from typing import NamedTuple

from ottla.common.dead_letters import (
    STREAMS_GRACE_HEADER,
    STREAMS_HEADERS,
    STREAMS_MOVER_HEADER,
    application_topic,
    grace_text,
    retry_group,
)
from ottla.common.messages import counted

from .cluster.metadata import Cluster
from .dead_letters import error_headers, read_from, retried_offsets
from .errors import NotAuthorized

READ_MAX = 10_000
"""Only so many dead letters are read."""
GRACE_MS_MAX = 86_400_000
"""A record that needs a longer grace period more likely has a wrong time, so that period is not suggested."""


class LateRecords(NamedTuple):
    """How many late ``records`` of a step wait as dead letters, and why.

    ``unexplained`` of them name no earlier record that made them late, and ``outdated`` ones need more than
    GRACE_MS_MAX. The grace period ``grace_ms`` would have included the others. Unless ``exact``, not all dead letters
    were read.
    """

    step: str
    records: int
    grace_ms: int
    exact: bool
    unexplained: int
    outdated: int

    def describe(self) -> str:
        count = f"{'' if self.exact else 'at least '}{counted(self.records, 'late record')}"
        delayed, grace = self.records - self.unexplained - self.outdated, f"grace={grace_text(self.grace_ms)}"
        if delayed == self.records:
            return f"{self.step} has {count}, which {grace} would have included."
        causes = {
            f"{grace} would have included {delayed:,}.": delayed,
            f"{self.unexplained:,} either followed an idle partition or were delayed across a restart; ottla streams "
            "reset includes such records, or finds the grace period that they need.": self.unexplained,
            f"{self.outdated:,} would need over a day, so a time may be wrong; ottla streams dead names each record, "
            "and the one that made it late.": self.outdated,
        }
        return " ".join([f"{self.step} has {count}.", *(text for text, number in causes.items() if number)])


def _summary(step: str, periods: list[int | None], exact: bool) -> LateRecords:
    """``periods`` has the grace period that each record needs, or None if its cause is unknown."""
    needed = [period for period in periods if period is not None]
    short = [period for period in needed if period <= GRACE_MS_MAX]
    unexplained, outdated = len(periods) - len(needed), len(needed) - len(short)
    return LateRecords(step, len(periods), max(short, default=0), exact, unexplained, outdated)


async def late_records(cluster: Cluster, application: str) -> list[LateRecords]:
    """Return the steps with late records, or none if the user may not read the dead letters. Raises OttlaError."""
    periods: dict[str, list[int | None]] = {}
    topic, count = application_topic(application), 0
    with suppress(NotAuthorized):
        retried = await retried_offsets(cluster, topic, retry_group(application))
        async with aclosing(read_from(cluster, topic, retried)) as records:
            async for record in records:
                headers = dict(record.headers)
                grace = headers.get(STREAMS_GRACE_HEADER) or b""
                if grace.isdigit() and len(grace) < 20:
                    step = error_headers(record, *STREAMS_HEADERS).get("step", "")
                    periods.setdefault(step, []).append(int(grace) if STREAMS_MOVER_HEADER in headers else None)
                if (count := count + 1) == READ_MAX:
                    break
    return [_summary(step, some, count < READ_MAX) for step, some in sorted(periods.items())]
