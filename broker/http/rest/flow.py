"""The flow around a topic: what writes to it, what reads it, and the topics beyond its Streams applications.

Each part comes from the source that its own page uses, and so with the same permissions. A part that cannot be read is
named in ``unknown``, and does not fail the others.
"""

import asyncio
from collections.abc import Awaitable, Collection, Mapping
from typing import TypeVar

import msgspec

from ottla.client.administration import traffic
from ottla.client.administration.traffic import ClientTraffic, TrafficRates
from ottla.client.errors import NotAuthorized, TopicNotFound
from ottla.common.errors import OttlaError
from ottla.common.figures import Bound
from ottla.common.owners import STREAMS, has_role
from ottla.log.model import BrokerId
from ottla.protocol.metadata import TopicMetadata

from .applications import ApplicationState, applications_of_topic
from .connectors import ConnectorOfTopic, connectors_of_topic
from .context import RestContext
from .documents import GroupLag, Unanswered
from .topics import group_lags

PART_TIMEOUT_S = 5.0
T = TypeVar("T")


class FlowTopic(TrafficRates, kw_only=True):
    """A topic with its rates."""

    topic: str


class FlowApplication(msgspec.Struct, kw_only=True):
    """A Streams application. ``topics`` are its inputs if it writes the topic, and its outputs if it reads it.

    ``progress`` is that of its group in the topic, and null for an application that writes the topic.
    """

    application: str
    state: str
    lag: int | None
    lag_bound: Bound
    progress: GroupLag | None
    topics: list[FlowTopic]


class FlowConnector(msgspec.Struct, kw_only=True):
    """A connector of the worker group ``workers``. ``progress`` is that of a sink's group in the topic."""

    connector: str
    workers: str
    use: str
    state: str
    progress: GroupLag | None


class TopicFlow(FlowTopic, kw_only=True):
    """The flow around a topic, as far as the caller may see it. ``producers`` are the active ones, busiest first.

    ``groups`` omits the groups of ``sinks`` and ``downstream``. ``unknown`` says which parts are missing, and why.
    """

    producers: list[ClientTraffic]
    sources: list[FlowConnector]
    upstream: list[FlowApplication]
    groups: list[GroupLag]
    sinks: list[FlowConnector]
    downstream: list[FlowApplication]
    unknown: list[str]
    unanswered: list[Unanswered]


def unanswered_of(problems: Mapping[BrokerId, str]) -> list[Unanswered]:
    """Convert the problems of nodes for a response."""
    return [Unanswered(node, problem) for node, problem in sorted(problems.items())]


async def flow_around(context: RestContext, topic: str) -> TopicFlow:
    """Collect the flow around a topic. Raises TopicNotFound, NotAuthorized."""
    own = await (await context.client()).cluster.current_topic(topic)
    unknown: list[str] = []

    async def part(what: str, work: Awaitable[T]) -> T | None:
        try:
            async with asyncio.timeout(PART_TIMEOUT_S):
                return await work
        except (OttlaError, TimeoutError) as error:
            unknown.append(f"The {what} are unknown: {str(error) or 'the nodes did not answer in time.'}")
            return None

    readers = await part("groups", _groups(context, topic, unknown)) or {}
    applications, connectors = await asyncio.gather(
        part("Streams applications", applications_of_topic(context, topic)),
        part("connectors", connectors_of_topic(context, topic, readers)),
    )
    before = _beyond(context, applications or [], topic, forward=False)
    after = _beyond(context, applications or [], topic, forward=True)
    others = {name for _, names in before + after for name in names} - {topic}
    report = await part("rates and producers", _traffic(context, own, others))
    upstream = [_application(each, names, None, report) for each, names in before]
    downstream = [_application(each, names, readers.pop(each.application, None), report) for each, names in after]
    sinks = [_connector(each, readers.pop(each.group, None)) for each in connectors or () if each.is_sink]
    return TopicFlow(
        **msgspec.structs.asdict(_with_rates(report, topic)),
        producers=[] if report is None else report.topics[topic].producers,
        sources=[_connector(each, None) for each in connectors or () if not each.is_sink],
        upstream=upstream,
        groups=list(readers.values()),
        sinks=sinks,
        downstream=downstream,
        unknown=sorted(unknown),
        unanswered=unanswered_of({} if report is None else report.unanswered),
    )


async def _groups(context: RestContext, topic: str, unknown: list[str]) -> dict[str, GroupLag]:
    now = await context.around.metrics.now()
    if not now.has_all_groups:
        unknown.append("Groups may be missing, because a coordinator has not reported.")
    return {each.group: each for each in group_lags(context, now.topics.get(topic))}


def _with_rates(report: traffic.ClientsReport | None, topic: str) -> FlowTopic:
    found = None if report is None else report.topics.get(topic)
    return FlowTopic(topic=topic, **({} if found is None else msgspec.structs.asdict(found.rates)))


def _application(
    each: ApplicationState, topics: list[str], progress: GroupLag | None, report: traffic.ClientsReport | None
) -> FlowApplication:
    with_rates = [_with_rates(report, name) for name in topics]
    return FlowApplication(
        application=each.application,
        state=each.state,
        lag=each.lag,
        lag_bound=each.lag_bound,
        progress=progress,
        topics=with_rates,
    )


async def _traffic(context: RestContext, own: TopicMetadata, others: Collection[str]) -> traffic.ClientsReport:
    cluster, topics = (await context.client()).cluster, [own]
    if others:
        await cluster.refresh(others)
    for name in others:
        try:
            topics.append(await cluster.topic(name))
        except TopicNotFound, NotAuthorized:  # an output that was not created yet
            continue
    return await traffic.topic_clients(cluster, topics, only_active=True)


def _connector(each: ConnectorOfTopic, progress: GroupLag | None) -> FlowConnector:
    return FlowConnector(connector=each.name, workers=each.workers, use=each.use, state=each.state, progress=progress)


def _beyond(
    context: RestContext, applications: list[ApplicationState], topic: str, *, forward: bool
) -> list[tuple[ApplicationState, list[str]]]:
    """Return the applications that read ``topic`` with their visible outputs, or those that write it with their inputs.

    An application counts as a whole, because its registry does not say which part writes which repartition topic.
    """
    found, existing = [], context.around.image().topics
    for each in applications:
        reads = {name for part in each.parts for name in part.reads}
        writes = {name for part in each.parts for name in part.writes}
        near, far = (reads, writes) if forward else (writes, reads)
        if topic in near:
            outside = (name for name in sorted(far) if not has_role(name, existing, STREAMS))
            found.append((each, [name for name in outside if context.may_see("topic", name)]))
    return found
