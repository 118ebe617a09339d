"""Where a node's certificate comes from: from the cluster's own CA, or from files that an operator provides.

All methods block.
"""

import hmac
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Protocol

from ottla.raft.peers.secrets import accepted

from .client_names import NOBODY_IS_ASKED, ClientCertificates
from .contexts import BadCertificate, CertificateFiles, LoadedCertificate, load
from .issue import CA_FILE, NODE_FILE, CertificateRequest, NotIssued, issue

RENEWED_MS = 30 * 86_400_000
"""A certificate of the own CA is valid for 90 days, and renewed so long before its end."""
PAUSE_MS = 600_000
"""If a certificate cannot be renewed, the node tries again after this time."""


class CertificateSource(Protocol):
    """Provides a certificate, and notices when there should be another one."""

    def load(self) -> LoadedCertificate:
        """Return the certificate. Raises BadCertificate."""
        ...

    def has_news(self, now: LoadedCertificate | None) -> bool:
        """Return whether ``load`` may give something better than the certificate that is used ``now``."""
        ...


class ConfiguredFiles:
    """The files that the settings name."""

    def __init__(self, files: CertificateFiles, clients: ClientCertificates = NOBODY_IS_ASKED) -> None:
        self._files = files
        self._clients = clients
        self._seen: object = None

    def load(self) -> LoadedCertificate:
        """See CertificateSource.load."""
        self._seen = self._look()
        return load(self._files, self._clients)

    def has_news(self, now: LoadedCertificate | None) -> bool:
        """See CertificateSource.has_news. A file that was refused is read again when it changes."""
        return self._look() != self._seen

    def _look(self) -> object:
        return [_look_at(path) for path in self._files if path is not None]


def _look_at(path: Path) -> tuple[int, int, int] | None:
    try:
        found = path.stat()
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


class OwnCertificate:
    """A certificate that a short process makes with the CA of the cluster's ``secret``.

    The file begins with a line that only fits this secret and these names, so any change leads to a new certificate.
    """

    def __init__(
        self,
        directory: Path,
        secret: bytes,
        node: str,
        uri: str,
        names: Iterable[str],
        now_ms: Callable[[], int],
        clients: ClientCertificates = NOBODY_IS_ASKED,
    ) -> None:
        self._clients = clients
        other = next((each for each in accepted(secret) if each != secret), None)
        self._order = CertificateRequest(bytes(secret), other, str(directory), node, sorted(set(names)), uri)
        self._files = CertificateFiles(directory / NODE_FILE, None, directory / CA_FILE)
        self._now_ms = now_ms
        self._again_ms = 0
        known = "\0".join([uri, *self._order.names]).encode() + b"\0" + (other or b"")
        self._mark = hmac.digest(secret, known, "sha256").hex()

    def load(self) -> LoadedCertificate:
        """See CertificateSource.load. It takes half a second if a certificate must be made."""
        try:
            if self._is_ours():
                found = load(self._files, self._clients)
                if not self._is_due(found):
                    return found
        except BadCertificate:
            pass  # it has expired, or was damaged
        self._again_ms = self._now_ms() + PAUSE_MS
        try:
            issue(self._order, self._mark)
        except NotIssued as error:
            raise BadCertificate(f"this node cannot make a certificate: {error}.") from error
        return load(self._files, self._clients)

    def has_news(self, now: LoadedCertificate | None) -> bool:
        """See CertificateSource.has_news."""
        return (now is None or self._is_due(now)) and self._now_ms() >= self._again_ms

    def certify_worker(self, public_key: str, names: list[str], uri: str) -> str:
        """Return a certificate of the same CA for the port of a worker, as PEM. Raises NotIssued."""
        return issue(
            CertificateRequest(self._order.secret, None, "", "Ottla worker", names, uri, worker_key=public_key)
        )

    def _is_due(self, found: LoadedCertificate) -> bool:
        return self._now_ms() >= found.expires_ms - RENEWED_MS

    def _is_ours(self) -> bool:
        try:
            with self._files.certificate.open("rb") as file:
                return file.readline().strip() == self._mark.encode()
        except OSError:
            return False
