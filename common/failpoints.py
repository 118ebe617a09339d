"""Failpoints: named steps at whose start or end the fault tests stop or kill a node.

    class PartitionLog:
        @failpoint("log.append")
        def _append_run(self, ...): ...

The decorator only records the name and returns the function unchanged, so it costs a serving node nothing. The fault
tests (tests/chaos) wrap the recorded methods and kill a node inside them (after etcd's gofail).
"""

from collections.abc import Callable
from typing import TypeVar

Step = TypeVar("Step", bound=Callable[..., object])

FAILPOINTS: dict[str, tuple[str, str]] = {}
"""Module and qualified method name of each failpoint. Complete once all modules are imported."""


def failpoint(name: str) -> Callable[[Step], Step]:
    """Register the decorated method as a failpoint. Each name may be used once."""

    def register(step: Step) -> Step:
        assert name not in FAILPOINTS, f"two failpoints are called {name}"
        FAILPOINTS[name] = (step.__module__, step.__qualname__)
        return step

    return register
