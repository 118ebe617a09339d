"""Decisions about the trash and about protected topics. broker/trash/__init__.py describes the design."""

from collections.abc import Iterator, Mapping
from functools import partial

from msgspec.structs import replace

from ottla.log.model import TopicId
from ottla.protocol.ancestry import Descent
from ottla.protocol.config_tables import DELETE_TOPIC_ENABLE, PROTECTED, RESTORE_BACKUP, TRASH_RETENTION, tables_at
from ottla.protocol.message import INTERNAL_TOPICS
from ottla.protocol.mirrors import MIRROR_WRITER, MIRRORED_MS, TopicOrigin, ancestry_of
from ottla.protocol.trash import DELETION_DISABLED, UndeleteMark

from .commands import ExpireTrash, NoteRemovals, PurgeTrash, StampTrash
from .decision import Decision, refuse
from .events import ConfigsChanged, Event, RemotePointerChanged, TrashChanged
from .image import ALL_BROKERS, MetadataImage, Removal, RemovedRange, Topic, TrashEntry, ordered_topics
from .legacy import TRASH_LEVEL
from .results import Done
from .retention import Retention

REMOVALS_MAX = 24
"""The removals of one kind within this fraction of the trash's retention are merged, which bounds the metadata."""
UNSTAMPED_MS = 2**47
"""The time of a deletion while the controller's clock is unconfirmed. It lies ahead, so ``stamped`` replaces it."""
PURGED_MS = 60_000
"""A purge stays in the metadata for this long, so that nodes delete the files without their usual delays."""


def trash_retention_ms(image: MetadataImage, configs: Mapping[str, str]) -> int:
    """Return how long the trash keeps the records of a topic with these configs. 0 means that it has no trash."""
    defaults = image.broker_configs.get(ALL_BROKERS, {})
    retention_ms = int(defaults.get(TRASH_RETENTION, tables_at(TRASH_LEVEL).broker[TRASH_RETENTION].default))
    if image.open_level < TRASH_LEVEL:
        return 0
    if retention_ms:
        retention_ms = int(
            configs.get("file.delete.delay.ms", defaults.get("log.segment.delete.delay.ms", retention_ms))
        )
    return max(retention_ms, MIRRORED_MS) if configs.get(MIRROR_WRITER) else retention_ms


def kept_ms(image: MetadataImage, entry: TrashEntry) -> int:
    """Return the retention of an entry, by the present configs of its topic if that exists."""
    return trash_retention_ms(image, (image.topic_by_id(entry.topic.topic_id) or entry.topic).configs)


def is_in_trash(image: MetadataImage, topic_id: TopicId) -> bool:
    """Return whether a deleted topic can be undeleted."""
    return (entry := image.trash.get(topic_id)) is not None and entry.deleted_ms is not None


def being_undeleted(image: MetadataImage) -> set[TopicId]:
    """Return the ids of the topics whose undeletes are unfinished."""
    marks = (UndeleteMark.of(each.configs) for each in image.topics.values() if RESTORE_BACKUP in each.configs)
    return {each.topic_id for each in marks if each is not None}


def ancestor_after(image: MetadataImage, entry: TrashEntry, ends: tuple[int, ...], *, is_complete: bool) -> TopicOrigin:
    """Return the ancestor of a topic that continues this deleted one at ``ends``."""
    generation = 1 if entry.origin is None else entry.origin.generation + 1
    origin = TopicOrigin(image.cluster_id or "", entry.topic.topic_id, ends, generation=generation)
    descent = Descent(ancestry_of(entry.topic.topic_id, entry.origin, entry.topic.growths).inherited(), "undelete")
    return replace(origin, time_ms=entry.deleted_ms or 0, is_planned=is_complete, descent=descent)


def protection_error(topic: Topic, refused: str) -> str | None:
    """Return the message with which a protected topic refuses a change, or None if the topic is not protected."""
    if topic.configs.get(PROTECTED) != "true":
        return None
    hint = f"To allow that: ottla topic set {topic.name} {PROTECTED}=false"
    return f"topic {topic.name!a} is protected, so {refused}. {hint}"


def _entry(image: MetadataImage, topic: Topic) -> TrashEntry:
    return image.trash.get(topic.topic_id) or TrashEntry(Topic(topic.name, topic.topic_id, (), {}))


def with_trashed_topic(image: MetadataImage, topic_id: TopicId, deletion: Decision, now_ms: int) -> Decision:
    """Refuse the deletion of a protected topic, or add its entry in the trash."""
    if (topic := image.topic_by_id(topic_id)) is None:
        return deletion
    mark = UndeleteMark.of(topic.configs)
    is_unfinished = mark is not None  # the trash still has its records
    if mark is not None and mark.renames and is_in_trash(image, mark.topic_id):
        problem = f"topic {topic.name!a} is being undeleted, and has the only copy of its records"
        hint = f"To finish that: ottla topic undelete --as {topic.name} -- {mark.topic_id}"
        return refuse("POLICY_VIOLATION", f"{problem}. {hint}. To give it up: ottla topic purge -- {mark.topic_id}")
    if image.broker_configs.get(ALL_BROKERS, {}).get(DELETE_TOPIC_ENABLE) == "false":
        hint = f"To allow it: ottla config set {DELETE_TOPIC_ENABLE}=true"
        return refuse("POLICY_VIOLATION", f"{DELETION_DISABLED}. {hint}")
    if reason := protection_error(topic, "it cannot be deleted"):
        return refuse("POLICY_VIOLATION", reason)
    entry = None
    if trash_retention_ms(image, topic.configs) and not is_unfinished:
        entry = replace(
            _entry(image, topic),
            topic=replace(topic, configs=dict(sorted(topic.configs.items()))),
            deleted_ms=now_ms,
            pointers=dict(sorted(image.remote.pointers.get(topic_id, {}).items())),
            origin=image.origins.get(topic_id),
        )
    if entry is None and topic_id not in image.trash:
        return deletion
    return Decision([*deletion.events, TrashChanged(topic_id, entry)], deletion.result)


def undeleted_epoch(image: MetadataImage, name: str, configs: Mapping[str, str]) -> int:
    """Return the first leader epoch of a new topic: 0, or for an undeleted one above those that its name has had.

    A running librdkafka ignores metadata with a lower epoch, even if the topic's id has changed.
    """
    deleted = (
        (each.topic for each in image.trash.values() if each.topic.name == name) if UndeleteMark.of(configs) else ()
    )
    return max((state.leader_epoch + 1 for topic in deleted for state in topic.partitions), default=0)


def with_lowered_retention(image: MetadataImage, change: Decision, now_ms: int) -> Decision:
    """Refuse configs that delete records of a protected topic, or add a removal for each topic that keeps less."""
    if image.open_level < TRASH_LEVEL or not change.events or not isinstance(change.events[0], ConfigsChanged):
        return change
    events, detaches = list(change.events), any(isinstance(each, RemotePointerChanged) for each in change.events)
    for topic, before, after in _retentions(image, change.events[0]):
        if topic.mirror_writer or topic.configs.get(RESTORE_BACKUP):
            continue
        if (reason := protection_error(topic, "no setting may delete more of its records")) and (
            detaches or after.deletes_more(before)
        ):
            return refuse("POLICY_VIOLATION", reason)
        if after.is_below(before) and trash_retention_ms(image, topic.configs) and topic.name not in INTERNAL_TOPICS:
            events.append(_lowered(image, topic, now_ms))
    return Decision(events, change.result)


def _lowered(image: MetadataImage, topic: Topic, now_ms: int) -> TrashChanged:
    removal = Removal(now_ms, is_trim=False, ranges={})
    return TrashChanged(topic.topic_id, _with_removal(image, _entry(image, topic), removal))


def _retentions(image: MetadataImage, change: ConfigsChanged) -> Iterator[tuple[Topic, Retention, Retention]]:
    """Yield the topics that a change may concern, with their retention before and after it."""
    shared, retention = image.broker_configs.get(ALL_BROKERS, {}), partial(Retention.of, level=image.open_level)
    if change.topic_id is not None:
        topic = image.topics[image.topic_names[change.topic_id]]
        for own in [{}, *(configs for name, configs in sorted(image.broker_configs.items()) if name)]:
            yield topic, retention(topic.configs, shared | own), retention(change.configs, shared | own)
        return
    base = shared if change.broker else {}
    before, after = base | image.broker_configs.get(change.broker, {}), base | change.configs
    samples: list[dict[str, str]] = [{}, {"cleanup.policy": "compact,delete"}, {"retention.ms": "1"}]
    if any(retention(each, after).deletes_more(retention(each, before)) for each in samples):
        for topic in ordered_topics(image):
            yield topic, retention(topic.configs, before), retention(topic.configs, after)


def _with_removal(image: MetadataImage, entry: TrashEntry, new: Removal) -> TrashEntry:
    period_ms, others = kept_ms(image, entry) // REMOVALS_MAX + 1, []
    for old in entry.removals:
        if (old.is_trim, old.time_ms // period_ms) != (new.is_trim, new.time_ms // period_ms):
            others.append(old)
            continue
        ranges = new.ranges | {
            n: it._replace(end=max(it.end, new.ranges.get(n, it).end)) for n, it in old.ranges.items()
        }
        new = replace(new, ranges=dict(sorted(ranges.items())))
    return replace(entry, removals=(*others, new))


def note_removals(image: MetadataImage, body: NoteRemovals, now_ms: int) -> Decision:
    """Store the offsets that trims are about to remove, or from which lowered retentions will remove records."""
    by_topic: dict[TopicId, dict[int, RemovedRange]] = {}
    for topic_id, number, start, end in sorted(body.ranges):
        if image.partition(topic_id, number) is not None:
            first_part = image.remote.pointer(topic_id, number).kept_number
            by_topic.setdefault(topic_id, {})[number] = RemovedRange(start, end, first_part)
    events: list[Event] = [_lowered(image, it, now_ms) for it in map(image.topic_by_id, body.lowered) if it]
    for topic_id, ranges in by_topic.items():
        entry = _entry(image, image.topics[image.topic_names[topic_id]])
        if body.is_trim:
            events.append(
                TrashChanged(topic_id, _with_removal(image, entry, Removal(now_ms, is_trim=True, ranges=ranges)))
            )
        elif entry.removals:
            removals = (
                each if each.is_trim else replace(each, ranges=dict(sorted((ranges | each.ranges).items())))
                for each in entry.removals
            )
            events.append(TrashChanged(topic_id, replace(entry, removals=tuple(removals))))
    return Decision(events, Done())


def purge_trash(image: MetadataImage, body: PurgeTrash, now_ms: int) -> Decision:
    """Take a topic, or the removed records of some of its partitions, out of the trash."""
    topic = image.topic_by_id(body.topic_id)
    if (entry := image.trash.get(body.topic_id) if topic is None else _entry(image, topic)) is None:
        return Decision((), Done())
    if body.is_undeleted:
        entry = replace(entry, deleted_ms=None)
    elif purged := set(body.partitions):
        left = (replace(it, ranges={n: it.ranges[n] for n in it.ranges if n not in purged}) for it in entry.removals)
        entry = replace(entry, removals=tuple(it for it in left if it.ranges or not it.is_trim), purged_ms=now_ms)
    else:
        entry = replace(entry, deleted_ms=None, removals=(), purged_ms=now_ms)
    return Decision([TrashChanged(body.topic_id, entry if entry.is_needed else None)], Done())


def unexpired(image: MetadataImage, entry: TrashEntry, now_ms: int) -> TrashEntry:
    """Return an entry without what has expired."""
    oldest_ms = now_ms - kept_ms(image, entry)
    return replace(
        entry,
        deleted_ms=entry.deleted_ms if (entry.deleted_ms or 0) > oldest_ms else None,
        removals=tuple(each for each in entry.removals if each.time_ms > oldest_ms),
        purged_ms=entry.purged_ms if (entry.purged_ms or 0) > now_ms - PURGED_MS else None,
    )


def stamped(entry: TrashEntry, now_ms: int) -> TrashEntry:
    """Return an entry with ``now_ms`` instead of all later times."""
    return replace(
        entry,
        deleted_ms=entry.deleted_ms and min(entry.deleted_ms, now_ms),
        removals=tuple(replace(each, time_ms=min(each.time_ms, now_ms)) for each in entry.removals),
        purged_ms=entry.purged_ms and min(entry.purged_ms, now_ms),
    )


def stamp_trash(image: MetadataImage, body: StampTrash) -> Decision:
    """Let the retention of these entries begin now, where their time lies ahead."""
    entries = (image.trash[each] for each in body.topic_ids if each in image.trash)
    return Decision([TrashChanged(each.topic.topic_id, stamped(each, body.now_ms)) for each in entries], Done())


def expire_trash(image: MetadataImage, body: ExpireTrash) -> Decision:
    """Remove what has expired from these entries."""
    left = {each: unexpired(image, image.trash[each], body.now_ms) for each in body.topic_ids if each in image.trash}
    return Decision([TrashChanged(topic_id, it if it.is_needed else None) for topic_id, it in left.items()], Done())
