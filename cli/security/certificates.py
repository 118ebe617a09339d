"""`ottla cert`: the cluster's CA for other clients, and the certificates that the nodes present."""

import hashlib
import http.client
import re
import ssl
import sys
from datetime import UTC, datetime, timedelta
from pathlib import Path
from shlex import quote
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client.errors import AuthenticationFailed, ConnectFailed, NotAuthorized, OttlaError, RequestFailed
from ottla.common.command_errors import NotFound
from ottla.common.messages import eprint
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.error_info import info_in_headers

from ..output import Output, show_rows, time_cell
from ..sdk import describe_cluster, read_secret, with_client

if TYPE_CHECKING:
    from ottla.broker.tls.authority import Authority
    from ottla.protocol.addresses import Address
    from ottla.protocol.nodes import TlsDescription

TIMEOUT_S = 10.0
_CERTIFICATE = re.compile("-----BEGIN CERTIFICATE-----.+?-----END CERTIFICATE-----", re.DOTALL)
NAME_MAX = 64
"""A certificate's common name has no more characters."""
COLUMNS = ("node", "expires", "names", "fingerprint", "problem")


class PresentedCertificates(NamedTuple):
    """A node's CA certificate, and whether it accepts TLS. ``ca`` is None without TLS, or with a public CA."""

    ca: str | None
    has_tls: bool


def fingerprints(pem: str) -> dict[str, str]:
    """Map the SHA-256 fingerprint (``AB:CD:...``) of each certificate in a PEM text to that certificate."""
    found = {}
    for certificate in _CERTIFICATE.findall(pem):
        digest = hashlib.sha256(ssl.PEM_cert_to_DER_cert(certificate)).digest()
        found[digest.hex(":").upper()] = f"{certificate}\n"
    return found


def shown_by(address: "Address") -> PresentedCertificates:
    """Download a node's CA certificate over unverified TLS, if the node accepts TLS. Raises ConnectFailed."""
    unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
    private = http.client.HTTPSConnection(*address, timeout=TIMEOUT_S, context=unverified)
    try:
        return PresentedCertificates(_get_ca(private, address), has_tls=True)
    except ssl.SSLError:
        return PresentedCertificates(None, has_tls=False)
    except (OSError, http.client.HTTPException) as error:
        raise ConnectFailed([(str(address), str(error) or type(error).__name__)]) from error


def _get_ca(connection: http.client.HTTPConnection, address: "Address") -> str | None:
    try:
        connection.request("GET", "/v1/ca")
        response = connection.getresponse()
        content = response.read()
        if response.status == 400 and (problem := response.getheader("Ottla-Problem")):
            refused = OttlaError(problem, info=info_in_headers(dict(response.getheaders())))
            raise ConnectFailed([(str(address), refused)])  # a node, but not its HTTP port
        text = content.decode("ascii", "replace")
        return text if response.status == 200 and fingerprints(text) else None
    finally:
        connection.close()


def print_ca(servers: str, secret_file: Path | None) -> None:
    """Print the certificate of the cluster's CA. Raises OttlaError."""
    from ottla.client.cluster.connect_options import parse_servers

    if secret_file is not None:
        pem: str | None = _authority(secret_file).pem.decode()
    else:
        address = parse_servers(servers)[0]
        pem, has_tls = shown_by(address)
        if not has_tls:
            hint = "To enable TLS: ottla secure"
            raise OttlaError(f"{address} does not accept TLS.", code="OTTLA-NO-CA", hint=hint)
    if pem is None:
        hint = 'Clients use --ca system, or connect(..., ca="system").'
        raise OttlaError("the nodes' certificates come from a CA that machines trust.", code="OTTLA-NO-CA", hint=hint)
    sys.stdout.write(pem)
    for each in fingerprints(pem):
        eprint(f"SHA-256 fingerprint: {each}")


def print_client_certificate(servers: str, user: str, secret_file: Path, expires_s: float) -> None:
    """Print a key and its certificate, with which a client logs in as ``user``. Raises OttlaError."""
    from ottla.broker.security.accounts import can_be_user
    from ottla.broker.tls.authority import client_certificate

    if not can_be_user(user) or len(user) > NAME_MAX:
        raise OttlaError(f"no certificate can be issued for the user {user!a}.", code="OTTLA-USAGE")
    authority, life = _authority(secret_file), timedelta(seconds=expires_s)
    user_id = _id_of_user(servers, user, secret_file)
    sys.stdout.write(client_certificate(authority, user, datetime.now(UTC), life, user_id).decode())


def _id_of_user(servers: str, user: str, secret_file: Path) -> int:
    from ottla.client.administration.security_admin import id_of_user

    def ask(secret: Path | None) -> int:
        try:
            return with_client(servers, lambda client: id_of_user(client.cluster, user), secret_file=secret)
        except RequestFailed as error:
            if error.error is ErrorCode.RESOURCE_NOT_FOUND:
                hint = f"Add it first: ottla user add {quote(user)} --generate"
                raise NotFound(f"there is no user {user}.", hint=hint) from error
            raise

    try:
        return ask(secret_file)
    except (AuthenticationFailed, ConnectFailed) as of_secret:
        try:
            return ask(None)  # while the secret is being changed, the nodes take no login with the new one
        except AuthenticationFailed, ConnectFailed, NotAuthorized:
            raise of_secret from None


def _authority(secret_file: Path) -> "Authority":
    from ottla.broker.tls.authority import ShortSecret, authority_of

    try:
        return authority_of(read_secret(secret_file))
    except ShortSecret as error:
        raise OttlaError(f"{secret_file}: {error}.", code="OTTLA-SECRET-TOO-SHORT") from error


def show_certificates(servers: str, output: Output) -> None:
    """Print a row for the certificate of each node. Raises OttlaError."""
    nodes = with_client(servers, describe_cluster).nodes
    rows = [
        _row(node.endpoint.broker_id, None if node.details is None else node.details.tls, node.problem)
        for node in nodes
    ]
    show_rows(rows, COLUMNS, output)


def _row(node: int, tls: "TlsDescription | None", problem: str | None) -> dict[str, Any]:
    if tls is None:
        return {"node": node, "expires": None, "names": [], "fingerprint": "", "problem": problem or "unknown release"}
    expires = None if tls.expires_ms is None else time_cell(tls.expires_ms)
    return {
        "node": node,
        "expires": expires,
        "names": list(tls.names),
        "fingerprint": tls.fingerprint,
        "problem": tls.problem or ("" if expires else "no TLS: see ottla secure"),
    }
