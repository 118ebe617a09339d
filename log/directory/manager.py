"""One data directory: its partition logs, checkpoints and flusher (Kafka's LogManager, for one entry of ``log.dirs``).

directories.py combines several of them. Each partition has a subdirectory, whose name shows its state::

    topic-0                      a log; ``get_or_create`` opens and recovers it
    topic-0.<id>-stray           the topic was deleted or the replica reassigned; ``delete_stray`` deletes it later
    topic.<id>.0.<...>-trash     records that can be undeleted; see trash.py
    topic-0.<hex>-quarantined    a corrupt log, kept for inspection; an empty log replaces it
    topic-0.dropped-quarantined  segments with committed records that a new leader lacks

A quarantined or missing log counts as lost until ``damage_reported`` confirms that the quorum knows of the loss.

Appends go to the page cache, and flusher.py syncs them in the background. The directory's journal
(partition/journal.py) is replayed when the manager is created.

The directory is healthy or *failed*. An I/O error other than a full disk fails it, and it then accepts no appends. A
failed fsync is never retried, because the kernel has dropped the pages that it could not write.

Invariants:

- A checkpointed recovery point may be too low, which only prolongs recovery. It is rewritten before a log is truncated
  below it.
- The clean-shutdown file is written last, after all logs are synced and closed, and is removed at the next start.
- Removing a partition only renames its directory, because missing or late metadata must not destroy records.
"""

import errno
import hashlib
import re
from collections.abc import Callable, Container, Mapping, Sequence
from contextlib import AbstractContextManager, closing, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from ottla.common.clock import Clock
from ottla.common.failpoints import failpoint
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking

from ..environment.storage import File, Storage
from ..errors import CorruptCheckpoint, CorruptLog, FirstSegmentMissing, InconsistentTopicId, LogError, StorageFailed
from ..model import BrokerEpoch, Offset, TopicId, TopicIdPartition, TopicPartition
from ..partition.checkpoint import (
    CLEAN_SHUTDOWN_FILE,
    METADATA_FILE,
    is_of_another_topic,
    read_clean_shutdown,
    read_partition_metadata,
    write_atomically,
    write_clean_shutdown,
    write_partition_metadata,
)
from ..partition.damage import LOST_TAIL_FILE, note_lost_tail, restore_topic_id
from ..partition.data_directory import NO_SPACE, UNSYNCED_BYTES_MAX, DataDirectory
from ..partition.durability import FLUSH_MARKER_FILE, FlushMarker
from ..partition.partition_log import LogConfig, PartitionLog
from ..partition.producer_state import EXPIRATION_MIN_MS, EXPIRATION_MS
from ..partition.recent_batches import RecentBudget
from ..partition.reserve import PARTS, parts_left_by
from .directory_checkpoints import DirectoryCheckpoints, LogOffsets
from .flusher import Flusher
from .trash import NOT_TRASHED, UNKNOWN, Extent, Kind, TrashDirectory, Trashed

RESERVE_BYTES = 128 << 20
"""Free space that producers do not use. See partition/reserve.py."""
NAME_BYTES_MAX = 255
JOURNAL_LOST_FILE = "lost-journal"
"""It exists from the start that has found the journal damaged until the quorum knows of it."""
STRAY_SUFFIX = "-stray"
QUARANTINE_SUFFIX = "-quarantined"
COPY_BYTES = 4 << 20
PARTITION_NAME = re.compile(r"(?P<topic>[a-zA-Z0-9._-]+)-(?P<partition>\d+)")


STRAY_NAME = re.compile(rf"(-(?P<partition>\d+))?\.(?P<topic_id>[A-Za-z0-9_-]{{22}})(\.\d+)?{STRAY_SUFFIX}$")
"""A stray whose topic is unknown does not match, because its name has no topic id."""

Removals = dict[TopicPartition, Path | LogError | OSError]
"""For each removed partition that had a directory: its new name, or the error."""


class Stray(NamedTuple):
    """The directory of a replica that was removed from this node.

    ``partition`` is None if a long name was truncated. ``delete_delay_ms`` is the topic's ``file.delete.delay.ms``, or
    None if an earlier run removed the replica.
    """

    path: Path
    topic_id: TopicId
    partition: int | None
    delete_delay_ms: int | None = None

    @classmethod
    def at(cls, path: Path) -> "Stray | None":
        """Parse the path of a removed replica's directory. Returns None if its name does not match STRAY_NAME."""
        found = STRAY_NAME.search(path.name)
        if found is None:
            return None
        partition = None if len(path.name) == NAME_BYTES_MAX or found["partition"] is None else int(found["partition"])
        return cls(path, TopicId(found["topic_id"]), partition)


class Quarantined(NamedTuple):
    """A log that was damaged or missing: the path where its files are now, and the reason."""

    topic_partition: TopicPartition
    topic_id: TopicId
    path: Path
    reason: str


class LogManager:
    """The partition logs of one data directory.

    Methods block for the disk unless they are coroutines. ``get_or_create`` may be called from executors.
    """

    def __init__(
        self,
        storage: Storage,
        data_directory: Path,
        clock: Clock,
        rng: RandomSource,
        reserve_bytes: int = RESERVE_BYTES,
        unsynced_bytes_max: int = UNSYNCED_BYTES_MAX,
        producer_expiration_ms: int = EXPIRATION_MS,
        recent_budget: RecentBudget | None = None,
        producer_expiration_min_ms: int = EXPIRATION_MIN_MS,
        others: Sequence[Path] = (),
    ) -> None:
        """Create the directory if it does not exist, replay its journal, and read its checkpoints. Raises OSError.

        ``others`` are all log directories of the node. Raises StorageFailed if a log was moved to one after a crash.
        """
        if not storage.exists(data_directory):
            storage.mkdir(data_directory)
            storage.sync_directory(data_directory.parent)
        self.path = data_directory
        self._storage = storage
        self._clock = clock
        self._rng = rng
        self._shared = DataDirectory(
            storage,
            data_directory,
            clock,
            reserve_bytes,
            producer_expiration_ms,
            recent_budget,
            producer_expiration_min_ms,
        )
        self.journal = self._shared.journal
        # Of its journal, so that any log may lack acknowledged records.
        self.has_lost_entries = storage.exists(data_directory / JOURNAL_LOST_FILE)
        self.was_absent = False  # in the last run, which therefore says nothing about its files
        self.lost_tails: set[TopicPartition] = set()  # open logs that may lack acknowledged records, until reported
        try:
            self.journal.recover(rng, self._note_lost_entries, partial(self._refuse_moved, others))
        except OSError, LogError:
            self.journal.close()
            raise
        self._logs: dict[TopicPartition, PartitionLog] = {}
        self._checkpoints = DirectoryCheckpoints(storage, data_directory, self.logs)
        self._flusher = Flusher(
            self._shared, rng, self.logs, self.get, self._checkpoints.write_recovery_points, unsynced_bytes_max
        )
        self._shared.on_flush_wanted = self._flusher.wanted.set
        self._shared.before_recovery_point_falls = self._checkpoints.write_recovery_points
        self._is_registered = False  # from then on, a log without a directory is new, unless its loss is recorded
        self._closed_cleanly: set[TopicPartition] = set()
        self._ids_at_stop: dict[str, TopicId] = {}  # from the clean-shutdown file, until each log is opened
        self.power_was_lost = True  # whether unsynced data of the last run may be lost; set before logs are opened
        self.quarantined: list[Quarantined] = []  # since the node started
        self.damaged_files = self._checkpoints.damaged  # the problem of each one that is written anew
        self.trash = TrashDirectory(storage, data_directory, names := storage.listdir(data_directory))
        self._strays = {stray.path: stray for name in names if (stray := Stray.at(data_directory / name)) is not None}

    def _note_lost_entries(self) -> None:
        """Record that any log may lack acknowledged records, and remove their flush markers. Blocks. Raises OSError."""
        self.has_lost_entries = True
        self._storage.open(self.path / JOURNAL_LOST_FILE, create=True).close()
        self._storage.sync_directory(self.path)
        for name in self.on_disk():
            if (marker := FlushMarker(self._storage, self.path / str(name))).exists:
                marker.remove()

    def _refuse_moved(self, others: Sequence[Path], name: str) -> None:
        for other in others:
            with suppress(OSError):  # that directory is reported as broken
                if self._storage.exists(other / name):
                    raise StorageFailed(
                        f"{other / name} was moved there after a crash, but the journal of {self.path} has its last "
                        "records. Move it back, start the node, and then use ottla partition move --dir"
                    )

    def doubt_unknown_logs(self, journaled: Container[bytes] | None) -> None:
        """Mark the logs that no checkpoint here has, since they may have come from a directory that is gone.

        ``journaled`` names the logs with entries in its journal, if that is known. Blocks. Raises OSError.
        """
        for name in sorted(self.on_disk().keys() - self._checkpoints.recovery_points.keys()):
            if journaled is None or str(name).encode() in journaled:
                note_lost_tail(self._storage, self.path / str(name))

    @property
    def failed(self) -> LogError | None:
        """The error that failed the directory; None while it is healthy."""
        return self._shared.failed

    @property
    def unsynced_bytes(self) -> int:
        """Bytes that were appended to all logs above their recovery points."""
        return self._shared.unsynced_bytes

    @property
    def appended_bytes(self) -> int:
        """Bytes that this process has appended to all logs."""
        return self._shared.appended_bytes

    # Logs

    def get(self, topic_partition: TopicPartition) -> PartitionLog | None:
        return self._logs.get(topic_partition)

    def logs(self) -> list[PartitionLog]:
        return list(self._logs.values())

    def get_or_create(
        self,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig = LogConfig(),  # noqa: B008 - frozen
    ) -> PartitionLog:
        """Return the partition's log; open or create it if needed.

        A damaged log is quarantined (see ``quarantined``) and replaced by an empty one. Raises InconsistentTopicId if
        the directory belongs to another topic of this name.
        """
        log = self._logs.get(topic_partition)
        if log is None:
            log = self._open(topic_partition, topic_id, config)
        if log.topic_id != topic_id:
            raise InconsistentTopicId(f"{log.directory} belongs to topic id {log.topic_id}, not {topic_id}")
        return log

    @failpoint("log.open")
    def _open(self, topic_partition: TopicPartition, topic_id: TopicId, config: LogConfig) -> PartitionLog:
        directory = self.path / str(topic_partition)
        if not self._storage.exists(directory):
            if self._checkpoints.recovery_points.get(topic_partition):
                self._note_loss(Quarantined(topic_partition, topic_id, directory, f"{directory} is gone"))
            elif topic_partition not in self._checkpoints.unreported:
                self.forget(topic_partition)
        is_identified = self._ids_at_stop.pop(directory.name, None) == topic_id
        if is_identified and restore_topic_id(self._storage, directory, topic_id, compacts=config.compacts):
            self.damaged_files.append(f"{directory / METADATA_FILE}: the file is missing")
        try:
            log = self._open_as_it_is(directory, topic_partition, topic_id, config)
        except CorruptLog as error:
            self._quarantine(topic_partition, topic_id, error)
            log = self._open_as_it_is(directory, topic_partition, topic_id, config)
        if log.cut_bytes:  # after damage, the cut may be below entries
            self._cancel_synced_entries(topic_partition)
        if self._storage.exists(directory / LOST_TAIL_FILE):
            self.lost_tails.add(topic_partition)
            if self._is_registered:  # a replica that is assigned later is not in sync
                self._forget_lost_tail(topic_partition)
        self._closed_cleanly.discard(topic_partition)
        log = self._logs.setdefault(topic_partition, log)
        log.note_changed()
        return log

    def _open_as_it_is(
        self,
        directory: Path,
        topic_partition: TopicPartition,
        topic_id: TopicId,
        config: LogConfig,
        *,
        power_was_lost: bool = False,
    ) -> PartitionLog:
        if is_new := not self._storage.exists(directory):
            self._require_inodes(config)
            self._cancel_entries(topic_partition)
            if (
                self._is_registered
                and config.flushes_before_ack
                and topic_partition not in self._checkpoints.unreported
            ):
                self._storage.mkdir(directory)
                self._storage.sync_directory(self.path)
                # The topic id's file makes it durable, so a new log needs no syncs of its own for the marker.
                self._storage.open(directory / FLUSH_MARKER_FILE, create=True).close()
        log = PartitionLog.open(
            self._storage,
            directory,
            topic_partition=topic_partition,
            topic_id=topic_id,
            config=config,
            clock=self._clock,
            recovery_point=self._checkpoints.recovery_point(topic_partition),
            clean=topic_partition in self._closed_cleanly,
            log_start_offset=self._checkpoints.log_starts.get(topic_partition, Offset(0)),
            first_dirty_offset=self._checkpoints.first_dirty.get(topic_partition, Offset(0)),
            data_directory=self._shared,
            power_was_lost=power_was_lost or self.power_was_lost,
        )
        if (
            is_new and log.counts_once_durable and self.journal.is_enabled
        ):  # so that its first write can use the journal
            log.tail.begin_sync()()
        return log

    def _require_inodes(self, config: LogConfig) -> None:
        """Raise StorageFull if a new log would take the inodes that more urgent ones need."""
        if self._is_registered and (space := self._storage.disk_space(self.path)).inode_bytes:
            parts_left = parts_left_by(config.urgency, is_follower=True)
            if space.free_bytes <= self.reserve_bytes * parts_left // PARTS:
                raise self._shared.lack_of_space(0, 0, parts_left)

    def _cancel_entries(self, topic_partition: TopicPartition) -> None:
        """Cancel the journal's entries of an earlier log of this name, whose files are gone."""
        self.journal.cancelling(str(topic_partition).encode(), lambda: None)()

    def _cancel_synced_entries(self, topic_partition: TopicPartition) -> None:
        name = str(topic_partition).encode()
        self.journal.cancelling(name, partial(self.journal.sync_log, name))()

    def on_disk(self) -> dict[TopicPartition, TopicId | None]:
        """Return the partitions that have a directory, with the topic id stored there (None if unreadable)."""
        found: dict[TopicPartition, TopicId | None] = {}
        for name in self._storage.listdir(self.path):
            if (match := PARTITION_NAME.fullmatch(name)) is not None:
                found[TopicPartition(match["topic"], int(match["partition"]))] = self._topic_id_in(self.path / name)
        return found

    def was_written(self, topic_partition: TopicPartition) -> bool:
        """Return whether the log in a partition's directory has ever had a record. It need not be open."""
        directory = self.path / str(topic_partition)
        segments = [name for name in self._storage.listdir(directory) if name.endswith(".log")]
        if any(name.removesuffix(".log").strip("0") for name in segments):
            return True
        for name in segments:
            with closing(self._storage.open(directory / name)) as file:
                return file.size() > 0
        return False

    def _topic_id_in(self, directory: Path) -> TopicId | None:
        with suppress(CorruptCheckpoint, NotADirectoryError):
            return read_partition_metadata(self._storage, directory)
        return None

    def rename_strays(self, current: Mapping[TopicPartition, TopicId], trashed: Trashed = NOT_TRASHED) -> list[Path]:
        """Rename as strays the directories of partitions that are not in ``current`` with the same topic id.

        Returns the new paths. Nothing is deleted, because late metadata must not cost records (KAFKA-15391). A current
        partition's directory with a damaged id stays, so that it is quarantined and its loss is reported.
        """
        found = self.on_disk()
        outcomes = self.remove(
            *(name for name in found if name not in current or is_of_another_topic(found[name], current[name])),
            trashed=trashed,
        )
        for outcome in outcomes.values():
            if not isinstance(outcome, Path):
                raise outcome
        return [outcome for outcome in outcomes.values() if isinstance(outcome, Path)]

    def forget_removed(self, current: Container[TopicPartition]) -> None:
        """Remove the checkpoints of partitions that are not ``current`` and have no directory. Blocks.

        A crash during ``remove`` leaves such entries behind. A later partition of the same name would count as lost.
        """
        unknown = [name for name in self._checkpoints.names() if name not in current]
        self._forget_when_possible([name for name in unknown if not self._storage.exists(self.path / str(name))])

    def _forget_when_possible(self, names: Sequence[TopicPartition]) -> None:
        """Remove the partitions' checkpoints. On a full disk, the write is put off until a log is next created."""
        try:
            self.forget(*names)
        except OSError as error:
            if error.errno not in NO_SPACE:
                raise

    def remove(self, *names: TopicPartition, trashed: Trashed = NOT_TRASHED) -> Removals:
        """Close logs and rename their directories as strays. Returns each partition's new path, or its error.

        No other partition's directory is read, and each checkpoint file is written at most once.
        """
        outcomes: Removals = {}
        for name in names:
            try:
                if self._storage.exists(directory := self.path / str(name)):
                    outcomes[name] = self._rename_to_stray(name, self._topic_id_in(directory), trashed)
            except (LogError, OSError) as error:
                outcomes[name] = error
        if renamed := [name for name, outcome in outcomes.items() if isinstance(outcome, Path)]:
            try:
                self._storage.sync_directory(self.path)
                self._forget_when_possible(renamed)
            except (LogError, OSError) as error:
                outcomes |= dict.fromkeys(renamed, error)
        return outcomes

    def strays(self) -> list[Stray]:
        """Return the directories of removed replicas that await deletion and have a topic id in their names."""
        return list(self._strays.values())

    @failpoint("log.delete_stray")
    def delete_stray(self, stray: Stray) -> None:
        """Delete the files of a removed replica. Blocks. After an OSError, call it again."""
        self._storage.remove_tree(stray.path)
        self._strays.pop(stray.path, None)

    def _close_log(self, topic_partition: TopicPartition) -> PartitionLog | None:
        """Close and return a log, if it is open, so that its directory can be renamed.

        A running sync opens files by their paths. After the rename it would fail, or write into a new log of this name.
        """
        log = self._logs.pop(topic_partition, None)
        if log is not None:
            log.close()
            log.wait_for_syncs()
        return log

    @failpoint("log.set_aside")
    def _rename_to_stray(self, topic_partition: TopicPartition, topic_id: TopicId | None, trashed: Trashed) -> Path:
        with suppress(LogError):  # the journal is not replayed into a directory with another name
            self._cancel_synced_entries(topic_partition)
            if (log := self._logs.get(topic_partition)) is not None and log.awaits_last_sync:
                log.sync()
        log = self._close_log(topic_partition)
        if topic_id is not None and (extent := trashed.get(TopicIdPartition(topic_id, topic_partition.partition))):
            return self.trash.add_log(topic_partition, topic_id, self._completed(topic_partition, extent, log))
        target = self._free_path(topic_partition, str(topic_id or "unknown"), STRAY_SUFFIX)
        self._storage.replace(self.path / str(topic_partition), target)
        if topic_id is None and set(self._storage.listdir(target)) <= {f"{METADATA_FILE}.tmp", FLUSH_MARKER_FILE}:
            self._storage.remove_tree(target)  # its creation has failed, and nothing else deletes an unknown stray
        if (stray := Stray.at(target)) is not None:
            self._strays[target] = stray._replace(
                delete_delay_ms=None if log is None else log.config.file_delete_delay_ms
            )
        return target

    def _completed(self, name: TopicPartition, extent: Extent, log: PartitionLog | None) -> Extent:
        """Add the recovery point, and the offsets of a log that had no role in this run."""
        if self.journal.is_enabled:  # otherwise an older release may have to read the directory's name
            point = self._checkpoints.recovery_point(name) if log is None else log.recovery_point
            extent = extent._replace(recovery_point=point)
        if extent.log_start != UNKNOWN:
            return extent
        is_lost = any(each.topic_partition == name for each in self.quarantined)
        is_unsynced = is_lost or (self.power_was_lost and name not in self._closed_cleanly)
        kind = Kind.UNSYNCED if is_unsynced and extent.kind is Kind.WHOLE else extent.kind
        start = self._checkpoints.log_starts.get(name, 0) if log is None else log.log_start_offset
        return Extent(kind, start, self.high_watermark(name), UNKNOWN, extent.recovery_point)

    def undelete(self, name: TopicPartition, topic_id: TopicId, old_id: TopicId, end: Offset) -> None:
        """Make the trashed log of the topic ``old_id`` that of a new topic, up to ``end``. Raises OSError, LogError.

        It does nothing without such a log, and may be repeated after an error. The new id is written last: a start
        puts a directory that still has the old one back into the trash.
        """
        directory, storage = self.path / str(name), self._storage
        if not storage.exists(directory):
            if (trashed := self.trash.whole_log(TopicIdPartition(old_id, name.partition))) is None:
                return
            _, start, high_watermark, _, recovery_point = trashed.extent
            self.forget(name)
            offsets = (Offset(min(each, end)) for each in (recovery_point, high_watermark, start, 0))
            self.expect(name, LogOffsets(*offsets))
            self.trash.take(trashed, directory)
            self.count_trash()
        if self._topic_id_in(directory) != old_id:
            return
        opening = partial(self._open_as_it_is, directory, name, old_id, LogConfig(), power_was_lost=True)
        with suppress(CorruptLog), closing(opening()) as log:  # ``get_or_create`` quarantines a damaged log
            log.truncate_to(end)  # later records were never committed
            log.save_epochs()
            self.expect(name, LogOffsets.of(log, self.high_watermark(name))._replace(recovery_point=log.sync()))
        write_partition_metadata(storage, directory, topic_id)

    @property
    def trash_bytes(self) -> int:
        """The size of the trash at the last ``count_trash``."""
        return self._shared.trash_bytes

    def count_trash(self) -> None:
        self._shared.trash_bytes = sum(each.size_bytes for each in self.trash.contents.copy().values())

    @property
    def reserve_bytes(self) -> int:
        return self._shared.reserve_bytes

    def on_low_space(self, callback: Callable[[], None]) -> None:
        """Have appends call ``callback`` when they are about to need the space of the trash."""
        self._shared.on_low_space = callback

    def path_of(self, topic_partition: TopicPartition) -> Path:
        """Return this data directory for any partition, to offer the same interface as LogDirectories."""
        return self.path

    def quarantine_log(self, topic_partition: TopicPartition, topic_id: TopicId, error: LogError) -> None:
        """Quarantine a damaged log while the node runs. The next ``get_or_create`` creates an empty log. Blocks.

        A log that only lacks its first segment is deleted instead, to save disk space: it has no damage to inspect.
        """
        self._close_log(topic_partition)
        if self._storage.exists(self.path / str(topic_partition)):
            target = self._quarantine(topic_partition, topic_id, error)
            self._checkpoints.recovery_points.pop(topic_partition, None)  # the file has it until the loss is reported
            if isinstance(error, FirstSegmentMissing):
                self._storage.remove_tree(target)

    @failpoint("log.quarantine")
    def _quarantine(self, topic_partition: TopicPartition, topic_id: TopicId, error: LogError) -> Path:
        """Record a damaged log as lost, rename its directory to keep it for inspection, and return the new path."""
        target = self._free_path(topic_partition, self._rng.token_bytes(16).hex(), QUARANTINE_SUFFIX)
        self._note_loss(Quarantined(topic_partition, topic_id, target, str(error)))
        self._storage.replace(self.path / str(topic_partition), target)
        self._storage.sync_directory(self.path)
        return target

    def keep_segments(self, name: TopicPartition, segments: Sequence[Path]) -> Path:
        """Copy segment files into a new quarantined directory, and return its path. Blocks. Raises OSError."""
        storage = self._storage
        if sum(storage.file_size(path) or 0 for path in segments) > self.usable_bytes():
            raise OSError(errno.ENOSPC, "there is no space to save them")
        target = self._free_path(name, "dropped", QUARANTINE_SUFFIX)
        storage.mkdir(target)
        for path in segments:
            with closing(storage.open(target / path.name, create=True)) as copy:
                for position in range(0, storage.file_size(path) or 0, COPY_BYTES):
                    copy.append(storage.read_range(path, position, COPY_BYTES))
                copy.sync()
        storage.sync_directory(target)
        storage.sync_directory(self.path)
        return target

    def _note_loss(self, lost: Quarantined) -> None:
        self.quarantined.append(lost)
        self._closed_cleanly.discard(lost.topic_partition)
        self._checkpoints.note_loss(lost.topic_partition)

    def note_missing(self, topic_partition: TopicPartition, topic_id: TopicId, reason: str) -> None:
        """Record that a partition's log is lost, before an empty one is created for it in this directory."""
        self._note_loss(Quarantined(topic_partition, topic_id, self.path / str(topic_partition), reason))

    def damage_reported(self) -> None:
        """Record that the quorum knows of the lost logs, so that a restart does not report them again. Blocks."""
        self._checkpoints.losses_reported()
        if self.has_lost_entries:
            self._storage.remove(self.path / JOURNAL_LOST_FILE)
            self._storage.sync_directory(self.path)
        for name in sorted(self.lost_tails):
            self._forget_lost_tail(name)
        self._is_registered = True

    def _forget_lost_tail(self, name: TopicPartition) -> None:
        if self._storage.exists(path := self.path / str(name) / LOST_TAIL_FILE):
            self._storage.remove(path)
            self._storage.sync_directory(path.parent)
        self.lost_tails.discard(name)

    @property
    def lacks_log_starts(self) -> bool:
        """Whether there are logs but no valid checkpoint of their start offsets. ``damage_reported`` writes one."""
        return not self._checkpoints.has_log_starts and bool(self._logs)

    def _free_path(self, topic_partition: TopicPartition, mark: str, kind: str) -> Path:
        number = 1
        while True:
            again = "" if number == 1 else f".{number}"
            suffix = f".{mark}{again}{kind}"
            path = self.path / (str(topic_partition)[: NAME_BYTES_MAX - len(suffix)] + suffix)
            if not self._storage.exists(path):
                return path
            number += 1

    def forget(self, *names: TopicPartition) -> None:
        """Remove the checkpoints of partitions whose logs are not in this directory. Blocks. Raises OSError."""
        self._closed_cleanly.difference_update(names)
        self._checkpoints.forget(names)

    # Moves between directories (log_move.py)

    def expect(self, topic_partition: TopicPartition, offsets: LogOffsets) -> None:
        """Write the checkpoints of a log that is about to move here. Blocks. Raises OSError, LogError."""
        self._cancel_entries(topic_partition)
        self._checkpoints.expect(topic_partition, offsets)

    def expect_start(self, topic_partition: TopicPartition, log_start: Offset) -> None:
        """Checkpoint the start offset of a log that is about to move here, if it has changed. Raises OSError."""
        self._checkpoints.expect_start(topic_partition, log_start)

    def move_log(self, log: PartitionLog, target: "LogManager", files: Sequence[File]) -> None:
        """Switch a log to its copy in ``target``. See ``PartitionLog.continue_in``."""
        name = log.topic_partition
        del self._logs[name]
        log.continue_in(target.path / str(name), target._shared, files)
        target._logs[name] = log

    def guarded(self, *, fatal: bool = False) -> AbstractContextManager[None]:
        """Return a context that turns storage errors into LogErrors. See ``DataDirectory.guarded``."""
        return self._shared.guarded(fatal)

    # Checkpoints

    def high_watermark(self, topic_partition: TopicPartition) -> Offset:
        return self._checkpoints.high_watermarks.get(topic_partition, Offset(0))

    @failpoint("log.checkpoint")
    def checkpoint_high_watermarks(self, high_watermarks: Mapping[TopicPartition, Offset]) -> None:
        """Update these high watermarks, and write the checkpoint file. Call it from an executor."""
        self._checkpoints.write_high_watermarks(high_watermarks)

    @failpoint("log.checkpoint_starts")
    def checkpoint_log_starts(self) -> None:
        """Write log start offsets, and first dirty offsets of compacted logs, if any has changed.

        Call it from an executor. After an OSError the old files are unchanged, and the next call tries again.
        """
        self._checkpoints.write_log_starts()

    def measure_space(self) -> list[DataDirectory]:
        """Check whether the disk is full, and return the state of this directory, as LogDirectories does."""
        self._shared.measure_space()
        return [self._shared]

    def smallest_disk_bytes(self) -> int:
        """Return the size of the file system. Raises OSError."""
        return self._storage.disk_space(self.path).total_bytes

    def usable_bytes(self) -> int:
        return self._storage.free_bytes(self.path) - self._shared.reserve_bytes

    def free_bytes(self) -> int:
        """Return the file system's free bytes, without subtracting the node's reserve. Blocks. Raises OSError."""
        return self._storage.free_bytes(self.path)

    def read_clean_shutdown(self) -> BrokerEpoch | None:
        """Return the broker epoch of the last run if it stopped cleanly, otherwise None.

        Call it before logs are opened. It removes the clean-shutdown file, so that the next stop must write it again.
        """
        marker = read_clean_shutdown(self._storage, self.path)
        self._storage.remove(self.path / CLEAN_SHUTDOWN_FILE)
        self._storage.sync_directory(self.path)
        if marker is None:
            return None
        self._closed_cleanly, self._ids_at_stop = set(self.on_disk()), marker.topic_ids
        return marker.broker_epoch

    @failpoint("log.clean_shutdown")
    def write_clean_shutdown(self, broker_epoch: BrokerEpoch) -> None:
        """Sync and close every log, then write the clean-shutdown file. This is the last step of a run.

        If the directory has failed, this raises StorageFailed and writes no file.
        """
        for log in self.logs():
            log.prepare_clean_stop()
        if self.failed is not None:
            raise StorageFailed(f"{self.path}: this stop is not clean, because the directory has failed: {self.failed}")
        self.journal.empty()
        self._checkpoints.write_recovery_points()
        self.checkpoint_log_starts()
        topic_ids = {log.directory.name: log.topic_id for log in self.logs()}
        self.close()
        write_clean_shutdown(self._storage, self.path, broker_epoch, topic_ids)

    def close(self) -> None:
        """Close all files without syncing them."""
        self.journal.close()
        for log in self.logs():
            log.close()
        self._logs.clear()

    # Flushing

    async def run_flusher(self, run_in_executor: RunBlocking) -> None:
        """Sync every second, or as soon as a log has 16 MiB unsynced, until cancelled or the directory fails.

        A failed fsync marks the directory as failed. It is not repeated, because the kernel has dropped the pages it
        could not write.
        """
        await self._flusher.run(run_in_executor)

    def time_syncs(self, on_synced: Callable[[float], None]) -> None:
        """Call ``on_synced`` with the seconds that each sync of a log takes, in the thread that syncs."""
        self._shared.on_synced = on_synced

    async def flush(self, run_in_executor: RunBlocking) -> None:
        await self._flusher.flush(run_in_executor)

    @property
    def has_capacity(self) -> bool:
        """Whether ``wait_for_capacity`` would return at once."""
        return self._shared.has_capacity()

    def capacity_check(self) -> Callable[[], bool]:
        """Return a function that computes ``has_capacity``, and is cheaper to call than that property."""
        return self._shared.has_capacity

    async def wait_for_capacity(self) -> None:
        """Wait until the unsynced bytes are below their limit. Raises StorageFailed if the directory has failed."""
        await self._flusher.wait_for_capacity()

    def enable_journal(self) -> None:
        """Let logs use the journal from now on. No release that ignores it may open this directory again."""
        self.journal.is_enabled = True

    def wake_flusher(self) -> None:
        """Wake the flusher, because an fsync outside it has failed, or the journal needs it."""
        self._flusher.wanted.set()


# --- ballast ----------------------------------------------------------------------------------------------------------
# The ballast: a placeholder file, which a node deletes when its disk has no free byte left.
#
# ``disk.reserve.bytes`` only limits the node's own appends; another program can fill the reserve. To delete a topic or
# to start, a node must still write to the metadata log and some small files. The ballast's space is enough for that.

FILE_NAME = "ballast"
FREE_SPACE_FACTOR = 4
"""The file is written only if this multiple of its size is free, so that it never fills the disk itself."""


def restore_ballast(storage: Storage, directory: Path, size_bytes: int) -> None:
    """Write the missing ballast file, which reserves disk space, if there is ample room. Blocks. Ignores errors."""
    path = directory / FILE_NAME
    with suppress(OSError):
        if size_bytes and not storage.exists(path) and storage.free_bytes(directory) >= FREE_SPACE_FACTOR * size_bytes:
            content = hashlib.shake_128().digest(size_bytes)  # zeros would take no space on a compressing file system
            write_atomically(storage, path, content, durable=False)


def release_ballast(storage: Storage, directory: Path) -> bool:
    """Delete the ballast file, which reserves disk space. Returns whether it existed. Blocks. Raises OSError."""
    path = directory / FILE_NAME
    if not storage.exists(path):
        return False
    storage.remove(path)
    return True
