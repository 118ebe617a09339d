"""Brings a store to the end of its changelog."""

from collections.abc import Callable, Iterable

from .changelog import Changelogs
from .committed import EntryChange
from .storage import ChangelogBounds, TaskStorage
from .store import StoreSpec

FEW_RECORDS = 10_000
"""So many records of changelogs are read at once, so that no copy of a file is needed."""
TIMES = b"times"
"""The key of the record with a task's event times, in the changelog of a store that depends on them."""


class StoreRestorer:
    """The way of one store through one partition of its changelog. ``apply`` applies records to the store."""

    def __init__(
        self, spec: StoreSpec, number: int, storage: TaskStorage, apply: Callable[[Iterable[EntryChange]], None]
    ) -> None:
        self.topic = spec.changelog
        self._spec = spec
        self._number = number
        self._storage = storage
        self._apply = apply
        self.bounds: ChangelogBounds | None = None
        self.position: int | None = None
        self.times: bytes | None = None
        self.is_over = False

    async def go_on(self, changelogs: Changelogs, bounds: ChangelogBounds) -> None:
        """Read what is missing, unless ``is_over`` is set meanwhile. Raises OttlaError."""
        self.bounds = bounds
        if self.position is None:
            self.position = self._storage.begin(self.topic, bounds)
            self.times = self._storage.times(self.topic)
        async for position, records in changelogs.read(self.topic, self._number, self.position, bounds.end):
            if self.is_over:
                return
            changes = records
            if self._spec.keeps_times:
                self.times = dict(records).get(TIMES, self.times)
                changes = [record for record in records if record[0] != TIMES]
            self._apply(changes)
            self._storage.note(self.topic, position, self.times)
            self._storage.save()
            self.position = position
