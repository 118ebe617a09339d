"""The ballast: a file without content of value, which a node deletes when its disk has no free byte left.

``disk.reserve.bytes`` only limits the node's own appends; another program can fill the reserve. To delete a topic or to
start, a node must still write to the metadata log and some small files. The ballast's space is enough for that.
"""

import hashlib
from contextlib import suppress
from pathlib import Path

from ..environment.storage import Storage
from ..partition.checkpoint import write_atomically

FILE_NAME = "ballast"
ROOM_FACTOR = 4
"""The file is written only if so many times its size are free, so that it never fills the disk itself."""


def restore_ballast(storage: Storage, directory: Path, size_bytes: int) -> None:
    """Write the file if it is missing and the disk has room. Blocks. After an error, the next call tries again."""
    path = directory / FILE_NAME
    with suppress(OSError):
        if size_bytes and not storage.exists(path) and storage.free_bytes(directory) >= ROOM_FACTOR * size_bytes:
            content = hashlib.shake_128().digest(size_bytes)  # zeros would take no space on a compressing file system
            write_atomically(storage, path, content, durable=False)


def release_ballast(storage: Storage, directory: Path) -> bool:
    """Delete the file. Returns whether that has freed space. Blocks. Raises OSError."""
    path = directory / FILE_NAME
    if not storage.exists(path):
        return False
    storage.remove(path)
    return True
