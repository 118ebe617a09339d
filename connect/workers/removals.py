"""Lets removed sources take away what other systems keep for them, such as replication slots."""

from collections.abc import Callable, Mapping

from ..tasks.supervisor import ConnectorStatus
from .groups import WorkerGroup
from .properties import Properties
from .task_process import TaskProcess
from .task_program import TaskSpec

TRIES = 10
"""After so many failures, in about five minutes, the other system counts as gone."""


class SourceRemover:
    """Runs ``Source.remove`` in processes of their own. ``changed`` is called for news."""

    def __init__(self, servers: str, group: WorkerGroup, changed: Callable[[], None]) -> None:
        self._servers = servers
        self._group = group
        self._changed = changed
        self._running: dict[str, TaskProcess] = {}

    async def look(self, removed: Mapping[str, Properties]) -> list[str]:
        """Begin what is missing, end what is not wanted any more, and return the names of those that are done."""
        for name in self._running.keys() - removed.keys():
            await self._running.pop(name).stop()
        for name in removed.keys() - self._running.keys():
            group = self._group
            spec = TaskSpec(name, 0, removed[name], self._servers, group.name, group.offsets, {}, is_removed=True)
            self._running[name] = TaskProcess(spec, self._changed)
        return [name for name, process in self._running.items() if _is_done(process)]


def _is_done(process: TaskProcess) -> bool:
    return process.state in (ConnectorStatus.STOPPED, ConnectorStatus.FAILED) or process.restarts >= TRIES
