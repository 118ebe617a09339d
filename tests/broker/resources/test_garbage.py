"""Full collections skip objects that have survived one, until many of them may be garbage."""

import gc
import sys
import threading
import weakref
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import count

import pytest

from ottla.broker.resources.process_memory import GcFreezer

pytestmark = pytest.mark.slow


class Node:
    """An object that refers to itself, so that only the collector can free it."""

    def __init__(self) -> None:
        self.itself = self


@pytest.fixture
def collecting() -> Iterator[GcFreezer]:
    collections = GcFreezer(growth_max=1_000, new_objects=100_000)
    collections.start()
    yield collections
    collections.stop()


def test_a_survivor_is_not_scanned_again(collecting) -> None:
    survivor = Node()
    assert any(found is survivor for found in gc.get_objects())
    gc.collect()
    assert not any(found is survivor for found in gc.get_objects())


def test_young_garbage_is_freed_as_before(collecting) -> None:
    gone = weakref.ref(Node())
    gc.collect()
    assert gone() is None


def test_frozen_garbage_is_freed_once_there_is_much(collecting) -> None:
    survivor = Node()
    gone = weakref.ref(survivor)
    gc.collect()
    del survivor
    gc.collect()
    gc.collect()
    assert gone() is not None, "all objects were looked at although few are new"
    many = [Node() for _ in range(gc.get_freeze_count() + 2_000)]
    for _ in range(3):
        gc.collect()
    assert gone() is None
    assert len(many) > 2_000


def test_survivors_are_frozen_before_there_are_many_and_are_not_counted_each_time(monkeypatch) -> None:
    collections, scanned, many = GcFreezer(new_objects=5_000), [], []

    def note(phase: str, info: dict[str, int]) -> None:
        if (phase, info["generation"]) == ("start", 2):
            scanned.append(len(gc.get_objects()))

    collections.start()
    gc.collect()  # the collector compares the new objects with those that it scanned last
    gc.callbacks.append(note)
    monkeypatch.setattr(gc, "get_freeze_count", lambda: pytest.fail("the frozen objects were counted"))
    try:
        many += (Node() for _ in range(200_000))
    finally:
        gc.callbacks.remove(note)
        collections.stop()
    assert len(scanned) > 3
    assert max(scanned) < 30_000


@pytest.mark.parametrize("call", range(4))
@pytest.mark.parametrize("generation", [1, 2])
def test_another_thread_can_build_a_tuple_during_a_collection(collecting, generation, call) -> None:
    """The other thread runs after one of the calls in the collector's callback, where threads may be switched."""
    has_begun, may_continue, calls = threading.Event(), threading.Event(), count()

    def items() -> Iterator[int]:
        has_begun.set()
        may_continue.wait()
        yield from range(100)

    def switch(frame, event, _) -> None:
        if event == "c_return" and next(calls) == call:
            may_continue.set()
            wait([built])

    with ThreadPoolExecutor(1) as thread:
        built = thread.submit(tuple, items())
        has_begun.wait()
        sys.setprofile(switch)
        try:
            gc.collect(generation)
        finally:
            sys.setprofile(None)
            may_continue.set()
    assert built.result() == tuple(range(100))
