"""REST handlers for a week of metrics, and for the timeline of events."""

from typing import Annotated, get_args

import msgspec

from ottla.client.errors import error_for
from ottla.log.model import BrokerId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.history import EVENTS_MAX, EventKind, ReadEventsRequest, ReadSeriesRequest, Viewer
from ottla.raft.metadata.image import ResourceType
from ottla.raft.metadata.security.decisions import CLUSTER

from ...api.security.authorization import ERRORS
from ...history.series import step_for
from ...history.timeline import shown_to
from ..authentication import current_caller
from .context import RestContext
from .documents import Unanswered

_Time = Annotated[int, msgspec.Meta(ge=0, le=2**50)]
_Name = Annotated[str, msgspec.Meta(max_length=33_000)]


class RangeQuery(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The range of ``seconds`` before ``end_ms``, which is in milliseconds since 1970. By default it ends now."""

    seconds: Annotated[int, msgspec.Meta(ge=5, le=30 * 86_400)] = 3_600
    end_ms: _Time | None = None


class SeriesQuery(RangeQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for the series of one ``topic``, ``group`` or ``node``, or else of the cluster."""

    topic: _Name = ""
    group: _Name = ""
    node: Annotated[BrokerId, msgspec.Meta(ge=1, le=2**31 - 1)] | None = None


class SeriesHistory(msgspec.Struct, kw_only=True):
    """Time series with a value for every ``step_s`` seconds from ``start_ms`` on. Null means unknown.

    ``partial`` is true for the steps that a node has not recorded, and ``lag_partial`` for those in which a part of the
    lag was unknown. If ``resolution_s`` is above ``step_s``, older values repeat. ``busiest_topics`` and
    ``lagging_groups`` had the highest peaks in the range.
    """

    start_ms: int
    end_ms: int
    step_s: int
    resolution_s: int
    series: dict[str, list[float | None]]
    partial: list[bool]
    lag_partial: list[bool]
    busiest_topics: list[str]
    lagging_groups: list[str]
    unanswered: list[Unanswered]


def _require(resource: ResourceType, name: str) -> None:
    caller = current_caller()
    if not caller.is_permitted("describe", resource, name):
        error = ERRORS.get(resource, ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
        raise error_for(error, *caller.refusal("describe", resource, name))


def _unanswered(context: RestContext, silent: dict[BrokerId, str]) -> list[Unanswered]:
    has_details = context.may_see("cluster", CLUSTER)
    return [Unanswered(node, problem if has_details else "it does not answer") for node, problem in silent.items()]


async def show_series(context: RestContext, query: SeriesQuery) -> SeriesHistory:
    """Return up to a week of metrics: of the cluster, a node, a topic or a group."""
    if query.group and (query.topic or query.node):
        raise ValueError("group cannot be combined with topic or node")
    name, history = query.topic or query.group, context.around.history
    _require("topic" if query.topic else "group" if query.group else "cluster", name or CLUSTER)
    recorded_s = history.recorded_until_s()
    end_s = recorded_s if query.end_ms is None else query.end_ms // 1000
    step_s = step_for(end_s - query.seconds, end_s)
    start_s, end_s = (end_s - query.seconds) // step_s * step_s, min(-(-end_s // step_s) * step_s, recorded_s)
    if end_s <= start_s:
        raise ValueError("the range begins in the future")
    count = -((start_s - end_s) // step_s)
    request = ReadSeriesRequest(
        "topic" if query.topic else "group" if query.group else "node", name, start_s, step_s, count, query.node
    )
    merged, silent = await history.series(request, end_s)
    groups = dict.fromkeys([*merged.rankings.get("lag", ()), *merged.rankings.get("behind_s", ())])
    return SeriesHistory(
        start_ms=1000 * start_s,
        end_ms=1000 * end_s,
        step_s=step_s,
        resolution_s=merged.resolution_s,
        series=merged.series,
        partial=merged.partial,
        lag_partial=merged.lag_partial,
        busiest_topics=[each for each in merged.rankings.get("bytes_in", ()) if context.may_see("topic", each)],
        lagging_groups=[each for each in groups if context.may_see("group", each)],
        unanswered=_unanswered(context, silent),
    )


class EventQuery(RangeQuery, kw_only=True, forbid_unknown_fields=True):
    """The query for events. ``kinds`` is a list with commas, and ``match`` a part of the resource or the text.

    ``resource`` is one such as topic:orders. ``after`` is the ``next`` cursor of the previous page.
    """

    kinds: str = ""
    resource: _Name = ""
    match: Annotated[str, msgspec.Meta(max_length=1_000)] = ""
    limit: Annotated[int, msgspec.Meta(ge=1, le=EVENTS_MAX)] = 100
    after: _Time | None = None


class EventRow(msgspec.Struct, kw_only=True):
    """An event. ``user`` has made a change. ``omitted`` counts similar events before it that came too fast."""

    time_ms: int
    kind: str
    resource: str
    text: str
    user: str | None
    omitted: int


class EventList(msgspec.Struct):
    """A page of the timeline, the newest event first."""

    events: list[EventRow]
    next: int | None
    unanswered: list[Unanswered]


async def list_events(context: RestContext, query: EventQuery) -> EventList:
    """List the events of up to a week that the caller may see."""
    kinds = tuple(dict.fromkeys(filter(None, query.kinds.split(","))))
    if unknown := [kind for kind in kinds if kind not in get_args(EventKind)]:
        raise ValueError(f"kinds={unknown[0][:50]}: use {', '.join(get_args(EventKind))}")
    caller, history = current_caller(), context.around.history
    viewer = Viewer(caller.principal, caller.host, caller.roles) if caller.is_checked else None
    end_ms = history.clock.now_ms() + 1 if query.end_ms is None else query.end_ms
    start_ms, end_ms = end_ms - 1000 * query.seconds, end_ms if query.after is None else min(end_ms, query.after)
    page = await history.events(
        ReadEventsRequest(start_ms, end_ms, query.limit, kinds, query.resource, query.match, viewer)
    )
    # Another node may not know yet of a permission that was revoked.
    shown = filter(None, (shown_to(event, caller.principal, caller.may) for event in page.events))
    rows = [
        EventRow(
            time_ms=it.time_ms,
            kind=it.kind,
            resource=it.resource,
            text=it.text,
            user=it.user or None,
            omitted=it.omitted,
        )
        for it in shown
    ]
    return EventList(rows, page.next_ms, _unanswered(context, page.unanswered))
