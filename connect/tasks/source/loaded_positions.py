"""The records that a starting source has read from its offsets topic, in a temporary SQLite database.

A source of files may have 100,000 positions and tombstones. As Python objects they would take 100 MB, half of which the
allocator keeps afterwards. The database moves to the disk only when it exceeds its cache of 2 MB.
"""

import sqlite3
import weakref
from collections.abc import Iterator, Mapping
from itertools import groupby
from typing import Any

import msgspec

from ottla.client.spi.records import partition_for_key

from ..encoding import position_of, unit_key
from ..offsets_topic import MOVED, Copies, newest
from .annotations import Annotations, annotations_in

_SCHEMA = """
PRAGMA journal_mode = OFF;
CREATE TABLE copies (key, part, time_ms, value, PRIMARY KEY (key, part));
CREATE TABLE positions (unit PRIMARY KEY, value);
"""


class LoadedPositions(Mapping[bytes, Any]):
    """After ``resolve``, the positions by ``unit_key("", unit)``. One thread at a time may use it."""

    def __init__(self) -> None:
        self._database = sqlite3.connect("", check_same_thread=False)
        weakref.finalize(self, self._database.close)
        self._database.executescript(_SCHEMA)
        self.has_records = self.is_moved = False
        self.annotations: Annotations = {}

    def add(self, copies: Copies) -> None:
        """Add records, which replace the earlier ones of their keys and partitions."""
        self.is_moved |= MOVED in copies
        rows = [(key, part, *copy) for key, found in copies.items() if key != MOVED for part, copy in found.items()]
        self.has_records |= bool(rows)
        self._database.executemany("REPLACE INTO copies VALUES (?, ?, ?, ?)", rows)

    def copies_of(self, key: bytes) -> Copies:
        return dict(self._copies("WHERE key = ?", key))

    def _copies(self, condition: str, *values: bytes) -> Iterator[tuple[bytes, dict[int, tuple[int, bytes | None]]]]:
        rows = self._database.execute(f"SELECT * FROM copies {condition} ORDER BY key", values)
        for key, found in groupby(rows, lambda row: row[0]):
            yield key, {partition: (time_ms, value) for _, partition, time_ms, value in found}

    def resolve(self, partition_count: int) -> dict[bytes, tuple[int, ...]]:
        """Find each unit's newest position. Returns the partitions of the keys that are not only in their own."""
        misplaced = {}
        for key, found in self._copies(""):
            if found.keys() != {partition_for_key(key, partition_count)}:
                misplaced[key] = tuple(found)
            if (value := newest({key: found}).get(key)) is not None and position_of(value) is not None:
                unit = unit_key("", msgspec.json.decode(key)[1])
                self._database.execute("REPLACE INTO positions VALUES (?, ?)", (unit, value))
            elif value is not None:
                self.annotations |= annotations_in({key: value})
        return misplaced

    def __getitem__(self, key: bytes) -> Any:
        if (row := self._database.execute("SELECT value FROM positions WHERE unit = ?", (key,)).fetchone()) is None:
            raise KeyError(key)
        return position_of(row[0])

    def __iter__(self) -> Iterator[bytes]:
        return (row[0] for row in self._database.execute("SELECT unit FROM positions"))

    def __len__(self) -> int:
        return int(self._database.execute("SELECT count(*) FROM positions").fetchone()[0])
