"""The file ``run.json``, by which a node's next start judges how the last run ended (docs/guarantees.md).

A stop is unclean only if acknowledged records may have been lost. The page cache survives a killed process, so that
stop counts as clean while the same kernel runs. After a power cut, or a failed write or sync, the stop is unclean.
"""

from pathlib import Path

import msgspec
import structlog

from ottla.log.environment.storage import Storage
from ottla.log.model import BrokerEpoch
from ottla.log.partition.checkpoint import write_atomically

log = structlog.get_logger(__name__)

FILE_NAME = "run.json"
OLD_COPY_NAME = "old-copy"


class RunRecord(msgspec.Struct, frozen=True):
    """A run of the node: its broker epoch, the boot id of its kernel, and whether a disk failed."""

    broker_epoch: BrokerEpoch
    boot_id: str | None
    failed: bool = False


def read_run_record(storage: Storage, directory: Path) -> RunRecord | None:
    """Return the last run's record, or None before the first run.

    An unreadable record counts as a failed disk.
    """
    path = directory / FILE_NAME
    if not storage.exists(path):
        return None
    try:
        return msgspec.json.decode(storage.read_bytes(path), type=RunRecord)
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        log.warning("run.record.unreadable", path=str(path), problem=str(error))
        return RunRecord(BrokerEpoch(0), None, failed=True)


def write_run_record(storage: Storage, directory: Path, record: RunRecord) -> None:
    """Write the record durably. Blocks. Raises OSError."""
    write_atomically(storage, directory / FILE_NAME, msgspec.json.encode(record))


def was_unclean(record: RunRecord | None, clean_epoch: BrokerEpoch | None, boot_id: str | None) -> bool:
    """Return whether the last stop may have lost acknowledged records.

    ``clean_epoch`` is the broker epoch in the clean-shutdown file, None without such a file. ``boot_id`` is the present
    kernel's.
    """
    if record is None:
        return False  # the first run; the quorum recognises a lost disk by the directory id
    if record.failed:
        return True
    if clean_epoch == record.broker_epoch:
        return False
    return boot_id is None or record.boot_id != boot_id


def power_was_lost(record: RunRecord | None, boot_id: str | None) -> bool:
    """Return whether unsynced data of the last run may be missing or incomplete.

    That is impossible while the same kernel runs and every write succeeded.
    """
    return record is None or record.failed or boot_id is None or record.boot_id != boot_id


def is_old_copy(storage: Storage, directory: Path) -> bool:
    """Return whether an earlier start found the directory to be an old copy, and could not tell the quorum. Blocks."""
    return storage.exists(directory / OLD_COPY_NAME)


def note_old_copy(storage: Storage, directory: Path, *, is_old: bool) -> None:
    """Note durably whether the quorum must still learn that the directory is an old copy. Blocks. Raises OSError."""
    if is_old:
        storage.open(directory / OLD_COPY_NAME, create=True).close()
    else:
        storage.remove(directory / OLD_COPY_NAME)
    storage.sync_directory(directory)
