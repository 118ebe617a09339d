"""Certificates of a cluster's own CA, for tests."""

import ssl
from datetime import UTC, datetime
from pathlib import Path

from ottla.broker.tls.authority import authority_of, node_certificate
from ottla.broker.tls.contexts import CertificateFiles

SECRET = b"0123456789abcdef0123456789abcdef"


def node_files(directory: Path, secret: bytes = SECRET, *names: str) -> CertificateFiles:
    """Write a node's certificate and its CA into files."""
    authority, uri = authority_of(secret), "urn:ottla:test:node:1"
    certificate, ca = directory / "node.pem", directory / "ca.pem"
    certificate.write_bytes(
        node_certificate(authority, "node 1", names or ("localhost", "127.0.0.1"), uri, datetime.now(UTC))
    )
    ca.write_bytes(authority.pem)
    return CertificateFiles(certificate, None, ca)


def trusting(ca: Path) -> ssl.SSLContext:
    """Return the context of a client that trusts this CA."""
    return ssl.create_default_context(cafile=ca)
