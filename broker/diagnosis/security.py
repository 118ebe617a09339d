"""Reports problems of certificates, secrets, passwords and permissions."""

from collections.abc import Iterable, Iterator, Sequence
from shlex import quote
from typing import TYPE_CHECKING, NamedTuple

from ottla.client.administration.acl_texts import resource_text
from ottla.protocol.nodes import TlsDescription
from ottla.protocol.security.hosts import host_error
from ottla.protocol.security.requests import AclEntry

from .advice import SECURE_REMEDY
from .findings import ADVICE, ERROR, WARNING, Finding, few, of_node
from .membership import responses_of

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription

DAY_MS = 86_400_000
SOON_DAYS = 21
"""Certificates of the cluster's own CA are renewed earlier, so one that ends so soon needs attention."""


class Access(NamedTuple):
    """Who may do what. ``is_open`` means that the cluster checks no permissions."""

    is_open: bool
    acls: Sequence[AclEntry]
    old_passwords: Sequence[str]  # the users whose previous password is still valid


def node_security_problems(cluster: "ClusterDescription", now_ms: int) -> Iterator[Finding]:
    """Report nodes that serve a network without logins, and the problems of their certificates and secrets."""
    responses = responses_of(cluster)
    if exposed := next((details for _, details in responses if details.unprotected), None):
        where = f"n{exposed.node_id} listens on {', '.join(exposed.unprotected)}"
        text = f"The cluster is open: every client on the network may do everything. {where}."
        yield Finding(ERROR, "OTTLA-INSECURE", "cluster", text, SECURE_REMEDY)
    described = {number: details.tls for number, details in responses if details.tls is not None}
    for number, tls in described.items():
        yield from _certificate(number, tls, now_ms)
    yield from _second_secret(described.values())


def _certificate(number: int, tls: TlsDescription, now_ms: int) -> Iterator[Finding]:
    name, subject, code = f"n{number}", of_node(number), "OTTLA-CERTIFICATE"
    for file in tls.exposed_files if tls.needed else ():
        text = f"{name} will not start again, because other users of its machine can read {file}."
        yield Finding(WARNING, "OTTLA-SECRETS", subject, text, f"Hide the file: chmod o-r {quote(file)}")
    if tls.expires_ms is None:
        if tls.problem:
            text = f"{name} does not accept TLS: {tls.problem}"
            yield Finding(ERROR if tls.needed else WARNING, code, subject, text, "See docs/reference/security.md.")
        return
    days = (tls.expires_ms - now_ms) // DAY_MS
    remedy = "Replace the files of tls.cert: the node notices it."
    if tls.problem:
        remedy = f"Its newest certificate was refused: {tls.problem}"
    if days < 0:
        yield Finding(ERROR, code, subject, f"The certificate of {name} has expired.", remedy)
    elif days < SOON_DAYS:
        yield Finding(WARNING, code, subject, f"The certificate of {name} expires in {days} days.", remedy)
    elif tls.problem:
        yield Finding(WARNING, code, subject, f"{name} still uses an old certificate.", remedy)


def _second_secret(described: Iterable[TlsDescription]) -> Iterator[Finding]:
    seen = [tls.other_ca_users for tls in described if tls.other_ca_users is not None]
    remedy = "Before you remove the old secret, replace its certificates: ottla cert client USER --secret-file NEW"
    if users := sorted({user for users in seen for user in users}):
        text = f"Since the nodes started, certificates of secret.file.previous have logged in: {', '.join(users)}."
        yield Finding(WARNING, "OTTLA-SECRETS", "cluster", text, remedy)
    elif seen:
        text = "The secret is being changed. Client certificates end with their secret."
        yield Finding(ADVICE, "OTTLA-SECRETS", "cluster", text, remedy)


def access_problems(access: Access) -> Iterator[Finding]:
    """Report permissions that have no effect, and old passwords that are still valid."""
    if access.is_open and access.acls:  # as after a restore
        text = "The cluster is open: it has permissions, but does not check them. Every client may do everything."
        yield Finding(ADVICE, "OTTLA-ACLS", "cluster", text, "To check them: ottla secure trial, then ottla secure on")
    if users := access.old_passwords:
        remedy = f"When all programs have the new one: ottla user passwd {quote(users[0])} --drop-old"
        yield Finding(WARNING, "OTTLA-SECRETS", "cluster", f"The old password of {few(users)} is still valid.", remedy)
    for entry in access.acls:
        if (reason := host_error(entry.host)) is not None:  # earlier releases stored any text
            who, resource, denies = entry.principal, resource_text(entry), entry.permission == "deny"
            text = f"The ACL entry '{entry.permission} {who} {entry.operation} {resource}' never matches: {reason}."
            revoke = f"ottla acl revoke {quote(who)} {entry.operation} {quote(resource)} --host {quote(entry.host)}"
            remedy = f"Grant it again with an address or a network. Then: {revoke}{' --deny' if denies else ''}"
            yield Finding(WARNING if denies else ADVICE, "OTTLA-ACLS", "cluster", text, remedy)
