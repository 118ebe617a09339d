"""Answers the heartbeats of the streams protocol, and watches the members' sessions. No I/O."""

from collections.abc import Callable

from msgspec.structs import replace

from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from ottla.protocol.streams_groups import (
    DescribedStreamsGroup,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    Topology,
)

from ...coordinator.outcome import ResponseHandle
from ...coordinator.timers import Timers
from ..classic_rebalance import REVOKE, SESSION, GroupTimerKey
from ..outcome import GroupLimits, GroupReply, GroupResult, TopicLookup
from ..records import GroupKey, GroupRecord, MemberKey
from .describe import describe, endpoints_of
from .heartbeat import heartbeat, retarget
from .membership import StreamsGroupDecision, leave, remove
from .plan import ConfiguredTopology, make_plan
from .records import CURRENT, TARGET, UNREVOKED
from .rules import check_request
from .state import StreamsGroupState

START = "start"
"""Purpose of a timeout: the first assignment of a group that was empty."""


class StreamsProtocol:
    """Decides on the requests to the streams groups of one shard.

    ``limits_of`` returns the limits of a group, ``topics_version`` a number that changes with the topics, and ``find``
    the group that is in the log now.
    """

    def __init__(
        self,
        limits_of: Callable[[str], GroupLimits],
        timers: Timers[GroupTimerKey],
        topics: TopicLookup,
        topics_version: Callable[[], int],
        find: Callable[[str], object],
    ) -> None:
        self._limits_of = limits_of
        self._timers = timers
        self._topics = topics
        self._topics_version = topics_version
        self._find = find
        self.rebalances = 0  # new target assignments

    def loaded(self, group: StreamsGroupState, now_s: float) -> None:
        """Start a full session for every member."""
        for member_id in group.members:
            self._watch(group, member_id, now_s)

    def plan_of(self, group: StreamsGroupState, topology: Topology) -> ConfiguredTopology:
        """Return the plan for a topology and the present topics. Raises GroupRefused."""
        version = self._topics_version()
        if group.planned is None or group.planned[0] != version or group.planned[1] is not topology:
            group.planned = (version, topology, make_plan(topology, self._topics.find))
        return group.planned[2]

    # --- requests ----------------------------------------------------------------------------------------------------

    def answer(
        self, group: StreamsGroupState, request: StreamsGroupHeartbeatRequest, waiter: ResponseHandle, now_s: float
    ) -> GroupResult:
        """Decide on a heartbeat. Raises GroupRefused."""
        check_request(request)
        if request.member_epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH):
            return self._leave(group, request, waiter)
        start = (START, group.group_id, "")
        limits = self._limits_of(group.group_id)
        starts = not group.members and limits.streams_initial_delay_s > 0
        records, response = heartbeat(
            group,
            request,
            lambda topology: self.plan_of(group, topology),
            limits,
            delayed=starts or start in self._timers,
        )

        def accept() -> list[GroupReply]:
            now = self._find(group.group_id)
            assert isinstance(now, StreamsGroupState)
            if starts and start not in self._timers:
                self._timers.set(start, now_s + limits.streams_initial_delay_s)
            self._note_shutdown(now, request)
            self._count(records)
            stepped = any(each.key == MemberKey(CURRENT, group.group_id, request.member_id) for each in records)
            self._watch(now, request.member_id, now_s, anew=stepped)
            return [(waiter, self._with_endpoints(now, request, response))]

        return GroupResult(records, accept=accept)

    def _leave(
        self, group: StreamsGroupState, request: StreamsGroupHeartbeatRequest, waiter: ResponseHandle
    ) -> GroupResult:
        records = leave(group, request)
        response = StreamsGroupHeartbeatResponse(ErrorCode.NONE, request.member_id, request.member_epoch)

        def accept() -> list[GroupReply]:
            self._note_shutdown(group, request)
            return []

        return GroupResult(records, [(waiter, response)], accept)

    @staticmethod
    def _note_shutdown(group: StreamsGroupState, request: StreamsGroupHeartbeatRequest) -> None:
        if request.shutdown_application and group.members and group.shutdown_by is None:
            group.shutdown_by = request.member_id

    def _with_endpoints(
        self, group: StreamsGroupState, request: StreamsGroupHeartbeatRequest, response: StreamsGroupHeartbeatResponse
    ) -> StreamsGroupHeartbeatResponse:
        version = self._topics_version()
        if group.told is None or group.told[0] != version:
            group.told = (version, *endpoints_of(group, self._topics.find))
        _, epoch, endpoints = group.told
        known = epoch == request.endpoint_epoch
        return replace(response, endpoint_epoch=epoch, endpoints=None if known else endpoints)

    def describe(self, group: StreamsGroupState) -> DescribedStreamsGroup:
        """Return the group's full description."""
        plan = None if group.topology is None else self.plan_of(group, group.topology)
        return describe(group, plan, self._topics.find)

    # --- time --------------------------------------------------------------------------------------------------------

    def _watch(self, group: StreamsGroupState, member_id: str, now_s: float, *, anew: bool = False) -> None:
        """Restart a member's session, and start or cancel its time limit for giving up tasks.

        ``anew`` restarts the limit, because it must give up other tasks.
        """
        member = group.members[member_id]
        session_s = self._limits_of(group.group_id).streams_session_s
        self._timers.set((SESSION, group.group_id, member_id), now_s + session_s)
        key = (REVOKE, group.group_id, member_id)
        if member.current.state != UNREVOKED:
            self._timers.cancel(key)
        elif anew or key not in self._timers:
            self._timers.set(key, now_s + member.said.rebalance_timeout_ms / 1000)

    def expire(self, group: StreamsGroupState, key: GroupTimerKey) -> GroupResult:
        """Handle a timeout."""
        kind, _, member_id = key
        if kind == START:
            return self._start(group)
        member = group.members.get(member_id)
        if member is None or (kind == REVOKE and member.current.state != UNREVOKED):
            return GroupResult()
        return GroupResult(remove(group, member_id))

    def _start(self, group: StreamsGroupState) -> GroupResult:
        """Compute the first assignment. The members get it with their next heartbeats."""
        if not group.members or group.topology is None:
            return GroupResult()
        decision = StreamsGroupDecision(group)
        retarget(decision, self.plan_of(group, group.topology), self._limits_of(group.group_id))
        return GroupResult(decision.records, accept=lambda: self._count(decision.records))

    def _count(self, records: list[GroupRecord]) -> list[GroupReply]:
        """Count a new target assignment. Sends no reply."""
        self.rebalances += any(record.key.kind == TARGET for record in records if isinstance(record.key, GroupKey))
        return []
