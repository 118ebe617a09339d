"""The groups in one partition of `__consumer_offsets`, as its records define them. No I/O."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Any

from ottla.log.batch.markers import Marker
from ottla.log.model import TopicPartitionKey
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import ListedGroup
from ottla.protocol.message import CLASSIC, CONSUMER, SHARE, STREAMS

from ...errors import ApiError
from ...security.visibility import EVERYTHING, ClientIdentity, Visibility
from . import consumer, offsets
from .classic_state import ClassicGroup
from .consumer_state import ConsumerGroupState
from .decision import DEFAULT_RETENTION_MS, FindTopic, FindVisibility, GroupLimits, TopicLookup, limits_with
from .offsets import OffsetMetadataManager, is_of_current_topic
from .records import (
    CONSUMER_GROUP,
    DORMANT,
    EXPIRED,
    GROUP,
    ClassicGroupValue,
    CommittedOffset,
    GroupKey,
    GroupRecord,
    MemberKey,
    OffsetCommitKey,
    SavedOffsetKey,
)
from .saved_offsets import SavedOffsets
from .share import records as share
from .share.offsets import expired as expired_progress
from .share.state import ShareGroupState
from .streams import records as streams
from .streams.describe import state_of
from .streams.state import StreamsGroupState

AnyGroup = ClassicGroup | ConsumerGroupState | ShareGroupState | StreamsGroupState
_KINDS: dict[int, type[ShareGroupState | StreamsGroupState]] = {
    **dict.fromkeys(share.KINDS, ShareGroupState),
    **dict.fromkeys(streams.KINDS, StreamsGroupState),
}
"""The class of group to which each type of record belongs. Records of other types belong to consumer groups."""
_LAST = frozenset({CONSUMER_GROUP, share.GROUP, streams.GROUP})
"""The records with a group's epoch. Their tombstones are a group's last records."""


class GroupTable:
    """The groups in one partition of `__consumer_offsets`, with their offsets and limits.

    ``find_topic`` looks up a topic in the newest image. The coordinator increments ``topics_version`` when topics are
    created, deleted or get more partitions. ``changed_names`` has those topics' names for each recent version. The
    coordinator increments ``permissions_version`` when ``visibility_of`` may have other results.
    """

    def __init__(
        self, limits: GroupLimits, find_topic: FindTopic, matching: Callable[[str], tuple[str, ...]] | None = None
    ) -> None:
        self.limits = limits
        self.find_topic = find_topic
        self.find_complete = find_topic  # does not find a topic that is being undeleted
        self.topics = TopicLookup(
            lambda name: self.find_complete(name),
            matching or (lambda pattern: ()),
            lambda who: self.visibility_of(who),
        )
        self.visibility_of: FindVisibility = lambda identity: EVERYTHING
        self.topics_version = self.permissions_version = 0
        # For each group with patterns: the version of the permissions at its last check, and their effect.
        self._seen_permissions: dict[str, tuple[int, dict[ClientIdentity | None, Visibility]]] = {}
        self.changed_names: Sequence[Collection[str]] = ()
        # A group id may be in either of these without the other: a consumer that assigns its own partitions commits
        # offsets, but never joins.
        self.groups: dict[str, AnyGroup] = {}
        self.offsets = OffsetMetadataManager()
        self.saved = SavedOffsets(self.offsets)
        self.configs_of: Callable[[str], Mapping[str, str]] = lambda group_id: {}  # a group's own configs
        self.is_application: Callable[[str], bool] = lambda group_id: False  # of Ottla's Streams
        self.count_all: Callable[[], tuple[int, int]] = self._count  # counts the groups of all shards of the broker
        self.pending_share_groups: set[str] = set()  # their share state must still be initialized or deleted
        self.seen_topics: dict[str, int] = {}  # version of the topics for which each group's target was computed

    def limits_of(self, group_id: str) -> GroupLimits:
        return limits_with(self.limits, self.configs_of(group_id))

    def is_incomplete(self, name: str) -> bool:
        return self.find_complete(name) is None and self.find_topic(name) is not None

    def require_complete(self, topics: Iterable[str]) -> None:
        """Raise a retriable ApiError if a topic is being undeleted, since its positions may still be missing."""
        for name in filter(self.is_incomplete, topics):
            raise ApiError(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, f"{name} is being undeleted")

    def have_topics_changed(self, group: ConsumerGroupState | ShareGroupState) -> bool:
        """Return whether the topics of a group may have changed since its last heartbeat."""
        self.check_permissions(group)
        seen = self.seen_topics.get(group.group_id)
        if seen is None or self.topics_version - seen > len(self.changed_names):
            return True
        changes = islice(reversed(self.changed_names), self.topics_version - seen)
        return any(group.subscribers.read_any(names, self.visibility_of) for names in changes)

    def check_permissions(self, group: ConsumerGroupState | ShareGroupState) -> None:
        """If the ACLs of a member with a regex subscription have changed, rematch its topics at the next heartbeat."""
        identities = group.subscribers.identities
        if not identities:
            self._seen_permissions.pop(group.group_id, None)
            return
        version, before = self._seen_permissions.get(group.group_id, (None, None))
        if version != self.permissions_version:
            now = {identity: self.visibility_of(identity) for identity in identities.values()}
            self._seen_permissions[group.group_id] = self.permissions_version, now
            if now != before:
                self.seen_topics.pop(group.group_id, None)

    # --- records -----------------------------------------------------------------------------------------------------

    def replay(self, record: GroupRecord | Marker, written_ms: int) -> None:
        """Apply a record or a transaction marker from the log. ``written_ms`` is the record's timestamp."""
        if isinstance(record, Marker):
            self.offsets.end_transaction(record)
            return
        key = record.key
        if isinstance(key, OffsetCommitKey):
            self.offsets.replay(record)
        elif isinstance(key, SavedOffsetKey):
            self.saved.replay(key, record.value)
        elif isinstance(key, GroupKey) and key.kind == GROUP:
            self._replay_classic(key.group_id, record.value)
        else:
            self._replay_assigned(record, key, written_ms)

    def _replay_assigned(self, record: GroupRecord, key: GroupKey | MemberKey, written_ms: int) -> None:
        """Apply a record of a consumer, share or streams group. The tombstone of the group's epoch deletes it."""
        kind = _KINDS.get(key.kind, ConsumerGroupState)
        group = self.groups.get(key.group_id)
        if group is None or isinstance(group, ClassicGroup) or type(group) is not kind:
            if record.value is None:
                return  # it ends an earlier group with this name
            group = self.groups[key.group_id] = kind(key.group_id)
        group.replay(record)
        if key.kind == share.PROGRESS and isinstance(group, ShareGroupState):
            (self.pending_share_groups.discard if group.is_stored else self.pending_share_groups.add)(key.group_id)
        if key.kind in _LAST:
            if record.value is None:
                del self.groups[key.group_id]
                self.seen_topics.pop(key.group_id, None)
                self._seen_permissions.pop(key.group_id, None)
            elif not group.members:  # removing the last member also writes a new epoch
                group.empty_since_ms = written_ms

    def _replay_classic(self, group_id: str, value: object) -> None:
        group = self.groups.get(group_id)
        if isinstance(value, ClassicGroupValue):
            if not isinstance(group, ClassicGroup):
                group = self.groups[group_id] = ClassicGroup(group_id)
            group.replay(value)
        elif isinstance(group, ClassicGroup):
            del self.groups[group_id]

    @staticmethod
    def forget_group(group: AnyGroup) -> list[GroupRecord]:
        """Return tombstones for the group, without those for its offsets."""
        if isinstance(group, ClassicGroup):
            return [GroupRecord(GroupKey(GROUP, group.group_id), None)]
        return group.tombstones()

    def _count(self) -> tuple[int, int]:
        return len(self.groups), len(self.offsets)

    def check_capacity(self, *, joins: bool, group_id: str) -> None:
        """Raise ApiError if a new group would exceed ``group.max.groups``. ``joins`` is false for an offset commit."""
        if group_id in (self.groups if joins else self.offsets):
            return
        if self.count_all()[0 if joins else 1] >= self.limits.groups_max:
            raise ApiError(
                ErrorCode.GROUP_MAX_SIZE_REACHED,
                f"this broker already coordinates {self.limits.groups_max} groups, the limit of group.max.groups",
            )

    # --- whole groups ------------------------------------------------------------------------------------------------

    def delete(self, group_id: str, offsets_max: int | None = None) -> list[GroupRecord]:
        """Return tombstones for a group and its offsets. Raises ApiError.

        If it has more than ``offsets_max`` offsets, only that many are deleted, and the group stays.
        """
        group = self.groups.get(group_id)
        if not self.remembers(group_id):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group_id}")
        if group is not None and (group.members or (isinstance(group, ClassicGroup) and group.pending)):
            raise ApiError(ErrorCode.NON_EMPTY_GROUP, f"{group_id} has {len(group.members)} members; stop them first")
        held = self.offsets.stored_partitions(group_id)
        records = list(offsets.tombstones(group_id, islice(held, offsets_max)))
        return records + (self.forget_group(group) if group is not None and len(records) == len(held) else [])

    def sweep(
        self, group_id: str, now_ms: int, among: Collection[TopicPartitionKey] | None = None
    ) -> list[GroupRecord]:
        """Return records that delete a group's offsets in deleted topics, and deactivate old ones that nobody reads.

        The group itself expires when it has neither members nor offsets. While a transaction has pending offsets of the
        group, only offsets of deleted topics are removed. A share group keeps its share state in all topics that exist.
        With ``among``, only the offsets of these partitions can expire.
        """
        group, committed = self.groups.get(group_id), self.offsets.of(group_id)
        if isinstance(group, ShareGroupState):
            expired = expired_progress(group, self.find_topic, self.saved.is_trashed)
            return expired or ([] if group.in_use else self.forget_group(group))
        pending = self.offsets.pending.of(group_id)
        if among is None:
            among = self.offsets.partitions_of(group_id)
        orphaned = {partition for partition in among if self._is_orphaned(partition, committed, pending)}
        records = list(offsets.tombstones(group_id, sorted(orphaned)))
        if any(not self._is_orphaned(each, committed, pending) for each in pending):
            return records
        read = self.read_topics(group) if committed else None
        if read is not None:
            unread = [each for each in among if each[0] not in read and each in committed and each not in orphaned]
            records += self._expired(group_id, unread, now_ms)
        # There is one record for each removed offset, so equal numbers mean that no offset is left.
        is_empty = len(records) == len(self.offsets.partitions_of(group_id))
        # An application that has never committed keeps its group, in which its lag is measured.
        if group is not None and _is_unused(group) and is_empty and not self.is_application(group_id):
            records += self.forget_group(group)
        return records

    def _expired(self, group_id: str, unread: Collection[TopicPartitionKey], now_ms: int) -> list[GroupRecord]:
        """Return the records that deactivate old offsets."""
        committed = self.offsets.of(group_id)
        state = DORMANT if self.limits.retention_ms == DEFAULT_RETENTION_MS else EXPIRED
        return [
            offsets.deactivation(OffsetCommitKey(group_id, *where), committed[where], state, self.find_topic)
            for where in unread
            if self.expires_ms(group_id, committed[where].timestamp_ms) <= now_ms
            and not offsets.never_expires(group_id, where[0], self.is_application)
        ]

    def expires_ms(self, group_id: str, committed_ms: int) -> int:
        """Return when an offset expires if no member reads its topic, and its kind of group expires at all."""
        group = self.groups.get(group_id)
        assert not isinstance(group, ShareGroupState)
        return max(committed_ms, _retention_start_ms(group)) + self.limits.retention_ms

    def sweep_inactive(self, group_id: str, among: Collection[TopicPartitionKey], *, evicts: bool) -> list[GroupRecord]:
        """Return tombstones for inactive offsets in deleted topics. ``evicts`` takes all, unless the group is back."""
        inactive, pending = self.offsets.inactive.get(group_id, {}), self.offsets.pending.of(group_id)
        takes_all = evicts and group_id not in self
        gone = (
            each for each in among if each in inactive and (takes_all or self._is_orphaned(each, inactive, pending))
        )
        return list(offsets.tombstones(group_id, gone))

    def _is_orphaned(
        self,
        partition: TopicPartitionKey,
        committed: Mapping[TopicPartitionKey, CommittedOffset],
        pending: Mapping[TopicPartitionKey, Mapping[Any, CommittedOffset]],
    ) -> bool:
        """Return whether the partition has offsets, and they belong to a deleted topic.

        Pending offsets take precedence over the committed one: they may belong to a new topic with the same name.
        Those of a topic in the trash stay until their transaction ends.
        """
        if partition in pending:
            return not any(
                is_of_current_topic(partition, each, self.find_topic)
                or (each.topic_id and self.saved.is_trashed(each.topic_id))
                for each in pending[partition].values()
            )
        return partition in committed and not is_of_current_topic(partition, committed[partition], self.find_topic)

    def read_topics(self, group: AnyGroup | None) -> set[str] | None:
        """Return the topics that the members read, or None if the coordinator cannot know them.

        They are unknown for a classic group whose members are not consumers, or that is rebalancing and may read other
        topics afterwards.
        """
        if group is None or not group.members:
            return set()
        if isinstance(group, ConsumerGroupState):
            return group.subscribers.names(self.topics.matching)
        if isinstance(group, ShareGroupState):
            return set()  # it has no committed offsets
        if isinstance(group, StreamsGroupState):
            return {
                name
                for subtopology in (group.topology.subtopologies if group.topology else ())
                for name in subtopology.sources
            }
        return group.read_topics()

    def __contains__(self, group_id: str) -> bool:
        return group_id in self.groups or group_id in self.offsets

    def remembers(self, group_id: str) -> bool:
        """Whether the group exists, or has inactive offsets."""
        return group_id in self or group_id in self.offsets.inactive

    def ids(self) -> set[str]:
        return {*self.groups, *self.offsets.groups()}

    def all_ids(self) -> list[str]:
        return sorted(self.ids())

    def listed(self, group_id: str) -> ListedGroup:
        group = self.groups.get(group_id)
        if isinstance(group, ConsumerGroupState):
            return ListedGroup(group_id, "consumer", consumer.state_of(group), CONSUMER, len(group.members))
        if isinstance(group, StreamsGroupState):
            return ListedGroup(group_id, "streams", state_of(group), STREAMS, len(group.members))
        if isinstance(group, ShareGroupState):
            return ListedGroup(group_id, SHARE, group.state, SHARE, len(group.members))
        if group is None:
            return ListedGroup(group_id, "", "Empty", CLASSIC)
        return ListedGroup(group_id, group.protocol_type, str(group.state), CLASSIC, len(group.members))


def _retention_start_ms(group: ClassicGroup | ConsumerGroupState | StreamsGroupState | None) -> int:
    """Return the earliest time at which the retention period of a group's committed offsets can begin.

    This is when the group became empty. While it has members, it is 0, or for a classic group the time of its last
    metadata record.
    """
    return group.empty_since_ms if group is not None and (isinstance(group, ClassicGroup) or not group.members) else 0


def _is_unused(group: AnyGroup) -> bool:
    is_forming = isinstance(group, ClassicGroup) and (group.pending or group.state != "Empty")
    return not group.members and not is_forming
