"""Full collections skip objects that have survived one, until many of them may be garbage."""

import gc
import weakref
from collections.abc import Iterator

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
