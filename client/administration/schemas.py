"""Requests to the schema registry, which any node handles."""

import asyncio
import logging
from collections.abc import Mapping
from typing import Any

import msgspec

from ottla.protocol.dry_runs import ValidateSchemasRequest
from ottla.protocol.error_info import received_info
from ottla.protocol.requests import ErrorResponse
from ottla.protocol.schemas import SchemasRequest, SchemasResponse

from ..cluster.metadata import Cluster
from ..errors import OttlaError, error_for

log = logging.getLogger("ottla.client")

TIMEOUT_S = 15.0


class SchemaRefused(OttlaError):
    """The registry refused a request. ``status`` is the HTTP status, and ``number`` its numeric ``error_code``."""

    code = "OTTLA-SCHEMA-REFUSED"

    def __init__(self, message: str, hint: str, status: int, number: int) -> None:
        super().__init__(message, hint=hint, retriable=status >= 500)
        self.status = status
        self.number = number


class SchemaNotFound(SchemaRefused):
    """The registry has no such schema, subject or version."""

    code = "OTTLA-SCHEMA-NOT-FOUND"


class SchemaIncompatible(SchemaRefused):
    """The schema is incompatible with other versions of its subject. The message says what breaks, and the remedy."""

    code = "OTTLA-SCHEMA-INCOMPATIBLE"


class SchemaInvalid(SchemaRefused):
    """The text is not a valid schema."""

    code = "OTTLA-SCHEMA-INVALID"


_KINDS = {404: SchemaNotFound, 409: SchemaIncompatible}
INVALID, UNAVAILABLE = 42201, 50004
FAILOVER_S, FAILOVER_PAUSE_S = 10.0, 0.1
"""How long and how often a request is retried while the registry changes its leader.

A DELETE is never retried, since it could delete more.
"""


async def ask_registry(
    cluster: Cluster,
    method: str,
    *path: str,
    query: Mapping[str, str] | None = None,
    body: object = None,
    validate_only: bool = False,
) -> Any:
    """Send a registry request such as ``ask_registry(cluster, "GET", "subjects")``. Returns the decoded JSON response.

    With ``validate_only`` the registry stores nothing. Raises SchemaRefused or another OttlaError.
    """
    data = b"" if body is None else msgspec.json.encode(body)
    request = (ValidateSchemasRequest if validate_only else SchemasRequest)(method, path, dict(query or {}), data)
    until_s = cluster.clock.monotonic() + FAILOVER_S
    while True:
        try:
            return await _send_once(cluster, request)
        except SchemaRefused as refused:
            if (final := cluster.succession.refusal(refused)) is not None:
                raise final from None
            if cluster.succession.outlasts(refused):
                refused.retriable = True
                if cluster.clock.monotonic() >= until_s + TIMEOUT_S:
                    raise
            elif refused.number != UNAVAILABLE or method == "DELETE" or cluster.clock.monotonic() >= until_s:
                raise
        await asyncio.sleep(FAILOVER_PAUSE_S)


async def _send_once(cluster: Cluster, request: SchemasRequest) -> Any:
    response, _ = await cluster.ask_any(request, timeout_s=TIMEOUT_S, attempt_s=TIMEOUT_S)
    if isinstance(response, ErrorResponse):
        raise error_for(response.error, response.message, response.info)
    assert isinstance(response, SchemasResponse)
    document = msgspec.json.decode(response.body or b"null")
    if response.status not in (200, 204):
        number = document["error_code"]
        kind = SchemaInvalid if number == INVALID else _KINDS.get(response.status, SchemaRefused)
        refused = kind(document["message"], document.get("hint", ""), response.status, number)
        refused.info = received_info(response.info, document["message"])
        raise refused
    if request.method == "POST" and isinstance(document, dict) and "warning" in document:
        log.warning("Warning: %s", document["warning"])
    return document
