"""The quick check of JSON values accepts nothing that the library jsonschema refuses."""

from random import Random

import jsonschema
import pytest

from ottla.schemas.json_schema.common_keywords import certainly_valid

TYPES = ["null", "boolean", "integer", "number", "string", "array", "object"]
DRAFTS = [jsonschema.Draft4Validator, jsonschema.Draft7Validator, jsonschema.Draft202012Validator]


def schema_of(random, depth, *, may_refer=True):
    def inner():
        return schema_of(random, depth - 1)

    keywords = {
        "type": lambda: random.choice([random.choice(TYPES), random.sample(TYPES, 4)]),
        "required": lambda: random.sample("ab", 1),
        "enum": lambda: ["a", 1, None],
        "minimum": lambda: 1,
    }
    if depth:
        keywords |= {
            "properties": lambda: {name: inner() for name in random.sample("abc", 2)},
            "additionalProperties": lambda: random.choice([False, inner()]),
            "items": inner,
            "anyOf": lambda: [schema_of(random, depth - 1, may_refer=may_refer) for _ in range(2)],
        }
    if may_refer:
        keywords["$ref"] = lambda: "#/definitions/part"
    return {name: keywords[name]() for name in random.sample(list(keywords), random.randrange(4))}


def value_of(random, depth):
    match random.randrange(3) if depth else 0:
        case 0:
            return random.choice([None, True, 0, 1, 1.0, 0.5, "a", "b"])
        case 1:
            return [value_of(random, depth - 1) for _ in range(random.randrange(3))]
    return {name: value_of(random, depth - 1) for name in random.sample("abc", random.randrange(3))}


@pytest.mark.parametrize("draft", DRAFTS)
def test_a_certain_value_is_valid(draft, seed):
    random = Random(seed)
    for _ in range(400):
        schema = schema_of(random, 2) | {"definitions": {"part": schema_of(random, 2, may_refer=False)}}
        is_certain, judge = certainly_valid(schema), draft(schema)
        for value in filter(is_certain, (value_of(random, 2) for _ in range(20))):
            assert judge.is_valid(value), (schema, value)


def test_the_schema_of_nested_classes_needs_no_library():
    item = {"type": "object", "properties": {"kind": {"enum": ["tea"]}}, "additionalProperties": False}
    items = {"anyOf": [{"type": "null"}, {"type": "array", "items": {"$ref": "#/$defs/Item"}}]}
    schema = {"properties": {"id": {"type": "integer"}, "items": items}, "required": ["id"], "$defs": {"Item": item}}
    assert certainly_valid(schema)({"id": 1, "items": [{"kind": "tea"}]})
