"""The next step of a member towards its target assignment (KIP-848; Kafka's CurrentAssignmentBuilder). No I/O.

First the member must give up partitions. It keeps its epoch until it confirms that. Then it gets the new epoch and the
partitions that are free. Those that others still own follow with a later heartbeat.
"""

from collections.abc import Mapping

from ottla.log.model import TopicIdPartition

from .consumer_state import ConsumerGroupState
from .records import STABLE, UNRELEASED, UNREVOKED, AssignedPartitions, CurrentValue


def reconcile(group: ConsumerGroupState, member_id: str, owned: AssignedPartitions | None) -> CurrentValue:
    """Return the member's new assignment.

    ``owned`` has the partitions that the member reports as its own, or None if the request does not contain them.
    """
    current, target = group.members[member_id].current, group.target.get(member_id, frozenset())
    if current.state == STABLE and current.epoch == group.target_epoch:
        return current
    if current.state == UNREVOKED and (owned is None or owned & current.revoking):
        return current  # it has not given up the partitions yet
    kept = current.assigned & target
    leaving = current.assigned - target
    if leaving and (owned is None or owned & leaving):
        return CurrentValue(current.epoch, current.previous_epoch, UNREVOKED, kept, leaving)
    return _given(group.owners, member_id, current, group.target_epoch, target, kept)


def _given(
    owners: Mapping[TopicIdPartition, str],
    member_id: str,
    current: CurrentValue,
    epoch: int,
    target: AssignedPartitions,
    kept: AssignedPartitions,
) -> CurrentValue:
    free = frozenset(partition for partition in target - kept if owners.get(partition, member_id) == member_id)
    state = STABLE if kept | free == target else UNRELEASED
    previous = current.epoch if current.epoch != epoch else current.previous_epoch
    return CurrentValue(epoch, previous, state, kept | free)
