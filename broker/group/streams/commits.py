"""Checks who may commit and read the offsets of a streams group. No I/O."""

from collections.abc import Iterable

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode

from .state import StreamsGroupState
from .tasks import TaskId


def check_commit(
    group: StreamsGroupState, member_id: str, epoch: int | None, places: Iterable[tuple[str, int]]
) -> None:
    """Raise ApiError unless the member may commit offsets for these topics and partitions.

    It may do so with an older epoch if it has had their tasks since then. So a transaction does not fail only because
    the group has changed meanwhile.
    """
    current = _current_epoch(group, member_id)
    if epoch == current:
        return
    if epoch is None or epoch > current:
        raise ApiError(ErrorCode.STALE_MEMBER_EPOCH, f"member epoch {epoch} is not the present one, {current}")
    topology = group.topology
    readers = {} if topology is None else {name: s.subtopology_id for s in topology.subtopologies for name in s.sources}
    since = group.members[member_id].current.since
    for topic, number in places:
        if since.get(TaskId(readers.get(topic, ""), number), current) > epoch:
            raise ApiError(
                ErrorCode.STALE_MEMBER_EPOCH, f"the member has no task that reads {topic}-{number} since epoch {epoch}"
            )


def check_fetch(group: StreamsGroupState, member_id: str, epoch: int) -> None:
    """Raise ApiError unless a fetch of offsets comes from a member with the present epoch."""
    if epoch != (current := _current_epoch(group, member_id)):
        raise ApiError(ErrorCode.STALE_MEMBER_EPOCH, f"member epoch {epoch} is not the present one, {current}")


def _current_epoch(group: StreamsGroupState, member_id: str) -> int:
    member = group.members.get(member_id)
    if member is None:
        raise ApiError(ErrorCode.UNKNOWN_MEMBER_ID, f"there is no member {member_id or 'with an empty id'}")
    return member.current.epoch
