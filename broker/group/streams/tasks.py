"""Tasks of an application, and the three roles in which a member can have them. No I/O."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

import msgspec

from ottla.protocol.streams_groups import TaskIds


class TaskId(NamedTuple):
    """One task: it reads the partitions with this number of its subtopology's source topics."""

    subtopology: str
    partition: int


TaskSet = frozenset[TaskId]


class TasksByRole(msgspec.Struct, frozen=True):
    """The tasks of a member, by role.

    An active task processes records. A standby task keeps a copy of an active task's state. A warm-up task builds up
    state, to become active later.
    """

    active: TaskSet = frozenset()
    standby: TaskSet = frozenset()
    warmup: TaskSet = frozenset()

    def __and__(self, other: "TasksByRole") -> "TasksByRole":
        """Return the tasks that both have in the same role."""
        return TasksByRole(self.active & other.active, self.standby & other.standby, self.warmup & other.warmup)

    def __or__(self, other: "TasksByRole") -> "TasksByRole":
        """Return the tasks of both."""
        return TasksByRole(self.active | other.active, self.standby | other.standby, self.warmup | other.warmup)

    def __sub__(self, other: "TasksByRole") -> "TasksByRole":
        """Return the tasks that ``other`` does not have in the same role."""
        return TasksByRole(self.active - other.active, self.standby - other.standby, self.warmup - other.warmup)

    def __le__(self, other: "TasksByRole") -> bool:
        """Return whether ``other`` has all these tasks in the same role."""
        return self & other == self

    def __bool__(self) -> bool:
        """Return whether there is any task."""
        return bool(self.active or self.standby or self.warmup)

    def __iter__(self) -> Iterator[TaskId]:
        """Iterate over the tasks of all roles."""
        yield from self.active
        yield from self.standby
        yield from self.warmup


NO_TASKS = TasksByRole()


def tasks_of(named: Iterable[TaskIds]) -> TaskSet:
    """Return the tasks that a request names."""
    return frozenset(TaskId(each.subtopology_id, number) for each in named for number in each.partitions)


def by_subtopology(tasks: Iterable[TaskId]) -> dict[str, list[int]]:
    """Return sorted task numbers by subtopology."""
    found: dict[str, list[int]] = {}
    for subtopology, number in sorted(tasks):
        found.setdefault(subtopology, []).append(number)
    return found


def as_ids(tasks: Iterable[TaskId]) -> tuple[TaskIds, ...]:
    """Return tasks as responses contain them."""
    return tuple(TaskIds(subtopology, tuple(numbers)) for subtopology, numbers in by_subtopology(tasks).items())
