"""`ottla mirror show`: prints the state, the lag and the problems of mirrors."""

import sys
from collections import Counter
from collections.abc import Iterable
from typing import Any

import msgspec

from ottla.client.client import Client
from ottla.client.reports.mirrors import MirrorReport, TopicReport, describe_mirrors
from ottla.common.command_errors import NotFound
from ottla.common.messages import counted, show_duration, some_of, visible
from ottla.protocol.mirror_state import Notice
from ottla.protocol.mirrors import STATE_PREFIX

from ..output import Output, show_document, show_table
from ..sdk import require_permission

START = "Start one: ottla mirror run --from HOST:PORT"


async def show(client: Client, name: str | None, output: Output) -> None:
    """Print the report of one mirror, or of all. Raises NotFound if there is none."""
    reports = [each for each in await describe_mirrors(client) if name in (None, each.name)]
    if not reports:
        await require_permission(client, "read", "topic", STATE_PREFIX + (name or "main"))  # or its state is hidden
        if name is None:
            await require_permission(client, "describe", "topic")
        raise NotFound("this cluster has no mirror." if name is None else f"there is no mirror {name}.", hint=START)
    if output is not Output.table:
        show_document([_document(each) for each in reports], output)
        return
    _show_reports(reports)
    if client.cluster.latest is not None and (site := client.cluster.latest.site).peer_id:
        _print(f"\nThis cluster's role: {site.summary}.")
        if site.is_successor and site.peer_servers:
            _print(f"To see its standby cluster: ottla mirror show --servers {','.join(site.peer_servers)}")


def _show_reports(reports: list[MirrorReport]) -> None:
    for number, report in enumerate(reports):
        _print("\n" * bool(number) + _summary(report))
        if report.topics:
            _print("")
            _show_topics(report.topics)
        if report.promoted:
            _print(f"\nPromoted: {some_of(report.promoted)}")
        if report.notices:
            _print("\n" + notices_text(report.notices))


def _show_topics(topics: list[TopicReport]) -> None:
    """Print a row for each mirrored topic. A problem that more than three topics share is printed once, below them."""
    shared = {text: count for text, count in Counter(each.problem for each in topics).items() if text and count > 3}
    rows = [
        each._asdict()
        | {"problem": "see below" if each.problem in shared else each.problem or None}
        | {"behind": None if each.problem and not each.behind else each.behind}
        for each in topics
    ]
    show_table(rows, ("topic", "partitions", "behind", "problem"))
    for text, count in shared.items():
        _print(f"\n{counted(count, 'topic')}: {text}")


def _print(text: str) -> None:
    sys.stdout.write("".join(f"{visible(line)}\n" for line in text.split("\n")))


def _document(report: MirrorReport) -> dict[str, Any]:
    topics = [each._asdict() for each in report.topics]
    return report._asdict() | {"topics": topics, "notices": msgspec.to_builtins(report.notices)}


def _summary(report: MirrorReport) -> str:
    summary = f"The mirror {report.name} of {report.source} is {report.state}."
    if report.state == "running" and report.topics and all(each.problem for each in report.topics):
        summary = f"{summary.rstrip('.')}, but copies nothing."
    if report.lag_s is None:
        return summary
    if report.cut_age_s is None:
        return f"{summary} It has no cut yet."
    summary += f" Its last cut is {show_duration(report.cut_age_s)} old, and has {counted(report.groups, 'group')}."
    return summary + (
        f" It has been incomplete for {show_duration(report.lag_s)}." if report.lag_s > report.cut_age_s else ""
    )


def notices_text(notices: Iterable[Notice]) -> str:
    """Return a line for each notice, those that prevent a planned promotion first, each with its remedy below."""
    return "\n".join(
        f"{'Problem' if each.blocks else 'Note'}: {each.problem}" + (f"\n  {each.remedy}" if each.remedy else "")
        for each in sorted(notices, key=lambda each: not each.blocks)
    )
