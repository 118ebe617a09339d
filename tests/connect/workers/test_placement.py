"""Tasks stay in their slots, and new ones go to the workers with the fewest."""

from collections import Counter

from hypothesis import given, strategies as st

from ottla.client.group.assignors import ASSIGNORS, TopicPartition
from ottla.connect.workers.groups import SLOTS, ConnectorTaskId, assign_slots
from ottla.protocol.subscriptions import MemberSubscription


def tasks(count: int, name: str = "c") -> list[ConnectorTaskId]:
    return [(f"{name}{number}", 0) for number in range(count)]


def load(placed: dict[ConnectorTaskId, int], owners: dict[int, str]) -> Counter[str]:
    return Counter(owners[slot] for slot in placed.values())


@given(
    owners=st.dictionaries(st.integers(0, SLOTS - 1), st.sampled_from("abc"), min_size=1),
    old=st.dictionaries(st.sampled_from(tasks(30)), st.integers(0, SLOTS - 1)),
    wanted=st.sets(st.sampled_from(tasks(60))),
)
def test_placed_tasks_stay_and_new_ones_go_where_the_fewest_are(
    owners: dict[int, str], old: dict[ConnectorTaskId, int], wanted: set[ConnectorTaskId]
) -> None:
    found = assign_slots(wanted, old, owners)
    assert found.keys() == wanted
    assert {task: found[task] for task in wanted & old.keys()} == {task: old[task] for task in wanted & old.keys()}
    new = wanted - old.keys()
    before = Counter(dict.fromkeys(owners.values(), 0))
    before.update(owners[slot] for task, slot in found.items() if task not in new and slot in owners)
    after = Counter(before)
    after.update(owners[found[task]] for task in new)
    for worker in owners.values():  # no worker that got a task had more than another one
        assert after[worker] == before[worker] or after[worker] <= min(after.values()) + 1


def test_two_hundred_connectors_are_one_pass() -> None:
    owners = {slot: "ab"[slot % 2] for slot in range(SLOTS)}
    placed = assign_slots(tasks(200), {}, owners)
    assert load(placed, owners) == {"a": 100, "b": 100}
    assert max(Counter(placed.values()).values()) == 4  # 200 tasks in 60 slots
    assert assign_slots(tasks(200), placed, owners) == placed


def test_new_tasks_wait_for_a_worker() -> None:
    assert assign_slots(tasks(2), {("c0", 0): 7}, {}) == {("c0", 0): 7}


def test_a_second_worker_gets_half_of_the_tasks() -> None:
    placed = assign_slots(tasks(4), {}, dict.fromkeys(range(SLOTS), "a"))
    every = frozenset(TopicPartition("work", slot) for slot in range(SLOTS))
    members = {"a": MemberSubscription(("work",), owned=every, generation=1), "b": MemberSubscription(("work",))}
    given_to = ASSIGNORS["sticky"].assign(members, {"work": SLOTS})
    owners = {place.partition: name for name, places in given_to.items() for place in places}
    assert load(placed, owners) == {"a": 2, "b": 2}
