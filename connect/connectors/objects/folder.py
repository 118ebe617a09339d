"""The folder of a sink in an object store."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import obstore
from obstore.exceptions import AlreadyExistsError, PreconditionError

from ottla.objects.bucket_store import LIBRARY_ERRORS, Bucket, http_status
from ottla.objects.store import AccessDenied

from ...model import DestinationError
from ..parquet.folder import Denied

PROBES = 3
REWRITE_S, REWRITES = 1.0, 30
"""Google Cloud Storage and R2 allow one write a second to a name. A refused write is tried this often."""


def store_failure(what: str, bucket: Bucket, error: Exception) -> DestinationError:
    """Convert an error of the object store's library to a DestinationError with the store's error code."""
    failure = bucket.failure(error)
    return DestinationError(f"{what}: {failure}", destination_code=failure.code)


def _condition(version: dict[str, str | None]) -> Any:
    """Return the mode that replaces only this version. The library refuses the None of a bucket without versions."""
    return {name: value for name, value in version.items() if value is not None}


class ObjectFolder:
    """A ``Folder`` in an object store such as S3. Conditional writes keep it from overwriting an object."""

    def __init__(self, bucket: Bucket, name_bytes_max: int) -> None:
        self._bucket, self.name_bytes_max = bucket, name_bytes_max
        self._has_conditions = True  # whether the store can replace an object of a given version

    async def create(self, name: str, data: bytes, attributes: dict[str, str] | None = None) -> bool:
        with self._failing(f"{name} cannot be written"):
            # Look first, since some stores ignore the condition of a write. If the lookup fails, the write decides.
            with suppress(*LIBRARY_ERRORS):
                await obstore.head_async(self._bucket.client(), name)
                return False
            try:
                client = self._bucket.client(len(data))
                await obstore.put_async(client, name, data, attributes=attributes, mode="create", use_multipart=False)
            except AlreadyExistsError:
                return False
            return True

    async def read(self, name: str, last_bytes: int | None = None) -> bytes:
        with self._failing(f"{name} cannot be read"):
            if last_bytes is None:
                return bytes(await (await obstore.get_async(self._bucket.client(), name)).bytes_async())
            size = (await obstore.head_async(self._bucket.client(), name))["size"]  # Azure has no ranges from the end
            if not size:
                return b""
            start = max(size - last_bytes, 0)
            return bytes(await obstore.get_range_async(self._bucket.client(), name, start=start, end=size))

    async def names(self, folder: str) -> list[str]:
        with self._failing(f"{folder or 'the folder'} cannot be listed"), self._denials():
            return [each["path"] async for page in obstore.list(self._bucket.client(), folder or None) for each in page]

    async def attributes(self, name: str) -> dict[str, str]:
        with self._failing(f"{name} cannot be read"):
            return dict((await obstore.get_async(self._bucket.client(), name, options={"head": True})).attributes)

    async def is_missing(self, name: str) -> bool:
        with self._failing(f"{name} cannot be read"), suppress(Denied), self._denials():
            try:
                await obstore.head_async(self._bucket.client(), name)
            except FileNotFoundError:
                return True
        return False

    async def may_replace(self, name: str) -> bool:
        put = partial(self._rewrite, name, b"")
        with self._failing(f"{name} cannot be written"), suppress(Denied), self._denials():
            for _ in range(PROBES):  # other tasks may try at the same time
                version: Any = await put("overwrite")
                await obstore.head_async(self._bucket.client(), name)
                with suppress(*LIBRARY_ERRORS):
                    await put(_condition(version))
                    return True
            self._has_conditions = False  # so only the names of objects fence other tasks
            return True
        return False

    async def read_versioned(self, name: str) -> tuple[bytes | None, object]:
        # S3 denies a missing object to a login that may not list.
        with self._failing(f"{name} cannot be read"), suppress(FileNotFoundError, Denied), self._denials():
            found = await obstore.get_async(self._bucket.client(), name)
            version = {"e_tag": found.meta["e_tag"], "version": found.meta["version"]}
            return bytes(await found.bytes_async()), version
        return None, None

    async def replace(self, name: str, data: bytes, version: Any) -> object:
        mode: Any = "create" if version is None else _condition(version) if self._has_conditions else "overwrite"
        with self._failing(f"{name} cannot be written"), suppress(AlreadyExistsError, PreconditionError):
            return await self._rewrite(name, data, mode)
        return None

    async def _rewrite(self, name: str, data: bytes, mode: Any) -> object:
        """Write a name that may have been written just before, and wait if the store limits the rate of that."""
        put = partial(obstore.put_async, self._bucket.client(), name, data, mode=mode, use_multipart=False)
        for _ in range(REWRITES - 1):
            try:
                return await put()
            except LIBRARY_ERRORS as error:
                if http_status(str(error)) != "429":
                    raise
            await asyncio.sleep(REWRITE_S)
        return await put()

    @contextmanager
    def _denials(self) -> Iterator[None]:
        try:
            yield
        except LIBRARY_ERRORS as error:
            if isinstance(failure := self._bucket.failure(error), AccessDenied):
                raise Denied(str(failure), destination_code=failure.code) from error
            raise

    @contextmanager
    def _failing(self, what: str) -> Iterator[None]:
        try:
            yield
        except LIBRARY_ERRORS as error:
            raise store_failure(what, self._bucket, error) from error
