"""Our texts of Avro schemas, and our verdicts about their compatibility, are those of Avro's Java library."""

import json

import pytest

from ottla.client.schemas.avro_from_json import default_scalar
from ottla.schemas.avro.schema import Type, parse, to_text, type_breaks
from ottla.schemas.model import InvalidSchema
from tests.schemas.java_avro import GROUPS, RECORDED

JAVA = json.loads(RECORDED.read_text())
OF_GROUP = [JAVA[sum(map(len, GROUPS[:at])) :][: len(group)] for at, group in enumerate(GROUPS)]


def read(schema: object) -> Type | None:
    try:
        return parse(json.dumps(schema))
    except InvalidSchema:
        return None


@pytest.mark.parametrize("at", range(len(GROUPS)))
def test_texts_are_those_of_java(at: int) -> None:
    for schema, java in zip(GROUPS[at], OF_GROUP[at], strict=True):
        ours = read(schema)
        assert (None if ours is None else to_text(ours)) == java["text"], schema


@pytest.mark.parametrize("at", range(len(GROUPS)))
def test_verdicts_are_those_of_java(at: int) -> None:
    types = [read(schema) for schema in GROUPS[at]]
    for reader, java in zip(types, OF_GROUP[at], strict=True):
        for number, writer in enumerate(types):
            if reader is not None and writer is not None:
                found = type_breaks(reader, writer)
                assert (not found) is (java["reads"][number] == "1"), (to_text(reader), to_text(writer), found)


def test_a_break_names_its_cause_and_its_remedy() -> None:
    old = parse('{"type": "record", "name": "Order", "fields": [{"name": "number", "type": "long"}]}')
    new = parse(
        '{"type": "record", "name": "Order", "fields":'
        ' [{"name": "number", "type": "string"}, {"name": "price", "type": "double"}]}'
    )
    number, price = map(str, type_breaks(new, old))
    assert number == "Order.number was long and is string now. Add a field with another name, and keep this one."
    assert price == 'Order.price is new and has no default. Give it one: "default": ...'
    nullable = parse(f'["null", {to_text(new)}]')  # as the row in an event of Debezium is
    assert list(map(str, type_breaks(nullable, old))) == [number, price]


@pytest.mark.parametrize(
    "text",
    ["", "{", "[" * 100_000, '{"type": "array", "items": ' * 5_000 + '"int"' + "}" * 5_000, '{"type": 3}', '"x"', "7"],
)
def test_nonsense_is_refused_with_a_reason(text: str) -> None:
    with pytest.raises(InvalidSchema, match=r"\w"):
        parse(text)


@pytest.mark.parametrize("default", ["NaN", "-Infinity", "1.5"])
def test_the_default_of_a_double_may_be_a_number_as_text(default: str) -> None:
    def record(default: str) -> object:
        return {"type": "record", "name": "R", "fields": [{"name": "a", "type": "double", "default": default}]}

    assert read(record(default)) is not None
    assert read(record(f"{default} or so")) is None
    assert repr(default_scalar({"type": "double"})(default, False)) == repr(float(default))
