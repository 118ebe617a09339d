"""A table keeps its records' own bytes, so a release with a changed class reads them as it would read the topic."""

import json
from dataclasses import dataclass, make_dataclass
from datetime import UTC, datetime
from enum import Enum
from types import SimpleNamespace

import msgspec
import pydantic
import pytest

import ottla.client as ottla
from ottla.client.schemas.codec import KnownSchema, record_format
from ottla.protocol.schemas import prefix_of
from ottla.streams import App, tumbling
from ottla.streams.dsl.topic_codecs import TopicCodec
from ottla.streams.state.codecs import store_codec

OLD = [("name", str, "")]
NEW = [*OLD, ("discount", int, 0)]


class Row:
    """It has no equality."""


class Projection:
    def __init__(self, fields):
        self.fields = fields

    def encode(self, row):
        return json.dumps(vars(row)).encode()

    def decode(self, data):
        row = Row()
        vars(row).update({name: json.loads(data).get(name, default) for name, _, default in self.fields})
        return row


async def is_wanted(_):
    return True


KINDS = {
    "dataclass": lambda fields: make_dataclass("Customer", fields),
    "msgspec": lambda fields: msgspec.defstruct("Customer", fields),
    "pydantic": lambda fields: pydantic.create_model("Customer", **{each[0]: each[1:] for each in fields}),
    "codec": Projection,
}
TABLES = {
    "plain": lambda app, kind: app.table("in", key=str, value=kind),
    "history": lambda app, kind: app.table("in", key=str, value=kind, history="1d"),
    "ttl": lambda app, kind: app.table("in", key=str, value=kind, ttl="1d"),
    "stream": lambda app, kind: app.stream("in", key=str, value=kind).table("in", value=kind),
    "repartition": lambda app, kind: app.stream("in", key=str, value=kind).repartition().table("in"),
    "filter": lambda app, kind: app.stream("in", key=str, value=kind).filter(lambda it: it.name != "x").table("in"),
    "async": lambda app, kind: app.stream("in", key=str, value=kind).filter(is_wanted).table("in"),
    "key_by": lambda app, kind: app.stream("in", key=str, value=kind).key_by(lambda it: it.name, key=str).table("in"),
}


def release(table, kind):
    app = App("bills")
    app.stream("orders", key=str, value=int).join(TABLES[table](app, kind), lambda _, row: row.discount).to("bills")
    return app


def deploy(world, app):
    world.advance("1s")
    world._app = app
    world.crash()


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("table", TABLES)
def test_a_new_field_has_the_value_of_the_record(table, kind):
    app = release(table, KINDS[kind](OLD))
    assert app.graph.stores["in"].lossy_fields == ()
    with app.test() as world:
        for discount, name in enumerate("axxbxc", 1):
            world.send("in", {"name": name, "discount": discount}, key=name)
        deploy(world, release(table, KINDS[kind](NEW)))
        for name in "abc":
            world.send("orders", 1, key=name)
        assert world.read("bills") == [("a", 1), ("b", 4), ("c", 6)]
        assert world.get("in", "b").discount == 4


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("step", ["filter", "for_each", "key_by", "time"])
def test_a_change_in_place_before_the_table_is_kept(step, kind, caplog):
    def change(row):
        row.name = "changed"
        return 1

    app = App("changes")
    stream = app.stream("in", key=int, value=KINDS[kind](OLD), time=change if step == "time" else None)
    if step != "time":
        stream = getattr(stream, step)(change, **({"key": int} if step == "key_by" else {}))
    stream.table("rows")
    with app.test() as world:
        world.send("in", {"name": "a"}, key=1)
        assert world.get("rows", 1).name == "changed"
    assert caplog.text.count("differs from its record") == 1


class Level(Enum):
    LOW = "low"
    HIGH = "high"


@pytest.mark.parametrize("table", ["plain", "history", "key_by"])
@pytest.mark.parametrize("kind", ["dataclass", "msgspec", "pydantic"])
@pytest.mark.parametrize("form", [ottla.Avro, ottla.Json])
def test_a_record_with_a_schema_is_read_without_the_registry_and_by_the_last_release(form, kind, table):
    more = [("level", Level, Level.LOW), ("since", datetime | None, None), ("photo", bytes, b"")]
    old, new = KINDS[kind](OLD), KINDS[kind]([*NEW, *more])
    row = new(name="a", discount=15, level=Level.HIGH, since=datetime(2020, 1, 1, tzinfo=UTC), photo=b"abc")
    writer, app = record_format(form(new)), release(table, form(old))
    [codec] = [each for each in app.graph.codecs if isinstance(each, TopicCodec)]
    codec.open(SimpleNamespace(cluster=None))
    codec._bound._registry._known[7] = KnownSchema(writer.kind, writer.schema)
    with app.test() as world:
        world.send("in", prefix_of(7) + writer.encode(row, writer.schema), key="a")
        deploy(world, release(table, form(new)))
        assert world.get("in", "a") == row
        deploy(world, release(table, old))  # 0.4.0 has this codec for stores
        assert world.get("in", "a") == old(name="a")


def test_entries_of_the_last_release_stay_readable():
    kind = make_dataclass("Customer", [("score", float)])
    spec = release("plain", ottla.Avro(kind)).graph.stores["in"]
    for row in (kind(1.5), kind(float("inf"))):  # plain JSON, and tagged
        assert spec.read_value(b"a", store_codec(kind).encode(row)) == row


@dataclass
class Part:
    price: int
    parts: "list[Part]"


@dataclass
class Order:
    part: Part | None
    id: int


def test_stores_that_encode_records_again_name_their_fields():
    app = App("fields")
    orders = app.stream("orders", key=str, value=Order)
    orders.map(print).key_by(str, key=str, value=Order).join(orders, max, within="1m", grace=0, name="pairs")
    orders.process(print, app.store("own", key=str, value=int), on_time=print)
    orders.map(print).table("mapped", value=Order)
    orders.reduce("largest", max, value=Order)
    orders.window(tumbling("1m", grace=0)).reduce("minutes", max, value=Order)
    table = orders.table("table")
    table.filter(bool, store="filtered")
    table.group_by(str, key=str).aggregate("sums", int, max, min)
    lossy = {name: spec.lossy_fields for name, spec in app.graph.stores.items() if spec.lossy_fields}
    names = "pairs-left", "own-timers", "mapped", "largest", "minutes", "filtered", "sums-members"
    assert lossy == dict.fromkeys(names, ("id", "part", "part.parts", "part.price"))
