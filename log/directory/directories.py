"""All log directories of a node (``log.dirs``). If one fails, the others stay in service (KIP-112).

A partition is in one directory; a new one is created where the fewest are, avoiding ``full`` ones. Until the node has
registered, a partition that is in none of the directories may be lost rather than new: it may have been in a log
directory that could not be opened, or that was lost or replaced.

A directory that appears at the path of another one may be a new disk, or the mount point of a disk that is not mounted.
Lost replicas are recreated there at once, since they have other copies. New partitions avoid it for ``PROBATION_MS``: a
later mount would hide their records.
"""

import asyncio
import base64
import hashlib
import logging
import threading
from collections import Counter
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from ottla.common.clock import Clock
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking
from ottla.common.tasks import cancel_and_wait

from ..config import LogConfig
from ..environment.storage import File, Storage
from ..errors import LogError, StorageFailed, StorageFull
from ..model import BrokerEpoch, Offset, TopicId, TopicIdPartition, TopicPartition
from ..partition.checkpoint import write_atomically
from ..partition.data_directory import NO_SPACE, DataDirectory
from ..partition.journal import NoSpaceToReplay
from ..partition.journal_format import stored_writes
from ..partition.partition_log import PartitionLog
from ..partition.producer_state import EXPIRATION_MIN_MS, EXPIRATION_MS
from ..partition.recent_batches import RecentBudget
from .interrupted_moves import InterruptedMoves
from .manager import RESERVE_BYTES, LogManager, Quarantined, Removals, Stray, release_ballast
from .trash import NOT_TRASHED, Trashed

# --- directory identity -----------------------------------------------------------------------------------------------
# The identity of log directories: ``meta.properties`` as in Kafka (KIP-858), and the list of a node's directories.
#
# A node remembers its directories by their ids, to notice one that comes back empty or is replaced by another.
# Otherwise a replica that lost its records would not know it, and could become leader.

META_FILE = "meta.properties"
KNOWN_FILE = "log-directories.json"


class ForeignDirectory(LogError):
    """A log directory belongs to another node or another cluster."""

    code = "INVALID_REQUEST"


class DirectoryOwner(NamedTuple):
    """The node that a log directory belongs to."""

    cluster_id: str
    node_id: int


class KnownDirectories(msgspec.Struct, omit_defaults=True):
    """The content of ``log-directories.json``: the log directories that the node had in its last run."""

    directories: dict[str, str]  # path by id
    replacements: dict[str, int] = {}  # by id: when a directory was found at the path of another one, in ms
    unopened: list[str] = []  # the ids of those that could not be opened


def claim(storage: Storage, path: Path, owner: DirectoryOwner, now_ms: int) -> tuple[str, bool]:
    """Check or write a directory's ``meta.properties``. Returns the directory id and whether the file was damaged.

    A missing or incomplete file is written with a new id. Blocks. Raises ForeignDirectory and OSError.
    """
    file = path / META_FILE
    exists = storage.exists(file)
    directory_id, whose = _read(storage.read_bytes(file) if exists else b"")
    if directory_id and whose == owner:
        return directory_id, False
    if directory_id and whose is not None:
        raise ForeignDirectory(
            f"{path} belongs to node {whose.node_id} of cluster {whose.cluster_id}, but this is node {owner.node_id} "
            f"of {owner.cluster_id}; check the mounts, or use another directory in log.dirs. To reuse this one, move "
            f"its files aside, {META_FILE} included: they may have records that no other node has"
        )
    directory_id = _new_id(path, owner, now_ms)
    lines = {"cluster.id": owner.cluster_id, "directory.id": directory_id, "node.id": owner.node_id, "version": 1}
    text = "".join(f"{key}={value}\n" for key, value in lines.items())
    write_atomically(storage, file, text.encode())
    return directory_id, exists


def _new_id(path: Path, owner: DirectoryOwner, now_ms: int) -> str:
    """Return a new directory id of 22 characters, as in Kafka. It hashes the time, so a replaced disk gets another."""
    digest = hashlib.blake2b(f"{owner.cluster_id} {owner.node_id} {path} {now_ms}".encode(), digest_size=16).digest()
    return base64.urlsafe_b64encode(digest).decode().rstrip("=")


def _read(data: bytes) -> tuple[str, DirectoryOwner | None]:
    """Parse ``meta.properties`` into (directory id, owner). A missing id is "", and a missing owner None."""
    lines = (line.partition("=") for line in data.decode(errors="replace").splitlines() if not line.startswith("#"))
    found = {key.strip(): value.strip() for key, _, value in lines}
    cluster_id, node_id = found.get("cluster.id"), found.get("node.id", "")
    owner = DirectoryOwner(cluster_id, int(node_id)) if cluster_id and node_id.isdecimal() else None
    return found.get("directory.id", ""), owner


def read_known(storage: Storage, data: Path) -> KnownDirectories:
    """Return the log directories of the node's last run; empty if the file is missing or damaged. Blocks."""
    try:
        return msgspec.json.decode(storage.read_bytes(data / KNOWN_FILE), type=KnownDirectories)
    except FileNotFoundError, msgspec.MsgspecError, UnicodeDecodeError:
        return KnownDirectories({})


def write_known(storage: Storage, data: Path, known: KnownDirectories) -> None:
    """Durably store the list of the node's log directories, for ``read_known``. Blocks. Raises OSError."""
    write_atomically(storage, data / KNOWN_FILE, msgspec.json.encode(known))


# --- directories ------------------------------------------------------------------------------------------------------

logger = logging.getLogger(__name__)

PROBATION_MS = 24 * 3600 * 1000


class LogDirectories:
    """The partition logs of several directories, with the interface of a LogManager.

    ``broken`` has the directories that could not be opened, with the reason. ``lost`` has directories that the node
    once had and that are gone. ``unused`` has the files that moves of an earlier run have left, which may be deleted.
    ``returned`` has the directories that the last run regarded as lost, such as those of a disk that was not mounted.
    """

    def __init__(
        self,
        managers: Sequence[LogManager],
        broken: Mapping[Path, str],
        lost: Sequence[str],
        remember: Callable[[], None],
        unused: Sequence[Path] = (),
        returned: Sequence[LogManager] = (),
        on_probation: Callable[[LogManager], bool] = lambda _: False,
        free_ballast: Callable[[], None] = lambda: None,
        journaled_in: Callable[[Path], set[bytes] | None] = lambda _: None,
    ) -> None:
        """``remember`` stores the list of directories. It is called only once the quorum knows which logs are lost.

        ``on_probation`` returns whether a directory has recently replaced another. ``free_ballast`` deletes the
        placeholder file that reserves space for a full disk. ``journaled_in`` returns the names of the logs with
        entries in the journal of a lost directory, or None if that cannot be read.
        """
        assert managers
        self._journaled_in = journaled_in
        self.on_probation = on_probation
        self.free_ballast = free_ballast
        self._remember = remember
        self.managers = list(managers)
        self.broken = dict(broken)
        self.lost = list(lost)
        self.unused = list(unused)
        self.returned = list(returned)
        self.full: frozenset[LogManager] = frozenset()  # new partitions avoid them; the broker sets this
        self.on_failed: Callable[[LogManager], None] = lambda manager: None
        self._has_clean_directory = False  # the last run has stopped cleanly in at least one
        self._registered = False  # once true, a partition without a directory is new
        self._lock = threading.Lock()  # several executors open logs
        self._homes: dict[TopicPartition, LogManager] = {}
        topic_ids: dict[TopicPartition, TopicId | None] = {}
        for manager in reversed(self.managers):
            if manager not in self.returned:
                topic_ids |= (found := manager.on_disk())
                self._homes.update(dict.fromkeys(found, manager))
        for manager in self.returned:
            for name, topic_id in manager.on_disk().items():
                # A log that has replaced it counts, unless that is still empty and belongs to the same topic.
                home = self._homes.get(name)
                if home is None or (topic_ids.get(name) in (topic_id, None) and not home.was_written(name)):
                    self._homes[name] = manager
        self._held = Counter(self._homes.values())  # partitions by directory; changes with ``_homes``, under the lock

    @classmethod
    def open(
        cls,
        storage: Storage,
        data: Path,
        paths: Sequence[Path],
        owner: DirectoryOwner,
        clock: Clock,
        rng: RandomSource,
        reserve_bytes: int = RESERVE_BYTES,
        producer_expiration_ms: int = EXPIRATION_MS,
        producer_expiration_min_ms: int = EXPIRATION_MIN_MS,
    ) -> "LogDirectories":
        """Open each directory and create those that do not exist. Blocks.

        Raises ForeignDirectory, CorruptCheckpoint if the file that records a move between directories is damaged, and
        StorageFailed if no directory can be opened or such a move cannot be finished. If free space would let one be
        opened, it raises StorageFull instead.
        """
        stored = read_known(storage, data)
        known, present = stored.directories, dict[str, str]()
        replacements = dict(stored.replacements)
        ids: dict[LogManager, str] = {}
        managers: list[LogManager] = []
        returned: list[LogManager] = []
        broken: dict[Path, str] = {}
        errors: list[OSError] = []
        recent_budget = RecentBudget()
        for path in paths:
            try:
                manager = LogManager(
                    storage,
                    path,
                    clock,
                    rng,
                    reserve_bytes,
                    producer_expiration_ms=producer_expiration_ms,
                    producer_expiration_min_ms=producer_expiration_min_ms,
                    recent_budget=recent_budget,
                    others=paths,
                )
                was_claimed = storage.exists(path / META_FILE)
                directory_id, was_damaged = claim(storage, path, owner, clock.now_ms())
            except OSError as error:
                broken[path] = error.strerror or str(error)
                errors.append(error)
                continue
            if was_damaged:
                manager.damaged_files.append(f"{path / META_FILE}: the file is incomplete")
            present[directory_id] = str(path)
            managers.append(manager)
            ids[manager] = directory_id
            manager.was_absent = directory_id in stored.unopened
            if directory_id not in known and str(path) in known.values():
                replacements[directory_id] = clock.now_ms()
            if was_claimed and not was_damaged and known and directory_id not in known:
                returned.append(manager)
                manager.was_absent = True
        if not managers:
            raise _none_opened(broken, errors)
        unopened = {str(path) for path in broken}
        lost = [path for directory_id, path in known.items() if directory_id not in present and path not in unopened]
        kept = {directory_id: path for directory_id, path in known.items() if path in unopened}
        moves = InterruptedMoves(storage, managers, any_broken=bool(broken), any_lost=bool(lost))
        try:
            moves.resolve()
        except OSError as error:
            raise StorageFailed(f"a move between log directories cannot be finished: {error}") from error

        def is_recent(directory_id: str) -> bool:
            return directory_id in replacements and clock.now_ms() < replacements[directory_id] + PROBATION_MS

        def remember() -> None:
            moves.losses_reported()
            now = kept | present
            recent = {each: replacements[each] for each in now if is_recent(each)}
            if stored != KnownDirectories(now, recent, sorted(kept)):
                write_known(storage, data, KnownDirectories(now, recent, sorted(kept)))

        def free_ballast() -> None:
            with suppress(OSError):  # the write that needs the space reports the error
                if release_ballast(storage, data):
                    logger.warning("the disk is full, so the ballast file in %s was deleted to remove records", data)

        on_probation, journaled_in = lambda m: is_recent(ids[m]), partial(_journaled_in, storage, paths)
        return cls(managers, broken, lost, remember, moves.unused, returned, on_probation, free_ballast, journaled_in)

    @property
    def healthy(self) -> list[LogManager]:
        return [manager for manager in self.managers if manager.failed is None]

    @property
    def failed(self) -> LogError | None:
        return None if self.healthy else self.managers[0].failed

    @property
    def failed_count(self) -> int:
        return len(self.broken) + len(self.managers) - len(self.healthy)

    @property
    def unsynced_bytes(self) -> int:
        return sum(manager.unsynced_bytes for manager in self.managers)

    @property
    def appended_bytes(self) -> int:
        return sum(manager.appended_bytes for manager in self.managers)

    @property
    def quarantined(self) -> list[Quarantined]:
        """Logs that were found damaged or missing since the node started."""
        return [lost for manager in self.managers for lost in manager.quarantined]

    @property
    def damaged_files(self) -> list[str]:
        """A message for each file that was found damaged when the node started, and that will be rewritten."""
        return [problem for manager in self.managers for problem in manager.damaged_files]

    @property
    def lost_tails(self) -> set[TopicPartition]:
        """The open logs that may lack their last acknowledged records, until ``damage_reported``."""
        return {name for manager in self.managers for name in manager.lost_tails}

    def set_power_was_lost(self, lost: bool) -> None:
        """Record whether the last run's unsynced writes may be lost. Blocks. Raises OSError.

        Call this after ``read_clean_shutdown``, and before any log is opened. If a directory is gone, an operator may
        have moved its logs into the others, without the last records in its journal.
        """
        for manager in self.managers:
            manager.power_was_lost = lost or manager.was_absent
        for path in self.lost if lost else ():
            journaled = self._journaled_in(Path(path))
            if journaled is not None or not self._has_clean_directory:
                for manager in self.managers:
                    manager.doubt_unknown_logs(journaled)

    # Logs

    def logs(self) -> list[PartitionLog]:
        return [log for manager in self.healthy for log in manager.logs()]

    def get(self, topic_partition: TopicPartition) -> PartitionLog | None:
        home = self._homes.get(topic_partition)
        return None if home is None else home.get(topic_partition)

    def get_or_create(
        self,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig = LogConfig(),  # noqa: B008 - frozen
    ) -> PartitionLog:
        """Return the partition's log as LogManager.get_or_create does.

        Also raises StorageFailed if the log may be in a directory that could not be opened.
        """
        with self._lock:
            home = self._homes.get(topic_partition)
            if home is None:
                home = self._homes[topic_partition] = self._choose_directory(topic_partition, topic_id)
                self._held[home] += 1
        if home.failed is not None:
            raise StorageFailed(f"{home.path}: {home.failed}")
        return home.get_or_create(topic_partition, topic_id, config)

    def undelete(self, name: TopicPartition, topic_id: TopicId, old_id: TopicId, end: Offset) -> None:
        """Call ``LogManager.undelete`` in the directory that has the log."""
        key = TopicIdPartition(old_id, name.partition)
        with self._lock:
            home = self._homes.get(name)
            if holder := next((each for each in self.healthy if each.trash.whole_log(key)), None):
                self._held.subtract([home] if home else [])
                home = self._homes[name] = holder
                self._held[home] += 1
        if home is not None:
            home.undelete(name, topic_id, old_id, end)

    def _choose_directory(self, topic_partition: TopicPartition, topic_id: TopicId) -> LogManager:
        if not self._registered and self.broken:
            where = ", ".join(f"{path} ({problem})" for path, problem in self.broken.items())
            raise StorageFailed(f"{topic_partition} may be in {where}; repair the disk, then restart the node")
        if not self.healthy:
            raise StorageFailed("every log directory has failed; repair a disk, then restart the node")
        if self._registered or not self.lost:
            return min(self._for_new_partitions(), key=lambda each: (each in self.full, self._held[each]))
        home = min(self.healthy, key=self._held.__getitem__)
        home.note_missing(topic_partition, topic_id, f"{', '.join(self.lost)} is gone, and it may have been there")
        return home

    def _for_new_partitions(self) -> list[LogManager]:
        """Return the healthy directories for new partitions. One that recently replaced another is the last resort."""
        healthy = self.healthy
        proven = [manager for manager in healthy if not self.on_probation(manager)]
        if len(proven) == len(healthy):
            return healthy
        return [manager for manager in proven if _has_space(manager)] or healthy

    def path_of(self, topic_partition: TopicPartition) -> Path | None:
        home = self._homes.get(topic_partition)
        return None if home is None else home.path

    def home_of(self, topic_partition: TopicPartition) -> LogManager | None:
        return self._homes.get(topic_partition)

    def move_log(self, log: PartitionLog, target: LogManager, files: Sequence[File]) -> None:
        """Switch a log to its copy in ``target``. See ``PartitionLog.continue_in``."""
        self._homes[log.topic_partition].move_log(log, target, files)
        with self._lock:
            self._held[self._homes[log.topic_partition]] -= 1
            self._held[target] += 1
            self._homes[log.topic_partition] = target

    def keep_segments(self, name: TopicPartition, segments: Sequence[Path]) -> Path:
        """Copy segment files into a new quarantined directory, and return its path. Blocks. Raises OSError."""
        if (home := self._homes.get(name)) is None:
            raise FileNotFoundError(f"{name} was removed")
        return home.keep_segments(name, segments)

    def quarantine_log(self, topic_partition: TopicPartition, topic_id: TopicId, error: LogError) -> None:
        """Quarantine a damaged log, so that an empty one can replace it. Blocks."""
        self._homes[topic_partition].quarantine_log(topic_partition, topic_id, error)

    def high_watermark(self, topic_partition: TopicPartition) -> Offset:
        """Return the last checkpointed high watermark; 0 if there is none."""
        home = self._homes.get(topic_partition)
        return Offset(0) if home is None else home.high_watermark(topic_partition)

    def rename_strays(self, current: Mapping[TopicPartition, TopicId], trashed: Trashed = NOT_TRASHED) -> list[Path]:
        """Rename as strays the partition directories whose name or topic id is not in ``current``. Returns new paths.

        If two log directories have the same partition, the copy that is not in use is renamed too.
        """
        renamed: list[Path] = []
        for manager in self.healthy:
            here = {name: topic_id for name, topic_id in current.items() if self._homes.get(name) is manager}
            renamed += manager.rename_strays(here, trashed)
        return renamed

    def forget_removed(self, current: Container[TopicPartition]) -> None:
        self._each(lambda manager: manager.forget_removed(current))

    def remove(self, *names: TopicPartition, trashed: Trashed = NOT_TRASHED) -> Removals:
        """Close logs and rename their directories, after their topics were deleted or their replicas moved away."""
        with self._lock:
            homes = {name: self._homes.pop(name) for name in names if name in self._homes}
            self._held.subtract(homes.values())
        outcomes: Removals = {}
        for manager in self.managers:
            outcomes |= manager.remove(*(name for name, home in homes.items() if home is manager), trashed=trashed)
        return outcomes

    def strays(self) -> list[Stray]:
        return [stray for manager in self.healthy for stray in manager.strays()]

    def delete_stray(self, stray: Stray) -> None:
        """Delete the files of a removed replica. Blocks. After an OSError, call it again."""
        for manager in self.managers:
            if manager.path == stray.path.parent:
                manager.delete_stray(stray)

    # Checkpoints and shutdown

    def checkpoint_high_watermarks(self, high_watermarks: Mapping[TopicPartition, Offset]) -> None:
        """Write each healthy directory's high watermarks to its checkpoint file. Call it from an executor."""
        for manager in self.healthy:
            manager.checkpoint_high_watermarks(
                {name: mark for name, mark in high_watermarks.items() if self._homes.get(name) is manager}
            )

    def checkpoint_log_starts(self) -> None:
        """Write the log start offsets of every directory. Call it from an executor.

        On a full disk this frees the reserved space (``free_ballast``), since deleting records needs this checkpoint.
        """
        try:
            self._each(LogManager.checkpoint_log_starts)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise
            self.free_ballast()
            self._each(LogManager.checkpoint_log_starts)

    def damage_reported(self) -> None:
        """Record that the quorum has been told which logs are lost. Blocks.

        From now on, a partition that no directory has counts as new, not lost.
        """
        self._registered = True
        self._each(LogManager.damage_reported)
        self._remember()

    def read_clean_shutdown(self) -> BrokerEpoch | None:
        """Return the broker epoch of the last run if it stopped cleanly in all directories, otherwise None."""
        epochs = {manager.read_clean_shutdown() for manager in self.managers}
        self._has_clean_directory = epochs != {None}
        return epochs.pop() if len(epochs) == 1 and not self.broken and not self.lost else None

    def write_clean_shutdown(self, broker_epoch: BrokerEpoch) -> None:
        """Close all logs and write the clean-shutdown files. Raises StorageFailed if a directory fails meanwhile."""
        for manager in self.healthy:
            manager.write_clean_shutdown(broker_epoch)

    def close(self) -> None:
        """Close all files without syncing them."""
        for manager in self.managers:
            manager.close()

    def measure_space(self) -> list[DataDirectory]:
        """Check whether the disks are full, and return the state of each healthy directory."""
        return [state for manager in self.healthy for state in manager.measure_space()]

    def smallest_disk_bytes(self) -> int:
        """Return the size of the smallest file system. Raises OSError."""
        return min(manager.smallest_disk_bytes() for manager in self.healthy or self.managers)

    def usable_bytes(self) -> int:
        """Return the free bytes above the reserve in the fullest healthy directory, or 0 if none is healthy."""
        return min((manager.usable_bytes() for manager in self.healthy), default=0)

    def _each(self, work: Callable[[LogManager], None]) -> None:
        for manager in self.healthy:
            work(manager)

    # Flushing

    async def run_flusher(self, run_in_executor: RunBlocking) -> None:
        """Run each directory's flusher until cancelled or until all directories have failed.

        ``on_failed`` is called for each directory that fails while others continue.
        """
        tasks = {asyncio.ensure_future(manager.run_flusher(run_in_executor)): manager for manager in self.managers}
        waiting: set[asyncio.Future[None]] = set(tasks)
        try:
            while waiting:
                done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
                for task in done:
                    task.result()
                    if waiting:
                        self.on_failed(tasks[task])  # type: ignore[index]
        finally:
            await cancel_and_wait(*tasks)

    @property
    def has_capacity(self) -> bool:
        """Whether every directory is healthy and below its limit of unsynced bytes."""
        managers = self.managers
        return managers[0].has_capacity if len(managers) == 1 else all(manager.has_capacity for manager in managers)

    def capacity_check(self) -> Callable[[], bool]:
        return self.managers[0].capacity_check() if len(self.managers) == 1 else lambda: self.has_capacity

    async def wait_for_capacity(self) -> None:
        """Wait until each healthy directory is below its unsynced bytes limit. Raises StorageFailed if all failed."""
        for manager in self.healthy or self.managers[:1]:
            try:
                await manager.wait_for_capacity()
            except StorageFailed:
                if not self.healthy:
                    raise

    def enable_journal(self) -> None:
        for manager in self.managers:
            manager.enable_journal()

    def wake_flusher(self) -> None:
        """Wake the flushers, because an fsync outside them has failed, or a journal needs one."""
        for manager in self.managers:
            manager.wake_flusher()


Logs = LogManager | LogDirectories


def _none_opened(broken: Mapping[Path, str], errors: Sequence[OSError]) -> LogError:
    problems = "; ".join(f"{path}: {problem}" for path, problem in broken.items())
    lacks_space = any(isinstance(error, NoSpaceToReplay) for error in errors)
    return StorageFull(problems) if lacks_space else StorageFailed(problems)


def _journaled_in(storage: Storage, in_use: Sequence[Path], path: Path) -> set[bytes] | None:
    with suppress(OSError):
        if path not in in_use and storage.exists(path / META_FILE):
            return {name for name, writes in stored_writes(storage, path).items() if writes}
    return None


def _has_space(manager: LogManager) -> bool:
    try:
        return manager.usable_bytes() > 0
    except OSError:
        return False


def parse_paths(text: str) -> tuple[Path, ...]:
    """Parse ``log.dirs``: directories separated by commas. Duplicates are dropped."""
    names: Iterable[str] = (part.strip() for part in text.split(","))
    return tuple(dict.fromkeys(Path(name) for name in names if name))
