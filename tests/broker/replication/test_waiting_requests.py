"""Waiting produce requests are acknowledged once, in the order of their offsets."""

import pytest
from hypothesis import given, strategies as st

from ottla.broker.replication.replica import ProducePurgatory
from ottla.log.model import Offset


@given(
    st.lists(
        st.tuples(
            st.sampled_from(["add", "add", "release", "discard"]), st.integers(0, 20), st.sampled_from("abcdefgh")
        ),
        max_size=60,
    ),
)
@pytest.mark.interpreted
def test_release_is_exactly_what_a_scan_would_find(steps):
    queue = ProducePurgatory()
    model: list[tuple[int, str]] = []
    for step, offset, waiter in steps:
        if step == "add":
            queue.add(Offset(offset), waiter)
            model = sorted([*model, (offset, waiter)], key=lambda each: each[0])
        elif step == "discard":
            queue.discard(waiter)
            model = [each for each in model if each[1] != waiter]
        else:
            assert queue.release(Offset(offset)) == [name for at, name in model if at <= offset]
            model = [each for each in model if each[0] > offset]
    assert queue.drain() == [name for _, name in model]
    assert not len(queue)


@pytest.mark.interpreted
@pytest.mark.parametrize("order", [list, reversed])
def test_discarding_all_requests_visits_each_a_few_times(monkeypatch, order):
    visited, remove = [], ProducePurgatory._remove_discarded
    monkeypatch.setattr(
        ProducePurgatory, "_remove_discarded", lambda it: (visited.append(len(it._waiters)), remove(it))
    )
    queue, waiters = ProducePurgatory(), [object() for _ in range(1000)]
    for offset, waiter in enumerate(waiters):
        queue.add(Offset(offset), waiter)
    for waiter in order(waiters):
        queue.discard(waiter)
    assert not queue._waiters
    assert sum(visited) <= 2 * len(waiters)


@pytest.mark.interpreted
def test_one_that_gave_up_is_forgotten():
    queue = ProducePurgatory()
    queue.add(Offset(1), "a")
    queue.add(Offset(2), "b")
    queue.discard("a")
    assert queue.release(Offset(5)) == ["b"]
