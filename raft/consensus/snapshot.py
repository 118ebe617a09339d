"""Snapshot files of the Raft log: the state after one entry, which replaces the log up to it (Raft paper, section 7).

    snapshots/<index, 20 digits>.snapshot

    file    | magic "OTTLSNAP": 8s | version: u32 | length of meta: u32 | meta | state ... | crc: u32 |
              meta   msgpack [index, term, cluster id, feature level]; the cluster id is the hash of the founders,
                     and after a recovery also has the quorum's generation (peers/identity.py).
                     Version 2 adds [0, index of the voters' record, its content], the voters in effect at the index.
                     It is written only if the founders were replaced
              state  the state machine's own bytes
              crc    crc32c of everything before it

Integers are big-endian. A file is written under a temporary name, synced and renamed, and then its directory is synced.
So a file with its final name that fails the check was damaged later. The last two files are kept.
"""

import contextlib
import struct
from collections.abc import Generator
from pathlib import Path
from typing import Annotated, NamedTuple

import msgspec
import structlog

from ottla.common.failpoints import failpoint
from ottla.log.batch.checksum import crc32c
from ottla.log.environment.storage import Storage

from .voter_set import BadVoters, VoterRecord, VoterSet
from .wal import EntryId
from .wal_segments import file_numbers

log = structlog.get_logger(__name__)

MAX_SNAPSHOT_BYTES = 1 << 30
"""The largest snapshot that a node fetches from another one. It is in memory as a whole during that time."""

STEP_BYTES = 1 << 20
KEPT = 2
SNAPSHOT_DAMAGED = "OTTLA-SNAPSHOT-DAMAGED"

_MAGIC = b"OTTLSNAP"
_VERSION, _WITH_VOTERS = 1, 2
_HEAD = struct.Struct(">8sII")
_CRC = struct.Struct(">I")
_SUFFIX = ".snapshot"
_Number = Annotated[int, msgspec.Meta(ge=0)]


class SnapshotDamaged(Exception):
    """The data is not a complete, valid snapshot of this cluster. ``message`` is for the operator."""

    def __init__(self, message: str) -> None:
        super().__init__(f"{SNAPSHOT_DAMAGED}: {message}")
        self.code = SNAPSHOT_DAMAGED
        self.message = self.problem = message


class SnapshotId(NamedTuple):
    """Identity of a snapshot file: index and term of its last entry, its size in bytes, and its CRC."""

    index: int  # type: ignore[assignment]  # hides tuple.index, which is not used
    term: int
    size: int
    crc: int


class SnapshotMeta(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Index and term of a snapshot's last entry, its cluster, the feature level of its state, and the voters."""

    index: _Number
    term: _Number
    cluster_id: str
    feature_level: _Number
    generation: _Number = 0
    voters_index: _Number = 0  # 0: the founders
    voters: bytes = b""

    @property
    def voter_record(self) -> VoterRecord | None:
        """The voters as of the snapshot's last entry, or None if they are still the initial ones. Raises BadVoters."""
        return VoterRecord(self.voters_index, VoterSet.decoded(self.voters)) if self.voters_index else None


def snapshot_meta(entry_id: EntryId, cluster_id: str, feature_level: int, voters: VoterRecord) -> SnapshotMeta:
    """Build the header of a snapshot whose last entry is ``entry_id``. ``voters`` are those as of that entry."""
    record = voters.voters.encoded() if voters.index else b""
    return SnapshotMeta(entry_id.index, entry_id.term, cluster_id, feature_level, 0, voters.index, record)


class Snapshot(NamedTuple):
    """The checked content of a snapshot file."""

    id: SnapshotId
    meta: SnapshotMeta
    state: bytes


class RecoveredSnapshot(NamedTuple):
    """The newest valid snapshot found when the node starts, if any, and an error for each damaged newer one."""

    snapshot: Snapshot | None
    damaged: tuple[SnapshotDamaged, ...]


def encode_snapshot(meta: SnapshotMeta, *state: bytes) -> bytes:
    """Return the content of a snapshot file. ``state`` may come in pieces."""
    version = _WITH_VOTERS if meta.voters_index else _VERSION
    fields = msgspec.structs.astuple(meta)
    encoded = msgspec.msgpack.encode(fields if version == _WITH_VOTERS else fields[:4])
    parts = [_HEAD.pack(_MAGIC, version, len(encoded)), encoded, *state]
    crc = 0
    for part in parts:
        crc = crc32c(part, crc)
    return b"".join((*parts, _CRC.pack(crc)))


def decode_snapshot(data: bytes, cluster_id: str) -> Snapshot:
    """Check and decode the content of a snapshot file. Raises SnapshotDamaged."""
    if len(data) < _HEAD.size + _CRC.size:
        raise SnapshotDamaged(f"a snapshot of {len(data)} bytes is too short")
    (crc,) = _CRC.unpack_from(data, len(data) - _CRC.size)
    body = memoryview(data)[: -_CRC.size]
    if crc32c(body) != crc:
        raise SnapshotDamaged("its CRC is wrong")
    magic, version, length = _HEAD.unpack_from(data)
    if magic != _MAGIC or version not in (_VERSION, _WITH_VOTERS):
        raise SnapshotDamaged(
            f"this is no snapshot, or has version {version}; this release supports up to version {_WITH_VOTERS}"
        )
    try:
        meta = msgspec.msgpack.decode(body[_HEAD.size : _HEAD.size + length], type=SnapshotMeta)
        meta.voter_record  # noqa: B018  # raises if it cannot be read
    except (msgspec.MsgspecError, UnicodeDecodeError, BadVoters) as error:
        raise SnapshotDamaged(str(error)) from error
    if meta.cluster_id != cluster_id:
        raise SnapshotDamaged(f"it belongs to cluster {meta.cluster_id}, not to {cluster_id}")
    return Snapshot(SnapshotId(meta.index, meta.term, len(data), crc), meta, bytes(body[_HEAD.size + length :]))


class SnapshotStore:
    """The snapshot files of one voter. Every method blocks, and only one thread may call them at a time."""

    def __init__(self, directory: Path, storage: Storage, cluster_id: str) -> None:
        self._directory = directory
        self._storage = storage
        self._cluster_id = cluster_id

    def recover(self) -> RecoveredSnapshot:
        """Return the newest valid snapshot, and an error for each damaged newer one, which the caller must handle.

        The directory is synced first. An earlier run may have ended before syncing it, and the snapshot must be durable
        before the log drops the entries that it covers.
        """
        if self._storage.exists(self._directory):
            self._storage.sync_directory(self._directory)
        damaged: list[SnapshotDamaged] = []
        for index in reversed(self._indexes()):
            path = self._path(index)
            try:
                snapshot = decode_snapshot(self._storage.read_bytes(path), self._cluster_id)
                if snapshot.id.index != index:
                    raise SnapshotDamaged(f"its name is wrong: it ends with entry {snapshot.id.index}")
                return RecoveredSnapshot(snapshot, tuple(damaged))
            except SnapshotDamaged as damage:
                damaged.append(SnapshotDamaged(f"{path}: {damage.message}"))
        return RecoveredSnapshot(None, tuple(damaged))

    def save(self, data: bytes) -> Snapshot:
        """Validate an encoded snapshot and write it durably, then delete old snapshot files.

        Raises OSError, and SnapshotDamaged, which means that nothing has changed.
        """
        saving = self.saving(data)
        while True:
            try:
                next(saving)
            except StopIteration as end:
                saved: Snapshot = end.value
                return saved

    def saving(self, data: bytes) -> Generator[None, None, Snapshot]:
        """Do the same as ``save``, but in steps of at most 1 MiB, so that other users of the thread get a turn.

        No other snapshot may be saved, and ``recover`` may not be called, until the generator has ended.
        """
        snapshot = decode_snapshot(data, self._cluster_id)
        if not self._storage.exists(self._directory):
            self._storage.mkdir(self._directory)
            self._storage.sync_directory(self._directory.parent)
        path = self._path(snapshot.id.index)
        temporary = path.with_name(path.name + ".tmp")
        yield from self._write(temporary, data)
        self._install(temporary, path)
        return snapshot

    @failpoint("raft.snapshot_save")
    def _install(self, temporary: Path, path: Path) -> None:
        self._storage.replace(temporary, path)
        self._storage.sync_directory(self._directory)
        self._prune()

    def _write(self, path: Path, data: bytes) -> Generator[None]:
        self._storage.remove(path)
        file = self._storage.open(path, create=True)
        try:
            for first in range(0, len(data), STEP_BYTES):
                yield
                file.append(memoryview(data)[first : first + STEP_BYTES])
                file.sync()
        except OSError:
            with contextlib.suppress(OSError):
                self._storage.remove(path)
            raise
        finally:
            file.close()

    def _prune(self) -> None:
        for index in self._indexes()[:-KEPT]:
            self._storage.remove(self._path(index))

    def read(self, snapshot_index: int, offset: int, size: int) -> tuple[bytes, int] | None:
        """Return (up to ``size`` bytes from ``offset``, total file size) of a snapshot, or None if it is missing."""
        try:
            file = self._storage.open(self._path(snapshot_index))
        except FileNotFoundError:
            return None
        with contextlib.closing(file):
            return file.read(offset, size), file.size()

    def _indexes(self) -> list[int]:
        return file_numbers(self._storage, self._directory, _SUFFIX)

    def _path(self, index: int) -> Path:
        return self._directory / f"{index:020}{_SUFFIX}"


def judge_damage(found: RecoveredSnapshot) -> None:
    """Log an error for each damaged snapshot that recovery skipped. The Raft log still has their entries."""
    for damage in found.damaged:
        log.error(f"{damage}. This node continues, because its log has all entries after the snapshot before it.")
