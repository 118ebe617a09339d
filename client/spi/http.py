"""Re-exports what a worker needs to serve HTTP with the cluster's logins and TLS. This loads aiohttp's server."""

from ottla.wire.port import Port

from ..cluster.login import logins_file
from ..cluster.streamed_responses import write_while_read
from ..cluster.worker_authentication import TLS_REQUIRED, HttpAuthenticator, is_loopback
from ..cluster.worker_port import Peer, TlsOptions, WorkerTls, serving, tls_options, while_authorized

__all__ = [
    "HttpAuthenticator",
    "Peer",
    "Port",
    "TLS_REQUIRED",
    "TlsOptions",
    "WorkerTls",
    "is_loopback",
    "logins_file",
    "serving",
    "tls_options",
    "while_authorized",
    "write_while_read",
]
