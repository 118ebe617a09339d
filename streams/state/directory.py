"""A worker's state directory: its identity, and the store files that spare a restart from replaying changelogs."""

import fcntl
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import IO, NamedTuple
from urllib.parse import quote, unquote

from ottla.client import OttlaError
from ottla.common.durable_files import make_directory, replace_file, sync_directory
from ottla.common.system import boot_id, sync_file, sync_path

from .task_file import StoreCache, TaskFile

# --- identity ---------------------------------------------------------------------------------------------------------
# The identity of a worker. It survives restarts, so that the cluster aborts the transaction that a crash left.

DEFAULT_DIRECTORY = "ottla-streams"


class WorkerIdentity(NamedTuple):
    """The name of a worker, and the directory for its stores."""

    name: str
    stores: Path


@contextmanager
def worker_identity(directory: Path, app: str) -> Iterator[WorkerIdentity]:
    """Lock the first free worker slot in the state directory, and yield its identity. Raises OTTLA-DATA-UNUSABLE."""
    home = directory / quote(app, safe="")
    with usable(home):
        make_directory(directory, 0o700)
        make_directory(home, 0o700)
        number, file = next((number, file) for number in count(1) if (file := _claimed(home / f"worker-{number}")))
    with file:
        with usable(home):
            file.seek(0)
            name = file.read().strip()
            if not name:
                name = uuid.uuid4().hex
                file.write(name)
                file.flush()
            sync_file(file.fileno())
            sync_directory(home)
        yield WorkerIdentity(f"{app}-{name}", home / f"worker-{number}-stores")


def _claimed(path: Path) -> IO[str] | None:
    """Open and lock a file, and return it. Returns None if another worker holds the lock. Closing it unlocks it."""
    path.touch(0o600)
    file = path.open("a+")
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        file.close()
        if isinstance(error, BlockingIOError):
            return None
        raise
    return file


@contextmanager
def usable(directory: Path) -> Iterator[None]:
    """Convert an OSError in the block to OTTLA-DATA-UNUSABLE."""
    try:
        yield
    except OSError as error:
        raise OttlaError(
            f"{directory} cannot be used: {error.strerror or error}.",
            code="OTTLA-DATA-UNUSABLE",
            hint="Give another directory with --data.",
        ) from error


# --- directory --------------------------------------------------------------------------------------------------------

IN_USE_MARKER = "in-use-since-boot"
PART = ".part"
UNUSED_S = 7 * 86_400
"""A file that was not written for so long probably belongs to a task that other workers have now."""


OpenTaskFile = Callable[[str, int], TaskFile]
"""Returns the file of a task, given by its subtopology and partition number."""


@contextmanager
def store_files(directory: Path, memory: StoreCache, now_ms: Callable[[], int]) -> Iterator[OpenTaskFile]:
    """Prepare a worker's store directory. Yields a function from subtopology and task number to the task's file.

    The files are not synced while in use, so they are deleted if the machine rebooted before a clean shutdown. Raises
    OTTLA-DATA-UNUSABLE.
    """
    marker = directory / IN_USE_MARKER
    with usable(directory):
        make_directory(directory, 0o700)
        boot = boot_id() or uuid.uuid4().hex  # without an id, every crash may have been one of the machine
        is_intact = marker.exists() and marker.read_text() in ("", boot)
        for file in directory.rglob("*.sqlite*"):
            if not is_intact or file.stat().st_mtime < time.time() - UNUSED_S:
                file.unlink()
        for file in directory.rglob(f"*{PART}"):  # a copy that was not complete
            file.unlink()
        replace_file(marker, boot.encode(), 0o600)  # atomically, since an empty marker vouches for the files
    try:
        yield lambda subtopology, number: TaskFile(
            directory / quote(subtopology, safe="") / f"{number}.sqlite", memory, now_ms
        )
    finally:
        with usable(directory):
            for file in directory.rglob("*"):
                sync_path(file)
            sync_directory(directory)
            replace_file(marker, b"", 0o600)


def copies(directory: Path) -> dict[tuple[str, int], float]:
    """Return when each task's files in the directory last changed, by subtopology and partition number."""
    found: dict[tuple[str, int], float] = {}
    for file in directory.glob("*/*.sqlite*"):
        task = unquote(file.parent.name), int(file.name.partition(".")[0])
        found[task] = max(found.get(task, 0.0), file.stat().st_mtime)
    return found
