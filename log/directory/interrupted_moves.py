"""Finishes or undoes, at a start, the moves between log directories that the last run had begun (move_notes.py).

| a copy with a note | what happens |
|---|---|
| its source has the name ``moved`` | it becomes the log |
| else, a log directory cannot be opened | it waits for a later start, because the source may be there |
| else, its source was quarantined | it is quarantined too, because it may have newer records than any other log |
| else, another directory has the log | it is deleted |
| else, it is complete | it becomes the log, but the node reports that records may be lost |
| else, a log directory is lost | it is quarantined, because it may have the only records that are left |
| else | it is deleted |
"""

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from ..environment.storage import Storage
from ..errors import CorruptCheckpoint
from ..model import TopicPartition
from ..partition.checkpoint import CLEAN_SHUTDOWN_FILE
from .manager import NAME_BYTES_MAX, PARTITION_NAME, QUARANTINE_SUFFIX, LogManager
from .move_notes import (
    FUTURE,
    MOVED,
    NOTE_FILE,
    UNDECIDED,
    MoveNote,
    move_name,
    parse_move_name,
    read_note,
    remove_note,
)


class _Copy(NamedTuple):
    manager: LogManager
    path: Path
    note: MoveNote
    is_complete: bool


class InterruptedMoves:
    """The directories that moves have left.

    After ``settle``, ``unused`` has those that may be deleted. ``doubtful`` has the copies that replace lost logs. They
    keep their notes until the loss is reported, so that each start until then reports it.
    """

    def __init__(self, storage: Storage, managers: Sequence[LogManager], *, any_broken: bool, any_lost: bool) -> None:
        self.unused: list[Path] = []
        self.doubtful: list[Path] = []
        self._storage = storage
        self._managers = managers
        self._any_broken = any_broken
        self._any_lost = any_lost
        self._homes: dict[TopicPartition, LogManager] = {}
        self._copies: list[_Copy] = []
        self._moved: dict[str, tuple[LogManager, Path]] = {}  # by the id of the move
        self._given_up: set[str] = set()  # moves whose source was quarantined while the target was lost

    def settle(self) -> None:
        """Leave a partition's own name only to directories that count. Blocks. Raises OSError and CorruptCheckpoint.

        It may be repeated after a crash.
        """
        for manager in self._managers:
            for name in self._storage.listdir(manager.path):
                self._look_at(manager, manager.path / name)
        if self._copies or self._moved:
            for manager in self._managers:  # a killed process may have left renames that a power failure would undo
                self._storage.sync_directory(manager.path)
        for copy in self._copies:
            self._settle_copy(copy)
        for move_id, (manager, path) in self._moved.items():
            self._settle_source(manager, path, move_id)

    def losses_reported(self) -> None:
        """Let the ``doubtful`` copies count by themselves. Blocks. Raises OSError."""
        while self.doubtful:
            with suppress(FileNotFoundError):  # the log was set aside
                remove_note(self._storage, self.doubtful[-1])
            self.doubtful.pop()

    def _look_at(self, manager: LogManager, path: Path) -> None:
        move_id, kind = parse_move_name(path.name) or ("", "")
        own_name = PARTITION_NAME.fullmatch(path.name)
        if kind == MOVED:
            self._moved[move_id] = manager, path
        elif (kind or own_name) and (note := self._note_in(path)) is not None:
            self._copies.append(_Copy(manager, path, note, is_complete=kind != FUTURE))
        elif kind:
            self.unused.append(path)  # it was being created or deleted
        elif (earlier := parse_move_name(path.name.removesuffix(QUARANTINE_SUFFIX))) is not None:
            self._given_up.add(earlier[0])
        elif own_name:
            self._homes.setdefault(TopicPartition(own_name["topic"], int(own_name["partition"])), manager)

    def _note_in(self, path: Path) -> MoveNote | None:
        try:
            return read_note(self._storage, path) if self._storage.exists(path / NOTE_FILE) else None
        except ValueError as error:
            raise CorruptCheckpoint(path / NOTE_FILE, f"the note of a move is damaged ({error})") from error

    def _settle_copy(self, copy: _Copy) -> None:
        manager, note, name = copy.manager, copy.note, copy.note.topic_partition
        home = self._homes.get(name)
        if note.move_id in self._moved and home is not manager:
            remove_note(self._storage, self._make_log(copy))
        elif self._any_broken:
            self._rename(copy.path, note.name(UNDECIDED if copy.is_complete else FUTURE))
        elif note.move_id in self._given_up:
            self._forget(manager, name)
            self._quarantine(self._rename(copy.path, note.name(FUTURE)))
        elif home is None and copy.is_complete:
            reason = "it was being moved, and the log directory that it came from is gone"
            manager.note_missing(name, note.topic_id, reason)
            self.doubtful.append(self._make_log(copy))
        else:
            self._discard(manager, self._rename(copy.path, note.name(FUTURE)), name)

    def _make_log(self, copy: _Copy) -> Path:
        # The copy was not closed as a log is, even if the node stopped cleanly.
        self._storage.remove(copy.manager.path / CLEAN_SHUTDOWN_FILE)
        self._storage.sync_directory(copy.manager.path)
        self._homes.setdefault(copy.note.topic_partition, copy.manager)
        return self._rename(copy.path, str(copy.note.topic_partition))

    def _settle_source(self, manager: LogManager, path: Path, move_id: str) -> None:
        if self._any_broken:
            return  # a copy there may need this name to count
        names = [name for name in self._homes if move_name(name, move_id, MOVED) == path.name]
        for name in names:  # more than one only if long names were cut short
            # A killed process may have removed the note without a sync.
            self._storage.sync_directory(self._homes[name].path / str(name))
            self._forget(manager, name)
        if names or not self._any_lost:
            self.unused.append(path)
        else:
            self._quarantine(path)

    def _discard(self, manager: LogManager, path: Path, name: TopicPartition) -> None:
        self._forget(manager, name)
        if name in self._homes or not self._any_lost:
            self.unused.append(path)
        else:
            self._quarantine(path)

    def _forget(self, manager: LogManager, name: TopicPartition) -> None:
        if self._homes.get(name) is not manager:
            with suppress(OSError):  # a full disk must not prevent the start
                manager.forget(name)

    def _quarantine(self, path: Path) -> None:
        self._rename(path, path.name[len(QUARANTINE_SUFFIX) - NAME_BYTES_MAX :] + QUARANTINE_SUFFIX)

    def _rename(self, path: Path, name: str) -> Path:
        if path.name != name:
            self._storage.replace(path, path.with_name(name))
            self._storage.sync_directory(path.parent)
        return path.with_name(name)
