"""Writes the files that log directories of earlier releases lack, so that their absence does not count as a loss.

Other files need no conversion. A transaction index gets its CRC at the next sync, and a clean-shutdown file without
topic ids is valid.
"""

from collections.abc import Iterable
from pathlib import Path

from ..environment.storage import Storage
from ..partition.checkpoint import LOG_START_FILE, OffsetCheckpoint
from ..partition.data_directory import NO_SPACE

LOG_STARTS_LEVEL = 4
"""From this level on, each log directory has a checkpoint of log start offsets, even an empty one."""


def write_missing_files(storage: Storage, directories: Iterable[Path], level: int) -> None:
    """Convert log directories that were last used at this feature level. Blocks. Raises OSError if a disk is full."""
    for directory in directories if level < LOG_STARTS_LEVEL else ():
        try:
            if storage.exists(directory) and not storage.exists(directory / LOG_START_FILE):
                OffsetCheckpoint(storage, directory / LOG_START_FILE).write(dict)
        except OSError as error:
            if error.errno in NO_SPACE:  # a disk with another error is offline when the node opens it
                raise
