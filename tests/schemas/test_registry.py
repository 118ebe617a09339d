"""The registry of three real nodes, with requests as clients of Confluent's registry send them."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

import ottla.client as ottla
from ottla.client import sync
from ottla.client.schemas.codec import SchemaCache
from ottla.client.testing import LocalCluster

from .registry_requests import ORDER, add, ask, schema

NOTE = {"name": "note", "type": ["null", "string"]}


def test_a_history_of_versions(servers: LocalCluster) -> None:
    first = ask(servers, "POST", "/subjects/history-value/versions", schema())
    assert first["version"] == 1
    assert ask(servers, "POST", "/subjects/history-value/versions", schema(), node=1)["id"] == first["id"]
    assert ask(servers, "POST", "/subjects/history-value/versions", schema(NOTE), node=2) == 409
    second = ask(servers, "POST", "/subjects/history-value/versions", schema(NOTE | {"default": None}), node=2)
    assert (second["id"] > first["id"], second["version"]) == (True, 2)
    for node in range(3):
        assert ask(servers, "GET", "/subjects/history-value/versions", node=node) == [1, 2]
        assert ask(servers, "GET", "/subjects/history-value/versions/latest", node=node)["version"] == 2
        assert json.loads(ask(servers, "GET", f"/schemas/ids/{first['id']}", node=node)["schema"]) == ORDER


def test_an_id_belongs_to_a_schema_and_not_to_a_subject(servers: LocalCluster) -> None:
    text = schema(doc="of two subjects")
    first, second = add(servers, "a-value", text), add(servers, "google%2Fprotobuf%2Fx.avsc", text)
    assert (second["id"], second["version"]) == (first["id"], 1)
    assert ask(servers, "GET", f"/schemas/ids/{first['id']}/subjects") == ["a-value", "google/protobuf/x.avsc"]
    assert ask(servers, "GET", "/subjects/google%2Fprotobuf%2Fx.avsc/versions") == [1]
    spaced = {"schema": json.dumps(json.loads(text["schema"]), indent=2), "schemaType": "AVRO"}
    assert add(servers, "a-value", spaced)["id"] == first["id"]
    assert add(servers, "a-value", schema(doc="another one"))["id"] != first["id"]


def test_what_is_there_is_found_whatever_the_level(servers: LocalCluster) -> None:
    old, new = schema(doc="first"), schema(NOTE | {"default": "x", "type": "string"}, doc="second")
    first = add(servers, "b-value", old)
    assert ask(servers, "PUT", "/config/b-value", {"compatibility": "NONE"}) == {"compatibility": "NONE"}
    add(servers, "b-value", schema(NOTE, doc="breaks"))
    ask(servers, "PUT", "/config/b-value", {"compatibility": "FULL_TRANSITIVE"})
    assert add(servers, "b-value", old)["id"] == first["id"]
    assert add(servers, "b-value", new) == 409
    found = ask(servers, "POST", "/subjects/b-value?normalize=False&deleted=True", old)
    assert (found["version"], found["schemaType"]) == (1, "AVRO")
    assert ask(servers, "POST", "/subjects/b-value", new) == 40403
    assert ask(servers, "GET", "/config/a-value") == 40408
    assert ask(servers, "GET", "/config/a-value?defaultToGlobal=true") == {"compatibilityLevel": "BACKWARD"}


def test_deleted_versions_still_explain_old_records(servers: LocalCluster) -> None:
    first = add(servers, "c-value", schema(doc="c"))
    path = "/subjects/c-value"
    assert ask(servers, "DELETE", f"{path}/versions/1?permanent=true") == 40407
    assert ask(servers, "DELETE", f"{path}/versions/latest") == 1
    assert ask(servers, "GET", f"{path}/versions") == 40401
    assert ask(servers, "GET", f"{path}/versions?deleted=true") == [1]
    assert ask(servers, "GET", f"/schemas/ids/{first['id']}")["schemaType"] == "AVRO"
    again = add(servers, "c-value", schema(doc="c"))
    assert (again["id"], again["version"]) == (first["id"], 2)
    assert ask(servers, "GET", f"{path}/versions?deleted=true") == [2]  # the deleted one is gone


def test_a_version_that_others_use_stays(servers: LocalCluster) -> None:
    add(servers, "order", schema(name="Basis"))
    reference = [{"name": "shop.Basis", "subject": "order", "version": 1}]
    user = {"schema": '{"type": "array", "items": "shop.Basis"}', "references": reference}
    found = add(servers, "orders-list", user)
    assert found["references"] == reference
    assert ask(servers, "GET", "/subjects/order/versions/1/referencedby") == [found["id"]]
    assert ask(servers, "DELETE", "/subjects/order") == 42206
    assert ask(servers, "DELETE", "/subjects/orders-list") == [1]
    assert ask(servers, "DELETE", "/subjects/order") == [1]


@pytest.mark.parametrize(
    ("method", "path", "body", "code"),
    [
        ("POST", "/subjects/x/versions", {"schema": "{"}, 42201),
        ("POST", "/subjects/x/versions", {"schema": "[" * 10_000}, 42201),
        ("POST", "/subjects/x/versions", {"schema": '"int"', "schemaType": "PROTOBUF"}, 42201),
        ("POST", "/subjects/__GLOBAL/versions", {"schema": '"int"'}, 42208),
        ("POST", "/subjects/x/versions", {"schema": " " * 1_048_577}, 42209),
        ("GET", "/subjects/none/versions/1", None, 40401),
        ("GET", "/subjects/known-value/versions/0", None, 42202),
        ("GET", "/subjects/known-value/versions/99", None, 40402),
        ("GET", "/schemas/ids/99999", None, 40403),
        ("PUT", "/config", {"compatibility": "SOME"}, 42203),
        ("GET", "/schemas/nothing", None, 404),
    ],
)
def test_wrong_requests_have_confluents_codes(
    servers: LocalCluster, method: str, path: str, body: object, code: int
) -> None:
    add(servers, "known-value", schema())
    assert ask(servers, method, path, body) == code


def test_ids_keep_their_meaning_when_the_leader_dies(servers: LocalCluster) -> None:
    def many(node: int) -> list[int]:
        return [add(servers, f"d{number}", schema(doc=f"d{number}"), node)["id"] for number in range(10)]

    with ThreadPoolExecutor(3) as threads:
        ids = list(threads.map(many, range(3)))
    assert ids[0] == ids[1] == ids[2]
    assert len(set(ids[0])) == 10
    ask(servers, "DELETE", "/subjects/d9")
    ask(servers, "DELETE", "/subjects/d9?permanent=true")
    with sync.connect(servers) as client:
        leader = client.admin.describe_topic("__schemas").partitions[0].state.leader
    assert leader is not None
    servers.kill(leader)
    try:
        other = leader % 3
        assert [add(servers, f"d{number}", schema(doc=f"d{number}"), other)["id"] for number in range(9)] == ids[0][:9]
        assert add(servers, "later", schema(doc="later"), other)["id"] > max(ids[0])
    finally:
        servers.start(leader)


async def test_hidden_schemas_decode_with_hidden_references(servers: LocalCluster) -> None:
    money = {"schemaType": "JSON", "schema": '{"title":"hidden money"}'}
    references = [{"name": "money", "subject": "hidden-money", "version": 1}]
    bill = {"schemaType": "JSON", "schema": '{"$ref":"money"}', "references": references}
    ask(servers, "POST", "/subjects/hidden-money/versions", money)
    schema_id = ask(servers, "POST", "/subjects/hidden-bill/versions", bill)["id"]
    for subject in ("hidden-bill", "hidden-money"):
        assert ask(servers, "DELETE", f"/subjects/{subject}") == [1]
    async with ottla.connect(list(servers)) as client:
        registry = SchemaCache(client.cluster)
        await registry.learn([schema_id])
    assert registry.schema(schema_id).others == (("money", money["schema"]),)
