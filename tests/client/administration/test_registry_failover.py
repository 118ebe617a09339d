"""Requests to the schema registry are repeated while its leader changes."""

import pytest

from ottla.client.administration import schemas
from ottla.client.cluster.metadata import Cluster
from ottla.protocol.schemas import SchemasResponse

from ...log.builders import HandClock

UNAVAILABLE = SchemasResponse(500, b'{"error_code": 50004, "message": "another broker leads"}')


def cluster_with(*responses):
    clock, left = HandClock(), list(responses)

    async def ask_any(request, **timeouts):
        clock.seconds += schemas.FAILOVER_S / 3
        return left.pop(0), None

    cluster = Cluster((), clock=clock)
    cluster.ask_any = ask_any
    return cluster


async def test_a_read_is_repeated():
    cluster = cluster_with(UNAVAILABLE, SchemasResponse(200, b'["a"]'))
    assert await schemas.ask_registry(cluster, "GET", "subjects") == ["a"]


@pytest.mark.parametrize(("method", "attempts"), [("DELETE", 1), ("GET", 4)])
async def test_the_refusal_is_raised_in_the_end(method, attempts):
    with pytest.raises(schemas.SchemaRefused, match="another broker leads"):
        await schemas.ask_registry(cluster_with(*[UNAVAILABLE] * attempts), method, "subjects", "a")
