"""The assignor gives each task once, evenly over programs and their threads, and puts copies into other programs."""

from collections import Counter

from hypothesis import example, given, strategies as st

from ottla.broker.coordinator.group.streams.assignor import assign
from ottla.broker.coordinator.group.streams.records import TaskId, TasksByRole

MEMBERS = [f"m{n}" for n in range(8)]
members = st.dictionaries(st.sampled_from(MEMBERS), st.sampled_from(["p", "q", "r"]), min_size=1)
counts = st.fixed_dictionaries({"0": st.integers(1, 9), "1": st.integers(0, 9)})
standbys = st.integers(0, 3)


def of_processes(target: dict[str, TasksByRole], processes: dict[str, str]) -> dict[str, list[TasksByRole]]:
    found: dict[str, list[TasksByRole]] = {}
    for member, tasks in target.items():
        found.setdefault(processes[member], []).append(tasks)
    return found


def check(target: dict[str, TasksByRole], processes: dict[str, str], counts: dict[str, int], standbys: int) -> None:
    assert set(target) == set(processes)
    active = sorted(task for tasks in target.values() for task in tasks.active)
    assert active == [TaskId(name, number) for name in sorted(counts) for number in range(counts[name])]
    sizes = [len(tasks.active) for tasks in target.values()]
    assert max(sizes) - min(sizes) <= 1
    programs = of_processes(target, processes)
    for there in programs.values():
        everything = [task for tasks in there for task in tasks]
        assert len(everything) == len(set(everything)), "a program has a task only once"
        exact = len(active) * len(there) / len(processes)
        assert abs(sum(len(tasks.active) for tasks in there) - exact) < 1
    copies = Counter(task for tasks in target.values() for task in tasks.standby)
    number = min(standbys, len(programs) - 1)
    assert copies == ({TaskId("1", n): number for n in range(counts["1"])} if number else {})


@given(members, members, counts, standbys)
@example({"m0": "p", "m1": "p", "m2": "q", "m3": "q"}, {"m0": "p", "m1": "q", "m3": "r"}, {"0": 1, "1": 4}, 1)
def test_tasks_are_shared_evenly_whoever_had_them(first, second, counts, standbys) -> None:
    before = assign(first, counts, {"1"}, standbys, {})
    check(before, first, counts, standbys)
    after = assign(second, counts, {"1"}, standbys, before)
    check(after, second, counts, standbys)
    assert assign(second, counts, {"1"}, standbys, after) == after, "nothing moves without a reason"


@given(st.integers(1, 5), st.integers(1, 20), standbys)
def test_a_new_program_takes_only_its_share(programs: int, count: int, standbys: int) -> None:
    processes = {f"m{n}": f"p{n}" for n in range(programs)}
    before = assign(processes, {"1": count}, {"1"}, standbys, {})
    after = assign({**processes, "new": "new"}, {"1": count}, {"1"}, standbys, before)
    for member in processes:
        assert after[member].active <= before[member].active


def test_a_task_moves_to_a_program_that_has_a_copy_of_its_state() -> None:
    processes = {"a": "p", "b": "q", "c": "r"}
    before = assign(processes, {"1": 6}, {"1"}, 1, {})
    after = assign({"b": "q", "c": "r"}, {"1": 6}, {"1"}, 1, before)
    for member in "bc":
        assert after[member].active <= before[member].active | before[member].standby
