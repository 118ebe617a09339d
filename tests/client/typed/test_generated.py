"""Generated classes with generated aliases: each value comes back equal, in every format and from other writers."""

import dataclasses
from datetime import UTC, date, datetime
from functools import reduce
from itertools import count
from operator import or_
from typing import Literal
from uuid import UUID

import msgspec
import pydantic
import pytest
from hypothesis import assume, given, settings, strategies as st
from pydantic import AliasChoices, AliasPath, Field
from pydantic.alias_generators import to_camel, to_pascal

from ottla.client import ConfigError
from ottla.client.serializers import codec_for
from tests.client.typed.formats import TOPICS, stored

pytestmark = pytest.mark.slow

NAMES = ["a", "b", "item_count", "unit_price"]
SCALARS = [
    (int, st.integers(-(1 << 63), (1 << 63) - 1), 0),
    (str, st.text(max_size=3), ""),
    (bool, st.booleans(), False),
    (float, st.floats(allow_nan=False, allow_infinity=False), 0.0),
    (date, st.dates(), date(2000, 1, 1)),
    (UUID, st.uuids(), UUID(int=0)),
    (datetime, st.datetimes(datetime(1900, 1, 1), datetime(2200, 1, 1), timezones=st.just(UTC)), ...),
]
CONFIGS = st.fixed_dictionaries(
    {},
    optional={
        "alias_generator": st.sampled_from([to_camel, to_pascal]),
        "populate_by_name": st.just(True),
        "extra": st.sampled_from(["forbid", "allow"]),
        "strict": st.just(True),
    }
    | ({"serialize_by_alias": st.just(True)} if "serialize_by_alias" in pydantic.ConfigDict.__annotations__ else {}),
)
numbers = count()


@st.composite
def field_types(draw, classes):
    """Return a type, the strategy of its values, and a default or Ellipsis."""
    if classes is not None and draw(st.booleans()):
        kind, values, default = (*draw(classes), ...)
    else:
        kind, values, default = draw(st.sampled_from(SCALARS))
    return draw(
        st.sampled_from(
            [
                (kind, values, default),
                (kind, values, ...),
                (kind | None, st.none() | values, None),
                (list[kind], st.lists(values, max_size=2), ...),
                (dict[str, kind], st.dictionaries(st.sampled_from(NAMES), values, max_size=2), ...),
            ]
        )
    )


def aliases(name, collision):
    """``collision`` is the name of another field, or of this one."""
    return st.sampled_from(
        [
            {},
            {"alias": f"{name}X"},
            {"validation_alias": f"{name}In"},
            {"serialization_alias": f"{name}Out"},
            {"validation_alias": f"{name}In", "serialization_alias": f"{name}Out"},
            {"validation_alias": AliasPath("nested", name, 1)},
            {"validation_alias": AliasChoices(AliasPath(f"{name}List", 0), f"{name}Y")},
        ]
        if collision is None
        else [{"alias": collision}]
    )


@st.composite
def models(draw, depth=1, tag=None):
    """Return a pydantic model, and the strategy of its values."""
    names = draw(st.lists(st.sampled_from(NAMES), min_size=1, unique=True))
    collisions = draw(st.just([None] * len(names)) | st.permutations(NAMES))
    types = {name: draw(field_types(models(depth - 1) if depth else None)) for name in names}
    fields = {
        name: (kind, Field(default, **draw(aliases(name, collision))))
        for (name, (kind, _, default)), collision in zip(types.items(), collisions, strict=False)
    }
    tags = {"type": (Literal[tag], tag)} if tag else {}
    model = pydantic.create_model(f"Model{next(numbers)}", __config__=draw(CONFIGS), **fields, **tags)

    def build(values):
        instance = model.model_construct()
        object.__setattr__(instance, "__dict__", {name: values[name] for name in names} | dict.fromkeys(tags, tag))
        return instance

    return model, st.fixed_dictionaries({name: each[1] for name, each in types.items()}).map(build)


@st.composite
def others(draw, depth=1, tag=None):
    """Return a struct or a dataclass, and the strategy of its values."""
    names = draw(st.lists(st.sampled_from(NAMES), min_size=1, unique=True))
    types = {name: draw(field_types(others(depth - 1) if depth else None)) for name in names}
    fields, title = [(name, each[0]) for name, each in types.items()], f"Class{next(numbers)}"
    if draw(st.booleans()):
        rename = draw(st.sampled_from([None, "camel", dict(zip(NAMES, draw(st.permutations(NAMES)), strict=True))]))
        kind = msgspec.defstruct(title, fields, rename=rename, tag=tag)
    else:
        kind = dataclasses.make_dataclass(title, fields + ([("type", Literal[tag], tag)] if tag else []))
    return kind, st.builds(kind, **{name: each[1] for name, each in types.items()})


@settings(max_examples=150, deadline=None)
@given(models() | others(), st.data())
def test_a_value_comes_back_equal(generated, data):
    kind, values = generated
    value = data.draw(values)
    for through in (*TOPICS, stored):
        assert through(kind, value) == value, through.__name__


@settings(max_examples=150, deadline=None)
@given(models(), st.data())
def test_pydantic_decides_the_names_and_what_it_writes_by_alias_is_read(generated, data):
    kind, values = generated
    value, codec = data.draw(values), codec_for(kind)
    assert codec.encode(value) == value.model_dump_json().encode()
    for by_alias in (True, False):
        assert codec.decode(value.model_dump_json(by_alias=by_alias).encode()) == value


@settings(max_examples=100, deadline=None)
@given(st.booleans(), st.data())
def test_a_union_returns_the_class_that_was_sent_or_refuses(has_tags, data):
    members = [data.draw(models(0, tag) | others(0, tag)) for tag in (("x", "y", "z") if has_tags else (None,) * 2)]
    union = reduce(or_, (kind for kind, _ in members))
    value = data.draw(st.one_of(values for _, values in members))
    if has_tags:  # the tags must have one key
        assume(not any(kind.model_fields["type"].alias for kind, _ in members if hasattr(kind, "model_fields")))
    for through in TOPICS:
        try:
            assert through(union, value) == value, through.__name__
        except (ConfigError, ValueError) as error:
            assert not has_tags and through.__name__ != "with_avro"  # noqa: PT018
            assert "Give each class a tag" in str(error)  # noqa: PT017
