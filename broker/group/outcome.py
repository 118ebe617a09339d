"""The result of a decision about a group: records for the log, and answers to send once they are committed. No I/O."""

from collections.abc import Callable
from typing import Generic, NamedTuple, Protocol, TypeVar

import msgspec

from ottla.broker.errors import ApiError
from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse

from ..coordinator import outcome
from ..coordinator.outcome import ResponseHandle
from .records import GroupKey, GroupRecord, GroupRecordKey, GroupRecordValue, MemberKey

GroupReply = tuple[ResponseHandle, GroupResponse]
FindTopic = Callable[[str], tuple[TopicId, int] | None]
"""Returns a topic's id and number of partitions in the newest image, or None."""


class TopicLookup(NamedTuple):
    """Lookups of topics in the newest image. ``matching`` returns the names that match a valid regular expression."""

    find: FindTopic
    matching: Callable[[str], tuple[str, ...]]


GroupResult = outcome.CoordinatorResult[GroupRecord, GroupResponse]
"""The result of a decision about a group."""


class AssignmentEpochs(Protocol):
    """The assignment of a member, with the epoch in which it was made and the one before."""

    @property
    def epoch(self) -> int:
        """The present epoch of the member."""

    @property
    def previous_epoch(self) -> int:
        """Its epoch before."""


def check_own_epoch(current: AssignmentEpochs, epoch: int, *, owns_only_its_own: bool) -> None:
    """Raise ApiError unless a member sends its present epoch, or may continue with the one before.

    It may do so if it has lost the response with its new epoch, and owns nothing that is not assigned to it any more.
    """
    has_lost_answer = owns_only_its_own and epoch == current.previous_epoch < current.epoch
    if epoch != current.epoch and not has_lost_answer:
        raise ApiError(
            ErrorCode.FENCED_MEMBER_EPOCH, f"member epoch {epoch} is not the present one, {current.epoch}: join again"
        )


class ReplayedGroup(Protocol):
    """The state of a group, which only records change."""

    group_id: str

    def replay(self, record: GroupRecord) -> None:
        """Apply a record."""


StateT = TypeVar("StateT", bound=ReplayedGroup)


class DecisionBuilder(Generic[StateT]):
    """The records of a decision, and a copy of the group with these records applied.

    Without records, ``group`` is the original. ``copy`` returns a copy of it.
    """

    def __init__(self, group: StateT, copy: Callable[[StateT], StateT]) -> None:
        self.group = group
        self.records: list[GroupRecord] = []
        self._copy = copy

    def write(self, key: GroupRecordKey, value: GroupRecordValue | None) -> None:
        """Add a record, and apply it to the copy."""
        if not self.records:
            self.group = self._copy(self.group)
        record = GroupRecord(key, value)
        self.records.append(record)
        self.group.replay(record)

    def write_member(self, kind: int, member_id: str, value: GroupRecordValue | None) -> None:
        """Add a record for a member."""
        self.write(MemberKey(kind, self.group.group_id, member_id), value)

    def write_group(self, kind: int, value: GroupRecordValue | None) -> None:
        """Add a record for the group."""
        self.write(GroupKey(kind, self.group.group_id), value)


class GroupLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits and times of groups, from the node's settings. Times are seconds, except ``retention_ms``.

    ``groups_max`` applies to the groups of one broker: to those with members or a generation, and to those with
    offsets. ``upgrade`` allows a classic group with members to become a consumer group, and ``downgrade`` the opposite.
    ``share_start`` is where a share group begins to read a topic; see ``protocol.share_starts``.
    """

    groups_max: int = 100_000
    size_max: int = 1_000
    consumer_size_max: int = 1_000
    upgrade: bool = True
    downgrade: bool = True
    session_min_s: float = 6.0
    session_max_s: float = 1_800.0
    initial_delay_s: float = 0.5
    consumer_session_s: float = 45.0
    consumer_heartbeat_s: float = 1.0
    streams_size_max: int = 1_000
    streams_session_s: float = 45.0
    streams_heartbeat_s: float = 5.0
    streams_standbys: int = 0
    streams_initial_delay_s: float = 3.0
    share_size_max: int = 200
    share_session_s: float = 45.0
    share_heartbeat_s: float = 5.0
    share_start: str = "latest"
    metadata_bytes_max: int = 4_096
    retention_ms: int = 7 * 24 * 3_600_000
