"""The sticky task assignor, like Kafka Streams' StreamsPartitionAssignor. A task's partitions stay together."""

import operator
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache
from typing import Protocol

import msgspec

from ottla.client.spi.cluster import TopicPartition

from ..registry.entries import SubtopologyEntry

TaskKey = tuple[str, int]
"""A task's id: its subtopology and its partition number."""
EligibleWorkers = Callable[[TaskKey], frozenset[str]]


class AssignorMember(Protocol):
    """A group member as the assignor sees it."""

    @property
    def topics(self) -> Collection[str]:
        """The topics to which the member subscribes."""

    @property
    def owned(self) -> Iterable[TopicPartition]:
        """The partitions that the member owns now."""

    @property
    def generation(self) -> int | None:
        """The group generation in which the member got its partitions, or None for a new worker."""

    @property
    def user_data(self) -> bytes:
        """The member's encoded ``WorkerSubscription``."""


class WorkerSubscription(msgspec.Struct, frozen=True):
    """The user data of a worker's subscription.

    * ``program``: its topology.
    * ``copies``: the tasks whose stores it has in files, with the time of the last change.
    * ``heavy``: its tasks with large stores, which move only to a worker whose standby has caught up.
    * ``ready``: the tasks of others for which its standby has caught up.
    """

    program: tuple[SubtopologyEntry, ...]
    copies: tuple[tuple[str, int, float], ...] = ()
    heavy: tuple[TaskKey, ...] = ()
    ready: tuple[TaskKey, ...] = ()


class TaskAssignor:
    """A sticky, cooperative assignor of whole tasks. ``subscription`` returns this worker's user data.

    Each worker gets as many tasks as the others, give or take one, and as few tasks as possible move. A task is first
    revoked, and the next rebalance assigns it to its new owner. It goes to the worker with the newest copy of its
    stores, if possible. A task with large stores stays until the new worker has warmed up a standby. That worker's
    ``wants_rebalance`` then returns True once. ``leaves`` returns True if others should get this worker's tasks at
    once when it stops, and False if they should get them only if it does not restart.

    During an upgrade, a task moves only to workers whose topology includes all that its current owner has for the task.
    A task without an owner does not go to a worker whose topology is a strict subset of another worker's.
    """

    name = "ottla-streams"
    cooperative = True

    def __init__(
        self,
        subscription: Callable[[], WorkerSubscription],
        wants_rebalance: Callable[[], bool] = lambda: False,
        leaves: Callable[[], bool] = lambda: True,
    ) -> None:
        self._subscription = subscription
        self.wants_rebalance = wants_rebalance
        self.leaves = leaves

    def user_data(self) -> bytes:
        """Return the encoded subscription for the group leader's assignor."""
        return msgspec.msgpack.encode(self._subscription())

    def assign(
        self, members: Mapping[str, AssignorMember], partitions: Mapping[str, int]
    ) -> dict[str, frozenset[TopicPartition]]:
        """Return the partitions of each member. ``partitions`` has the number of partitions of each topic."""
        subscriptions = {name: self._read(members[name]) for name in sorted(members)}
        subtopology_of = _subtopologies(subtopology for one in subscriptions.values() for subtopology in one.program)
        tasks: defaultdict[TaskKey, list[TopicPartition]] = defaultdict(list)
        for topic, count in partitions.items():
            for number in range(count):
                tasks[subtopology_of.get(topic, topic), number].append(TopicPartition(topic, number))
        owners = _owners(members)
        holders = _holders(owners, tasks)
        target = _balanced(subscriptions, tasks, holders, _eligible_workers(subscriptions, subtopology_of, holders))
        given: dict[str, set[TopicPartition]] = {name: set() for name in members}
        for task, name in target.items():
            topics = members[name].topics
            given[name].update(
                partition
                for partition in tasks[task]
                if partition.topic in topics and owners.get(partition, name) == name
            )
        return {name: frozenset(assigned) for name, assigned in given.items()}

    def _read(self, member: AssignorMember) -> WorkerSubscription:
        try:
            return msgspec.msgpack.decode(member.user_data, type=WorkerSubscription)
        except msgspec.MsgspecError:  # no user data
            return WorkerSubscription(self._subscription().program)


def _subtopologies(subtopologies: Iterable[SubtopologyEntry]) -> dict[str, str]:
    """Map each topic to its subtopology's name, merging the subtopologies of all versions that share a topic.

    The name is the alphabetically first topic.
    """
    found: dict[str, str] = {}
    for subtopology in frozenset(subtopologies):
        together = {found.get(topic, topic) for topic in subtopology.topics}
        found.update(dict.fromkeys(subtopology.topics, min(together)))
        found.update({topic: min(together) for topic, first in found.items() if first in together})
    return found


def _eligible_workers(
    subscriptions: Mapping[str, WorkerSubscription], subtopology_of: Mapping[str, str], holders: Mapping[TaskKey, str]
) -> EligibleWorkers:
    """Return a function that lists the workers eligible for a task, judged by their topologies and standbys."""
    parts: defaultdict[str, defaultdict[str, frozenset[str]]] = defaultdict(lambda: defaultdict(frozenset))
    for name, one in subscriptions.items():
        for subtopology in one.program:
            parts[subtopology_of[subtopology.topics[0]]][name] |= subtopology.parts | {*subtopology.topics}

    @cache
    def of(subtopology: str, least: frozenset[str] | None) -> frozenset[str]:
        known = parts[subtopology]
        if least is not None:
            return frozenset(name for name, some in known.items() if some >= least)
        return frozenset(name for name, some in known.items() if not any(some < other for other in known.values()))

    ready: defaultdict[TaskKey, set[str]] = defaultdict(set)
    for name, one in subscriptions.items():
        for task in one.ready:
            ready[task].add(name)
    heavy = {task for one in subscriptions.values() for task in one.heavy}

    def eligible(task: TaskKey) -> frozenset[str]:
        if task in holders:
            able = of(task[0], parts[task[0]][holders[task]])
            return able & ready[task] if task in heavy else able
        able = of(task[0], None)
        return able & ready[task] or able

    return eligible


def _owners(members: Mapping[str, AssignorMember]) -> dict[TopicPartition, str]:
    """Return the owner of each partition. If two members claim one, the member with the later generation wins."""
    claims: dict[TopicPartition, tuple[int, str]] = {}
    for name in sorted(members):
        generation = members[name].generation
        for partition in members[name].owned:
            claim = (-1 if generation is None else generation), name
            if partition not in claims or claim[0] > claims[partition][0]:
                claims[partition] = claim
    return {partition: name for partition, (_, name) in claims.items()}


def _holders(owners: Mapping[TopicPartition, str], tasks: Mapping[TaskKey, list[TopicPartition]]) -> dict[TaskKey, str]:
    """Return for each task the member that owns most of its partitions."""
    found = {}
    for task, assigned in tasks.items():
        held = Counter(owners[partition] for partition in assigned if partition in owners)
        if held:
            found[task] = min(held, key=lambda name: (-held[name], name))
    return found


def _spread(task: TaskKey) -> tuple[int, str]:
    """Return a task's sort key, with the partition number first, so that each worker gets tasks of each subtopology."""
    return task[1], task[0]


def _copies(subscriptions: Mapping[str, WorkerSubscription]) -> dict[TaskKey, list[str]]:
    """Return for each task the members that have its state file, beginning with the most recently changed file."""
    found: defaultdict[TaskKey, list[tuple[float, str]]] = defaultdict(list)
    for name, one in subscriptions.items():
        for subtopology, number, time_s in one.copies:
            found[subtopology, number].append((time_s, name))
    newest = operator.itemgetter(0)
    return {task: [name for _, name in sorted(some, key=newest, reverse=True)] for task, some in found.items()}


def evened(subscriptions: Mapping[str, WorkerSubscription], holders: Mapping[TaskKey, str]) -> dict[TaskKey, str]:
    """Return the balanced assignment that a rebalance would aim at, given each task's current holder."""
    subtopology_of = _subtopologies(subtopology for one in subscriptions.values() for subtopology in one.program)
    return _balanced(subscriptions, holders, holders, _eligible_workers(subscriptions, subtopology_of, holders))


def _balanced(
    subscriptions: Mapping[str, WorkerSubscription],
    all_tasks: Iterable[TaskKey],
    holders: Mapping[TaskKey, str],
    eligible: EligibleWorkers,
) -> dict[TaskKey, str]:
    """Assign tasks evenly. A task stays with its holder, unless an eligible worker has at least two tasks fewer."""
    names, tasks, copies = list(subscriptions), sorted(all_tasks, key=_spread), _copies(subscriptions)
    given: dict[str, list[TaskKey]] = {name: [] for name in names}
    for task in tasks:
        if task in holders:
            given[holders[task]].append(task)
    fair = len(tasks) // len(names)
    for task in sorted((task for task in tasks if task not in holders), key=lambda task: task not in copies):
        able = [name for name in names if name in eligible(task)] or names
        near = [name for name in copies.get(task, ()) if name in able and len(given[name]) <= fair]
        least_loaded = [name for name in able if len(given[name]) < fair]
        name = next(iter(near + least_loaded), None) or min(able, key=lambda name: len(given[name]))
        given[name].append(task)
    while _move_one(given, copies, eligible):
        pass
    return {task: name for name, some in given.items() for task in some}


def _move_one(
    given: Mapping[str, list[TaskKey]], copies: Mapping[TaskKey, Sequence[str]], eligible: EligibleWorkers
) -> bool:
    """Move one task to an eligible worker that has at least two tasks fewer. Returns False if none can move."""
    order = sorted(given, key=lambda name: len(given[name]))
    for loaded in reversed(order):
        for least_loaded in order:
            if len(given[loaded]) - len(given[least_loaded]) < 2:
                break
            movable = [task for task in given[loaded] if least_loaded in eligible(task)]
            if movable:
                task = ([task for task in movable if least_loaded in copies.get(task, ())] or movable)[-1]
                given[loaded].remove(task)
                given[least_loaded].append(task)
                return True
    return False
