"""Issues a certificate in a short-lived process, so that a node need not load ``cryptography`` for it.

The process is ``python -m ottla.broker.tls.issue``, with a CertificateRequest on standard input.
"""

import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from ottla.common.durable_files import replace_file

CA_FILE, NODE_FILE = "ca.pem", "node.pem"
TIMEOUT_S = 60.0
BAD_KEY = "the public key is not a P-256 key in PEM format"


class CertificateRequest(msgspec.Struct, frozen=True):
    """A certificate to issue. It is written with its key to ``node.pem`` in ``directory``, and the CA to ``ca.pem``."""

    secret: bytes
    other: bytes | None  # another secret, whose CA is trusted, too
    directory: str
    subject: str
    names: list[str]
    uri: str
    mark: str = ""  # the first line of ``node.pem``
    worker_key: str | None = None  # a public key. No file is written, and its certificate goes to standard output

    def __repr__(self) -> str:
        return f"CertificateRequest({self.directory!r}, {self.names!r})"


class NotIssued(Exception):
    """The subprocess that issues certificates has failed. The message gives the reason."""

    @property
    def is_bad_key(self) -> bool:
        return str(self) == BAD_KEY


def issue(request: CertificateRequest, mark: str = "") -> str:
    """Issue a certificate in a subprocess, and block until it exits. Raises NotIssued.

    ``mark`` becomes the first line of ``node.pem``. Returns the certificate if the request has a ``worker_key``.
    """
    request = msgspec.structs.replace(request, mark=mark)
    command = [sys.executable, "-P", "-m", "ottla.broker.tls.issue"]
    try:
        ran = subprocess.run(command, input=msgspec.json.encode(request), capture_output=True, timeout=TIMEOUT_S)
    except (OSError, subprocess.SubprocessError) as error:
        raise NotIssued(f"no process could be started for it: {type(error).__name__}") from error
    if ran.returncode != 0:
        lines = ran.stderr.decode(errors="replace").strip().splitlines()
        raise NotIssued(lines[-1][:500] if lines else f"its process ended with {ran.returncode}")
    return ran.stdout.decode()


def make(request: CertificateRequest) -> None:
    """Issue a certificate in this process: a node's into files, a worker's to stdout. Raises ValueError, OSError."""
    from .authority import authority_of, node_certificate, worker_certificate, worker_key

    authority = authority_of(request.secret)
    if request.worker_key is not None:
        if (key := worker_key(request.worker_key)) is None:
            raise ValueError(BAD_KEY)
        issued = worker_certificate(authority, key, request.subject, request.names, request.uri, datetime.now(UTC))
        sys.stdout.buffer.write(issued)
        return
    issued = node_certificate(authority, request.subject, request.names, request.uri, datetime.now(UTC))
    directory = Path(request.directory)
    directory.mkdir(mode=0o700, exist_ok=True)
    trusted = authority.pem if request.other is None else authority.pem + authority_of(request.other).pem
    replace_file(directory / CA_FILE, trusted, 0o600)
    replace_file(directory / NODE_FILE, request.mark.encode() + b"\n" + issued, 0o600)


if __name__ == "__main__":
    try:
        make(msgspec.json.decode(sys.stdin.buffer.read(), type=CertificateRequest))
    except (ValueError, OSError, ImportError) as error:
        sys.exit(str(error))
