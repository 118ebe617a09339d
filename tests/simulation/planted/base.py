"""The form of a planted bug."""

import contextlib
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack
from typing import Any, NamedTuple
from unittest import mock


class Bug(NamedTuple):
    """``plant`` gives the context in which every node has the bug. It breaks the ``rule`` of the ``source``."""

    plant: Callable[[], AbstractContextManager[Any]]
    rule: str
    source: str


def put(target: Any, name: str, replacement: Any) -> Callable[[], AbstractContextManager[Any]]:
    """Replace ``target.name`` while the bug is planted."""
    return lambda: mock.patch.object(target, name, replacement)


def put_at(path: str, replacement: Any) -> Callable[[], AbstractContextManager[Any]]:
    """Replace a module's name while the bug is planted, as ``ottla.raft.metadata.election.next_state``."""
    return lambda: mock.patch(path, replacement)


def together(*plants: Callable[[], AbstractContextManager[Any]]) -> Callable[[], AbstractContextManager[Any]]:
    """Plant several bugs at once."""

    @contextlib.contextmanager
    def planted() -> Iterator[None]:
        with ExitStack() as stack:
            for plant in plants:
                stack.enter_context(plant())
            yield

    return planted
