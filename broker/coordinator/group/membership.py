"""The state and the membership rules that consumer groups, share groups and streams groups have in common. No I/O.

In these protocols (KIP-848, KIP-932, KIP-1071) the coordinator computes the assignment. Each member has three records:
its metadata, its target assignment and its current assignment.
"""

from collections.abc import Callable
from typing import Any, ClassVar, Self, TypeVar

from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.share_groups import ShareGroupHeartbeatRequest
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest

from ...errors import ApiError
from .records import CurrentValue, GroupKey, GroupRecord, GroupRecordKey, GroupRecordValue, MemberKey
from .share.records import ShareCurrentValue
from .streams.records import StreamsCurrentValue

MemberT = TypeVar("MemberT")


class ModernGroup[MemberT, TargetT]:
    """A group whose coordinator computes the assignment, as its records define it (Kafka's ModernGroup).

    ``target`` has each member's target assignment, and ``target_epoch`` the group epoch for which it was computed.
    """

    # The types of a member's records and of the group's own, in the order in which their tombstones are written.
    member_kinds: ClassVar[tuple[int, ...]]
    group_kinds: ClassVar[tuple[int, ...]]

    def __init__(self, group_id: str) -> None:
        self.group_id = group_id
        self.members: dict[str, MemberT] = {}
        self.instances: dict[str, str] = {}  # member ids of static members, by instance id
        self.target_epoch = 0
        self.target: dict[str, TargetT] = {}
        self.empty_since_ms = 0  # wall clock time from which expiry is counted, if there are no members

    def replay(self, record: GroupRecord) -> None:
        """Apply a record. Records are replayed in the log's order, whether compacted or not."""
        raise NotImplementedError

    def copy(self) -> Self:
        """Return a copy to which a decision can apply its records. It shares the dictionaries' immutable values."""
        other = type(self)(self.group_id)
        for name, value in vars(self).items():
            setattr(other, name, dict(value) if isinstance(value, dict) else value)
        return other

    def tombstones(self) -> list[GroupRecord]:
        """Return the records that delete the group and its members, but not its offsets."""
        members = [MemberKey(kind, self.group_id, member) for member in self.members for kind in self.member_kinds]
        own = [GroupKey(kind, self.group_id) for kind in self.group_kinds]
        return [GroupRecord(key, None) for key in members + own]

    def member(self, member_id: str) -> MemberT:
        if member_id not in self.members:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id or 'with an empty id'}")
        return self.members[member_id]

    def check_instance(self, member_id: str, instance_id: str | None) -> None:
        if instance_id is not None and self.instances.get(instance_id, member_id) != member_id:
            raise ApiError(ErrorCode.FENCED_INSTANCE_ID, f"another member uses the instance id {instance_id}")

    def predecessor(
        self, member_id: str, instance_id: str | None, is_replaceable: Callable[[MemberT], bool]
    ) -> str | None:
        """Return the id of the static member that a joining member replaces, or None. Raises ApiError."""
        other = member_id if instance_id is None else self.instances.get(instance_id, member_id)
        if other == member_id:
            return None
        if not is_replaceable(self.members[other]):
            raise ApiError(ErrorCode.UNRELEASED_INSTANCE_ID, f"another member still uses the instance id {instance_id}")
        return other

    def _change_instance(self, member_id: str, before: str | None, now: str | None) -> None:
        if before and self.instances.get(before) == member_id:
            del self.instances[before]
        if now is not None:
            self.instances[now] = member_id


class DecisionBuilder[GroupT: ModernGroup[Any, Any]]:
    """Collects the records of one decision, without changing the real group.

    ``group`` shows the state with these records applied. The first write replaces it with a copy.
    """

    def __init__(self, group: GroupT) -> None:
        self.group = group
        self.records: list[GroupRecord] = []

    def write(self, key: GroupRecordKey, value: GroupRecordValue | None) -> None:
        if not self.records:
            self.group = self.group.copy()
        record = GroupRecord(key, value)
        self.records.append(record)
        self.group.replay(record)

    def write_member(self, kind: int, member_id: str, value: GroupRecordValue | None) -> None:
        self.write(MemberKey(kind, self.group.group_id, member_id), value)

    def write_group(self, kind: int, value: GroupRecordValue | None) -> None:
        self.write(GroupKey(kind, self.group.group_id), value)

    def remove_member(self, member_id: str) -> None:
        for kind in self.group.member_kinds:
            self.write_member(kind, member_id, None)


def changed_fields(
    metadata: object,
    request: ConsumerGroupHeartbeatRequest | ShareGroupHeartbeatRequest | StreamsGroupHeartbeatRequest,
    **sent: object,
) -> dict[str, Any]:
    """Return the fields of a member's metadata that a heartbeat changes, with their new values.

    ``sent`` has the fields that are particular to the protocol. None means that the heartbeat omits the field.
    """
    sent.update(rack_id=request.rack_id, client_id=request.client_id or None, client_host=request.client_host or None)
    return {name: value for name, value in sent.items() if value is not None and value != getattr(metadata, name)}


def check_own_epoch(
    current: CurrentValue | ShareCurrentValue | StreamsCurrentValue, epoch: int, *, owns_only_its_own: bool
) -> None:
    """Raise ApiError unless a heartbeat has the member's current epoch, or may still use the previous one.

    The response with the new epoch may have been lost. So the previous epoch is accepted if the member reports only
    partitions or tasks that are still assigned to it (``owns_only_its_own``).
    """
    has_lost_response = owns_only_its_own and epoch == current.previous_epoch < current.epoch
    if epoch != current.epoch and not has_lost_response:
        raise ApiError(
            ErrorCode.FENCED_MEMBER_EPOCH, f"member epoch {epoch} is not the present one, {current.epoch}: join again"
        )


def check_size(members: int, size_max: int, setting: str) -> None:
    """Raise ApiError if a group of ``members`` members is full. ``setting`` is the name of the limit ``size_max``."""
    if members >= size_max:
        raise ApiError(
            ErrorCode.GROUP_MAX_SIZE_REACHED, f"the group already has {size_max} members, the limit of {setting}"
        )


def unknown_member(member_id: str) -> ApiError:
    """Return the refusal of a heartbeat whose sender is not a member."""
    return ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id}: join at epoch 0")
