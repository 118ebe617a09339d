"""Reads the remote parts of an item of the trash. Only a node with a remote store imports this module."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial

from ottla.log.batch.checksum import crc32c
from ottla.log.batch.rebuilding import restored
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.model import Buffer, TopicIdPartition
from ottla.log.remote.part import DamagedPart, Footer, folder_of, partition_folder
from ottla.log.remote.reader import list_parts, read_footer
from ottla.log.remote_pointer import RemotePointer
from ottla.objects.store import ObjectMissing, RemoteStore, StoreError
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.trash import CopyRead

from ..errors import ApiError


@contextmanager
def _retriable() -> Iterator[None]:
    try:
        yield
    except StoreError as error:
        raise ApiError(ErrorCode.REPLICA_NOT_AVAILABLE, str(error)) from error


class RemoteParts:
    """Reads the parts of a partition from the number ``first`` on, including those that ``pointer`` has passed."""

    def __init__(
        self, store: RemoteStore, cluster_id: str, key: TopicIdPartition, pointer: RemotePointer, first: int
    ) -> None:
        self._store, self.folder, self._pointer, self._first = store, partition_folder(cluster_id, *key), pointer, first
        self._listed: list[tuple[int, str, int]] | None = None
        self._next, self._name = 0, ""
        self._footer: Footer | None = None

    async def _list(self) -> list[tuple[int, str, int]]:
        if self._listed is None:
            self._listed = [
                (name.number, name.within(folder), size)
                for folder in (*(each.folder for each in self._pointer.origins), self.folder)
                for name, size in (
                    await list_parts(self._store, folder, self._first, self._pointer.next_number)
                ).items()
                if folder == folder_of(name.number, self.folder, self._pointer)
            ]
        return self._listed

    async def are_complete(self) -> bool:
        with _retriable():
            return len({number for number, _, _ in await self._list()}) == self._pointer.next_number - self._first

    async def read(self, offset: int, *, only_markers: bool) -> CopyRead:
        """Return the markers of a block, or its batches without aborted records. Offsets must not fall."""
        with _retriable():
            return await self._read(offset, only_markers=only_markers)

    async def _read(self, offset: int, *, only_markers: bool) -> CopyRead:
        listed = await self._list()
        while (footer := self._footer) is None or footer.part.end_offset <= offset:
            if self._next == len(listed):
                return CopyRead(b"", self._pointer.end_offset, problem="a remote part is missing")
            _, name, size = listed[self._next]
            with suppress(DamagedPart, ObjectMissing):  # the next part shows the gap
                self._footer, self._name = await read_footer(partial(self._store.read, name), size), name
            self._next += 1
        if offset < footer.part.start_offset:
            return CopyRead(b"", footer.part.start_offset, problem="a remote part is missing")
        block = next(each for each in footer.blocks if each.end_offset > offset)
        if crc32c(data := await self._store.read(self._name, block.position, block.size_bytes)) != block.crc:
            return CopyRead(b"", block.end_offset, problem="a remote part is damaged")
        aborted = [it for it in footer.aborted if it.last_offset >= offset and it.first_offset < block.end_offset]

        def converted(batch: RecordBatch) -> Buffer:
            if only_markers:
                return batch.buffer if batch.is_control else b""
            own = (it for it in aborted if it.producer_id == batch.producer_id)
            return restored(
                batch, is_committed=not any(it.first_offset <= batch.base_offset <= it.last_offset for it in own)
            )

        return CopyRead(b"".join(converted(it) for it in batches_in(data) if it.next_offset > offset), block.end_offset)
