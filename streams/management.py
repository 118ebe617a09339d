"""The interface through which cluster nodes list stream applications, for their REST API and the console.

The workers of an application describe themselves in a topic. ``WorkerRegistry.take`` applies its records.
"""

from .registry.entries import LOADING, SUFFIX, WorkerEntry as WorkerEntry
from .registry.reader import WorkerRegistry as WorkerRegistry


def registry_topic(application: str) -> str:
    """Return the topic in which the workers of an application describe themselves."""
    return application + SUFFIX


def is_restoring(worker: WorkerEntry) -> bool:
    """Return whether a task of the worker is still loading its state."""
    return any(task.state == LOADING for task in worker.tasks)
