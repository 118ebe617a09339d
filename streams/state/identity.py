"""The identity of a worker with state. It stays the same over restarts, so that the cluster ends what a crash left."""

import fcntl
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import IO, NamedTuple
from urllib.parse import quote

from ottla.client import OttlaError

DEFAULT_DIRECTORY = "ottla-streams"


class WorkerIdentity(NamedTuple):
    """The name of a worker, and the directory for its stores."""

    name: str
    stores: Path


@contextmanager
def worker_identity(directory: Path, app: str) -> Iterator[WorkerIdentity]:
    """Claim the first identity in a directory that no running worker uses. Raises OTTLA-DATA-UNUSABLE."""
    home = directory / quote(app, safe="")
    with usable(home):
        directory.mkdir(0o700, parents=True, exist_ok=True)  # the mode does not apply to parents
        home.mkdir(0o700, exist_ok=True)
        number, file = next((number, file) for number in count(1) if (file := _claimed(home / f"worker-{number}")))
    with file:
        with usable(home):
            file.seek(0)
            name = file.read().strip()
            if not name:
                name = uuid.uuid4().hex
                file.write(name)
                file.flush()
        yield WorkerIdentity(f"{app}-{name}", home / f"worker-{number}-stores")


def _claimed(path: Path) -> IO[str] | None:
    """Return a file that is locked until it is closed, or None if another worker has locked it."""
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
    """Explain errors of the file system. Raises OTTLA-DATA-UNUSABLE."""
    try:
        yield
    except OSError as error:
        raise OttlaError(
            f"{directory} cannot be used: {error.strerror or error}.",
            code="OTTLA-DATA-UNUSABLE",
            hint="Give another directory with --data.",
        ) from error
