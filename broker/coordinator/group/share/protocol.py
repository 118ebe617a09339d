"""Decides on the requests to the share groups of one partition of `__consumer_offsets`. No I/O."""

from collections.abc import Callable
from math import inf

from ottla.log.model import TopicId
from ottla.protocol.committed_offsets import OffsetDeleteResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.groups import GroupResponse
from ottla.protocol.jobs import OpenQueueRequest, OpenQueueResponse
from ottla.protocol.message import JOIN_EPOCH, LEAVE_EPOCH
from ottla.protocol.offsets import EARLIEST
from ottla.protocol.share_groups import (
    START_SHOWN,
    AlterShareOffsetsRequest,
    DeleteShareOffsetsRequest,
    DescribedShareGroup,
    DescribedShareMember,
    SharedPartitions,
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
    is_start,
)

from ....errors import ApiError, missing_topic
from ...state_machine import ResponseHandle, Timers
from ..assigned_partitions import NO_PARTITIONS, AssignedPartitions
from ..classic import SESSION, GroupTimerKey
from ..consumer import as_topics
from ..decision import GroupLimits, GroupReply, GroupResult, TopicLookup, refusal
from ..group_table import GroupTable
from ..membership import unknown_member
from ..records import GroupKey
from ..targets import AssignLater, retarget
from . import offsets
from .assignor import NAME
from .offsets import StateChanges, begin, note_done, remove, work_of
from .records import CURRENT, GROUP, TARGET, ShareCurrentValue, ShareGroupValue
from .state import ShareGroupDecision, ShareGroupState, admit, note_member, remove_member

# --- heartbeats -------------------------------------------------------------------------------------------------------
# Decisions return records, and only replaying these changes the group. Several members may have the same partition, so
# there is no revocation (KIP-932).


def check_request(request: ShareGroupHeartbeatRequest) -> None:
    """Raise ApiError, INVALID_REQUEST, if the request is invalid."""
    problem = None
    if not request.member_id:
        problem = "the member id is empty"
    elif not request.group_id:
        problem = "the group id is empty"
    elif request.rack_id == "":
        problem = "the rack id is empty"
    elif request.member_epoch < LEAVE_EPOCH:
        problem = f"there is no member epoch {request.member_epoch}"
    elif request.member_epoch == JOIN_EPOCH and not request.subscribed_topic_names:
        problem = "a member that joins must subscribe to topics"
    if problem is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, problem)


def heartbeat(
    decision: ShareGroupDecision,
    request: ShareGroupHeartbeatRequest,
    topics: TopicLookup,
    limits: GroupLimits,
    now_ms: int,
    *,
    topics_changed: bool,
    later: AssignLater | None = None,
) -> ShareGroupHeartbeatResponse:
    """Add the records for a member's heartbeat to ``decision``, and return the response. Raises ApiError.

    ``topics_changed`` is true if topics may have changed since the last heartbeat.
    """
    known = decision.group.members.get(request.member_id)
    admit(decision.group, request, limits)
    changed = note_member(decision, request)
    if changed or topics_changed or decision.group.target_epoch < decision.group.epoch:
        begin(
            decision, sorted(decision.group.subscribers.names(topics.matching)), topics.find, limits.share_start, now_ms
        )
        retarget(decision, topics, changed=changed, later=later)
    group = decision.group
    current = group.members[request.member_id].current
    if current.epoch != group.target_epoch:
        assigned = group.target.get(request.member_id, NO_PARTITIONS)
        current = ShareCurrentValue(group.target_epoch, current.epoch, assigned)
        decision.write_member(CURRENT, request.member_id, current)
    full = (
        known is None
        or request.subscribed_topic_names is not None
        or current.assigned != known.current.assigned
        or request.member_epoch != known.current.epoch  # it joins, or a response was lost
    )
    return ShareGroupHeartbeatResponse(
        error=ErrorCode.NONE,
        member_id=request.member_id,
        member_epoch=current.epoch,
        heartbeat_interval_ms=int(limits.share_heartbeat_s * 1000),
        assignment=as_topics(current.assigned) if full else None,
    )


# --- protocol ---------------------------------------------------------------------------------------------------------

StateEpochs = dict[TopicId, tuple[int, ...]]
"""For each topic of a group, the state epoch of each partition."""
STATE_PENDING = ErrorCode.REQUEST_TIMED_OUT
"""The error while share state must still be initialized or deleted. The same request succeeds after that."""


class ShareProtocol:
    """Handles the requests and timeouts of the share groups in ``table``."""

    def __init__(self, table: GroupTable, timers: Timers[GroupTimerKey]) -> None:
        self._table = table
        self._timers = timers
        self.assign_later: AssignLater | None = None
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
                f"{group_id} is a {kind} group, not a share group: use another name",
            )
        return None

    def _begin(self, group_id: str, group: ShareGroupState | None) -> ShareGroupDecision:
        if group is None:
            self._table.check_capacity(joins=True, group_id=group_id)
        return ShareGroupDecision(group or ShareGroupState(group_id))

    # --- members -----------------------------------------------------------------------------------------------------

    def heartbeat(
        self, request: ShareGroupHeartbeatRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> GroupResult:
        """Handle a ShareGroupHeartbeat, which the caller has validated with ``check_request``. Raises ApiError."""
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
            table.topics,
            table.limits_of(group_id),
            now_ms,
            topics_changed=table.have_topics_changed(decision.group),
            later=self.assign_later,
        )

        def accept() -> list[GroupReply]:
            table.seen_topics[group_id] = version
            self.rebalances += any(record.key == GroupKey(TARGET, group_id) for record in decision.records)
            self._watch(group_id, member_id, now_s)
            return []

        return GroupResult(decision.records, [(waiter, response)], accept)

    def loaded(self, group: ShareGroupState, now_s: float) -> None:
        """Start the session timeout of every member of a group that this coordinator has just loaded."""
        for member_id in group.members:
            self._watch(group.group_id, member_id, now_s)

    def _watch(self, group_id: str, member_id: str, now_s: float) -> None:
        self._timers.set((SESSION, group_id, member_id), now_s + self._table.limits_of(group_id).share_session_s)

    def expire(self, group: ShareGroupState, key: GroupTimerKey) -> GroupResult:
        _, _, member_id = key
        return GroupResult(remove_member(group, member_id) if member_id in group.members else [])

    # --- queues of the SDK -------------------------------------------------------------------------------------------

    def open_queue(self, request: OpenQueueRequest, waiter: ResponseHandle, now_ms: int) -> GroupResult:
        """Create the share group if necessary, and request share state for the given topics. Raises ApiError.

        The response has the error STATE_PENDING until the share state of all these topics is stored.
        """
        start = request.start or self._table.configs_of(request.group_id).get("share.auto.offset.reset", EARLIEST)
        if not is_start(start):
            raise ApiError(ErrorCode.INVALID_REQUEST, f"start is {start!r}, not {START_SHOWN}")
        group = self.find(request.group_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        decision = self._begin(request.group_id, group)
        self._table.require_complete(request.topics)
        topics = {name: self._table.find_topic(name) for name in request.topics}
        if missing := [name for name, topic in topics.items() if topic is None]:
            raise missing_topic(missing[0])
        if group is None:
            decision.write_group(GROUP, ShareGroupValue(1))
        begin(decision, topics, self._table.find_topic, start, now_ms)
        now = decision.group.progress
        ready = all(now[topic[0]].is_stored for topic in topics.values() if topic is not None)
        return GroupResult(decision.records, [(waiter, _opened(ready=ready))])

    # --- administration ----------------------------------------------------------------------------------------------

    def existing(self, group_id: str, *, idle: bool = False) -> ShareGroupState:
        group = self.find(group_id)
        if group is None:
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {group_id}")
        if idle:
            group.check_empty()
        return group

    def delete(self, group_id: str, waiter: ResponseHandle, *, validate_only: bool = False) -> GroupResult:
        """Delete an empty group, or first request the removal of its share state. Raises ApiError.

        The response has the error STATE_PENDING while share state remains, and the caller then tries again.
        """
        group = self.existing(group_id, idle=True)
        if validate_only or not group.progress:
            records = [] if validate_only else group.tombstones()
            return GroupResult(records, [(waiter, OffsetDeleteResponse(ErrorCode.NONE))])
        decision = ShareGroupDecision(group)
        remove(decision, [topic_id for topic_id, topic in group.progress.items() if not topic.deleting])
        reason = "the group's progress could not be removed in time"
        return GroupResult(decision.records, [(waiter, OffsetDeleteResponse(STATE_PENDING, message=reason))])

    def change_offsets(
        self, request: AlterShareOffsetsRequest | DeleteShareOffsetsRequest, waiter: ResponseHandle, now_ms: int
    ) -> GroupResult:
        """Alter or delete the start offsets of a group without members. Raises ApiError.

        While an earlier change is pending, nothing is changed, and the response has the error STATE_PENDING.
        """
        group, find_topic = self.existing(request.group_id, idle=True), self._table.find_complete
        if not group.is_stored:
            return _still_changing(request, waiter)
        decision = ShareGroupDecision(group)
        response: GroupResponse
        if isinstance(request, DeleteShareOffsetsRequest):
            response = offsets.delete(decision, request, find_topic)
        else:
            limits = self._table.limits_of(request.group_id)
            response = offsets.alter(decision, request, find_topic, limits, now_ms)
        return GroupResult([] if request.validate_only else decision.records, [(waiter, response)])

    def reset_mirrored(
        self, request: AlterShareOffsetsRequest, waiter: ResponseHandle, now_ms: int, epochs: StateEpochs
    ) -> GroupResult:
        """Reset start offsets for a mirror, and add the new state epochs to ``epochs``. Creates a missing group.

        In a topic that is new for the group, partitions that the request omits start at their earliest offsets.
        """
        group_id, find_topic = request.group_id, self._table.find_topic
        group = self.find(group_id, ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
        if group is not None and not self.existing(group_id, idle=True).is_stored:
            return _still_changing(request, waiter)
        decision = self._begin(group_id, group)
        if group is None:
            decision.write_group(GROUP, ShareGroupValue(1))
        begin(decision, sorted({each.topic for each in request.partitions}), find_topic, EARLIEST, now_ms)
        response = offsets.alter(decision, request, find_topic, self._table.limits_of(group_id), now_ms)
        epochs.update((topic_id, topic.state_epochs) for topic_id, topic in decision.group.progress.items())
        return GroupResult(decision.records, [(waiter, response)])

    # --- share state --------------------------------------------------------------------------------------------------

    def done(
        self, group_id: str, done: StateChanges, waiter: ResponseHandle, left: list[StateChanges], enough: float = inf
    ) -> GroupResult:
        """Record that the share coordinator has completed these initializations and deletions of share state.

        The result's ``accept`` appends those still pending to ``left``. ``enough`` is a soft limit on their number.
        """
        group = self._table.groups.get(group_id)
        if not isinstance(group, ShareGroupState):
            return GroupResult(replies=[(waiter, _opened(ready=True))])
        decision = ShareGroupDecision(group)
        note_done(decision, done)

        def accept() -> list[GroupReply]:
            left.append(work_of(decision.group, enough))
            return []

        return GroupResult(decision.records, [(waiter, _opened(ready=True))], accept)


def _still_changing(
    request: AlterShareOffsetsRequest | DeleteShareOffsetsRequest, waiter: ResponseHandle
) -> GroupResult:
    return GroupResult(replies=[(waiter, refusal(request, STATE_PENDING, "the group's progress is being changed"))])


def _opened(*, ready: bool) -> OpenQueueResponse:
    if ready:
        return OpenQueueResponse(ErrorCode.NONE)
    return OpenQueueResponse(STATE_PENDING, "the group's progress could not be stored in time")


# --- describe ---------------------------------------------------------------------------------------------------------


def describe(
    group: ShareGroupState, is_trashed: Callable[[TopicId], bool] = lambda topic_id: False
) -> DescribedShareGroup:
    """Return the group's full description."""
    members = tuple(
        DescribedShareMember(
            member_id,
            member.current.epoch,
            member.subscription.rack_id,
            member.subscription.client_id,
            member.subscription.client_host,
            member.subscription.topics,
            _named(group, member.current.assigned),
        )
        for member_id, member in sorted(group.members.items())
    )
    return DescribedShareGroup(
        group.group_id,
        ErrorCode.NONE,
        group.state,
        group.epoch,
        group.target_epoch,
        NAME,
        members,
        tuple(
            SharedPartitions(topic_id, topic.name, tuple(sorted(topic.initialized)))
            for topic_id, topic in sorted(group.progress.items(), key=lambda each: each[1].name)
            if not topic.deleting and not is_trashed(topic_id)
        ),
    )


def _named(group: ShareGroupState, partitions: AssignedPartitions) -> tuple[SharedPartitions, ...]:
    """Return partitions by topic. Those of deleted topics are left out, because they have no name any more."""
    return tuple(
        SharedPartitions(topic_id, group.progress[topic_id].name, numbers)
        for topic_id, numbers in partitions.by_topic()
        if topic_id in group.progress
    )
