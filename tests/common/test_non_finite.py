"""NaN and the infinities never become null in JSON unnoticed."""

import json
import math
from collections import deque
from dataclasses import dataclass
from decimal import Decimal

import msgspec
import pydantic
import pytest

from ottla.client.schemas.json_schema import JsonFormat
from ottla.client.serializers import codec_for
from ottla.connect.tasks.encoding import encoded
from ottla.streams.queries.texts import to_json


@dataclass
class Reading:
    x: float | None


class Model(pydantic.BaseModel):
    x: float | None


@pytest.mark.parametrize("write", [encoded, to_json])
@pytest.mark.parametrize(("number", "text"), [(math.nan, "NaN"), (math.inf, "Infinity"), (-math.inf, "-Infinity")])
def test_connect_and_queries_write_strings(write, number, text):
    assert json.loads(write(number)) == text
    assert json.loads(write({"a": (None, {number}, Reading(number))})) == {"a": [None, [text], {"x": text}]}
    assert json.loads(write([1 << 70, number])) == [1 << 70, text]


def test_other_values_keep_their_form():
    others = [Decimal("1.10"), msgspec.Raw(b"1.50"), b"\xcb\x7f\xf8", None, 1.7e308]
    assert encoded([*others, math.inf]) == encoded(others)[:-1] + b',"Infinity"]'
    assert encoded(others).startswith(b'[1.10,1.50,"y3/4",null,1.7e')


def test_queries_show_those_in_models_and_deques():
    assert json.loads(to_json([Model(x=math.inf), deque([math.nan])])) == [{"x": "Infinity"}, ["NaN"]]


@pytest.mark.parametrize("kind", [dict, Reading, Model, None])
def test_json_serializers_refuse_them(kind):
    encode = codec_for(kind).encode if kind else lambda value, codec=JsonFormat(None, ""): codec.encode(value, "")  # noqa: B008
    make = kind or dict
    assert encode(make(x=None)) == b'{"x":null}'
    for number in (math.nan, math.inf, -math.inf):
        with pytest.raises(ValueError, match="JSON would have null"):
            encode(make(x=number))


def test_a_model_that_writes_them_as_strings_is_accepted():
    class Spelled(Model, ser_json_inf_nan="strings"):
        y: None = None

    assert codec_for(Spelled).encode(Spelled(x=math.inf)) == b'{"x":"Infinity","y":null}'
