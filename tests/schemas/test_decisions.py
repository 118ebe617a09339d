"""The registry's decisions about contexts, modes, metadata and settings, without any node."""

import json
from base64 import b64decode
from typing import Any

import pytest
from google.protobuf.descriptor_pb2 import FileDescriptorProto

from .memory_registry import MemoryRegistry


@pytest.fixture
def registry() -> MemoryRegistry:
    return MemoryRegistry()


def record(name: str = "R", **fields: object) -> dict[str, Any]:
    return {"type": "record", "name": name, "fields": [{"name": each, "type": kind} for each, kind in fields.items()]}


def test_contexts_have_subjects_of_their_own(registry: MemoryRegistry) -> None:
    assert [registry.add("a", record()), registry.add("a", record("B"))] == [1, 409]
    assert registry.add(":.staging:a", record("B")) == 2
    assert (
        registry.ask("POST", "/contexts/.staging/subjects/b/versions", {"schema": json.dumps(record("C"))})["id"] == 3
    )
    assert registry.ask("GET", "/contexts") == [".", ".staging"]
    assert registry.ask("GET", "/contexts/.staging/subjects") == [":.staging:a", ":.staging:b"]
    assert registry.ask("GET", "/subjects") == [":.staging:a", ":.staging:b", "a"]
    assert registry.ask("GET", "/subjects?subjectPrefix=") == registry.ask("GET", "/contexts/:.:/subjects") == ["a"]
    assert registry.ask("GET", "/subjects?subjectPrefix=:*:a") == [":.staging:a", "a"]
    for path in (
        "/schemas/ids/2?subject=:.staging:none",
        "/contexts/.staging/schemas/ids/2",
        "/schemas/ids/2?subject=a",
    ):
        assert '"B"' in registry.ask("GET", path)["schema"]
    assert '"R"' in registry.ask("GET", "/schemas/ids/1")["schema"]
    assert registry.ask("GET", "/subjects/:.:a/versions/latest")["subject"] == "a"
    assert registry.ask("GET", "/schemas/ids/2") == registry.ask("GET", "/schemas/ids/2?topic=other") == 40403
    assert registry.add("later", record("D")) == 4


def test_an_id_of_several_contexts_is_resolved_by_the_subject(registry: MemoryRegistry) -> None:
    registry.ask("PUT", "/mode", {"mode": "IMPORT"})
    for name, subjects in {"R": "a both", "X": ":.x:b :.x:both :.x:c", "Y": ":.y:c"}.items():
        for subject in subjects.split():
            assert registry.add(f"{subject}-value", record(name), id=1) == 1
    for topic, name, ambiguous in (("a", "R", False), ("b", "X", False), ("both", "R", True), ("none", "R", True)):
        found = registry.ask("GET", f"/schemas/ids/1?topic={topic}")
        assert (json.loads(found["schema"])["name"], found["ambiguous"]) == (name, ambiguous)
        assert registry.ask("GET", f"/schemas/ids/1/schema?subject={topic}-value") == found["schema"]
    assert {owner.subject for owner in registry.ask("GET", "/owners/schemas/ids/1?topic=b")} == {
        f":.x:{topic}-value" for topic in ("b", "both", "c")
    }
    assert registry.ask("GET", "/schemas/ids/1?topic=c") == 40403
    assert "several contexts" in registry.message


def test_a_default_of_the_wrong_type_is_explained(registry: MemoryRegistry) -> None:
    field = {"name": "f", "type": ["int", "null"], "default": "null"}
    assert registry.add("a", record() | {"fields": [field]}) == 42201
    assert "fits no type of its union (int, null). Write null without quotes" in registry.message


def test_only_an_empty_context_can_go(registry: MemoryRegistry) -> None:
    registry.add(":.x:a", record())
    registry.ask("PUT", "/contexts/.x/config", {"compatibility": "NONE"})
    assert registry.ask("GET", "/config/:.x:a?defaultToGlobal=true") == {"compatibilityLevel": "NONE"}
    assert registry.ask("GET", "/config") == {"compatibilityLevel": "BACKWARD"}
    assert registry.ask("DELETE", "/contexts/.x") == registry.ask("DELETE", "/contexts/.") == 42211
    registry.ask("DELETE", "/subjects/:.x:a")
    assert registry.ask("DELETE", "/contexts/.x") == 42211
    registry.ask("DELETE", "/subjects/:.x:a?permanent=true")
    assert registry.ask("DELETE", "/contexts/.x") is None
    assert registry.ask("GET", "/config/:.x:a?defaultToGlobal=true") == {"compatibilityLevel": "BACKWARD"}


def test_a_guid_is_the_same_everywhere(registry: MemoryRegistry) -> None:
    registry.add("first", record("Other"))
    registry.add("a", record())
    registry.add(":.x:a", record())
    guid = registry.ask("GET", "/subjects/a/versions/1")["guid"]
    assert registry.ask("GET", f"/schemas/guids/{guid}")["schemaType"] == "AVRO"
    assert registry.ask("GET", f"/schemas/guids/{guid}/ids") == [{"context": ".", "id": 2}, {"context": ".x", "id": 3}]
    assert registry.ask("GET", "/schemas/guids/none") == 40403


def test_the_highest_id_is_not_used_again(registry: MemoryRegistry) -> None:
    for name in ("a", "b", ":.x:c"):
        registry.add(name, record(name[-1]))
    for name in ("b", ":.x:c"):
        registry.ask("DELETE", f"/subjects/{name}")
        registry.ask("DELETE", f"/subjects/{name}?permanent=true")
    registry.restart(compacted=True)
    assert (registry.add("d", record("d")), registry.add(":.x:d", record("d"))) == (4, 5)
    registry.restart(compacted=False)
    assert registry.ask("GET", "/subjects") == [":.x:d", "a", "d"]


def test_a_read_only_subject_does_not_change(registry: MemoryRegistry) -> None:
    registry.add("a", record())
    assert registry.ask("GET", "/mode/a") == 40409
    assert registry.ask("PUT", "/mode/a", {"mode": "readonly"}) == {"mode": "READONLY"}
    assert registry.add("a", record()) == 1
    assert registry.add("a", record("R", x=["null", "int"])) == 42205
    assert registry.ask("DELETE", "/subjects/a") == registry.ask("PUT", "/config/a", {"compatibility": "NONE"}) == 42205
    assert registry.add("b", record()) == 1
    assert registry.ask("DELETE", "/mode/a") == {"mode": "READONLY"}
    assert registry.ask("GET", "/mode/a?defaultToGlobal=true") == {"mode": "READWRITE"}
    assert registry.ask("DELETE", "/mode/a") == 40401
    assert registry.ask("PUT", "/mode", {"mode": "FAST"}) == 42204


def test_imported_ids_stay_as_given(registry: MemoryRegistry) -> None:
    registry.add("own", record("Own"))
    assert registry.add("a", record(), id=70) == 42205
    assert registry.ask("PUT", "/mode", {"mode": "IMPORT"}) == 42205
    assert registry.ask("PUT", "/mode?force=True", {"mode": "IMPORT"}) == {"mode": "IMPORT"}
    assert registry.add("a", record()) == 42205
    assert registry.add("a", record(), id=70, version=3) == 70
    assert registry.add("a", record("Breaks"), id=60, version=7) == 60
    assert registry.add("b", record("Another"), id=70) == 42205
    assert registry.add("a", record("Another"), id=71, version=3) == 42205
    assert registry.add("b", record(), id=70) == registry.add("b", record(), id=70, version=1) == 70
    assert registry.ask("GET", "/subjects/a/versions") == [3, 7]
    invalid = record(x="int")
    invalid["fields"][0]["default"] = "x"
    assert registry.add("old", invalid, id=80) == 80
    registry.ask("DELETE", "/mode")
    assert registry.add("old", record(x="string")) == 409
    assert registry.add("old", record(x="long")) == 81


def test_metadata_and_rules_are_merged_and_returned(registry: MemoryRegistry) -> None:
    rule = {"name": "mask", "kind": "TRANSFORM", "mode": "WRITE", "type": "ENCRYPT", "tags": ["PII"]}
    settings = {
        "defaultMetadata": {"properties": {"owner": "all", "team": "shop"}},
        "overrideRuleSet": {"domainRules": [rule]},
    }
    assert registry.ask("PUT", "/config/a", settings) == settings
    assert registry.ask("GET", "/config/a") == {"compatibilityLevel": "BACKWARD", **settings}
    own = {"properties": {"owner": "me"}, "tags": {"R.x": ["PII"]}}
    registry.add("a", record(x="int"), metadata=own)
    found = registry.ask("GET", "/subjects/a/versions/1")
    assert found["metadata"] == {"properties": {"owner": "me", "team": "shop"}, "tags": {"R.x": ["PII"]}}
    assert found["ruleSet"] == settings["overrideRuleSet"]
    assert registry.add("a", record(x="int")) == 1
    assert registry.add("b", record(x="int")) == 2  # without metadata, it is another schema
    registry.add("a", record(), metadata={"properties": {"owner": "you"}})
    assert registry.ask("GET", "/subjects/a/metadata?key=owner&value=me&key=team&value=shop")["version"] == 1
    assert registry.ask("GET", "/subjects/a/metadata?key=team&value=shop")["version"] == 2
    assert registry.ask("GET", "/subjects/a/metadata?key=team&value=other") == 40403
    registry.restart(compacted=True)
    assert registry.ask("GET", "/subjects/a/versions/1") == found


@pytest.mark.parametrize(
    "rules",
    [
        {"domainRules": [{"kind": "TRANSFORM"}]},
        {"domainRules": [{"name": "a"}, {"name": "a"}]},
        {"domainRules": [{"name": "a", "kind": "OTHER"}]},
        {"domainRules": [{"name": "a", "mode": "UPGRADE"}]},
        {"migrationRules": [{"name": "a", "mode": "WRITE"}]},
        {"domainRules": 3},
    ],
)
def test_bad_rules_are_refused(registry: MemoryRegistry, rules: object) -> None:
    assert registry.add("a", record(), ruleSet=rules) == 42210


def test_groups_are_compared_on_their_own(registry: MemoryRegistry) -> None:
    registry.ask("PUT", "/config/a", {"compatibilityGroup": "major"})
    first, second = ({"properties": {"major": number}} for number in "12")
    assert registry.add("a", record(x="int"), metadata=first) == 1
    assert registry.add("a", record(x="string"), metadata=first) == 409
    assert registry.add("a", record(x="string"), metadata=second) == 2
    assert registry.add("a", record(x="long"), metadata=first) == 3


def test_settings_go_with_their_subject_and_keep_what_is_not_named(registry: MemoryRegistry) -> None:
    registry.add("a", record())
    registry.ask("PUT", "/config/a", {"compatibility": "FULL", "normalize": True})
    registry.ask("PUT", "/config/a", {"compatibilityPolicy": "lenient", "normalize": None})
    assert registry.ask("GET", "/config/a") == {"compatibilityLevel": "FULL", "compatibilityPolicy": "LENIENT"}
    assert registry.ask("PUT", "/config/a", {"compatibilityPolicy": "some"}) == 42203
    registry.ask("DELETE", "/subjects/a")
    assert registry.ask("GET", "/config/a") == 40408


def test_lists_can_be_narrowed(registry: MemoryRegistry) -> None:
    registry.add("a", record("A"))
    for number in range(3):
        registry.add(f"b{number}", record())
    registry.ask("DELETE", "/subjects/b1")
    assert (
        registry.ask("GET", "/subjects?deletedOnly=true")
        == registry.ask("GET", "/subjects?deleted_only=True")
        == ["b1"]
    )
    assert registry.ask("GET", "/subjects?offset=1&limit=1") == ["b0"]
    assert registry.ask("GET", "/schemas/ids/2/subjects") == ["b0", "b2"]
    assert registry.ask("GET", "/schemas/ids/2/subjects?deleted=true&limit=-1") == ["b0", "b1", "b2"]
    assert registry.ask("GET", "/schemas/ids/2/versions?subject=b2") == [{"subject": "b2", "version": 1}]
    assert [each["subject"] for each in registry.ask("GET", "/schemas?subjectPrefix=b&latestOnly=true")] == ["b0", "b2"]


def test_kinds_are_distinguished(registry: MemoryRegistry) -> None:
    both = {"type": "string", "logicalType": "uuid"}
    assert [registry.add("avro", both), registry.add("json", both, "JSON")] == [1, 2]
    assert registry.ask("GET", "/schemas/ids/2")["schemaType"] == "JSON"
    assert registry.add("avro", both, "JSON") == 409
    assert "The schema was AVRO and is JSON now" in registry.message
    assert registry.add("x", both, "XML") == 42201
    assert registry.ask("GET", "/schemas/types") == ["JSON", "PROTOBUF", "AVRO"]


def test_a_protobuf_text_is_found_by_its_descriptor(registry: MemoryRegistry) -> None:
    text = '// A comment.\r\nsyntax = "proto3"; message A { int32 b = 2; int32 a = 1; }'
    assert registry.add("a", text, "PROTOBUF") == 1
    sent = registry.ask("GET", "/schemas/ids/1?format=serialized")["schema"]
    assert FileDescriptorProto.FromString(b64decode(sent)).message_type[0].name == "A"
    body = {"schema": sent, "schemaType": "PROTOBUF"}
    assert registry.ask("POST", "/subjects/a", body)["schema"] == text
    assert registry.ask("POST", "/subjects/a/versions", body)["schema"] == sent  # which the client then remembers
    assert registry.add("a", sent, "PROTOBUF") == registry.add("b", sent, "PROTOBUF") == 1
    assert registry.ask("GET", "/subjects/b/versions/1/schema") == text
    other_order = body | {"schema": 'syntax = "proto3"; message A { int32 a = 1; int32 b = 2; }'}
    assert registry.ask("POST", "/subjects/a", other_order) == 40403
    assert registry.ask("POST", "/subjects/a?normalize=True", other_order)["id"] == 1


def test_a_check_can_give_reasons(registry: MemoryRegistry) -> None:
    closed = {"type": "object", "properties": {"a": {"type": "string"}}, "additionalProperties": False}
    registry.add("a", closed, "JSON")
    body = {"schema": json.dumps(closed | {"properties": {}}), "schemaType": "JSON"}
    path = "/compatibility/subjects/a/versions"
    assert registry.ask("POST", path, body) == {"is_compatible": False}
    (message,) = registry.ask("POST", f"{path}/latest?verbose=true", body)["messages"]
    assert message.startswith("a was removed")
    registry.ask("PUT", "/config/a", {"compatibilityPolicy": "LENIENT"})
    assert registry.ask("POST", path, body) == {"is_compatible": True}
    assert registry.ask("POST", path, {"schema": "{"}) == 42201
    assert "no JSON" in registry.ask("POST", f"{path}?verbose=true", {"schema": "{"})["messages"][0]
    assert registry.ask("POST", "/compatibility/subjects/none/versions/latest", body) == {"is_compatible": True}
    assert registry.ask("POST", "/compatibility/subjects/a/versions/9", body) == 40402
