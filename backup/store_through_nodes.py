"""Reads the remote store through the nodes, so that a command needs no access to the store of its own."""

import asyncio
from collections.abc import Sequence

from ottla.client.errors import OttlaError
from ottla.log.environment.storage import Buffer
from ottla.objects.store import PAGE, ObjectMissing, StoredObject, StoreError
from ottla.protocol.backups import BackupRequest, ListStoreRequest, ReadStoreRequest, StoreListed, StoreRead
from ottla.protocol.config_tables import FETCH_RATE
from ottla.raft.metadata.image import MetadataImage

from .nodes import Nodes, ResponseT
from .remote_parts import READ_BYTES

ATTEMPTS, PAUSE_S = 8, 0.2


class StoreThroughNodes:
    """A read-only RemoteStore that reads through the nodes, round-robin. Raises ObjectMissing and OttlaError."""

    def __init__(self, nodes: Nodes, image: MetadataImage) -> None:
        self._nodes = nodes
        self._turn = 0
        rates = [int(each[FETCH_RATE]) for each in image.broker_configs.values() if FETCH_RATE in each]
        self._rate = min(rates, default=float("inf"))
        self._pending_bytes = self._largest_bytes = 0

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        if size is None:
            first = await self.read(name, position, READ_BYTES)
            return first if len(first) < READ_BYTES else first + await self.read(name, position + READ_BYTES)
        assert size <= READ_BYTES
        self._pending_bytes += size
        self._largest_bytes = max(self._largest_bytes, size)
        try:
            response, data = await self._ask(ReadStoreRequest(name, position, size), StoreRead)
        finally:
            self._pending_bytes -= size
        if response.is_missing:
            raise ObjectMissing(f"{name} does not exist")
        return bytes(data)

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        response, _ = await self._ask(ListStoreRequest(folder, after, limit), StoreListed)
        return [StoredObject(*each) for each in response.objects]

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        raise StoreError("this store is read-only")

    async def delete(self, names: Sequence[str]) -> None:
        raise StoreError("this store is read-only")

    async def _ask(self, request: BackupRequest, kind: type[ResponseT]) -> tuple[ResponseT, memoryview]:
        first, attempt = self._turn, 0
        self._turn += 1
        while True:
            attempt += 1
            nodes = self._nodes.all
            node = nodes[(first + attempt) % len(nodes)]
            # A node delays a read until its rate covers the pending reads, and the last one that it has answered.
            throttle_s = (self._pending_bytes + self._largest_bytes) / self._rate
            try:
                return await self._nodes.ask(node, request, kind, throttle_s=throttle_s)
            except OttlaError as error:
                if not error.retriable or attempt == ATTEMPTS:
                    raise
            await asyncio.sleep(PAUSE_S * attempt)
