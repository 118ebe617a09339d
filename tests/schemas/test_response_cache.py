"""A node remembers some answers of the registry for a while."""

import pytest

from ottla.broker.coordinator.schemas.response_cache import BYTES_MAX, KEPT_S, ResponseCache
from ottla.protocol.schemas import SchemasRequest, SchemasResponse

FOUND = SchemasResponse(200, b'{"schema": "\\"string\\""}')


def asked(path, method="GET", **more):
    return SchemasRequest(method, tuple(path.split("/")), more.pop("query", {}), b"", **more)


@pytest.fixture
def now():
    return [100.0]


@pytest.fixture
def known(now):
    return ResponseCache(lambda: now[0])


@pytest.mark.parametrize(
    "path", ["schemas/ids/1", "schemas/ids/1/schema", "schemas/guids/x", "contexts/.test/schemas/ids/1"]
)
def test_what_an_id_means_is_known_for_a_minute(known, now, path):
    known.saw(asked(path), FOUND)
    assert known.get(asked(path)) == FOUND
    assert known.get(asked(path, query={"subject": "orders-value"})) is None
    now[0] += KEPT_S
    assert known.get(asked(path)) is None


@pytest.mark.parametrize(
    "path", ["schemas/ids/1/subjects", "schemas/ids/1/versions", "subjects", "subjects/a/versions/1"]
)
def test_what_can_change_is_always_asked_for(known, path):
    known.saw(asked(path), FOUND)
    assert known.get(asked(path)) is None


def test_a_missing_schema_is_always_asked_for(known):
    known.saw(asked("schemas/ids/1"), SchemasResponse(404, b"{}"))
    assert known.get(asked("schemas/ids/1")) is None


def test_a_leader_does_not_serve_other_nodes_from_its_cache(known):
    known.saw(asked("schemas/ids/1"), FOUND)
    assert known.get(asked("schemas/ids/1", passed_on=True)) is None


def test_a_deletion_clears_the_cache(known):
    known.saw(asked("schemas/ids/1"), FOUND)
    known.saw(asked("subjects/a", "DELETE"), SchemasResponse(200, b"[1]"))
    assert known.get(asked("schemas/ids/1")) is None


def test_the_cache_is_bounded(known):
    large = SchemasResponse(200, bytes(BYTES_MAX // 2))
    for number in range(3):
        known.saw(asked(f"schemas/ids/{number}"), large)
    assert [known.get(asked(f"schemas/ids/{number}")) is not None for number in range(3)] == [False, False, True]
