"""Formats and parses the message of an authorization error. Nodes write it, and the SDK reads it."""

import re

_TEXT = re.compile(r" may not (?P<operation>[a-z-]+) (?P<resource>cluster|[a-z-]+:[^\n]*?)\.?$")


DENIED, OTHER_HOSTS = "an ACL entry denies this", "its ACL entries allow this only from other addresses"
"""Causes of a refusal that another grant would not cure. They precede the message, where older clients ignore them."""

CERTIFICATE_REQUIRED = "the node requires a client certificate (tls.client.auth=required)"
CERTIFICATE_HINT = "Present one, as with --cert FILE or OTTLA_CERT; see docs/reference/security.md."


def refusal_text(principal: str, operation: str, resource_type: str, name: str) -> str:
    """Format an authorization error, such as "User:billing may not read topic:orders"."""
    return f"{principal} may not {operation} {resource_text(resource_type, name)}"


def resource_text(resource_type: str, name: str) -> str:
    """Return a resource as people write it: ``topic:orders`` or ``cluster``."""
    return resource_type if resource_type == "cluster" else f"{resource_type}:{name}"


def refused_permission(text: str) -> tuple[str, str]:
    """Return the operation and the resource in a message from ``refusal_text``, or two empty strings for other text."""
    found = _TEXT.search(text)
    return ("", "") if found is None else (found["operation"], found["resource"])
