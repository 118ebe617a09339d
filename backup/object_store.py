"""Stores backups in S3, or in another object store that speaks its protocol.

The keys come from a file or from the environment. Without keys, obstore would ask the cloud's instance metadata
service for credentials, so missing keys are an error.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from ottla.client.errors import ConfigError, OttlaError
from ottla.common.command_errors import UsageProblem
from ottla.common.extras import install_command
from ottla.log.environment.storage import Buffer
from ottla.objects.access import BadAccess, StoreThreads, read_keys
from ottla.objects.store import AccessDenied, ObjectMissing, StoreError, list_all

from .contents import BackupDamaged

if TYPE_CHECKING:
    from ottla.objects.bucket_store import BucketStore

PART_BYTES = 8 << 20
"""Larger objects are sent in parts of this size."""
ATTEMPTS = 6
PAUSE_S = 0.2

T = TypeVar("T")


class StoreAccess(NamedTuple):
    """How to reach an object store."""

    endpoint: str = ""
    region: str = ""
    key_file: Path | None = None


def open_store(url: str, access: StoreAccess) -> "BucketLocation":
    """Return the location of backups at ``s3://BUCKET/PREFIX``. Raises OttlaError."""
    keys = partial(read_keys, access.key_file, os.environ, "Set them, or use a file that has them: --key-file FILE")
    try:
        keys()
    except BadAccess as error:
        raise UsageProblem(error.message, hint=error.hint) from None
    except OSError as error:
        raise OttlaError(f"{access.key_file} cannot be read: {error.strerror}.", code="OTTLA-UNREADABLE") from error
    try:
        from ottla.objects.bucket_store import Bucket, BucketStore
    except ImportError as error:
        raise UsageProblem("obstore is not installed.", hint=f"Install it: {install_command('objects')}") from error
    try:
        return BucketLocation(
            url, BucketStore(Bucket(url, keys, endpoint=access.endpoint, region=access.region), StoreThreads())
        )
    except BadAccess as error:
        raise ConfigError(error.message, hint="Check the URL, --endpoint and --region.") from None


class BucketLocation:
    """A prefix in a bucket, as a ``BackupLocation``."""

    def __init__(self, url: str, store: "BucketStore") -> None:
        self._url = url.rstrip("/")
        self.store = store

    def __str__(self) -> str:
        return self._url

    async def sizes(self, folder: str) -> dict[str, int | None]:
        async def read() -> dict[str, int | None]:
            return {each.name: each.size_bytes async for each in list_all(self.store, folder)}

        return await self._retried(folder, read)

    async def read(self, name: str) -> bytes:
        return await self._retried(name, lambda: self.store.read(name))

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        await self._retried(name, lambda: self.store.overwrite(name, parts, PART_BYTES))

    async def remove(self, name: str) -> None:
        with suppress(BackupDamaged):  # it is missing already
            await self._retried(name, lambda: self.store.delete([name]))

    async def sync(self) -> None:
        """Return at once: an object store acknowledges only durable writes."""

    async def _retried(self, name: str, call: Callable[[], Awaitable[T]]) -> T:
        """Await ``call`` with retries. Raises OttlaError, which is BackupDamaged if the object ``name`` is missing."""
        try:
            return await retried(f"{self}/{name}", call, ObjectMissing)
        except ObjectMissing as error:
            if error.code == "NoSuchBucket":
                raise OttlaError(f"{self}: {error}", code="OTTLA-UNREADABLE") from error
            raise BackupDamaged(f"{self}/{name} is missing.") from error


async def retried[T](url: str, call: Callable[[], Awaitable[T]], expected: type[StoreError]) -> T:
    """Await a call to the store, with up to ATTEMPTS attempts. Raises OttlaError if all fail or access is denied.

    An error of the type ``expected`` is passed on unchanged, without a retry.
    """
    attempt = 0
    while True:
        attempt += 1
        try:
            return await call()
        except expected:
            raise
        except StoreError as error:
            if attempt == ATTEMPTS or isinstance(error, AccessDenied):
                raise OttlaError(f"{url}: {error}", code="OTTLA-UNREADABLE") from error
        await asyncio.sleep(PAUSE_S * attempt)
