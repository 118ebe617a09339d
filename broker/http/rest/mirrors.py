"""REST endpoints with the data of `ottla mirror show`, for callers who may read a mirror's state topic."""

import asyncio

import msgspec

from ottla.client.errors import OttlaError, error_for
from ottla.client.reports.mirrors import MirrorReport, TopicReport, describe_mirror
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.mirrors import STATE_PREFIX, is_state_topic

from .cluster import Nothing
from .context import PartQuery, RestContext, not_found, part_of

TIMEOUT_S = 5.0
"""The time for reading a state, whose partition may have no leader."""


class MirrorNotice(msgspec.Struct):
    """A problem of a mirror, with its remedy. ``blocks`` is whether it prevents a planned promotion."""

    problem: str
    remedy: str
    blocks: bool


class MirrorRow(msgspec.Struct, kw_only=True):
    """A mirror. ``state`` is running, stopped, promoting, promoted, or unknown if it cannot be read now.

    ``lag_s`` is the age of the newest source state that is copied completely; ``lagging`` means over a minute.
    ``cut_age_s`` is the age of the state to which a forced promotion goes back, and ``groups`` counts its groups.
    ``topics`` counts the topics that are still mirrored. Notices that block a planned promotion come first.
    """

    mirror: str
    state: str
    source: str | None = None
    lag_s: float | None = None
    lagging: bool = False
    cut_age_s: float | None = None
    groups: int | None = None
    topics: int | None = None
    promoted: int | None = None
    notices: list[MirrorNotice]


class ClusterRole(msgspec.Struct):
    """``role`` is primary, standby, drill or deposed. ``text`` is what `ottla status` shows."""

    role: str
    term: int
    text: str


class MirrorList(msgspec.Struct, omit_defaults=True):
    """The mirrors that copy into this cluster. ``role`` is left out unless it has a standby or is one."""

    mirrors: list[MirrorRow]
    role: ClusterRole | None = None


class MirroredTopic(msgspec.Struct):
    """A mirrored topic. ``behind`` is its lag in offsets, as of the last contact with the source."""

    topic: str
    partitions: int
    behind: int
    problem: str | None


class MirroredTopics(msgspec.Struct):
    """A page of the topics of a mirror."""

    topics: list[MirroredTopic]
    total: int
    next: str | None


async def list_mirrors(context: RestContext, query: Nothing) -> MirrorList:
    """List the mirrors with their state, lag and notices."""
    topics = context.around.image().topics
    found = sorted(name for name in topics if name.startswith(STATE_PREFIX) and _is_state(context, name))
    names = [name.removeprefix(STATE_PREFIX) for name in found if context.may_see("topic", name, "read")]
    site = context.around.image().site
    role = ClusterRole(site.role, site.term, site.summary) if site.version else None
    return MirrorList(await asyncio.gather(*(_row(context, name) for name in names)), role)


async def list_mirrored_topics(context: RestContext, query: PartQuery, *, mirror: str) -> MirroredTopics:
    """List the topics of a mirror, with how far each is behind."""
    state_topic = STATE_PREFIX + mirror
    # The nodes refuse other callers, who must not learn here whether the topic exists.
    if context.may_see("topic", state_topic, "read") and not _is_state(context, state_topic):
        raise not_found(f"there is no mirror {mirror:.100}", "/v1/mirrors")
    rows = (await _report(context, mirror)).topics
    page, total, following = part_of(rows, query, lambda row: row.topic, TopicReport._fields)
    topics = [MirroredTopic(row.topic, row.partitions, row.behind, row.problem or None) for row in page]
    return MirroredTopics(topics, total, following)


def _is_state(context: RestContext, name: str) -> bool:
    topic = context.around.image().topics.get(name)
    return topic is not None and is_state_topic(name, topic.configs)


async def _report(context: RestContext, name: str) -> MirrorReport:
    try:
        async with asyncio.timeout(TIMEOUT_S):
            return await describe_mirror(await context.client(), name, context.around.image().topics)
    except TimeoutError:
        raise error_for(ErrorCode.REQUEST_TIMED_OUT, f"{STATE_PREFIX}{name} was not read in time") from None


async def _row(context: RestContext, name: str) -> MirrorRow:
    try:
        report = await _report(context, name)
    except OttlaError as error:  # the other mirrors are still shown
        notice = MirrorNotice(f"The state cannot be read: {error}", "Examine the cluster: ottla doctor", blocks=True)
        return MirrorRow(mirror=name, state="unknown", notices=[notice])
    notices = sorted(report.notices, key=lambda each: not each.blocks)
    return MirrorRow(
        mirror=name,
        state=report.state,
        source=report.source,
        lag_s=report.lag_s,
        lagging=report.is_lagging,
        cut_age_s=report.cut_age_s,
        groups=report.groups,
        topics=len(report.topics),
        promoted=len(report.promoted),
        notices=[MirrorNotice(each.problem, each.remedy, each.blocks) for each in notices],
    )
