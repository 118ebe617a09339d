"""Tells a client who it is, and whether it may do something. Other programs ask this about their own callers."""

from typing import Any

import msgspec
from aiohttp import web

from ottla.protocol.security.acls import CLUSTER
from ottla.raft.metadata.security.state import Operation, ResourceType

from ..security.access import ANONYMOUS
from ..security.caller import Caller
from .problem import problem


def show_session(caller: Caller, request: web.Request) -> web.Response:
    """Return the caller's user and roles, and the cluster's mode.

    With ``operation`` and ``resource`` in the query, such as ``read`` and ``topic:orders``, also whether that is
    allowed. ``host`` is the address from which the user does it. With ``any=true``, some resource of that type is
    enough. ``tls_required`` tells whether the cluster refuses plain text from other machines.
    """
    user = None if caller.principal == ANONYMOUS else caller.principal.removeprefix("User:")
    found: dict[str, Any] = {"user": user, "roles": sorted(caller.roles), "mode": caller.mode}
    if caller.cluster_needs_tls:
        found["tls_required"] = True
    if "operation" in request.query:
        kind, _, name = request.query.get("resource", "").partition(":")
        try:
            operation: Any = msgspec.convert(request.query["operation"], Operation)
            resource: Any = msgspec.convert(kind, ResourceType)
        except msgspec.ValidationError as error:
            return problem(
                400, "OTTLA-INVALID-REQUEST", f"the permission is not valid: {error}", hint="See docs/http.md."
            )
        host = request.query.get("host", caller.host)
        if request.query.get("any") == "true":
            found["allowed"] = caller.is_allowed_with_any(operation, resource)
        else:
            found["allowed"] = caller.is_allowed(operation, resource, CLUSTER if kind == "cluster" else name, host)
    return web.json_response(found, headers={"Cache-Control": "no-store"})
