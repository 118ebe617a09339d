"""Summarizes the late records among the waiting dead letters of a Streams application, for commands and the console."""

from contextlib import aclosing, suppress
from typing import NamedTuple

from ottla.common.dead_letters import STREAMS_GRACE_HEADER, STREAMS_HEADERS, application_topic, grace_text, retry_group
from ottla.common.messages import counted

from .cluster.metadata import Cluster
from .dead_letters import error_headers, read_from, retried_offsets
from .errors import NotAuthorized

READ_MAX = 10_000
"""Only so many dead letters are read."""


class LateRecords(NamedTuple):
    """How many late ``records`` of a step wait as dead letters, and the grace period that would have included them.

    Unless ``exact``, there may be more, because not all dead letters were read.
    """

    step: str
    records: int
    grace_ms: int
    exact: bool

    def describe(self) -> str:
        count = f"{'' if self.exact else 'at least '}{counted(self.records, 'late record')}"
        return f"{self.step} has {count}, which grace={grace_text(self.grace_ms)} would have included."


async def late_records(cluster: Cluster, application: str) -> list[LateRecords]:
    """Return the steps with late records, or none if the user may not read the dead letters. Raises OttlaError."""
    periods: dict[str, list[int]] = {}
    topic, count = application_topic(application), 0
    with suppress(NotAuthorized):
        retried = await retried_offsets(cluster, topic, retry_group(application))
        async with aclosing(read_from(cluster, topic, retried)) as records:
            async for record in records:
                grace = dict(record.headers).get(STREAMS_GRACE_HEADER) or b""
                if grace.isdigit() and len(grace) < 20:
                    periods.setdefault(error_headers(record, *STREAMS_HEADERS).get("step", ""), []).append(int(grace))
                if (count := count + 1) == READ_MAX:
                    break
    return [LateRecords(step, len(some), max(some), count < READ_MAX) for step, some in sorted(periods.items())]
