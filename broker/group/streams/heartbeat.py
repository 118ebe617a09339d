"""Heartbeats of the streams protocol (KIP-1071): decides the next assignment of each member. No I/O.

Decisions return records, and only replaying these changes the group. The coordinator computes how many tasks the
application has, and a target assignment, and moves each member there. A member gets a task only when the one that had
it has confirmed that it stopped working on it.
"""

from collections.abc import Callable

import msgspec

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.streams_groups import (
    ASSIGNMENT_DELAYED,
    SHUTDOWN_APPLICATION,
    STALE_TOPOLOGY,
    StreamsGroupHeartbeatRequest,
    StreamsGroupHeartbeatResponse,
    StreamsStatus,
    Topology,
)

from ..outcome import GroupLimits
from ..records import GroupRecord, TargetValue
from .assignor import assign
from .membership import StreamsGroupDecision, admit, note_member
from .plan import ConfiguredTopology
from .reconcile import reconcile
from .records import (
    CURRENT,
    GROUP,
    TARGET,
    TARGET_MEMBER,
    TOPOLOGY,
    StreamsGroupValue,
    StreamsTargetValue,
    TopologyValue,
)
from .state import StreamsGroupState
from .tasks import NO_TASKS, TasksByRole, as_ids, tasks_of

FIRST_EPOCH = 2
"""Members that wait for the first assignment have epoch 1."""
ConfigureTopology = Callable[[Topology], ConfiguredTopology]
"""Returns the plan for a topology and the present topics. Raises ApiError."""


def heartbeat(
    group: StreamsGroupState,
    request: StreamsGroupHeartbeatRequest,
    make_plan: ConfigureTopology,
    limits: GroupLimits,
    *,
    delayed: bool = False,
) -> tuple[list[GroupRecord], StreamsGroupHeartbeatResponse]:
    """Decide on the heartbeat of a new or present member. Raises ApiError.

    While the assignment is ``delayed``, members get no tasks, so that more of them can join first.
    """
    decision = StreamsGroupDecision(group)
    member_id, owned = request.member_id, _owned(request)
    admit(decision, request, owned, limits)
    changed = note_member(decision, request)
    changed |= _note_topology(decision, request)
    assert decision.group.topology is not None
    plan = make_plan(decision.group.topology)
    start_epoch(decision, plan, limits, changed=changed)
    waits = delayed and decision.group.target_epoch < decision.group.epoch
    if not waits:
        retarget(decision, plan, limits)
    now = decision.group
    goal = (max(1, now.target_epoch), NO_TASKS) if waits else (now.target_epoch, now.target_of(member_id))
    current = now.members[member_id].current
    stepped = reconcile(now, member_id, owned, *goal)
    if stepped != current:
        decision.write_member(CURRENT, member_id, stepped)
    known = group.members.get(member_id)
    full = (
        known is None
        or stepped.assigned != known.current.assigned
        or request.member_epoch != known.current.epoch  # it joins, or a response was lost
        or (owned is not None and owned != stepped.assigned)
    )
    return decision.records, StreamsGroupHeartbeatResponse(
        error=ErrorCode.NONE,
        member_id=member_id,
        member_epoch=stepped.epoch,
        heartbeat_interval_ms=int(limits.streams_heartbeat_s * 1000),
        status=_status(decision.group, member_id, plan, request, waits=waits),
        active_tasks=as_ids(stepped.assigned.active) if full else None,
        standby_tasks=as_ids(stepped.assigned.standby) if full else None,
        warmup_tasks=as_ids(stepped.assigned.warmup) if full else None,
        missing_topics=plan.missing,
    )


def _owned(request: StreamsGroupHeartbeatRequest) -> TasksByRole | None:
    """Return the tasks that the member reports, or None if it reports none of the three kinds."""
    kinds = (request.active_tasks, request.standby_tasks, request.warmup_tasks)
    if all(kind is None for kind in kinds):
        return None
    if any(kind is None for kind in kinds):
        raise ApiError(ErrorCode.INVALID_REQUEST, "a member reports all three kinds of tasks or none")
    return TasksByRole(*(tasks_of(kind or ()) for kind in kinds))


def _status(
    group: StreamsGroupState,
    member_id: str,
    plan: ConfiguredTopology,
    request: StreamsGroupHeartbeatRequest,
    *,
    waits: bool,
) -> tuple[StreamsStatus, ...]:
    found = []
    epoch = group.members[member_id].said.topology_epoch
    if epoch < plan.topology.epoch:
        detail = f"the member has topology {epoch}, but the group has {plan.topology.epoch}"
        found.append(StreamsStatus(STALE_TOPOLOGY, detail))
    if waits:
        found.append(StreamsStatus(ASSIGNMENT_DELAYED, "the first assignment waits for more members"))
    if plan.problem is not None:
        found.append(plan.problem)
    asker = group.shutdown_by or (member_id if request.shutdown_application else None)
    if asker is not None:
        found.append(StreamsStatus(SHUTDOWN_APPLICATION, f"member {asker} has asked all members to stop"))
    return tuple(found)


# --- the group's epoch and target ------------------------------------------------------------------------------------


def start_epoch(
    decision: StreamsGroupDecision, plan: ConfiguredTopology, limits: GroupLimits, *, changed: bool
) -> None:
    """Start a new group epoch if members, topics or settings have changed."""
    before = decision.group.computed_for
    configs = (("num.standby.replicas", str(limits.streams_standbys)),)
    now = StreamsGroupValue(before.epoch, plan.metadata_hash, plan.ready_epoch, configs)
    if changed or now != before:
        epoch = max(FIRST_EPOCH, before.epoch + 1)
        decision.write_group(GROUP, msgspec.structs.replace(now, epoch=epoch))


def retarget(decision: StreamsGroupDecision, plan: ConfiguredTopology, limits: GroupLimits) -> None:
    """Compute the target assignment of the present group epoch, unless that is done."""
    group = decision.group
    if group.target_epoch >= group.epoch:
        return
    processes = {member_id: member.said.process_id for member_id, member in group.members.items()}
    target = assign(processes, plan.tasks, plan.stateful, limits.streams_standbys, group.target)
    for member_id, tasks in sorted(target.items()):
        if group.target.get(member_id) != tasks:
            decision.write_member(TARGET_MEMBER, member_id, StreamsTargetValue(tasks))
    decision.write_group(TARGET, TargetValue(group.epoch))


def _note_topology(decision: StreamsGroupDecision, request: StreamsGroupHeartbeatRequest) -> bool:
    """Write a record if the group gets a topology, and return whether it did.

    As in Kafka, all members have the same topology. It can change when no other member is left.
    """
    group, new = decision.group, request.topology
    if new is None or group.topology == new:
        return False
    if group.topology is not None and len(group.members) > 1:
        if new.epoch < group.topology.epoch:
            return False  # the member is told that its topology is stale
        raise ApiError(
            ErrorCode.INVALID_REQUEST, "the group's members have another topology: stop all of them to change it"
        )
    decision.write_group(TOPOLOGY, TopologyValue(new))
    return True
