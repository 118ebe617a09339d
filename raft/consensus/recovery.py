"""Opening a voter's Raft log together with its snapshots at the start of the node."""

from pathlib import Path
from typing import NamedTuple

from ottla.log.environment.storage import Storage

from .snapshot import Snapshot, SnapshotDamaged, SnapshotStore, judge_damage
from .wal import SEGMENT_BYTES, EntryId, WriteAheadLog
from .wal_format import WalDamaged

_LEFT = "left"
"""An empty file in a Raft directory whose node has become an observer."""
_WENT_BACK = "went-back"
"""An empty file in a Raft directory whose log lacks entries that its node has acknowledged."""


def takes_part(directory: Path, storage: Storage, *, is_founder: bool) -> bool:
    """Return whether a node was a voter or learner when it stopped. Blocks.

    A learner counts, too: the record with its vote may be in its log, and a candidate may need its response.
    """
    has_log = storage.exists(directory / "wal") or is_founder
    return has_log and not storage.exists(directory / _LEFT) and not has_gone_back(directory, storage)


def has_gone_back(directory: Path, storage: Storage) -> bool:
    """Return whether a node was found to lack acknowledged entries, and has not got them again. Blocks."""
    return storage.exists(directory / _WENT_BACK)


def record_role(directory: Path, storage: Storage, *, takes_part: bool, went_back: bool = False) -> None:
    """Record durably whether the node is a voter or learner, or an observer. Blocks. Raises OSError."""
    if takes_part:
        storage.remove(directory / _LEFT)
        storage.remove(directory / _WENT_BACK)
    else:
        storage.open(directory / (_WENT_BACK if went_back else _LEFT), create=True).close()
    storage.sync_directory(directory)


class OpenedLog(NamedTuple):
    """The recovered log and snapshot. The log has the snapshot's last entry, or starts right after it."""

    wal: WriteAheadLog
    snapshot: Snapshot | None


def open_log(
    directory: Path, storage: Storage, store: SnapshotStore, *, segment_bytes: int = SEGMENT_BYTES
) -> OpenedLog:
    """Recover the snapshots, then the log on top of the newest valid one. Blocks.

    A damaged newer snapshot is only logged if the log still reaches back to an older one, or to its beginning. Raises
    SnapshotDamaged, WalDamaged and OSError.
    """
    found = store.recover()
    snapshot = found.snapshot
    entry_id = EntryId(snapshot.id.index, snapshot.id.term) if snapshot is not None else None
    try:
        wal = WriteAheadLog.open(directory, storage, entry_id, segment_bytes=segment_bytes)
    except WalDamaged as damage:
        if found.damaged:
            raise SnapshotDamaged(f"{found.damaged[0].message}. {damage.message}") from damage
        raise
    judge_damage(found)
    return OpenedLog(wal, snapshot)
