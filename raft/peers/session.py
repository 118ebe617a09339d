"""Sends HTTP requests to other nodes, by TLS if the cluster uses that.

While a cluster is being secured, not all nodes support TLS yet. Such a node gets plain text, and a warning is logged.

Proofs of the cluster's secret could be relayed by a man in the middle who speaks TLS with one node, and plain text
with another. So a request with a nonce also has a proof that it was sent by TLS.
"""

import asyncio
import hashlib
import hmac
import ssl
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any, Protocol

import aiohttp
import structlog

from ottla.common.reasons import Reason, reason_of
from ottla.protocol.addresses import Address
from ottla.protocol.error_info import info_in_headers

from .identity import accepted

log = structlog.get_logger(__name__)


# --- http proof -------------------------------------------------------------------------------------------------------
# HMAC proofs over the parts of an HTTP request or response between nodes. Pure functions.

NONCE_HEADER = "X-Ottla-Nonce"
PROOF_HEADER = "X-Ottla-Proof"
TLS_HEADER = "X-Ottla-Tls-Proof"


def prove(secret: bytes | None, *parts: str | int | bytes) -> str:
    """Return the HMAC-SHA256 of the parts, each preceded by its length, as hex; "" without a secret."""
    if secret is None:
        return ""
    encoded = [part if isinstance(part, bytes) else str(part).encode("utf-8", "surrogateescape") for part in parts]
    transcript = b"".join(len(part).to_bytes(8, "big") + part for part in encoded)
    return hmac.new(secret, transcript, hashlib.sha256).hexdigest()


def proves(shown: str, secret: bytes | None, *parts: str | int | bytes) -> bool:
    """Return whether ``shown`` is a valid HMAC of ``parts``, as from ``prove``. Without a secret it must be empty."""
    found = shown.encode("utf-8", "replace")
    return any(hmac.compare_digest(prove(each, *parts).encode(), found) for each in accepted(secret))


def prove_tls(secret: bytes | None, nonce: str) -> str:
    """Return the proof that a request with this nonce was sent by TLS."""
    return prove(secret, "sent by TLS", nonce)


def is_relayed(secret: bytes | None, nonce: str, shown: str, *, has_tls: bool) -> bool:
    """Return whether a man in the middle may have relayed a request: it came by TLS, but lacks the TLS proof.

    ``shown`` is the request's TLS_HEADER.
    """
    return has_tls and not proves(shown, secret, "sent by TLS", nonce)


# --- session ----------------------------------------------------------------------------------------------------------

PLAIN_S = 10.0
"""A node that failed the TLS handshake is contacted in plain text for this long."""
TRY_S = 2.0
HEALTH_PATH = "/health/live"


class PeerTls(Protocol):
    """Decides whether this node uses TLS with others."""

    secret: bytes | None

    def context(self) -> ssl.SSLContext | None:
        """Return the TLS context for a request to another node, or None to use plain text."""
        ...

    @property
    def may_fall_back(self) -> bool:
        """Whether plain text is allowed if a node does not support TLS."""
        ...

    async def demanded(self) -> bool:
        """Note that another node demands TLS. Returns whether this node can use it now."""
        ...


class PeerSession:
    """Wraps an HTTP session for requests to other nodes. Without ``tls`` they are plain text."""

    def __init__(self, session: aiohttp.ClientSession, tls: PeerTls | None = None) -> None:
        self._session = session
        self._tls = tls
        self._plain_until_s: dict[str, float] = {}  # by HOST:PORT

    async def tls_problem(self, host: str, port: int) -> str:
        """Return why a node does not accept TLS, or "" if it does."""
        context = None if self._tls is None else self._tls.context()
        if context is None:
            return "this node uses no TLS"
        url, timeout = f"https://{Address(host, port)}{HEALTH_PATH}", aiohttp.ClientTimeout(total=TRY_S)
        try:
            async with self._session.get(url, ssl=context, timeout=timeout):
                return ""
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            return f"{Address(host, port)}: {str(error) or type(error).__name__}"

    async def get(self, url: str, **options: Any) -> aiohttp.ClientResponse:
        """Send a GET request with aiohttp's ``options``, by TLS if possible. The caller releases the response."""
        if self._tls is None:
            return await self._session.get(url, **options)
        context, authority = self._tls.context(), url.split("/", 3)[2]
        now_s = asyncio.get_running_loop().time()
        if context is not None and (not self._tls.may_fall_back or self._plain_until_s.get(authority, 0) <= now_s):
            try:
                return await self._send_privately(self._tls, url, context, options)
            except aiohttp.ClientSSLError as error:
                if not self._tls.may_fall_back:
                    raise
                self._plain_until_s[authority] = now_s + PLAIN_S
                log.warning(f"node {authority} does not answer TLS, so requests to it are not encrypted: {error}")
        response = await self._session.get(url, **options)
        if not _demands_tls(response) or not await self._tls.demanded():
            return response
        response.close()
        context = self._tls.context()
        assert context is not None
        return await self._send_privately(self._tls, url, context, options)

    async def _send_privately(
        self, tls: PeerTls, url: str, context: ssl.SSLContext, options: dict[str, Any]
    ) -> aiohttp.ClientResponse:
        headers = dict(options.get("headers") or {})
        if (nonce := headers.get(NONCE_HEADER)) is not None:
            headers[TLS_HEADER] = prove_tls(tls.secret, nonce)
        secure = url.replace("http://", "https://", 1)
        return await self._session.get(secure, **{**options, "headers": headers, "ssl": context})


def _demands_tls(response: aiohttp.ClientResponse) -> bool:
    return response.status == 403 and reason_of(info_in_headers(response.headers)) is Reason.TLS_REQUIRED


# --- http body --------------------------------------------------------------------------------------------------------
# Reading the bodies of internal HTTP requests and responses, with a size limit.


class BodyTooLarge(ValueError):
    """The body is larger than allowed."""


def silence_timeout(seconds: float) -> aiohttp.ClientTimeout:
    """Return a timeout for connecting and for each read, so that a response may take as long as it moves."""
    return aiohttp.ClientTimeout(total=None, connect=seconds, sock_read=seconds)


async def read_body(content: aiohttp.StreamReader, most: int) -> bytes:
    """Return the whole body. Raises BodyTooLarge beyond ``most`` bytes, and any error of the connection."""
    body = bytearray()
    async for chunk in content.iter_any():
        body += chunk
        if len(body) > most:
            raise BodyTooLarge(f"more than {most} bytes")
    return bytes(body)


# --- authenticated connections ----------------------------------------------------------------------------------------
# Notifies the listener that a request's sender has proved the cluster secret.

_callback: ContextVar[Callable[[], None]] = ContextVar("callback", default=lambda: None)


def when_proved(callback: Callable[[], None]) -> None:
    """Register a callback for the moment at which the current request's sender proves the cluster secret."""
    _callback.set(callback)


def has_proved() -> None:
    """Report that the current request's sender has proved that it knows the cluster secret. See ``when_proved``."""
    _callback.get()()
