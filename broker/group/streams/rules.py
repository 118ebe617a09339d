"""The rules for requests of the streams protocol (KIP-1071). No I/O."""

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_fields import JOIN_EPOCH, STATIC_LEAVE_EPOCH
from ottla.protocol.streams_groups import StreamsGroupHeartbeatRequest, Subtopology, Topology
from ottla.raft.metadata.topic_rules import why_illegal_name

from ..internal_topic import is_internal


def check_request(request: StreamsGroupHeartbeatRequest) -> None:
    """Raise ApiError, INVALID_REQUEST or STREAMS_INVALID_TOPOLOGY, if a member cannot say this."""
    joins = request.member_epoch == JOIN_EPOCH
    problem = None
    if not request.member_id:
        problem = "the member id is empty"
    elif request.member_epoch == STATIC_LEAVE_EPOCH and request.instance_id is None:
        problem = "only a member with an instance id can leave with epoch -2"
    elif joins and (request.topology is None or request.rebalance_timeout_ms is None):
        problem = "a member that joins must send its topology and its rebalance timeout"
    elif joins and (request.active_tasks or request.standby_tasks or request.warmup_tasks):
        problem = "a member that joins cannot own tasks"
    elif not joins and request.topology is not None:
        problem = "only a member that joins sends a topology"
    if problem is not None:
        raise ApiError(ErrorCode.INVALID_REQUEST, problem)
    if request.topology is not None and (why := _why_illegal(request.topology)) is not None:
        raise ApiError(ErrorCode.STREAMS_INVALID_TOPOLOGY, why)


def _why_illegal(topology: Topology) -> str | None:
    """Return why no application can have this topology, or None."""
    ids = [each.subtopology_id for each in topology.subtopologies]
    if not ids or len(ids) != len(set(ids)):
        return "a topology has subtopologies, each with an id of its own"
    return next((why for each in topology.subtopologies if (why := _why_illegal_part(each)) is not None), None)


def _why_illegal_part(part: Subtopology) -> str | None:
    what = f"subtopology {part.subtopology_id}"
    if not part.sources:
        return f"{what} has no source topic"
    for name in (*part.sources, *part.repartition_sink_topics, *(each.name for each in part.state_changelog_topics)):
        if is_internal(name):
            return f"{what} uses {name}, which belongs to the cluster"
        if (why := why_illegal_name(name)) is not None:
            return f"{what}: {why}"
    if fixed := [topic.name for topic in part.state_changelog_topics if topic.partitions]:
        return f"{what} says how many partitions the changelog {fixed[0]} has, but that follows from its sources"
    for group in part.copartition_groups:
        if any(at >= len(part.source_topics) for at in group.source_topics) or any(
            at >= len(part.repartition_source_topics) for at in group.repartition_source_topics
        ):
            return f"{what} joins a topic that it does not read"
    return None
