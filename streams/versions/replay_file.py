"""The file of a replay: the stores of all its tasks, its repartition topics, and its checkpoint.

They share one SQLite file, whose writes are atomic, so a replay that was killed continues from a consistent state.
"""

from collections import deque
from collections.abc import AsyncIterator, Collection, Iterator, Sequence
from typing import Any

import msgspec

from ottla.client import OttlaError

from ..rows import InputBatch
from ..state.changelog import Changelogs
from ..state.storage import ChangelogBounds
from ..state.store import CommittedEntries, EntryChange, StoreSpec
from ..state.task_file import TaskFile

NO_CHANGELOG = ChangelogBounds("", 0, 0)
CHECKPOINT = "checkpoint"


class Checkpoint(msgspec.Struct):
    """How far a replay is. ``program`` identifies what it computes, and ``offsets`` is by "TOPIC PARTITION".

    ``starts`` has the first offsets that were read. Once the replay has been taken to where stopped workers are,
    ``handover`` identifies that point, and it cannot continue to another one.
    """

    program: str
    starts: dict[str, int] = {}
    offsets: dict[str, int] = {}
    whole: list[str] = []  # the inputs for whose deleted records the rows of a table have stood
    handover: str = ""
    released: list[str] = []  # the repartition topics from which the records in flight are removed
    times: dict[str, dict[str, int]] | None = None  # of the tasks, once the replay is complete
    failed: int = 0  # records that steps have skipped, or would have made dead letters of


def read_checkpoint(file: TaskFile) -> Checkpoint | None:
    """Return the checkpoint of an open file, if it has one."""
    file.begin(CHECKPOINT, NO_CHANGELOG)
    data = file.times(CHECKPOINT)
    return None if data is None else msgspec.json.decode(data, type=Checkpoint)


def note_checkpoint(file: TaskFile, checkpoint: Checkpoint) -> None:
    """Make a checkpoint part of the file's next write."""
    file.note(CHECKPOINT, 0, msgspec.json.encode(checkpoint))


class SharedStorage:
    """One task's part of the file. It is a ``TaskStorage``, but only the replay opens, writes and closes the file."""

    failure: OttlaError | None = None

    def __init__(self, file: TaskFile, number: int) -> None:
        self._file = file
        self._number = number

    def layer(self, spec: StoreSpec) -> CommittedEntries:
        return self._file.layer(spec._replace(changelog=f"{spec.changelog} {self._number}"))

    def noted_ms(self, topic: str, topic_id: str) -> int | None:
        return None

    def begin(self, topic: str, bounds: ChangelogBounds) -> int:
        return self._file.begin(f"{topic} {self._number}", NO_CHANGELOG)

    def note(self, topic: str, position: int, times: bytes | None) -> None:
        self._file.note(f"{topic} {self._number}", 0, times)

    def times(self, topic: str) -> bytes | None:
        return self._file.times(f"{topic} {self._number}")

    def open(self) -> None: ...

    def save(self) -> None: ...

    def write(self) -> None: ...

    def close(self) -> None: ...


class CopiedChangelogs:
    """The ``Changelogs`` of a replay. Its stores begin empty, except for those whose changelogs are in ``copied``."""

    def __init__(self, cluster: Changelogs, copied: Collection[str], file: TaskFile) -> None:
        self._cluster = cluster
        self._copied = copied
        self._file = file

    async def bounds(self, topic: str, partition: int) -> ChangelogBounds:
        return NO_CHANGELOG

    async def offset_at(self, topic: str, partition: int, time_ms: int) -> int | None:
        return None

    async def read(
        self, topic: str, partition: int, begin: int, end: int
    ) -> AsyncIterator[tuple[int, Sequence[EntryChange]]]:
        if topic in self._copied:
            bounds = await self._cluster.bounds(topic, partition)
            async for _, records in self._cluster.read(topic, partition, bounds.start, bounds.end):
                yield end, records
                self._file.save()
        yield end, ()


class LocalPartition:
    """A partition of a repartition topic, as a queue of batches. Those that are unread at a commit go to the file."""

    def __init__(self, file: TaskFile, topic: str, number: int) -> None:
        self._partition = topic, number
        storage = SharedStorage(file, number)
        storage.begin(topic, NO_CHANGELOG)
        storage.note(topic, 0, None)
        self._entries = storage.layer(StoreSpec(topic, topic, None, None))
        self._keys = deque(self._entries)  # the offset after each batch
        self._end = int.from_bytes(self._keys[-1]) if self._keys else 0
        self._unsaved: dict[bytes, InputBatch] = {}
        self._deleted: list[bytes] = []
        self._taken: tuple[bytes, InputBatch] | None = None
        self.records: list[tuple[Any, ...]] = []  # of the next batch: time, key, value and headers

    def _seal(self) -> None:
        if self.records:
            begin, self._end = self._end, self._end + len(self.records)
            self._keys.append(self._end.to_bytes(8))
            columns = zip(*self.records, strict=True)
            self._unsaved[self._keys[-1]] = InputBatch(*self._partition, range(begin, self._end), *columns)
            self.records.clear()

    def _batch(self, key: bytes) -> InputBatch:
        if key in self._unsaved:
            return self._unsaved[key]
        [(_, data)] = self._entries.read(key, key + b"\0", 1)  # bypasses the cache
        *columns, headers = msgspec.msgpack.decode(data)
        return InputBatch._make((*self._partition, *columns, [tuple(map(tuple, some)) for some in headers]))

    def __iter__(self) -> Iterator[InputBatch]:
        """Iterate over the unread batches."""
        self._seal()
        return map(self._batch, self._keys)

    def take(self, batch: InputBatch) -> None:
        """Mark the first batch as read. It is kept until ``commit`` says that it is processed."""
        key = self._keys.popleft()
        self._unsaved.pop(key, None)
        self._deleted.append(key)
        self._taken = key, batch

    def remove(self, offsets: Collection[int]) -> list[tuple[Any, ...]]:
        """Remove unread records, and return them."""
        removed = []
        for key in list(self._keys) if offsets else ():
            records = list(zip(*self._batch(key)[2:], strict=True))
            kept = [record for record in records if record[0] not in offsets]
            removed += [record[1:] for record in records if record[0] in offsets]
            if not kept:
                self._keys.remove(key)
                self._unsaved.pop(key, None)
                self._deleted.append(key)
            elif len(kept) < len(records):
                self._unsaved[key] = InputBatch(*self._partition, *zip(*kept, strict=True))
        return removed

    def commit(self, unhandled: int | None) -> None:
        """Store the unread records, and those of the batch that was taken last from the offset ``unhandled`` on."""
        self._seal()
        changes: dict[bytes, bytes | None] = dict.fromkeys(self._deleted)
        self._deleted = []
        if unhandled is not None and self._taken is not None:
            key, batch = self._taken
            self._unsaved[key] = batch.part(batch.offsets.index(unhandled))
            self._deleted.append(key)
        changes |= {key: msgspec.msgpack.encode((list(it.offsets), *it[3:])) for key, it in self._unsaved.items()}
        self._unsaved.clear()
        self._entries.load(changes.items())
