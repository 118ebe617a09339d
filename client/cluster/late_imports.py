"""Support for the parts of the SDK that are imported at their first use: administration, queues, group protocols.

Such an import may happen in any thread, in a forked process, or in an exit handler. So these parts import only modules
of Ottla that start nothing, and a producer needs none of these parts.
"""

import os
from _thread import RLock  # gevent replaces that of ``threading``, and the event loop's thread is a native one
from collections.abc import Callable
from typing import Any, Self, overload

late_import = RLock()
"""Is held during such an import. A fork waits for it: the child would wait forever for a half-imported module."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=late_import.acquire, after_in_parent=late_import.release, after_in_child=late_import.release
    )


class LateAttribute[T]:
    """A ``functools.cached_property`` whose function runs once, under ``late_import``."""

    def __init__(self, create: Callable[[Any], T]) -> None:
        self._create = create
        self._name = create.__name__
        self.__doc__ = create.__doc__

    @overload
    def __get__(self, instance: None, owner: type | None = None) -> Self: ...

    @overload
    def __get__(self, instance: object, owner: type | None = None) -> T: ...

    def __get__(self, instance: object, owner: type | None = None) -> Self | T:
        if instance is None:
            return self
        attributes: dict[str, T] = vars(instance)
        with late_import:
            if self._name not in attributes:
                attributes[self._name] = self._create(instance)
        return attributes[self._name]
