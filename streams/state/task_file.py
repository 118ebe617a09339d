"""The file of a task: a SQLite database with its stores, as the cluster has committed them.

The file may lack the last commits. Its changelog offsets determine which changelog records must be restored.

Nothing is synced to disk: after a power cut, the files are deleted (see ``directory``). A file that SQLite cannot read
or write is deleted, too, and restored from the changelogs.
"""

import asyncio
import sqlite3
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from ottla.client import OttlaError

from .storage import ChangelogBounds
from .store import JOIN, TIME_BYTES, CommittedEntries, EntryChange, StoreSpec

# --- cached entries ---------------------------------------------------------------------------------------------------
# The committed values of a store in a file, with the recently used and the newest ones in memory.

ENTRY_BYTES = 160
"""The memory overhead of a cached entry, in addition to its encoded key and value."""
BEHIND_MAX = 300_000
"""The files are written when they lack more changes than this, which limits what a killed worker must restore."""
PAGE = 500
"""How many entries are read at once."""
SLICE = 200
"""How many entries are written at once while the task works. That takes some 10 ms if each is on another page."""
SAMPLE = 500
"""The size of entries is estimated from up to this many changes of each commit."""
INDEX_BYTES = 320
"""The memory with which a join indexes an entry that the file lacks."""
BEFORE_ALL = 0
"""A lower bound for all keys: SQLite sorts numbers before all blobs."""
_UNKNOWN: Any = object()


class StoreCache:
    """The memory budget for all stores of a worker, divided into four equal quarters.

    One is for changes since the last commit, one for committed changes that no file has yet, and two for the young and
    the old generation of cached values.
    """

    def __init__(self, limit_bytes: int) -> None:
        self._quarter_bytes = limit_bytes / 4
        self._used_bytes = 0.0
        self._behind_bytes = 0.0
        self._behind = 0
        self.files: set[TaskFile] = set()

    def use(self, used_bytes: float) -> None:
        """Account for newly cached values. When the young cache generation is full, all stores evict the old one."""
        self._used_bytes += used_bytes
        if self._used_bytes > self._quarter_bytes:
            self._used_bytes = 0.0
            for file in self.files:
                for layer in file.layers:
                    layer.age()

    def fall_behind(self, changes: int, more_bytes: float) -> None:
        """Account for committed changes that are not written to the files yet."""
        self._behind += changes
        self._behind_bytes += more_bytes

    def save(self) -> None:
        """Write the pending changes to the task files, if they exceed BEHIND_MAX or a quarter of the memory budget."""
        if self._behind > BEHIND_MAX or self._behind_bytes > self._quarter_bytes:
            self._behind, self._behind_bytes = 0, 0.0
            for file in self.files:
                file.write()


class DiskEntries:
    """A store's committed values in a SQLite table, with a cache in front. See ``CommittedEntries``.

    The cache has two generations. When the young one is full, it replaces the old one.
    """

    _overhead_bytes = ENTRY_BYTES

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
        self.entry_bytes = float(self._overhead_bytes)

    # --- reading -----------------------------------------------------------------------------------------------------

    def get(self, key: bytes) -> bytes | None:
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
        missing = [key for key in keys if key not in self._young and key not in self._old]
        for begin in range(0, len(missing), PAGE):
            some = missing[begin : begin + PAGE]
            found = dict(self._file.run(self._get_some, some + [None] * (PAGE - len(some))))
            found.update((key, self._behind[key]) for key in self._behind.keys() & some)
            self._young.update(zip(some, map(found.get, some), strict=True))
            self._memory.use(len(some) * self.entry_bytes)

    def __iter__(self) -> Iterator[bytes]:
        self._file.write()
        last: bytes | int = BEFORE_ALL
        while True:
            keys = self.keys_after(last)
            yield from keys
            if len(keys) < PAGE:
                return
            last = keys[-1]

    def keys_after(self, key: bytes | int) -> Sequence[bytes]:
        rows = self._file.run(f"SELECT key FROM {self._table} WHERE key > ? ORDER BY key LIMIT {PAGE}", (key,))
        return [row[0] for row in rows]

    def __len__(self) -> int:
        self._file.write()
        return int(self._file.run(f"SELECT count(*) FROM {self._table}")[0][0])

    def read(self, begin: bytes, end: bytes | None, limit: int) -> list[tuple[bytes, bytes]]:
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
        self._young.clear()
        self._old.clear()
        self._fall_behind(list(records))

    def commit(self, records: Sequence[EntryChange]) -> None:
        self._fall_behind(records)
        before = len(self._young)
        self._young.update(records)
        self._memory.use((len(self._young) - before) * self.entry_bytes)

    def _fall_behind(self, records: Sequence[EntryChange]) -> None:
        sample = records[:: len(records) // SAMPLE + 1]
        if sizes := [len(key or b"") + len(value) for key, value in sample if value is not None]:
            self.entry_bytes = self._overhead_bytes + sum(sizes) / len(sizes)
        before = len(self._behind)
        self._add_changes(records)
        self._memory.fall_behind(len(records), (len(self._behind) - before) * self.entry_bytes)

    def _add_changes(self, records: Sequence[EntryChange]) -> None:
        self._behind.update(records)

    @property
    def is_behind(self) -> bool:
        """Whether some committed changes are not written to the file yet."""
        return bool(self._behind)

    def write(self) -> None:
        """Write all pending changes to the file. The caller begins and commits the SQLite transaction."""
        self.put(self._behind)

    def slices(self) -> Iterator[dict[Any, bytes | None]]:
        """Yield the unwritten changes in small slices. Write each with ``put``, and mark it as written with ``has``."""
        keys = sorted(self._behind)  # neighbours share pages of the file
        for begin in range(0, len(keys), SLICE):
            yield {key: self._behind[key] for key in keys[begin : begin + SLICE] if key in self._behind}

    def has(self, changes: Mapping[Any, bytes | None]) -> None:
        """Mark these changes as written to the file."""
        for key in changes:
            del self._behind[key]

    def put(self, changes: Mapping[Any, bytes | None]) -> None:
        """Write these changes to the file. The caller begins and commits the SQLite transaction."""
        if None in changes.values():
            self._file.run_for_all(
                f"DELETE FROM {self._table} WHERE key = ?", [(key,) for key, value in changes.items() if value is None]
            )
            changes = {key: value for key, value in changes.items() if value is not None}
        if changes:
            self._file.run_for_all(self._put, sorted(changes.items()))

    def written(self) -> None:
        """Mark all pending changes as written to the file."""
        self._behind.clear()

    # --- memory ------------------------------------------------------------------------------------------------------

    def age(self) -> None:
        self._old, self._young = self._young, {}


class JoinEntries(DiskEntries):
    """The committed entries of a join's buffer. See ``TimeIndex``.

    Most of them are read at most once, so there is no cache. SQLite maintains the index by record key, also while an
    earlier release uses the file.
    """

    _overhead_bytes = ENTRY_BYTES + INDEX_BYTES

    def __init__(self, file: "TaskFile", table: str, memory: StoreCache) -> None:
        super().__init__(file, table, memory)
        self.writes = 0
        index, record_key = f'"keys {table[1:]}', f"substr(key, {TIME_BYTES + 1})"
        self._create_index = f"CREATE INDEX IF NOT EXISTS {index} ON {table} ({record_key})"
        self._find = (
            f"SELECT key, value FROM {table} INDEXED BY {index} WHERE {record_key} = ? AND key >= ? AND key < ?"
        )
        self._found: dict[bytes, bytes] = {}  # by the last call of ``times_of``, whose caller reads them next

    @cached_property
    def newest_ms(self) -> int:
        self._file.run(self._create_index)  # the table exists only once its restoration has begun
        [(last,)] = self._file.run(f"SELECT max(key) FROM {self._table}")
        return -1 if last is None else int.from_bytes(last[:TIME_BYTES])

    def get(self, key: bytes) -> bytes | None:
        if key in self._behind:
            return self._behind[key]
        if int.from_bytes(key[:TIME_BYTES]) > self.newest_ms:
            return None
        return self._found.get(key) or self._read(key)

    def unwritten_keys(self) -> Iterable[bytes]:
        return (key for key, value in self._behind.items() if value is not None)

    def times_of(self, key: bytes, begin_ms: int, end_ms: int) -> Sequence[int]:
        bounds = key, max(0, begin_ms).to_bytes(TIME_BYTES), end_ms.to_bytes(TIME_BYTES)
        self._found = dict(self._file.run(self._find, bounds))
        return [int.from_bytes(found[:TIME_BYTES]) for found in self._found]

    def commit(self, records: Sequence[EntryChange]) -> None:
        self._fall_behind(records)

    def _add_changes(self, records: Sequence[EntryChange]) -> None:
        # An entry that the file never got needs no deletion there. So a short join seldom writes to its file.
        self._behind.update(records)
        unwritten = (self.newest_ms + 1).to_bytes(TIME_BYTES)
        for key, value in records:
            if value is None and key is not None and key >= unwritten and self._behind.get(key) is None:
                self._behind.pop(key, None)

    def put(self, changes: Mapping[Any, bytes | None]) -> None:
        if changes:
            self.newest_ms = max(self.newest_ms, int.from_bytes(max(changes)[:TIME_BYTES]))
            self._found = {}
            super().put(changes)

    def written(self) -> None:
        super().written()
        self.writes += 1


# --- task file --------------------------------------------------------------------------------------------------------

FORMAT = 1
PRAGMAS = (
    "page_size = 8192",  # larger entries than a quarter of a page take pages of their own
    "locking_mode = EXCLUSIVE",
    "journal_mode = WAL",
    "journal_size_limit = 1048576",
    "synchronous = OFF",
    "cache_size = -1000",  # small, because reads use the kernel's page cache through mmap
    "mmap_size = 1073741824",
)
SCHEMA = """
CREATE TABLE IF NOT EXISTS changelogs (topic TEXT PRIMARY KEY, id TEXT, position INTEGER, noted_ms INTEGER, times BLOB)
WITHOUT ROWID
"""
TOMBSTONES_MS = 20 * 3_600_000
"""A file that lags and is older than this is discarded: a copied changelog does not tell of removed tombstones."""


class TaskFile:
    """The SQLite file with the stores of one task. See ``TaskStorage``."""

    def __init__(self, path: Path, memory: StoreCache, now_ms: Callable[[], int]) -> None:
        self.path = path
        self._memory = memory
        self._now_ms = now_ms
        self._db: sqlite3.Connection | None = None
        self._topic_ids: dict[str, str] = {}
        self._notes: dict[str, tuple[int, bytes | None]] = {}
        self._readers = 0  # the number of file transfers in progress
        self.layers: list[DiskEntries] = []
        self.failure: OttlaError | None = None

    # --- the file ----------------------------------------------------------------------------------------------------

    def open(self) -> None:
        self.close()
        try:
            self.path.parent.mkdir(0o700, exist_ok=True)
            try:
                self._db = self._connected()
            except sqlite3.Error:
                self._delete()
                self._db = self._connected()
        except (sqlite3.Error, OSError) as error:
            raise self._unusable(error) from error
        self.failure = None
        self._memory.files.add(self)

    def _connected(self) -> sqlite3.Connection:
        if not self.path.exists():
            self.path.touch(0o600)  # SQLite gives its other files the same mode
        db = sqlite3.connect(self.path, timeout=0, isolation_level=None)
        try:
            for pragma in PRAGMAS:
                db.execute(f"PRAGMA {pragma}")
            [version] = db.execute("PRAGMA user_version").fetchone()
            if version not in (0, FORMAT):
                raise sqlite3.DatabaseError(f"another release has written format {version}")
            db.execute(SCHEMA)
            db.execute(f"PRAGMA user_version = {FORMAT}")
        except sqlite3.Error:
            db.close()
            raise
        return db

    def _delete(self) -> None:
        for suffix in ("", "-wal", "-shm", "-journal"):
            self.path.with_name(self.path.name + suffix).unlink(missing_ok=True)

    def _unusable(self, error: Exception) -> OttlaError:
        return OttlaError(
            f"{self.path} cannot be used: {error}.",
            code="OTTLA-DATA-UNUSABLE",
            hint="Free some space, or give another directory with --data.",
        )

    async def catch_up(self) -> None:
        """Write the pending committed changes to the file, a few at a time, so that the task continues meanwhile.

        The changelog positions in the file are not advanced, so a worker that opens it restores these changes again.
        """
        db = self._db
        for layer in list(self.layers):
            for changes in layer.slices():
                try:
                    self.run("BEGIN")
                    layer.put(changes)
                    self.run("COMMIT")
                except OttlaError:  # the task starts again with another file
                    return
                layer.has(changes)
                await asyncio.sleep(0)
                if self._db is not db or self.failure is not None:
                    return

    @contextmanager
    def at_rest(self) -> Iterator[Callable[[], bool]]:
        """Keep the database file unchanged, so that it can be copied. New commits go to its write-ahead log.

        Yields a function that returns whether the copy is still valid. Closing the file, or a failure, invalidates it.
        """
        if not self._readers:
            self.write()
            self.run("PRAGMA wal_checkpoint(TRUNCATE)")  # only checkpoints write to the file itself
            self.run("PRAGMA wal_autocheckpoint = 0")
        self._readers += 1
        db = self._db
        try:
            yield lambda: self._db is db and self.failure is None
        finally:
            if self._db is db:
                self._readers -= 1
                if not self._readers and self.failure is None:
                    self.run("PRAGMA wal_autocheckpoint = 1000")

    def replace(self, other: Path) -> None:
        """Close and delete this file, and move ``other``, a copy from another worker, into its place."""
        self.close()
        self._delete()
        other.replace(self.path)

    def close(self) -> None:
        self._memory.files.discard(self)
        self._readers = 0
        if self._db is not None:
            self.write()
            with suppress(sqlite3.Error):
                self._db.close()
            self._db = None
        self.layers.clear()
        self._notes.clear()

    # --- for the layers ----------------------------------------------------------------------------------------------

    def run(self, statement: str, given: Sequence[Any] = ()) -> list[Any]:
        """Run a statement and return its rows. Raises OTTLA-DATA-UNUSABLE."""
        assert self._db is not None
        try:
            return self._db.execute(statement, given).fetchall()
        except sqlite3.Error as error:
            raise self._failed(error) from error

    def run_for_all(self, statement: str, rows: Iterable[Sequence[Any]]) -> None:
        """Run a statement for each row. Raises OTTLA-DATA-UNUSABLE."""
        assert self._db is not None
        try:
            self._db.executemany(statement, rows)
        except sqlite3.Error as error:
            raise self._failed(error) from error

    def _failed(self, error: sqlite3.Error) -> OttlaError:
        with suppress(OSError):
            self._delete()
        self.failure = self._unusable(error)
        return self.failure

    # --- for the task ------------------------------------------------------------------------------------------------

    def layer(self, spec: StoreSpec) -> CommittedEntries:
        if spec.meaning == JOIN:  # a join touches all pages, and mapped ones count as the worker's resident memory
            self.run("PRAGMA mmap_size = 0")
        layer = (JoinEntries if spec.meaning == JOIN else DiskEntries)(self, _table(spec.changelog), self._memory)
        self.layers.append(layer)
        return layer

    def noted_ms(self, topic: str, topic_id: str) -> int | None:
        found = self.run("SELECT noted_ms FROM changelogs WHERE topic = ? AND id = ?", (topic, topic_id))
        return int(found[0][0]) if found else None

    def begin(self, topic: str, bounds: ChangelogBounds) -> int:
        self._topic_ids[topic] = bounds.topic_id
        for topic_id, position, noted_ms in self.run(
            "SELECT id, position, noted_ms FROM changelogs WHERE topic = ?", (topic,)
        ):
            has_seen_all = position == bounds.end or self._now_ms() - noted_ms < TOMBSTONES_MS
            if (
                bounds.has_position(topic_id, position)
                and has_seen_all
                and not bounds.lacks_tombstones(position, noted_ms)
            ):
                return int(position)
        self.run("DELETE FROM changelogs WHERE topic = ?", (topic,))
        self.run(f"DROP TABLE IF EXISTS {_table(topic)}")
        self.run(f"CREATE TABLE {_table(topic)} (key BLOB PRIMARY KEY, value BLOB) WITHOUT ROWID")
        return bounds.start

    def note(self, topic: str, position: int, times: bytes | None) -> None:
        self._notes[topic] = position, times

    def times(self, topic: str) -> bytes | None:
        if topic in self._notes:
            return self._notes[topic][1]
        found = self.run("SELECT times FROM changelogs WHERE topic = ?", (topic,))
        return found[0][0] if found else None

    def save(self) -> None:
        self._memory.save()

    def write(self) -> None:
        if self.failure is not None or not (self._notes or any(layer.is_behind for layer in self.layers)):
            return
        now_ms = self._now_ms()
        notes = [(topic, self._topic_ids[topic], at, now_ms, times) for topic, (at, times) in self._notes.items()]
        with suppress(OttlaError):
            self.run("BEGIN")
            for layer in self.layers:
                layer.write()
            self.run_for_all("REPLACE INTO changelogs VALUES (?, ?, ?, ?, ?)", notes)
            self.run("COMMIT")
            for layer in self.layers:
                layer.written()
            self._notes.clear()


def _table(topic: str) -> str:
    return '"of {}"'.format(topic.replace('"', '""'))
