"""The parts of TLS connections that both sides share."""

import asyncio
import hashlib
import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import Any

WORKER_URI = "urn:ottla-worker:"
"""So begin the names of workers in certificates of a cluster's own CA. The cluster's id and the group follow."""
_APPLICATION_VERIFICATION = 50
"""OpenSSL's code for a certificate that the application refuses."""


class ServerContext(ssl.SSLContext):
    """The context of a server. ``certificate`` is the SHA-256 of the certificate that it shows.

    ``user_of`` finds the user that a client's certificate names. None: clients are not asked for certificates.
    """

    certificate: bytes
    user_of: Callable[[Mapping[str, Any]], str] | None = None


def certified_user(transport: asyncio.BaseTransport | None) -> str:
    """Return the user that the client's certificate names, or "" without one."""
    context = None if transport is None else transport.get_extra_info("sslcontext")
    if transport is None or not isinstance(context, ServerContext) or context.user_of is None:
        return ""
    shown = transport.get_extra_info("peercert")
    return context.user_of(shown) if shown else ""


def require_uris(context: ssl.SSLContext, accepts: Callable[[Sequence[str]], bool], problem: str) -> None:
    """Let the handshakes of a client's context fail with ``problem`` unless the server's URIs are accepted.

    This applies to asyncio's connections, before the client sends anything.
    """

    class Checked(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            names = (self.getpeercert() or {}).get("subjectAltName", ())
            if not accepts([str(name[1]) for name in names if name[0] == "URI"]):
                error = ssl.SSLCertVerificationError(f"the certificate is refused: {problem}")
                error.verify_code, error.verify_message = _APPLICATION_VERIFICATION, problem
                raise error

    context.sslobject_class = Checked


def has_tls(transport: asyncio.BaseTransport) -> bool:
    """Return whether the connection uses TLS."""
    return transport.get_extra_info("sslcontext") is not None


def server_certificate(transport: asyncio.BaseTransport) -> bytes:
    """Return the SHA-256 of the server's certificate as this side sees it, or b"" for a connection without TLS.

    Both sides compare it, to notice somebody between them.
    """
    context = transport.get_extra_info("sslcontext")
    if context is None:
        return b""
    if isinstance(context, ServerContext):
        return context.certificate
    shown = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
    return hashlib.sha256(shown or b"").digest()
