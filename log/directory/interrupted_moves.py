"""Finishes or undoes, when a node starts, the moves between log directories that its last run had begun.

| a copy with a ``move.json`` | what happens to the copy |
|---|---|
| its source was renamed to ``*-moved`` | it becomes the log |
| else, a log directory cannot be opened | it waits for a later start, because the source may be there |
| else, its source was quarantined | it is quarantined too, because it may have newer records than any other log |
| else, another directory has the log | it is deleted |
| else, it is complete | it becomes the log, but the node reports that records may be lost |
| else, a log directory is lost | it is quarantined, because it may have the only records that are left |
| else | it is deleted |
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec

from ..environment.storage import Storage
from ..errors import CorruptCheckpoint
from ..model import TopicId, TopicPartition
from ..partition.checkpoint import CLEAN_SHUTDOWN_FILE, write_atomically
from .manager import NAME_BYTES_MAX, PARTITION_NAME, QUARANTINE_SUFFIX, LogManager

# --- move notes -------------------------------------------------------------------------------------------------------
# The names and the note by which a start knows which of two directories has a log that was being moved.
#
# Each move has a random id. Its steps are:
#
# | step | source | target | the log is in the |
# |---|---|---|---|
# | copy | ``orders-3`` | ``orders-3.ID-future``, with the note | source |
# | the copy is complete | ``orders-3`` | ``orders-3``, with the note | source |
# | switch | ``orders-3.ID-moved`` | ``orders-3``, with the note | target |
# | remove the note | ``orders-3.ID-moved`` | ``orders-3`` | target |
# | delete the old files | | ``orders-3`` | target |
#
# One rename in the source decides. So at no time do two directories count, not even if a start sees only one of them.

NOTE_FILE = "move.json"
ID_BYTES = 16
FUTURE, MOVED = "future", "moved"
UNDECIDED = "undecided"
"""The suffix of a complete copy whose source directory is offline, so that it is unknown which of them is the log."""
_NAME = re.compile(rf"\.(?P<id>[0-9a-f]{{{2 * ID_BYTES}}})-(?P<kind>{FUTURE}|{MOVED}|{UNDECIDED})$")


class MoveNote(msgspec.Struct, frozen=True):
    """The file that marks a directory as a move's copy. The copy is the log only once the source is named ``MOVED``."""

    move_id: str
    topic: str
    partition: int
    topic_id: TopicId

    @property
    def topic_partition(self) -> TopicPartition:
        return TopicPartition(self.topic, self.partition)

    def name(self, kind: str) -> str:
        """Return the name of this move's directory of ``kind``, which is FUTURE, MOVED or UNDECIDED."""
        return move_name(self.topic_partition, self.move_id, kind)


def move_name(topic_partition: TopicPartition, move_id: str, kind: str) -> str:
    """Return a log's directory name during a move, such as ``orders-3.ID-future``. A long topic name is truncated."""
    suffix = f".{move_id}-{kind}"
    return str(topic_partition)[: NAME_BYTES_MAX - len(suffix)] + suffix


def parse_move_name(name: str) -> tuple[str, str] | None:
    """Return the id and the kind in the name of a move's directory, or None for any other name."""
    found = _NAME.search(name)
    return None if found is None else (found["id"], found["kind"])


def write_note(storage: Storage, directory: Path, note: MoveNote) -> None:
    """Durably write ``move.json``, which marks ``directory`` as the target of a log's move. Blocks. Raises OSError."""
    write_atomically(storage, directory / NOTE_FILE, msgspec.json.encode(note))


def read_note(storage: Storage, directory: Path) -> MoveNote | None:
    """Return the directory's ``move.json``, or None if missing. Raises ValueError if it is damaged, and OSError."""
    try:
        return msgspec.json.decode(storage.read_bytes(directory / NOTE_FILE), type=MoveNote)
    except FileNotFoundError, NotADirectoryError:
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from error


def remove_note(storage: Storage, directory: Path) -> None:
    """Durably remove ``move.json``, which turns the copy into an ordinary log. Blocks. Raises OSError."""
    storage.sync_directory(directory.parent)
    storage.remove(directory / NOTE_FILE)
    storage.sync_directory(directory)


# --- interrupted moves ------------------------------------------------------------------------------------------------


class _Copy(NamedTuple):
    manager: LogManager
    path: Path
    note: MoveNote
    is_complete: bool


class InterruptedMoves:
    """Resolves the directories that interrupted moves have left behind.

    After ``resolve``, ``unused`` has the directories that may be deleted. ``doubtful`` has the copies that replace lost
    logs. These keep their ``move.json`` until the loss is reported, so that a restart cannot hide the loss.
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

    def resolve(self) -> None:
        """Finish or undo each move, so that only one directory has a partition's name, such as ``orders-3``.

        It may be repeated after a crash. Blocks. Raises OSError and CorruptCheckpoint.
        """
        for manager in self._managers:
            for name in self._storage.listdir(manager.path):
                self._inspect(manager, manager.path / name)
        if self._copies or self._moved:
            for manager in self._managers:  # a killed process may have left renames that a power failure would undo
                self._storage.sync_directory(manager.path)
        for copy in self._copies:
            self._resolve_copy(copy)
        for move_id, (manager, path) in self._moved.items():
            self._resolve_source(manager, path, move_id)

    def losses_reported(self) -> None:
        """Delete each ``doubtful`` copy's ``move.json``, once the quorum knows of the loss. Blocks. Raises OSError."""
        while self.doubtful:
            with suppress(FileNotFoundError):  # the log was removed
                remove_note(self._storage, self.doubtful[-1])
            self.doubtful.pop()

    def _inspect(self, manager: LogManager, path: Path) -> None:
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

    def _resolve_copy(self, copy: _Copy) -> None:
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

    def _resolve_source(self, manager: LogManager, path: Path, move_id: str) -> None:
        if self._any_broken:
            return  # a copy there may need this name to count
        names = [name for name in self._homes if move_name(name, move_id, MOVED) == path.name]
        for name in names:  # more than one only if long names were truncated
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
