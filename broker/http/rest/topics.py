"""Topics: the list with rates and lag, one with its partitions, and changes. Also resets and deletes groups."""

import msgspec

from ottla.client.admin import PartitionDescription
from ottla.client.administration.offset_targets import SetTo
from ottla.common.streams_topics import application_of
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.raft.metadata.image import Topic

from .cluster import Nothing
from .cluster_metrics import ClusterSample, TopicSample
from .context import ListQuery, RestContext, part_of
from .documents import (
    Done,
    GroupLag,
    MorePartitions,
    NewTopic,
    OffsetMove,
    OffsetMoves,
    PartitionRow,
    RemoteOffsets,
    SeekTo,
    Setting,
    SettingChanges,
    TopicList,
    TopicRow,
    TopicState,
    Unanswered,
)

SORTS = (
    *("topic", "partitions", "replicas", "records", "bytes", "records_per_s", "bytes_per_s", "under_replicated"),
    *("leaderless", "lag"),
)


class DryRun(msgspec.Struct, forbid_unknown_fields=True):
    """The query of a change. With ``dry_run``, the change is only validated."""

    dry_run: bool = False


class _Row(TopicRow, kw_only=True):
    """A row that can be sorted by the lag of all groups."""

    @property
    def lag(self) -> int:
        return sum(each.lag for each in self.groups)


async def list_topics(context: RestContext, query: ListQuery) -> TopicList:
    """List topics with their metrics. One request to each node is enough for all of them."""
    await context.around.try_catch_up()  # the caller may just have created or deleted one through another node
    now = await context.around.metrics.now()
    topics = [
        topic
        for topic in context.around.image().topics.values()
        if (query.internal or topic.name not in INTERNAL_TOPICS) and context.may_see("topic", topic.name)
    ]
    rows, total, following = part_of(
        [_row(context, now, topic) for topic in topics], query, lambda row: row.topic, SORTS
    )
    silent = [Unanswered(node, problem) for node, problem in now.unanswered.items()]
    return TopicList(list(rows), total, following, silent)


def _row(context: RestContext, now: ClusterSample, topic: Topic) -> _Row:
    found, rate, name = now.topics.get(topic.name), context.around.metrics.rate, topic.name

    def of(sample: ClusterSample) -> TopicSample | None:
        return sample.topics.get(name)

    return _Row(
        topic=name,
        partitions=len(topic.partitions),
        replicas=topic.replication_factor,
        records=None if found is None else found.records,
        bytes=None if found is None else found.bytes,
        records_per_s=rate(now, lambda sample: None if (seen := of(sample)) is None else seen.records_in),
        bytes_per_s=rate(now, lambda sample: None if (seen := of(sample)) is None else seen.bytes_in),
        under_replicated=sum(state.under_replicated for state in topic.partitions),
        leaderless=sum(state.leader is None for state in topic.partitions),
        groups=_groups(context, found),
        application=application_of(name, context.around.image().topics),
    )


def _groups(context: RestContext, found: TopicSample | None) -> list[GroupLag]:
    lags = sorted(({} if found is None else found.groups).items(), key=lambda each: (-each[1], each[0]))
    return [GroupLag(group, lag) for group, lag in lags if context.may_see("group", group)]


async def show_topic(context: RestContext, query: Nothing, *, topic: str) -> TopicState:
    """Return one topic with its partitions, and its settings if the caller may see them."""
    admin = await context.admin()
    described = await admin.describe_topic(topic, current=True)
    hidden = not context.may_see("topic", topic, "describe-configs")
    configs = () if hidden else await admin.topic_config(topic)
    now = await context.around.metrics.now()
    return TopicState(
        topic=described.name,
        topic_id=described.topic_id,
        partitions=[_partition(each) for each in described.partitions],
        settings=[
            Setting(name=entry.name, value=entry.value, source=entry.source, doc=entry.says) for entry in configs
        ],
        groups=_groups(context, now.topics.get(topic)),
        settings_hidden=hidden,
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
        bytes=described.size_bytes,
        problem=described.problem,
        pinned=state.pinned,
        move=state.move or None,
        remote=remote,
    )


async def create_topic(context: RestContext, query: Nothing, body: NewTopic) -> TopicState:
    """Create a topic, and return it."""
    await (await context.admin()).create_topic(body.topic, body.partitions, body.replicas, body.configs)
    return await show_topic(context, query, topic=body.topic)


async def delete_topic(context: RestContext, query: DryRun, *, topic: str) -> Done:
    """Delete a topic with all its records."""
    await (await context.admin()).delete_topic(topic, validate_only=query.dry_run)
    return Done(not query.dry_run)


async def change_settings(context: RestContext, query: DryRun, body: SettingChanges, *, topic: str) -> Done:
    """Change settings of a topic."""
    await (await context.admin()).alter_topic_config(topic, body.configs, validate_only=query.dry_run)
    return Done(not query.dry_run)


async def add_partitions(context: RestContext, query: Nothing, body: MorePartitions, *, topic: str) -> TopicState:
    """Raise the number of partitions. Keys map to other partitions from then on."""
    await (await context.admin()).grow_topic(topic, body.total)
    return await show_topic(context, query, topic=topic)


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
    changes = await (await context.admin()).set_offsets(group, to, topics=topics, validate_only=query.dry_run)
    return OffsetMoves(
        [
            OffsetMove(topic=each.topic, partition=each.partition, before=each.before, after=each.after)
            for each in changes
        ]
    )


def _number(text: str) -> int:
    if not text.isascii() or not text.isdigit() or len(text) > 9:
        raise ValueError(f"{text[:20]!r} is not a partition number")
    return int(text)


async def delete_group(context: RestContext, query: DryRun, *, group: str) -> Done:
    """Delete a group without members, with its committed offsets."""
    await (await context.admin()).delete_group(group, validate_only=query.dry_run)
    return Done(not query.dry_run)
