"""The storage of a task's stores: in memory only, or also in a file."""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from ottla.client import OttlaError
from ottla.client.spi.origins import Ancestry

from .store import CommittedEntries, MemoryEntries, StoreSpec

CLOCKS_MS = 5_000
"""A worker's time may be this far ahead of a node's."""


class ChangelogBounds(NamedTuple):
    """The start and end offsets of a changelog partition. ``topic_id`` is the id of its current timeline."""

    topic_id: str
    start: int
    end: int
    partition: int = 0
    ancestry: Ancestry | None = None
    removed_below: int = 0  # compaction has removed tombstones below this offset, the last one at ``removed_ms``
    removed_ms: int = 0
    newer_from: int | None = None  # the first offset that was written after the stored state, if that is known

    def lacks_tombstones(self, position: int, since_ms: int) -> bool:
        """Whether a store that has been at ``position`` since this time may have missed tombstones."""
        return self.start < position < self.removed_below and since_ms <= self.removed_ms + CLOCKS_MS

    def has_position(self, topic_id: str, position: int) -> bool:
        """Whether a store restored up to ``position`` of the timeline ``topic_id`` can resume from this changelog."""
        valid = self.ancestry.valid_until([(topic_id, 0)], self.partition) if self.ancestry else None
        is_valid = topic_id == self.topic_id or (valid is not None and position <= valid)
        # Otherwise the log was truncated, as by a return to a disk snapshot, and has other records at these offsets.
        is_unchanged = self.newer_from is None or position <= self.newer_from
        return is_valid and is_unchanged and self.start <= position <= self.end


class TaskStorage(Protocol):
    """The storage for the stores of one task."""

    failure: OttlaError | None
    """The error with which reading or writing the file has failed. The stores must be restored again then."""

    def open(self) -> None:
        """Open the storage, creating its file if it needs one. Raises OTTLA-DATA-UNUSABLE."""

    def layer(self, spec: StoreSpec) -> CommittedEntries:
        """Return the storage for one store's committed entries."""

    def noted_ms(self, topic: str, topic_id: str) -> int | None:
        """Return when the stored position in this timeline of a changelog was written, or None if there is none."""

    def begin(self, topic: str, bounds: ChangelogBounds) -> int:
        """Return the offset from which to restore a changelog. Stored state that does not match it is deleted first."""

    def note(self, topic: str, position: int, times: bytes | None) -> None:
        """Record that a changelog is applied up to ``position``. ``times`` has the task's event times, as JSON."""

    def times(self, topic: str) -> bytes | None:
        """Return the task's event times as they were last given to ``note`` for a changelog, or None."""

    def save(self) -> None:
        """Signal that the stores match the changelog offsets given to ``note``, so they may be written to disk now."""

    def write(self) -> None:
        """Flush the stores to their file now. If that fails, ``failure`` has the reason."""

    def close(self) -> None:
        """Close the storage. Idempotent."""


Storages = Callable[[str, int], TaskStorage]
"""Returns the storage for the stores of a task, given by its subtopology and partition number."""


class MemoryStorage:
    """Keeps the stores of a task only in memory, so they are restored from their whole changelogs at each start."""

    failure: OttlaError | None = None

    def open(self) -> None: ...

    def layer(self, spec: StoreSpec) -> CommittedEntries:
        return MemoryEntries()

    def noted_ms(self, topic: str, topic_id: str) -> int | None:
        return None

    def begin(self, topic: str, bounds: ChangelogBounds) -> int:
        return bounds.start

    def note(self, topic: str, position: int, times: bytes | None) -> None: ...

    def times(self, topic: str) -> bytes | None:
        return None

    def save(self) -> None: ...

    def write(self) -> None: ...

    def close(self) -> None: ...


def in_memory(subtopology: str, number: int) -> TaskStorage:
    """Create a MemoryStorage for a task. This is the ``Storages`` factory that writes no files."""
    return MemoryStorage()
