"""The positions of a file source, indexed by inode and by name, and the time until which those of absent files stay.

The offsets topic has the durable copy. This one is a temporary SQLite database, which moves to the disk when it exceeds
its cache of 2 MB. So the files that have passed through a directory take no memory, and no time in a scan.

Absence is measured with the monotonic clock, and only while the source runs. The wall clock only chooses between KEEP_S
and KEEP_S_MIN at a start, so that a worker that is restarted daily deletes positions too.
"""

import os
import pickle
import sqlite3
import threading
import weakref
from collections.abc import Callable, Set
from typing import Any

from ottla.common.clock import Clock

KEEP_S = 24 * 3600.0
"""How long the position of an absent file is kept."""
KEEP_S_MIN = 3600.0
"""How long it is kept after a start, if the file was last read more than KEEP_S ago."""
SETTLE_S = 60.0
"""Nothing expires for this long after a pause of KEEP_S_MIN: a machine may resume before its mounts do."""
EXPIRED_AT_ONCE = 2_000

StoredPosition = dict[str, Any]
"""A position: a FileOffset, the inode (``file``), the name before rotation (``path``), and the state of the format."""

# ``number`` is 0 for an inode's position, and counts its former ones. The times are null while the file is present.
_SCHEMA = """
PRAGMA journal_mode = OFF;
CREATE TABLE positions (unit, number, directory, name, time, value, absent_s, due_s, PRIMARY KEY (unit, number));
CREATE INDEX by_name ON positions (directory, name, time);
CREATE INDEX by_due ON positions (due_s) WHERE due_s IS NOT NULL;
BEGIN;
"""


class FilePositions:
    """The last position of each inode. Its methods run in several threads."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._database = sqlite3.connect("", isolation_level=None, check_same_thread=False)
        weakref.finalize(self, self._database.close)
        self._database.executescript(_SCHEMA)
        self._lock = threading.RLock()
        self._present: Set[str] = frozenset()
        self._checked_s = self._settled_s = clock.monotonic()

    def _run(self, statement: str, *values: object) -> list[Any]:
        with self._lock:
            return self._database.execute(statement, values).fetchall()

    def restore(self, position: StoredPosition) -> None:
        age_s = self._clock.now_ms() / 1000 - (position.get("time") or position["modified"]) / 1e9
        self.put(position, KEEP_S_MIN if age_s > KEEP_S else KEEP_S)

    def put(self, position: StoredPosition, keep_s: float = KEEP_S) -> None:
        unit, now_s = position["file"], self._clock.monotonic()
        values: list[object] = []
        with self._lock:
            for number, each in enumerate(rows := (position, *position.get("former", ()))):
                times = (None, None) if number or unit in self._present else (now_s, now_s + keep_s)
                read_ns = each.get("time", 0) if each["byte"] else None
                values += unit, number, *_split(each["path"]), read_ns, pickle.dumps(each), *times
            self._run("REPLACE INTO positions VALUES " + ", ".join(["(?, ?, ?, ?, ?, ?, ?, ?)"] * len(rows)), *values)

    def of_unit(self, unit: str) -> StoredPosition | None:
        return next(iter(self._select("unit = ? AND number = 0", unit)), None)

    def of_path(self, path: str) -> list[StoredPosition]:
        """Return the positions of all files that had this name, including the former positions of inodes."""
        return self._select("directory = ? AND name = ?", *_split(path))

    def latest(self, path: str, count: int) -> list[StoredPosition]:
        """Return the last positions of non-empty files that had this name, newest first."""
        return self._select("directory = ? AND name = ? AND time >= 0 ORDER BY time DESC LIMIT ?", *_split(path), count)

    def _select(self, condition: str, *values: object) -> list[StoredPosition]:
        return [pickle.loads(row[0]) for row in self._run(f"SELECT value FROM positions WHERE {condition}", *values)]

    def directories(self) -> set[str]:
        return {os.fsdecode(row[0]) for row in self._run("SELECT DISTINCT directory FROM positions")}

    def has_directory(self, directory: str) -> bool:
        return bool(self._run("SELECT 1 FROM positions WHERE directory = ? LIMIT 1", os.fsencode(directory)))

    def mark_present(self, units: Set[str], now_s: float) -> None:
        """Note which files a scan has found. All others are absent."""
        update = "UPDATE positions SET absent_s = ?, due_s = ? WHERE unit = ? AND number = 0"
        with self._lock:
            self._database.executemany(update, ((None, None, unit) for unit in units - self._present))
            self._database.executemany(update, ((now_s, now_s + KEEP_S, unit) for unit in self._present - units))
            self._present = units

    def expire(self, may_return: Callable[[StoredPosition, float], bool]) -> list[str]:
        """Delete some positions that are due, and return their units.

        ``may_return`` gets a position and the time since which its file is absent, and can postpone the deletion.
        """
        now_s = self._clock.monotonic()
        if now_s - self._checked_s > KEEP_S_MIN:
            self._settled_s = now_s + SETTLE_S
        self._checked_s = now_s
        if now_s < self._settled_s:
            return []
        expired = []
        due = "SELECT unit, value, absent_s FROM positions WHERE due_s <= ? LIMIT ?"
        for unit, value, absent_s in self._run(due, now_s, EXPIRED_AT_ONCE):
            if may_return(pickle.loads(value), absent_s):
                self._run("UPDATE positions SET due_s = ? WHERE unit = ? AND number = 0", now_s + KEEP_S_MIN, unit)
            else:
                self._run("DELETE FROM positions WHERE unit = ?", unit)
                expired.append(unit)
        return expired


def _split(path: str) -> tuple[bytes, bytes]:
    return os.path.split(os.fsencode(path))
