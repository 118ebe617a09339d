"""A prefix in a bucket as a RemoteStore, through obstore. Nodes, backups and the object sink connect in the same way.

A cloud's metadata service is contacted only if a setting enables that. Requests use the library's blocking calls in
threads: with its async calls, a process may abort when it exits. An object is written in one request, because an
interrupted multipart upload leaves bytes that no listing shows.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import timedelta
from itertools import chain, islice
from typing import Any, TypeVar
from urllib.parse import urlsplit

import obstore
from obstore import exceptions
from obstore.store import ObjectStore, from_url

from ..environment.scheduling import RunBlocking
from ..environment.storage import Buffer
from .access import BadAccess
from .store import PAGE, AccessDenied, ObjectExists, ObjectMissing, StoredObject, StoreError, check_folder, check_name

T = TypeVar("T")

LOGINS: dict[str, list[tuple[str, ...]]] = {
    "s3": [("access_key_id", "secret_access_key")],
    "gs": [("service_account",), ("service_account_key",)],
    "az": [("account_key",), ("client_id", "client_secret", "tenant_id"), ("sas_key",), ("token",)],
}
"""By kind of URL: groups of credentials, of which one is needed. Without them the library queries the cloud's metadata
service.
"""
ANONYMOUS = "skip_signature"
"""With ``true``, requests are unsigned, for public buckets."""
EXAMPLES = {
    "s3": 'credentials = "access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}"',
    "gs": 'credentials = "service_account_key=${env:KEY_JSON}"',
    "az": 'credentials = "account_key=${env:KEY}"',
}
RETRY_WINDOW = timedelta(seconds=10)
"""The library repeats a request only within this time, so a store that hangs occupies a thread for one timeout."""
MESSAGE_MAX = 400
HIDDEN_MIN = 4
"""Shorter keys are not hidden in messages, since they are found in every text."""


# --- connecting -------------------------------------------------------------------------------------------------------


def kind_of(url: str) -> str:
    """Return the scheme of a store's URL. Raises BadAccess."""
    kind = urlsplit(url).scheme
    if kind not in LOGINS:
        raise BadAccess(f"url begins with {kind or 'nothing'}.", f"It begins with {', '.join(LOGINS)} and ://.")
    return kind


def connected(
    url: str, credentials: Mapping[str, str], endpoint: str, region: str, *, is_cloud_login: bool
) -> ObjectStore:
    """Return the library's store. This sends no request. Raises BadAccess."""
    kind, given = kind_of(url), dict[str, Any](credentials)
    is_complete = any(all(given.get(name) for name in names) for names in LOGINS[kind])
    if not is_cloud_login and not is_complete and given.get(ANONYMOUS) != "true":
        raise BadAccess(
            f"credentials need {', or '.join(' and '.join(names) for names in LOGINS[kind])}.",
            f"Write {EXAMPLES[kind]}, or cloud_login = true on a machine of the cloud.",
        )
    if kind == "az":
        url, given["account_name"] = _container_and_account(url, given.get("account_name"))
    if endpoint:
        given["base_url" if kind == "gs" else "endpoint"] = endpoint
    if region and kind == "s3":
        given["region"] = region
    try:
        return from_url(
            url,
            client_options={"allow_http": endpoint.startswith("http://"), "timeout": "60s"},
            retry_config={"max_retries": 2, "retry_timeout": RETRY_WINDOW},
            **given,
        )
    except (exceptions.BaseError, TypeError, ValueError) as error:  # its message may have a value
        raise BadAccess(f"the store refuses its settings: {type(error).__name__}.", f"Write {EXAMPLES[kind]}") from None


def _container_and_account(url: str, account: str | None) -> tuple[str, str]:
    """Return a URL that begins with the container, as the library needs it, and the account. Raises BadAccess."""
    first, _, rest = url.partition("://")[2].partition("/")
    if account and (account != first or not rest):
        return url, account
    if not rest:
        raise BadAccess("url names no container.", "Write az://account/container.")
    return f"az://{rest}", first


# --- requests ---------------------------------------------------------------------------------------------------------


class BucketStore:
    """The objects at ``url``. Raises BadAccess. No error of a request contains one of the ``credentials``."""

    def __init__(
        self,
        url: str,
        credentials: Mapping[str, str],
        run_blocking: RunBlocking,
        *,
        endpoint: str = "",
        region: str = "",
        is_cloud_login: bool = False,
    ) -> None:
        self._store = connected(url, credentials, endpoint, region, is_cloud_login=is_cloud_login)
        self._hidden = sorted((each for each in credentials.values() if len(each) >= HIDDEN_MIN), key=len, reverse=True)
        self._run_blocking = run_blocking

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        """See RemoteStore."""
        check_name(name)
        wanted: Any = {"offset": position} if size is None else (position, position + max(size, 1))
        options: Any = {"range": wanted} if position or size is not None else None

        def read() -> bytes:
            try:
                return bytes(obstore.get(self._store, name, options=options).bytes())[:size]
            except exceptions.GenericError as error:  # S3 refuses a range that begins at the end of the object or later
                if "range" in str(error).lower() and obstore.head(self._store, name)["size"] <= position:
                    return b""
                raise

        return await self._run(read)

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        """See RemoteStore."""
        check_name(name)
        await self._run(lambda: obstore.put(self._store, name, b"".join(parts), mode="create", use_multipart=False))

    async def overwrite(self, name: str, parts: Sequence[Buffer], chunk_bytes: int) -> None:
        """Write an object that may exist, for backups. Above ``chunk_bytes``, this is a multipart upload."""
        check_name(name)
        await self._run(
            lambda: obstore.put(self._store, name, b"".join(parts), chunk_size=chunk_bytes, max_concurrency=4)
        )

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        """See RemoteStore."""
        check_folder(folder)

        def read() -> Sequence[StoredObject]:
            pages = obstore.list(self._store, folder or None, offset=after or None, chunk_size=min(limit, PAGE))
            return [StoredObject(each["path"], each["size"]) for each in islice(chain.from_iterable(pages), limit)]

        return await self._run(read)

    async def delete(self, names: Sequence[str]) -> None:
        """See RemoteStore."""
        if checked := [check_name(name) for name in names]:
            await self._run(lambda: obstore.delete(self._store, checked))

    async def _run(self, call: Callable[[], T]) -> T:
        try:
            return await self._run_blocking(call)
        except (exceptions.BaseError, OSError, ValueError) as error:
            text = str(error)
            for key in self._hidden:  # a server may quote the request
                text = text.replace(key, "***")
            raise _kind_of_error(error)((text.splitlines() or [type(error).__name__])[0][:MESSAGE_MAX]) from None


def _kind_of_error(error: Exception) -> type[StoreError]:
    if isinstance(error, FileNotFoundError | exceptions.NotFoundError):
        return ObjectMissing
    if isinstance(error, exceptions.AlreadyExistsError):
        return ObjectExists
    is_denied = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
    return AccessDenied if is_denied else StoreError
