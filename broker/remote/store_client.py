"""A node's access to the remote store: timeouts, rate limits, the store's identity, and failure tracking.

The object ``store-id`` identifies a store. It is created once, and tiering begins when all nodes have read the same id.
From then on, a node refuses a store with another id or without one, such as a wrong bucket or an unshared or unmounted
directory. After a failed request the id is read again, and no background work begins until that succeeds.

A store may also refuse only one kind of request, or only some objects. To notice a recovery, this module repeats a
failed read or listing until it succeeds, since its caller may not. Jobs repeat their own writes and deletions.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TypeVar

import structlog

from ottla.common.backoff import Backoff
from ottla.common.clock import Clock
from ottla.common.errors import ConfigError
from ottla.common.extras import missing_extra
from ottla.common.randomness import RandomSource, new_id
from ottla.common.tasks import wait_at_most
from ottla.log.environment.storage import Buffer, Storage
from ottla.log.errors import RemotePartLost, RemoteUnavailable
from ottla.log.remote.deletion_notes import NOTES, leftovers
from ottla.log.remote.directory_store import DirectoryStore
from ottla.log.remote.ownership import is_ownership_file, read_owner, topic_folder_of
from ottla.objects.access import BadAccess, StoreThreads, is_bucket_url, read_keys
from ottla.objects.store import (
    PAGE,
    STORE_ID,
    ObjectExists,
    ObjectMissing,
    RemoteStore,
    StoredObject,
    StoreError,
    StoreWithKeys,
)
from ottla.objects.watchdog import Watchdog
from ottla.protocol.config_tables import COPY_RATE, FETCH_RATE

from ..replication.replica_manager import ReplicaManager
from ..replication.throttle import TokenBucket, rate_of
from ..settings import Settings
from .store_failures import StoreFailures

log = structlog.get_logger(__name__)

T = TypeVar("T")

REQUEST_S, WRITE_S = 20.0, 120.0
FIRST_RETRY_S, RETRY_S_MAX = 0.5, 8.0
FORGET_S = 900.0
"""How long a failed write or deletion is reported if it is never retried, as after a change of the leader."""
ACTIVITIES = {"read": "read", "list": "list", "create": "write", "delete": "delete"}
RATE_CHECK_S, WAIT_S_MIN = 1.0, 0.001
NO_STORE = "this node has no remote store: start it with --remote URL"


def open_store(stack: ExitStack, settings: Settings, storage: Storage, clock: Clock, rng: RandomSource) -> RemoteStore:
    """Return the configured remote store. Closing ``stack`` stops its threads. Raises ConfigError.

    This sends no request: a node starts while its store is down.
    """
    url, key_file, threads = settings.remote_storage_url or "", settings.remote_storage_key_file, StoreThreads()
    stack.callback(threads.stop)
    if not is_bucket_url(url):
        return DirectoryStore(Path(url), storage, threads, clock, rng)
    hint = "Set them, or remote.storage.key.file, or remote.storage.cloud.login on a machine of the cloud."
    is_cloud_login = settings.remote_storage_cloud_login
    try:
        from ottla.objects.bucket_store import Bucket, BucketStore
    except ImportError as error:
        raise missing_extra("obstore", "objects") from error

    def keys() -> dict[str, str]:
        return {} if is_cloud_login else read_keys(Path(key_file) if key_file else None, os.environ, hint)

    try:
        keys()
    except BadAccess as error:
        raise ConfigError(f"remote.storage.url needs keys, but {error.message}", hint=error.hint) from None
    except OSError as error:
        raise ConfigError(f"remote.storage.key.file {key_file}: {error.strerror}.") from error
    endpoint, region = settings.remote_storage_endpoint or "", settings.remote_storage_region or ""
    try:
        return BucketStore(Bucket(url, keys, endpoint=endpoint, region=region, is_cloud_login=is_cloud_login), threads)
    except BadAccess as error:
        raise ConfigError(
            f"remote.storage.url: {error.message}", hint="Check it, the endpoint and the region."
        ) from None


class _RateLimit:
    """Limits a node's uploads or downloads to the bytes per second that ``setting`` gives.

    One transfer may exceed the limit. The next one then waits until the average is back below it.
    """

    def __init__(self, manager: ReplicaManager, setting: str) -> None:
        self._bucket = TokenBucket(lambda: rate_of(manager.image, manager.local, setting), manager.clock)
        self._queue = asyncio.Lock()

    async def acquire(self, size: int) -> None:
        """Wait until ``size`` bytes may be transferred. Earlier callers come first; a cancelled one is not counted."""
        async with self._queue:
            while (wait_s := self._bucket.wait_s()) > WAIT_S_MIN:  # noqa: ASYNC110 - the rate may change meanwhile
                await asyncio.sleep(min(wait_s, RATE_CHECK_S))
            self._bucket.take(size)


class StoreClient:
    """Wraps a node's RemoteStore with timeouts, rate limits and the tracking of failures.

    ``store`` is None if the node has none; every request then raises StoreError.
    """

    def __init__(self, store: RemoteStore | None, manager: ReplicaManager, rng: RandomSource) -> None:
        self.store_id = ""  # as last read
        self.is_healthy = False
        self.last_error = "" if store is not None else NO_STORE
        self.requests = dict.fromkeys(("read", "create", "list", "delete"), 0)
        self.errors = self.damaged = self.uploaded_bytes = self.downloaded_bytes = 0
        self.lost_folders: set[str] = set()  # folders of this cluster's topics that a restored topic has taken over
        self.failures = StoreFailures(manager.clock.monotonic)
        self._failed_names: dict[str, str] = {}  # for each kind of request that fails, the object or folder
        self._unavailable_code: str | None = None  # as last logged
        self._store = store
        self._keys: StoreWithKeys | None = store if isinstance(store, StoreWithKeys) else None
        self._manager = manager
        self._rng = rng
        self._failed = asyncio.Event()
        self._downloads = Watchdog(REQUEST_S, self._probe)
        self._uploads = Watchdog(WRITE_S, self._probe)
        self._copy = _RateLimit(manager, COPY_RATE)
        self._fetch = _RateLimit(manager, FETCH_RATE)

    async def run(self) -> None:
        """Check the store at the start and after each failure, until cancelled."""
        backoff = Backoff(FIRST_RETRY_S, RETRY_S_MAX)
        while self._store is not None:
            self._failed.clear()
            if await self._is_verified():
                await self._repeat_failed()
            # If a store ignores the condition of a write, another node may still replace the id that this one has read.
            if not self.is_healthy or not self._manager.image.remote.store_id or self._needs_repeats():
                await asyncio.sleep(backoff.next_s())
                continue
            backoff.reset()
            await wait_at_most(FORGET_S if self._failed_names else None, self._failed.wait())
        log.error("remote.unavailable", problem=NO_STORE)

    def _needs_repeats(self) -> bool:
        return any(each.activity in ("read", "list", "keys") for each in self.failures.current())

    async def _repeat_failed(self) -> None:
        for kind, name in tuple(self._failed_names.items()):
            with suppress(StoreError):
                if kind == "read":
                    await self.read(name, 0, 1)
                elif kind == "list":
                    await self.list(name, limit=1)
                elif self.failures.clear(ACTIVITIES[kind], older_than_s=FORGET_S):
                    self._failed_names.pop(kind, None)

    async def _is_verified(self) -> bool:
        try:
            await self.verify()
        except StoreError as error:
            if error.code != self._unavailable_code:  # the text differs with each request
                log.error("remote.unavailable", code=error.code, problem=str(error))
            self.is_healthy, self._unavailable_code = False, error.code
            return False
        if not self.is_healthy:
            log.info("remote.available", store_id=self.store_id)
        self.is_healthy, self._unavailable_code = True, None
        return True

    async def verify(self) -> None:
        """Raise StoreError unless the store has the id that the cluster uses.

        Until the cluster has agreed on an id, any id is accepted, and a store without one is given a new one.
        """
        expected = self._manager.image.remote.store_id
        try:
            found = await self.read(STORE_ID, 0, 100)
        except ObjectMissing as error:
            if expected:
                problem = f"the remote store has no object {STORE_ID}, so it is the wrong one, or is not mounted"
                raise self._wrong_store(f"{problem} ({error.code})" if error.code else problem) from error
            with suppress(ObjectExists):
                await self.create(STORE_ID, [f"{new_id(self._rng)}\n".encode()])
            found = await self.read(STORE_ID, 0, 100)
        self.store_id = found.decode("ascii", "replace").strip()
        if not self.store_id or self.store_id != (expected or self.store_id):
            raise self._wrong_store(f"the remote store has the id {self.store_id!r}, but the cluster uses {expected!r}")

    async def is_owner(self, own: str, folder: str) -> bool:
        """Return whether the topic with the folder ``own`` may delete objects in ``folder``. Verifies the store id."""
        own, folder = topic_folder_of(own), topic_folder_of(folder)
        owner = await self.owner_of(folder)
        if own == folder == owner:
            self.lost_folders.discard(own)
        elif own == folder and own not in self.lost_folders:
            self.lost_folders.add(own)
            self.last_error = f"{own} was taken over by {owner}, which was restored from it"
            log.error("remote.taken_over", folder=own, owner=owner)
        return owner == own

    async def owner_of(self, folder: str) -> str:
        """Return the folder of the topic that owns ``folder``, and so may delete in it. Also verifies the store id."""
        owner = await read_owner(self, folder)
        await self.verify()
        return owner.folder

    def recheck(self) -> None:
        """Make ``run`` verify the store again, because the cluster has agreed on a store id."""
        self._failed.set()

    def note_damage(self, name: str, problem: str) -> None:
        """Count and log an object that is missing, or has other bytes than were written."""
        self.damaged += 1
        self.last_error = f"{name} is damaged: {problem}"
        log.error("remote.damaged", object=name, problem=problem)

    # --- requests ----------------------------------------------------------------------------------------------------

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        data = await self._request("read", name, partial(self._require().read, name, position, size), size or 0)
        self.downloaded_bytes += len(data)
        return data

    async def pace_download(self, size: int) -> None:
        await self._fetch.acquire(size)

    async def read_for_reader(self, name: str, position: int, size: int) -> bytes:
        """Read a range of an object for a RemoteLog, within the download rate limit. Raises RemoteUnavailable."""
        await self.pace_download(size)
        try:
            try:
                return await self.read(name, position, size)
            except ObjectMissing as error:
                await self.verify()  # otherwise the whole store is missing
                self.note_damage(name, "it does not exist")
                raise RemotePartLost(f"the remote store has no object {name}") from error
        except StoreError as error:
            raise RemoteUnavailable(f"the remote store cannot be read: {error}") from error

    async def list_for_reader(self, folder: str, after: str) -> Sequence[StoredObject]:
        """List one page of a folder's objects after the name ``after``. Raises RemoteUnavailable, not StoreError."""
        try:
            return await self.list(folder, after)
        except StoreError as error:
            raise RemoteUnavailable(f"the remote store cannot be read: {error}") from error

    async def leftovers_for_reader(self, folder: str) -> set[str] | None:
        """Return the ``leftovers`` of a topic's folder. Raises RemoteUnavailable, not StoreError."""
        try:
            return await leftovers(self, folder)
        except StoreError as error:
            raise RemoteUnavailable(f"the remote store cannot be read: {error}") from error

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        size = sum(map(len, parts))
        if not _is_control_object(name):
            await self._copy.acquire(size)
        await self._request("create", name, partial(self._require().create, name, parts), size)
        self.uploaded_bytes += size

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        return await self._request("list", folder, partial(self._require().list, folder, after, limit))

    async def delete(self, names: Sequence[str]) -> None:
        for first in range(0, len(names), PAGE):
            await self._request("delete", names[first], partial(self._require().delete, names[first : first + PAGE]))

    def _require(self) -> RemoteStore:
        if self._store is None:
            raise StoreError(NO_STORE)
        return self._store

    async def _probe(self) -> None:
        self.requests["read"] += 1
        await self._require().read(STORE_ID, 0, 1)

    async def _request(self, kind: str, name: str, send: Callable[[], Awaitable[T]], size: int = 0) -> T:
        self.requests[kind] += 1
        try:
            result = await (self._uploads if kind in ("create", "delete") else self._downloads).limit(send(), size)
        except StoreError as error:
            is_response = isinstance(error, {"read": ObjectMissing, "create": ObjectExists}.get(kind, ()))
            if not _is_control_object(name) or not isinstance(error, ObjectMissing | ObjectExists):
                self._note(f"{kind} of {name}: {error}")
            if is_response:
                self._note_success(kind, name)
            else:
                self._note_failure(kind, name, error)
            raise
        finally:
            self._note_keys()
        self._note_success(kind, name)
        return result

    def _note_keys(self) -> None:
        if self._keys is not None and (problem := self._keys.key_problem):
            self.failures.note("keys", "", problem)
            self._failed.set()
        else:
            self.failures.clear("keys")

    def _note_failure(self, kind: str, name: str, error: StoreError) -> None:
        if name != STORE_ID or kind not in self._failed_names:  # keep a failed part's name: it may still fail later
            self._failed_names[kind] = name
        self.failures.note(ACTIVITIES[kind], error.code, f"{kind} of {name}: {error}")

    def _note_success(self, kind: str, name: str) -> None:
        """Clear the failure of this kind of request.

        A failed read is cleared only by a read of the same object, because a store may refuse just some objects.
        """
        if kind in self._failed_names and (kind != "read" or name == self._failed_names[kind]):
            del self._failed_names[kind]
            self.failures.clear(ACTIVITIES[kind])

    def _wrong_store(self, problem: str) -> StoreError:
        self._note(problem)
        return StoreError(problem, "WrongStore")

    def _note(self, problem: str) -> None:
        self.errors += 1
        self.last_error = problem
        self._failed.set()


def _is_control_object(name: str) -> bool:
    """Return whether an object is the store's id, an owner file or a deletion note: small, and possibly absent."""
    return name == STORE_ID or is_ownership_file(name) or name.startswith(NOTES)
