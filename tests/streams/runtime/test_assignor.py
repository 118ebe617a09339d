"""Tasks are shared evenly, stay together, and rarely move."""

import random
from collections.abc import Mapping
from dataclasses import replace
from itertools import pairwise
from types import MappingProxyType

import pytest

from ottla.log.model import TopicPartition
from ottla.protocol.subscriptions import MemberSubscription
from ottla.streams.registry.entries import SubtopologyEntry
from ottla.streams.runtime.assignor import TaskAssignor, WorkerSubscription

from .sample_tasks import PARTITIONS, PROGRAM, tasks_of

UNITS = ("a", "c")
TASKS = 12


def assignor_of(
    program: tuple[SubtopologyEntry, ...], files: Mapping[tuple[str, int], float] = MappingProxyType({})
) -> TaskAssignor:
    return TaskAssignor(lambda: WorkerSubscription(program, tuple((*task, time_s) for task, time_s in files.items())))


def new_worker(files: Mapping[tuple[str, int], float] = MappingProxyType({})) -> MemberSubscription:
    """Return a worker that joins, and has files of these tasks."""
    return MemberSubscription(tuple(PARTITIONS), user_data=assignor_of(PROGRAM, files).user_data())


@pytest.mark.parametrize("seed", range(5))
def test_workers_come_and_go(seed: int) -> None:
    """After each change a few rebalances end in an even assignment, and no partition ever has two owners."""
    rng, assignor = random.Random(seed), assignor_of(PROGRAM)
    members = {"w0": new_worker()}
    for generation in range(1, 60):
        given = assignor.assign(members, PARTITIONS)
        every = [place for places in given.values() for place in places]
        assert len(every) == len(set(every))
        for name, places in given.items():
            taken = places - members[name].owned
            others = {place for other, member in members.items() if other != name for place in member.owned}
            assert not taken & others, "its owner has not given it up yet"
        is_settled = all(given[name] == member.owned for name, member in members.items())
        members = {name: replace(members[name], owned=places, generation=generation) for name, places in given.items()}
        if not is_settled:
            continue
        counts = sorted(len(tasks_of(places)) for places in given.values())
        assert sum(counts) == TASKS
        assert counts[-1] - counts[0] <= 1
        for places in given.values():
            assert all((topic != "a") or TopicPartition("b", number) in places for topic, number in places)
        if len(members) > 1 and rng.random() < 0.5:
            del members[rng.choice(sorted(members))]
        else:
            some = rng.sample(sorted({(unit, n) for unit in UNITS for n in range(PARTITIONS[unit])}), 4)
            members[f"w{generation}"] = new_worker({task: rng.random() for task in some} if seed % 2 else {})


def test_tasks_go_where_their_stores_are() -> None:
    """After a restart of all workers, each gets the tasks whose files it has. The newer file counts."""
    all_tasks = [("a", number) for number in range(7)] + [("c", number) for number in range(5)]
    random.Random(3).shuffle(all_tasks)
    files = {"w1": all_tasks[:6], "w2": all_tasks[6:], "w3": all_tasks[:3]}
    ages = {"w1": 5.0, "w2": 5.0, "w3": 1.0}
    members = {name: new_worker(dict.fromkeys(tasks, ages[name])) for name, tasks in files.items()}
    two = assignor_of(PROGRAM).assign({name: members[name] for name in ("w1", "w2")}, PARTITIONS)
    assert {name: tasks_of(places) for name, places in two.items()} == {
        "w1": set(files["w1"]),
        "w2": set(files["w2"]),
    }
    owning = {name: replace(members[name], owned=places, generation=1) for name, places in two.items()}
    three = assignor_of(PROGRAM).assign({**owning, "w3": members["w3"]}, PARTITIONS)
    assert tasks_of(two["w1"]) - tasks_of(three["w1"]) < set(files["w3"]), "w3 has files of these"


def test_a_new_worker_takes_only_its_share() -> None:
    assignor = assignor_of(PROGRAM)
    members = {name: MemberSubscription(tuple(PARTITIONS)) for name in ("w1", "w2")}
    before = assignor.assign(members, PARTITIONS)
    members = {name: MemberSubscription(tuple(PARTITIONS), places, 1) for name, places in before.items()}
    after = assignor.assign({**members, "w3": MemberSubscription(tuple(PARTITIONS))}, PARTITIONS)
    moved = [tasks_of(before[name]) - tasks_of(after[name]) for name in ("w1", "w2")]
    assert [len(tasks) for tasks in moved] == [2, 2]
    assert list(pairwise(sorted(moved[0] & moved[1]))) == []


@pytest.mark.parametrize("seed", range(5))
def test_during_an_upgrade_a_task_goes_only_to_workers_that_know_it(seed: int) -> None:
    """The new release reads one more topic, and keeps a store of the first ones."""
    new = (SubtopologyEntry(("a", "b"), ("counts",)), *PROGRAM[1:], SubtopologyEntry(("d",)))
    partitions = {**PARTITIONS, "d": 3}
    rng, members = random.Random(seed), dict[str, MemberSubscription]()

    def join(name: str, program: tuple[SubtopologyEntry, ...]) -> None:
        topics = tuple(topic for unit in program for topic in unit.topics)
        members[name] = MemberSubscription(topics, user_data=assignor_of(program).user_data())

    def settle() -> None:
        leader = assignor_of(rng.choice([PROGRAM, new]))
        for generation in range(10):
            given = leader.assign(members, partitions)
            if all(given[name] == member.owned for name, member in members.items()):
                return
            members.update(
                {name: replace(members[name], owned=owned, generation=generation) for name, owned in given.items()}
            )
        raise AssertionError("tasks move for ever")

    def upgraded() -> set[tuple[str, int]]:
        return {task for name, member in members.items() if "new" in name for task in tasks_of(member.owned)}

    def replace_one(old: str, name: str, program: tuple[SubtopologyEntry, ...]) -> None:
        before = {task for task in upgraded() if task[0] == "a"}
        del members[old]
        settle()
        assert before <= upgraded(), "an old worker would not keep the store"
        join(name, program)
        settle()
        assert before | {("d", partition) for partition in range(3)} <= upgraded()
        assert sum(len(tasks_of(member.owned)) for member in members.values()) == TASKS + 3

    for number in range(3):
        join(f"1 old {number}", PROGRAM)
    settle()
    join("2 new 0", new)
    settle()
    for number in range(2):
        replace_one(f"1 old {number}", f"2 new {number + 1}", new)
    for number in range(3, 8):  # upgraded workers die, and an old one has room for their tasks
        replace_one(rng.choice([name for name in members if "new" in name]), f"2 new {number}", new)
    replace_one("1 old 2", "2 new 8", new)
    counts = [len(tasks_of(member.owned)) for member in members.values()]
    assert max(counts) - min(counts) <= 1
