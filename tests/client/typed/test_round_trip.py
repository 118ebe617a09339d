"""A typed value comes back equal, or is refused with its field and a remedy. Lossless conversions are logged."""

import json
import math
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest
from pydantic import AfterValidator, AliasPath, BaseModel, ConfigDict, Field, PlainSerializer, RootModel, SecretStr

from ottla.client.serializers import codec_for
from tests.client.typed.formats import JSON, TOPICS, plain, with_avro
from tests.released.typed_records import CAMEL, Camel, Mixed, Point, Swapped, Validated

NOON = datetime(2026, 1, 2, 12, 0, 0, 5, tzinfo=UTC)


def model(kind, config=None):
    return pydantic.create_model("Holder", __config__=config, x=kind if isinstance(kind, tuple) else (kind, ...))


def struct(kind):
    return msgspec.defstruct("Holder", [("x", kind)])


def mutated(value, x):
    value.x = x
    return value


class Size(Enum):
    SMALL = "S"


class Cat(BaseModel):
    pet_name: str = Field(alias="petName")
    kind: Literal["cat"] = Field("cat", alias="Kind")


class Dog(BaseModel):
    pet_name: str = Field(alias="dogName")
    kind: Literal["dog"] = Field("dog", alias="Kind")


class Tree(BaseModel):
    sub_trees: list["Tree"] = Field([], alias="subTrees")


class Box[T](BaseModel):
    content: T = Field(alias="Content")


class Computed(BaseModel):
    model_config = ConfigDict(extra="forbid")
    x: int

    @pydantic.computed_field
    def double(self) -> int:
        return self.x * 2


class WithInit(BaseModel):
    item_count: int = Field(0, alias="itemCount")

    def __init__(self, **data):
        super().__init__(**data)


class OwnPath(BaseModel):
    name: str = Field(validation_alias=AliasPath("name", "first"))


@pydantic.dataclasses.dataclass
class Wrapper:
    inner: Camel = Field(alias="Inner")


class Orders(RootModel[list[Camel]]):
    pass


class Pair(NamedTuple):
    number: int
    order: Camel


class Left(BaseModel):
    n: int


class Right(BaseModel):
    n: int


class MoreLeft(Left):
    more: int = 0


@dataclass(frozen=True)
class Point3(Point):
    z: int


@dataclass(frozen=True)
class SamePoint(Point):
    pass


@dataclass
class Doubling:
    x: int

    def __post_init__(self):
        self.x *= 2


class Hidden(BaseModel):
    x: float | None
    token: str = Field("", exclude=True)
    _cache: int = 0


@dataclass
class Uncompared:
    x: float | None
    calls: int = field(default=0, compare=False)

    def __post_init__(self):
        self.calls += 1


REVEALED = Annotated[SecretStr, PlainSerializer(lambda secret: secret.get_secret_value())]
SECONDS = Annotated[datetime, PlainSerializer(lambda at: int(at.timestamp()))]
STRICT = ConfigDict(strict=True, alias_generator=str.upper)
EQUAL = [
    (TOPICS, Tree(subTrees=[Tree(subTrees=[Tree()])])),
    (TOPICS, Computed(x=1)),
    (TOPICS, Mixed(Inner=CAMEL, total=3)),
    (TOPICS, WithInit(itemCount=2)),
    (TOPICS, OwnPath(name={"first": "Ada"})),
    (TOPICS, Validated(b"\xff", 2)),
    (TOPICS, Wrapper(CAMEL)),
    (TOPICS, Orders([CAMEL])),
    (TOPICS, model(Size, STRICT)(X=Size.SMALL)),
    (TOPICS, model(date, STRICT)(X=date(2026, 1, 2))),
    (TOPICS, model(bytes)(x=b"text")),
    (TOPICS, struct(bytes)(b"\xff")),
    (TOPICS, struct(datetime)(NOON.astimezone(ZoneInfo("Asia/Tokyo")))),
    (JSON, struct(datetime)(NOON.replace(tzinfo=None))),
    (JSON, Box[Camel](Content=CAMEL)),
    (JSON, model(Decimal, STRICT)(X=Decimal("0.1234567890123456789012345"))),
    (JSON, model(int, STRICT)(X=1 << 80)),
    (JSON, model(dict[int, Camel])(x={1: CAMEL})),
    (JSON, model(tuple[int, Camel])(x=(1, CAMEL))),
    (JSON, model(Pair)(x=Pair(1, CAMEL))),
    (JSON, model(dict[str, Any] | Camel)(x={"id": 1, "discount_cents": 2})),
    (JSON, model(set[Camel])(x={CAMEL})),
    (JSON, model(list[Cat | Dog])(x=[Dog(dogName="a"), Cat(petName="b")])),
    (JSON, model(Annotated[Cat | Dog, Field(discriminator="kind")])(x=Dog(dogName="a"))),
    (JSON, model(REVEALED)(x="secret")),
    (JSON, model(SECONDS)(x=NOON.replace(microsecond=0))),
    (JSON, struct(dict[int, frozenset[Decimal]])({1: frozenset({Decimal("1.10")})})),
]


def cases(table):
    return [(through, *rest) for formats, *rest in table for through in formats]


@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")  # of 2.9, for a discriminator with an alias
@pytest.mark.parametrize(("through", "value"), cases(EQUAL))
def test_it_comes_back_equal(through, value):
    assert through(type(value), value) == value


LOWER = Annotated[str, AfterValidator(str.lower)]
REFUSED = [
    (TOPICS, Left, MoreLeft(n=1, more=2), r"MoreLeft.more would be lost.* union"),
    (TOPICS, Point, Point3(1, 2), r"Point3.z would be lost"),
    (TOPICS, None, model(list[Left])(x=[MoreLeft(n=1)]), r"MoreLeft.more would be lost, because Holder.x"),
    (TOPICS, None, Doubling(1), r"Doubling.x has 2, which would be read as 4. Make the validators"),
    (TOPICS, None, model(Annotated[int, AfterValidator(lambda x: x + 1)])(x=1), r"Holder.x has 2, .* as 3"),
    (TOPICS, None, mutated(model(LOWER)(x="a"), "B"), r"Holder.x has 'B', .* as 'b'"),
    (TOPICS, None, mutated(model(Annotated[int, Field(gt=0)])(x=1), 0), r"x\n.* greater than 0"),
    (TOPICS, None, struct(Annotated[int, msgspec.Meta(gt=0)])(0), r">= 1 - at `\$.x`"),
    (TOPICS, None, model(SECONDS)(x=NOON), r"Holder.x has .* serializers"),
    (TOPICS, None, struct(float)(2**53 + 1), r"x has 9007199254740993"),
    (JSON, None, model(SecretStr)(x="secret"), r"Holder.x would be lost.*get_secret_value"),
    (JSON, None, model(Any)(x=[SecretStr("secret")]), r"Holder.x would be lost|SecretStr"),
    (JSON, None, model(Left | Right)(x=Right(n=1)), r"Holder.x has Right.* as Left.* tag"),
    (JSON, None, model(dict[str, Any] | Camel)(x=CAMEL), r"Holder.x has Camel|Camel.discount_cents has 500"),
    (JSON, None, model(bytes)(x=b"\xff"), r"Holder.x has bytes that are not UTF-8.*base64"),
    (JSON, None, model(str | date)(x=date(2026, 1, 2)), r"Holder.x has .* Declare only one"),
    (JSON, None, struct(str)(b"abc"), r"Holder.x has b'abc', .* Declare it as bytes"),
    (JSON, None, struct(dict)({1: "a", "1": "b"}), r"Holder.x has \[1, '1'\]"),
    (JSON, None, struct(set[int])([1, 1]), r"Holder.x has \[1, 1\]"),
    ([with_avro], None, model(int, ConfigDict(extra="allow"))(x=1, y=2), r"Holder.y would be lost"),
]


@pytest.mark.parametrize(("through", "kind", "value", "message"), cases(REFUSED))
def test_what_would_change_is_refused(through, kind, value, message):
    with pytest.raises(ValueError, match=message) as raised:
        through(kind or type(value), value)
    assert "'secret'" not in str(raised.value)


CONVERTED = [
    (TOPICS, Point, SamePoint(1), 1),
    (TOPICS, None, struct(list[int])((1, 2)), [1, 2]),
    (TOPICS, None, struct(UUID)(str(UUID(int=1))), UUID(int=1)),
    (TOPICS, None, struct(Size)("S"), Size.SMALL),
    (TOPICS, None, struct(Point)({"x": 1}), Point(1)),
    (JSON, None, struct(str)(UUID(int=1)), str(UUID(int=1))),
    (JSON, None, struct(dict[str, Any])({"on": date(2026, 1, 2)}), {"on": "2026-01-02"}),
    (JSON, None, struct(Any)(b"abc"), "YWJj"),
    (JSON, None, model(dict)(x={1: Left(n=1)}), {"1": {"n": 1}}),
]


@pytest.mark.parametrize(("through", "kind", "value", "read"), cases(CONVERTED))
def test_data_that_arrives_as_another_type_is_sent_with_a_warning(through, kind, value, read, caplog):
    assert through(kind or type(value), value).x == read
    assert caplog.text.count("Declare the type that is sent") == 1


def test_a_warning_is_logged_once_for_each_field(caplog):
    codec = codec_for(Point)
    assert codec.encode(SamePoint(1)) == codec.encode(SamePoint(1))
    assert len(caplog.records) == 1


@pytest.mark.parametrize(("through", "x"), [*((each, 1.5) for each in TOPICS), (with_avro, math.nan)])
def test_what_the_class_leaves_out_and_nan_are_no_loss(through, x):
    hidden = Hidden(x=x, token="a")
    hidden._cache = 1
    assert through(Hidden, hidden).token == ""
    assert through(Uncompared, Uncompared(x)).calls == 2


@pytest.mark.parametrize("through", TOPICS)
def test_a_time_in_a_repeated_hour_keeps_its_instant(through):
    value = struct(datetime)(datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin")))
    assert through(type(value), value).x == datetime(2026, 10, 25, 1, 30, tzinfo=UTC)


def test_avro_refuses_a_naive_datetime():
    kind = msgspec.defstruct("Naive", [("naive_time", datetime)])
    with pytest.raises(ValueError, match=r"naive_time has .* give it a time zone"):
        with_avro(kind, kind(datetime(2026, 1, 2)))


@pytest.mark.parametrize(
    ("document", "value"),
    [
        ({"data": "", "itemCount": 2}, Validated(b"", 2)),
        ({"data": ""}, Validated(b"")),
        ({"discountCents": 500, "unknown": 0, "id": 1}, CAMEL),
        ({"b": 1, "a": 2}, Swapped(b=1, a=2)),
        ({"name": {"last": "L", "first": "Ada"}}, OwnPath(name={"first": "Ada"})),
    ],
)
def test_json_of_other_programs_is_read_by_alias(document, value):
    assert codec_for(type(value)).decode(json.dumps(document).encode()) == value


def test_two_fields_with_one_alias_are_refused_if_they_differ():
    kind = pydantic.create_model("Twice", a=(int, Field(alias="n")), x=(int, Field(alias="n")))
    assert plain(kind, kind(n=1)) == kind(n=1)
    with pytest.raises(ValueError, match="have the alias n"):
        plain(kind, mutated(kind(n=1), 2))


def test_a_codec_may_be_made_before_its_class_is_complete(monkeypatch):
    class Early(BaseModel):
        later: "Later" = Field(alias="Later")  # noqa: F821

    codec = codec_for(Early)
    monkeypatch.setitem(globals(), "Later", Camel)
    assert codec.decode(codec.encode(Early(Later=CAMEL))).later == CAMEL


@pytest.mark.slow
def test_pydantic_is_not_imported_for_other_classes():
    program = """
import dataclasses, sys, ottla.streams, ottla.client as ottla
A, B = (dataclasses.make_dataclass(name, [(name, int)]) for name in "AB")
for kind in ottla.Json(A | B), ottla.Avro(A | B):
    kind.plain.encode(A(1))
assert not [name for name in sys.modules if name.startswith("pydantic")]
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=120)


@pytest.mark.parametrize("config", [{}, {"serialize_by_alias": False}])
def test_a_model_is_written_with_its_field_names(caplog, config):
    class Gift(pydantic.BaseModel):
        model_config = config
        gift_wrap: bool = pydantic.Field(alias="giftWrap")

    assert codec_for(Gift, "value").encode(Gift(giftWrap=True)) == b'{"gift_wrap":true}'
    assert not caplog.records
