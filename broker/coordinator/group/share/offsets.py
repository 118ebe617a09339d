"""Decides which share partitions a group must initialize or delete, and handles requests for its offsets. No I/O.

A decision only records which state must be initialized or deleted. ``ShareStateInitializer`` does that, and a second
decision records the completion. So after a crash in between, the work is repeated, and never skipped.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import Offset, TopicId, TopicIdPartition, TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    AlterShareOffsetsResponse,
    DeleteShareOffsetsRequest,
    DeleteShareOffsetsResponse,
    DescribeShareOffsetsRequest,
    ShareOffset,
    ShareTopicDeleted,
    duration_ms,
)

from ...share.interface import ShareStartPosition, SinceTimestamp
from ..decision import FindTopic, GroupLimits
from ..records import GroupRecord
from .records import PROGRESS, ProgressValue, TopicProgress
from .state import ShareGroupDecision, ShareGroupState

# --- pending state changes --------------------------------------------------------------------------------------------

_EPOCHS = 2**30


def first_epoch(now_ms: int) -> int:
    """Return a state epoch for new share state.

    It comes from the clock, so that a delayed write of a deleted group with the same name has another epoch and fails.
    """
    return 1 + now_ms % _EPOCHS


def begin(decision: ShareGroupDecision, names: Iterable[str], find_topic: FindTopic, start: str, now_ms: int) -> None:
    """Record that share state must be initialized in those partitions of these topics that have none yet.

    The group starts at ``start`` (see ``share_starts``), but at offset 0 in partitions that were added to a known
    topic. Topics that do not exist, and those whose share state is still being removed, are left out.
    """
    ago_ms = duration_ms(start)
    first: ShareStartPosition = start if ago_ms is None else SinceTimestamp(max(0, now_ms - ago_ms))
    changed: dict[TopicId, TopicProgress] = {}
    for name in names:
        topic_id, count = find_topic(name) or (None, 0)
        if topic_id is None:
            continue
        topic = decision.group.progress.get(topic_id) or TopicProgress(name)
        new = range(len(topic.state_epochs), count)
        if new and not topic.deleting:
            making = dict.fromkeys(new, first if new.start == 0 else Offset(0))
            epochs = topic.state_epochs + (first_epoch(now_ms),) * len(new)
            changed[topic_id] = replace(topic, state_epochs=epochs, making={**topic.making, **making})
    _write(decision, changed)


def seek(decision: ShareGroupDecision, topic_id: TopicId, starts: Mapping[int, ShareStartPosition]) -> None:
    """Record that the share state of the partitions in ``starts`` must be reset to those start positions."""
    topic = decision.group.progress[topic_id]
    epochs = tuple(epoch + (number in starts) for number, epoch in enumerate(topic.state_epochs))
    _write(decision, {topic_id: replace(topic, state_epochs=epochs, making={**topic.making, **starts})})


def remove(decision: ShareGroupDecision, topic_ids: Iterable[TopicId]) -> None:
    """Record that the share state in these topics must be removed."""
    progress = decision.group.progress
    _write(decision, {each: replace(progress[each], making={}, deleting=True) for each in topic_ids})


def expired(group: ShareGroupState, find_topic: FindTopic, is_trashed: Callable[[TopicId], bool]) -> list[GroupRecord]:
    """Return the records that mark the group's share state in deleted topics for removal.

    That of a topic in the trash stays, unless it waits for a start offset that only the deleted log could give.
    """
    decision = ShareGroupDecision(group)
    remove(
        decision,
        [
            topic_id
            for topic_id, topic in group.progress.items()
            if not topic.deleting
            and (find_topic(topic.name) or (None,))[0] != topic_id
            and not (is_trashed(topic_id) and all(isinstance(each, int) for each in topic.making.values()))
        ],
    )
    return decision.records


def _write(decision: ShareGroupDecision, changed: Mapping[TopicId, TopicProgress | None]) -> None:
    if changed:
        topics = {**decision.group.progress, **changed}
        decision.write_group(PROGRESS, ProgressValue({each: topic for each, topic in topics.items() if topic}))


# --- the work of ShareStateInitializer --------------------------------------------------------------------------------


class StateInitialization(NamedTuple):
    """The initialization of a share group's state in one partition, at the position ``start``."""

    partition: TopicIdPartition
    state_epoch: int
    start: ShareStartPosition


class StateDeletion(NamedTuple):
    """The deletion of a share group's state in one partition."""

    partition: TopicIdPartition
    state_epoch: int


class StateChanges(NamedTuple):
    """Initializations and deletions of a share group's partition state. Used for pending and completed work."""

    make: tuple[StateInitialization, ...] = ()
    remove: tuple[StateDeletion, ...] = ()


def work_of(group: ShareGroupState, enough: float = inf) -> StateChanges:
    """Return a group's pending initializations and deletions of share state. ``enough`` is a soft limit on them."""
    make: list[StateInitialization] = []
    remove: list[StateDeletion] = []
    for topic_id in sorted(group.progress):
        if len(make) + len(remove) >= enough:
            break
        if (topic := group.progress[topic_id]).is_stored:
            continue
        for number, start in sorted(topic.making.items()):
            make.append(StateInitialization(TopicIdPartition(topic_id, number), topic.state_epochs[number], start))
        if topic.deleting:
            remove += [
                StateDeletion(TopicIdPartition(topic_id, n), epoch) for n, epoch in enumerate(topic.state_epochs)
            ]
    return StateChanges(tuple(make), tuple(remove))


def note_done(decision: ShareGroupDecision, done: StateChanges) -> None:
    """Record that these initializations and deletions are complete, unless newer decisions supersede them.

    If the group has members, its epoch is raised, so that the new partitions are assigned to them.
    """
    group = decision.group
    initialized = {each.partition: each.state_epoch for each in done.make}
    removed = frozenset(each.partition for each in done.remove)
    changed: dict[TopicId, TopicProgress | None] = {}
    for topic_id in {each.topic_id for each in (*initialized, *removed)} & group.progress.keys():
        topic = group.progress[topic_id]
        if topic.deleting:
            if all(TopicIdPartition(topic_id, number) in removed for number in range(len(topic.state_epochs))):
                changed[topic_id] = None
            continue
        making = {
            number: start
            for number, start in topic.making.items()
            if initialized.get(TopicIdPartition(topic_id, number)) != topic.state_epochs[number]
        }
        if len(making) < len(topic.making):
            changed[topic_id] = replace(topic, making=making)
    _write(decision, changed)
    if changed and group.members:
        decision.write_epoch(group.epoch + 1, group.metadata_hash)


# --- offsets ----------------------------------------------------------------------------------------------------------


def requested_partitions(
    group: ShareGroupState, request: DescribeShareOffsetsRequest, find_topic: FindTopic
) -> dict[TopicPartitionKey, TopicId | None]:
    """Return the topic id of each requested partition, or None for a partition that does not exist.

    If the request has no list of partitions, all partitions with initialized share state are returned.
    """
    if request.partitions is None:
        return {
            (topic.name, number): topic_id
            for topic_id, topic in sorted(group.progress.items(), key=lambda each: each[1].name)
            if (find_topic(topic.name) or (None,))[0] == topic_id
            for number in sorted(topic.initialized)
        }
    found: dict[TopicPartitionKey, TopicId | None] = {}
    for each in request.partitions:
        topic_id, count = find_topic(each.topic) or (None, 0)
        found[each.topic, each.partition] = topic_id if each.partition < count else None
    return found


def alter(
    decision: ShareGroupDecision,
    request: AlterShareOffsetsRequest,
    find_topic: FindTopic,
    limits: GroupLimits,
    now_ms: int,
) -> AlterShareOffsetsResponse:
    """Reset the group's start offsets to those of the request.

    In a topic that is new for the group, the other partitions start at the group's configured start position.
    """
    results: list[ShareOffset] = []
    starts: dict[TopicId, dict[int, ShareStartPosition]] = {}
    for each in request.partitions:
        topic_id, count = find_topic(each.topic) or (None, 0)
        error = ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if topic_id is not None and each.partition < count:
            start = each.start if isinstance(each.start, str) else Offset(each.start)
            starts.setdefault(topic_id, {})[each.partition] = start
            error = ErrorCode.NONE
        results.append(ShareOffset(each.topic, each.partition, error))
    names = sorted({each.topic for each in results if each.error is ErrorCode.NONE})
    begin(decision, names, find_topic, limits.share_start, now_ms)
    for topic_id, of_topic in sorted(starts.items()):
        seek(decision, topic_id, of_topic)
    return AlterShareOffsetsResponse(ErrorCode.NONE, tuple(results))


def delete(
    decision: ShareGroupDecision, request: DeleteShareOffsetsRequest, find_topic: FindTopic
) -> DeleteShareOffsetsResponse:
    """Handle DeleteShareOffsets: mark the group's share state in the requested topics for removal."""
    results, gone = [], set()
    for name in request.topics:
        topic_id = (find_topic(name) or (None,))[0]
        known = topic_id in decision.group.progress
        gone |= {topic_id} if topic_id is not None and known else set()
        results.append(ShareTopicDeleted(name, ErrorCode.NONE if known else ErrorCode.UNKNOWN_TOPIC_OR_PARTITION))
    remove(decision, sorted(gone))
    return DeleteShareOffsetsResponse(ErrorCode.NONE, tuple(results))
