"""The names and the note by which a start knows which of two directories has a log that was being moved.

Each move has a random id. Its steps are:

| step | source | target | the log is in the |
|---|---|---|---|
| copy | ``orders-3`` | ``orders-3.ID-future``, with the note | source |
| the copy is complete | ``orders-3`` | ``orders-3``, with the note | source |
| switch | ``orders-3.ID-moved`` | ``orders-3``, with the note | target |
| remove the note | ``orders-3.ID-moved`` | ``orders-3`` | target |
| delete the old files | | ``orders-3`` | target |

One rename in the source decides. So at no time do two directories count, not even if a start sees only one of them.
"""

import re
from pathlib import Path

import msgspec

from ..environment.storage import Storage
from ..model import TopicId, TopicPartition
from ..partition.checkpoint import write_atomically
from .manager import NAME_BYTES_MAX

NOTE_FILE = "move.json"
ID_BYTES = 16
FUTURE, MOVED = "future", "moved"
UNDECIDED = "undecided"
"""A complete copy has this name while the source, which knows whether the copy counts, is out of service."""
_NAME = re.compile(rf"\.(?P<id>[0-9a-f]{{{2 * ID_BYTES}}})-(?P<kind>{FUTURE}|{MOVED}|{UNDECIDED})$")


class MoveNote(msgspec.Struct, frozen=True):
    """Marks a directory as a copy. It counts only if another directory has the name ``MOVED`` with this id."""

    move_id: str
    topic: str
    partition: int
    topic_id: TopicId

    @property
    def topic_partition(self) -> TopicPartition:
        """The partition that is moved."""
        return TopicPartition(self.topic, self.partition)

    def name(self, kind: str) -> str:
        """Return the name of one of the move's directories."""
        return move_name(self.topic_partition, self.move_id, kind)


def move_name(topic_partition: TopicPartition, move_id: str, kind: str) -> str:
    """Return the name of one of a move's directories. A long name of a topic is cut short."""
    suffix = f".{move_id}-{kind}"
    return str(topic_partition)[: NAME_BYTES_MAX - len(suffix)] + suffix


def parse_move_name(name: str) -> tuple[str, str] | None:
    """Return the id and the kind in the name of a move's directory, or None for any other name."""
    found = _NAME.search(name)
    return None if found is None else (found["id"], found["kind"])


def write_note(storage: Storage, directory: Path, note: MoveNote) -> None:
    """Write the note durably. Blocks. Raises OSError."""
    write_atomically(storage, directory / NOTE_FILE, msgspec.json.encode(note))


def read_note(storage: Storage, directory: Path) -> MoveNote | None:
    """Return the directory's note, or None if it has none. Raises OSError, and ValueError if the note is damaged."""
    try:
        return msgspec.json.decode(storage.read_bytes(directory / NOTE_FILE), type=MoveNote)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise ValueError(str(error)) from error


def remove_note(storage: Storage, directory: Path) -> None:
    """Let a copy count by itself, durably. Its name becomes durable first. Blocks. Raises OSError."""
    storage.sync_directory(directory.parent)
    storage.remove(directory / NOTE_FILE)
    storage.sync_directory(directory)
