"""Plans of a rebalancing are even, separate racks, move no more than needed, and keep the number of replicas."""

from collections import Counter
from collections.abc import Collection

import pytest
from hypothesis import given, settings, strategies as st

from ottla.client.administration.rebalancing import (
    DoesNotFit,
    Machines,
    Move,
    Racks,
    Replicas,
    extend,
    plan,
    vacate,
)
from ottla.log.model import BrokerId, TopicPartitionKey


@st.composite
def layouts(draw: st.DrawFn) -> tuple[dict[TopicPartitionKey, Replicas], dict[BrokerId, str | None]]:
    """Draw up to twelve partitions anywhere on up to six brokers, with one replication factor."""
    brokers = [BrokerId(n) for n in range(1, draw(st.integers(1, 6)) + 1)]
    racks = {broker: draw(st.sampled_from(["a", "b", "c"])) for broker in brokers}
    named = draw(st.booleans())
    factor = draw(st.integers(1, len(brokers)))
    partitions = {
        ("t", number): tuple(draw(st.permutations(brokers))[:factor]) for number in range(draw(st.integers(0, 12)))
    }
    return partitions, {broker: racks[broker] if named else None for broker in brokers}


def spread(counts: Collection[int]) -> int:
    return max(counts) - min(counts)


def carried_out(partitions: dict[TopicPartitionKey, Replicas], moves: list[Move]) -> dict[TopicPartitionKey, Replicas]:
    return {**partitions, **{move.topic_partition: move.after for move in moves}}


def held(partitions: dict[TopicPartitionKey, Replicas], racks: Racks) -> dict[BrokerId, int]:
    counted = Counter(broker for replicas in partitions.values() for broker in replicas)
    return {broker: counted[broker] for broker in racks}


def leads(partitions: dict[TopicPartitionKey, Replicas], racks: Racks) -> dict[BrokerId, int]:
    counted = Counter(replicas[0] for replicas in partitions.values())
    return {broker: counted[broker] for broker in racks}


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(layouts())
def test_a_plan_makes_even_and_is_its_own_end(
    layout: tuple[dict[TopicPartitionKey, Replicas], dict[BrokerId, str | None]],
) -> None:
    before, racks = layout
    moves = plan(before, racks)
    after = carried_out(before, moves)
    for place, replicas in after.items():
        assert len(set(replicas)) == len(before[place])
    if len(set(racks.values())) == 1 and not set(racks.values()) - {None}:
        assert spread(held(after, racks).values()) <= 1
        assert spread(leads(after, racks).values()) <= 1
    assert spread(leads(after, racks).values()) <= max(1, spread(leads(before, racks).values()))
    assert plan(after, racks) == []


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(layouts())
def test_racks_are_as_far_apart_as_they_can_be(
    layout: tuple[dict[TopicPartitionKey, Replicas], dict[BrokerId, str | None]],
) -> None:
    before, racks = layout
    if None in racks.values():
        return
    for place, replicas in carried_out(before, plan(before, racks)).items():
        assert len({racks[broker] for broker in replicas}) == min(len(before[place]), len(set(racks.values())))


@settings(max_examples=200, deadline=None)
@given(layouts())
def test_without_racks_only_the_surplus_moves(
    layout: tuple[dict[TopicPartitionKey, Replicas], dict[BrokerId, str | None]],
) -> None:
    before, racks = layout
    bare = dict.fromkeys(racks)
    copies = sum(len(move.adds) for move in plan(before, bare))
    total, size = sum(held(before, bare).values()), len(bare)
    floor, more = divmod(total, size)
    fair = sorted([floor + 1] * more + [floor] * (size - more), reverse=True)
    surplus = sum(
        max(0, has - due) for has, due in zip(sorted(held(before, bare).values(), reverse=True), fair, strict=True)
    )
    assert copies == surplus


@settings(max_examples=200, deadline=None)
@given(layouts(), st.integers(1, 6))
def test_a_broker_that_goes_is_left_with_nothing_and_the_others_with_what_they_have(
    layout: tuple[dict[TopicPartitionKey, Replicas], dict[BrokerId, str | None]], goes: int
) -> None:
    before, racks = layout
    left = {broker: rack for broker, rack in racks.items() if broker != goes}
    try:
        moves = vacate(before, left, BrokerId(goes))
    except DoesNotFit:
        assert any(len(replicas) > len(left) for replicas in before.values())
        return
    after = carried_out(before, moves)
    assert not any(goes in replicas for replicas in after.values())
    for move in moves:
        assert set(move.before) - set(move.after) == {goes}
        assert len(move.adds) == 1


@st.composite
def on_machines(draw: st.DrawFn) -> tuple[dict[TopicPartitionKey, Replicas], Machines]:
    """Draw six brokers on two to six machines, and partitions that follow the rule."""
    machines = {BrokerId(n): draw(st.sampled_from(["a", "b", ""])) for n in range(1, 7)}
    factor = draw(st.integers(1, len({name or broker for broker, name in machines.items()})))
    partitions = {}
    for number in range(draw(st.integers(0, 12))):
        one_each = {machines[broker] or broker: broker for broker in draw(st.permutations(sorted(machines)))}
        partitions["t", number] = tuple(one_each.values())[:factor]
    return partitions, machines


def together(replicas: Replicas, machines: Machines) -> bool:
    return len({machines[broker] or broker for broker in replicas}) < len(replicas)


@pytest.mark.slow
@settings(max_examples=200, deadline=None)
@given(on_machines(), st.booleans(), st.integers(1, 6))
def test_no_move_brings_two_replicas_to_one_machine(
    layout: tuple[dict[TopicPartitionKey, Replicas], Machines], has_racks: bool, goes: int
) -> None:
    before, machines = layout
    racks = {broker: "rs"[broker % 2] if has_racks else None for broker in machines}
    after = carried_out(before, plan(before, racks, machines))
    assert not any(together(replicas, machines) for replicas in after.values())
    assert plan(after, racks, machines) == []

    same = {
        broker
        for broker in machines
        if broker == goes or (machines[broker] and machines[broker] == machines[BrokerId(goes)])
    }
    left = {broker: rack for broker, rack in racks.items() if broker not in same}
    try:
        emptied = carried_out(before, vacate(before, left, same, machines=machines))
    except DoesNotFit:
        assert any(len(replicas) > len({machines[b] or b for b in left}) for replicas in before.values())
        return
    assert not any(same.intersection(replicas) or together(replicas, machines) for replicas in emptied.values())


def test_two_processes_of_a_machine_share_its_partitions() -> None:
    one, two, three = map(BrokerId, (1, 2, 3))
    machines = {one: "a", two: "a"}
    moves = plan({("t", n): (one, three) for n in range(4)}, dict.fromkeys([one, two, three]), machines)
    assert [move.adds for move in moves if move.adds] == [(two,), (two,)]


def test_one_broker_takes_over_from_another() -> None:
    one, two, three, four = map(BrokerId, (1, 2, 3, 4))
    partitions = {("t", 0): (one, two), ("t", 1): (two, three), ("t", 2): (two, four), ("t", 3): (one, three)}
    moves = vacate(partitions, {one: "a", three: "b", four: "a"}, two, four)
    assert carried_out(partitions, moves) == partitions | {
        ("t", 0): (one, four),  # though both are in one rack
        ("t", 1): (four, three),
        ("t", 2): (three, four),  # it has this one already
    }


def test_an_even_cluster_is_left_alone() -> None:
    brokers = [BrokerId(n) for n in (1, 2, 3)]
    partitions = {("t", n): (brokers[n % 3], brokers[(n + 1) % 3]) for n in range(6)}
    assert plan(partitions, dict.fromkeys(brokers)) == []


def test_a_new_broker_is_given_its_share() -> None:
    brokers = [BrokerId(n) for n in (1, 2, 3)]
    partitions = {("t", n): (brokers[n % 3], brokers[(n + 1) % 3]) for n in range(12)}
    racks = dict.fromkeys([*brokers, BrokerId(4)])
    moves = plan(partitions, racks)
    after = carried_out(partitions, moves)
    assert held(after, racks) == dict.fromkeys(racks, 6)
    assert leads(after, racks) == dict.fromkeys(racks, 3)
    assert sum(len(move.adds) for move in moves) == 6


def test_what_does_not_fit_is_named() -> None:
    with pytest.raises(DoesNotFit, match="t-0 has 2 replicas, but only 1 nodes"):
        vacate({("t", 0): (BrokerId(1), BrokerId(2))}, {BrokerId(1): None}, BrokerId(2))


def test_pinned_partitions_stay_but_count_as_load() -> None:
    partitions = {("t", number): (1,) for number in range(4)}
    moves = plan(partitions, {1: None, 2: None}, pinned=[("t", 0), ("t", 1)])
    assert [(move.topic_partition, move.after) for move in moves] == [(("t", 2), (2,)), (("t", 3), (2,))]


def test_added_replicas_are_even_and_on_other_machines_and_racks() -> None:
    partitions = {("t", number): (1,) for number in range(4)} | {("other", 0): (1,)}
    racks, chosen = {1: "a", 2: "a", 3: "a", 4: "b", 5: "b"}, [("t", number) for number in range(4)]
    machines = {1: "m", 2: "m"}
    assert [move.after for move in extend(partitions, racks, chosen, 2, machines)] == [(1, 4), (1, 5)] * 2
    assert all(2 not in move.after for move in extend(partitions, racks, chosen, 4, machines))
    with pytest.raises(DoesNotFit, match="t-0 needs 5 machines, but can use only 4"):
        extend(partitions, racks, chosen, 5, machines)
