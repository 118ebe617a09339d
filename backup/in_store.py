"""Backups in the remote store of tiered topics. They refer to the uploaded parts, and copy only the later records.

store-id                             marks the location as such a store
CLUSTER/backups/, CLUSTER/data/      the backups of one cluster (contents.py)
CLUSTER/TOPIC-ID/PARTITION/          its parts (log/remote/part.py)
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from ottla.client.errors import OttlaError
from ottla.common.clock import SystemClock
from ottla.common.command_errors import NotFound, UsageProblem
from ottla.common.messages import eprint, some_of
from ottla.common.randomness import SystemRandomSource
from ottla.log.environment.storage import Buffer, SystemStorage
from ottla.log.remote.directory_store import DirectoryStore
from ottla.objects.access import StoreThreads
from ottla.objects.store import (
    PAGE,
    STORE_ID,
    ObjectExists,
    ObjectMissing,
    RemoteStore,
    StoredObject,
    StoreError,
    list_all,
)
from ottla.objects.watchdog import Watchdog

from .contents import BackupDamaged
from .locations import BackupLocation, names_of
from .log_copier import PART_BYTES
from .nodes import Nodes
from .object_store import BucketLocation, retried

if TYPE_CHECKING:
    from ottla.client.client import Client

T = TypeVar("T")

PAUSE_S, REQUEST_S = 0.2, 120.0
TIERING_S = 10.0
"""For how long a command waits for tiering to begin in a cluster that has just started."""


class RetryingStore:
    """A RemoteStore that repeats failed requests. It raises ObjectMissing, ObjectExists, and otherwise OttlaError."""

    def __init__(self, store: RemoteStore, url: str) -> None:
        self._store = store
        self._url = url.rstrip("/")
        self._watchdog = Watchdog(REQUEST_S, lambda: store.read(STORE_ID, 0, 1))

    def __str__(self) -> str:
        return self._url

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        return await self._retried(name, lambda: self._store.read(name, position, size), size=size or PART_BYTES)

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        await self._retried(name, lambda: self._store.create(name, parts), ObjectExists, sum(map(len, parts)))

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        return await self._retried(folder, lambda: self._store.list(folder, after, limit), ObjectExists)

    async def delete(self, names: Sequence[str]) -> None:
        for first in range(0, len(names), PAGE):
            await self._retried(names[first], partial(self._store.delete, names[first : first + PAGE]), ObjectExists)

    async def _retried(
        self, name: str, call: Callable[[], Awaitable[T]], expected: type[StoreError] = ObjectMissing, size: int = 0
    ) -> T:
        return await retried(f"{self}/{name}", lambda: self._watchdog.limit(call(), size), expected)


class StoreLocation:
    """The backups of one cluster in a remote store, as a ``BackupLocation``."""

    def __init__(self, store: RetryingStore, cluster_id: str) -> None:
        self.store = store
        self.cluster_id = cluster_id
        self.folder = f"{cluster_id}/"

    def __str__(self) -> str:
        return f"{self.store}/{self.cluster_id}"

    async def sizes(self, folder: str) -> dict[str, int | None]:
        found = list_all(self.store, self.folder + folder)
        return {each.name.removeprefix(self.folder): each.size_bytes async for each in found}

    async def read(self, name: str) -> bytes:
        try:
            return await self.store.read(self.folder + name)
        except ObjectMissing as error:
            raise BackupDamaged(f"{self}/{name} is missing.") from error

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        while True:
            try:
                return await self.store.create(self.folder + name, parts)
            except ObjectExists:  # the response was lost, or the file is damaged
                if await self.read(name) == b"".join(parts):
                    return None
                await self.remove(name)

    async def remove(self, name: str) -> None:
        await self.store.delete([self.folder + name])

    async def sync(self) -> None:
        """Return at once: a remote store acknowledges only durable writes."""


# --- finding them -----------------------------------------------------------------------------------------------------


async def read_store_id(store: RetryingStore) -> str:
    """Return the id of a remote store, or "" if the location has no ``store-id`` file. Raises OttlaError."""
    try:
        return (await store.read(STORE_ID, 0, 100)).decode("ascii", "replace").strip()
    except ObjectMissing:
        return ""


async def store_at(location: BackupLocation, cluster_id: str | None = None) -> RetryingStore | None:
    """Open a backup location as the remote store of tiered topics. Returns None if it is not such a store.

    A store that also has full backups at its top level counts as a plain location, unless ``cluster_id`` is given.
    """
    try:
        await location.read(STORE_ID)
    except BackupDamaged as error:
        if cluster_id is not None:
            raise UsageProblem(f"{location} is not a remote store: {error}", hint="Leave --cluster out.") from error
        return None
    if cluster_id is None and await names_of(location):
        eprint(f"{location} has full backups, which are used. To use those of its remote store, add --cluster=ID.")
        return None
    if isinstance(location, BucketLocation):
        return RetryingStore(location.store, str(location))
    directory = DirectoryStore(
        Path(str(location)), SystemStorage(), StoreThreads(), SystemClock(), SystemRandomSource()
    )
    return RetryingStore(directory, str(location))


async def require_store(nodes: Nodes, store: RetryingStore) -> None:
    """Raise OttlaError unless the cluster keeps its tiered topics in this store."""
    store_id, until_s = await read_store_id(store), nodes.clock.monotonic() + TIERING_S
    while not (used := (await nodes.read_metadata())[1].remote.store_id):
        if nodes.clock.monotonic() > until_s:
            break
        await asyncio.sleep(PAUSE_S)
    if not used or used != store_id:
        raise OttlaError(
            f"{store} is a remote store, but this cluster uses {'another one' if used else 'none'}.",
            code="OTTLA-POLICY-VIOLATION",
            hint=f"Its backups need a cluster whose nodes have all started with --remote {store}",
        )


async def diverged_topics(client: "Client") -> list[tuple[str, bool]]:
    """Return each topic that has diverged from the store, with a flag: whether the store has later records of it.

    This waits a little for new leaders to compare their logs with the store. Raises OttlaError.
    """
    clock = client.cluster.clock
    until_s = clock.monotonic() + TIERING_S
    while True:
        nodes = (await client.admin.describe_cluster()).nodes
        stores = [node.details.remote for node in nodes if node.details and node.details.remote]
        if not any(each.unchecked for each in stores) or clock.monotonic() > until_s:
            return sorted({topic for each in stores for topic in each.diverged})
        await asyncio.sleep(PAUSE_S)


async def own_location(client: "Client", store: RetryingStore) -> StoreLocation:
    """Return the cluster's backup location. Raises OttlaError if ``store`` is not its own, or has later records."""
    await require_store(Nodes(client), store)
    if old := [topic for topic, is_out_of_date in await diverged_topics(client) if is_out_of_date]:
        raise OttlaError(
            f"{store} has later records of {some_of(old)} than this cluster, so a backup there would hide newer ones.",
            code="OTTLA-POLICY-VIOLATION",
            hint="Back up to another place. For the cause and the remedy: ottla doctor",
        )
    assert client.cluster.latest is not None
    return StoreLocation(store, client.cluster.latest.cluster_id)


async def locations_in(store: RetryingStore) -> dict[StoreLocation, list[str]]:
    """Return the backup location of each cluster that has backups in a store, with the names of its backups."""
    found, after = {}, ""
    while page := await store.list("", after, 1):
        first, is_folder, _ = page[0].name.partition("/")
        after = f"{first}0" if is_folder else first  # 0 is the character after /
        if is_folder and (names := await names_of(location := StoreLocation(store, first))):
            found[location] = names
    return found


async def choose_location(
    store: RetryingStore, cluster_id: str | None, name: str | None = None, *, target_id: str | None = None
) -> StoreLocation:
    """Choose the cluster whose backups are used, and return their location in the store.

    This is ``cluster_id`` if given, or else the cluster that made the backup ``name``. Without either, it is the only
    cluster other than the restore's target, ``target_id``. Raises NotFound if no cluster fits, and UsageProblem if
    several do.
    """
    found = await locations_in(store)
    if cluster_id is not None:
        fitting = [each for each in found if each.cluster_id == cluster_id]
    else:
        fitting = [each for each in found if (name in found[each] if name else each.cluster_id != target_id)]
    if len(fitting) == 1:
        return fitting[0]
    if fitting:
        newest = ", ".join(f"{each.cluster_id} (newest: {found[each][-1]})" for each in fitting)
        raise UsageProblem(f"{store} has backups of several clusters: {newest}.", hint="Choose one: --cluster=ID")
    if found and cluster_id is None and name is None:
        raise NotFound(f"{store} has only backups of this cluster.", hint=f"To use them, add --cluster={target_id}")
    what = f" of the cluster {cluster_id}" if cluster_id else f" {name}" if name else ""
    raise NotFound(f"{store} has no backup{what}.", hint=f"List all: ottla backup ls {store}")
