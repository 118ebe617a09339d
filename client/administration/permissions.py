"""Checks this client's permissions in advance, so that work of several requests is not refused halfway."""

import asyncio
from collections.abc import Iterable, Sequence

from ottla.protocol.dry_runs import ALL, CheckPermissionRequest, PermissionGranted
from ottla.protocol.message import pieces
from ottla.protocol.security.refusals import permission_refusal
from ottla.protocol.security.requests import Operation, ResourceType

from ..cluster.grants import Need, grants_hint
from ..cluster.metadata import Cluster
from ..errors import NotAuthorized
from .requests import TIMEOUT_S, refusal

__all__ = ["Need", "check_permission", "has_permission", "require_all"]

CHECKS_AT_ONCE = 100


async def check_permission(cluster: Cluster, operation: Operation, resource: ResourceType, name: str = ALL) -> None:
    """Raise NotAuthorized unless the client has a permission."""
    response, _ = await cluster.ask_any(CheckPermissionRequest(operation, resource, name), timeout_s=TIMEOUT_S)
    if not isinstance(response, PermissionGranted):
        raise refusal(response)


async def has_permission(cluster: Cluster, operation: Operation, resource: ResourceType, name: str) -> bool:
    """Return whether the ACLs give the client a permission that it can do without. No refusal is audited."""
    request = CheckPermissionRequest(operation, resource, name, quietly=True)
    response, _ = await cluster.ask_any(request, timeout_s=TIMEOUT_S)
    return isinstance(response, PermissionGranted)


async def require_all(cluster: Cluster, purpose: str, needs: Iterable[Need]) -> None:
    """Raise NotAuthorized if the client lacks a permission. Its hint has the commands that grant all missing ones.

    ``purpose`` is what needs them, such as "the connector a.files".
    """
    distinct = list(dict.fromkeys(needs))
    if refused := await _refusals(cluster, [need for need in distinct if not need.is_optional]):
        # Optional permissions are checked only after a required one is missing, because each refusal is audited, and
        # in mode trial marks the client as not ready.
        refused |= await _refusals(cluster, [need for need in distinct if need.is_optional])
        need, error = next(iter(refused.items()))
        if need.granted_as and error.reason is not None:  # the name itself may be a random one
            who = f"User:{error.facts['user']}"
            refusal = permission_refusal(who, error.operation, need.resource_type, need.granted_as, error.reason)
            error = NotAuthorized(error.error, *refusal)
        error.hint = grants_hint(error, refused, purpose)
        raise error


async def _refusals(cluster: Cluster, needs: Sequence[Need]) -> dict[Need, NotAuthorized]:
    async def check(need: Need) -> NotAuthorized | None:
        try:
            await check_permission(cluster, need.operation, need.resource_type, need.name)
        except NotAuthorized as error:
            if need[:2] == ("create", "topic") and await check(Need("create", "cluster", "")) is None:
                return None  # that allows creating any topic
            return error
        return None

    errors: list[NotAuthorized | None] = []
    for some in pieces(needs, CHECKS_AT_ONCE):
        errors += await asyncio.gather(*map(check, some))
    return {need: error for need, error in zip(needs, errors, strict=True) if error is not None}
