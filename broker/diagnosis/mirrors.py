"""Reports the problems of mirrors, and of the cluster's role."""

from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from ottla.protocol.mirrors import STATE_PREFIX
from ottla.protocol.problems import Severity
from ottla.protocol.sites import Site

from .findings import ADVICE, ERROR, WARNING, Finding, Need

if TYPE_CHECKING:
    from ottla.client.reports.mirrors import MirrorReport


def role_problems(site: Site) -> Iterator[Finding]:
    """Report an unfinished switch, or a deposed primary."""
    text = f"This cluster's role: {site.summary}."
    if site.switch:
        remedy = "If the switch was interrupted: ottla mirror switch --cancel"
        yield Finding(ERROR, "OTTLA-NOT-PRIMARY", "cluster", text, remedy)
    elif site.role == "deposed":
        remedy = "ottla mirror run makes it the standby cluster. See its log, and: ottla mirror show"
        yield Finding(ERROR, "OTTLA-NOT-PRIMARY", "cluster", text, remedy)


def mirror_problems(reports: "Mapping[str, MirrorReport | None]") -> Iterator[Finding]:
    """Report the problems of each mirror. Its report is None if its state is missing."""
    for name, report in reports.items():
        need: Need = ("read", "topic", STATE_PREFIX + name)
        for severity, code, text, remedy in _of_mirror(name, report):
            yield Finding(severity, code, f"mirror:{name}", text, remedy, needs=(need,))


def _of_mirror(name: str, report: "MirrorReport | None") -> Iterator[tuple[Severity, str, str, str]]:
    if report is None:
        text = f"Topics of the mirror {name} are read-only, but its state in {STATE_PREFIX}{name} is missing."
        yield ERROR, "OTTLA-MIRROR-BEHIND", text, f"Start the mirror again: ottla mirror run --name {name}"
        return
    show = f"ottla mirror show --name {name}"
    if report.state == "running" and report.is_lagging:  # in the other states, a notice has the cause
        since = "has not reached its first cut after" if report.cut_age_s is None else "has had no complete cut for"
        text = f"The mirror {name} {since} {report.lag_s:,.0f} s."
        yield ERROR, "OTTLA-MIRROR-BEHIND", text, f"A failover now would lose data. To see what is behind: {show}"
    promoted = set(report.promoted)
    for notice in report.notices:
        # Records that the source gets after a promotion never arrive. A healthy mirror may have the other notices.
        is_error = notice.blocks or notice.is_error
        severity: Severity = ERROR if is_error else ADVICE if promoted.isdisjoint(notice.topics) else WARNING
        code = "OTTLA-MIRROR-BEHIND" if report.state == "stopped" and is_error else "OTTLA-MIRROR-NOTICE"
        yield severity, code, f"Mirror {name}: {notice.problem}", notice.remedy or f"See: {show}"
