"""A copy of the metadata on an observer's disk. If all voters are lost, an operator can begin a new quorum with it.

``copy.snapshot`` has the format of a voter's snapshots (snapshot.py). The observer itself never starts from it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import structlog

from ottla.log.environment.storage import Storage
from ottla.log.partition.checkpoint import write_atomically

from ..consensus.barrier import RunSync
from ..consensus.snapshot import (
    Snapshot,
    SnapshotDamaged,
    SnapshotMeta,
    decode_snapshot,
    encode_snapshot,
    snapshot_meta,
)
from ..consensus.snapshot_manager import Captured
from ..consensus.wal import EntryId
from .log_position import LogPosition

log = structlog.get_logger(__name__)

INTERVAL_S = 60.0
"""Seconds between two copies. Without changes there is no new one."""
FILE = "copy.snapshot"
NOTHING = EntryId(0, 0)
FIRST_ENTRY = 1
"""Index of the entry with which every log begins. It has no effect on the metadata."""


def read_copy(directory: Path, storage: Storage, cluster_id: str) -> Snapshot | None:
    """Read an observer's ``copy.snapshot``, or return None if it is missing. Blocks. Raises SnapshotDamaged."""
    path = directory / FILE
    return decode_snapshot(storage.read_bytes(path), cluster_id) if storage.exists(path) else None


class ObserverSnapshots:
    """Writes the metadata to ``copy.snapshot`` periodically while the node is an observer.

    ``get_position`` returns the node's position in the log, or None if it is not an observer now. ``capture`` returns
    the state at that position.
    """

    def __init__(
        self,
        *,
        directory: Path,
        storage: Storage,
        cluster_id: str,
        get_position: Callable[[], LogPosition | None],
        capture: Callable[[], Captured],
        run_blocking: RunSync,
        sleep: Callable[[float], Awaitable[None]] = asyncio.sleep,
    ) -> None:
        self._directory = directory
        self._storage = storage
        self._cluster_id = cluster_id
        self._get_position = get_position
        self._capture = capture
        self._run_blocking = run_blocking
        self._sleep = sleep
        self._saved: EntryId | None = None  # the last entry of the copy on disk, once it is known

    async def run(self) -> None:
        """Write a copy now, and after each interval in which the metadata changed. Runs until cancelled."""
        while True:
            try:
                await self.save()
            except OSError as problem:  # the node itself does not need the copy
                log.warning(f"the disk has no new snapshot of the metadata: {problem}")
            await self._sleep(INTERVAL_S)

    async def newest(self) -> EntryId:
        """Return the id of the newest Raft entry that this node's metadata covers, in memory or in the saved copy."""
        if self._saved is None:
            self._saved = await self._run_blocking(self._find)
        position = self._get_position()
        return self._saved if position is None or position.entry.index < self._saved.index else position.entry

    async def save(self) -> None:
        """Write the current metadata to ``copy.snapshot``, unless that file is as new or newer. Raises OSError.

        If the node restarts and reaches no voter, its metadata is empty and must not replace the only copy left.
        """
        newest, position = await self.newest(), self._get_position()
        if position is None or position.entry != newest or newest == self._saved or newest.index <= FIRST_ENTRY:
            return
        captured = self._capture()
        meta = snapshot_meta(position.entry, self._cluster_id, captured.feature_level, position.voters)
        await self._run_blocking(lambda: self._write(meta, captured))
        self._saved = position.entry

    def _find(self) -> EntryId:
        try:
            found = read_copy(self._directory, self._storage, self._cluster_id)
        except SnapshotDamaged as damage:
            log.warning(f"the snapshot of the metadata is damaged, and will be replaced: {damage}")
            found = None
        return NOTHING if found is None else EntryId(found.id.index, found.id.term)

    def _write(self, meta: SnapshotMeta, captured: Captured) -> None:
        state = captured.encode()
        data = encode_snapshot(meta, *([state] if isinstance(state, bytes) else state))
        if not self._storage.exists(self._directory):
            self._storage.mkdir(self._directory, private=True)  # the metadata has keys by which passwords are checked
            self._storage.sync_directory(self._directory.parent)
        write_atomically(self._storage, self._directory / FILE, data)
