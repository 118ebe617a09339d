"""Decides on the requests to the share groups of one partition of `__consumer_offsets`. No I/O."""

from ottla.broker.errors import ApiError
from ottla.protocol.committed_offsets import OffsetDeleteResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import JOIN_EPOCH, LEAVE_EPOCH
from ottla.protocol.groups import GroupResponse
from ottla.protocol.offsets import EARLIEST
from ottla.protocol.queues import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.share_groups import (
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)
from ottla.protocol.share_starts import START_SHOWN, is_start

from ...coordinator.outcome import ResponseHandle
from ...coordinator.timers import Timers
from ..classic_rebalance import SESSION, GroupTimerKey
from ..group_table import GroupTable
from ..outcome import GroupReply, GroupResult
from ..records import GroupKey
from ..refusals import refusal
from . import offsets
from .heartbeat import heartbeat
from .membership import forget, remove_member, unknown_member
from .progress import StateChanges, begin, note_done, remove, work_of
from .records import GROUP, TARGET, ShareGroupValue
from .state import ShareGroupDecision, ShareGroupState

NOT_SETTLED = ErrorCode.REQUEST_TIMED_OUT
"""The error while progress must still be stored or removed. The same request succeeds after that."""


class ShareProtocol:
    """Decides on the requests to the share groups of ``table``."""

    def __init__(self, table: GroupTable, timers: Timers[GroupTimerKey]) -> None:
        self._table = table
        self._timers = timers
        self.rebalances = 0  # new target assignments

    def find(self, group_id: str, of_another_type: ErrorCode = ErrorCode.GROUP_ID_NOT_FOUND) -> ShareGroupState | None:
        """Return the share group with this name, or None if no group has it.

        Raises ApiError with the error ``of_another_type`` if the group is no share group.
        """
        group = self._table.groups.get(group_id)
        if isinstance(group, ShareGroupState):
            return group
        if group_id in self._table:
            kind = self._table.listed(group_id).group_type
            raise ApiError(
                of_another_type,
                f"{group_id} is a {kind} group, not a share group: use another name, or delete it first",
            )
        return None

    def _begin(self, group_id: str, group: ShareGroupState | None) -> ShareGroupDecision:
        """Begin a decision about a group that may not exist yet. Raises ApiError."""
        if group is None:
            self._table.check_room(joins=True, group_id=group_id)
        return ShareGroupDecision(group or ShareGroupState(group_id))

    # --- members -----------------------------------------------------------------------------------------------------

    def heartbeat(
        self, request: ShareGroupHeartbeatRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> GroupResult:
        """Decide on a heartbeat that ``check_request`` accepts. Raises ApiError."""
        group_id, member_id, table = request.group_id, request.member_id, self._table
        group = self.find(group_id)
        if group is None and request.member_epoch != JOIN_EPOCH:
            raise unknown_member(member_id)
        if group is not None and request.member_epoch == LEAVE_EPOCH:
            if member_id not in group.members:
                raise unknown_member(member_id)
            response = ShareGroupHeartbeatResponse(ErrorCode.NONE, member_id, LEAVE_EPOCH)
            return GroupResult(remove_member(group, member_id), [(waiter, response)])
        decision, version = self._begin(group_id, group), table.topics_version
        response = heartbeat(
            decision,
            request,
            table.find_topic,
            table.limits_of(group_id),
            now_ms,
            topics_changed=table.seen_topics.get(group_id) != version,
        )

        def accept() -> list[GroupReply]:
            table.seen_topics[group_id] = version
            self.rebalances += any(record.key == GroupKey(TARGET, group_id) for record in decision.records)
            self._watch(group_id, member_id, now_s)
            return []

        return GroupResult(decision.records, [(waiter, response)], accept)

    def loaded(self, group: ShareGroupState, now_s: float) -> None:
        """Start a full session for every member."""
        for member_id in group.members:
            self._watch(group.group_id, member_id, now_s)

    def _watch(self, group_id: str, member_id: str, now_s: float) -> None:
        self._timers.set((SESSION, group_id, member_id), now_s + self._table.limits_of(group_id).share_session_s)

    def expire(self, group: ShareGroupState, key: GroupTimerKey) -> GroupResult:
        """Remove a member whose session has ended."""
        _, _, member_id = key
        return GroupResult(remove_member(group, member_id) if member_id in group.members else [])

    # --- workers that are not members --------------------------------------------------------------------------------

    def open_queue(self, request: OpenQueueRequest, waiter: ResponseHandle, now_ms: int) -> GroupResult:
        """Decide on an OpenQueue request. Raises ApiError.

        The error of the answer is NOT_SETTLED while the progress in one of the topics is not stored.
        """
        start = request.start or self._table.configs_of(request.group_id).get("share.auto.offset.reset", EARLIEST)
        if not is_start(start):
            raise ApiError(ErrorCode.INVALID_REQUEST, f"start is {start!r}, not {START_SHOWN}")
        group = self.find(request.group_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        decision = self._begin(request.group_id, group)
        topics = {name: self._table.find_topic(name) for name in request.topics}
        if missing := [name for name, topic in topics.items() if topic is None]:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"there is no topic {missing[0]}")
        if group is None:
            decision.write_group(GROUP, ShareGroupValue(1))
        begin(decision, topics, self._table.find_topic, start, now_ms)
        now = decision.group.progress
        ready = all(now[topic[0]].settled for topic in topics.values() if topic is not None)
        return GroupResult(decision.records, [(waiter, _opened(ready=ready))])

    # --- administration ----------------------------------------------------------------------------------------------

    def existing(self, group_id: str, *, idle: bool = False) -> ShareGroupState:
        """Return a share group, which must have no members if it must be ``idle``. Raises ApiError."""
        group = self.find(group_id)
        if group is None:
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group_id}")
        if idle and group.members:
            raise ApiError(ErrorCode.NON_EMPTY_GROUP, f"{group_id} has {len(group.members)} members; stop them first")
        return group

    def delete(self, group_id: str, waiter: ResponseHandle) -> GroupResult:
        """Decide on the deletion of a group. Raises ApiError.

        The error of the answer is NOT_SETTLED while the group's progress is not removed.
        """
        group = self.existing(group_id, idle=True)
        if not group.progress:
            return GroupResult(forget(group), [(waiter, OffsetDeleteResponse(ErrorCode.NONE))])
        decision = ShareGroupDecision(group)
        remove(decision, [topic_id for topic_id, topic in group.progress.items() if not topic.deleting])
        why = "the group's progress could not be removed in time"
        return GroupResult(decision.records, [(waiter, OffsetDeleteResponse(NOT_SETTLED, message=why))])

    def change_offsets(
        self, request: AlterShareOffsetsRequest | DeleteShareOffsetsRequest, waiter: ResponseHandle, now_ms: int
    ) -> GroupResult:
        """Decide where a group begins anew, or what it forgets. Raises ApiError.

        The error of the answer is NOT_SETTLED if nothing is decided, because an earlier decision is not carried out.
        """
        group, find_topic = self.existing(request.group_id, idle=True), self._table.find_topic
        if not group.settled:
            return GroupResult(
                replies=[(waiter, refusal(request, NOT_SETTLED, "the group's progress is being changed"))]
            )
        decision = ShareGroupDecision(group)
        response: GroupResponse
        if isinstance(request, DeleteShareOffsetsRequest):
            response = offsets.delete(decision, request, find_topic)
        else:
            limits = self._table.limits_of(request.group_id)
            response = offsets.alter(decision, request, find_topic, limits, now_ms)
        return GroupResult([] if request.validate_only else decision.records, [(waiter, response)])

    # --- progress ----------------------------------------------------------------------------------------------------

    def done(self, group_id: str, done: StateChanges, waiter: ResponseHandle, left: list[StateChanges]) -> GroupResult:
        """Note what progress was stored and removed. Appends what is left to ``left``."""
        group = self._table.groups.get(group_id)
        if not isinstance(group, ShareGroupState):
            return GroupResult(replies=[(waiter, _opened(ready=True))])
        decision = ShareGroupDecision(group)
        note_done(decision, done)

        def accept() -> list[GroupReply]:
            left.append(work_of(decision.group))
            return []

        return GroupResult(decision.records, [(waiter, _opened(ready=True))], accept)


def _opened(*, ready: bool) -> OpenQueueResponse:
    if ready:
        return OpenQueueResponse(ErrorCode.NONE)
    return OpenQueueResponse(NOT_SETTLED, "the group's progress could not be stored in time")
