"""Rebalances of classic groups: from the first join to a new generation. No I/O."""

from ottla.broker.errors import ApiError
from ottla.protocol.classic_groups import JoinedMember, JoinGroupRequest, JoinGroupResponse, SyncGroupResponse
from ottla.protocol.error_codes import ErrorCode

from ..coordinator.timers import Timers
from .classic_state import ClassicGroup, ClassicGroupState, ClassicMember
from .outcome import GroupLimits, GroupResult

GroupTimerKey = tuple[str, str, str]
"""Purpose, group id, and member id or "" (of a timeout)"""
SESSION, JOIN, SYNC, PENDING, REVOKE = "session", "join", "sync", "pending", "revoke"
"""Purposes of timeouts. With REVOKE, a member must give up revoked partitions, or join again if it was asked to."""
REBALANCE_MS_MAX = 3_600_000
"""Limit of the time that a rebalance waits for its members."""


def check_session(limits: GroupLimits, request: JoinGroupRequest) -> None:
    """Raise ApiError if the session timeout is outside of the limits."""
    session_s = request.session_timeout_ms / 1000
    if not limits.session_min_s <= session_s <= limits.session_max_s:
        raise ApiError(
            ErrorCode.INVALID_SESSION_TIMEOUT,
            f"the session timeout must be {limits.session_min_s:g} to {limits.session_max_s:g} s, not {session_s:g} s",
        )


def rebalance_ms(request: JoinGroupRequest) -> int:
    """Return how long this member may take to join, in milliseconds."""
    return min(request.rebalance_timeout_ms or request.session_timeout_ms, REBALANCE_MS_MAX)


class ClassicRebalancer:
    """Moves classic groups through the states of a rebalance.

    Times are monotonic seconds, unless their name ends with ``ms``.
    """

    def __init__(self, limits: GroupLimits, timers: Timers[GroupTimerKey]) -> None:
        self._limits = limits
        self._timers = timers
        self.rebalances = 0  # number of generations that have begun

    # --- a rebalance -------------------------------------------------------------------------------------------------

    def _rebalance(self, group: ClassicGroup, now_s: float, now_ms: int, out: GroupResult) -> None:
        """Start a rebalance, or continue the present one."""
        key = (JOIN, group.group_id, "")
        if group.state is ClassicGroupState.PREPARING:
            if group.initial_end_s is not None:  # wait a little for the next member, but not for ever
                due_s = min(group.initial_end_s, now_s + self._limits.initial_delay_s)
                self._timers.set(key, due_s)
                return
            self._maybe_complete(group, now_s, now_ms, out)
            return
        for member in group.members.values():
            if member.syncing is not None:
                out.replies.append((member.syncing, SyncGroupResponse(ErrorCode.REBALANCE_IN_PROGRESS)))
                member.syncing = None
                self._touch(group, member, now_s)
        self._timers.cancel((SYNC, group.group_id, ""))
        first = group.state is ClassicGroupState.EMPTY
        group.go(ClassicGroupState.PREPARING)
        if first and self._limits.initial_delay_s > 0:
            group.initial_end_s = now_s + max(group.rebalance_s, self._limits.initial_delay_s)
            self._timers.set(key, now_s + self._limits.initial_delay_s)
            return
        self._timers.set(key, now_s + group.rebalance_s)
        self._maybe_complete(group, now_s, now_ms, out)

    def _maybe_complete(self, group: ClassicGroup, now_s: float, now_ms: int, out: GroupResult) -> None:
        if group.initial_end_s is not None and group.members:
            return
        if not group.pending and all(member.joining is not None for member in group.members.values()):
            self._complete(group, now_s, now_ms, out)

    def _complete(self, group: ClassicGroup, now_s: float, now_ms: int, out: GroupResult) -> None:
        """End the time to join, and start the new generation."""
        group.initial_end_s = None
        for member in list(group.members.values()):
            if member.joining is None and member.instance_id is None:
                self._drop(group, member, out)
        joined = [member for member in group.members.values() if member.joining is not None]
        if group.members and not joined:  # only static members, and none has joined: their sessions decide
            self._timers.set((JOIN, group.group_id, ""), now_s + group.rebalance_s)
            return
        self._timers.cancel((JOIN, group.group_id, ""))
        group.generation += 1
        self.rebalances += 1
        if not group.members:
            group.go(ClassicGroupState.EMPTY)
            group.protocol = group.leader = None
            group.empty_since_ms = now_ms
            out.records.append(group.record(now_ms, {}))
            return
        if group.leader not in group.members or group.members[group.leader].joining is None:
            group.leader = joined[0].member_id
        group.protocol = group.choose_protocol()
        group.go(ClassicGroupState.COMPLETING)
        group.to_sync.clear()
        for member in joined:
            out.replies.append((member.joining, self._joined(group, member)))
            member.joining, member.assignment = None, b""
            group.to_sync.add(member.member_id)
            self._touch(group, member, now_s)
        self._timers.set((SYNC, group.group_id, ""), now_s + group.rebalance_s)

    def _joined(self, group: ClassicGroup, member: ClassicMember) -> JoinGroupResponse:
        leads = member.member_id == group.leader
        return JoinGroupResponse(
            error=ErrorCode.NONE,
            member_id=member.member_id,
            generation_id=group.generation,
            protocol_type=group.protocol_type,
            protocol_name=group.protocol,
            leader=group.leader or "",
            members=tuple(
                JoinedMember(each.member_id, each.instance_id, each.metadata(group.protocol))
                for each in group.members.values()
            )
            if leads
            else (),
        )

    # --- members -----------------------------------------------------------------------------------------------------

    @staticmethod
    def _require(group: ClassicGroup, member_id: str, instance_id: str | None) -> ClassicMember:
        if instance_id is not None:
            owner = group.instances.get(instance_id)
            if owner is None:
                raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member with the instance id {instance_id}")
            if owner != member_id:
                raise ApiError(ErrorCode.FENCED_INSTANCE_ID, f"another process uses the instance id {instance_id}")
        member = group.members.get(member_id)
        if member is None:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id or 'with an empty id'}")
        return member

    @staticmethod
    def _require_generation(group: ClassicGroup, generation: int) -> None:
        if generation != group.generation:
            raise ApiError(
                ErrorCode.ILLEGAL_GENERATION, f"generation {generation} is not the present one, {group.generation}"
            )

    def _touch(self, group: ClassicGroup, member: ClassicMember, now_s: float) -> None:
        self._timers.set((SESSION, group.group_id, member.member_id), now_s + member.session_s)

    def _forget_pending(self, group: ClassicGroup, member_id: str) -> None:
        group.pending.discard(member_id)
        self._timers.cancel((PENDING, group.group_id, member_id))

    def _drop(self, group: ClassicGroup, member: ClassicMember, out: GroupResult) -> None:
        self._dismiss(member, ErrorCode.UNKNOWN_MEMBER_ID, out)
        self._timers.cancel((SESSION, group.group_id, member.member_id))
        del group.members[member.member_id]
        if member.instance_id is not None and group.instances.get(member.instance_id) == member.member_id:
            del group.instances[member.instance_id]
        if group.leader == member.member_id:
            group.leader = None
        group.changed = True

    @staticmethod
    def _dismiss(member: ClassicMember, error: ErrorCode, out: GroupResult) -> None:
        """Answer the member's waiting requests with ``error``."""
        if member.joining is not None:
            out.replies.append((member.joining, JoinGroupResponse(error)))
        if member.syncing is not None:
            out.replies.append((member.syncing, SyncGroupResponse(error)))
        member.joining = member.syncing = None
