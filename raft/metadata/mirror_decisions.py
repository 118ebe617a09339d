"""The controller's decisions for mirrors: the writers, origins and truncations of topics, and the cluster's role.

AlterOrigins and TruncateMirrored name the expected writer, so a mirror that a promotion has fenced changes nothing.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from ottla.log.model import LeaderEpoch, Offset, PartitionEpoch, TopicId
from ottla.protocol.config_tables import RESTORE_BACKUP, tables_at
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import MIRROR_WRITER, STATE_PREFIX, OriginChange, TopicOrigin, Truncation, writer_error

from .commands import AlterOrigins, AlterSite, CreateTopic, RaiseEpochs, TruncateMirrored
from .decision import Decision, DecisionContext, refuse
from .events import (
    ConfigsChanged,
    Event,
    OriginChanged,
    PartitionChanged,
    RemotePointerChanged,
    SiteChanged,
    TruncationsChanged,
)
from .feature_levels import ANCESTRY_LEVEL, level_of
from .image import LogTruncation, MetadataImage, Topic
from .results import Done, OriginsChanged

TRUNCATIONS_KEPT = 8
"""The truncations kept for a partition. A replica that has missed older ones detects them by its leader epochs."""


def alter_origins(context: DecisionContext, body: AlterOrigins) -> Decision:
    """Decide AlterOrigins: set each topic's mirror writer and origin, if its current writer is the expected one."""
    image, rule = context.image, tables_at(level_of(body)).topic[MIRROR_WRITER]
    if len({change.topic_id for change in body.changes}) < len(body.changes):
        return refuse("INVALID_REQUEST", "the request names a topic twice")
    events: list[Event] = []
    refused: list[int] = []
    for position, change in enumerate(body.changes):
        topic = image.topic_by_id(change.topic_id)
        if (should := rule.validation_error(change.writer)) is not None:
            return refuse("INVALID_CONFIG", f"topic config {MIRROR_WRITER} {should}, not {change.writer!a}")
        if topic is not None and change.writer and topic.name in INTERNAL_TOPICS:
            return refuse("INVALID_TOPIC_EXCEPTION", f"the internal topic {topic.name} cannot be mirrored")
        if image.site.is_successor and change.writer and change.writer.partition("/")[0] == image.site.mirror:
            return refuse("POLICY_VIOLATION", f"this cluster is the primary of term {image.site.term}")
        changed = None if topic is None else list(_changes(image, topic, change))
        if topic is None or (changed and topic.mirror_writer != change.expected_writer):
            refused.append(position)
        elif changed:
            events += changed
    return Decision(events, OriginsChanged(tuple(refused)))


def _changes(image: MetadataImage, topic: Topic, change: OriginChange) -> Iterator[Event]:
    if topic.mirror_writer != change.writer:
        configs = {name: value for name, value in topic.configs.items() if name != MIRROR_WRITER}
        yield ConfigsChanged(topic.topic_id, "", configs | ({MIRROR_WRITER: change.writer} if change.writer else {}))
    origin = change.origin
    if origin is not None and image.open_level < ANCESTRY_LEVEL:
        origin = replace(origin, descent=None)
    if image.origins.get(topic.topic_id) != origin:
        yield OriginChanged(topic.topic_id, origin)


def truncate_mirrored(context: DecisionContext, body: TruncateMirrored) -> Decision:
    """Decide TruncateMirrored: record all its truncations or none, and begin a new leader epoch in their partitions.

    A replica truncates before it leads or follows again; see broker/replication/mirror_truncations.py.
    """
    image = context.image
    if len({(each.topic_id, each.partition) for each in body.truncations}) < len(body.truncations):
        return refuse("INVALID_REQUEST", "the request names a partition twice")
    events: list[Event] = []
    ends: dict[TopicId, dict[int, int]] = {}
    for each in body.truncations:
        end = Offset(0 if each.is_reset else each.offset)
        if (refusal := _refusal(image, body.writer, each, end)) is not None:
            return refusal
        events += _truncated(image, each, end)
        ends.setdefault(each.topic_id, {})[each.partition] = end
    for topic_id, by_partition in ends.items():
        if (origin := image.origins.get(topic_id)) is not None:
            events.append(OriginChanged(topic_id, _lowered(origin, by_partition)))
    return Decision(events, Done())


def _refusal(image: MetadataImage, writer: str, truncation: Truncation, end: Offset) -> Decision | None:
    topic, number = image.topic_by_id(truncation.topic_id), truncation.partition
    if topic is None:
        return refuse("UNKNOWN_TOPIC_ID", f"there is no topic with id {truncation.topic_id[:100]!a}")
    if number >= len(topic.partitions):
        return refuse("UNKNOWN_TOPIC_OR_PARTITION", f"{topic.name} has no partition {number}")
    if topic.name in INTERNAL_TOPICS:
        return refuse("INVALID_TOPIC_EXCEPTION", f"the internal topic {topic.name} cannot be truncated")
    if (reason := writer_error(topic.name, topic.mirror_writer, writer)) is not None:
        return refuse("POLICY_VIOLATION", reason)
    pointer = image.remote.pointer(topic.topic_id, number)
    if pointer.is_unverified:
        return refuse("LEADER_NOT_AVAILABLE", f"{topic.name}-{number} has not found its latest parts after a recovery")
    if end < pointer.end_offset:
        return refuse(
            "POLICY_VIOLATION",
            f"{topic.name}-{number} cannot be truncated to offset {end}, because it has uploaded its records below "
            f"{pointer.end_offset} to the remote store. Save the records that you need, and delete the topic: the "
            "mirror then copies it again",
        )
    return None


def _truncated(image: MetadataImage, truncation: Truncation, end: Offset) -> Iterator[Event]:
    key = truncation.topic_id, truncation.partition
    state = image.partition(*key)
    assert state is not None
    epoch = LeaderEpoch(state.leader_epoch + 1)
    # A replica that has missed an earlier truncation to a lower offset must still go back that far.
    lower = [each for each in image.truncations_of(*key) if each.offset < end]
    yield TruncationsChanged(*key, (*lower, LogTruncation(epoch, end))[-TRUNCATIONS_KEPT:])
    if (pointer := image.remote.pointer(*key)).start_offset > end:
        yield RemotePointerChanged(*key, replace(pointer, start_offset=end))
    partition_epoch = PartitionEpoch(state.partition_epoch + 1)
    yield PartitionChanged(*key, replace(state, leader_epoch=epoch, partition_epoch=partition_epoch), None)


def _lowered(origin: TopicOrigin, ends: dict[int, int]) -> TopicOrigin:
    """Return ``origin`` with its offsets capped at ``ends``, the new end offsets of truncated partitions."""

    def lowered(offsets: tuple[int, ...]) -> tuple[int, ...]:
        return tuple(min(offset, ends.get(number, offset)) for number, offset in enumerate(offsets))

    return replace(origin, forks=lowered(origin.forks), ends=lowered(origin.ends))


def raise_epochs(image: MetadataImage, body: RaiseEpochs) -> Decision:
    """Decide RaiseEpochs. The partitions keep their leaders."""
    events: list[Event] = []
    for topic in filter(None, map(image.topic_by_id, dict.fromkeys(body.topic_ids))):
        if (reason := writer_error(topic.name, topic.mirror_writer, body.writer)) is not None:
            return refuse("POLICY_VIOLATION", reason)
        for number, state in enumerate(topic.partitions):
            if state.leader_epoch < body.epoch:
                raised = replace(state, leader_epoch=body.epoch, partition_epoch=state.partition_epoch + 1)
                events.append(PartitionChanged(topic.topic_id, number, raised, None))
    return Decision(events, Done())


# --- the cluster's role -----------------------------------------------------------------------------------------------


def alter_site(image: MetadataImage, body: AlterSite) -> Decision:
    """Decide AlterSite, as a compare-and-set. The caller reads the outcome from the metadata."""
    return Decision([SiteChanged(body.site)] if body.site.version == image.site.version + 1 else [], Done())


def refuse_new_topic(image: MetadataImage, body: CreateTopic) -> Decision | None:
    """Return the refusal of a topic that a program wants to create in a fenced cluster, or None."""
    if not image.site.is_fenced or body.name in image.topics or body.name in INTERNAL_TOPICS:
        return None
    if body.configs.get(MIRROR_WRITER) or body.configs.get(RESTORE_BACKUP):
        return None
    return refuse("POLICY_VIOLATION" if image.site.has_successor else "LEADER_NOT_AVAILABLE", image.site.refusal)


def without_standby_role(image: MetadataImage, topic_id: TopicId, deletion: Decision) -> Decision:
    """End the role of a standby whose mirror's state is deleted. A former primary stays fenced."""
    site = image.site
    if not site.mirror or image.topic_names.get(topic_id) != STATE_PREFIX + site.mirror:
        return deletion
    if site.role == "primary":  # a peer that still copies it registers again
        ended = replace(site, standbys=tuple(each for each in site.standbys if each.cluster_id != site.peer_id))
    else:
        ended = replace(site, role="deposed") if site.is_paired else replace(site, role="primary", is_provisional=True)
    return Decision([*deletion.events, SiteChanged(replace(ended, version=site.version + 1))], deletion.result)
