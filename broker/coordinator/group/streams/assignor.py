"""Assigns the tasks of an application to its members: evenly, and with few moves. Deterministic, no I/O.

Members of a process share its machine and state. So each process gets tasks in proportion to its members, and splits
them evenly among its members. A standby task goes to a process that does not have the task in another role.
"""

import heapq
from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Mapping, Sequence

from .records import NO_TASKS, TaskId, TasksByRole

Assigned = dict[str, TasksByRole]


def assign(
    processes: Mapping[str, str],
    counts: Mapping[str, int],
    stateful: Collection[str],
    standbys: int,
    current: Mapping[str, TasksByRole],
) -> Assigned:
    """Return the tasks of each member.

    ``processes`` has each member's process, ``counts`` the number of tasks of each subtopology, and ``current`` the
    current target assignment. Each task of a ``stateful`` subtopology gets ``standbys`` standby tasks if there are
    enough processes.
    """
    members: dict[str, list[str]] = {}
    for member in sorted(processes):
        members.setdefault(processes[member], []).append(member)
    if not members:
        return {}
    before = _Before(processes, current)
    tasks = [TaskId(name, number) for name, count in sorted(counts.items()) for number in range(count)]
    weights = {process: len(there) for process, there in members.items()}
    active = _share(tasks, weights, {task: before.processes(task) for task in tasks})
    copied = [task for task in tasks if task.subtopology in stateful]
    standby = _place_standbys(copied, standbys, weights, active, before)
    assigned: Assigned = {}
    for process, there in members.items():
        equal = dict.fromkeys(there, 1)
        mine = _share(active[process], equal, {task: before.members(task) for task in active[process]})
        copies = _share(standby[process], equal, {task: before.members(task) for task in standby[process]}, mine)
        assigned |= {member: TasksByRole(frozenset(mine[member]), frozenset(copies[member])) for member in there}
    return assigned


class _Before:
    """The former owners of each task: first the member that had it as active, then as standby or warm-up task."""

    def __init__(self, processes: Mapping[str, str], current: Mapping[str, TasksByRole]) -> None:
        self._processes = processes
        self._members: dict[TaskId, list[str]] = {}
        had = [(member, current.get(member, NO_TASKS)) for member in sorted(processes)]
        for role in ("active", "standby", "warmup"):
            for member, tasks in had:
                for task in getattr(tasks, role):
                    self._members.setdefault(task, []).append(member)

    def members(self, task: TaskId) -> Sequence[str]:
        return self._members.get(task, ())

    def processes(self, task: TaskId) -> Sequence[str]:
        return tuple(dict.fromkeys(self._processes[member] for member in self.members(task)))


def _share(
    tasks: Iterable[TaskId],
    weights: Mapping[str, int],
    before: Mapping[TaskId, Sequence[str]],
    load: Mapping[str, Collection[TaskId]] | None = None,
) -> dict[str, list[TaskId]]:
    """Divide tasks among members or processes in proportion to their weights. Former owners are preferred.

    ``before`` has each task's former owners. ``load`` has tasks that are assigned already, and count towards a share.
    """
    tasks = sorted(tasks, key=lambda task: (task.partition, task.subtopology))  # so that all keep some of each part
    taken = {name: len(load[name]) if load else 0 for name in weights}
    shares = _shares(len(tasks) + sum(taken.values()), weights, before, taken)
    shared: dict[str, list[TaskId]] = {name: [] for name in weights}
    rest = []
    for task in tasks:
        owner = next((name for name in before[task] if name in taken and taken[name] < shares[name]), None)
        if owner is None:
            rest.append(task)
        else:
            shared[owner].append(task)
            taken[owner] += 1

    def rank(name: str) -> tuple[bool, float, str]:
        return taken[name] >= shares[name], taken[name] / weights[name], name

    takers = sorted(map(rank, weights))
    for task in sorted(rest):
        taker = takers[0][-1]
        shared[taker].append(task)
        taken[taker] += 1
        heapq.heapreplace(takers, rank(taker))
    return shared


def _shares(
    total: int, weights: Mapping[str, int], before: Mapping[TaskId, Sequence[str]], taken: Mapping[str, int]
) -> dict[str, int]:
    """Divide ``total`` tasks by ``weights``. Rounding up favours owners that had the most tasks above their share."""
    whole = sum(weights.values())
    shares = {name: total * weight // whole for name, weight in weights.items()}
    had = dict(taken)
    for names in before.values():
        if (name := next((name for name in names if name in had), None)) is not None:
            had[name] += 1
    uneven = sorted(
        (name for name, weight in weights.items() if total * weight % whole),
        key=lambda name: (shares[name] - had[name], -(total * weights[name] % whole), name),
    )
    for name in uneven[: total - sum(shares.values())]:
        shares[name] += 1
    return shares


def _place_standbys(
    tasks: Sequence[TaskId],
    copies: int,
    weights: Mapping[str, int],
    active: Mapping[str, Sequence[TaskId]],
    before: _Before,
) -> dict[str, list[TaskId]]:
    """Return the standby tasks of each process. A task's standbys and its active task are in different processes.

    A standby that moves must restore its state, so it moves only if its new process then has less load than its old
    one had. The result allows no such move, and therefore stays the same in the next assignment.
    """
    owners = {task: process for process, there in active.items() for task in there}
    standbys: dict[TaskId, list[str]] = {task: [] for task in tasks}
    taken = {process: len(active[process]) for process in weights}
    copies = min(copies, len(weights) - 1)

    def rank(process: str) -> tuple[float, str]:
        """Order processes by the load that they would have with another task."""
        return (taken[process] + 1) / weights[process], process

    def count(process: str, change: int) -> None:
        del ranks[bisect_left(ranks, rank(process))]
        taken[process] += change
        insort(ranks, rank(process))

    def least_loaded(task: TaskId) -> str:
        return next(process for _, process in ranks if process != owners[task] and process not in standbys[task])

    for task in tasks:
        standbys[task] = sorted((each for each in before.processes(task) if each != owners[task]), key=rank)[:copies]
        for process in standbys[task]:
            taken[process] += 1
    ranks = sorted(map(rank, weights))
    for task, processes in standbys.items():
        while len(processes) < copies:
            processes.append(least_loaded(task))
            count(processes[-1], 1)
    may_move = copies < len(weights) - 1
    while may_move:
        may_move = False
        for task, processes in standbys.items():
            for index, old in enumerate(processes):
                if rank(new := least_loaded(task))[0] < taken[old] / weights[old]:
                    processes[index], may_move = new, True
                    count(old, -1)
                    count(new, 1)
    placed: dict[str, list[TaskId]] = {process: [] for process in weights}
    for task, processes in standbys.items():
        for process in processes:
            placed[process].append(task)
    return placed
