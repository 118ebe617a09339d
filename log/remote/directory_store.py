"""A directory as a RemoteStore. All nodes must share it, and its file system must have hard links.

An object is written and synced in the folder ``.incomplete``, and then linked to its name. A link fails if the name
exists, also on NFS, so of several writers exactly one succeeds. What a crash leaves in that folder is deleted by a
later writer after a day. Deleting such a file too early only makes its write fail.
"""

import errno
import heapq
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import TypeVar

from ottla.common.clock import Clock
from ottla.common.cluster_clock import expiry_ms
from ottla.common.randomness import RandomSource
from ottla.common.scheduling import RunBlocking
from ottla.objects.store import PAGE, ObjectExists, ObjectMissing, StoredObject, StoreError, check_folder, check_name

from ..environment.storage import Buffer, Storage

T = TypeVar("T")

INCOMPLETE = ".incomplete"
ABANDONED_MS, CLEAN_UP_S = 24 * 3600 * 1000, 3600.0
"""The age at which an incomplete file is deleted, and the interval of looking for such files."""
LINK_ATTEMPTS = 10


class DirectoryStore:
    """A RemoteStore in the directory ``root``, which the first write creates. Only the owner can read its files."""

    def __init__(
        self, root: Path, storage: Storage, run_blocking: RunBlocking, clock: Clock, rng: RandomSource
    ) -> None:
        self._root = root.absolute()
        self._storage = storage
        self._run_blocking = run_blocking
        self._clock = clock
        self._rng = rng
        self._clean_up_s = -float("inf")

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        path = self._root / check_name(name)

        def read() -> bytes:
            try:
                return self._storage.read_range(path, position, size)
            except (FileNotFoundError, IsADirectoryError, NotADirectoryError) as error:
                raise ObjectMissing(f"{path} does not exist") from error

        return await self._run(read)

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        path, temporary = self._root / check_name(name), self._root / INCOMPLETE / self._rng.token_bytes(16).hex()
        await self._run(lambda: self._create(path, temporary, parts))
        await self._clean_up()

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        check_folder(folder)
        found = await self._run(lambda: self._list(folder, after, limit))
        await self._clean_up()
        return found

    async def delete(self, names: Sequence[str]) -> None:
        """Delete objects, and the folders that become empty."""
        paths = [self._root / check_name(name) for name in names]
        await self._run(lambda: self._delete(paths))

    async def _run(self, call: Callable[[], T]) -> T:
        try:
            return await self._run_blocking(call)
        except OSError as error:
            code = errno.errorcode.get(error.errno or 0, "")
            raise StoreError(f"{error.filename or self._root}: {error.strerror or error}", code) from error

    async def _clean_up(self) -> None:
        if self._clock.monotonic() >= self._clean_up_s:
            self._clean_up_s, old_ms = self._clock.monotonic() + CLEAN_UP_S, expiry_ms(self._clock) - ABANDONED_MS
            with suppress(OSError):  # a reader may lack the permission, and the next writer tries again
                await self._run_blocking(lambda: self._remove_abandoned(old_ms))

    # --- in a thread -------------------------------------------------------------------------------------------------

    def _create(self, path: Path, temporary: Path, parts: Sequence[Buffer]) -> None:
        storage = self._storage
        created = [each for each in (self._root, *self._root.parents) if not storage.exists(each)]
        storage.mkdir(temporary.parent)
        for folder in created:
            storage.sync_directory(folder.parent)
        try:
            with closing(storage.open(temporary, create=True)) as file:
                file.append_many(parts)
                file.sync()
            is_new = self._link(temporary, path)
            for folder in self._folders_of(path):  # another writer may have created them, and not synced them yet
                storage.sync_directory(folder)
            if not is_new:  # only now, since the caller may rely on the existing object
                raise ObjectExists(f"{path} exists already")
        finally:
            with suppress(OSError):
                storage.remove(temporary)

    def _link(self, temporary: Path, path: Path) -> bool:
        """Give the file its name. Returns False if that exists."""
        for left in reversed(range(LINK_ATTEMPTS)):
            try:
                self._storage.mkdir(path.parent)
                self._storage.link(temporary, path)
                break
            except (FileNotFoundError, FileExistsError) as error:  # a deletion may have removed the empty folder
                if isinstance(error, FileExistsError) and self._storage.exists(path):
                    return False
                if not left:
                    raise
        return True

    def _folders_of(self, path: Path) -> Sequence[Path]:
        return [self._root / each for each in path.relative_to(self._root).parents]

    def _list(self, folder: str, after: str, limit: int) -> Sequence[StoredObject]:
        if not self._storage.exists(self._root):
            raise ObjectMissing(f"{self._root} does not exist")
        found = list[StoredObject]()
        names = list[str]()  # a heap; the names within a folder sort after its own

        def add(prefix: str) -> None:
            with suppress(FileNotFoundError, NotADirectoryError):
                for each in self._storage.listdir(self._root / prefix):
                    if not each.startswith(".") and f"{prefix}{each}0" > after:  # 0 is the character after /
                        heapq.heappush(names, prefix + each)

        add(folder)
        while names and len(found) < limit:
            name = heapq.heappop(names)
            with suppress(FileNotFoundError):
                if (size := self._storage.file_size(self._root / name)) is None:
                    add(f"{name}/")
                elif name > after:
                    found.append(StoredObject(name, size))
        return found

    def _delete(self, paths: Sequence[Path]) -> None:
        for path in paths:
            self._storage.remove(path)
        for path in {path.parent: path for path in paths}.values():
            for folder in self._folders_of(path):
                if folder == self._root or not self._storage.remove_if_empty(folder):
                    with suppress(FileNotFoundError):  # another deletion has removed it, and syncs its parent
                        self._storage.sync_directory(folder)
                    break

    def _remove_abandoned(self, old_ms: int) -> None:
        for name in self._storage.listdir(self._root / INCOMPLETE):
            path = self._root / INCOMPLETE / name
            if (modified_ms := self._storage.modified_ms(path)) is not None and modified_ms < old_ms:
                self._storage.remove(path)
