"""A record that finds no row in a table is a dead letter, unless the program says that it may be dropped."""

import pytest

from ottla.client import ConfigError
from ottla.streams import App
from ottla.streams.runtime.http_server import StreamsMetrics

SHOPS = [f"shop-{number}" for number in range(6)]
TABLES = [{}, {"history": "2d"}, {"ttl": "7d"}, {"global_table": True}]


def sales(table, kind="join", *, rekeyed=False, **options):
    app = App("sales")
    stream = app.stream("sales", key=str, value=str)
    stream = stream.key_by(str, key=str) if rekeyed else stream
    shops = app.table("shops", key=str, value=str, **table)
    getattr(stream, kind)(shops, lambda _, region: region or "nowhere", name="located", **options).to("out")
    return app


def sell_before_loading(world):
    for shop in SHOPS:
        world.send("sales", shop, key=shop)
    world.crash()
    world.advance("1s")
    for shop in SHOPS:
        world.send("shops", "north", key=shop)


@pytest.mark.parametrize("table", TABLES, ids=str)
@pytest.mark.parametrize("rekeyed", [False, True])
def test_a_record_whose_row_arrives_after_it_is_kept(table, rekeyed):
    with sales(table, rekeyed=rekeyed).test(partitions=3) as world:
        sell_before_loading(world)
        letters = world.records("dlq.streams-sales", key=str, value=str)
        assert sorted((each.key, each.value) for each in letters) == [(shop, shop) for shop in SHOPS]
        assert {dict(each.headers)["__streams.errors.exception"] for each in letters} == {b"NoMatch"}
        assert (world.read("out"), world.unmatched) == ([], {"located": 6})


@pytest.mark.parametrize(("kind", "options", "results"), [("join", {"unmatched": "drop"}, 0), ("left_join", {}, 6)])
def test_a_program_that_expects_misses_gets_no_dead_letters(kind, options, results):
    with sales({}, kind, **options).test() as world:
        sell_before_loading(world)
        assert (len(world.read("out")), world.records("dlq.streams-sales")) == (results, [])
        assert world.unmatched == {"located": 6}
        world.send("sales", "tea", key="another")
        world.advance("1s")
        page = StreamsMetrics("sales", world._engine, lambda: 0).page().decode()
        assert 'ottla_streams_unmatched_total{app="sales",step="located"} ' in page


@pytest.mark.parametrize("arrives", [False, True])
def test_a_left_join_names_a_record_whose_row_arrives_after_it(arrives, caplog):
    with sales({}, "left_join").test() as world:
        world.send("sales", "tea", key="new")
        world.advance("5ms")
        world.send("shops", "north", key="new" if arrives else "another")
        assert world.read("out") == [("new", "nowhere")]
    assert ("the record sales-0 at offset 0 was joined with None" in caplog.text) == arrives


@pytest.mark.parametrize(("kind", "unmatched"), [("join", "keep"), ("left_join", "drop")])
def test_a_wrong_option_is_refused(kind, unmatched):
    with pytest.raises(ConfigError, match="unmatched is"):
        sales({}, kind, unmatched=unmatched)
