"""JSON Schema: compatible schemas, and the explanations for others."""

import json
import random
from typing import Any

import pytest
from jsonschema import Draft7Validator

from ottla.schemas.json_schema.schema import breaks, stored
from ottla.schemas.model import READS_OLD, Direction, InvalidSchema, ReferencedSchema, SchemaText

TEXT, NUMBER, WHOLE, NOTHING = ({"type": name} for name in ("string", "number", "integer", "null"))


def text(schema: object, **others: object) -> SchemaText:
    return SchemaText(
        json.dumps(schema), tuple(ReferencedSchema(name, json.dumps(each)) for name, each in others.items())
    )


def open_object(*required: str, **properties: object) -> dict[str, Any]:
    return {"type": "object", "properties": properties, "required": list(required)}


def closed(*required: str, **properties: object) -> dict[str, Any]:
    return open_object(*required, **properties) | {"additionalProperties": False}


def found(new: object, old: object, direction: Direction = READS_OLD) -> list[str]:
    """Return the places where a new schema could not read all values of an old one."""
    return [each.location for each in breaks(text(new), text(old), direction)]


@pytest.mark.parametrize(
    ("new", "old", "places"),
    [
        (open_object(a=TEXT, b=TEXT), open_object(a=TEXT), ["b"]),
        (open_object(a=TEXT, b={}), open_object(a=TEXT), []),
        (closed(a=TEXT, b=TEXT), closed(a=TEXT), []),
        (open_object(a=TEXT), open_object(a=TEXT, b=TEXT), []),
        (closed(a=TEXT), closed(a=TEXT, b=TEXT), ["b"]),
        (closed(a=TEXT), open_object(a=TEXT), ["The whole value"]),
        (open_object(b=TEXT), {"type": "object", "additionalProperties": TEXT}, []),
        (open_object(b=WHOLE), {"type": "object", "additionalProperties": TEXT}, ["b"]),
        (closed("a", a=TEXT), closed(a=TEXT), ["a"]),
        (closed("a", a=TEXT | {"default": ""}), closed(a=TEXT), []),
        (closed("b", a=TEXT, b=TEXT), closed(a=TEXT), ["b"]),
        (closed(a=open_object(b=WHOLE)), closed(a=open_object(b=TEXT)), ["a.b"]),
        (NUMBER, WHOLE, []),
        (WHOLE, NUMBER, ["The whole value"]),
        ({"type": ["string", "null"]}, TEXT, []),
        (TEXT, {"type": ["string", "null"]}, ["The whole value"]),
        ({"oneOf": [NOTHING, TEXT]}, {"type": ["string", "null"]}, []),
        ({"type": ["string", "null"]}, {"anyOf": [NOTHING, TEXT]}, []),
        ({"anyOf": [NOTHING, TEXT]}, {"anyOf": [NOTHING, TEXT, WHOLE]}, ["The whole value"]),
        ({"oneOf": [WHOLE, NUMBER]}, {"anyOf": [WHOLE, NUMBER]}, ["The whole value"]),
        ({"oneOf": [{"enum": [1, 2]}, {"const": 2}]}, {"anyOf": [{"const": 1}, {"const": 2}]}, ["The whole value"]),
        ({"oneOf": [{"const": 1}, {"const": 2}]}, {"anyOf": [{"const": 1}, {"const": 2}]}, []),
        ({"oneOf": [NOTHING, TEXT]}, {"anyOf": [NOTHING, TEXT]}, []),
        ({"anyOf": [WHOLE, NUMBER]}, {"oneOf": [WHOLE, NUMBER]}, []),
        (TEXT | {"if": {"maxLength": 1}}, TEXT, []),
        (TEXT | {"if": {"maxLength": 1}, "else": False}, TEXT, ["The whole value"]),
        ({"allOf": [WHOLE, {"maximum": 5}]}, WHOLE, ["The whole value"]),
        (WHOLE | {"maximum": 5}, {"allOf": [WHOLE, {"maximum": 4}]}, []),
        ({"enum": [1, 2]}, {"enum": [1, 2, 3]}, ["The whole value"]),
        ({"enum": [1, 2, 3]}, {"enum": [1.0, 2]}, []),
        ({"enum": ["a"]}, TEXT, ["The whole value"]),
        (WHOLE | {"minimum": 1}, {"enum": [1, 2]}, []),
        (WHOLE | {"exclusiveMinimum": 1}, WHOLE | {"minimum": 1}, ["The whole value"]),
        (WHOLE | {"multipleOf": 4}, WHOLE | {"multipleOf": 2}, ["The whole value"]),
        (WHOLE | {"multipleOf": 2}, WHOLE | {"multipleOf": 4}, []),
        (NUMBER | {"multipleOf": 0.1}, NUMBER | {"multipleOf": 0.3}, []),
        (TEXT | {"pattern": "^a"}, TEXT, ["The whole value"]),
        (TEXT | {"maxLength": 3}, TEXT | {"maxLength": 4}, ["The whole value"]),
        (TEXT | {"minLength": 0}, TEXT, []),
        ({"type": "array", "uniqueItems": True}, {"type": "array"}, ["The whole value"]),
        ({"type": "array", "items": WHOLE}, {"type": "array", "items": TEXT}, ["[]"]),
        ({"items": [TEXT, WHOLE]}, {"items": [TEXT], "additionalItems": False}, []),
        ({"prefixItems": [TEXT, WHOLE]}, {"prefixItems": [TEXT]}, ["[1]"]),
        ({"patternProperties": {"^n_": WHOLE}}, {"properties": {"n_a": TEXT}, "additionalProperties": False}, ["n_a"]),
        (False, TEXT, ["The whole value"]),
        (True, TEXT, []),
        ({"not": WHOLE}, TEXT, ["The whole value"]),
        ({"not": WHOLE}, {"not": NUMBER}, []),
        ({"not": NUMBER}, {"not": WHOLE}, ["The whole value"]),
        ({"not": {"const": True}}, {"not": {"const": 1}}, ["The whole value"]),
        ({"dependencies": {"a": ["b"]}}, {"dependencies": {"a": ["b", "c"], "d": ["a"]}}, []),
        ({"dependencies": {"a": ["b", "c"]}}, {"dependencies": {"a": ["b"]}}, ["The whole value"]),
        ({"dependentSchemas": {"a": closed()}}, {"dependentSchemas": {"a": closed(), "b": False}}, []),
        ({"contains": TEXT}, {"contains": TEXT, "minContains": 2, "maxContains": 3}, []),
        ({"contains": TEXT, "minContains": 2}, {"contains": TEXT}, ["The whole value"]),
        ({"contains": NUMBER, "maxContains": 1}, {"contains": WHOLE, "maxContains": 1}, ["The whole value"]),
        ({"propertyNames": {"maxLength": 3}}, {"propertyNames": {"maxLength": 2}}, []),
        ({"unevaluatedItems": TEXT}, {"prefixItems": [WHOLE], "unevaluatedItems": TEXT}, ["[0]"]),
        ({"prefixItems": [TEXT], "unevaluatedItems": TEXT}, {"unevaluatedItems": TEXT}, []),
    ],
)
def test_what_fits_together(new: object, old: object, places: list[str]) -> None:
    assert found(new, old) == places


NAMED = {"$ref": "#/$defs/named"}


@pytest.mark.parametrize(
    "condition",
    [
        {"not": NAMED},
        {"contains": NAMED},
        {"propertyNames": NAMED},
        {"dependencies": {"a": NAMED}},
        {"dependentSchemas": {"a": NAMED}},
        {"if": NAMED, "then": False},
        {"if": TEXT, "else": NAMED},
    ],
)
def test_a_condition_changes_with_the_schema_that_it_refers_to(condition: dict[str, Any]) -> None:
    old, new = (condition | {"$defs": {"named": {"const": value}}} for value in "ab")
    assert found(new, old) == ["The whole value"]
    assert found(old | {"minLength": 0}, old) == []


def test_changed_alternatives_in_the_same_order_take_steps_in_proportion(monkeypatch: pytest.MonkeyPatch) -> None:
    count = 510  # more than writers.ALTERNATIVES_MAX
    monkeypatch.setattr("ottla.schemas.json_schema.compare.STEPS_MAX", 10 * count)
    old, new = ([closed(kind={"const": n}, v=kind) for n in range(count)] for kind in (WHOLE, NUMBER))
    assert found({"oneOf": new}, {"oneOf": old}) == []
    assert found({"oneOf": new[4::-1]}, {"oneOf": old[:5]}) == []
    assert found({"oneOf": new[1:5]}, {"oneOf": old[:5]}) == ["The whole value"]


def test_lenient_subjects_may_change_open_and_closed_objects() -> None:
    lenient = Direction(lenient=True)
    assert found(open_object(a=TEXT, b=TEXT), open_object(a=TEXT), lenient) == []
    assert found(closed(a=TEXT), closed(a=TEXT, b=TEXT), lenient) == []
    assert found(open_object(a=WHOLE), open_object(a=TEXT), lenient) == ["a"]


def test_the_most_frequent_complaint_has_a_reason_and_a_remedy() -> None:
    (message,) = breaks(text(open_object(a=TEXT, price=NUMBER)), text(open_object(a=TEXT)), READS_OLD)
    assert str(message) == (
        "price is new, and old records may have anything under this name, because their object allows unknown"
        " properties. Set compatibilityPolicy=LENIENT if no program writes unknown properties."
    )
    (message,) = breaks(text(closed(a=TEXT)), text(closed(a=TEXT, b=TEXT)), Direction(reads_old=False))
    assert str(message).startswith("b is new, and older programs refuse unknown properties.")


def test_references_are_followed_within_and_to_others() -> None:
    tree = closed(value={"$ref": "#/definitions/v"}, next={"$ref": "#"}) | {"definitions": {"v": TEXT}}
    assert found(tree, tree) == []
    assert found(tree | {"definitions": {"v": WHOLE}}, tree) == ["value"]
    user = {"$id": "http://shop/order.json", "properties": {"a": {"$ref": "customer.json#/$defs/name"}}}
    old, new = ({"$defs": {"name": kind}} for kind in (TEXT, WHOLE))
    for name in ("customer.json", "http://shop/customer.json"):
        old_text, new_text = (text(user, **{name: each}) for each in (old, new))
        assert stored(old_text).schema == json.dumps(user, separators=(",", ":"))
        assert [each.location for each in breaks(new_text, old_text, READS_OLD)] == ["a"]


@pytest.mark.parametrize(
    ("schema", "cause"),
    [
        ('{"type": "strin"}', "'strin' is not valid"),
        ('{"properties": {"a": {"minimum": "x"}}}', "properties/a/minimum"),
        ('{"properties": {"default": {"$ref": "http://127.0.0.1:1/x.json"}}}', "Nothing is fetched"),
        ('{"$ref": "file:///etc/hostname"}', "Nothing is fetched"),
        ('{"$ref": "#/definitions/none"}', "where no schema is"),
        ('{"maximum": 1e999}', "no number"),
        ('"string"', "an object, true or false"),
        ("{", "no JSON"),
    ],
)
def test_what_is_no_schema_is_refused_with_the_reason(schema: str, cause: str) -> None:
    with pytest.raises(InvalidSchema, match=cause):
        stored(SchemaText(schema))


def test_only_normal_texts_are_sorted() -> None:
    spaced = '{ "type":"object",\r\n "properties": {"b": true, "a": {"maximum": 1.50}} }'
    assert stored(SchemaText(spaced)).schema == '{"type":"object","properties":{"b":true,"a":{"maximum":1.5}}}'
    sorted_text = '{"properties":{"a":{"maximum":1.5},"b":true},"type":"object"}'
    assert stored(SchemaText(spaced), normalize=True).schema == sorted_text


def test_what_fits_reads_every_value(seed: int) -> None:
    """The validator of jsonschema decides: a compatible reader accepts each value that the writer allows."""
    dice = random.Random(seed + 27)

    def schema(depth: int) -> Any:
        kind = dice.choice(["string", "integer", "number", "null", "object", "array", "any", "choice"])
        if kind == "choice" and depth:
            return {dice.choice(["anyOf", "allOf"]): [schema(depth - 1) for _ in range(2)]}
        if kind == "object" and depth:
            more = dice.choice([{}, {"additionalProperties": False}, {"additionalProperties": schema(0)}])
            names = dice.sample(["a", "b"], dice.randint(0, 2))
            required = dice.choice([{}, {"required": names[:1]}])
            return {"type": "object", "properties": {name: schema(depth - 1) for name in names}, **more, **required}
        if kind == "array" and depth:
            return {"type": "array", "items": schema(depth - 1), **dice.choice([{}, {"maxItems": 1}])}
        limits = {"integer": {"minimum": dice.randint(0, 2)}, "string": {"maxLength": dice.randint(0, 2)}}
        plain = {"type": kind} if kind in ("string", "integer", "number", "null") else {}
        return plain | dice.choice([{}, {}, limits.get(kind, {}), {"enum": ["", 1, {}]}])

    flat = ["", "ab", 0, 1, 1.5, None, {}, [], [1], ["ab", None]]
    values = flat + [{name: value} for name in "ab" for value in flat] + [{"a": 1, "b": "ab"}, {"a": {"b": 0}}]
    fitting = 0
    for _ in range(600):
        reader, writer = schema(2), schema(2)
        if found(reader, writer):
            continue
        fitting += 1
        reads, writes = Draft7Validator(reader), Draft7Validator(writer)
        for value in values:
            assert reads.is_valid(value) or not writes.is_valid(value), (reader, writer, value)
        assert found(writer, writer) == []
    assert fitting > 50


def test_old_schemas_that_are_not_valid_are_compared() -> None:
    old = SchemaText(
        '{"type": "object", "minProperties": "x", "properties": {"a": {"type": "text"}, "b": {"$ref": "http://gone/"}}}'
    )
    assert stored(old, strict=False).schema.startswith('{"type":"object","minProperties":"x"')
    assert [each.location for each in breaks(text(open_object(a=TEXT)), old, READS_OLD)] == ["a"]
    assert breaks(text(open_object(b={})), old, READS_OLD) == []
