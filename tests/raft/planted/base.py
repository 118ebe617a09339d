"""The form of a planted bug."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any, NamedTuple


class Bug(NamedTuple):
    """``plant`` gives the context in which every node has the bug. It breaks the ``rule``.

    ``history`` runs one seed, and raises an exception if a promise is broken.
    """

    history: Callable[[int], object]
    plant: Callable[[], AbstractContextManager[Any]]
    rule: str
