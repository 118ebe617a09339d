"""A node's Raft directory at startup: its recorded role, opening the log and snapshots, and handling damage."""

from pathlib import Path
from typing import NamedTuple

from ottla.log.environment.storage import Storage

from .snapshot import Snapshot, SnapshotDamaged, SnapshotStore, judge_damage
from .wal import SEGMENT_BYTES, EntryId, WriteAheadLog
from .wal_format import WalDamaged
from .wal_segments import made_path

_LEFT = "left"
"""An empty file in a Raft directory whose node has become an observer."""
_WENT_BACK = "went-back"
"""An empty file in a Raft directory whose log lacks entries that its node has acknowledged."""
DAMAGED = "damaged"
"""A directory in a Raft directory, with the last log and snapshots that were found damaged."""


def takes_part(directory: Path, storage: Storage, *, is_founder: bool) -> bool:
    """Return whether a node was a voter or learner when it stopped. Blocks.

    A learner counts, too: its log may have the record that makes it a voter, and a candidate may need its vote.
    """
    has_log = storage.exists(directory / "wal") or is_founder
    return has_log and not storage.exists(directory / _LEFT) and not has_gone_back(directory, storage)


def has_gone_back(directory: Path, storage: Storage) -> bool:
    """Return whether the file ``went-back`` exists: the node has lost acknowledged entries, and must not vote."""
    return storage.exists(directory / _WENT_BACK)


def record_role(directory: Path, storage: Storage, *, takes_part: bool, went_back: bool = False) -> None:
    """Record durably whether the node takes part in Raft or only observes. Blocks. Raises OSError."""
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

    If a newer snapshot is damaged, recovery still succeeds, provided that the Raft log reaches back to an older
    snapshot or to its first entry. Raises SnapshotDamaged, WalDamaged and OSError.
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


def find_damage(
    directory: Path, storage: Storage, cluster_id: str, *, has_voted: bool
) -> WalDamaged | SnapshotDamaged | None:
    """Return why the files in a Raft directory cannot be used, or None. Blocks. Raises OSError.

    ``has_voted`` is true if the node is known to have had a log.
    """
    wal = directory / "wal"
    if not storage.exists(wal) and not storage.exists(made_path(wal)):
        is_lost = has_voted and not has_gone_back(directory, storage)
        return WalDamaged(f"{wal} is missing.") if is_lost else None
    try:
        open_log(wal, storage, SnapshotStore(directory / "snapshots", storage, cluster_id)).wal.close()
    except (WalDamaged, SnapshotDamaged) as damage:
        return damage
    return None


def set_aside(directory: Path, storage: Storage) -> None:
    """Move a damaged Raft log and its snapshots away, so that the node starts as an observer. Blocks. Raises OSError.

    The file ``went-back`` records that the node may have forgotten its votes. A restart finishes an interrupted call.
    """
    storage.mkdir(directory, private=True)
    storage.sync_directory(directory.parent)
    record_role(directory, storage, takes_part=False, went_back=True)
    storage.mkdir(directory / DAMAGED)
    for name in ("snapshots", "wal"):
        if storage.exists(directory / name):
            if storage.exists(directory / DAMAGED / name):
                storage.remove_tree(directory / DAMAGED / name)
            storage.replace(directory / name, directory / DAMAGED / name)
    storage.sync_directory(directory / DAMAGED)
    storage.remove(made_path(directory / "wal"))
    storage.sync_directory(directory)
