"""The folder of a Parquet sink in an object store."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import obstore
from obstore.exceptions import AlreadyExistsError, BaseError
from obstore.store import ObjectStore

from ...model import DestinationError


class ObjectFolder:
    """A Folder in a store with conditional writes."""

    def __init__(self, store: ObjectStore, name_bytes_max: int) -> None:
        self._store, self.name_bytes_max = store, name_bytes_max

    async def create(self, name: str, data: bytes) -> bool:
        """See Folder."""
        with _failing(f"{name} cannot be written"):
            with suppress(FileNotFoundError):  # some stores ignore the condition of a write
                await obstore.head_async(self._store, name)
                return False
            try:
                await obstore.put_async(self._store, name, data, mode="create", use_multipart=False)
            except AlreadyExistsError:
                return False
            return True

    async def read(self, name: str, last_bytes: int | None = None) -> bytes:
        """See Folder."""
        with _failing(f"{name} cannot be read"):
            if last_bytes is None:
                return bytes(await (await obstore.get_async(self._store, name)).bytes_async())
            size = (await obstore.head_async(self._store, name))["size"]  # Azure has no ranges from the end
            start = max(size - last_bytes, 0)
            return bytes(await obstore.get_range_async(self._store, name, start=start, end=size)) if size else b""

    async def names(self, folder: str) -> list[str]:
        """See Folder."""
        with _failing(f"{folder or 'the folder'} cannot be listed"):
            return [each["path"] async for found in obstore.list(self._store, folder or None) for each in found]


@contextmanager
def _failing(what: str) -> Iterator[None]:
    try:
        yield
    except (BaseError, FileNotFoundError, ValueError) as error:
        raise DestinationError(f"{what}: {error_line(error)}") from error


def error_line(error: Exception) -> str:
    """Return an error of the library in one line. Of its debug output, only the cause of a network error is kept."""
    text, _, details = str(error).partition("Debug source:")
    causes = [line.strip(' ",').removeprefix('message: "') for line in details.splitlines() if "message: " in line]
    return ": ".join([" ".join(text.split()), *causes])
