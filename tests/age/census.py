"""Counts the live objects of this process by type, and the entries of containers by the attribute that holds them."""

import gc
import os
import sys
import threading
from collections import Counter, deque
from collections.abc import Iterator
from types import MemberDescriptorType

CONTAINERS = (dict, list, set, frozenset, deque)


def census() -> Counter[str]:
    """Return the counts. Those of containers show strings and numbers too, which the collector does not track."""
    gc.collect()
    objects = gc.get_objects()
    types = Counter(map(type, objects))
    counts = Counter({"threads": threading.active_count(), "descriptors": len(os.listdir("/proc/self/fd"))})
    ours = {kind for kind in types if str(kind.__module__).startswith("ottla.")}
    for kind, count in types.items():
        if kind.__module__ not in ("builtins", "collections", "weakref"):  # their owners are counted
            counts[kind.__qualname__] += count
    owners = [(type(each).__qualname__, each) for each in objects if type(each) in ours]
    owners += [(name, module) for name, module in sys.modules.copy().items() if name.startswith("ottla.")]
    seen = set()
    for owner_name, owner in sorted(owners, key=lambda each: each[0]):
        for name, value in _attributes(owner):
            if issubclass(type(value), CONTAINERS) and id(value) not in seen:
                seen.add(id(value))
                counts[f"{owner_name}.{name}"] += _entries(value)
    return counts


def _attributes(owner: object) -> Iterator[tuple[str, object]]:
    yield from dict(getattr(owner, "__dict__", ())).items()
    for kind in type(owner).__mro__:
        for name in vars(kind).get("__slots__", ()):
            if isinstance(vars(kind).get(name), MemberDescriptorType):
                yield name, getattr(owner, name, None)


def _entries(container) -> int:
    inner = list(container.values()) if isinstance(container, dict) else ()
    return len(container) + sum(len(each) for each in inner if type(each) in CONTAINERS)
