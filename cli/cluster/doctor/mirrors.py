"""Checks mirrors, and the cluster's role."""

import asyncio
from collections.abc import Collection, Iterator
from typing import TYPE_CHECKING

from ottla.client.errors import NotAuthorized, OttlaError, TopicNotFound
from ottla.common.messages import visible
from ottla.protocol.mirrors import STATE_PREFIX, mirror_in

from ...sdk import advise
from .findings import ADVICE, ERROR, WARNING, DoctorFinding

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.client.reports.mirrors import MirrorReport
    from ottla.protocol.metadata import TopicMetadata


MIRRORS_S = 5.0
"""The time for reading the state of a mirror, whose partition may have no leader."""


def role_problems(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report an unfinished switch, or a deposed primary."""
    what = f"This cluster's role: {cluster.site.summary}."
    if cluster.site.switch:
        yield DoctorFinding(ERROR, what, "If the switch was interrupted: ottla mirror switch --cancel")
    elif cluster.site.role == "deposed":
        yield DoctorFinding(ERROR, what, "ottla mirror run makes it the standby. See its log, and: ottla mirror show")


async def examine_mirrors(client: "Client", topics: "tuple[TopicMetadata, ...]") -> list[DoctorFinding]:
    """Report the problems of each mirror that writes one of ``topics``."""
    mirrors = sorted({mirror_in(topic.configs) for topic in topics} - {""})
    names = {topic.name for topic in topics}
    found = await asyncio.gather(*(_examine_mirror(client, mirror, names) for mirror in mirrors))
    return [DoctorFinding(each.severity, visible(each.what), visible(each.then)) for some in found for each in some]


async def _examine_mirror(client: "Client", name: str, topics: Collection[str]) -> list[DoctorFinding]:
    from ottla.client.reports.mirrors import describe_mirror

    try:
        async with asyncio.timeout(MIRRORS_S):
            if STATE_PREFIX + name not in topics:  # the error tells a hidden topic from a deleted one
                await client.admin.describe_topic(STATE_PREFIX + name, current=True)
            return [*_mirror_problems(await describe_mirror(client, name, topics))]
    except TopicNotFound:
        what = f"Topics of the mirror {name} are read-only, but its state in {STATE_PREFIX}{name} is missing."
        return [DoctorFinding(ERROR, what, f"Start the mirror again: ottla mirror run --name {name}")]
    except (OttlaError, TimeoutError) as error:
        reason = str(error.args[0]).rstrip(".") if error.args else "its state was not read in time"
        hint = advise(error, "") if isinstance(error, NotAuthorized) else None
        then = hint or f"To see it: ottla mirror show --name {name}"
        return [DoctorFinding(WARNING, f"The mirror {name} was not examined: {reason}.", then)]


def _mirror_problems(report: "MirrorReport") -> Iterator[DoctorFinding]:
    show = f"ottla mirror show --name {report.name}"
    if report.state == "running" and report.is_lagging:  # in the other states, a notice has the cause
        since = (
            "has had no complete cut for" if report.cut_age_s is not None else "has not finished its first copy after"
        )
        what = f"The mirror {report.name} {since} {report.lag_s:,.0f} s."
        yield DoctorFinding(ERROR, what, f"A failover now would lose data. To see what is behind: {show}")
    promoted = set(report.promoted)
    for notice in report.notices:
        # Records that the source gets after a promotion never arrive. A healthy mirror may have the other notices.
        is_error = notice.blocks or notice.is_error
        severity = ERROR if is_error else ADVICE if promoted.isdisjoint(notice.topics) else WARNING
        yield DoctorFinding(severity, f"Mirror {report.name}: {notice.problem}", notice.remedy or f"See: {show}")
