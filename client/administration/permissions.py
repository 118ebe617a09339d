"""Checks that this client has a permission, before a change that takes several requests."""

from ottla.protocol.dry_runs import ALL, CheckPermissionRequest, PermissionGranted
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.security.requests import Operation, ResourceType

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .configs import TIMEOUT_S, refusal


async def check_permission(cluster: Cluster, operation: Operation, resource: ResourceType, name: str = ALL) -> bool:
    """Raise NotAuthorized if the client lacks a permission. Returns False if the node's release cannot check it."""
    response, _ = await cluster.ask_any(CheckPermissionRequest(operation, resource, name), timeout_s=TIMEOUT_S)
    if isinstance(response, PermissionGranted):
        return True
    if is_unknown_request(error := refusal(response)):
        return False
    raise error


def is_unknown_request(error: OttlaError) -> bool:
    """Return whether a node has refused a request because its release does not know the message."""
    is_unknown = any(text in str(error) for text in ("is not a valid message", "is not a message"))  # levels 2 and 1
    return is_unknown and error.code == ErrorCode.INVALID_REQUEST.stable_code
