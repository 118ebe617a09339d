"""The groups in one partition of `__consumer_offsets` (Kafka's GroupCoordinatorShard). No I/O.

The shard is the state machine that ``coordinator.runtime`` runs for groups. ``GroupTable`` holds the groups and offsets
and replays their records. This module dispatches each request and timeout by the type of its group, and converts
groups between types. A join has this effect:

| group            | JoinGroup (classic)        | ConsumerGroupHeartbeat     | StreamsGroupHeartbeat |
|------------------|----------------------------|----------------------------|-----------------------|
| none             | creates it                 | creates it                 | creates it            |
| empty, not share | joins or replaces it       | joins or replaces it       | joins or replaces it  |
| classic          | classic.py                 | online upgrade, if allowed | refused               |
| consumer         | migration.py (mixed group) | consumer.py                | refused               |
| streams          | refused                    | refused                    | streams/protocol.py   |
| share            | refused                    | refused                    | refused               |

A consumer group in which only classic members are left is downgraded by a timer, if the migration policy allows it.

Invariants:

* A group id has at most one type at a time. Committed offsets belong to the id, and survive a change of type.
* Decisions return records, and only replaying these changes the state that is in the log. The rebalance of a classic
  group is not in the log, so decisions change it at once.
* Timers are not in the log either. After a failover, every member gets a full session timeout.
* A member's commit is accepted only if its generation or member epoch is valid, which fences zombies.
"""

from collections.abc import Callable

from ottla.protocol.classic_groups import HeartbeatRequest, JoinGroupRequest, LeaveGroupRequest, SyncGroupRequest
from ottla.protocol.committed_offsets import (
    CommittedPartition,
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetDeleteRequest,
    OffsetDeleteResponse,
    OffsetFetchRequest,
    OffsetFetchResponse,
)
from ottla.protocol.consumer_groups import ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.message import JOIN_EPOCH, LEAVE_EPOCH, STATIC_LEAVE_EPOCH
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest

from ...errors import ApiError
from ...security.visibility import ClientIdentity
from ..state_machine import CoordinatorResult, ResponseHandle, Timers
from . import consumer, migration, offsets
from .classic import JOIN, PENDING, REVOKE, SESSION, SYNC, ClassicProtocol, GroupTimerKey
from .classic_state import CONSUMERS, ClassicGroup
from .consumer_state import ConsumerGroupState
from .decision import FindTopic, GroupLimits, GroupReply, GroupResult
from .group_table import AnyGroup, GroupTable
from .member_changes import MemberChanges
from .membership import unknown_member
from .migration import MixedProtocol
from .records import CURRENT, TARGET, UNREVOKED, GroupKey, GroupRecord, MemberKey
from .share.protocol import ShareProtocol
from .share.state import ShareGroupDecision, ShareGroupState
from .streams.protocol import StreamsProtocol, check_commit, check_fetch
from .streams.state import StreamsGroupState
from .targets import AssignLater, ComputedTarget, TargetDecision, TargetInput, write_target

DOWNGRADE = "downgrade"
"""Kind of a timeout: a consumer group whose members all use the classic protocol becomes a classic group."""
CLASSIC_REQUESTS = JoinGroupRequest | SyncGroupRequest | HeartbeatRequest | LeaveGroupRequest


class GroupCoordinatorShard(GroupTable):
    """The state machine that handles the requests and timeouts of all groups in one offsets partition."""

    def __init__(
        self, limits: GroupLimits, find_topic: FindTopic, matching: Callable[[str], tuple[str, ...]] | None = None
    ) -> None:
        super().__init__(limits, find_topic, matching)
        self.timers: Timers[GroupTimerKey] = Timers()
        self.classic = ClassicProtocol(limits, self.timers, self.topics.find)
        self.mixed = MixedProtocol(limits, self.timers, self.topics)
        self.streams = StreamsProtocol(
            self.limits_of, self.timers, self.topics, lambda: self.topics_version, lambda name: self.groups.get(name)
        )
        self.share = ShareProtocol(self, self.timers)
        self.member_changes = MemberChanges(self.groups)
        self.rebalances = 0  # new target assignments of consumer groups
        self._assign_later: AssignLater | None = None

    def defer_large_targets(self, assign_later: AssignLater) -> None:
        """Register the callback that computes the target assignments of large groups in the background."""
        self._assign_later = self.mixed.assign_later = self.share.assign_later = assign_later

    def loaded(self, now_s: float, now_ms: int) -> None:
        """Start the session timeout of every member afresh, once the partition's records have been replayed."""
        self.member_changes.loaded()
        for group in self.groups.values():
            if isinstance(group, ClassicGroup):
                self.classic.loaded(group, now_s, now_ms)
            elif isinstance(group, StreamsGroupState):
                self.streams.loaded(group, now_s)
            elif isinstance(group, ShareGroupState):
                self.share.loaded(group, now_s)
            else:
                for member_id in group.members:
                    self._touch(group, member_id, now_s)
                    self._watch_revocation(group, member_id, now_s)
                self._watch_downgrade(group.group_id, now_s)

    # --- the classic protocol ----------------------------------------------------------------------------------------

    def handle_classic(
        self, request: CLASSIC_REQUESTS, waiter: ResponseHandle, new_id: str, now_s: float, now_ms: int
    ) -> GroupResult:
        """Handle a JoinGroup, SyncGroup, Heartbeat or LeaveGroup request. Raises ApiError."""
        group = self.groups.get(request.group_id)
        if isinstance(group, ConsumerGroupState) and group.members:
            return self._handle_mixed(group, request, waiter, new_id, now_s)
        upgrade: list[GroupRecord] = []
        if isinstance(request, JoinGroupRequest):
            self.check_capacity(joins=True, group_id=request.group_id)
            if isinstance(group, ShareGroupState) or (isinstance(group, StreamsGroupState) and group.members):
                kind = self.listed(request.group_id).group_type
                raise ApiError(ErrorCode.INCONSISTENT_GROUP_PROTOCOL, f"{request.group_id} is a {kind} group")
            if isinstance(group, ConsumerGroupState | StreamsGroupState):
                upgrade = self.forget_group(group)
                group = None
            known = group is not None
            group = group or ClassicGroup(request.group_id)
            outcome = self.classic.join(group, request, waiter, new_id, now_s, now_ms)
            if not known:
                for record in upgrade:
                    self.replay(record, now_ms)
                group.pending |= self.mixed.take_pending(request.group_id)
                self.groups[request.group_id] = group
            outcome.records[:0] = upgrade
            self.member_changes.decided(group)
            return outcome
        if not isinstance(group, ClassicGroup):
            raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no classic group {request.group_id}")
        if isinstance(request, SyncGroupRequest):
            return self.classic.sync(group, request, waiter, now_s, now_ms)
        if isinstance(request, HeartbeatRequest):
            return self.classic.heartbeat(group, request, waiter, now_s)
        outcome = self.classic.leave(group, request, waiter, now_s, now_ms)
        self.member_changes.decided(group)
        return outcome

    def _handle_mixed(
        self, group: ConsumerGroupState, request: CLASSIC_REQUESTS, waiter: ResponseHandle, new_id: str, now_s: float
    ) -> GroupResult:
        """Handle the request of a classic member in a consumer group. Raises ApiError."""
        version, group_id = self.topics_version, request.group_id
        changed = self.have_topics_changed(group)
        if isinstance(request, SyncGroupRequest):
            return self._watched(self.mixed.sync(group, request, waiter, now_s), group_id, now_s)
        if isinstance(request, LeaveGroupRequest):
            return self._watched(self.mixed.leave(group, request, waiter), group_id, now_s)
        if isinstance(request, HeartbeatRequest):
            outcome = self.mixed.heartbeat(group, request, waiter, changed, now_s)
        else:
            outcome = self.mixed.join(group, request, waiter, new_id, changed, now_s)
            if outcome.accept is None:
                return outcome  # the member got its id, but has not joined yet
        return self._watched(outcome, group_id, now_s, version)

    def _watched(self, outcome: GroupResult, group_id: str, now_s: float, version: int | None = None) -> GroupResult:
        """Extend ``outcome.accept`` for a consumer group: count a rebalance, and schedule a possible downgrade.

        ``version`` is the ``topics_version`` for which the target assignment was computed.
        """
        accept = outcome.accept

        def then() -> list[GroupReply]:
            if version is not None:
                self.seen_topics[group_id] = version
            self.rebalances += any(r.key == GroupKey(TARGET, group_id) for r in outcome.records)
            self._watch_downgrade(group_id, now_s)
            return accept() if accept is not None else []

        outcome.accept = then
        return outcome

    # --- the consumer protocol ---------------------------------------------------------------------------------------

    def handle_consumer(
        self,
        request: ConsumerGroupHeartbeatRequest,
        waiter: ResponseHandle,
        new_id: str,
        now_s: float,
        prepared: migration.Upgrade | None = None,
        sender: ClientIdentity | None = None,
    ) -> GroupResult:
        """Handle a ConsumerGroupHeartbeat. ``prepared`` is a classic group's precomputed upgrade. Raises ApiError."""
        if request.member_epoch == JOIN_EPOCH:
            self.check_capacity(joins=True, group_id=request.group_id)
        existing = self.groups.get(request.group_id)
        before: list[GroupRecord] = []
        if isinstance(existing, ClassicGroup):
            before, group = self._upgrade(existing, request, prepared)
        elif isinstance(existing, ShareGroupState | StreamsGroupState):
            before = self._replace(existing, joins=request.member_epoch == JOIN_EPOCH, kind="consumer")
            group = ConsumerGroupState(request.group_id)
        else:
            group = existing or ConsumerGroupState(request.group_id)
        if request.member_epoch in (LEAVE_EPOCH, STATIC_LEAVE_EPOCH):
            return self._watched(self._leave(group, request, waiter), request.group_id, now_s)
        member_id = request.member_id or (new_id if request.member_epoch == 0 else "")
        version = self.topics_version
        records, response = consumer.heartbeat(
            group,
            request,
            member_id,
            self.topics,
            self.limits_of(request.group_id),
            self.have_topics_changed(group),
            self._assign_later,
            sender,
        )

        def accept() -> list[GroupReply]:
            now = self.groups.get(request.group_id)
            replies = self._upgraded(existing, now, now_s) if isinstance(existing, ClassicGroup) else []
            if isinstance(now, ConsumerGroupState):
                self.check_permissions(now)  # those of its first member with a pattern
                self.seen_topics[request.group_id] = version
                self._touch(now, member_id, now_s)
                stepped = any(r.key == MemberKey(CURRENT, request.group_id, member_id) for r in records)
                self._watch_revocation(now, member_id, now_s, restart=stepped)
            return replies

        outcome = GroupResult([*before, *records], [(waiter, response)], accept)
        return self._watched(outcome, request.group_id, now_s) if outcome.records else outcome

    def _leave(
        self, group: ConsumerGroupState, request: ConsumerGroupHeartbeatRequest, waiter: ResponseHandle
    ) -> GroupResult:
        records = consumer.leave(group, request)
        response = ConsumerGroupHeartbeatResponse(ErrorCode.NONE, request.member_id, request.member_epoch)
        return GroupResult(records, [(waiter, response)])

    def _touch(self, group: ConsumerGroupState, member_id: str, now_s: float) -> None:
        if group.members[member_id].classic:
            self.mixed.touch(group, member_id, now_s)
        else:
            session_s = self.limits_of(group.group_id).consumer_session_s
            self.timers.set((SESSION, group.group_id, member_id), now_s + session_s)

    def _watch_revocation(
        self, group: ConsumerGroupState, member_id: str, now_s: float, *, restart: bool = False
    ) -> None:
        """Start or cancel the member's timeout for giving up revoked partitions.

        ``restart`` restarts a running timeout, because the set of revoked partitions has changed.
        """
        key, member = (REVOKE, group.group_id, member_id), group.members[member_id]
        # a classic member first learns of it from a heartbeat response
        if member.current.state != UNREVOKED or member.classic:
            self.timers.cancel(key)
        elif restart or key not in self.timers:
            self.timers.set(key, now_s + member.subscription.rebalance_timeout_ms / 1000)

    # --- targets of large groups -------------------------------------------------------------------------------------

    def target_input(self, group: ConsumerGroupState | ShareGroupState) -> TargetInput:
        """Return a snapshot of the inputs from which the group's target assignment is computed."""
        given = TargetInput.of(_decision_about(group), self.topics)
        self.check_permissions(group)  # so that it is noticed if they change back before the next heartbeat
        return given

    def set_target(
        self, group: ConsumerGroupState | ShareGroupState, computed: ComputedTarget, now_s: float
    ) -> tuple[GroupResult, bool]:
        """Return the records that store a computed target assignment, and whether it is for the current group epoch."""
        decision = _decision_about(group)
        is_newest = write_target(decision, computed)
        if isinstance(group, ShareGroupState):
            self.share.rebalances += bool(decision.records)
        return self._watched(GroupResult(decision.records), group.group_id, now_s), is_newest

    # --- the streams protocol ----------------------------------------------------------------------------------------

    def handle_streams(
        self, request: StreamsGroupHeartbeatRequest, waiter: ResponseHandle, now_s: float
    ) -> GroupResult:
        """Handle a StreamsGroupHeartbeat. A join creates the group if necessary. Raises ApiError."""
        joins = request.member_epoch == JOIN_EPOCH
        if joins:
            self.check_capacity(joins=True, group_id=request.group_id)
        group = self.groups.get(request.group_id)
        before: list[GroupRecord] = []
        if group is not None and not isinstance(group, StreamsGroupState):
            before, group = self._replace(group, joins=joins, kind="streams"), None
        outcome = self.streams.handle(group or StreamsGroupState(request.group_id), request, waiter, now_s)
        outcome.records[:0] = before
        return outcome

    def _replace(self, group: AnyGroup, *, joins: bool, kind: str) -> list[GroupRecord]:
        """Return the records that delete an empty group, so that a joining member can create a ``kind`` group instead.

        The committed offsets stay. Raises ApiError unless the request ``joins`` an empty group. A share group is never
        replaced, because it has share state.
        """
        if group.members or not joins or isinstance(group, ShareGroupState):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"{group.group_id} is not a {kind} group")
        return self.forget_group(group)

    # --- changes of the protocol -------------------------------------------------------------------------------------

    def _upgrade(
        self, group: ClassicGroup, request: ConsumerGroupHeartbeatRequest, prepared: migration.Upgrade | None
    ) -> tuple[list[GroupRecord], ConsumerGroupState]:
        """Return the records that convert a classic group, and the resulting consumer group. Raises ApiError."""
        if not group.members:
            return self.forget_group(group), ConsumerGroupState(group.group_id)
        if request.member_epoch != JOIN_EPOCH:
            migration.check_upgrade(group, self.limits)
            raise unknown_member(request.member_id)
        if prepared is None or not prepared.fits(group):
            prepared = migration.Upgrade.of(group, self.limits, self.find_topic)
        return prepared.records, prepared.group

    def _upgraded(self, before: ClassicGroup, group: AnyGroup | None, now_s: float) -> list[GroupReply]:
        if before.pending:
            self.mixed.pending[before.group_id] = before.pending
        if isinstance(group, ConsumerGroupState):
            for member_id, member in group.members.items():
                if member.classic:
                    self.mixed.touch(group, member_id, now_s)
        return self.classic.dissolve(before)

    def _watch_downgrade(self, group_id: str, now_s: float) -> None:
        group = self.groups.get(group_id)
        if isinstance(group, ConsumerGroupState) and migration.may_downgrade(group, self.limits):
            self.timers.set((DOWNGRADE, group_id, ""), now_s)

    def _downgrade(self, group: ConsumerGroupState, now_s: float, now_ms: int) -> GroupResult:
        if not migration.may_downgrade(group, self.limits):
            return GroupResult()
        classic = migration.downgrade(group, self.topics)

        def accept() -> list[GroupReply]:
            now = self.groups[group.group_id]
            assert isinstance(now, ClassicGroup)
            for member_id, member in now.members.items():
                member.protocols = classic.members[member_id].protocols  # the record contains only the chosen one
                for kind in (REVOKE, SYNC):
                    self.timers.cancel((kind, group.group_id, member_id))
            now.pending = self.mixed.take_pending(group.group_id)
            self.classic.loaded(now, now_s, now_ms)
            return []

        return GroupResult(migration.downgrade_records(group, classic, now_ms), accept=accept)

    # --- offsets -----------------------------------------------------------------------------------------------------

    def commit(self, request: OffsetCommitRequest, waiter: ResponseHandle, now_s: float, now_ms: int) -> GroupResult:
        """Validate an OffsetCommit request, and return its records and its response. Raises ApiError."""
        self._check_commit(request, now_s)
        self.check_capacity(joins=False, group_id=request.group_id)
        records, results = offsets.commit(
            self.offsets, request, self.find_complete, now_ms, self.limits.metadata_bytes_max
        )
        return CoordinatorResult(  # calling the generic alias GroupResult takes several times as long
            [] if request.validate_only else records, [(waiter, OffsetCommitResponse(ErrorCode.NONE, results))]
        )

    def _check_commit(self, request: OffsetCommitRequest, now_s: float) -> None:
        group, epoch = self.groups.get(request.group_id), request.generation_id_or_member_epoch
        if isinstance(group, ShareGroupState):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"{group.group_id} is a share group, without offsets")
        transactional = request.transaction is not None
        if transactional and epoch is None and not request.member_id and request.group_instance_id is None:
            return  # as in Kafka: before KIP-447 producers did not name their member
        if isinstance(group, ClassicGroup):
            self.classic.check_commit(
                group, request.member_id, request.group_instance_id, epoch, now_s, in_transaction=transactional
            )
        elif group is None:  # without an epoch, it is a consumer that assigns its own partitions
            if epoch is not None and request.group_id in self.offsets:
                raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"{request.group_id} has no members")
            if epoch is not None:
                raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {request.group_id}")
        elif isinstance(group, StreamsGroupState):
            if group.members or epoch is not None:
                topic_partitions = ((each.topic, each.partition) for each in request.partitions)
                check_commit(group, request.member_id, epoch, topic_partitions)
        elif group.members or epoch is not None:
            consumer.check_epoch(group, request.member_id, epoch, request.group_instance_id)
            if group.members[request.member_id].classic:
                self.mixed.touch(group, request.member_id, now_s)

    def fetch(self, request: OffsetFetchRequest, waiter: ResponseHandle) -> GroupResult:
        """Answer an OffsetFetch request. Raises ApiError for an unknown member or a wrong member epoch."""
        group = self.groups.get(request.group_id)
        if request.member_epoch is not None and isinstance(group, ConsumerGroupState):
            consumer.check_epoch(group, request.member_id, request.member_epoch)
        if request.member_epoch is not None and isinstance(group, StreamsGroupState):
            check_fetch(group, request.member_id, request.member_epoch)
        self.require_complete(each.topic for each in request.partitions or ())
        found = offsets.fetch(self.offsets, request, self.find_topic)
        return GroupResult(replies=[(waiter, OffsetFetchResponse(ErrorCode.NONE, found))])

    def delete_offsets(self, request: OffsetDeleteRequest, waiter: ResponseHandle) -> GroupResult:
        """Handle an OffsetDelete request. Offsets of topics that members still read are kept. Raises ApiError."""
        group = self.groups.get(request.group_id)
        if isinstance(group, ShareGroupState):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"{group.group_id} is a share group, without offsets")
        if not self.remembers(request.group_id):
            raise ApiError(ErrorCode.GROUP_ID_NOT_FOUND, f"there is no group {request.group_id}")
        if isinstance(group, ClassicGroup) and group.members and group.protocol_type != CONSUMERS:
            raise ApiError(
                ErrorCode.NON_EMPTY_GROUP, f"{request.group_id} has {len(group.members)} members; stop them first"
            )
        read = self.read_topics(group)
        held = self.offsets.stored_partitions(request.group_id)
        results, gone = [], []
        for requested in request.partitions:
            if read is None or requested.topic in read:
                error = ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC
            else:
                error = ErrorCode.NONE
                if (requested.topic, requested.partition) in held:
                    gone.append((requested.topic, requested.partition))
            results.append(CommittedPartition(requested.topic, requested.partition, error))
        records = [] if request.validate_only else list(offsets.tombstones(request.group_id, gone))
        return GroupResult(records, [(waiter, OffsetDeleteResponse(ErrorCode.NONE, tuple(results)))])

    # --- time --------------------------------------------------------------------------------------------------------

    def expire(self, key: GroupTimerKey, now_s: float, now_ms: int) -> GroupResult:
        kind, group_id, member_id = key
        group = self.groups.get(group_id)
        if key in self.timers:
            return GroupResult()  # another timeout that expired at the same time has set it again
        if isinstance(group, ClassicGroup):
            outcome = self.classic.expire(group, key, now_s, now_ms)
            self.member_changes.decided(group, is_timeout=True)
            if not (group.members or group.pending or group.generation):
                del self.groups[group_id]  # ids were given to members, but none has joined
            return outcome
        if isinstance(group, StreamsGroupState):
            return self.streams.expire(group, key)
        if isinstance(group, ShareGroupState):
            return self.share.expire(group, key)
        if kind == PENDING:
            self.mixed.forget_pending(group_id, member_id)
        if group is not None and kind == DOWNGRADE:
            return self._downgrade(group, now_s, now_ms)
        if group is None or kind in (PENDING, JOIN) or (member := group.members.get(member_id)) is None:
            return GroupResult()
        if not member.classic and (kind == SYNC or (kind == REVOKE and member.current.state != UNREVOKED)):
            return GroupResult()
        return self._watched(GroupResult(consumer.remove(group, [member_id])), group_id, now_s)


def _decision_about(group: ConsumerGroupState | ShareGroupState) -> TargetDecision:
    return ShareGroupDecision(group) if isinstance(group, ShareGroupState) else consumer.ConsumerGroupDecision(group)
