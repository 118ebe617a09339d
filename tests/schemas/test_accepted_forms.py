"""The registry accepts what Confluent's accepts, and compares recursive schemas in few steps."""

import json
from typing import Any

import pytest

from ottla.broker.coordinator.schemas import preparation
from ottla.schemas import subprocess_runner
from ottla.schemas.jobs import Compare, Normalize, RegisteredSchema
from ottla.schemas.json_schema import compare
from ottla.schemas.json_schema.schema import breaks, stored
from ottla.schemas.json_schema.values import value_checker
from ottla.schemas.model import READS_OLD, InvalidSchema, SchemaText
from ottla.schemas.protobuf import schema as protobuf

from .memory_registry import MemoryRegistry


def blocks(count: int, size: object, description: str = "") -> SchemaText:
    children = {"type": "array", "items": {"$ref": "#/definitions/block"}}
    parts: dict[str, Any] = {
        f"k{n}": {"type": "object", "properties": {"children": children, "kind": {"const": n}, "size": size}}
        for n in range(count)
    }
    parts["block"] = {"oneOf": [{"$ref": f"#/definitions/{name}"} for name in parts]}
    return SchemaText(json.dumps({"description": description, "$ref": "#/definitions/block", "definitions": parts}))


def test_equal_parts_need_no_comparison(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compare, "STEPS_MAX", 0)
    assert breaks(blocks(30, {}, "new"), blocks(30, {}, "old"), READS_OLD) == []


def test_changed_recursive_alternatives_need_few_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(compare, "STEPS_MAX", 5_000)
    narrow, wide = blocks(40, {"type": "integer"}), blocks(40, {"type": "number"})
    assert breaks(wide, narrow, READS_OLD) == []
    assert breaks(blocks(12, {"type": "integer"}), blocks(12, {"type": "number"}), READS_OLD)
    assert breaks(blocks(2, {"const": True}), blocks(2, {"const": 1}), READS_OLD)


def test_small_jobs_have_a_time_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subprocess_runner, "TIMEOUT_S", -1)
    known = RegisteredSchema("JSON", blocks(2, {}))
    with pytest.raises(InvalidSchema, match="could not be checked within"):
        subprocess_runner.run_here_or_in_subprocess(Compare("FULL", False, known, ((1, known),)), list)


def test_references_in_a_bundle_are_relative_to_their_part() -> None:
    def bundle(kind: str) -> SchemaText:
        part = {"$id": "address", "properties": {"zip": {"$ref": "#/$defs/zip"}}, "$defs": {"zip": {"type": kind}}}
        return SchemaText(
            json.dumps({"$id": "https://example.com/order", "$ref": "address", "$defs": {"address": part}})
        )

    stored(bundle("string"))
    assert [each.location for each in breaks(bundle("string"), bundle("integer"), READS_OLD)] == ["zip"]


def test_patterns_have_unicode_categories() -> None:
    check = value_checker(SchemaText(json.dumps({"pattern": r"^(?<first>\p{Lu})[\p{L}-]+$"})))
    assert check("Änne-Zoë") == ""
    assert r"\p{Lu}" in check("änne")
    assert "not supported" in value_checker(SchemaText(json.dumps({"pattern": r"\p{Nonsense}"})))("a")


def test_avro_has_comments() -> None:
    registry, plain = MemoryRegistry(), '{"type": "fixed", "name": "F", "size": 1, "doc": "a // b /* c */"}'
    assert [registry.add("a", f'// "one\n{plain} /* two */'), registry.add("b", plain)] == [1, 1]
    assert registry.add("c", f"{plain} /* open") == 42201


def test_an_imported_schema_with_a_loose_default_is_found() -> None:
    registry = MemoryRegistry()
    loose = json.dumps({"type": "record", "name": "R", "fields": [{"name": "a", "type": "int", "default": None}]})
    registry.ask("PUT", "/mode", {"mode": "IMPORT"})
    assert registry.add("a", loose, id=7) == 7
    registry.ask("PUT", "/mode", {"mode": "READWRITE"})
    assert registry.ask("POST", "/subjects/a", {"schema": loose})["id"] == 7
    assert [registry.add("a", loose), registry.add("a", loose.replace('"a"', '"b"'))] == [7, 42201]


@pytest.mark.parametrize("is_old", [True, False])
def test_normalize_sorts_inside_properties_and_keeps_old_ids(is_old: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    def add(subject: str, names: str) -> int:
        schema = json.dumps({"type": "string", "connect.parameters": dict.fromkeys(names, "")})
        return registry.ask("POST", f"/subjects/{subject}/versions?normalize=true", {"schema": schema})["id"]

    registry = MemoryRegistry()
    with monkeypatch.context() as release:
        if is_old:  # as 0.1.0 has normalized it
            release.setattr(preparation, "Normalize", lambda *fields, **_: Normalize(*fields, is_legacy=True))
        assert add("a", "zyx") == 1
    assert [add("a", "yxz"), add("b", "zyx"), add("c", "yzx")] == [1, 1, 2 if is_old else 1]


def test_a_version_stays_while_a_deleted_one_refers_to_it() -> None:
    registry, inner = MemoryRegistry(), {"type": "fixed", "name": "F", "size": 1}
    registry.add("inner", inner)
    assert registry.add("outer", ["F"], references=[{"name": "F", "subject": "inner", "version": 1}]) == 2
    for subject in ("outer", "inner"):
        registry.ask("DELETE", f"/subjects/{subject}")
    assert registry.add("inner", inner) == 1
    assert registry.ask("GET", "/subjects/inner/versions?deleted=true") == [1, 2]


@pytest.mark.nightly
def test_protobuf_as_java_writes_it() -> None:
    def file(content: str) -> SchemaText:
        return SchemaText(f'syntax = "proto3"; message M {{ {content} }}')

    entry = "message ItemsEntry { option map_entry = true; string key = 1; int64 value = 2; }"
    java, ordinary = file(f"repeated .M.ItemsEntry items = 1; {entry}"), file("map<string, int64> items = 1;")
    assert protobuf.stored(java).identity == protobuf.stored(ordinary).identity
    meta = file('int32 a = 1 [(confluent.field_meta) = { params: [ { key: "k", value: "int16" } ] }];')
    assert "int16" in protobuf.stored(meta, normalize=True).schema
    one, two = (
        file(f"option (m).x = {n}; int32 a = 1 [(f) = {{ b: [] }}, deprecated = true, (g) = -1]; bool b = 2 [(f) = 1];")
        for n in (1, 2)
    )
    assert protobuf.stored(one).schema == one.schema
    assert protobuf.stored(one).identity != protobuf.stored(two).identity
    assert protobuf.breaks(file("string a = 1;"), one, READS_OLD)
    with pytest.raises(InvalidSchema, match="Missing"):
        protobuf.stored(file(f"Missing a = 1 [(f) = 1]; {entry}"))
