"""Assigns the tasks of an application to its members: evenly, and with few moves. Deterministic, no I/O.

Each process gets tasks in proportion to its members, because they share its machine and the state on its disk. Within a
process, the members get equally many. A standby task goes to a process that does not have the task in another role.
"""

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
    """The former owners of a task: first the member with the active one, then those with copies of its state."""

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
    """Distribute tasks in proportion to ``weights``. Those who had a task keep it, up to their share.

    ``load`` has the tasks that they have already, which count too.
    """
    tasks = sorted(tasks, key=lambda task: (task.partition, task.subtopology))  # so that all keep some of each part
    taken = {name: len(load[name]) if load else 0 for name in weights}
    shares = _shares(len(tasks) + sum(taken.values()), weights, before, taken)
    shared: dict[str, list[TaskId]] = {name: [] for name in weights}
    rest = []
    for task in tasks:
        share_coordinator = next((name for name in before[task] if name in taken and taken[name] < shares[name]), None)
        if share_coordinator is None:
            rest.append(task)
        else:
            shared[share_coordinator].append(task)
            taken[share_coordinator] += 1
    for task in sorted(rest):
        taker = min(weights, key=lambda name: (taken[name] >= shares[name], taken[name] / weights[name], name))
        shared[taker].append(task)
        taken[taker] += 1
    return shared


def _shares(
    total: int, weights: Mapping[str, int], before: Mapping[TaskId, Sequence[str]], taken: Mapping[str, int]
) -> dict[str, int]:
    """Return how many of ``total`` tasks each one gets. Where it does not divide, those who had more get one more."""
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
    """Give each task's copies to different processes, none of which has it as an active task."""
    placed: dict[str, list[TaskId]] = {process: [] for process in weights}
    holders = {task: {process} for process, there in active.items() for task in there}
    taken = {process: len(active[process]) for process in weights}
    copies = min(copies, len(weights) - 1)
    limit = (sum(taken.values()) + copies * len(tasks)) / sum(weights.values())

    def place(task: TaskId, candidates: Iterable[str], *, limited: bool) -> bool:
        free = [process for process in candidates if process not in holders[task]]
        if limited:
            free = [process for process in free if taken[process] < limit * weights[process]]
        if not free:
            return False
        process = min(free, key=lambda process: (taken[process] / weights[process], process))
        placed[process].append(task)
        holders[task].add(process)
        taken[process] += 1
        return True

    missing = dict.fromkeys(tasks, copies)
    for task in tasks:
        while missing[task] and place(task, before.processes(task), limited=True):
            missing[task] -= 1
    for task in tasks:
        for _ in range(missing[task]):
            place(task, weights, limited=False)
    return placed
