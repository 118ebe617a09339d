"""Finds the task that sends a record, and its *parents*, which are the tasks that wait for it.

A parent has started the task with ``gather`` or a task group, for example, and its ``flush`` answers for that task's
records too. asyncio forgets who has waited for a task once that has ended, so the parents are noted when it sends.
A runner's worker is a parent of all tasks that its handler starts, since its success finishes a record.
"""

import asyncio
import weakref
from typing import Any

from ..runtime.stopping import worker_task

type Sender = weakref.ref[object]
"""Identifies a task or thread without keeping it alive."""

_parents: weakref.WeakKeyDictionary[object, tuple[Sender, ...]] = weakref.WeakKeyDictionary()


def calling_task() -> asyncio.Task[Any] | None:
    """Return the current task, or None in a callback or outside an event loop."""
    return None if asyncio._get_running_loop() is None else asyncio.current_task()


def note_parents(task: object) -> None:
    """Note the parents of a task that sends, unless it has sent before."""
    if isinstance(task, asyncio.Task) and task not in _parents:
        graph = asyncio.capture_call_graph(task, limit=0)
        found = list(graph.awaited_by) if graph is not None else []
        for parent in found:  # the list grows, so the nearest parents come first
            found.extend(parent.awaited_by)
        parents: list[Sender] = [weakref.ref(parent.future) for parent in found]
        if (worker := task.get_context().get(worker_task)) is not None and worker() is not task:
            parents.append(worker)
        _parents[task] = tuple(parents)


def with_parents(caller: object) -> tuple[Sender, ...]:
    """Return a task or thread, followed by the parents that were noted for it. None gives an empty tuple."""
    return () if caller is None else (weakref.ref(caller), *_parents.get(caller, ()))
