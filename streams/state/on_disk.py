"""The committed values of a store in a file, with the recently used and the newest ones in memory."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Any

from .committed import EntryChange

if TYPE_CHECKING:
    from .task_file import TaskFile

ENTRY_BYTES = 160
"""Memory for an entry: so much, and the sizes of its encoded key and value."""
BEHIND_MAX = 300_000
"""A worker that was killed reads up to so many records of changelogs again."""
PAGE = 500
"""How many entries are read at once."""
SLICE = 200
"""The number of entries that are written at once while the task works. With a page for each, that takes some 10 ms."""
BEFORE_ALL = 0
"""SQLite sorts numbers before all bytes."""
_UNKNOWN: Any = object()


class StoreCache:
    """The memory for the stores of a worker. Each quarter has a purpose of its own.

    They are for changes since the last commit, for committed changes that no file has yet, and for two generations of
    values that were used recently.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._quarter_bytes = limit_bytes / 4
        self._used_bytes = 0.0
        self._behind_bytes = 0.0
        self._behind = 0
        self.files: set[TaskFile] = set()

    def use(self, used_bytes: float) -> None:
        """Note that a layer keeps more values in memory. If these are too many, all layers drop their oldest ones."""
        self._used_bytes += used_bytes
        if self._used_bytes > self._quarter_bytes:
            self._used_bytes = 0.0
            for file in self.files:
                for layer in file.layers:
                    layer.age()

    def fall_behind(self, changes: int, more_bytes: float) -> None:
        """Note committed changes, and how much more memory they take until the files have them."""
        self._behind += changes
        self._behind_bytes += more_bytes

    def save(self) -> None:
        """Write all files if they are too far behind."""
        if self._behind > BEHIND_MAX or self._behind_bytes > self._quarter_bytes:
            self._behind, self._behind_bytes = 0, 0.0
            for file in self.files:
                file.write()


class DiskEntries:
    """The committed values of a store in a table of a file. See ``Committed``.

    There are two generations of values in memory. When the young one is full, it becomes the old one.
    """

    def __init__(self, file: "TaskFile", table: str, memory: StoreCache) -> None:
        self._file = file
        self._table = table
        self._memory = memory
        self._young: dict[Any, bytes | None] = {}
        self._old: dict[Any, bytes | None] = {}
        self._behind: dict[Any, bytes | None] = {}  # encoded changes that the file does not have yet
        self._get = f"SELECT value FROM {table} WHERE key = ?"
        self._get_some = f"SELECT key, value FROM {table} WHERE key IN ({', '.join('?' * PAGE)})"
        self._put = f"INSERT INTO {table} VALUES (?, ?) ON CONFLICT DO UPDATE SET value = excluded.value"
        self.entry_bytes = float(ENTRY_BYTES)

    # --- reading -----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
        """See Committed.get."""
        value: bytes | None = self._young.get(key, _UNKNOWN)
        if value is _UNKNOWN:
            value = self._old.get(key, _UNKNOWN)
            if value is _UNKNOWN:
                value = self._read(key)
            self._young[key] = value
            self._memory.use(self.entry_bytes)
        return value

    def _read(self, key: bytes) -> bytes | None:
        if key in self._behind:
            return self._behind[key]
        found = self._file.run(self._get, (key,))
        return found[0][0] if found else None

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """See Committed.prefetch."""
        missing = [key for key in keys if key not in self._young and key not in self._old]
        for begin in range(0, len(missing), PAGE):
            some = missing[begin : begin + PAGE]
            found = dict(self._file.run(self._get_some, some + [None] * (PAGE - len(some))))
            found.update((key, self._behind[key]) for key in self._behind.keys() & some)
            self._young.update(zip(some, map(found.get, some), strict=True))
            self._memory.use(len(some) * self.entry_bytes)

    def __iter__(self) -> Iterator[bytes]:
        self._file.write()
        last: Any = BEFORE_ALL
        while True:
            rows = self._file.run(f"SELECT key FROM {self._table} WHERE key > ? ORDER BY key LIMIT {PAGE}", (last,))
            yield from (row[0] for row in rows)
            if len(rows) < PAGE:
                return
            last = rows[-1][0]

    def __len__(self) -> int:
        self._file.write()
        return int(self._file.run(f"SELECT count(*) FROM {self._table}")[0][0])

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
        """See Committed.read."""
        if end == begin + b"\0":  # a single key
            data = self._read(begin)
            return [] if data is None else [(begin, data)]
        newer = {key: data for key, data in self._behind.items() if begin <= key and (end is None or key < end)}
        until, bounds = ("", (begin,)) if end is None else ("AND key < ?", (begin, end))
        statement = f"SELECT key, value FROM {self._table} WHERE key >= ? {until} ORDER BY key LIMIT ?"
        found = dict(self._file.run(statement, (*bounds, limit + len(newer)))) | newer
        return sorted((key, data) for key, data in found.items() if data is not None)[:limit]

    # --- writing -----------------------------------------------------------------------------------------------------

    def load(self, records: Iterable[EntryChange]) -> None:
        """See Committed.load."""
        self._young.clear()
        self._old.clear()
        self._fall_behind(list(records))

    def commit(self, records: Sequence[EntryChange]) -> None:
        """See Committed.commit."""
        before = len(self._young)
        self._young.update(records)
        self._memory.use((len(self._young) - before) * self.entry_bytes)
        self._fall_behind(records)

    def _fall_behind(self, records: Sequence[EntryChange]) -> None:
        before = len(self._behind)
        self._behind.update(records)
        self._memory.fall_behind(len(records), (len(self._behind) - before) * self.entry_bytes)

    @property
    def is_behind(self) -> bool:
        """Whether the file lacks changes."""
        return bool(self._behind)

    def write(self) -> None:
        """Write all changes to the file, in a transaction of the caller."""
        self.put(self._behind)

    def slices(self) -> Iterator[dict[Any, bytes | None]]:
        """Yield what the file lacks now, a few changes at a time. The caller writes these, and then calls ``has``."""
        keys = sorted(self._behind)  # neighbours share pages of the file
        for begin in range(0, len(keys), SLICE):
            yield {key: self._behind[key] for key in keys[begin : begin + SLICE] if key in self._behind}

    def has(self, changes: Mapping[Any, bytes | None]) -> None:
        """Note that the file has these changes."""
        for key in changes:
            del self._behind[key]

    def put(self, changes: Mapping[Any, bytes | None]) -> None:
        """Write changes to the file, in a transaction of the caller."""
        if None in changes.values():
            self._file.run_for_all(
                f"DELETE FROM {self._table} WHERE key = ?", [(key,) for key, value in changes.items() if value is None]
            )
            changes = {key: value for key, value in changes.items() if value is not None}
        if changes:
            self._file.run_for_all(self._put, sorted(changes.items()))
            sizes = [len(key) + len(value or b"") for key, value in islice(changes.items(), PAGE)]
            self.entry_bytes = ENTRY_BYTES + sum(sizes) / len(sizes)

    def written(self) -> None:
        """Note that the file has all changes."""
        self._behind.clear()

    # --- memory ------------------------------------------------------------------------------------------------------

    def age(self) -> None:
        """Drop the values that were not used for a while."""
        self._old, self._young = self._young, {}
