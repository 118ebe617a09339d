"""A union of event classes returns the class that was sent, and never another one."""

from dataclasses import dataclass
from typing import Annotated, Literal, TypeAliasType, Union

import msgspec
import pytest
from pydantic import BaseModel, Field

import ottla.client as ottla
from ottla.client.schemas.avro import AvroFormat
from ottla.client.schemas.codec import KnownSchema
from ottla.client.serializers import codec_for
from ottla.streams import App
from tests.client.typed.formats import JSON, TOPICS, stored, with_avro
from tests.released.typed_records import CAMEL, Camel, Label, Other, Point, Renamed, Required


@dataclass
class Created:
    id: int


@dataclass
class Deleted:
    id: int


@dataclass
class Paid:
    id: int
    cents: int = 0


class Opened(BaseModel):
    type: Literal["opened"] = "opened"
    account_id: int = Field(alias="accountId")


class Closed(BaseModel):
    type: Literal["closed"] = "closed"
    account_id: int = Field(alias="accountId")


class Terse(msgspec.Struct, omit_defaults=True):
    id: int
    note: str = ""


ACCOUNTS = [Opened(accountId=1), Closed(accountId=1)]
DISCRIMINATED = Annotated[Opened | Closed, Field(discriminator="type")]
UNIONS = [
    (Created | Paid, [Created(1), Paid(1)]),
    (Union[Paid, Created, None], [Created(1), Paid(1)]),  # noqa: UP007
    (Camel | None, [CAMEL]),
    (Annotated[Camel, "a note"], [CAMEL]),
    (Renamed | Other, [Renamed(1), Other(1)]),
    (DISCRIMINATED, ACCOUNTS),
    (TypeAliasType("Event", DISCRIMINATED), ACCOUNTS),
    (TypeAliasType("Event", Created | Camel) | Other, [Created(1), CAMEL, Other(1)]),
]


@pytest.mark.parametrize("through", [*TOPICS, stored])
@pytest.mark.parametrize(("union", "values"), UNIONS)
def test_each_class_comes_back(through, union, values):
    assert [through(union, value) for value in values] == values


@pytest.mark.parametrize("through", TOPICS)
def test_another_class_is_refused(through):
    with pytest.raises(TypeError, match=r"is not of type Created \| Paid"):
        through(Created | Paid, Deleted(1))


@pytest.mark.parametrize("through", JSON)
def test_json_refuses_classes_that_it_cannot_tell_apart(through):
    with pytest.raises(ottla.ConfigError, match=r"Created and Deleted have the same fields.* tag"):
        through(Created | Deleted, Deleted(1))
    with pytest.raises(ValueError, match=r"Terse.*tag"):
        through(Created | Terse, Terse(1))


def test_avro_tells_classes_by_their_names():
    assert with_avro(Created | Deleted, Deleted(1)) == Deleted(1)
    reader = AvroFormat(Deleted | Paid | Created, "")
    for writer in (AvroFormat(Created | Deleted, ""), AvroFormat(Created, "shop.Created")):
        assert reader.decode(writer.encode(Created(1), ""), KnownSchema("AVRO", writer.schema)) == Created(1)
    writer = AvroFormat(Created | Deleted, "")
    with pytest.raises(ValueError, match="do not fit"):
        AvroFormat(Created | Paid, "").decode(writer.encode(Deleted(1), ""), KnownSchema("AVRO", writer.schema))


@pytest.mark.parametrize(
    ("union", "data"),
    [
        (Created | Paid, b'{"id":1,"reason":"of a class that is not known"}'),
        (Paid | Terse, b'{"id":1}'),
        (Created | Paid, b"[1]"),
        (DISCRIMINATED, b'{"type":"frozen","account_id":1}'),
        (DISCRIMINATED, b'{"account_id":1}'),
    ],
)
def test_a_reader_does_not_guess(union, data):
    with pytest.raises(ValueError, match=r"no class in|fields fit"):
        codec_for(union).decode(data)


def test_with_a_tag_a_class_may_get_new_fields():
    assert codec_for(DISCRIMINATED).decode(b'{"type":"closed","accountId":1,"new":2}') == ACCOUNTS[1]


@pytest.mark.parametrize("wrap", [lambda kind: kind, ottla.Json, ottla.Avro], ids=["plain", "json", "avro"])
@pytest.mark.parametrize(("union", "values"), [*UNIONS, (Camel, [CAMEL])])
def test_streams_keeps_them_in_repartition_topics_and_stores(wrap, union, values):
    kind, app = wrap(union), App("events")
    events = app.stream("in", key=str, value=kind)
    events.to("copies", value=kind)
    events.key_by(lambda event: "all", key=str).reduce("last", lambda old, new: new, value=union).to(
        "latest", value=kind
    )
    with app.test() as world:
        for value in values:
            world.send("in", value, key="k")
            assert world.read("copies", value=kind)[-1][1] == value
            assert world.read("latest", value=kind)[-1][1] == value


def test_a_test_of_streams_tells_classes_apart_as_avro_does():
    kind, app = ottla.Avro(Created | Deleted), App("events")
    app.stream("in", value=kind).to("out", value=kind)
    with app.test() as world:
        world.send("in", Deleted(1))
        assert world.read("out", value=kind) == [(None, Deleted(1))]


class AccountKey(Required, frozen=True):
    pass


@pytest.mark.parametrize(
    ("kind", "key_of"), [(AccountKey, lambda number: AccountKey(orderId=number)), (Point | Label, Point)]
)
def test_a_repartitioned_key_meets_the_same_key_of_a_topic(kind, key_of):
    app = App("joins")
    names = app.table("names", key=kind, value=str)
    orders = app.stream("orders", value=int).key_by(key_of, key=kind)
    orders.join(names, lambda number, name: name, name="named").to("out")
    with app.test(partitions=5) as world:
        for number in range(20):
            world.send("names", str(number), key=key_of(number))
            world.send("orders", number)
        assert dict(world.read("out", key=kind)) == {key_of(number): str(number) for number in range(20)}
