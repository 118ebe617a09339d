"""Checkpoints and other small files that are replaced as a whole: after a crash they have the old or the new content.

Formats are Kafka's. Each data directory has offset checkpoints:

    0
    <number of entries>
    . 0 <CRC-32C of the lines below>
    <topic> <partition> <offset>
    ...

Only Ottla writes the first entry: no topic can be called ".". Kafka reads it as a partition that it does not have. A
file without it, as Kafka writes it, is accepted.
"""

import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from operator import ne
from pathlib import Path

import msgspec

from ..batch.checksum import crc32c
from ..environment.storage import Storage
from ..errors import CorruptCheckpoint, CorruptLog, InconsistentTopicId
from ..model import BrokerEpoch, Offset, TopicId, TopicPartition
from .leader_epochs import EpochStart, checkpoint_lines, decode_epochs, encode_epochs

EPOCHS_FILE = "leader-epoch-checkpoint"
METADATA_FILE = "partition.metadata"
CLEAN_SHUTDOWN_FILE = ".kafka_cleanshutdown"
HIGH_WATERMARK_FILE = "replication-offset-checkpoint"
RECOVERY_POINT_FILE = "recovery-point-offset-checkpoint"
LOG_START_FILE = "log-start-offset-checkpoint"
CLEANED_FILE = "cleaner-offset-checkpoint"
CRC_ENTRY = ". 0 "
TOPIC_ID_LENGTH = 22


def write_atomically(storage: Storage, path: Path, data: bytes, *, durable: bool = True) -> None:
    """Replace the content of ``path`` by ``data``. After an OSError it has the old content, or all of the new.

    ``durable`` waits for two syncs. Without it a power failure may leave the file torn, so use that only for files that
    the reader checks and can rebuild."""
    temporary = path.with_name(path.name + ".tmp")
    storage.remove(temporary)
    file = storage.open(temporary, create=True)
    try:
        file.append(data)
        if durable:
            file.sync()
    except OSError:
        file.close()
        with suppress(OSError):
            storage.remove(temporary)
        raise
    file.close()
    storage.replace(temporary, path)
    if durable:
        storage.sync_directory(path.parent)


def _read(storage: Storage, path: Path) -> bytes | None:
    try:
        return storage.read_bytes(path)
    except FileNotFoundError:
        return None


class OffsetCheckpoint:
    """One file of a data directory with an offset for each partition."""

    def __init__(self, storage: Storage, path: Path) -> None:
        self.path = path
        self._storage = storage
        self._lock = threading.Lock()
        self._written = b""

    def read(self) -> dict[TopicPartition, Offset]:
        """Return the offsets; empty if there is no file. Raises CorruptCheckpoint."""
        data = _read(self._storage, self.path)
        if data is None:
            return {}
        try:
            return _decode_offsets(data)
        except ValueError as error:
            raise CorruptCheckpoint(self.path, str(error)) from error

    def write(self, capture: Callable[[], Mapping[TopicPartition, Offset]]) -> None:
        """Replace the file durably by the offsets that ``capture`` returns. Blocks; call it from an executor.

        Concurrent calls run one after the other, so the file never gets older offsets than it had. If the last call
        wrote the same offsets and the file still has them, nothing is written.
        """
        with self._lock:
            data = _encode_offsets(capture())
            written, self._written = self._written, b""  # after an error, the next call writes in any case
            if data != written or data != _read(self._storage, self.path):
                write_atomically(self._storage, self.path, data)
            self._written = data


def _encode_offsets(offsets: Mapping[TopicPartition, Offset]) -> bytes:
    lines = "".join(f"{tp.topic} {tp.partition} {offset}\n" for tp, offset in sorted(offsets.items()))
    return f"0\n{len(offsets) + 1}\n{CRC_ENTRY}{crc32c(lines.encode())}\n{lines}".encode()


def _decode_offsets(data: bytes) -> dict[TopicPartition, Offset]:
    lines = checkpoint_lines(data.decode())
    if lines and lines[0].startswith(CRC_ENTRY):
        crc, *lines = lines
        content = "".join(f"{line}\n" for line in lines).encode()
        if crc != f"{CRC_ENTRY}{crc32c(content)}":
            raise ValueError("its CRC is wrong")
    offsets = {}
    for line in lines:
        topic, partition, offset = line.split(" ")
        if int(offset) < 0 or int(partition) < 0:
            raise ValueError(f"entry {line!r} is negative")
        offsets[TopicPartition(topic, int(partition))] = Offset(int(offset))
    return offsets


def read_epochs(storage: Storage, directory: Path) -> tuple[EpochStart, ...] | None:
    """Return a partition's leader epochs. None if the file is missing or torn; they are then rebuilt from the log."""
    data = _read(storage, directory / EPOCHS_FILE)
    if data is None:
        return None
    try:
        return decode_epochs(data)
    except ValueError:
        return None


def write_epochs(storage: Storage, directory: Path, entries: tuple[EpochStart, ...], *, durable: bool = False) -> None:
    """Write a partition's leader epoch checkpoint file atomically.

    By default it is not synced, because an append must not wait for that. Recovery rebuilds the epochs of the log's
    unsynced tail from the batches.
    """
    write_atomically(storage, directory / EPOCHS_FILE, encode_epochs(entries), durable=durable)


def read_partition_metadata(storage: Storage, directory: Path) -> TopicId | None:
    """Return the topic id stored in a partition's directory; None without the file. Raises CorruptCheckpoint."""
    path = directory / METADATA_FILE
    data = _read(storage, path)
    if data is None:
        return None
    lines = data.decode("utf-8", "replace").splitlines()
    if len(lines) != 2 or lines[0] != "version: 0" or not lines[1].startswith("topic_id: "):
        raise CorruptCheckpoint(path, f"the file is not a version 0 partition.metadata: {data[:80]!r}")
    topic_id = lines[1].removeprefix("topic_id: ")
    if len(topic_id) != TOPIC_ID_LENGTH:
        raise CorruptCheckpoint(path, f"{topic_id!r} is not a topic id")
    return TopicId(topic_id)


def write_partition_metadata(storage: Storage, directory: Path, topic_id: TopicId) -> None:
    """Store durably which topic a partition's directory belongs to."""
    write_atomically(storage, directory / METADATA_FILE, f"version: 0\ntopic_id: {topic_id}".encode())


def is_of_another_topic(found: TopicId | None, topic_id: TopicId) -> bool:
    """Return whether ``found`` is another topic's id. A difference in just one character is taken for damage: False."""
    return found is not None and sum(map(ne, found, topic_id)) > 1


def bind_to_topic(storage: Storage, directory: Path, topic_id: TopicId) -> None:
    """Create a partition's directory for a topic, or check that an existing one belongs to it.

    Raises InconsistentTopicId, and CorruptLog if the stored id is lost.
    """
    if not storage.exists(directory):
        storage.mkdir(directory)
        storage.sync_directory(directory.parent)
    found = read_partition_metadata(storage, directory)
    if found == topic_id:
        return
    if is_of_another_topic(found, topic_id):
        raise InconsistentTopicId(
            f"{directory} belongs to topic id {found}, not {topic_id}; that was an earlier topic of the same name"
        )
    if any(name.endswith(".log") for name in storage.listdir(directory)):
        raise CorruptLog(f"{directory / METADATA_FILE} is missing or damaged; it must have the topic id {topic_id}")
    write_partition_metadata(storage, directory, topic_id)


class CleanShutdown(msgspec.Struct, rename="camel", omit_defaults=True):
    """The clean-shutdown file. It has the broker epoch (KIP-966). Only Ottla writes ``topic_ids``."""

    version: int
    broker_epoch: BrokerEpoch
    topic_ids: dict[str, TopicId] = {}  # of the logs that were closed, by the names of their directories


def read_clean_shutdown(storage: Storage, data_directory: Path) -> CleanShutdown | None:
    """Return the clean-shutdown file of the last run; None without a valid one."""
    data = _read(storage, data_directory / CLEAN_SHUTDOWN_FILE)
    if data is None:
        return None
    try:
        marker = msgspec.json.decode(data, type=CleanShutdown)
    except msgspec.DecodeError, UnicodeDecodeError:
        return None
    return marker if marker.version == 0 else None


def write_clean_shutdown(
    storage: Storage, data_directory: Path, broker_epoch: BrokerEpoch, topic_ids: dict[str, TopicId] | None = None
) -> None:
    """Write the clean-shutdown file, after everything is synced."""
    data = msgspec.json.encode(CleanShutdown(0, broker_epoch, topic_ids or {}))
    write_atomically(storage, data_directory / CLEAN_SHUTDOWN_FILE, data)
