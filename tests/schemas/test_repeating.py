"""A node repeats a request that it passes on to the leader of the registry, if the leader does not answer."""

from types import SimpleNamespace
from typing import Any

import pytest

from ottla.broker.server import coordinators
from ottla.common.clock import SystemClock
from ottla.protocol.schemas import SchemasRequest, SchemasResponse


@pytest.mark.parametrize(("method", "statuses"), [("POST", [200]), ("DELETE", [500, 200])])
async def test_only_deletions_are_not_repeated(method: str, statuses: list[int]) -> None:
    """The leader may have carried out the first request, and would then answer that nothing is left to delete."""
    manager: Any = SimpleNamespace(image=None, clock=SystemClock())
    none: Any = None
    parts = coordinators.SchemaComponents(manager, none, none, none, none, 1, none)
    responses = [SchemasResponse(500, b'{"error_code":50002}'), SchemasResponse(200, b"{}")]

    async def handle(request: SchemasRequest) -> SchemasResponse:
        return responses.pop(0)

    parts._registrar = SimpleNamespace(handle=handle)  # type: ignore[assignment]
    request = SchemasRequest(method, ("subjects", "a", "versions"), {}, b"")
    assert [(await parts.handle(request)).status for _ in statuses] == statuses
