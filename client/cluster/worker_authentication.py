"""Authenticates requests to the HTTP port of a Connect or Streams worker, which accepts the cluster's logins."""

import asyncio
import hashlib
import ssl
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, NamedTuple
from weakref import WeakValueDictionary

import aiohttp

from ottla.common.addresses import is_loopback as is_loopback
from ottla.protocol.addresses import Address
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.refusals import permission_refusal

from ..errors import AuthenticationFailed, ConnectAttempt, ConnectFailed, OttlaError, error_for
from .login import cause_of
from .metadata import Cluster
from .tls import scheme_of, tls_failure

SESSION_PATH = "/v1/session"
RESPONSE = aiohttp.ClientTimeout(total=5.0)
REMEMBERED_S = 1.0
OPEN_REMEMBERED_S = 10.0
"""How long a result is cached in mode ``open``, where a caller has no permission that it could lose."""
_REFUSALS = {"group": ErrorCode.GROUP_AUTHORIZATION_FAILED, "topic": ErrorCode.TOPIC_AUTHORIZATION_FAILED}
REMEMBERED_MAX = 1_000
TLS_REQUIRED = "OTTLA-TLS-REQUIRED"

_Key = tuple[bytes, str, str, str]


class HttpCaller(NamedTuple):
    """What a node reports about an HTTP caller. ``user`` is None if the caller has not logged in."""

    user: str | None
    mode: str
    allowed: bool


class HttpAuthenticator:
    """Authenticates a worker's HTTP callers by asking a node, and caches the results briefly."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self._known: dict[_Key, tuple[float, HttpCaller]] = {}
        self._lookup_locks: WeakValueDictionary[_Key, asyncio.Lock] = WeakValueDictionary()
        self._mode = ""  # the last one that is known
        self.is_tls_required = False  # by the last response: the cluster refuses plain text from other machines

    @property
    def tls(self) -> ssl.SSLContext | None:
        return self._cluster.tls

    @property
    def is_secured(self) -> bool:
        return self._mode not in ("", "open")

    async def check(
        self,
        authorization: str | None,
        host: str,
        operation: str,
        resource: str,
        *,
        is_strict: bool = True,
        has_tls: bool = False,
    ) -> HttpCaller:
        """Authenticate an HTTP caller, and check that it may perform ``operation`` on ``resource``.

        ``authorization`` is the HTTP header of its request, and ``host`` its IP address. In mode ``trial``, the
        permission is enforced only if ``is_strict``. Raises AuthenticationFailed, NotAuthorized, OTTLA-TLS-REQUIRED,
        and ConnectFailed if no node responds.
        """
        is_private = has_tls or is_loopback(host)
        if _is_password(authorization) and not is_private:
            reason = "a password is accepted only from this machine, or over TLS."
            raise AuthenticationFailed(reason, hint="Use https.")
        key = hashlib.sha256((authorization or "").encode(errors="replace")).digest(), host, operation, resource
        async with self._lookup_locks.setdefault(key, asyncio.Lock()):  # requests of one caller share a lookup
            clock = asyncio.get_running_loop().time
            until_s, caller = self._known.get(key, (0.0, None))
            if caller is None or clock() >= until_s:
                caller = await self._authenticate_at_node(
                    authorization, {"operation": operation, "resource": resource, "host": host}
                )
                if len(self._known) >= REMEMBERED_MAX:
                    self._known.clear()
                self._known[key] = clock() + (OPEN_REMEMBERED_S if caller.mode == "open" else REMEMBERED_S), caller
        if self.is_tls_required and not is_private:
            hint = "Use https, and the cluster's CA: ottla cert ca"
            raise OttlaError(
                "this cluster accepts logins from other machines only over TLS.", code=TLS_REQUIRED, hint=hint
            )
        if not caller.allowed and (is_strict or caller.mode != "trial"):
            kind, _, name = resource.partition(":")
            refusal = permission_refusal(f"User:{caller.user}", operation, kind, name)
            raise error_for(_REFUSALS.get(kind, ErrorCode.CLUSTER_AUTHORIZATION_FAILED), *refusal)
        return caller

    async def headers(self) -> dict[str, str]:
        """Return the headers with which this worker logs in to nodes and other workers."""
        for broker in list(self._cluster.brokers.values()):
            with suppress(OttlaError):  # another node may respond
                return await self._cluster.authorization(Address(broker.host, broker.port))
        return {}

    async def mode(self) -> str:
        """Return the cluster's security mode. Raises AuthenticationFailed, and ConnectFailed if no node responds."""
        return (await self._session(await self.headers(), {})).mode

    async def request(
        self, method: str, path: str, headers: Mapping[str, str], **options: Any
    ) -> tuple[int, dict[str, Any]]:
        """Send an HTTP request to any node, and return the response's status and JSON body. Raises ConnectFailed."""
        problems: list[ConnectAttempt] = []
        async with aiohttp.ClientSession(timeout=RESPONSE) as session:
            for broker in list(self._cluster.brokers.values()):
                address = str(Address(broker.host, broker.port))
                if _is_password(headers.get("Authorization")) and self.tls is None and not is_loopback(broker.host):
                    problems.append((address, "a password is not sent there without TLS; send a token"))
                    continue
                url = f"{scheme_of(self.tls)}://{address}{path}"
                try:
                    async with session.request(
                        method, url, headers=headers, ssl=self.tls or True, allow_redirects=False, **options
                    ) as response:
                        if response.status < 500:
                            return response.status, await response.json(content_type=None)
                        problems.append((address, f"HTTP status {response.status}"))
                except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
                    problems.append((address, tls_failure(cause_of(error)) or str(error) or "no answer in time"))
        raise ConnectFailed(problems)

    async def _authenticate_at_node(self, authorization: str | None, query: dict[str, str]) -> HttpCaller:
        if authorization is not None:
            return await self._session({"Authorization": authorization}, query)
        try:
            mode = (await self._session({}, query)).mode
        except ConnectFailed:
            if self._mode != "open":
                raise
            mode = "open"
        if mode == "on":  # the node has taken this program's client certificate for the caller's login
            raise _not_logged_in()
        return HttpCaller(None, mode, allowed=True)

    async def _session(self, headers: Mapping[str, str], query: dict[str, str]) -> HttpCaller:
        status, found = await self.request("GET", SESSION_PATH, headers, params=query)
        if status == 401:
            raise _not_logged_in()
        if status == 404:
            return HttpCaller(None, "open", allowed=True)  # a release without users
        if status != 200:
            raise ConnectFailed([("the cluster", str(found.get("detail", f"HTTP status {status}")))])
        self._mode, self.is_tls_required = found["mode"], found.get("tls_required", False)
        return HttpCaller(found["user"], found["mode"], found.get("allowed", False))


def _not_logged_in() -> AuthenticationFailed:
    return AuthenticationFailed("the login is missing or wrong.", hint="Send a token.")


def _is_password(authorization: str | None) -> bool:
    return (authorization or "").lower().startswith("basic ")
