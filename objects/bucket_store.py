"""A prefix in a bucket as a RemoteStore, through obstore. Nodes, backups and the object sink connect in the same way.

A cloud's metadata service is contacted only if a setting enables that. Requests use the library's blocking calls in
threads: with its async calls, a process may abort when it exits. An object is written in one request, because an
interrupted multipart upload leaves bytes that no listing shows.

The library's timeout includes the sending of a request, and belongs to a client. So large uploads get clients of their
own, whose timeouts suffice at the lowest speed. A download times out only when no bytes arrive.
"""

import asyncio
import os
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from functools import partial
from itertools import chain, islice
from typing import Any, TypeVar
from urllib.parse import urlsplit

import obstore
from obstore import exceptions
from obstore.store import ObjectStore, from_url

from ottla.common.scheduling import RunBlocking

from .access import KEYS, BadAccess
from .store import (
    PAGE,
    AccessDenied,
    Buffer,
    ObjectExists,
    ObjectMissing,
    StoredObject,
    StoreError,
    check_folder,
    check_name,
)
from .watchdog import MEASURED_BYTES_MIN, RATE_MIN

T = TypeVar("T")

LOGINS: dict[str, list[tuple[str, ...]]] = {
    "s3": [("access_key_id", "secret_access_key")],
    "gs": [("service_account",), ("service_account_key",)],
    "az": [("account_key",), ("client_id", "client_secret", "tenant_id"), ("sas_key",), ("token",)],
}
"""By kind of URL: groups of credentials, of which one is needed. Without them the library queries the cloud's metadata
service.
"""
AZURE_LOGINS = {
    "token": "bearer_token",
    "account_key": "access_key",
    "client_secret": "client_secret",
    "sas_key": "sas_token",
}
"""The library's type of login for a credential, in the order of its preference."""
ANONYMOUS = "skip_signature"
"""With ``true``, requests are unsigned, for public buckets."""
S3_ENDPOINT = "AWS_ENDPOINT_URL_S3"
"""The library prefers this variable to a given endpoint, and refuses the setting of the same name."""
EXAMPLES = {
    "s3": 'credentials = "access_key_id=${env:KEY_ID} secret_access_key=${env:KEY}"',
    "gs": 'credentials = "service_account_key=${env:KEY_JSON}"',
    "az": 'credentials = "account_key=${env:KEY}"',
}
RETRY_WINDOW = timedelta(seconds=10)
"""The library repeats a request only within this time, so a store that hangs occupies a thread for one timeout."""
SILENCE_S, TIMEOUT_FACTOR = 60, 4
"""The shortest timeout. Each client for larger uploads has TIMEOUT_FACTOR times that of the previous one."""
UPLOADS_AT_ONCE, DELETIONS_AT_ONCE = 4, 8
LIBRARY_ERRORS = (exceptions.BaseError, OSError, ValueError)
MESSAGE_MAX = 500
HIDDEN_MIN = 4
"""Shorter secrets are not masked in messages, since they would match ordinary text."""


# --- connecting -------------------------------------------------------------------------------------------------------


def kind_of(url: str) -> str:
    """Return the scheme of a store's URL. Raises BadAccess."""
    kind = urlsplit(url).scheme
    if kind not in LOGINS:
        raise BadAccess(f"url begins with {kind or 'nothing'}.", f"It begins with {', '.join(LOGINS)} and ://.")
    if not urlsplit(url).netloc:
        raise BadAccess("url names no bucket.", f"Write {kind}://NAME, with two slashes.")
    return kind


def _client(
    url: str, credentials: Mapping[str, str], timeout_s: float, *, endpoint: str, region: str, is_cloud_login: bool
) -> ObjectStore:
    """Return an obstore client for ``url``. This sends no request. Raises BadAccess."""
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
        if kind == "s3" and os.environ.get(S3_ENDPOINT, endpoint).rstrip("/") != endpoint.rstrip("/"):
            raise BadAccess(
                f"{S3_ENDPOINT} in the environment differs from the endpoint, and would replace it.",
                "Unset the variable, or set both to the server that has the objects.",
            )
    if is_complete:
        given |= _without_environment(kind, credentials)
    if region and kind == "s3":
        given["region"] = region
    try:
        return from_url(
            url,
            client_options={
                "allow_http": endpoint.startswith("http://"),
                "timeout": "1day",
                "read_timeout": timedelta(seconds=timeout_s),
            },
            retry_config={"max_retries": 2, "retry_timeout": RETRY_WINDOW},
            **given,
        )
    except (exceptions.BaseError, TypeError, ValueError) as error:  # its message may have a value
        raise BadAccess(f"the store refuses its settings: {type(error).__name__}.", f"Write {EXAMPLES[kind]}") from None


def _without_environment(kind: str, credentials: Mapping[str, str]) -> dict[str, Any]:
    """Return the settings that keep obstore from mixing the environment's credentials into ``credentials``."""
    if kind == "az" and "credential_type" not in credentials:
        return {"credential_type": next(login for name, login in AZURE_LOGINS.items() if credentials.get(name))}
    if kind != "s3" or credentials["access_key_id"] == os.environ.get(KEYS[0]):  # then its token belongs to these keys
        return {}
    keys = {name: credentials[name] for name in LOGINS[kind][0]}
    token = credentials.get("session_token") or credentials.get("token") or None
    return {"credential_provider": lambda: keys | {"token": token, "expires_at": None}}


def _container_and_account(url: str, account: str | None) -> tuple[str, str]:
    """Split an Azure URL as obstore needs it: ``az://acct/data/x`` gives ``("az://data/x", "acct")``."""
    first, _, rest = url.partition("://")[2].partition("/")
    if account and (account != first or not rest):
        return url, account
    if not rest:
        raise BadAccess("url names no container.", "Write az://account/container.")
    return f"az://{rest}", first


class Bucket:
    """The obstore clients for ``url``. The constructor raises BadAccess, and any OSError of ``read_keys``.

    Credentials are read before each request. If that fails, the earlier ones stay in use, and ``key_problem`` says why.
    Threads may share a Bucket: at worst, they create a client twice.
    """

    def __init__(
        self,
        url: str,
        read_keys: Callable[[], Mapping[str, str]],
        *,
        endpoint: str = "",
        region: str = "",
        is_cloud_login: bool = False,
    ) -> None:
        self.key_problem = ""
        self._read_keys = read_keys
        self._new_client = partial(_client, url, endpoint=endpoint, region=region, is_cloud_login=is_cloud_login)
        self._secrets: frozenset[str] = frozenset()  # also earlier ones, whose requests may still fail
        self._use(read_keys())

    def client(self, upload_bytes: int = 0, *, has_bulk_delete: bool = True) -> ObjectStore:
        """Return an obstore client with the current credentials, and a timeout that suffices for ``upload_bytes``."""
        try:
            if (keys := self._read_keys()) != self._current[0]:
                self._use(keys)
            self.key_problem = ""
        except BadAccess as error:
            self.key_problem = error.message
        except OSError as error:
            self.key_problem = f"{error.filename}: {error.strerror}."
        (keys, clients), timeout_s = self._current, SILENCE_S
        while upload_bytes >= MEASURED_BYTES_MIN and timeout_s < SILENCE_S + upload_bytes / RATE_MIN:
            timeout_s *= TIMEOUT_FACTOR
        if (timeout_s, has_bulk_delete) not in clients:
            settings = keys if has_bulk_delete else {**keys, "disable_bulk_delete": "true"}
            clients[timeout_s, has_bulk_delete] = self._new_client(settings, timeout_s)
        return clients[timeout_s, has_bulk_delete]

    def _use(self, keys: Mapping[str, str]) -> None:
        secrets = (value for name, value in keys.items() if re.search("key|secret|token", name))
        self._secrets |= {each for each in secrets if len(each) >= HIDDEN_MIN}
        self._current = keys, {(SILENCE_S, True): self._new_client(keys, SILENCE_S)}

    def failure(self, error: Exception) -> StoreError:
        """Convert an obstore exception to a StoreError whose message is one line, with credentials masked."""
        text = str(error)
        for secret in sorted(self._secrets, key=len, reverse=True):  # a server may quote the request
            text = text.replace(secret, "***")
        text, _, debug = text.partition("Debug source:")
        text = " ".join(text.split()) or type(error).__name__
        status = http_status(text)
        if found := re.search(r"<Code>([\w.-]{1,64})</Code>|\(code: ([\w.-]{1,64})\)", text):
            code, reason = found[1] or found[2], re.search("<Message>(.+?)</Message>", text)
            request = re.split(r"<\?xml|<Error", text)[0].rstrip(": \ufeff")
            text = f"{code}: {reason[1]} ({request})" if reason else f"{code}: {request}"
        else:
            code = status or ("Timeout" if "TimedOut" in debug else "")
            text = ": ".join([text, *re.findall(r'message: "(.*)"', debug)])  # the cause of a network error
        if self.key_problem:
            text = f"{text[:MESSAGE_MAX].rstrip('.')}. The earlier keys are in use: {self.key_problem}"
        return _kind_of_error(error, status)(text if self.key_problem else text[:MESSAGE_MAX], code)


def http_status(text: str) -> str:
    """Return the status in the text of an error of the library, or an empty string."""
    found = re.search(r"status code: (\d{3})", text)
    return found[1] if found else ""


def _kind_of_error(error: Exception, status: str) -> type[StoreError]:
    if isinstance(error, FileNotFoundError | exceptions.NotFoundError):
        return ObjectMissing
    if isinstance(error, exceptions.AlreadyExistsError):
        return ObjectExists
    is_denied = isinstance(error, exceptions.PermissionDeniedError | exceptions.UnauthenticatedError)
    return AccessDenied if is_denied or status in ("401", "403") else StoreError  # a refused listing has no type


# --- requests ---------------------------------------------------------------------------------------------------------


class BucketStore:
    """The objects under a prefix in an S3, GCS or Azure bucket. Implements RemoteStore and StoreWithKeys."""

    def __init__(self, bucket: Bucket, run_blocking: RunBlocking) -> None:
        self._bucket = bucket
        self._run_blocking = run_blocking
        self._has_bulk_delete = True

    @property
    def key_problem(self) -> str:
        return self._bucket.key_problem

    async def read(self, name: str, position: int = 0, size: int | None = None) -> bytes:
        check_name(name)
        wanted: Any = {"offset": position} if size is None else (position, position + max(size, 1))
        options: Any = {"range": wanted} if position or size is not None else None

        def read() -> bytes:
            client = self._bucket.client()
            try:
                return bytes(obstore.get(client, name, options=options).bytes())[:size]
            except exceptions.GenericError as error:  # S3 refuses a range that begins at the end of the object or later
                if "range" in str(error).lower() and obstore.head(client, name)["size"] <= position:
                    return b""
                raise

        return await self._run(read)

    async def create(self, name: str, parts: Sequence[Buffer]) -> None:
        check_name(name)
        await self._run(partial(self._put, name, parts, mode="create", use_multipart=False))

    async def overwrite(self, name: str, parts: Sequence[Buffer], chunk_bytes: int) -> None:
        """Write an object that may exist, for backups. Above ``chunk_bytes``, this is a multipart upload."""
        check_name(name)
        await self._run(partial(self._put, name, parts, chunk_size=chunk_bytes, max_concurrency=UPLOADS_AT_ONCE))

    def _put(self, name: str, parts: Sequence[Buffer], **options: Any) -> None:
        data = b"".join(parts)
        obstore.put(self._bucket.client(len(data)), name, data, **options)

    async def list(self, folder: str, after: str = "", limit: int = PAGE) -> Sequence[StoredObject]:
        check_folder(folder)

        def read() -> Sequence[StoredObject]:
            pages = obstore.list(
                self._bucket.client(), folder or None, offset=after or None, chunk_size=min(limit, PAGE)
            )
            return [StoredObject(each["path"], each["size"]) for each in islice(chain.from_iterable(pages), limit)]

        return await self._run(read)

    async def delete(self, names: Sequence[str]) -> None:
        """Delete objects in bulk, or one by one if the store refuses DeleteObjects."""
        if not (checked := [check_name(name) for name in names]):
            return
        if self._has_bulk_delete and await self._run(partial(self._delete_in_bulk, checked)):
            return
        remaining = iter(checked)
        workers = (self._delete_each(remaining) for _ in checked[:DELETIONS_AT_ONCE])
        for failure in await asyncio.gather(*workers, return_exceptions=True):
            if failure is not None:
                raise failure
        self._has_bulk_delete = False

    def _delete_in_bulk(self, names: Sequence[str]) -> bool:
        """Delete the objects with DeleteObjects. Returns False if the store refuses or does not support it."""
        try:
            obstore.delete(self._bucket.client(), names)
        except LIBRARY_ERRORS as error:
            status = http_status(str(error))
            is_refused = status == "501" or (status.startswith("4") and status not in ("408", "429"))
            if is_refused or "invalid DeleteObjects response" in str(error):
                return False
            raise
        return True

    async def _delete_each(self, names: Iterator[str]) -> None:
        def delete(name: str) -> None:
            obstore.delete(self._bucket.client(has_bulk_delete=False), name)

        for name in names:
            try:
                await self._run(partial(delete, name))
            except ObjectMissing as error:  # Google's response for a missing object
                if error.code == "NoSuchBucket":
                    raise

    async def _run(self, call: Callable[[], T]) -> T:
        try:
            return await self._run_blocking(call)
        except LIBRARY_ERRORS as error:
            raise self._bucket.failure(error) from None
