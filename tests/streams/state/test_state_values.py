"""A value reads back from a store as it was written, or its first write is refused."""

import dataclasses
import enum
import math
import sys
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Iterator
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from pathlib import Path
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from ottla.client import OttlaError, partition_for_key
from ottla.client.serializers import codec_for
from ottla.streams import App, Collect, Distinct, First, Last, Max, Mean, Min, Record, StepFailed, Store, Sum, tumbling
from ottla.streams.dsl.aggregates import aggregates_fold
from ottla.streams.errors import StateRefused
from ottla.streams.queries.texts import to_json
from ottla.streams.state.codecs import store_codec
from ottla.streams.testing import World

from .stores import opened


class Colour(enum.Enum):
    RED = "red"


class Level(enum.IntFlag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: Any
    y: int = 0


@dataclasses.dataclass
class Box:
    content: Any = None
    items: list = dataclasses.field(default_factory=list)
    weight: float = 0


@dataclasses.dataclass(frozen=True, slots=True)
class Tag:
    content: Any


class Crate(msgspec.Struct, frozen=True):
    content: Any
    at: datetime | None = None


class Model(pydantic.BaseModel):
    content: Any = None


BERLIN = ZoneInfo("Europe/Berlin")
HASHABLE = [
    *(Decimal("1.10"), Fraction(1, 3), 1 + 2j, math.inf, -math.inf, math.nan, -0.0, 1.0, 2**200, True, "1.10"),
    *(datetime(2025, 1, 2, 3), datetime(2025, 1, 2, tzinfo=UTC), datetime(2025, 10, 26, 2, 30, tzinfo=BERLIN, fold=1)),
    *(datetime(2025, 1, 2, tzinfo=timezone(timedelta(hours=2), "EET")), date(2025, 1, 2), time(3, 4, tzinfo=UTC)),
    *(timedelta(days=-1, microseconds=1), UUID(int=1), b"\0\xff", (1, (2, "a")), (), frozenset({1, 2})),
    *(
        Colour.RED,
        Level.READ | Level.WRITE,
        Point(Decimal(1)),
        Tag(b"x"),
        Crate(1, datetime(2025, 1, 2, tzinfo=BERLIN)),
    ),
]
VALUES = [
    *HASHABLE,
    *({1, 2}, bytearray(b"x"), ["decimal", "1"], [None, {"a": [(1,)]}], {9: 1, "9": 2, (1, 2): 3, None: 4}),
    *(defaultdict(list, a=[1]), Counter("aab"), OrderedDict(a=1), deque([1], maxlen=2)),
    *(Box({1}, [Decimal(2)], math.inf), Box(), Model(content=(1,))),
]


def store_of(value: Any, key: Any = str) -> Store[Any, Any]:
    return Store(App("a").store("things", key=key, value=value).spec)


def restarted(store: Store[Any, Any], value: Any, key: Any = str) -> Store[Any, Any]:
    """Return the store of another release with these types, after it has read the changelog."""
    other = store_of(value, key)
    other.load(store.changes())
    return other


@pytest.mark.slow
def test_values_read_back_the_same_in_any_container() -> None:
    for value in VALUES:
        for kind, given in (
            (object, value),
            (dict, {"a": value}),
            (list, [value]),
            (tuple, (value,)),
            (Box, Box(value, [value], 1.0)),
            (Crate, Crate(value)),
            (Model, Model(content=value)),
        ):
            store = store_of(kind)
            store["k"] = given
            assert repr(restarted(store, kind)["k"]) == repr(given)


def test_an_int_with_more_digits_than_python_prints() -> None:
    store = store_of(list)
    store["k"] = [10**5000]
    assert restarted(store, list)["k"] == [10**5000]


@pytest.mark.parametrize(
    "value", [Decimal("1.10"), {1}, date(2025, 1, 2), Counter("a"), Point(1), Colour.RED], ids=repr
)
def test_stores_take_types_that_topics_do_not(value: Any) -> None:
    store = store_of(type(value))
    store["k"] = value
    assert repr(restarted(store, type(value))["k"]) == repr(value)


def test_what_json_keeps_has_the_bytes_of_a_topic() -> None:
    for kind, value in (
        (dict, {"a": [1, 2.5, None, "null", 2**70]}),
        (tuple, ("a", 1)),
        (Box, Box("a", [1], 2.0)),
        (Crate, Crate(1, datetime(2025, 1, 2, tzinfo=UTC))),
        (Model, Model(content=[1])),
        (dict[int, Decimal], {1: Decimal("1.10")}),
    ):
        assert store_codec(kind).encode(value) == codec_for(kind).encode(value)


def test_what_cannot_be_kept_is_refused_with_the_name_of_the_store() -> None:
    itself: list[Any] = []
    itself.append(itself)
    for kind, value in (
        (dict, {"a": threading.Lock()}),
        (dict, defaultdict(lambda: 0)),
        (dict, [1]),
        (list, itself),
        (int, "1"),
        (int, 2**63),
        (int, 1.0),
        (float, 2**53 + 1),
        (bytes, 5),
        (Box, Box(weight="heavy")),
        (list[int], [Decimal(1)]),
    ):
        store = store_of(kind)
        with pytest.raises(StateRefused, match="the store things cannot keep the value of the key 'k'"):
            store["k"] = value
        assert store.changes() == []
    with pytest.raises(StateRefused, match="the store things cannot have the key 5"):
        store_of(int)[5] = 1


def test_an_int_in_a_store_of_floats_is_a_float_at_once() -> None:
    store = store_of(float)
    store["k"] = 1
    assert repr(store["k"]) == "1.0"


def test_stored_bytes_import_and_call_nothing() -> None:
    calls = []

    class Watched(msgspec.Struct):
        def __post_init__(self) -> None:
            calls.append(self)

    @dataclasses.dataclass
    class Made:
        def __post_init__(self) -> None:
            calls.append(self)

    store = store_of(object)
    for module, name in (("this", "Anything"), ("builtins", "dict"), (__name__, Watched.__qualname__)):
        store.load([(b"k", b"\0" + msgspec.json.encode(["object", module, name, ["dict"], ["dict"]]))])
        with pytest.raises(OttlaError, match="in the store things cannot be decoded"):
            store["k"]
    store.load([(b"k", b"\0" + msgspec.json.encode(["object", __name__, Made.__qualname__, ["dict"], ["dict"]]))])
    assert type(store["k"]) is Made
    assert not calls
    assert "this" not in sys.modules


def test_a_class_may_be_renamed_and_get_fields_but_not_other_types() -> None:
    store = store_of(Box)
    store["k"] = Box({1}, weight=2.0)
    renamed = dataclasses.make_dataclass("Parcel", [("content", Any), ("weight", float), ("note", str, "none")])
    assert restarted(store, renamed)["k"] == renamed({1}, 2.0)
    with pytest.raises(OttlaError, match="the key 'k' in the store things cannot be decoded"):
        restarted(store, dataclasses.make_dataclass("Box", [("weight", str)]))["k"]


def test_queries_show_all_values() -> None:
    assert to_json({"value": Box({(1, "a"): deque([Decimal(1)]), 2: 3})}) == (
        b"""{"value":{"content":{"(1, 'a')":["1"],"2":3},"items":[],"weight":0}}"""
    )
    assert all(map(to_json, VALUES))


# --- in programs -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_files", [False, True])
def test_aggregates_keep_their_types_over_restarts_and_repartition_topics(tmp_path: Path, has_files: bool) -> None:
    app = App("figures")
    values = app.stream("in", key=str, value=int).map(lambda number: {"v": HASHABLE[number]})
    moved = values.key_by(lambda _: "all", key=str, value=dict)
    figures = {"first": First("v"), "last": Last("v"), "all": Collect("v"), "n": Distinct("v")}
    moved.agg("figures", **figures).map(repr).to("out")
    with opened(tmp_path) as storages, World(app, storages=storages) if has_files else app.test() as world:
        for _ in range(2):
            for number in range(len(HASHABLE)):
                world.send("in", number, key="a")
            last = world.read("out")[-1][1]
            world.crash()
    assert last == repr({"first": HASHABLE[0], "last": HASHABLE[-1], "all": HASHABLE * 2, "n": len(set(HASHABLE))})


def test_keys_keep_their_types_and_their_partitions() -> None:
    app = App("keys", idle="10s")
    keyed = app.stream("in", value=int).key_by(lambda day: ("shop", date(2025, 1, day)), key=tuple)
    keyed.count("days").process(lambda record: [Record("", repr(record[:2] + record[3:4]), record[2])]).to("out")
    keyed.window(tumbling("1m", grace=0)).count("minutes").final().process(lambda record: [repr(record.key)]).to(
        "final"
    )
    with app.test(partitions=4) as world:
        for count in (1, 2):
            for day in range(1, 9):
                world.send("in", day)
            expected = [repr((("shop", date(2025, 1, day)), count, ())) for day in range(1, 9)]
            assert sorted(value for _, value in world.read("out")) == expected
            world.crash()
        assert world.get("days", ("shop", date(2025, 1, 3))) == 2
        assert world.get("days", ("shop", "2025-01-03")) == 2, "as a URL has the key"
        for number in range(4):
            for record in world._topics.logs["keys-days-repartition", number]:
                if record.key is not None:
                    assert record.key.startswith(b'["shop","2025-01-0')
                    assert partition_for_key(record.key[: record.key.index(b"]") + 1], 4) == number
        world.advance("5m")
        assert sorted(value for _, value in world.read("final")) == [
            repr(("shop", date(2025, 1, day))) for day in range(1, 9)
        ]


def test_timers_joins_and_tables_keep_types() -> None:
    app = App("kept", idle="10s")
    value = {1: (Decimal("1.10"), {b"x"})}

    def typed(topic: str) -> Any:
        return app.stream(topic, key=str, value=int).map(lambda _: value).key_by(lambda _: "k", key=str, value=dict)

    def wait(record: Record[str, Any], _: Any) -> Iterator[Any]:
        yield record.at("1m")

    first, second = typed("first"), typed("second")
    first.process(wait, app.store("s", key=str, value=int), on_time=lambda record, _: [repr(record.value)]).to("out")
    second.join(first, lambda _, other: repr(other), within="1h", grace=0, name="pairs").to("out")
    second.join(first.table("newest"), lambda _, other: repr(other), name="a").to("out")
    second.join(first.table("versions", history="1h"), lambda _, other: repr(other), name="b").to("out")
    with app.test() as world:
        world.send("first", 1, key="a")
        world.advance("1s")
        world.crash()
        world.send("second", 1, key="a")
        world.advance("5m")
        assert world.read("out") == [("k", repr(value))] * 4


def test_a_refused_value_is_an_error_of_its_record() -> None:
    app = App("refused")
    app.stream("in", key=str, value=int).map(lambda _: threading.Event()).agg("events", all=Collect()).map(len).to(
        "out"
    )
    with app.test() as world:
        world.send("in", 1, key="a")
        with pytest.raises(StepFailed, match=r"in-0 at offset 0: StateRefused: the store events .* type Event"):
            world.read("out")


# --- what earlier releases wrote -------------------------------------------------------------------------------------


def test_aggregates_that_were_stored_as_text_are_still_read() -> None:
    figures = {"sum": Sum("x"), "mean": Mean("x"), "min": Min("x"), "max": Max("at"), "n": Distinct("pair")}
    fold = aggregates_fold(figures)
    state = fold.codec.decode(b'["1.10",["1.10",1],"1.10","2025-01-02T09:00:00Z",[[1,2]]]')
    state = fold.add(state, {"x": Decimal("2.10"), "at": datetime(2024, 1, 1, tzinfo=UTC), "pair": (1, 2)})
    assert fold.result(state) == {
        "sum": Decimal("3.20"),
        "mean": Decimal("1.60"),
        "min": Decimal("1.10"),
        "max": datetime(2025, 1, 2, 9, tzinfo=UTC),
        "n": 1,
    }
    plain = fold.add(None, {"x": 2, "at": "b", "pair": 3})
    assert fold.codec.encode(plain) == b'[2,[2,1],2,"b",[3]]'


def test_a_key_that_was_stored_as_plain_json_keeps_its_entry() -> None:
    store = store_of(list, key=tuple)
    store.load([(b'["a","2025-01-02"]', b"[1]")])
    assert store["a", date(2025, 1, 2)] == [1]
    assert list(store) == [("a", date(2025, 1, 2))]


@pytest.mark.parametrize("has_windows", [False, True])
def test_a_value_that_no_longer_decodes_stops_the_worker_and_blames_no_record(has_windows: bool) -> None:
    def release(kind: type) -> App:
        app = App("shop", on_error="dead_letter")
        items: Any = app.stream("items", key=str, value=str)
        items = items.window(tumbling("1h", grace=0)) if has_windows else items
        items.aggregate("baskets", dataclasses.make_dataclass("Basket", [("size", kind, kind())]), lambda old, _: old)
        return app

    with release(str).test() as world:
        world.send("items", "tea", key="a")
        world.advance("1s")
        world._app = release(int)
        world.crash()
        world.send("items", "tea", key="a")
        with pytest.raises(OttlaError, match="the key 'a' in the store baskets cannot be decoded") as raised:
            world.read("out")
        assert raised.value.code == "OTTLA-STORE-UNREADABLE"
        assert not world._topics.logs["dlq.streams-shop", 0]


class Patch(pydantic.BaseModel):
    a: int = 0
    b: int = 0


class PathPatch(Patch):
    path: Path = Path("/")


@pytest.mark.parametrize("model", [Patch(a=1), Patch(a=1, b=0), PathPatch(a=1)])
def test_a_model_keeps_which_fields_were_set(model):
    codec = store_codec(type(model))
    assert codec.decode(codec.encode(model)).model_dump(exclude_unset=True) == model.model_dump(exclude_unset=True)


def test_the_fields_that_were_set_are_no_part_of_a_key():
    codec = store_codec(Patch, "key")
    assert codec.encode(Patch(a=1)) == codec.encode(Patch(a=1, b=0))


@attrs.frozen(cache_hash=True)
class Price:
    amount: Any


def test_an_attrs_object_reads_back_from_a_dictionary():
    codec = store_codec(dict)
    assert {codec.decode(codec.encode({"tea": Price(Decimal("1.5"))}))["tea"]} == {Price(Decimal("1.5"))}


def test_the_refusal_of_a_defaultdict_names_the_remedy():
    with pytest.raises(TypeError, match=r"Use defaultdict\(int\)"):
        store_codec(dict).encode(defaultdict(lambda: 0))


def test_a_model_with_unset_fields_may_lose_a_field():
    class Smaller(pydantic.BaseModel):
        b: int = 0

    back = store_codec(Smaller).decode(store_codec(Patch).encode(Patch(a=1)))
    assert (vars(back), back.model_fields_set) == ({"b": 0}, set())
