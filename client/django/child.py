"""Sets Django up in a child process of the worker. The package's other modules need the settings at their import."""

import sys
from collections.abc import Callable
from typing import Any

import django


def load_executor(path: list[str], *arguments: Any) -> Callable[[Any], Any]:
    """Return the child's job handler. ``path`` is the worker's, to which manage.py may have added directories."""
    sys.path[:] = path
    django.setup()
    from .execution import TaskExecutor

    return TaskExecutor(*arguments)
