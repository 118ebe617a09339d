"""REST handlers that list, show and change topics, and that list group lags, reset offsets and delete groups."""

from collections.abc import Callable, Iterable
from typing import Annotated, Any

import msgspec

from ottla.client.admin import PartitionDescription
from ottla.client.administration.change_warnings import MOVED_KEYS, of_reset
from ottla.client.administration.configs import new_index_warning
from ottla.client.administration.offset_targets import SetTo
from ottla.client.administration.progress_texts import summary, warnings_of
from ottla.client.errors import RequestFailed
from ottla.common.figures import UNKNOWN, sum_of
from ottla.common.owners import STREAMS, owner_of
from ottla.common.scheduling import in_turns, map_in_turns
from ottla.common.units import plain_setting, readable_setting
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.progress import Progress, most_urgent_first, total
from ottla.raft.metadata.image import Topic

from .cluster import Nothing
from .cluster_metrics import ClusterSample, SamplePair, TopicSample
from .context import ListQuery, RestContext, part_of
from .documents import (
    Done,
    GroupLag,
    GroupLags,
    MorePartitions,
    NewTopic,
    OffsetMove,
    OffsetMoves,
    PartitionRow,
    RemoteOffsets,
    SeekTo,
    Setting,
    SettingChanges,
    SettingsChanged,
    TopicList,
    TopicRow,
    TopicState,
    Unanswered,
)

ROWS_AT_ONCE = 100
_FIELDS: dict[str, Callable[[RestContext, SamplePair, Topic], Any]] = {
    "topic": lambda context, samples, topic: topic.name,
    "partitions": lambda context, samples, topic: len(topic.partitions),
    "replicas": lambda context, samples, topic: topic.replication_factor,
    "records": lambda context, samples, topic: samples.now.records_of(topic).value,
    "bytes": lambda context, samples, topic: samples.now.bytes_of(topic).value,
    "records_per_s": lambda context, samples, topic: samples.topic_rate(topic.name, "records_in"),
    "bytes_per_s": lambda context, samples, topic: samples.topic_rate(topic.name, "bytes_in"),
    "under_replicated": lambda context, samples, topic: _count(
        context, (it.under_replicated for it in topic.partitions)
    ),
    "leaderless": lambda context, samples, topic: _count(context, (it.leader is None for it in topic.partitions)),
    "owner": lambda context, samples, topic: (it := owner_of(topic.name, context.around.image().topics)) and it.label,
    "lag": lambda context, samples, topic: sum(
        each.lag for each in _readers(context, samples.now.topics.get(topic.name))
    ),
}
"""The sort keys of the list of topics. All but ``lag``, which is summed over the groups, are also fields of a row."""


def _count(context: RestContext, partitions: Iterable[bool]) -> int | None:
    """Count the partitions in a state. Without a quorum that is unknown, since the metadata shows no failure."""
    return sum(partitions) if context.around.has_quorum() else None


class DryRun(msgspec.Struct, forbid_unknown_fields=True):
    """The URL parameters of a request that changes something. With ``dry_run``, the change is only validated."""

    dry_run: bool = False


async def list_topics(context: RestContext, query: ListQuery) -> TopicList:
    """List topics with their metrics. One request to each node is enough for all of them."""
    await context.around.try_catch_up()  # the caller may just have created or deleted one through another node
    samples, topics = await context.around.metrics.last_two(), context.around.image().topics
    match, field = query.match.casefold(), _FIELDS.get(query.sort.removeprefix("-"))
    values: dict[str, Any] = {}  # only what is sorted by; whole rows are built for the page
    async for names in in_turns(topics):
        for name in names:
            is_wanted = match in name.casefold() and (query.internal or name not in INTERNAL_TOPICS)
            if is_wanted and context.may_see("topic", name):
                values[name] = None if field is None else field(context, samples, topics[name])
    if query.sort == "owner":  # the user's topics come first
        values = {name: label or "" for name, label in values.items()}
    page, count, following = part_of(list(values), query, str, tuple(_FIELDS), lambda name, _: values[name])
    rows = await map_in_turns(lambda name: _row(context, samples, topics[name]), page, ROWS_AT_ONCE)
    return TopicList(rows, count, following, _silent(samples.now), samples.now.has_all_groups)


class LagsQuery(msgspec.Struct, forbid_unknown_fields=True):
    """With ``limit``, only the most urgent groups are listed."""

    limit: Annotated[int, msgspec.Meta(ge=1)] | None = None


async def list_group_lags(context: RestContext, query: LagsQuery) -> GroupLags:
    """List the progress of each group, summed over its topics."""
    now = await context.around.metrics.now()
    sums = await map_in_turns(lambda group: progress_of(context, now, group), now.groups, ROWS_AT_ONCE)
    visible = sorted(filter(None, sums), key=most_urgent_first)
    rows = await map_in_turns(lambda each: _lag_row(context, each), visible[: query.limit], ROWS_AT_ONCE)
    return GroupLags(rows, _silent(now), now.has_all_groups, len(visible))


def progress_of(context: RestContext, now: ClusterSample, group: str) -> Progress | None:
    """Return a group's progress over the topics that the caller may see, or None if it has none there."""
    parts = now.groups.get(group, ()) if context.may_see("group", group) else ()
    visible = [each for each in parts if each.topic not in INTERNAL_TOPICS and context.may_see("topic", each.topic)]
    return total(visible) if len(visible) > 1 else next(iter(visible), None)


def _lag_row(context: RestContext, progress: Progress) -> GroupLag:
    return GroupLag(
        *(progress.group, progress.lag, progress.unknown, progress.kind, progress.status),
        *(progress.behind_s, progress.read_per_s, summary(progress), progress.since_ms),
        warnings_of(progress, context.around.metrics.clock.now_ms()),
        *(progress.lag_figure.bound, progress.dead, progress.dead_bound),
    )


def _silent(now: ClusterSample) -> list[Unanswered]:
    return [Unanswered(node, problem) for node, problem in now.unanswered.items()]


def _row(context: RestContext, samples: SamplePair, topic: Topic) -> TopicRow:
    owner = owner_of(topic.name, context.around.image().topics)
    lags = [each.lag_figure for each in _readers(context, samples.now.topics.get(topic.name))]
    lag = sum_of(lags if samples.now.has_all_groups else [*lags, UNKNOWN])
    return TopicRow(
        **{name: field(context, samples, topic) for name, field in _FIELDS.items() if name != "lag"},
        groups=group_lags(context, samples.now.topics.get(topic.name)),
        lag=lag.value,
        lag_bound=lag.bound,
        application=owner.name if owner and owner.kind == STREAMS else None,
        role=owner.role if owner else None,
        records_bound=samples.now.records_of(topic).bound,
        bytes_bound=samples.now.bytes_of(topic).bound,
        has_all_bytes=samples.now.has_all_replicas(topic),
    )


def group_lags(context: RestContext, found: TopicSample | None) -> list[GroupLag]:
    """Return the progress of a topic's groups that the caller may see, those with the most lag first."""
    return [_lag_row(context, each) for each in sorted(_readers(context, found), key=lambda it: (-it.lag, it.group))]


def _readers(context: RestContext, found: TopicSample | None) -> list[Progress]:
    return [each for each in (found.groups.values() if found else ()) if context.may_see("group", each.group)]


async def show_topic(context: RestContext, query: Nothing, *, topic: str) -> TopicState:
    """Return one topic with its partitions, and its settings if the caller may see them."""
    admin = await context.admin()
    described = await admin.describe_topic(topic, current=context.around.has_quorum())
    hidden = not context.may_see("topic", topic, "describe-configs")
    configs = () if hidden else await admin.topic_config(topic)
    now = await context.around.metrics.now()
    owner = owner_of(topic, context.around.image().topics)
    return TopicState(
        topic=described.name,
        topic_id=described.topic_id,
        **described.records.fields("records"),
        partitions=await map_in_turns(_partition, described.partitions),
        settings=[
            Setting(
                name=entry.name,
                value=entry.value,
                readable=readable_setting(entry.name, entry.value),
                source=entry.source,
                doc=entry.says,
            )
            for entry in configs
        ],
        groups=group_lags(context, now.topics.get(topic)),
        has_all_groups=now.has_all_groups,
        settings_hidden=hidden,
        owner=owner.label if owner else None,
        role=owner.role if owner else None,
    )


def _partition(described: PartitionDescription) -> PartitionRow:
    state, remote = described.state, None
    if (extent := described.remote) is not None:
        remote = RemoteOffsets(local_start=extent.local_start_offset, end=extent.end_offset, bytes=extent.size_bytes)
    return PartitionRow(
        partition=state.partition,
        leader=state.leader,
        leader_epoch=state.leader_epoch,
        replicas=list(state.replicas),
        isr=list(state.isr),
        adding=list(state.adding),
        removing=list(state.removing),
        start=described.start_offset,
        end=described.end_offset,
        **described.records.fields("records"),
        bytes=described.size_bytes,
        problem=described.problem,
        pinned=state.pinned,
        move=state.move or None,
        remote=remote,
    )


def without_unit(name: str, value: str) -> str:
    """Convert a setting's value as the commands do. Raises RequestFailed."""
    try:
        return plain_setting(name, value)
    except ValueError as error:
        raise RequestFailed(ErrorCode.INVALID_CONFIG, f"{name[:100]}: {error}") from error


async def create_topic(context: RestContext, query: Nothing, body: NewTopic) -> TopicState:
    """Create a topic, and return it."""
    configs = {name: without_unit(name, value) for name, value in body.configs.items()}
    await (await context.admin()).create_topic(body.topic, body.partitions, body.replicas, configs)
    created = await show_topic(context, query, topic=body.topic)
    if warning := await new_index_warning((await context.client()).cluster, body.topic, configs):
        created.warnings = [warning]
    return created


async def delete_topic(context: RestContext, query: DryRun, *, topic: str) -> Done:
    """Delete a topic with all its records."""
    await (await context.admin()).delete_topic(topic, validate_only=query.dry_run)
    return Done(not query.dry_run)


async def change_settings(context: RestContext, query: DryRun, body: SettingChanges, *, topic: str) -> SettingsChanged:
    """Change settings of a topic."""
    configs = {name: value and without_unit(name, value) for name, value in body.configs.items()}
    await (await context.admin()).alter_topic_config(topic, configs, validate_only=query.dry_run)
    warning = await new_index_warning((await context.client()).cluster, topic, configs)
    return SettingsChanged(not query.dry_run, warning, warnings=[warning] if warning else [])


async def add_partitions(context: RestContext, query: Nothing, body: MorePartitions, *, topic: str) -> TopicState:
    """Raise the number of partitions. Keys map to other partitions from then on."""
    await (await context.admin()).grow_topic(topic, body.total)
    return msgspec.structs.replace(await show_topic(context, query, topic=topic), warnings=[MOVED_KEYS])


# --- Resetting and deleting consumer groups ---------------------------------------------------------------------------


async def seek(context: RestContext, query: DryRun, body: SeekTo, *, group: str) -> OffsetMoves:
    """Set the committed offsets of a group without members. With ``dry_run``, only show what would change."""
    to: SetTo
    if isinstance(body.to, dict):
        if body.topic is None:
            raise ValueError("offsets by partition need a topic")
        to = {(body.topic, _number(partition)): offset for partition, offset in body.to.items()}
    else:
        to = body.to
    topics = None if isinstance(body.to, dict) else body.topic
    admin = await context.admin()
    changes = await admin.set_offsets(group, to, topics=topics, validate_only=True)
    warnings = await of_reset(admin, group, changes)
    if not query.dry_run:
        changes = await admin.set_offsets(group, to, topics=topics)
    return OffsetMoves(
        [
            OffsetMove(topic=each.topic, partition=each.partition, before=each.before, after=each.after)
            for each in changes
        ],
        warnings=warnings,
    )


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 9:
        raise ValueError(f"{text[:20]!r} is not a partition number")
    return int(text)


async def delete_group(context: RestContext, query: DryRun, *, group: str) -> Done:
    """Delete a group without members, with its committed offsets."""
    await (await context.admin()).delete_group(group, validate_only=query.dry_run)
    return Done(not query.dry_run)
