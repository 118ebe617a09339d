"""Decisions about tiered storage: when it begins, the pointers to remote records, and deleted topics.

A pointer is changed only by the partition's leader in its current epoch. Leader elections are in the same Raft log, so
this fences former leaders without a clock and without any feature of the store. A pointer's part numbers and start
offset only rise, unless a restore replaces it.
"""

import re
from collections.abc import Mapping

from msgspec.structs import replace

from ottla.log.model import LeaderEpoch, PartitionEpoch, TopicId
from ottla.log.remote_pointer import RemotePointer
from ottla.protocol.config_rules import elements
from ottla.protocol.config_tables import DELETE_ON_DISABLE, REMOTE_ENABLE, RESTORE_BACKUP
from ottla.protocol.keys import KEY_INDEX, is_indexed
from ottla.protocol.message import INTERNAL_TOPICS

from .commands import (
    NoteRemoteDeletion,
    PointerUpdate,
    ReportRemoteStore,
    RestoreRemotePointers,
    RestoreRemotePointers2,
    UpdateRemotePointers,
)
from .decision import Decision, DecisionContext, refuse
from .events import (
    Event,
    PartitionChanged,
    ProducerIdsAllocated,
    RemoteDeletionNoted,
    RemotePointerChanged,
    RemoteStoreChanged,
)
from .image import ALL_BROKERS, MetadataImage, Topic
from .legacy import DETACHED_POINTERS_LEVEL
from .recovered_image import first_epoch, unverified
from .results import Done, PartitionRefusal, PartitionsChanged

_FOLDER = re.compile(r"[\w-]{1,100}/[\w-]{1,100}/\d{1,10}/", re.ASCII)
_RESTORED_EPOCH_MAX = 2**30
POLICY, DEFAULT_POLICY = "cleanup.policy", "log.cleanup.policy"


def report_store(context: DecisionContext, body: ReportRemoteStore) -> Decision:
    """Record the remote store id that a broker reports. Tiering begins once all brokers report the same id."""
    image, requester = context.image, context.requester
    if requester is None:
        return refuse("INVALID_REQUEST", "only a broker reports a store")
    if image.remote.store_id:
        is_same = image.remote.store_id == body.store_id
        return Decision((), Done()) if is_same else refuse("INVALID_REQUEST", "the cluster uses another store")
    reports = {**image.remote.reports, requester.broker_id: body.store_id}
    if any(reports.get(broker) != body.store_id for broker in image.brokers if broker not in image.successors):
        return Decision([RemoteStoreChanged("", reports)], Done())
    events: list[Event] = [RemoteStoreChanged(body.store_id, {})]
    if first_epoch(image):  # a lost quorum may have used this store
        for topic_id, pointers in unverified(image).pointers.items():
            events += (RemotePointerChanged(topic_id, *each) for each in pointers.items())
    return Decision(events, Done())


def update_pointers(context: DecisionContext, body: UpdateRemotePointers) -> Decision:
    """Apply the leader's updates of remote pointers in order. A refusal of one does not affect the others."""
    image = context.image
    changed: dict[tuple[TopicId, int], RemotePointer] = {}
    failed: list[PartitionRefusal] = []
    for update in body.updates:
        key = update.topic_id, update.partition
        state, before = image.partition(*key), changed.get(key) or image.remote.pointer(*key)
        leader = None if context.requester is None else context.requester.broker_id
        if state is None or not image.remote.store_id:
            failed.append(PartitionRefusal(*key, "UNKNOWN_TOPIC_ID", "there is no such tiered partition"))
        elif leader is None or (state.leader, state.leader_epoch) != (leader, update.leader_epoch):
            failed.append(PartitionRefusal(*key, "FENCED_LEADER_EPOCH", "another leader epoch has begun"))
        elif (after := _updated(before, update)) is None:
            failed.append(PartitionRefusal(*key, "INVALID_REQUEST", "the update does not continue the pointer"))
        elif update.appended is not None and _is_disabled(
            image, image.topics[image.topic_names[update.topic_id]].configs
        ):
            failed.append(PartitionRefusal(*key, "POLICY_VIOLATION", "the topic is not tiered any more"))
        elif after != before:
            changed[key] = after
    events = [RemotePointerChanged(*key, pointer) for key, pointer in changed.items()]
    return Decision(events, PartitionsChanged(len(events), tuple(failed)))


def _updated(pointer: RemotePointer, update: PointerUpdate) -> RemotePointer | None:
    if update.adopted is not None:
        fits = pointer.is_unverified and update.adopted.next_number >= pointer.next_number
        return _normal(replace(update.adopted, is_unverified=False)) if fits else None
    if pointer.is_unverified:
        return None
    pointer = _normal(replace(pointer, start_offset=max(pointer.start_offset, update.start_offset)))
    if (new := update.appended) is not None:
        if new.first.number != pointer.next_number or not pointer.is_continued_at(new.first.start_offset):
            return None
        pointer = replace(
            pointer,
            newest=new.last,
            end_epoch=new.end_epoch,
            oldest=pointer.oldest or new.first,
            largest_timestamp_ms=max(pointer.largest_timestamp_ms, new.largest_timestamp_ms),
            age_ms=max(pointer.age_ms, new.age_ms),
        )
    oldest = update.oldest
    if oldest is not None and pointer.kept_number < oldest.number and oldest.start_offset <= pointer.start_offset:
        pointer = replace(pointer, oldest=oldest)
    pointer = _normal(pointer)
    return replace(
        pointer,
        deleted_number=max(pointer.deleted_number, min(update.deleted_number, pointer.kept_number)),
        swept_number=max(pointer.swept_number, min(update.swept_number, pointer.next_number)),
    )


def _normal(pointer: RemotePointer) -> RemotePointer:
    return pointer if pointer.has_records else replace(pointer, oldest=None, largest_timestamp_ms=-1, age_ms=-1)


def restore_pointers(context: DecisionContext, body: RestoreRemotePointers) -> Decision:
    """Set the remote pointers of a topic that is being restored. Partitions that have parts are left unchanged.

    RestoreRemotePointers2 also replaces a partition's pointer if the given one ends at a later offset.
    """
    image = context.image
    topic = image.topic_by_id(body.topic_id)
    if topic is None:
        return refuse("UNKNOWN_TOPIC_ID", f"there is no topic with id {body.topic_id}")
    if not topic.configs.get(RESTORE_BACKUP, "").startswith("restoring:"):
        return refuse("POLICY_VIOLATION", f"no backup is being restored into {topic.name!a}")
    if not image.remote.store_id or topic.name in INTERNAL_TOPICS or _is_disabled(image, topic.configs):
        return refuse("POLICY_VIOLATION", f"topic {topic.name!a} is not tiered")
    events: list[Event] = []
    for number, pointer in dict(body.pointers).items():
        state = image.partition(topic.topic_id, number)
        if state is None or pointer.newest is None or not _is_restorable(pointer):
            return refuse("INVALID_REQUEST", f"the pointer for partition {number} is invalid")
        present = image.remote.pointer(topic.topic_id, number)
        advances = isinstance(body, RestoreRemotePointers2)
        if advances and present.is_unverified:
            return refuse("POLICY_VIOLATION", f"partition {number} has not found its latest parts after a recovery")
        if present.newest is None or (advances and present.end_offset < pointer.end_offset):
            epoch = LeaderEpoch(max(state.leader_epoch, pointer.newest.leader_epoch) + 1)
            state = replace(state, leader_epoch=epoch, partition_epoch=PartitionEpoch(state.partition_epoch + 1))
            pointer = replace(pointer, deleted_number=0, swept_number=pointer.next_number, is_unverified=False)
            if advances:  # a trim stays in effect, and the topic's own folder may have parts that no index has now
                start = max(pointer.start_offset, present.start_offset)
                pointer = _normal(replace(pointer, start_offset=start, swept_number=0))
            events.append(RemotePointerChanged(topic.topic_id, number, pointer))
            events.append(PartitionChanged(topic.topic_id, number, state, None))
    if body.next_producer_id > image.next_producer_id:
        events.append(ProducerIdsAllocated(body.next_producer_id))
    return Decision(events, Done())


def _is_restorable(pointer: RemotePointer) -> bool:
    """Return whether a pointer is valid for a restore: it has records, all of them in other topics' folders."""
    if pointer.newest is None or pointer.oldest is None or not pointer.origins or not pointer.has_records:
        return False
    last = pointer.origins[-1]
    return (
        (last.end_number, last.end_offset) == (pointer.next_number, pointer.end_offset)
        and all(_FOLDER.fullmatch(each.folder) for each in pointer.origins)
        and 0 <= (pointer.end_epoch or 0) <= pointer.newest.leader_epoch < _RESTORED_EPOCH_MAX
        and pointer.start_offset >= 0
    )


def note_deletion(context: DecisionContext, body: NoteRemoteDeletion) -> Decision:
    """Record when a topic's deletion was noted in the remote store, or forget the topic if ``emptied_ms`` is None."""
    is_known = body.topic_id in context.image.remote.deleted_topics
    return Decision([RemoteDeletionNoted(body.topic_id, body.emptied_ms)] if is_known else [], Done())


# --- configs ----------------------------------------------------------------------------------------------------------


def _is_compacted(image: MetadataImage, configs: Mapping[str, str]) -> bool:
    """Return whether any broker would compact this topic, by its own policy or else by that broker's default."""
    if POLICY in configs:
        return "compact" in elements(configs[POLICY])
    shared = image.broker_configs.get(ALL_BROKERS, {}).get(DEFAULT_POLICY, "")
    policies = (image.broker_configs.get(str(each), {}).get(DEFAULT_POLICY, shared) for each in image.brokers)
    return any("compact" in elements(each) for each in policies)


def _is_disabled(image: MetadataImage, configs: Mapping[str, str]) -> bool:
    return configs.get(REMOTE_ENABLE) == "false" or _is_compacted(image, configs) or is_indexed(configs)


def default_policy_error(image: MetadataImage, broker: str, configs: Mapping[str, str]) -> str | None:
    """Return an error message if a broker's new ``log.cleanup.policy`` would compact a tiered topic, or else None."""
    if configs.get(DEFAULT_POLICY) == image.broker_configs.get(broker, {}).get(DEFAULT_POLICY):
        return None
    after = replace(image, broker_configs={**image.broker_configs, broker: configs})
    for name, topic in sorted(image.topics.items()) if image.remote.store_id else ():
        if POLICY not in topic.configs and remote_configs_error(after, topic, topic.configs) is not None:
            return (
                f"{DEFAULT_POLICY} would compact the tiered topic {name!a}. First set {POLICY}=delete on each tiered "
                f"topic that has no policy of its own"
            )
    return None


def remote_configs_error(image: MetadataImage, topic: Topic | None, configs: Mapping[str, str]) -> str | None:
    """Return why a topic's configs conflict with tiered storage, or None. ``topic`` is None for a new topic."""
    is_compacted = _is_compacted(image, configs)
    if configs.get(REMOTE_ENABLE) == "true" and not image.remote.store_id:
        return f"topic config {REMOTE_ENABLE} needs a remote store: start every node with --remote URL"
    if configs.get(REMOTE_ENABLE) == "true" and (is_compacted or (topic is not None and topic.name in INTERNAL_TOPICS)):
        return f"topic config {REMOTE_ENABLE} is not for compacted or internal topics"
    if configs.get(REMOTE_ENABLE) == "true" and is_indexed(configs):
        return f"topic config {REMOTE_ENABLE} is not for topics with {KEY_INDEX}, which covers only local records"
    pointers = {} if topic is None else image.remote.pointers.get(topic.topic_id, {})
    if not any(each.has_records or each.is_unverified for each in pointers.values()):
        return None
    if configs.get(REMOTE_ENABLE) == "false" and configs.get(DELETE_ON_DISABLE) != "true":
        return (
            f"the topic has remote records. To keep them and stop uploads, set remote.log.copy.disable=true. To delete "
            f"them, set {DELETE_ON_DISABLE}=true together with {REMOTE_ENABLE}=false"
        )
    if is_indexed(configs):
        return f"{KEY_INDEX} covers only local records, and the topic has remote ones. Copy it into a new topic"
    if is_compacted and configs.get(REMOTE_ENABLE) != "false":
        return f"a topic with remote records cannot be compacted. Delete them first: {REMOTE_ENABLE}=false"
    return None


def disabled_pointers(image: MetadataImage, topic: Topic, configs: Mapping[str, str]) -> list[Event]:
    """Return the events that detach a topic's logs from their remote parts, if these configs turn tiering off.

    A log then starts at its first local segment. Below DETACHED_POINTERS_LEVEL it starts after its remote records.
    """
    pointers = image.remote.pointers.get(topic.topic_id, {}) if configs.get(REMOTE_ENABLE) == "false" else {}

    def disabled(pointer: RemotePointer) -> RemotePointer:
        start = pointer.start_offset if image.open_level >= DETACHED_POINTERS_LEVEL else pointer.end_offset
        return _normal(replace(pointer, start_offset=start, oldest=None))

    return [
        RemotePointerChanged(topic.topic_id, number, disabled(pointer))
        for number, pointer in sorted(pointers.items())
        if pointer.has_records
    ]
