"""Builds TLS contexts from certificate files, and tests them with a handshake before they are used.

A context is never changed, because a CA that was loaded into it cannot be removed again. When the files change, a new
context is built.
"""

import hashlib
import ssl
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from ottla.common.errors import ConfigError
from ottla.wire.tls import CertifiedUser, ServerContext

from .client_names import NO_CLIENT_AUTH, OFF, REQUIRED, ClientCertificates

NODE_URI = "urn:ottla:"
"""The prefix of the names of nodes in certificates of a cluster's own CA."""
CA_SECRET_BYTES_MIN = 32
"""A shorter secret gives no CA, because everybody who has the CA's certificate can test guesses of it."""
STEPS_MAX = 10
OTHER_CA_USERS_MAX = 100
_HOST_KINDS = ("DNS", "IP Address")


class CertificateFiles(NamedTuple):
    """The files of a certificate. If ``key`` is None, the key is in the certificate's file.

    ``ca`` contains the CAs that issue other nodes' certificates. None means the system's trust store.
    """

    certificate: Path
    key: Path | None
    ca: Path | None


class LoadedCertificate(NamedTuple):
    """A tested certificate, with its server contexts and its expiry. ``names`` are its host names and IP addresses.

    ``ca`` contains the nodes' CAs as PEM, or is None for the system's trust store. ``uri`` is the name of the node if
    the cluster's own CA has issued the certificate, or "". ``kafka`` is the context for the Kafka ports, which may ask
    for client certificates.
    """

    server: ServerContext
    kafka: ServerContext
    ca: bytes | None
    names: tuple[str, ...]
    expires_ms: int
    uri: str = ""
    other_ca_users: Collection[str] = ()  # who has logged in with a certificate of the cluster's second secret
    begins_ms: int = 0


class BadCertificate(ConfigError):
    """The configured TLS files do not contain a certificate that a node can use."""

    code = "OTTLA-BAD-CERTIFICATE"


def load(files: CertificateFiles, clients: ClientCertificates = NO_CLIENT_AUTH) -> LoadedCertificate:
    """Load the files, and test the certificate with a TLS handshake in this process. Raises BadCertificate."""
    server = _server(files)
    try:
        shown = _shown(server, client_context(files.ca))
    except ssl.SSLCertVerificationError as error:
        hint = "Name the file of its CA with tls.ca." if files.ca is None else ""
        raise BadCertificate(f"{files.certificate}: {error.verify_message}.", hint=hint) from error
    except ssl.SSLError as error:
        raise BadCertificate(f"{files.certificate} cannot be used: {error.reason}.") from error
    peer_certificate = shown.getpeercert() or {}
    names = tuple(str(name[1]) for name in peer_certificate.get("subjectAltName", ()) if name[0] in _HOST_KINDS)
    uris = [str(name[1]) for name in peer_certificate.get("subjectAltName", ()) if name[0] == "URI"]
    uri = next((name for name in uris if name.startswith(NODE_URI)), "")
    kafka, user_of = _server(files), clients.user_of(is_own_ca=bool(uri))
    other_ca_users: set[str] = set()
    if uri:
        user_of = _noting_other_ca(user_of, peer_certificate["issuer"], other_ca_users)
    for context, auth in ((server, clients.http), (kafka, clients.kafka)):
        context.certificate = hashlib.sha256(shown.getpeercert(binary_form=True) or b"").digest()
        if auth != OFF and files.ca is not None:  # otherwise anybody with a public certificate would be let in
            context.load_verify_locations(files.ca)
            context.verify_mode = ssl.CERT_REQUIRED if auth == REQUIRED else ssl.CERT_OPTIONAL
            context.user_of = user_of
    ca = None if files.ca is None else files.ca.read_bytes()
    begins_ms, expires_ms = (
        int(ssl.cert_time_to_seconds(str(peer_certificate[field]))) * 1000 for field in ("notBefore", "notAfter")
    )
    return LoadedCertificate(server, kafka, ca, names, expires_ms, uri, other_ca_users, begins_ms)


def _noting_other_ca(
    user_of: Callable[[Mapping[str, Any]], CertifiedUser], issuer: object, users: set[str]
) -> Callable[[Mapping[str, Any]], CertifiedUser]:
    def noting(certificate: Mapping[str, Any]) -> CertifiedUser:
        user = user_of(certificate)
        if certificate.get("issuer") != issuer and len(users) < OTHER_CA_USERS_MAX:
            users.add(user.name)
        return user

    return noting


def _server(files: CertificateFiles) -> ServerContext:
    server = ServerContext(ssl.PROTOCOL_TLS_SERVER)
    server.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        server.load_cert_chain(files.certificate, files.key, password=lambda: b"")  # it would ask at the terminal
    except ssl.SSLError as error:
        reason = _explain_error(error, files)
        raise BadCertificate(reason) from error
    except OSError as error:
        named = " or ".join(str(path) for path in (files.certificate, files.key) if path is not None)
        raise BadCertificate(f"{named} cannot be read: {error.strerror}.") from error
    return server


def _explain_error(error: ssl.SSLError, files: CertificateFiles) -> str:
    if error.reason == "KEY_VALUES_MISMATCH":
        return f"the key in {files.key or files.certificate} does not belong to the certificate."
    return f"{files.certificate} and its key cannot be read: {error.reason or 'they are not PEM files'}."


def client_context(ca: Path | None) -> ssl.SSLContext:
    """Return a client context that trusts ``ca`` (None: system CAs) and ignores host names. Raises BadCertificate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    context.check_hostname = False
    if ca is None:
        context.load_default_certs()
        return context
    try:
        context.load_verify_locations(ca)
    except ssl.SSLError as error:
        raise BadCertificate(f"{ca} has no certificate of a CA.") from error
    except OSError as error:
        raise BadCertificate(f"{ca} cannot be read: {error.strerror}.") from error
    return context


def _shown(server: ssl.SSLContext, client: ssl.SSLContext) -> ssl.SSLObject:
    """Perform a TLS handshake in memory, and return the client's end of the connection. Raises ssl.SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(STEPS_MAX):
        with suppress(ssl.SSLWantReadError):
            client_side.do_handshake()
            return client_side
        with suppress(ssl.SSLWantReadError):
            server_side.do_handshake()
    raise ssl.SSLError("the handshake does not complete")
