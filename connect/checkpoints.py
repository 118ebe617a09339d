"""The checkpoint of a sink, which the runtime creates and interprets, and which a sink only stores."""

from enum import StrEnum
from typing import NamedTuple

import msgspec

from ottla.client.spi.origins import Position

from .errors import CheckpointConflict

LOST = -1
"""The offset of a loaded checkpoint whose records the destination no longer has.

``Sink.write`` returns it for a partition whose checkpoint it has no place for, as before a table exists.
"""
EPOCH_OFFSETS = 10**15


class Strategy(StrEnum):
    """How a sink avoids repeated records: the value of ``Sink.checkpoint_strategy``."""

    GROUP_OFFSETS = "group-offsets"
    """It does not. It resumes at the offsets of its group, so it may get its last batch again."""
    STORED_CHECKPOINT = "stored-checkpoint"
    """It stores ``Batch.checkpoints`` atomically with the records, and returns them from ``load_checkpoints``."""
    RECORD_IDS = "record-ids"
    """It resumes at the offsets of its group, and its destination ignores a ``Batch.record_id`` that it has seen."""


class Checkpoint(msgspec.Struct, frozen=True, omit_defaults=True):
    """How far a sink has written one input partition. Store ``str(checkpoint)``, and read it with ``parse``."""

    topic: str
    partition: int
    offset: int  # after the last written record
    # A position of an earlier release leaves empty what it does not know of the next five fields.
    topic_id: str = ""
    history: str = ""  # changes when a failback or resync replaces records of a topic that keeps its id
    owner: str = ""  # the connector's name
    destination: str = ""  # two digests, by which a renamed sink differs from a second one
    transforms: str | None = None
    slot: int = 0  # numbers the sinks that write this partition to one destination
    epoch: int = 0  # counts the rewinds, after which offsets are written again
    is_adopted: bool = False  # whether output that names no checkpoint is this sink's own
    id_suffixes: tuple[tuple[int, str], ...] = ()  # of record ids, each with its first offset
    # What a destination without transactions adds when it loads a checkpoint:
    partial_end: int = 0  # an interrupted write may have stored records up to here
    output_end: int | None = None  # where the remaining files end, if the last one is missing
    term: int = 0  # only release 0.5.0 has written it
    drill_fork: int | None = None  # in a drill, the offset from which its records differ from the primary's
    position: Position | None = None  # the topic's timelines, and the last record that was written
    id_salt: str = ""  # by which the record ids differ from those of other sinks
    timed_from: int = 0  # the ids of earlier records are those of an earlier release, which had no timestamps
    # The timelines that the destination has beyond ``position`` since a rewind, each with the end of its records there.
    abandoned: tuple[tuple[str, int], ...] = ()

    @classmethod
    def parse(cls, text: str | bytes) -> "Checkpoint":
        """Return the checkpoint whose ``str`` is ``text``."""
        return msgspec.json.decode(text, type=cls)

    def __str__(self) -> str:
        return msgspec.json.encode(self).decode()

    @property
    def key(self) -> str:
        """The name under which to store it, of at most 300 characters."""
        return f"{self.topic}/{self.partition}/{self.slot}"

    @property
    def kept(self) -> int:
        """The offset up to which the destination still has its output."""
        return self.offset if self.output_end is None else self.output_end

    def sequence(self, offset: int) -> int:
        """Return a number for an offset that grows even across rewinds. Before the first one, it is the offset."""
        return self.epoch * EPOCH_OFFSETS + offset


def is_same_writer(one: Checkpoint, other: Checkpoint) -> bool:
    """Whether the offsets of two checkpoints are comparable."""
    return all(getattr(one, name) == getattr(other, name) for name in ("key", "topic_id", "history", "owner", "epoch"))


class CheckpointUpdate(NamedTuple):
    """A write replaces ``expected``, which is None at the first write, by ``new``. Both have the same ``key``."""

    expected: Checkpoint | None
    new: Checkpoint

    def check(self, stored: Checkpoint | None) -> None:
        """Raise CheckpointConflict unless ``stored``, which the destination has under the key, is the expected one."""
        expected = self.expected
        if stored is not expected and not (
            stored and expected and is_same_writer(stored, expected) and stored.offset == expected.offset
        ):
            raise CheckpointConflict(f"the checkpoint of {self.new.topic}-{self.new.partition} has changed")


def written_offset(update: CheckpointUpdate, stored: Checkpoint | None) -> int:
    """Return the offset below which a sink that writes a batch in several steps must skip records.

    An earlier attempt or another task may have advanced the checkpoint. Any other change raises CheckpointConflict.
    """
    if stored and is_same_writer(stored, update.new) and stored.offset > getattr(update.expected, "offset", LOST):
        return stored.offset
    update.check(stored)
    return min(stored.offset, update.new.offset) if stored else 0
