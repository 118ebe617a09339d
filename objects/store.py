"""The interface of a store of objects: a bucket, or a directory."""

from collections.abc import AsyncGenerator, Sequence
from typing import NamedTuple, Protocol, runtime_checkable

type Buffer = bytes | bytearray | memoryview

PAGE = 1_000
STORE_ID = "store-id"
"""The object that identifies the store of a cluster."""


class StoreError(Exception):
    """A request to the remote store has failed. A write or deletion may still take effect, even after this error.

    ``code`` is the store's own name of the error, such as ExpiredToken or EACCES, if it has given one.
    """

    def __init__(self, message: str, code: str = "") -> None:
        super().__init__(message)
        self.code = code


class ObjectMissing(StoreError):
    """There is no such object, or no such bucket. A store cannot always tell which."""


class ObjectExists(StoreError):
    """An object has this name already."""


class AccessDenied(StoreError):
    """The store rejects the credentials, or they do not permit this request."""


class StoredObject(NamedTuple):
    """An object's whole name, with ``/`` between its folders, and its size."""

    name: str
    size_bytes: int


class RemoteStore(Protocol):
    """Objects that are written whole and never change. Each method raises StoreError, and may be cancelled."""

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        """Read up to ``size`` bytes of an object from ``position``. If ``size`` is None, read to the object's end."""

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        """Write a new object durably, in one request. It is there completely, or not at all."""

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        """Return the first ``limit`` objects in ``folder`` and its subfolders whose names sort after ``after``."""

    async def delete(self, names: Sequence[str]) -> None:
        """Delete objects. A missing one is no error."""


@runtime_checkable
class StoreWithKeys(Protocol):
    """A store that reads its credentials again for each request."""

    @property
    def key_problem(self) -> str:
        """The error from the last reload of the credentials, or "". After an error, the previous ones stay in use."""


def check_name(name: str) -> str:
    """Return ``name`` unchanged. Raises StoreError unless it is a valid object name in every kind of store."""
    if not name.isprintable() or any(not each or each.startswith(".") for each in name.split("/")):
        raise StoreError(f"{name!r} cannot be the name of an object")
    return name


def check_folder(folder: str) -> None:
    """Raise StoreError unless this is "" for the whole store, or a name that ends with ``/``."""
    if folder and check_name(folder.removesuffix("/")) == folder:
        raise StoreError(f"{folder!r} cannot be the name of a folder")


async def list_all(store: RemoteStore, folder: str, after: str = "") -> AsyncGenerator[StoredObject]:
    """Yield all objects of a folder whose names sort after ``after``. The name of a folder ends with ``/``."""
    while True:
        page = await store.list(folder, after, PAGE)
        for found in page:
            yield found
        if len(page) < PAGE:
            return
        after = page[-1].name
