"""A new alternative of oneOf that makes old records invalid is accepted with a warning. jsonschema is the judge."""

import json

import pytest
from jsonschema import Draft7Validator

from tests.cli.terminal import ottla

from .memory_registry import MemoryRegistry

TEXT, NUMBER, WHOLE, NOTHING = ({"type": name} for name in ("string", "number", "integer", "null"))


def one_of(*branches):
    return {"oneOf": list(branches)}


def record(**properties):
    return {"type": "object", "properties": properties, "required": list(properties)}


def tagged(kind, **properties):
    return record(kind={"const": kind}, **properties)


def responses(old, new, level="BACKWARD"):
    """Return the responses of a check and of a registration."""
    registry, body = MemoryRegistry(), {"schema": json.dumps(new), "schemaType": "JSON"}
    registry.add("s", old, "JSON")
    registry.ask("PUT", "/config/s", {"compatibility": level})
    checked = registry.ask("POST", "/compatibility/subjects/s/versions?verbose=true", body)
    assert checked["is_compatible"]
    return checked, registry.ask("POST", "/subjects/s/versions", body)


@pytest.mark.parametrize(
    ("old", "new", "value", "location"),
    [
        (one_of(WHOLE, TEXT), one_of(WHOLE, TEXT, NUMBER), 1, "The whole value"),
        (one_of(WHOLE, TEXT), one_of(NUMBER, WHOLE, TEXT), 1, "The whole value"),
        (NUMBER, one_of(NUMBER, WHOLE), 1, "The whole value"),
        (one_of({"enum": [1, 2]}), one_of({"enum": [1, 2]}, {"enum": [2, 3]}), 2, "The whole value"),
        (one_of(record(a=TEXT)), one_of(record(a=TEXT), record(b=TEXT)), {"a": "", "b": ""}, "The whole value"),
        (one_of(NOTHING, record(a=WHOLE)), one_of(NOTHING, record(a=one_of(WHOLE, NUMBER))), {"a": 1}, "a"),
        *(
            (one_of(old), one_of(old, added), value, "The whole value")
            for old, added, value in [
                (WHOLE | {"maximum": 1}, WHOLE | {"minimum": 1}, 1),
                (NUMBER | {"maximum": 0.6}, NUMBER | {"exclusiveMinimum": 0.4}, 0.5),
                (WHOLE | {"multipleOf": 2}, WHOLE | {"multipleOf": 3}, 6),
                (TEXT | {"maxLength": 3}, TEXT | {"minLength": 3}, "abc"),
                (TEXT | {"pattern": "^a"}, TEXT | {"pattern": "b$"}, "ab"),
                (TEXT | {"pattern": "^a"}, TEXT | {"pattern": "^b|c"}, "ac"),
                (TEXT | {"pattern": "^[a-m]+$"}, TEXT | {"pattern": "^(m|n)"}, "m"),
                (TEXT | {"pattern": "^a"}, TEXT | {"pattern": "^(?=.b)"}, "ab"),
                (TEXT | {"pattern": "^a"}, TEXT | {"maxLength": 2}, "ab"),
                ({"enum": ["x", "ab"]}, TEXT | {"pattern": "^a"}, "ab"),
                ({"enum": [1, 5]}, WHOLE | {"minimum": 5}, 5),
                (record(a=WHOLE | {"minimum": 0}), record(a=WHOLE | {"maximum": 0}), {"a": 0}),
            ]
        ),
    ],
)
def test_an_overlap_is_accepted_with_a_warning(old, new, value, location):
    assert (Draft7Validator(old).is_valid(value), Draft7Validator(new).is_valid(value)) == (True, False)
    for response in responses(old, new):
        assert f"version 1 of s: {location} has a new alternative in oneOf" in response["warning"]
    assert not any("warning" in response for response in responses(old, new, "NONE"))


@pytest.mark.parametrize(
    ("old", "added"),
    [
        ([WHOLE], TEXT),
        ([NUMBER, WHOLE], TEXT),
        ([{"const": 1}], {"const": 2}),
        ([tagged("a", v=TEXT)], tagged("b", v=TEXT)),
        ([record(a=TEXT) | {"additionalProperties": False}], record(b=TEXT)),
        ([TEXT | {"pattern": "^a"}], TEXT | {"pattern": "^b"}),
        ([WHOLE | {"maximum": 0}], WHOLE | {"minimum": 1}),
        ([WHOLE | {"exclusiveMaximum": 1}], NUMBER | {"exclusiveMinimum": 0}),
        ([NUMBER | {"maximum": 0.5}], NUMBER | {"exclusiveMinimum": 0.5}),
        ([TEXT | {"maxLength": 2}], TEXT | {"minLength": 3}),
        ([TEXT | {"pattern": "^[0-9]+$"}], TEXT | {"pattern": "^(user|team)-[0-9|]+$"}),
        ([{"enum": ["x", 1]}], TEXT | {"pattern": "a"}),
        ([{"enum": [1, 4]}], WHOLE | {"minimum": 5}),
        ([record(next={"$ref": "#"}), NOTHING], record(next=TEXT)),
    ],
)
def test_a_disjoint_alternative_has_no_warning(old, added):
    assert not any("warning" in response for response in responses(one_of(*old), one_of(*old, added)))


def test_a_check_of_two_files_fails(tmp_path):
    for name, schema in (("old", one_of(WHOLE)), ("new", one_of(WHOLE, NUMBER))):
        (tmp_path / f"{name}.json").write_text(json.dumps(schema))
    assert "may overlap an old one" in ottla(f"schema check {tmp_path}/old.json {tmp_path}/new.json", code=1)
