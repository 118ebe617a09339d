"""Saves a group's offsets before a reset or removal, and restores them. No I/O.

Kafka's protocol has no request for a reset: a tool commits without a member id, as does a consumer with ``assign()``.
Such a commit is a reset if it moves an offset back, or comes from an admin client. Otherwise it is routine if it has a
leader epoch, which a consumer takes from its records. In the remaining case, it gets a *tentative* undo point. That
keeps the earlier points, and is deleted when its connection turns out to be a consumer's by advancing repeatedly.

An undo swaps each saved offset with the committed one, and raises its version. So a repeated request changes nothing,
an interrupted undo is resumed with the offsets of the lowest version, and a second undo reverts the first.
"""

from dataclasses import dataclass
from functools import partial
from itertools import islice
from operator import attrgetter
from typing import NamedTuple

from msgspec.structs import replace

from ottla.log.model import TopicId, TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.saved_offsets import UndoOffsetsRequest

from ...errors import ApiError
from .decision import GroupReply, GroupResult
from .group_table import GroupTable
from .offsets import is_of_current_topic
from .records import ACTIVE, EXPIRED, Cause, CommittedOffset, GroupRecord, OffsetCommitKey, SavedOffset, SavedOffsetKey
from .share.state import ShareGroupState

UNDO_MS = 7 * 24 * 3_600_000
JOIN_MS = 10_000
"""A connection's requests for different partitions are one reset, unless there is a longer pause between them."""
CONSUMER_ADVANCES = 3
"""A connection that advances a partition this many times in a row, and as the only one, is a consumer's."""
POINTS_MAX, GROUPS_MAX, TOMBSTONES_MAX = 32, 100, 1_000
"""The limits of a group's undo points, of the groups that a connection tracks, and of a decision's extra work."""


class _LastReset(NamedTuple):
    point: int = -1
    time_ms: int = 0
    advances: int = 0
    sample: "_Change | None" = None  # of its last request


class Committer:
    """The state of a connection that changes offsets without being a member."""

    def __init__(self, *, is_admin: bool) -> None:
        self.is_admin = is_admin
        self.last: dict[str, _LastReset] = {}  # by group

    def note(self, group_id: str, reset: _LastReset) -> list[GroupReply]:
        self.last[group_id] = reset
        if len(self.last) > GROUPS_MAX:
            del self.last[next(iter(self.last))]
        return []


@dataclass(slots=True)
class _Change:
    key: OffsetCommitKey
    topic_id: TopicId
    old: CommittedOffset | None
    new: CommittedOffset | None

    @property
    def is_effective(self) -> bool:
        old, new = self.old, self.new
        return (old and (old.offset, old.metadata)) != (new and (new.offset, new.metadata))

    @property
    def goes_back(self) -> bool:
        return self.new is None or (self.old is not None and self.new.offset < self.old.offset)

    def saved_key(self, point: int) -> SavedOffsetKey:
        return SavedOffsetKey(self.key.group_id, point, self.topic_id, self.key.partition)


def position(table: GroupTable, group_id: str, where: TopicPartitionKey) -> CommittedOffset | None:
    """Return a group's active or dormant offset in a topic that exists."""
    found = table.offsets.stored(group_id, where)
    return found if found and found.state != EXPIRED and is_of_current_topic(where, found, table.find_topic) else None


def _changes(table: GroupTable, records: list[GroupRecord]) -> list[_Change]:
    changes = []
    for record in records:
        if isinstance(key := record.key, OffsetCommitKey) and (topic := table.find_topic(key.topic)) is not None:
            new = record.value if isinstance(record.value, CommittedOffset) else None
            changes.append(_Change(key, topic[0], position(table, key.group_id, (key.topic, key.partition)), new))
    return changes


def save(table: GroupTable, group_id: str, result: GroupResult, cause: Cause, sender: Committer, now_ms: int) -> None:
    """Extend the result of a commit without a member, or of a removal, so that it can be undone."""
    if not (changes := _changes(table, result.records)):
        if sender.is_admin:  # the SDK validates each reset first, which separates it from the one before
            sender.last.pop(group_id, None)
        return
    last = sender.last.get(group_id, _LastReset())
    if (it := last.sample) and table.offsets.stored(group_id, (it.key.topic, it.key.partition)) != it.new:
        last = _LastReset()  # another client has committed since
    last = last._replace(sample=changes[0])
    result.accept = partial(sender.note, group_id, last)
    if not sender.is_admin and not any(map(attrgetter("goes_back"), changes)):
        if last.advances >= CONSUMER_ADVANCES or any(it.new and it.new.leader_epoch is not None for it in changes):
            return
        cause = Cause.TENTATIVE
    reset, replaced = _next_reset(table, changes, last, cause, now_ms)
    if reset is None:
        return
    result.records += (GroupRecord(key, None) for key in replaced)
    result.accept = partial(sender.note, group_id, reset._replace(sample=changes[0]))
    if reset.advances < CONSUMER_ADVANCES:
        obsolete = (key for number in superseded(table, group_id) for key in table.saved.point(group_id, number))
        result.records += (GroupRecord(key, None) for key in islice(obsolete, len(changes) + TOMBSTONES_MAX))
        result.records += (
            GroupRecord(each.saved_key(reset.point), SavedOffset(each.key.topic, each.old, now_ms, cause))
            for each in changes
        )


def _next_reset(
    table: GroupTable, changes: list[_Change], last: _LastReset, cause: Cause, now_ms: int
) -> tuple[_LastReset | None, list[SavedOffsetKey]]:
    """Return the reset that these changes continue or begin, and the tentative offsets that it replaces."""
    group_id = changes[0].key.group_id
    newest, own = max(table.saved.groups.get(group_id, ()), default=0), table.saved.point(group_id, last.point)
    first = next(iter(own.values()), None)
    is_open = first is not None and not first.version and (first.cause is Cause.REMOVAL) == (cause is Cause.REMOVAL)
    is_recent = last.point == newest and now_ms - last.time_ms <= JOIN_MS
    if is_open and is_recent and not any(each.saved_key(last.point) in own for each in changes):
        return _LastReset(last.point, now_ms, last.advances if cause is Cause.TENTATIVE else 0), []
    if not any(each.is_effective for each in changes):
        return None, []
    reset = _LastReset(max(newest + 1, now_ms), now_ms, last.advances + 1 if cause is Cause.TENTATIVE else 0)
    return reset, list(own) if is_open and last.advances and reset.advances else []


def superseded(table: GroupTable, group_id: str) -> list[int]:
    """Return the undo points before the newest one that is not tentative, or else those beyond POINTS_MAX."""
    numbers = table.saved.undo_points(group_id)
    causes = [next(iter(table.saved.point(group_id, each).values())).cause for each in numbers]
    certain = max((index for index, cause in enumerate(causes) if cause is not Cause.TENTATIVE), default=0)
    # The oldest tentative point is the likeliest to be a tool's: consumers start after the reset.
    return numbers[:certain] or numbers[POINTS_MAX - 1 : -1]


def newest_point(table: GroupTable, group_id: str) -> int:
    """Return the number of the point that an undo restores. Raises ApiError if no undo is possible."""
    group = table.groups.get(group_id)
    if isinstance(group, ShareGroupState):
        raise ApiError(ErrorCode.POLICY_VIOLATION, f"{group_id} is a queue, whose resets cannot be undone.")
    if not (numbers := table.saved.undo_points(group_id)):
        raise ApiError(
            ErrorCode.POLICY_VIOLATION if table.remembers(group_id) else ErrorCode.GROUP_ID_NOT_FOUND,
            f"{group_id} has no reset or removal to undo. They are kept for 7 days, except those of queues.",
        )
    if group is not None and group.members:
        raise ApiError(ErrorCode.NON_EMPTY_GROUP, f"{group_id} has members.")
    return numbers[-1]


def restore(table: GroupTable, request: UndoOffsetsRequest, now_ms: int) -> list[GroupRecord]:
    """Return the records that swap saved and committed offsets. Raises ApiError."""
    group_id, records = request.group_id, list[GroupRecord]()
    if newest_point(table, group_id) != request.point:
        raise ApiError(ErrorCode.POLICY_VIOLATION, f"the offsets of {group_id} were reset again meanwhile.")
    table.check_capacity(joins=False, group_id=group_id)
    point = table.saved.point(group_id, request.point)
    cause = Cause.REMOVAL if next(iter(point.values())).cause is Cause.REMOVAL else Cause.RESET
    for each in request.partitions:
        topic_id, count = table.find_topic(each.topic) or (TopicId(""), 0)
        key = SavedOffsetKey(group_id, request.point, topic_id, each.partition)
        if each.partition >= count or (key not in point and cause is not Cause.REMOVAL):
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"no offset of {each.topic}-{each.partition} is saved.")
        saved = point.get(key, SavedOffset(each.topic, None, now_ms))
        if saved.version == request.version:
            present = position(table, group_id, (each.topic, each.partition))
            restored = saved.offset and replace(saved.offset, timestamp_ms=now_ms, state=ACTIVE)
            records.append(GroupRecord(key, SavedOffset(each.topic, present, now_ms, cause, saved.version + 1)))
            records.append(GroupRecord(OffsetCommitKey(group_id, each.topic, each.partition), restored))
    return records
