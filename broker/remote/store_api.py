"""Lets `ottla remote` access the remote store through a node, so that the command needs no store credentials."""

import structlog

from ottla.log.errors import LogError
from ottla.log.remote.deletion_notes import NOTES
from ottla.log.remote.ownership import is_owner_file, take_over, topic_folder_of
from ottla.log.remote.part import PartName, topic_folder
from ottla.objects.store import ObjectMissing, StoreError, check_folder, check_name
from ottla.protocol.backups import (
    DeletionsListed,
    ListDeletionsRequest,
    ListStoreRequest,
    Purged,
    PurgeRequest,
    ReadStoreRequest,
    Resumed,
    ResumeRequest,
    StoreListed,
    StoreRead,
    StoreRequest,
    StoreResponse,
    TakenOver,
    TakeOverRequest,
)
from ottla.protocol.error_codes import ErrorCode

from ..errors import ApiError
from ..replication.replica_manager import ReplicaManager
from .manager import RemoteLogManager

log = structlog.get_logger(__name__)


class StoreApi:
    """Handles the requests of `ottla remote`, with this node's access to the remote store."""

    def __init__(self, manager: ReplicaManager, remote: RemoteLogManager) -> None:
        self._manager = manager
        self._remote = remote
        self._store = remote.store

    async def handle(self, request: StoreRequest) -> tuple[StoreResponse, list[bytes]]:
        """Return the response, and any bytes read. Raises ApiError, with REPLICA_NOT_AVAILABLE if the store fails."""
        _check(request)
        try:
            match request:
                case ListStoreRequest():
                    found = await self._store.list(request.folder, request.after, request.limit)
                    await self._store.verify()  # an empty mount point has no objects either
                    return StoreListed(tuple(found)), []
                case ReadStoreRequest():
                    return await self._read(request)
                case TakeOverRequest():
                    return await self._take_over(request), []
                case ListDeletionsRequest():
                    return DeletionsListed(tuple(await self._remote.deletions.pending())), []
                case PurgeRequest():
                    if refusal := await self._remote.deletions.purge(request.name, is_forced=request.is_forced):
                        raise ApiError(ErrorCode.POLICY_VIOLATION, refusal)
                    return Purged(), []
                case ResumeRequest():
                    await self._resume(request)
                    return Resumed(), []
        except (StoreError, LogError) as error:
            raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, f"the remote store has failed: {error}") from error

    async def _resume(self, request: ResumeRequest) -> None:
        folder = topic_folder(self._manager.image.cluster_id or "", request.topic_id)
        if (owner := await self._store.owner_of(folder)) != folder:
            raise ApiError(ErrorCode.POLICY_VIOLATION, f"the topic cannot resume: {owner} has taken its parts over")
        await self._remote.resume(request.topic_id)

    async def _read(self, request: ReadStoreRequest) -> tuple[StoreRead, list[bytes]]:
        try:
            await self._store.pace_download(request.size)
            return StoreRead(is_missing=False), [await self._store.read(request.name, request.position, request.size)]
        except ObjectMissing:
            await self._store.verify()
            return StoreRead(is_missing=True), []

    async def _take_over(self, request: TakeOverRequest) -> TakenOver:
        """Try to make a restored topic the owner of the folders that it reads from. Returns the resulting owners."""
        image = self._manager.image
        if request.topic_id not in image.topic_names:
            raise ApiError(ErrorCode.UNKNOWN_TOPIC_ID, f"there is no topic with id {request.topic_id}")
        pointers = [each for each in image.remote.pointers.get(request.topic_id, {}).values() if each.origins]
        if not pointers:
            return TakenOver(())
        source = topic_folder_of(pointers[0].origins[-1].folder)
        target = topic_folder(image.cluster_id or "", request.topic_id)
        for topic_id, name in image.topic_names.items():
            if source == topic_folder(image.cluster_id or "", topic_id):
                raise ApiError(ErrorCode.POLICY_VIOLATION, f"the parts belong to {name}, a topic of this cluster")
        earlier = {topic_folder_of(origin.folder) for each in pointers for origin in each.origins} - {source}
        await self._store.verify()
        await self._remote.deletions.note_take_over(request.topic_id)
        # The folder of the source decides between two topics that take over at the same time.
        owners = {source: await self._take(source, source, target)}
        for folder in sorted(earlier) if owners[source] == target else ():
            owners[folder] = await self._take(folder, source, target)
        log.info("remote.take_over", topic=image.topic_names[request.topic_id], owners=owners)
        return TakenOver(tuple(owners.items()))

    async def _take(self, folder: str, source: str, target: str) -> str:
        """Give a folder to ``target`` if ``source`` or a deleted topic of this cluster owns it. Returns its owner."""
        owner = (await take_over(self._store, folder, source=source, target=target)).folder
        if owner != target and await self._remote.deletions.is_deleted(owner):
            owner = (await take_over(self._store, folder, source=owner, target=target)).folder
        return owner


def _check(request: StoreRequest) -> None:
    """Raise ApiError for an invalid object name, or a read of anything but parts, owner files and deletion notes.

    Backups must not be readable here, because those of other clusters contain their users' credentials.
    """
    try:
        if isinstance(request, ListStoreRequest):
            check_folder(request.folder)
        elif isinstance(request, ReadStoreRequest):
            name = check_name(request.name)
            if PartName.parse(name) is None and not is_owner_file(name) and not name.startswith(NOTES):
                raise StoreError(f"{name!r} is not a part")
    except StoreError as error:
        raise ApiError(ErrorCode.INVALID_REQUEST, str(error)) from error
