"""The Raft log and the hard state (term and vote), on disk and in memory. PySyncObj uses it as its Journal.

Appends write to the page cache on the event loop; barrier.py syncs in an executor. To find out whether a record is
durable, compare positions: ``position`` is the end of what was written, ``synced_position`` the end of what is known to
be durable.

The log starts after its *base*, the last entry that was dropped because a snapshot has it. Without a snapshot the base
is 0 and the first entry is 1. wal_segments.py manages the files.
"""

import bisect
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple, overload

from pysyncobj.journal import Journal

from ottla.common.failpoints import failpoint
from ottla.log.environment.storage import Storage

from .wal_format import (
    FILE_HEADER,
    Append,
    FileStart,
    HardState,
    Reset,
    Truncate,
    WalDamaged,
    WalRecord,
)
from .wal_segments import Segments, WalFull as WalFull

Entry = tuple[bytes, int, int]
"""An entry in PySyncObj's form: (command with its type byte, index, term)."""

SEGMENT_BYTES = 4 << 20
"""Size at which a new file is started."""

_UNKNOWN_TERM = -1  # only during recovery


class EntryId(NamedTuple):
    """Index and term of an entry. They identify it in all logs (Raft paper, log matching)."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int


class WriteAheadLog(Journal):  # type: ignore[misc]
    """An open Raft log. PySyncObj writes entry 1 when it first starts.

    Invariants: synced_position <= position == end of the files; the entries' end positions rise strictly; entries are
    base.index + 1, + 2, ...
    """

    def __init__(self, files: Segments, segment_bytes: int) -> None:
        """Create an empty log object. Use ``open`` instead."""
        self._files = files
        self._segment_bytes = segment_bytes
        self._base = EntryId(0, 0)
        self._base_end = FILE_HEADER.size  # end of the record that set the base
        self._entries: list[Entry] = []
        self._ends: list[int] = []  # end position of each entry's record
        self._hard_state = HardState(0, None)
        self.hard_state_end = 0  # end of the newest HARDSTATE record
        self.position = self.synced_position = 0
        self.on_write: Any = lambda: None  # called after each write, to request a sync

    @classmethod
    def open(
        cls, directory: Path, storage: Storage, snapshot: EntryId | None = None, *, segment_bytes: int = SEGMENT_BYTES
    ) -> "WriteAheadLog":
        """Recover the log in ``directory``, or create an empty one. Blocks.

        ``snapshot`` is the last entry of the newest snapshot. If the log does not have that entry, the power failed
        after the snapshot was installed, and the log is reset to it. A torn tail is cut off, and the rest is made
        durable. Raises WalDamaged, with the position and the remedy, on other damage and if there is a gap between
        snapshot and log.
        """
        files = Segments.open(directory, storage)
        try:
            wal = cls(files, segment_bytes)
            files.recover(wal._recall)
            files.renew()
            wal.position = files.end
            wal._meet(snapshot, directory)
            files.confirm()
        except BaseException:
            files.close()
            raise
        wal.synced_position = wal.position
        return wal

    def _meet(self, snapshot: EntryId | None, directory: Path) -> None:
        reached = snapshot.index if snapshot is not None else 0
        if self._base.index > reached or (self._base.index == reached and self._base.term == _UNKNOWN_TERM):
            raise WalDamaged(
                f"{directory} starts at entry {self._base.index + 1}, but the newest valid snapshot ends at "
                f"{reached}, so the entries in between are missing."
            )
        if snapshot is not None and not self.holds(snapshot):
            self.reset(snapshot)
        if self._base.term == _UNKNOWN_TERM:
            self._forget(self._base.index + 1)  # the snapshot has it too, and its term is known

    def _recall(self, record: WalRecord, end: int, oldest_file: bool) -> None:
        if isinstance(record, FileStart):
            entry_id = EntryId(record.index, record.term)
            if (oldest_file or self.last == (entry_id.index, _UNKNOWN_TERM)) and not self._entries:
                self._base, self._base_end = entry_id, end
            elif entry_id != self.last:
                raise WalDamaged(
                    f"the file continues after entry {entry_id.index}, but the one before ends at {self.last.index}."
                )
        else:
            self._remember(record, end)

    def _remember(self, record: WalRecord, end: int) -> None:
        match record:
            case Append(index, term, command):
                if index != self.last_index + 1:
                    raise WalDamaged(f"entry {index} ends at byte {end}, but entry {self.last_index + 1} was expected.")
                self._entries.append((command, index, term))
                self._ends.append(end)
            case Truncate(from_index):
                if from_index <= self._base.index:
                    # The files before this one were deleted, so a snapshot has everything up to this file's start.
                    # ``_meet`` checks that.
                    self._base = EntryId(from_index - 1, _UNKNOWN_TERM)
                    self._entries, self._ends = [], []
                del self._entries[from_index - 1 - self._base.index :]
                del self._ends[from_index - 1 - self._base.index :]
            case Reset(index, term):
                self._base, self._base_end = EntryId(index, term), end
                self._entries, self._ends = [], []
            case HardState():
                self._hard_state = record
                self.hard_state_end = end

    def _write(self, record: WalRecord) -> None:
        if self._files.end - self._files.current.begins >= self._segment_bytes:
            self._try_roll()
        self.position = self._files.append(record, self.synced_position)
        self._remember(record, self.position)
        self.on_write()

    @failpoint("raft.roll")
    def _try_roll(self) -> None:
        try:
            self.position = self._files.roll(FileStart(*self.last), self._hard_state)
        except WalFull:
            return  # the current file is used further, and the next write to it reports the full disk
        self.on_write()

    # Durability

    @failpoint("raft.sync")
    def sync_file(self) -> None:
        """Make all writes durable. Blocks. After an OSError the log can no longer be trusted."""
        self._files.sync()

    def mark_synced(self, position: int) -> None:
        """Note that the log is durable up to ``position``, which was its end when the completed sync began."""
        assert position <= self.position
        self.synced_position = max(self.synced_position, position)

    @property
    def synced_index(self) -> int:
        """Index of the last entry that is durable here; 0 if none is."""
        if self._base_end > self.synced_position:
            return 0
        return self._base.index + bisect.bisect_right(self._ends, self.synced_position)

    @property
    def hard_state_synced(self) -> bool:
        """Whether the current term and vote are durable."""
        return self.hard_state_end <= self.synced_position

    def end_of(self, index: int) -> int:
        """Return the byte position where entry ``index`` ends. All compacted entries share the end of the last one."""
        return self._ends[index - 1 - self._base.index] if index > self._base.index else self._base_end

    def close(self) -> None:
        self._files.note_end(self.synced_position)
        self._files.close()

    # Compaction

    def compact(self, index: int) -> None:
        """Drop the entries up to ``index``, which a *durable* snapshot must cover.

        They leave memory at once. On disk whole files are deleted, once the next file is durable.
        """
        assert index <= self.last_index
        if index > self._base.index:
            self._forget(index)
            self._files.unneeded = index
        if self._files.current.entries:
            self._try_roll()  # so that this file can be deleted after the next snapshot

    def _forget(self, index: int) -> None:
        count = index - self._base.index
        self._base, self._base_end = EntryId(index, self.term_at(index)), self.end_of(index)
        del self._entries[:count], self._ends[:count]

    @failpoint("raft.reset")
    def reset(self, snapshot: EntryId) -> None:
        """Drop all entries, so that the log continues after ``snapshot``, which must be durable.

        The reset is atomic, because its record begins a new file. If this raises WalFull, nothing has changed.
        """
        self.position = self._files.roll(Reset(*snapshot), self._hard_state)
        self._remember(Reset(*snapshot), self.position)
        self._files.unneeded = snapshot.index
        self.on_write()

    def holds(self, entry_id: EntryId) -> bool:
        """Return whether an entry with this index and term is in the log, or is the last compacted entry."""
        return self._base.index <= entry_id.index <= self.last_index and self.term_at(entry_id.index) == entry_id.term

    # For replication

    @property
    def base_index(self) -> int:
        """Index of the last entry that a snapshot has replaced; 0 if there is none."""
        return self._base.index

    @property
    def last(self) -> EntryId:
        return EntryId(*self._entries[-1][1:]) if self._entries else self._base

    @property
    def last_index(self) -> int:
        return self._base.index + len(self._entries)

    def term_at(self, index: int) -> int:
        """Return the term of entry ``index``. Of the compacted entries, only entry 1 and the last one are known."""
        if index == self._base.index:
            return self._base.term
        if index == 1 and self._base.index > 1:
            return 0
        assert index > self._base.index
        return self._entries[index - 1 - self._base.index][2]

    def entry(self, index: int) -> Entry:
        assert index > self._base.index
        return self._entries[index - 1 - self._base.index]

    def batch(self, first: int, max_bytes: int) -> list[Entry]:
        """Return the entries from index ``first`` on that fit into ``max_bytes``. The first one may exceed it."""
        start, skipped = self.end_of(first - 1), first - 1 - self._base.index
        stop = bisect.bisect_right(self._ends, start + max_bytes, lo=skipped)
        return self._entries[skipped : max(stop, skipped + 1)]

    # Interface pysyncobj.journal.Journal. Its positions count from entry 1, even if that entry was dropped.

    @failpoint("raft.append")
    def add(self, command: bytes, idx: int, term: int) -> None:
        """Append an entry. Raises WalFull, and OSError if the disk fails."""
        assert idx == self.last_index + 1
        self._write(Append(idx, term, command))

    @failpoint("raft.truncate")
    def deleteEntriesFrom(self, entryFrom: int) -> None:
        """Drop all entries from list position ``entryFrom`` on. Raises the same errors as ``add``."""
        if entryFrom < self.last_index:
            assert entryFrom >= self._base.index
            self._write(Truncate(entryFrom + 1))

    @failpoint("raft.hard_state")
    def setCurrentTerm(self, term: int, votedForNodeId: int | None) -> None:
        """Write term and vote as one record. Raises the same errors as ``add``."""
        self._write(HardState(term, votedForNodeId))

    def getCurrentTerm(self) -> int:
        return self._hard_state.term

    def getVotedForNodeId(self) -> int | None:
        return self._hard_state.voted_for

    def setRaftCommitIndex(self, raftCommitIndex: int) -> None:
        """Do nothing: after a crash, a stored commit index could cover entries that were lost (D7 in raft.md)."""

    def getRaftCommitIndex(self) -> int:
        """Return 1: the commit index is not stored, but learned from the leader (D7 in docs/internals/raft.md)."""
        return 1

    def clear(self) -> None:
        raise NotImplementedError("the Raft log is never emptied; use reset")

    def deleteEntriesTo(self, entryTo: int) -> None:
        raise NotImplementedError("the Raft log drops no entries by position; use compact")

    @overload
    def __getitem__(self, item: int) -> Entry: ...
    @overload
    def __getitem__(self, item: slice) -> Sequence[Entry]: ...
    def __getitem__(self, item: int | slice) -> Entry | Sequence[Entry]:
        """Return an entry by its list position: 0 stands for entry 1, and negative positions count from the end.

        In a slice, however, 0 stands for the first entry that has not been compacted.
        """
        if isinstance(item, slice):
            return self._entries[item]
        if item == -1 and not self._entries and self._base.index:
            return b"", *self._base
        return self._entries[item if item < 0 else item - self._base.index]

    def __len__(self) -> int:
        return self.last_index

    def _destroy(self) -> None:
        self.close()
