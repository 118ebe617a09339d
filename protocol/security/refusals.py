"""The messages and the facts of authorization errors."""

from typing import NamedTuple

from ottla.common.reasons import ErrorInfo, Reason

CERTIFICATE_REQUIRED = "the node requires a client certificate (tls.client.auth=required)"
CERTIFICATE_HINT = "Present one, as with --cert FILE or OTTLA_CERT; see docs/reference/security.md."
PERMISSION_REASONS = {
    Reason.PERMISSION_MISSING: "",
    Reason.PERMISSION_DENIED: "an ACL entry denies this: ",
    Reason.PERMISSION_ELSEWHERE: "its ACL entries allow this only from other addresses: ",
}
"""The reasons of a refusal, and how its message begins. Another grant cures only the first."""


class PermissionRefusal(NamedTuple):
    """The message of an authorization error, such as "User:billing may not read topic:orders", and its facts."""

    message: str
    info: ErrorInfo


def permission_refusal(
    principal: str, operation: str, resource_type: str, name: str, reason: Reason = Reason.PERMISSION_MISSING
) -> PermissionRefusal:
    """Describe that a principal lacks a permission."""
    resource = resource_text(resource_type, name)
    facts = {"user": principal.removeprefix("User:"), "operation": operation, "resource": resource}
    message = f"{PERMISSION_REASONS[reason]}{principal} may not {operation} {resource}"
    return PermissionRefusal(message, ErrorInfo(reason, facts))


def resource_text(resource_type: str, name: str) -> str:
    """Return a resource as people write it: ``topic:orders`` or ``cluster``."""
    return resource_type if resource_type == "cluster" else f"{resource_type}:{name}"
