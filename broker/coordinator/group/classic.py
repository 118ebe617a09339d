"""The classic group protocol: join, sync, heartbeat and leave (KIP-62, KIP-345, KIP-394, KIP-814). No I/O.

This is the classic part of Kafka's GroupMetadataManager. A rebalance is a barrier in two phases. First the JoinGroup
responses are withheld until all members have joined. Then one member, the leader, computes the assignment and sends it
with its SyncGroup request. The coordinator writes it to the log, and every member gets its part.

| state               | event                                                       | next state                   |
|---------------------|-------------------------------------------------------------|------------------------------|
| Empty               | a member joins                                              | PreparingRebalance           |
| PreparingRebalance  | all members have joined, or the rebalance timeout expires   | CompletingRebalance or Empty |
| CompletingRebalance | the leader's assignment is written                          | Stable                       |
| CompletingRebalance | a member is added or removed, or rejoins with new protocols | PreparingRebalance           |
| Stable              | the same, or the leader rejoins                             | PreparingRebalance           |

The first rebalance of an empty group waits ``group.initial.rebalance.delay.ms`` for more members. When the join phase
times out, dynamic members that have not joined are removed; static ones stay until their session expires. A static
member that returns to a stable group with the same topics causes no rebalance.

Invariants:

* The generation rises by one at the end of each join phase. Syncs, heartbeats and commits of any other are refused.
* A member gets an assignment only after the group's record with it is committed.
* Only Stable and Empty are stored. A failover loses a rebalance in progress, and the members start it again.
* A session does not expire while the member waits for a JoinGroup or SyncGroup response.
"""

from collections import Counter
from collections.abc import Mapping

from ottla.protocol.classic_groups import (
    HeartbeatRequest,
    HeartbeatResponse,
    JoinedMember,
    JoinGroupRequest,
    JoinGroupResponse,
    LeaveGroupRequest,
    LeaveGroupResponse,
    LeavingMember,
    LeftMember,
    SyncGroupRequest,
    SyncGroupResponse,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.subscriptions import STREAMS_ASSIGNOR, decode_assignment_by_topic, decode_subscription_by_topic

from ...errors import ApiError
from ..state_machine import ResponseHandle, Timers
from .classic_state import CONSUMERS, ClassicGroup, ClassicGroupState, ClassicMember
from .decision import FindTopic, GroupLimits, GroupReply, GroupResult
from .membership import check_size

GroupTimerKey = tuple[str, str, str]
"""The key of a timeout: its kind, the group id, and the member id or ""."""
SESSION, JOIN, SYNC, PENDING, REVOKE = "session", "join", "sync", "pending", "revoke"
"""Kinds of timeouts. With REVOKE, a member must give up revoked partitions, or rejoin if the coordinator requires it.
"""
REBALANCE_MS_MAX = 3_600_000
"""Limit of the time that a rebalance waits for its members."""


def check_static_member(instances: Mapping[str, str], member_id: str, instance_id: str | None) -> None:
    """Raise ApiError if a request has an instance id that is unknown, or belongs to another member."""
    if instance_id is not None:
        owner = instances.get(instance_id)
        if owner is None:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member with the instance id {instance_id}")
        if owner != member_id:
            raise ApiError(ErrorCode.FENCED_INSTANCE_ID, f"another process uses the instance id {instance_id}")


def check_generation(current: int, generation: int | None) -> None:
    """Raise ApiError unless a request's ``generation`` is the ``current`` one."""
    if generation != current:
        raise ApiError(ErrorCode.ILLEGAL_GENERATION, f"generation {generation} is not the present one, {current}")


def check_session(limits: GroupLimits, request: JoinGroupRequest) -> None:
    """Raise ApiError if the session timeout is outside of the limits."""
    session_s = request.session_timeout_ms / 1000
    if not limits.session_min_s <= session_s <= limits.session_max_s:
        raise ApiError(
            ErrorCode.INVALID_SESSION_TIMEOUT,
            f"the session timeout must be {limits.session_min_s:g} to {limits.session_max_s:g} s, not {session_s:g} s",
        )


def rebalance_ms(request: JoinGroupRequest) -> int:
    """Return the member's rebalance timeout in milliseconds: how long a rebalance waits for it to rejoin."""
    return min(request.rebalance_timeout_ms or request.session_timeout_ms, REBALANCE_MS_MAX)


class ClassicProtocol:
    """The state machine of classic groups: handles the requests and timeouts of their members.

    Times are monotonic seconds, unless their name ends with ``ms``.
    """

    def __init__(self, limits: GroupLimits, timers: Timers[GroupTimerKey], find_topic: FindTopic) -> None:
        self._find_topic = find_topic
        self._limits = limits
        self._timers = timers
        self.rebalances = 0  # number of generations that have begun

    # --- rebalance ----------------------------------------------------------------------------------------------------

    def _rebalance(self, group: ClassicGroup, now_s: float, now_ms: int, out: GroupResult) -> None:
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
        """End the join phase, and start the new generation."""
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
        # The leader gets the subscriptions in its JoinGroup response, so an absent static member cannot lead.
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
                JoinedMember(peer.member_id, peer.instance_id, peer.metadata(group.protocol))
                for peer in group.members.values()
            )
            if leads
            else (),
        )

    # --- members -----------------------------------------------------------------------------------------------------

    @staticmethod
    def _require(group: ClassicGroup, member_id: str, instance_id: str | None) -> ClassicMember:
        check_static_member(group.instances, member_id, instance_id)
        member = group.members.get(member_id)
        if member is None:
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id or 'with an empty id'}")
        return member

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
        if member.joining is not None:
            out.replies.append((member.joining, JoinGroupResponse(error)))
        if member.syncing is not None:
            out.replies.append((member.syncing, SyncGroupResponse(error)))
        member.joining = member.syncing = None

    # --- join --------------------------------------------------------------------------------------------------------

    def join(
        self,
        group: ClassicGroup,
        request: JoinGroupRequest,
        waiter: ResponseHandle,
        new_id: str,
        now_s: float,
        now_ms: int,
    ) -> GroupResult:
        """Handle a JoinGroup request. A member that has no id yet is given ``new_id``. Raises ApiError."""
        out = GroupResult()
        self._check_join(group, request)
        if not request.member_id and request.group_instance_id is None and request.needs_member_id:
            # The client must repeat its request with this id. Otherwise each retry of a first JoinGroup would add
            # another member (KIP-394).
            group.pending.add(new_id)
            self._timers.set((PENDING, group.group_id, new_id), now_s + request.session_timeout_ms / 1000)
            out.replies.append((waiter, JoinGroupResponse(ErrorCode.MEMBER_ID_REQUIRED, member_id=new_id)))
            return out
        if not request.member_id and request.group_instance_id in group.instances:
            self._replace_static(group, request, waiter, new_id, now_s, now_ms, out)
            return out
        if not request.member_id or request.member_id in group.pending:
            self._add(group, request, waiter, request.member_id or new_id, now_s, now_ms, out)
            return out
        member = self._require(group, request.member_id, request.group_instance_id)
        self._rejoin(group, member, request, waiter, now_s, now_ms, out)
        return out

    def _check_join(self, group: ClassicGroup, request: JoinGroupRequest) -> None:
        check_session(self._limits, request)
        names = [protocol.name for protocol in request.protocols]
        if not names or not request.protocol_type:
            raise ApiError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, "the request must contain protocols and their type")
        others = group.members and not (len(group.members) == 1 and request.member_id in group.members)
        if others and (request.protocol_type != group.protocol_type or not group.supports(names)):
            raise ApiError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"the group's other members support none of {', '.join(names)}"
            )
        has_member_id = request.member_id in group.members or request.member_id in group.pending
        replaces = request.group_instance_id in group.instances
        if not has_member_id and not replaces:
            check_size(len(group.members) + len(group.pending), self._limits.size_max, "group.max.size")

    def _add(
        self,
        group: ClassicGroup,
        request: JoinGroupRequest,
        waiter: ResponseHandle,
        member_id: str,
        now_s: float,
        now_ms: int,
        out: GroupResult,
    ) -> None:
        self._forget_pending(group, member_id)
        if not group.members:
            group.protocol_type = request.protocol_type
        member = ClassicMember(
            member_id=member_id,
            instance_id=request.group_instance_id,
            client_id=request.client_id,
            client_host=request.client_host,
            session_s=request.session_timeout_ms / 1000,
            rebalance_s=rebalance_ms(request) / 1000,
            protocols=request.protocols,
            joining=waiter,
        )
        group.members[member_id] = member
        if member.instance_id is not None:
            group.instances[member.instance_id] = member_id
        group.leader = group.leader or member_id
        self._touch(group, member, now_s)
        self._rebalance(group, now_s, now_ms, out)

    def _rejoin(
        self,
        group: ClassicGroup,
        member: ClassicMember,
        request: JoinGroupRequest,
        waiter: ResponseHandle,
        now_s: float,
        now_ms: int,
        out: GroupResult,
    ) -> None:
        # With the same protocols, the member has only lost its response. But the leader of a stable group rejoins to
        # assign again, for example after a topic has got more partitions.
        same = request.protocols == member.protocols
        if same and (
            group.state is ClassicGroupState.COMPLETING
            or (group.state is ClassicGroupState.STABLE and member.member_id != group.leader)
        ):
            self._touch(group, member, now_s)
            out.replies.append((waiter, self._joined(group, member)))
            return
        self._update(member, request)
        if member.joining is not None:
            out.replies.append((member.joining, JoinGroupResponse(ErrorCode.UNKNOWN_MEMBER_ID)))  # its older request
        member.joining = waiter
        self._touch(group, member, now_s)
        self._rebalance(group, now_s, now_ms, out)

    @staticmethod
    def _update(member: ClassicMember, request: JoinGroupRequest) -> None:
        member.protocols = request.protocols
        member.session_s, member.rebalance_s = request.session_timeout_ms / 1000, rebalance_ms(request) / 1000
        member.client_id, member.client_host = request.client_id, request.client_host

    def _replace_static(
        self,
        group: ClassicGroup,
        request: JoinGroupRequest,
        waiter: ResponseHandle,
        new_id: str,
        now_s: float,
        now_ms: int,
        out: GroupResult,
    ) -> None:
        """Give a returning static member the member id ``new_id``, and fence its old one (KIP-345).

        If the group is stable and its assignment still fits, the member keeps its partitions without a rebalance.
        """
        assert request.group_instance_id is not None
        old = group.members[group.instances[request.group_instance_id]]
        before, was_leader = old.metadata(group.protocol), group.leader == old.member_id
        self._dismiss(old, ErrorCode.FENCED_INSTANCE_ID, out)
        self._timers.cancel((SESSION, group.group_id, old.member_id))
        member = ClassicMember(new_id, old.instance_id, "", 0, 0, (), assignment=old.assignment)
        self._update(member, request)
        group.members = {
            (new_id if key == old.member_id else key): (member if key == old.member_id else peer)
            for key, peer in group.members.items()
        }
        group.instances[request.group_instance_id] = new_id
        if was_leader:
            group.leader = new_id
        self._touch(group, member, now_s)
        if (
            group.state is ClassicGroupState.STABLE
            and group.protocol in group.common()
            and group.choose_protocol() == group.protocol
            and self._assignment_fits(group, before, member.metadata(group.protocol))
        ):
            # The new member id is stored, or the next coordinator would fence it.
            assignments = {peer.member_id: peer.assignment for peer in group.members.values()}
            out.records.append(group.record(now_ms, assignments))
            joined = self._joined(group, member)
            # A stable group would not distribute a new assignment, so a returning leader must compute none (KIP-814).
            joined.skip_assignment = was_leader
            out.replies.append((waiter, joined))
            return
        member.joining = waiter
        self._rebalance(group, now_s, now_ms, out)

    def _assignment_fits(self, group: ClassicGroup, before: bytes, now: bytes) -> bool:
        """Return whether a group can keep its assignment, given a restarted member's old and new subscription.

        Kafka does not compare them, since a restart changes the owned partitions, the generation and most user data.
        It thereby leaves partitions unread: those of a new topic, those added while the member was away, and those that
        the member had revoked for a cooperative rebalance which it then did not request.
        """
        if group.protocol_type != CONSUMERS:
            return True
        if group.protocol == STREAMS_ASSIGNOR:  # its user data has the topology, which decides the tasks
            return now == before
        try:
            old, new = (set(decode_subscription_by_topic(each)[0].topics) for each in (before, now))
            assigned: Counter[str] = Counter()
            for member in group.members.values():
                for topic, numbers in decode_assignment_by_topic(member.assignment):
                    assigned[topic] += len(numbers)
        except ValueError:
            return now == before
        return old == new and all(assigned[topic] >= found[1] for topic in new if (found := self._find_topic(topic)))

    # --- sync, heartbeat, leave --------------------------------------------------------------------------------------

    def sync(
        self, group: ClassicGroup, request: SyncGroupRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> GroupResult:
        """Handle a SyncGroup request. The response waits until the leader's assignment is written. Raises ApiError."""
        member = self._require(group, request.member_id, request.group_instance_id)
        check_generation(group.generation, request.generation_id)
        if (request.protocol_type or group.protocol_type) != group.protocol_type or (
            request.protocol_name or group.protocol
        ) != group.protocol:
            raise ApiError(
                ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"the group uses {group.protocol} ({group.protocol_type})"
            )
        if group.state is ClassicGroupState.PREPARING:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the group rebalances: join again")
        self._touch(group, member, now_s)
        if group.state is ClassicGroupState.STABLE:
            self._has_synced(group, member.member_id)
            return GroupResult(replies=[(waiter, self._synced(group, member))])
        out = GroupResult()
        if member.syncing is not None:
            out.replies.append((member.syncing, SyncGroupResponse(ErrorCode.UNKNOWN_MEMBER_ID)))  # its older request
        member.syncing = waiter
        if member.member_id != group.leader:
            group.to_sync.discard(member.member_id)
        else:  # the leader counts as missing until its assignment is written
            given = {assigned.member_id: bytes(assigned.assignment) for assigned in request.assignments}
            out.records.append(group.record(now_ms, given))
            out.accept = lambda: self._send_assignments(group, now_s)
        return out

    def _send_assignments(self, group: ClassicGroup, now_s: float) -> list[GroupReply]:
        """Return the responses to the waiting SyncGroup requests, once the leader's assignment is written.

        The other members must send SyncGroup within the rebalance timeout, or they are removed from the group.
        """
        replies: list[GroupReply] = []
        for member in group.members.values():
            if member.syncing is not None:
                replies.append((member.syncing, self._synced(group, member)))
                member.syncing = None
                self._touch(group, member, now_s)
        self._has_synced(group, group.leader or "")
        return replies

    def _has_synced(self, group: ClassicGroup, member_id: str) -> None:
        group.to_sync.discard(member_id)
        if not group.to_sync:
            self._timers.cancel((SYNC, group.group_id, ""))

    @staticmethod
    def _synced(group: ClassicGroup, member: ClassicMember) -> SyncGroupResponse:
        return SyncGroupResponse(ErrorCode.NONE, group.protocol_type, group.protocol, member.assignment)

    def heartbeat(
        self, group: ClassicGroup, request: HeartbeatRequest, waiter: ResponseHandle, now_s: float
    ) -> GroupResult:
        """Renew a member's session, and tell it whether it must rejoin. Raises ApiError."""
        member = self._require(group, request.member_id, request.group_instance_id)
        check_generation(group.generation, request.generation_id)
        self._touch(group, member, now_s)
        error = ErrorCode.REBALANCE_IN_PROGRESS if group.state is ClassicGroupState.PREPARING else ErrorCode.NONE
        return GroupResult(replies=[(waiter, HeartbeatResponse(error))])

    def leave(
        self, group: ClassicGroup, request: LeaveGroupRequest, waiter: ResponseHandle, now_s: float, now_ms: int
    ) -> GroupResult:
        """Handle a LeaveGroup request. Each listed member gets its own result, and the group rebalances only once."""
        out = GroupResult()
        left = tuple(self._leave_one(group, leaving, out) for leaving in request.members)
        out.replies.append((waiter, LeaveGroupResponse(ErrorCode.NONE, left)))
        self._fewer(group, now_s, now_ms, out)
        return out

    def _leave_one(self, group: ClassicGroup, leaving: LeavingMember, out: GroupResult) -> LeftMember:
        result = LeftMember(leaving.member_id, leaving.group_instance_id, ErrorCode.NONE)
        if leaving.member_id in group.pending:
            self._forget_pending(group, leaving.member_id)
            return result
        member_id = leaving.member_id
        if not member_id and leaving.group_instance_id is not None:
            member_id = group.instances.get(leaving.group_instance_id, "")
        try:
            self._drop(group, self._require(group, member_id, leaving.group_instance_id), out)
        except ApiError as refused:
            result.error = refused.error
        return result

    def _fewer(self, group: ClassicGroup, now_s: float, now_ms: int, out: GroupResult) -> None:
        """After members were removed, start a rebalance, or complete the current one if nobody else is awaited."""
        if group.state is ClassicGroupState.PREPARING:
            self._maybe_complete(group, now_s, now_ms, out)
        elif group.state is not ClassicGroupState.EMPTY and group.changed:
            self._rebalance(group, now_s, now_ms, out)
        group.changed = False

    # --- time --------------------------------------------------------------------------------------------------------

    def expire(self, group: ClassicGroup, key: GroupTimerKey, now_s: float, now_ms: int) -> GroupResult:
        out, (kind, _, member_id) = GroupResult(), key
        if kind == JOIN and group.state is ClassicGroupState.PREPARING:
            self._complete(group, now_s, now_ms, out)
        elif kind == PENDING:
            group.pending.discard(member_id)
            self._fewer(group, now_s, now_ms, out)
        elif kind == SYNC and not member_id and group.state in (ClassicGroupState.COMPLETING, ClassicGroupState.STABLE):
            for member in [group.members[late] for late in group.to_sync if late in group.members]:
                self._drop(group, member, out)
            self._fewer(group, now_s, now_ms, out)
        elif kind == SESSION and (member_or_none := group.members.get(member_id)) is not None:
            self._session_over(group, member_or_none, now_s, now_ms, out)
        return out

    def _session_over(
        self, group: ClassicGroup, member: ClassicMember, now_s: float, now_ms: int, out: GroupResult
    ) -> None:
        if member.joining is not None or member.syncing is not None:
            self._touch(group, member, now_s)  # the member waits for the coordinator, not the other way round
            return
        self._drop(group, member, out)
        self._fewer(group, now_s, now_ms, out)

    def loaded(self, group: ClassicGroup, now_s: float, now_ms: int) -> None:
        """Restart every member's session timeout, after a coordinator failover or a change of the group protocol.

        A group that used the consumer protocol before has no leader yet, and rebalances to get one.
        """
        for member in group.members.values():
            self._touch(group, member, now_s)
        if group.state is ClassicGroupState.STABLE and group.leader is None:
            out = GroupResult()
            self._rebalance(group, now_s, now_ms, out)
            assert not out.records, "a rebalance that nobody has joined yet writes nothing"
            assert not out.replies, "and nobody waits for it"

    def dissolve(self, group: ClassicGroup) -> list[GroupReply]:
        """Fail all pending requests, because the group is upgraded to the consumer protocol.

        Their members must rejoin. The members' sessions pass to the new group.
        """
        out = GroupResult()
        for kind in (JOIN, SYNC):
            self._timers.cancel((kind, group.group_id, ""))
        for member in group.members.values():
            self._dismiss(member, ErrorCode.REBALANCE_IN_PROGRESS, out)
        return out.replies

    # --- offset commits -----------------------------------------------------------------------------------------------

    def check_commit(
        self,
        group: ClassicGroup,
        member_id: str,
        instance_id: str | None,
        generation: int | None,
        now_s: float,
        *,
        in_transaction: bool = False,
    ) -> None:
        """Raise ApiError unless a commit belongs to the group's current generation.

        A transactional offset commit is accepted even if the generation has no assignment yet.
        """
        if not group.members and generation is None:
            return  # a consumer that assigns its own partitions; with KIP-1082 it has a member id all the same
        member = self._require(group, member_id, instance_id)
        check_generation(group.generation, generation)
        if group.state is ClassicGroupState.COMPLETING and not in_transaction:
            raise ApiError(ErrorCode.REBALANCE_IN_PROGRESS, "the new generation has no assignment yet")
        self._touch(group, member, now_s)
