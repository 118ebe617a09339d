"""A node's TLS certificate and its renewal. A renewed certificate applies only to new connections."""

import asyncio
import hmac
import socket
import ssl
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Protocol

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.common.system import interface_addresses
from ottla.common.tasks import wait_at_most
from ottla.raft.peers.identity import accepted
from ottla.wire.tls import ServerContext

from .client_names import NO_CLIENT_AUTH, ClientCertificates
from .contexts import BadCertificate, CertificateFiles, LoadedCertificate, load
from .issue import CA_FILE, NODE_FILE, CertificateRequest, NotIssued, issue

log = structlog.get_logger(__name__)


# --- Sources ----------------------------------------------------------------------------------------------------------
# Where a node's certificate comes from: from the cluster's own CA, or from files that an operator provides.
#
# All methods block.

RENEWED_MS = 30 * 86_400_000
"""A certificate of the cluster's own CA is valid for 90 days. It is renewed RENEWED_MS before it expires."""
BY_TIME = (9, 10)
"""OpenSSL's codes for a certificate that is not yet valid, and for one that has expired."""
PAUSE_MS = 600_000
"""If a certificate cannot be renewed, the node tries again after this time."""


class CertificateSource(Protocol):
    """Provides the node's certificate, and detects when it should be reloaded or renewed."""

    def load(self) -> LoadedCertificate:
        """Return the certificate. Raises BadCertificate."""
        ...

    def has_update(self, now: LoadedCertificate | None) -> bool:
        """Return whether ``load`` may return a newer certificate than ``now``, the one in use."""
        ...


class ConfiguredFiles:
    """A ``CertificateSource`` that reads the certificate, key and CA files that the settings name."""

    def __init__(self, files: CertificateFiles, clients: ClientCertificates = NO_CLIENT_AUTH) -> None:
        self._files = files
        self._clients = clients
        self._seen: object = None

    def load(self) -> LoadedCertificate:
        self._seen = self._file_states()
        try:
            return load(self._files, self._clients)
        except BadCertificate as error:
            if isinstance(error.__cause__, ssl.SSLCertVerificationError) and error.__cause__.verify_code in BY_TIME:
                self._seen = None
            raise

    def has_update(self, now: LoadedCertificate | None) -> bool:
        """Return whether the files have changed, or were refused because of the time."""
        return self._file_states() != self._seen

    def _file_states(self) -> object:
        return [_file_state(path) for path in self._files if path is not None]


def _file_state(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


class OwnCertificate:
    """Issues the node's certificate in a short-lived subprocess, with the CA derived from the cluster's ``secret``.

    It is reissued if ``names`` or the secret change. To detect that, the certificate file begins with their HMAC.
    """

    def __init__(
        self,
        directory: Path,
        secret: bytes,
        node: str,
        uri: str,
        names: Iterable[str],
        now_ms: Callable[[], int],
        clients: ClientCertificates = NO_CLIENT_AUTH,
        is_clock_wrong: Callable[[], bool] = lambda: False,
    ) -> None:
        self._clients = clients
        other = next((each for each in accepted(secret) if each != secret), None)
        self._order = CertificateRequest(bytes(secret), other, str(directory), node, sorted(set(names)), uri)
        self._files = CertificateFiles(directory / NODE_FILE, None, directory / CA_FILE)
        self._now_ms = now_ms
        self._is_clock_wrong = is_clock_wrong
        self._tried_ms = 0
        known = "\0".join([uri, *self._order.names]).encode() + b"\0" + (other or b"")
        self._mark = hmac.digest(secret, known, "sha256").hex()

    def load(self) -> LoadedCertificate:
        """Return the certificate. It takes half a second if one must be issued. Raises BadCertificate."""
        try:
            if self._is_ours():
                found = load(self._files, self._clients)
                if not self._is_due(found):
                    return found
        except BadCertificate:
            pass  # it has expired, or was damaged
        self._tried_ms = self._now_ms()
        try:
            issue(self._order, self._mark)
        except NotIssued as error:
            raise BadCertificate(f"this node cannot issue a certificate: {error}.") from error
        return load(self._files, self._clients)

    def has_update(self, now: LoadedCertificate | None) -> bool:
        # A certificate is issued and tested by the machine's clock.
        is_due = now is None or (self._is_due(now) and not self._is_clock_wrong())
        return is_due and not 0 <= self._now_ms() - self._tried_ms < PAUSE_MS

    def certify_worker(self, public_key: str, names: list[str], uri: str) -> str:
        """Issue a PEM certificate for a worker's port, signed by the cluster's CA. Raises NotIssued."""
        return issue(
            CertificateRequest(self._order.secret, None, "", "Ottla worker", names, uri, worker_key=public_key)
        )

    def _is_due(self, found: LoadedCertificate) -> bool:
        return not found.begins_ms <= self._now_ms() < found.expires_ms - RENEWED_MS

    def _is_ours(self) -> bool:
        try:
            with self._files.certificate.open("rb") as file:
                return file.readline().strip() == self._mark.encode()
        except OSError:
            return False


# --- The current certificate ------------------------------------------------------------------------------------------

RELOAD_INTERVAL_S = 10.0
"""Interval in which the node checks for a newer certificate."""


class Certificates:
    """Loads the node's TLS certificate from ``source`` once TLS is wanted, and keeps it up to date.

    ``problem`` is the reason why the node has no certificate, or not the newest one.
    """

    source: CertificateSource | None = None

    def __init__(self, run_blocking: RunBlocking = asyncio.to_thread) -> None:
        self.now: LoadedCertificate | None = None
        self.problem = "the node has no source of certificates"
        self.is_wanted = False  # whether the node should accept TLS
        self._run_blocking = run_blocking
        self._when_ready: list[Callable[[], None]] = []
        self._reload_requested = asyncio.Event()
        self._turn = asyncio.Lock()

    def context(self) -> ServerContext | None:
        """Return the context for a new connection, or None if the node does not accept TLS."""
        return None if self.now is None else self.now.server

    def kafka_context(self) -> ServerContext | None:
        return None if self.now is None else self.now.kafka

    def when_ready(self, on_done: Callable[[], None]) -> None:
        """Call ``on_done`` as soon as the node accepts TLS, which may be now."""
        if self.now is None:
            self._when_ready.append(on_done)
        else:
            on_done()

    async def begin(self) -> None:
        """Enable TLS by loading the certificate. If this raises BadCertificate, ``run`` keeps trying."""
        self.is_wanted = True
        async with self._turn:
            if self.now is None:
                await self._load()

    def want(self) -> None:
        """Ask the ``run`` task to load a certificate, so that the node soon accepts TLS."""
        if not self.is_wanted:
            self.is_wanted = True
            self._reload_requested.set()

    async def _load(self) -> None:
        if self.source is None:
            raise BadCertificate(self.problem)
        try:
            found = await self._run_blocking(self.source.load)
        except BadCertificate as error:
            self.problem = str(error.args[0])
            raise
        self.now, self.problem = found, ""
        log.info("tls.ready", names=found.names, expires_ms=found.expires_ms)
        callbacks, self._when_ready = self._when_ready, []
        for on_done in callbacks:
            on_done()

    def request_reload(self) -> None:
        self._reload_requested.set()

    async def run(self) -> None:
        """Check for newer certificates, for as long as the node runs."""
        while True:
            await wait_at_most(RELOAD_INTERVAL_S, self._reload_requested.wait())
            self._reload_requested.clear()
            await self.reload()

    async def reload(self) -> None:
        """Load a newer certificate if there is one. A bad one is refused, and the node keeps the old one."""
        source = self.source
        if source is None or not self.is_wanted:
            return
        async with self._turn:
            if not await self._run_blocking(lambda: source.has_update(self.now)):
                return
            known = self.problem if self.now else ""
            try:
                await self._load()
            except BadCertificate as error:
                if self.problem == known:
                    return
                kept = "The node goes on with the certificate that it has." if self.now else "The node answers no TLS."
                log.error("tls.refused", problem=self.problem, hint=error.hint, then=kept)


# --- Machine ----------------------------------------------------------------------------------------------------------
# The names and IP addresses of this machine, found out without a look-up in the network.


def names_of_this_machine() -> set[str]:
    """Return the host name, ``localhost``, and the addresses of all interfaces."""
    return {"localhost", "127.0.0.1", "::1", socket.gethostname(), *interface_addresses()}
