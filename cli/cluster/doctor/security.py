"""Checks certificates, secrets, passwords and permissions."""

from collections.abc import Iterable, Iterator
from shlex import quote
from typing import TYPE_CHECKING

from ottla.client.administration.acl_texts import resource_text
from ottla.client.administration.security_admin import users_with_old_password
from ottla.common.messages import visible
from ottla.protocol.nodes import SECURE_REMEDY, describe_unprotected
from ottla.protocol.security.hosts import host_error

from ...sdk import missing_permission
from .findings import ADVICE, ERROR, WARNING, DoctorFinding, few

if TYPE_CHECKING:
    from ottla.client.admin import ClusterDescription
    from ottla.client.client import Client
    from ottla.protocol.security.requests import AclEntry


DAY_MS = 86_400_000
SOON_DAYS = 21
"""Certificates of the cluster's own CA are renewed earlier, so one that ends so soon needs attention."""


def certificate_problems(cluster: "ClusterDescription", now_ms: int) -> Iterator[DoctorFinding]:
    """Yield the problems with certificates and secret files of all nodes that respond."""
    for node in cluster.nodes:
        tls = None if node.details is None else node.details.tls
        if tls is None:
            continue
        name = f"n{node.endpoint.broker_id}"
        for file in tls.exposed_files if tls.needed else ():
            what = f"{name} will not start again, because other users of its machine can read {file}."
            yield DoctorFinding(WARNING, what, f"Hide the file: chmod o-r {quote(file)}")
        if tls.expires_ms is None:
            if tls.problem:
                what = f"{name} does not accept TLS: {tls.problem}"
                yield DoctorFinding(ERROR if tls.needed else WARNING, what, "See docs/reference/security.md.")
            continue
        days = (tls.expires_ms - now_ms) // DAY_MS
        then = "Replace the files of tls.cert: the node notices it."
        if tls.problem:
            then = f"Its newest certificate was refused: {tls.problem}"
        if days < 0:
            yield DoctorFinding(ERROR, f"The certificate of {name} has expired.", then)
        elif days < SOON_DAYS:
            yield DoctorFinding(WARNING, f"The certificate of {name} expires in {days} days.", then)
        elif tls.problem:
            yield DoctorFinding(WARNING, f"{name} still uses an old certificate.", then)


def unmatchable_acls(entries: "Iterable[AclEntry]") -> list[DoctorFinding]:
    """Return a finding for each ACL entry whose host can match no client. Earlier releases stored any text."""
    findings = []
    for entry in entries:
        if (reason := host_error(entry.host)) is not None:
            who, resource, denies = entry.principal, resource_text(entry), entry.permission == "deny"
            what = f"The ACL entry '{entry.permission} {who} {entry.operation} {resource}' never matches: {reason}."
            revoke = f"ottla acl revoke {quote(who)} {entry.operation} {quote(resource)} --host {quote(entry.host)}"
            then = f"Grant it again with an address or a network. Then: {revoke}{' --deny' if denies else ''}"
            findings.append(DoctorFinding(WARNING if denies else ADVICE, visible(what), visible(then)))
    return findings


def second_secret(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report an unfinished change of the cluster's secret."""
    described = (node.details.tls for node in cluster.nodes if node.details and node.details.tls)
    seen = [tls.other_ca_users for tls in described if tls.other_ca_users is not None]
    then = "Before you remove the old secret, replace its certificates: ottla cert client USER --secret-file NEW"
    if users := sorted({visible(user) for users in seen for user in users}):
        what = f"Since the nodes started, certificates of secret.file.previous have logged in: {', '.join(users)}."
        yield DoctorFinding(WARNING, what, then)
    elif seen:
        yield DoctorFinding(ADVICE, "The secret is being changed. Client certificates end with their secret.", then)


async def old_passwords(client: "Client") -> list[DoctorFinding]:
    """Report users whose previous password is still valid."""
    if not (users := [*map(visible, await users_with_old_password(client.cluster))]):
        return []
    then = f"When all programs have the new one: ottla user passwd {quote(users[0])} --drop-old"
    return [DoctorFinding(WARNING, f"The old password of {few(users)} is still valid.", then)]


def unprotected_nodes(cluster: "ClusterDescription") -> Iterator[DoctorFinding]:
    """Report nodes that serve a network without logins."""
    if what := describe_unprotected(node.details for node in cluster.nodes):
        yield DoctorFinding(ERROR, what, SECURE_REMEDY)


async def hidden_resources(client: "Client") -> list[DoctorFinding]:
    """Report what was not examined because the user may not see it."""
    refusals = (
        (ERROR, "topics", await missing_permission(client, "describe", "topic")),
        (WARNING, "groups", await missing_permission(client, "describe", "group")),
        (WARNING, "transactions", await missing_permission(client, "describe", "transactional-id")),
        (WARNING, "hanging transactions", await missing_permission(client, "read", "topic")),
    )
    return [
        DoctorFinding(severity, f"Not all {what} were examined: {str(error.args[0]).rstrip('.')}.", error.hint)
        for severity, what, error in refusals
        if error is not None
    ]
