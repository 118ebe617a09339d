"""The copy of another worker's stores, for one task."""

from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from pathlib import Path

from .changelog import ClusterChangelogs
from .committed import CommittedEntries
from .directory import PART
from .loading import FEW_RECORDS, StoreRestorer
from .storage import ChangelogBounds
from .store import StoreSpec
from .task_file import TaskFile

Fetch = Callable[[Path], Awaitable[bool]]
"""Copies the file from the worker that has the task. Returns whether that was possible."""


class StandbyTask:
    """Follows the changelogs of a task, beginning with a copy of its worker's file.

    ``complete_ms`` is the last time at which nothing was missing, or None.
    """

    def __init__(self, specs: Collection[StoreSpec], number: int, file: TaskFile) -> None:
        self._specs = specs
        self._number = number
        self._file = file
        self._loadings: list[StoreRestorer] = []
        self._layers: dict[str, CommittedEntries] = {}
        self._is_stopped = self._has_fetched = False
        self.complete_ms: int | None = None

    async def go_on(
        self,
        changelogs: ClusterChangelogs,
        ends: Mapping[str, Mapping[int, ChangelogBounds]],
        now_ms: int,
        fetch: Fetch,
    ) -> None:
        """Read new changes. ``ends`` has the ends of the changelogs at ``now_ms``. Raises OttlaError."""
        if not self._loadings:
            self._file.open()
            bounds = {spec.changelog: ends[spec.changelog][self._number] for spec in self._specs}
            missing = sum(each.end - self._file.begin(topic, each) for topic, each in bounds.items())
            if missing > FEW_RECORDS and not self._has_fetched:
                self._has_fetched = True
                if await self._replace(fetch):
                    return  # the file is newer than ``ends``, so the next call goes on with it
            if self._is_stopped:
                return
            self._layers = {spec.name: self._file.layer(spec) for spec in self._specs}
            self._loadings = [
                StoreRestorer(spec, self._number, self._file, self._layers[spec.name].load) for spec in self._specs
            ]
        for loading in list(self._loadings):
            bound = ends[loading.topic][self._number]
            if not loading.is_over and loading.position != bound.end:
                await loading.go_on(changelogs, bound)
        self._file.write()
        if self._file.failure is not None:
            self._close()  # the next call opens it again
        elif not self._is_stopped:
            self.complete_ms = now_ms

    async def _replace(self, fetch: Fetch) -> bool:
        part = self._file.path.with_suffix(PART)
        is_copied = await fetch(part) and not self._is_stopped
        if is_copied:
            self._file.replace(part)
        part.unlink(missing_ok=True)
        return is_copied

    def read(self, store: str, spans: Sequence[tuple[bytes, bytes | None]], limit: int) -> list[tuple[bytes, bytes]]:
        """Return the first entries of a store in these spans."""
        return [entry for span in spans for entry in self._layers[store].read(*span, limit)]

    def _close(self) -> None:
        for loading in self._loadings:
            loading.is_over = True
        self._loadings.clear()
        self.complete_ms = None
        self._file.close()

    def stop(self) -> None:
        """End the copy. Its file stays."""
        self._is_stopped = True
        self._close()
