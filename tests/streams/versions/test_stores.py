"""What happens to each store in a release without a rebuild, what the plan says, and what its hints achieve."""

import asyncio
import operator
from dataclasses import make_dataclass

import pytest

from ottla.client import ConfigError
from ottla.client.spi.cluster import commits_of, set_commits
from ottla.streams import App, Sum, hopping, session, sliding, tumbling, until
from ottla.streams.runtime import cluster_io
from ottla.streams.runtime.input_merge import InputMerger
from ottla.streams.runtime.transactional_engine import TransactionalEngine
from ottla.streams.versions import task_positions, topic_reader
from ottla.streams.windows.step import INCOMPLETE_WINDOW

from .sites import on_a_site

pytestmark = pytest.mark.slow


def billing(table="plain"):
    """All releases read the prices, so their offset moves on while the table is left out."""
    app = App("shop")
    prices, orders = (app.stream(topic, key=str, value=int) for topic in ("prices", "orders"))
    prices.to("seen")
    tables = {
        "plain": lambda: prices.table("known"),
        "versioned": lambda: prices.table("known", history="1d"),
        "expiring": lambda: prices.table("known", ttl="1d"),
        "repartitioned": lambda: prices.repartition().table("known"),
        "derived": lambda: prices.table("all").filter(bool, store="known"),
        "effects": lambda: prices.for_each(abs).table("known"),
    }
    if table in tables:
        orders.left_join(tables[table](), lambda count, price: count * (price or 0)).to("bills")
    elif table == "other":
        prices.table("all")
    return app


@pytest.mark.parametrize(
    ("table", "between"),
    [
        ("plain", "stateless"),
        ("versioned", "other"),
        ("expiring", "other"),
        ("repartitioned", "stateless"),
        ("derived", "other"),
    ],
)
@on_a_site
async def test_a_table_that_is_new_or_behind_catches_up_before_it_is_joined(site, table, between):
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0), ("jam", 5, 1))
    await site.run(billing(between))
    await site.send("orders", ("tea", 1, 2))
    assert (await site.plan(billing(table)))["known"].outcome == "catches up"
    await site.run(billing(table))
    assert (await site.plan(billing(table)))["known"].outcome == "continues"
    await site.send("prices", ("tea", 4, 3), ("jam", None, 4))
    assert (await site.plan(billing(between)))["known"].outcome == "is dropped"
    await site.run(billing(between))
    await site.send("orders", ("tea", 1, 5), ("jam", 1, 6))
    assert (await site.plan(billing(table)))["known"].outcome == "catches up"
    await site.run(billing(table))
    assert await site.values("bills") == [3, 4, 0]
    assert await site.values("seen") == [3, 5, 4, None]


@on_a_site
async def test_a_catch_up_continues_at_its_last_commit(site, monkeypatch):
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", *((f"k{number}", number, number) for number in range(1, 7)))
    await site.run(billing("stateless"))
    await site.send("orders", ("k1", 1, 9), ("k6", 1, 9))
    read, begins = topic_reader.TopicReader.read, []

    async def stalling(self, topic, number, begin, end):
        begins.append(begin)
        async for batch in read(self, topic, number, begin, min(end, begin + 3)):
            yield batch
        await asyncio.sleep(1000 * (begin == 0))

    monkeypatch.setattr(topic_reader.TopicReader, "read", stalling)
    await site.run(billing())
    assert await site.values("bills") == []
    await site.run(billing())
    assert (await site.values("bills"), begins) == ([1, 6], [0, 3])


@on_a_site
async def test_a_seek_still_gets_a_table_past_a_bad_record(site):
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0))
    await site.run(billing())
    await site.send("prices", ("tea", 4, 1), ("jam", "no number", 2))
    await site.admin.set_offsets("shop", "latest")
    await site.send("orders", ("tea", 1, 5))
    assert await site.run(billing()) == {"skipped": 1}
    assert await site.values("bills") == [4]


@on_a_site
async def test_a_derived_table_gets_the_rows_of_deleted_records_from_a_rebuild(site):
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0))
    await site.run(billing("other"))
    await site.admin.delete_records("prices", {0: 1})
    assert (await site.plan(billing("derived")))["known"].change == "incomplete"
    await site.rebuild(billing("derived"))
    await site.send("orders", ("tea", 2, 5))
    await site.run(billing("derived"))
    assert await site.values("bills") == [6]


@on_a_site
async def test_a_record_waits_for_rows_whose_schema_is_being_fetched(site, monkeypatch):
    async def learn(codecs, batches):
        await asyncio.sleep(1)

    monkeypatch.setattr(cluster_io, "learn", learn)
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0))
    await site.send("orders", ("tea", 2, 5))
    await site.run(billing(), 8)
    assert await site.values("bills") == [6]


@on_a_site
async def test_a_dropped_table_that_was_deleted_as_advised_returns_with_all_rows(site):
    await site.topics("prices", "orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0))
    await site.run(billing("repartitioned"))
    await site.run(billing("other"))
    for row in (await site.plan(billing("other"))).values():
        if "ottla topic rm" in row.advice:
            await site.admin.delete_topic(row.advice.split()[-1])
    assert set(await site.plan(billing("other"))) == {"all"}
    await site.send("orders", ("tea", 2, 5))
    await site.run(billing("repartitioned"))
    assert await site.values("bills") == [6]


@pytest.mark.parametrize("table", ["effects", "plain"])
@on_a_site
async def test_a_table_that_cannot_catch_up_is_refused_until_it_is_rebuilt(site, table):
    await site.topics("prices", config={"cleanup.policy": "compact", "delete.retention.ms": 1000})
    await site.topics("orders", "bills", "seen")
    await site.send("prices", ("tea", 3, 0))
    await site.run(billing(table))
    await site.send("prices", ("tea", 4, 1))
    await site.run(billing("other"))
    assert ("tombstones" if table == "plain" else "wrong results") in await site.refused(billing(table))
    await site.rebuild(billing(table))
    await site.send("orders", ("tea", 2, 5))
    await site.run(billing(table))
    assert await site.values("bills") == [8]


def with_fields(*fields, mapped=False, keyed=False):
    app, customer = App("shop"), make_dataclass("Customer", [("name", str), *fields])
    rows = app.stream("customers", key=str, value=customer)
    rows = rows.map(lambda row: row) if mapped else rows
    table = (rows.key_by(lambda row: row.name, key=str) if keyed else rows).table("known", value=customer)
    app.stream("orders", key=str).join(table, lambda _, row: getattr(row, "discount", -1)).to("bills")
    return app


@pytest.mark.parametrize("way", ["mapped", "keyed", "upgraded", "keyed, upgraded"])
@on_a_site
async def test_a_table_that_has_not_kept_a_new_field_gets_it(site, way):
    await site.topics("customers", "orders", "bills")
    await site.send("customers", ("ann", {"name": "ann", "discount": 15}, 0))
    await site.run(with_fields(mapped=True, keyed="keyed" in way))
    if "upgraded" in way:  # 0.4.0 has encoded all rows again, and has committed no positions
        await site.forget_lineage("known")
        await set_commits(site.client.cluster, "shop", {("customers", 0): (1, "-")})
    new = with_fields(("discount", int, 0), mapped="upgraded" not in way, keyed="keyed" in way)
    row = (await site.plan(new))["known"]
    assert (row.change, row.outcome) == (("incomplete", "has a gap") if "keyed" in way else ("stays", "catches up"))
    if "rebuild" in row.advice:
        await site.rebuild(new)
    await site.send("orders", ("ann", 1, 5))
    await site.run(new)
    assert await site.values("bills") == [15]


# --- aggregates and windows -------------------------------------------------------------------------------------------


def summing(*stores):
    app = App("shop")
    sales = app.stream("sales", key=str, value=int)
    for name in stores:
        sales.reduce(name, operator.add, value=int).to(name)
    return app


@on_a_site
async def test_the_plan_and_the_log_name_what_an_aggregate_lacks(site, monkeypatch):
    noted, warned = [], []
    monkeypatch.setattr(task_positions.log, "info", lambda text, *arguments: noted.append(text % arguments))
    monkeypatch.setattr(task_positions.log, "warning", lambda text, *arguments: warned.append(text % arguments))
    await site.topics("sales", "a", "b")
    rows = []
    for number, stores in enumerate(["a", "ab", "a", "ab", "ab"]):
        await site.send("sales", ("tea", 10**number, number))
        rows.append((await site.plan(summing(*stores))).get("b"))
        if number == 3:  # after the rollback
            await site.accept(summing(*stores))
        await site.run(summing(*stores))
    first, third = ("sales", 0, 0, 1), ("sales", 0, 2, 3)
    assert [row[4:] for row in rows[1:]] == [
        ("begins empty", (first,)),
        ("is dropped", ()),
        ("has a gap", (first, third)),
        ("continues", (first, third)),
    ]
    assert await site.values("b") == [10, 1010, 11010]
    assert "The store b begins empty: it lacks sales-0 from offset 0 to 0" in "".join(noted)
    assert "The store b has a gap: it lacks sales-0 from offset 2 to 2" in warned[0]
    await site.send("sales", ("tea", 100_000, 8))
    await site.run(summing("a"))
    assert (await site.plan(summing("a", "b")))["b"].change == "incomplete", "an acceptance covers only one gap"
    assert list((await site.rebuild(summing("a", "b"))).stores) == ["b"]
    await site.send("sales", ("tea", 0, 9))
    await site.run(summing("a", "b"))
    assert await site.values("b") == [111111]
    assert not (await site.rebuild(summing("a", "b"))).stores


@on_a_site
async def test_a_class_of_keys_that_gains_a_field_needs_a_rebuild(site):
    def release(*fields):
        app, key = App("shop"), make_dataclass("Key", [("size", int), *fields], frozen=True)
        app.stream("sales", value=int).key_by(key, key=key).count("a").key_by(str).to("a")
        return app

    await site.topics("sales", "a")
    await site.send("sales", ("tea", 1, 0))
    await site.run(release())
    new = release(("unit", str, "kg"))
    assert "keys with the fields size" in await site.refused(new)
    await site.forget_lineage("a")
    assert "have keys without unit" in (await site.plan(new))["a"].advice
    await site.rebuild(new)
    await site.send("sales", ("tea", 1, 1))
    await site.run(new)
    assert await site.values("a") == [1, 2]
    assert {"shop-a-changelog", "shop-a-repartition"} < {*(await site.reset(summing(), "earliest")).deleted}


@on_a_site
async def test_the_plan_names_a_visible_change_of_how_a_store_is_computed(site):
    def release(field="euros", topic="sales", *, keyed=False):
        app = App("shop")
        sales = app.stream(topic, key=str, value=dict)
        sales = sales.key_by(lambda _: "all", key=str) if keyed else sales
        sales.agg("a", total=Sum(field)).map(operator.itemgetter("total")).to("a")
        return app

    await site.topics("sales", "others", "a")
    await site.send("sales", sale := ("tea", {"euros": 1, "cents": 100}, 0))
    await site.run(release())
    for app, change, text in (
        (release(topic="others"), "stays", "include records of sales"),
        (release(keyed=True), "incomplete", "without key_by"),
        (release("cents"), "incomplete", "from euros instead of cents"),
    ):
        row = (await site.plan(app))["a"]
        assert (row.change, text in row.advice) == (change, True)
    await site.accept(release(keyed=True))
    assert (await site.plan(app))["a"].change == "incomplete"  # the acceptance was for another change
    await site.rebuild(app, row.advice.split()[-1])
    assert (await site.plan(app))["a"].change == "stays"
    await site.send("sales", sale)
    await site.run(app)
    assert await site.values("a") == [1, 200]


@on_a_site
async def test_waiting_records_survive_a_release_that_needs_no_order(site, monkeypatch):
    def release(**options):
        app = App("shop")
        app.stream("sales", key=str, value=int).repartition().count("a", **options).to("a")
        return app

    await site.topics("sales", "a")
    await site.send("sales", ("tea", 1, 0))
    with monkeypatch.context() as patch:
        patch.setattr(InputMerger, "_limit", lambda *_: ((0, 0, 0), "shop-a-repartition"))
        await site.run(release(ttl="1d"))
    assert await site.values("a") == []
    await site.run(release())
    assert await site.values("a") == [1]


@pytest.mark.parametrize("remedy", ["seek", "rebuild"])
@on_a_site
async def test_a_seek_backwards_counts_nothing_twice(site, remedy):
    await site.topics("sales", "a")
    await site.send("sales", ("tea", 1, 0), ("tea", 10, 1))
    await site.run(summing("a"))
    await site.admin.set_offsets("shop", {("sales", 0): 1})
    assert (await site.refused(summing("a"))).endswith("ottla group seek shop --to sales:0:2")
    await (site.rebuild(summing("a")) if remedy == "rebuild" else site.admin.set_offsets("shop", {("sales", 0): 2}))
    await site.send("sales", ("tea", 100, 2))
    await site.run(summing("a"))
    assert await site.values("a") == [1, 11, *[11] * (remedy == "rebuild"), 111]


@on_a_site
async def test_a_seek_past_deleted_records_leaves_a_gap(site):
    await site.topics("sales", "a")
    await site.send("sales", ("tea", 1, 0))
    await site.run(summing("a"))
    await site.send("sales", ("tea", 10, 1), ("tea", 100, 2))
    await site.admin.delete_records("sales", {0: 2})
    assert "ottla group seek shop --to TOPIC:PARTITION:OFFSET" in await site.refused(summing("a"))
    await site.admin.set_offsets("shop", {("sales", 0): 2})
    assert (await site.plan(summing("a")))["a"][4:] == ("has a gap", (("sales", 0, 1, 2),))
    await site.run(summing("a"))
    assert await site.values("a") == [1, 101]


def windowed(store, kind, *, moved=False):
    app = App("shop")
    sales = app.stream("sales", key=str, value=int)
    results = (sales.repartition() if moved else sales).window(kind).reduce(store, operator.add, value=int)
    results.final().to("final")
    results.changes().to("changes")
    return app


@pytest.mark.parametrize(
    ("kind", "moved", "complete"),
    [
        (tumbling("10s", grace=0), False, [100, 1000]),
        (tumbling("10s", grace=0), True, [100, 1000]),
        (hopping("20s", every="10s", grace=0), False, [100, 1000, 1000]),
        (session(gap="8s", grace=0), True, [1000]),
        (sliding("10s", grace=0), False, [110, 1000]),
    ],
)
@on_a_site
async def test_a_window_that_has_missed_its_beginning_has_no_final_result(site, kind, moved, complete):
    await site.topics("sales", "final", "changes")
    await site.send("sales", ("tea", 1, 2))
    await site.run(windowed("old", kind, moved=moved))
    new = windowed("new", kind, moved=moved)
    row = (await site.plan(new))["new"]
    assert (row.change, row.outcome) == ("incomplete", "begins empty")
    await site.accept(new)
    await site.run(new)  # what it lacks must survive a restart
    await site.send("sales", ("tea", 10, 5), ("tea", 100, 12), ("tea", 1000, 45), ("end", 0, 200))
    assert "incomplete" in await site.run(new)
    assert await site.values("final") == complete
    marked = {record.value: INCOMPLETE_WINDOW in record.headers for record in await site.records("changes")}
    assert (marked[10], marked[1000]) == (True, False)


@on_a_site
async def test_a_window_that_lacks_a_withheld_result_is_withheld(site):
    def release(store):
        app = App("shop")
        short = app.stream("sales", key=str, value=int).window(tumbling("10s", grace=0)).count(store).final()
        short.window_all(tumbling("1m", grace=0)).agg("minutes", n=Sum()).final().map(operator.itemgetter("n")).to(
            "final"
        )
        return app

    await site.topics("sales", "final")
    await site.send("sales", ("tea", 1, 2), ("jam", 1, 12))
    await site.run(release("old"))
    await site.send("sales", ("tea", 1, 25), ("tea", 1, 61), ("tea", 1, 62), ("tea", 1, 63), ("end", 0, 200))
    await site.accept(release("new"))
    await site.run(release("new"))
    assert await site.values("final") == [3]


@pytest.mark.parametrize(
    ("before", "after", "results"),
    [
        (tumbling("10s", grace="20s"), tumbling("10s", grace=0), [1, 110]),
        (tumbling("10s", keep="1h", grace=0), tumbling("10s", grace="20s", keep="1h"), [1, 110]),
        (sliding("5s", keep=0, grace=0), sliding("20s", keep=0, grace=0), [1]),
    ],
)
@on_a_site
async def test_a_changed_grace_or_size_neither_loses_nor_repeats_nor_shortens_a_window(site, before, after, results):
    await site.topics("sales", "final", "changes")
    await site.send("sales", ("tea", 1, 2), ("tea", 10, 15))
    await site.run(windowed("sums", before))
    await site.send("sales", ("tea", 100, 16), ("end", 0, 200))
    await site.run(windowed("sums", after))
    assert await site.values("final") == results


def paying(name, within):
    app = App("shop")
    orders, payments = (app.stream(topic, key=str, value=int) for topic in ("orders", "payments"))
    orders.left_join(payments, lambda due, paid: due if paid else -due, within=within, grace=0, name=name).to("final")
    return app


@pytest.mark.parametrize("is_rebuilt", [False, True])
@pytest.mark.parametrize("name", ["paid", "renamed"])
@on_a_site
async def test_a_join_reports_no_record_as_unmatched_whose_match_it_has_missed(site, name, is_rebuilt):
    await site.topics("orders", "payments", "final")
    await site.send("orders", ("x", 7, 0), ("y", 1, 20))
    await site.send("payments", ("tea", 1, 1), ("y", 1, 20))
    await site.run(paying("paid", "5s"))
    assert await site.values("final") == [-7, 1]
    if is_rebuilt:
        await site.rebuild(paying(name, "30s"), f"{name}-left")
    elif name != "paid":
        await site.accept(paying(name, "30s"))
    await site.send("orders", ("tea", 2, 21), ("jam", 3, 60), ("end", 4, 200))
    await site.send("payments", ("end", 1, 200))
    await site.run(paying(name, "30s"))
    assert await site.values("final") == [*[2] * is_rebuilt, -3, 4]


@on_a_site
async def test_windows_until_a_deadline_need_all_input(site):
    kind = until(lambda _: site.began_ms + 100_000, grace=0)
    await site.topics("sales", "final", "changes")
    await site.send("sales", ("tea", 1, 2))
    await site.run(summing())
    assert "rebuild" in await site.refused(windowed("new", kind))
    await site.rebuild(windowed("new", kind))
    await site.send("sales", ("tea", 10, 50), ("end", 0, 200))
    await site.run(windowed("new", kind))
    assert await site.values("final") == [11]


@on_a_site
async def test_offsets_without_positions_count_only_for_the_stores_that_existed(site, monkeypatch):
    await site.topics("sales", "a", "b")
    await site.send("sales", ("tea", 1, 0))
    await site.run(summing("a"))
    await set_commits(site.client.cluster, "shop", {("sales", 0): (1, "-")})
    monkeypatch.setattr(TransactionalEngine, "assign", lambda *_: None)
    await site.run(summing("a", "b"))  # creates the store, but gets no task
    assert await commits_of(site.client.cluster, "shop", {"sales": 1}) == {("sales", 0): (1, "-")}
    rows = await site.plan(summing("a", "b"))
    assert (rows["a"].missing, rows["b"].missing) == ((), (("sales", 0, 0, 1),))


# --- resets -----------------------------------------------------------------------------------------------------------


def reporting(*, grouped=False):
    app = App("shop")
    prices = app.table("prices", key=str, value=int, history="1d")
    bills = app.stream("orders", key=str, value=int).join(prices, operator.mul)
    bills.window(tumbling("10s", grace=0)).reduce("sums", operator.add, value=int).final().to("final")
    if grouped:
        prices.group_by(lambda _: "all", key=str).count("products").to("products")
    return app


@pytest.mark.parametrize("way", ["all", "grouped", "trimmed", "chosen"])
@on_a_site
async def test_a_reset_to_a_time_keeps_the_rows_of_tables_and_emits_only_whole_windows(site, way):
    app = reporting(grouped=way == "grouped")
    await site.topics("prices", "orders", "final", "products")
    await site.send("prices", ("tea", 2, 0), ("jam", 3, 30))
    await site.send("orders", ("tea", 1, 11), ("tea", 10, 16), ("tea", 100, 21), ("tea", 0, 90))
    await site.run(app)
    assert await site.values("final") == [22, 200]
    if way == "trimmed":
        await site.admin.delete_records("prices", {0: 1})
    result = await site.reset(app, 15, *["orders"] * (way == "chosen"))
    assert ("shop-prices-changelog" in result.deleted) == (way in ("all", "grouped"))
    assert await site.run(app) == {"incomplete": 1}
    assert await site.values("final") == [200]
    assert await site.values("products") == [1, 2, 1, 2] * (way == "grouped")


@on_a_site
async def test_the_sides_of_a_join_are_neither_swapped_nor_reset_alone(site):
    app = App("shop")
    app.stream("a", key=str, value=int).join(app.stream("b", key=str, value=int), max, within="1m", grace=0).to("pairs")
    await site.topics("a", "b", "pairs")
    await site.run(app)
    swapped = App("shop")
    swapped.stream("b", key=str, value=int).join(
        swapped.stream("a", key=str, value=int), max, within="1m", grace=0, name="a-b"
    )
    assert "computed from a instead of b" in (await site.plan(swapped))["a-b-left"].advice
    with pytest.raises(ConfigError, match="Add --input b"):
        await site.reset(app, "earliest", "a")
    assert "shop-a-b-left-changelog" in (await site.reset(app, "earliest", "a", "b")).deleted
