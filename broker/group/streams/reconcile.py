"""The next step of a member towards its target assignment (KIP-1071). No I/O.

First the member must give up tasks. It keeps its epoch until it confirms that. Then it gets the new epoch and the tasks
that are free. The others follow with a later heartbeat.
"""

from .records import STABLE, UNRELEASED, UNREVOKED, StreamsCurrentValue
from .state import StreamsGroupState
from .tasks import TaskId, TasksByRole, TaskSet


def reconcile(
    group: StreamsGroupState, member_id: str, owned: TasksByRole | None, target_epoch: int, target: TasksByRole
) -> StreamsCurrentValue:
    """Return the member's new assignment.

    ``owned`` has the tasks that the member reports as its own, or None if the request does not contain them.
    """
    current = group.members[member_id].current
    if current.state == STABLE and current.epoch == target_epoch:
        return current
    if current.state == UNREVOKED and (owned is None or owned & current.revoking):
        return current  # it has not given up the tasks yet
    kept = current.assigned & target
    leaving = current.assigned - target
    if leaving and (owned is None or owned & leaving):
        return StreamsCurrentValue(
            current.epoch, current.previous_epoch, UNREVOKED, kept, leaving, _since(current, kept | leaving, 0)
        )
    assigned = kept | _free(group, member_id, target - kept, kept)
    return StreamsCurrentValue(
        epoch=target_epoch,
        previous_epoch=current.epoch if current.epoch != target_epoch else current.previous_epoch,
        state=STABLE if assigned == target else UNRELEASED,
        assigned=assigned,
        since=_since(current, assigned, target_epoch),
    )


def _since(current: StreamsCurrentValue, tasks: TasksByRole, epoch: int) -> dict[TaskId, int]:
    """Return the epoch from which on the member has each active task. New ones get ``epoch``."""
    return {task: current.since.get(task, epoch) for task in tasks.active}


def _free(group: StreamsGroupState, member_id: str, wanted: TasksByRole, kept: TasksByRole) -> TasksByRole:
    """Return the wanted tasks that the member can have now.

    An active task must have no other owner. No other member of the same process may have the task in any role, because
    they would share its state's directory.
    """
    process = group.members[member_id].said.process_id
    taken = frozenset(kept)

    def free(tasks: TaskSet) -> TaskSet:
        return frozenset(
            task for task in tasks if task not in taken and not _is_beside(group, member_id, process, task)
        )

    active = frozenset(task for task in free(wanted.active) if group.owners.get(task, member_id) == member_id)
    return TasksByRole(active, free(wanted.standby), free(wanted.warmup))


def _is_beside(group: StreamsGroupState, member_id: str, process: str, task: TaskId) -> bool:
    others = group.holders.get(task, frozenset()) - {member_id}
    return any(group.members[other].said.process_id == process for other in others)
