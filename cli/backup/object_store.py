"""Stores backups in S3, or in another object store that speaks its protocol.

The keys come from a file or from the environment. Without them, the library would ask the machine's cloud for some. So
it is not called then.
"""

import asyncio
import configparser
import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, TypeVar

from ottla.client.errors import OttlaError
from ottla.log.environment.storage import Buffer

from ..problems import UsageProblem
from .contents import BackupDamaged

if TYPE_CHECKING:
    from obstore.store import ObjectStore

PART_BYTES = 8 << 20
"""Larger objects are sent in parts of this size."""
ATTEMPTS = 6
PAUSE_S = 0.2
KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN")
"""Names of the keys in the environment, and in lower case in files. The last one may be missing."""

T = TypeVar("T")


class StoreAccess(NamedTuple):
    """How to reach an object store."""

    endpoint: str = ""
    region: str = ""
    key_file: Path | None = None


def keys_from(file: Path | None, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the keys in a file, or else in the environment. Raises UsageProblem if there are none."""
    if file is None:
        found, where = {name: environment.get(name, "") for name in KEYS}, "the environment"
    else:
        found, where = _read(file), str(file)
    if missing := [name for name in KEYS[:2] if not found[name]]:
        raise UsageProblem(
            f"{where} has no {' and no '.join(missing)}.",
            hint="Set them, or use a file that has them: --key-file FILE",
        )
    return found


def _read(file: Path) -> dict[str, str]:
    """Return the keys of the section ``default``, as in the file of Amazon's tools. Lines without a section count."""
    parser = configparser.ConfigParser(interpolation=None)
    try:
        text = file.read_text()
        parser.read_string(text if text.lstrip().startswith("[") else f"[default]\n{text}")
        section = parser["default"]
    except OSError as error:
        raise OttlaError(f"{file} cannot be read: {error.strerror}.", code="OTTLA-UNREADABLE") from error
    except (configparser.Error, KeyError, UnicodeDecodeError):  # the message may have a key
        raise UsageProblem(f"{file} is not a file with lines such as aws_access_key_id = ...") from None
    return {name: section.get(name.lower(), "") for name in KEYS}


def open_store(url: str, access: StoreAccess) -> "BucketLocation":
    """Return the location of backups at ``s3://BUCKET/PREFIX``. Raises OttlaError."""
    keys = keys_from(access.key_file, os.environ)
    try:
        from ottla.connect.connectors.objects.sink import connected
    except ImportError as error:
        raise UsageProblem("obstore is not installed.", hint="Install it: pip install 'ottla[objects]'") from error
    from ottla.connect.secrets import Secret

    given = " ".join(f"{name.lower()}={value}" for name, value in keys.items() if value)
    return BucketLocation(url, connected(url, Secret(given), access.endpoint, access.region, is_cloud_login=False))


class BucketLocation:
    """A prefix in a bucket, as a ``BackupLocation``."""

    def __init__(self, url: str, store: "ObjectStore") -> None:
        self._url = url.rstrip("/")
        self._store = store

    def __str__(self) -> str:
        return self._url

    async def sizes(self, folder: str) -> dict[str, int | None]:
        import obstore

        async def read() -> dict[str, int | None]:
            found: dict[str, int | None] = {}
            async for some in obstore.list(self._store, folder, chunk_size=1000):
                found.update((each["path"], each["size"]) for each in some)
            return found

        return await self._retry_forever(folder, read)

    async def read(self, name: str) -> bytes:
        import obstore

        async def read() -> bytes:
            return bytes(await (await obstore.get_async(self._store, name)).bytes_async())

        return await self._retry_forever(name, read)

    async def write(self, name: str, parts: Sequence[Buffer]) -> None:
        import obstore

        data = b"".join(parts)

        async def write() -> None:
            await obstore.put_async(self._store, name, data, chunk_size=PART_BYTES, max_concurrency=4)

        await self._retry_forever(name, write)

    async def remove(self, name: str) -> None:
        import obstore

        async def remove() -> None:
            await obstore.delete_async(self._store, name)

        with suppress(BackupDamaged):  # it is missing already
            await self._retry_forever(name, remove)

    async def settle(self) -> None:
        """Return at once: an object store acknowledges only durable writes."""

    async def _retry_forever(self, name: str, call: Callable[[], Awaitable[T]]) -> T:
        """Retry after transient errors. Raises BackupDamaged if there is no such object."""
        from obstore.exceptions import BaseError, NotFoundError, PermissionDeniedError, UnauthenticatedError

        attempt = 0
        while True:
            attempt += 1
            try:
                return await call()
            except (NotFoundError, FileNotFoundError) as error:
                raise BackupDamaged(f"{self}/{name} is missing.") from error
            except (BaseError, OSError) as error:
                if attempt == ATTEMPTS or isinstance(error, PermissionDeniedError | UnauthenticatedError):
                    reason = (str(error).splitlines() or [type(error).__name__])[0][:300]
                    raise OttlaError(f"{self}/{name}: {reason}", code="OTTLA-UNREADABLE") from error
            await asyncio.sleep(PAUSE_S * attempt)
