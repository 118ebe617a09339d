"""The format of a deletion note, which schedules a deletion in tiered storage. See remote/deletion_notes.py."""

from collections.abc import Mapping
from typing import Literal

import msgspec

from .remote_pointer import RemotePointer

Reason = Literal["deleted", "turned off", "leftovers", "replaced", "taken over"]


class DeletionNote(msgspec.Struct, frozen=True, omit_defaults=True):
    """Schedules a topic's remote objects for deletion at ``due_ms``, with the data to restore them until then."""

    reason: Reason
    folder: str
    noted_ms: int
    due_ms: int
    topic: str = ""  # empty if it was deleted below feature level 4; the next four fields are empty then, too
    partitions: int = 0
    replication: int = 0  # also 0 if nobody has chosen it
    configs: Mapping[str, str] = {}
    pointers: Mapping[int, RemotePointer] = {}  # by partition; ``newest`` is the last part to bring back
    objects: tuple[str, ...] = ()  # empty for "deleted" and "taken over", which concern whole folders
