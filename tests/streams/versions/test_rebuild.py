"""A rebuild gives a store all retained input, and each result is emitted once over the releases."""

import asyncio
import operator
import shutil

import pytest

from ottla.client import ConfigError, OttlaError
from ottla.streams import App, Count, Sum, tumbling
from ottla.streams.runtime.input_merge import InputMerger
from ottla.streams.tools.rebuild import Rebuild, WorkersRunning
from ottla.streams.versions import replay, topic_reader

from .sites import on_a_site

pytestmark = pytest.mark.slow


def revenue(store, *, moved=False, follows_clock=False, seen=abs, **aggregates):
    app = App("shop", idle="10s" if follows_clock else None)
    prices = app.table("prices", key=str, value=int)
    bills = app.stream("orders", key=str, value=int).join(prices, operator.mul).map(seen, name="seen")
    bills.to("bills")
    keyed = bills.key_by(lambda _: "all", key=str, value=int) if moved else bills
    results = keyed.window(tumbling("10s", grace=0)).agg(store, total=Sum(), **aggregates).final()
    results.map(operator.itemgetter("total"), name="later").to("final")
    return app


async def first_release(site, **options):
    await site.topics("prices", "orders", "bills", "final")
    await site.send("prices", ("tea", 1, 0), ("tea", 2, 12))
    await site.send("orders", ("tea", 1, 1), ("tea", 10, 11), ("tea", 100, 13))
    await site.run(revenue("sums", **options))


async def check_second_release(site, app):
    assert {row.outcome for row in (await site.plan(app)).values() if row.change != "unused"} == {"continues"}
    await site.send("orders", ("tea", 1000, 14), ("tea", 0, 90))
    assert await site.run(app) == {}
    assert await site.values("final") == [1, 2210]
    assert await site.values("bills") == [1, 10, 200, 2000, 0]


@pytest.mark.parametrize("moved", [False, True])
@pytest.mark.parametrize("store", ["sums", "renamed"])
@on_a_site
async def test_a_changed_window_gets_its_records_joined_as_they_were(site, store, moved):
    await first_release(site, moved=moved)
    new = revenue(store, moved=moved, n=Count())
    assert "ottla streams rebuild" in (await site.plan(new))[store].advice
    table = await site.admin.describe_topic("shop-prices-changelog")
    done = await site.rebuild(new)
    assert (list(done.stores), done.missing) == ([store], [])
    assert {"seen", "later", "to bills"}.intersection(done.steps) == {"seen"}
    assert await site.admin.describe_topic("shop-prices-changelog") == table
    await check_second_release(site, new)


@pytest.mark.parametrize("moved", [False, True])
@on_a_site
async def test_a_window_that_the_clock_has_closed_is_not_repeated_and_an_open_one_closes(site, moved):
    await site.topics("prices", "orders", "bills", "final")
    await site.send("prices", ("tea", 1, 0))
    for amount, store, seconds in ((1, "sums", 30), (10, "renamed", 5), (None, "sums", 30)):
        await site.rebuild(revenue(store, moved=moved, follows_clock=True))
        if amount:
            await site.send("orders", ("tea", amount, None))
        await site.run(revenue(store, moved=moved, follows_clock=True), seconds)
    assert await site.values("final") == [1, 10]


def totals(*stores):
    app = App("shop")
    stream = app.stream("orders", key=str, value=int).key_by(lambda _: "all", key=str)
    for name in stores:
        stream = stream.reduce(name, operator.add, value=int)
    stream.to("final")
    return app


@pytest.mark.parametrize("stores", [("a", "b"), ("renamed", "b"), ("a", "renamed")])
@on_a_site
async def test_records_in_flight_get_their_results_once(site, stores, monkeypatch):
    await site.topics("orders", "final")
    await site.send("orders", ("tea", 1, 5))
    await site.run(totals("a", "b"))
    await site.send("orders", ("tea", 10, 5), ("tea", 100, 6))
    with monkeypatch.context() as patch:
        choose = InputMerger._next
        patch.setattr(InputMerger, "_next", lambda self: None if self._channels else choose(self))
        await site.run(totals("a", "b"))
    assert await site.values("final") == [1]
    if stores[0] == "renamed":
        assert "takes them over: 2." in (await site.plan(totals(*stores)))["shop-a-repartition"].advice
    await site.rebuild(totals(*stores), *["a"] * ("renamed" not in stores))
    await site.run(totals(*stores))
    assert await site.values("final") == [12, 123]


@on_a_site
async def test_most_of_the_work_is_done_while_the_workers_run(site):
    await first_release(site, moved=True)
    calls = []
    new = revenue("sums", moved=True, seen=lambda value: calls.append(value) or value, n=Count())
    async with site.running(revenue("sums", moved=True)):
        await asyncio.sleep(5)
        with pytest.raises(WorkersRunning, match="Stop them"):
            await site.rebuild(new)
        await site.send("orders", ("tea", 1000, 14))
        await asyncio.sleep(2)
    await site.rebuild(new)
    assert calls == [1, 10, 200, 2000]
    await site.send("orders", ("tea", 0, 90))
    await site.run(new)
    assert await site.values("final") == [1, 2210]


@pytest.mark.parametrize("where", ["replay", "installation", "installation, and the file is lost"])
@on_a_site
async def test_an_interrupted_rebuild_is_completed_by_the_next(site, where, monkeypatch):
    await first_release(site, moved=True)
    calls = []
    new = revenue("sums", moved=True, seen=lambda value: calls.append(value) or value, n=Count())

    def interrupt(*_):
        if calls:
            raise InterruptedError

    with monkeypatch.context() as patch:
        patch.setattr(topic_reader, "BATCH_RECORDS", 1)
        patch.setattr(replay, "TURN_RECORDS", 1)
        patch.setattr(replay, "COMMIT_S", -1)
        patch.setattr(Rebuild, "_report_progress" if where == "replay" else "_write", interrupt)
        with pytest.raises(InterruptedError):
            await site.rebuild(new)
    if where == "replay":
        assert calls == [1]
    else:
        assert "was interrupted" in await site.refused(revenue("sums", moved=True))
    if is_lost := where.endswith("lost"):
        shutil.rmtree(site.data / "shop" / "rebuild")
    await site.rebuild(new)
    assert calls == [1, 10, 200] * (1 + is_lost)
    await check_second_release(site, new)


@on_a_site
async def test_deleted_input_is_named_and_its_state_is_replaced_only_on_request(site):
    await first_release(site)
    await site.admin.delete_records("orders", {0: 2})
    new = revenue("sums", n=Count())
    with pytest.raises(ConfigError, match=r"orders-0 from offset 0 to 1.*--store sums"):
        await site.rebuild(new)
    with pytest.raises(OttlaError, match=r"no store 'sum' to rebuild\. It has prices, sums"):
        await site.rebuild(new, "sum")
    assert (await site.rebuild(new, "sums")).missing == [("orders", 0, 0, 2)]
    assert (await site.plan(new))["sums"][4:] == ("continues", (("orders", 0, 0, 2),))
    await site.send("orders", ("tea", 4, 21), ("tea", 0, 90))
    assert await site.run(new) == {"incomplete": 1}
    assert await site.values("final") == [1, 8]


@on_a_site
async def test_timers_that_have_fired_do_not_fire_again(site):
    def release(store, *, wall=False):
        app = App("shop", idle="2s")
        app.stream("orders", key=str, value=int).process(
            lambda record, _: [record.at(record.value, wall=wall)],
            app.store(store, key=str, value=int),
            on_time=lambda record, _: [record.value],
        ).to("final")
        return app

    await site.topics("orders", "final")
    await site.send("orders", ("tea", 1, None), ("jam", 15, None))
    await site.run(release("a"), 8)
    assert await site.values("final") == [1]
    with pytest.raises(ConfigError, match="by the wall clock"):
        await site.rebuild(release("b", wall=True))
    await site.rebuild(release("b"))
    await site.run(release("b"), 12)
    assert await site.values("final") == [15]


@on_a_site
async def test_an_aged_application_needs_no_record_that_retention_has_deleted(site):
    """Neither those of closed windows, nor those of rows that the table's store has."""
    await site.topics("prices", "orders", "bills", "final", config={"retention.ms": -1})
    await site.send("prices", ("tea", 2, -700_000))
    for order in ("tea", 1, -690_000), ("tea", 10, 11):
        await site.send("orders", order)
        await site.run(revenue("sums"))
    for topic in ("prices", "orders"):
        await site.admin.delete_records(topic, {0: 1})
    new = revenue("sums", n=Count())
    assert "today's row" in (await site.rebuild(new)).notes[-1]
    await site.send("orders", ("tea", 100, 12), ("tea", 0, 90))
    await site.run(new)
    assert await site.values("final") == [2, 220]


@on_a_site
async def test_a_new_grouping_gets_the_rows_whose_records_are_deleted(site):
    old, new = App("shop"), App("shop")
    _, table = (app.table("prices", key=str, value=int) for app in (old, new))
    table.group_by(lambda _: "all", key=str).reduce("total", operator.add, operator.sub).to("final")
    await site.topics("prices", "final")
    await site.send("prices", ("tea", 1, 0), ("jam", 5, 1), ("ham", 7, 2), ("jam", 10, 3), ("ham", None, 4))
    await site.run(old)
    await site.admin.delete_records("prices", {0: 3})
    await site.rebuild(new)
    assert not (await site.plan(new))["total"].missing
    await site.send("prices", ("gin", 100, 5))
    await site.run(new)
    assert await site.values("final") == [111]


@pytest.mark.parametrize("skips", [False, True])
@on_a_site
async def test_the_outage_of_a_service_replaces_no_store_unless_that_is_wanted(site, skips):
    async def call(value):
        return value if value not in refused else 1 // 0

    app, refused = App("shop", on_error="dead_letter"), set()
    app.stream("orders", key=str, value=int).map(call).reduce("total", operator.add, value=int).to("final")
    await site.topics("orders", "final")
    await site.send("orders", ("tea", 1, 0), ("tea", 10, 1))
    await site.run(app)
    refused.add(10)
    with pytest.raises(OttlaError, match=r"offset 1: ZeroDivisionError.*--skip-failed"):
        await site.rebuild(app, "total")
    if not skips:
        refused.clear()
    await Rebuild(site.client, app, ["total"], site.data, skips_failed=skips).run()
    await site.send("orders", ("tea", 100, 2))
    await site.run(app)
    assert await site.values("final") == [1, 11, 101 if skips else 111]


@pytest.mark.parametrize("compacted", [None, "prices", "orders"])
@on_a_site
async def test_a_total_of_records_or_rows_that_are_gone_is_replaced_only_on_request(site, compacted):
    def release(**aggregates):
        app = App("shop")
        bills = app.stream("orders", key=str, value=int).join(app.table("prices", key=str, value=int), operator.mul)
        bills.agg("total", total=Sum(), **aggregates)
        return app

    for topic in ("prices", "orders"):
        await site.topics(topic, config={"cleanup.policy": "compact" if topic == compacted else "delete"})
        async with site.client.transaction("shop-input", key=str, value=int) as transaction:
            await transaction.send(topic, 2, "tea")  # its marker leaves an offset without a record, as compaction does
    await site.run(release())
    if compacted is None:
        await site.admin.delete_records("prices", {0: 1})
    with pytest.raises(ConfigError, match=f"{compacted or 'prices'}-0 from offset 0 .*--store total"):
        await site.rebuild(release(n=Count()))


@on_a_site
async def test_a_store_after_changed_windows_is_rebuilt_with_them(site):
    def release(size):
        app = App("shop")
        app.stream("orders", key=str).window(tumbling(size, grace=0)).count("short").final().count("windows").to(
            "final"
        )
        return app

    await site.topics("orders", "final")
    await site.send("orders", ("tea", 1, 1), ("tea", 1, 6), ("tea", 1, 11))
    await site.run(release("10s"))
    assert "results of short as it was" in (await site.plan(release("5s")))["windows"].advice
    await site.rebuild(release("5s"))
    await site.send("orders", ("tea", 1, 21))
    await site.run(release("5s"))
    assert await site.values("final") == [1, 3]


@pytest.mark.parametrize("is_chosen", [False, True])
@on_a_site
async def test_a_replaced_changelog_gains_replicas_unless_their_number_was_chosen(site, is_chosen):
    await first_release(site)
    if is_chosen:
        await site.admin.add_replicas("shop-sums-changelog", 1)
    before = await site.admin.describe_topic("shop-sums-changelog", current=True)
    await site.rebuild(revenue("sums", n=Count()))
    [after] = [each for each in await site.admin.list_topics(current=True) if each.name == before.name]
    assert after.topic_id != before.topic_id
    assert {each.gains_replicas for each in after.partitions} == {not is_chosen}


@on_a_site
async def test_records_that_a_seek_repeats_are_not_late(site):
    """The task that reads the input keeps its table, but must forget the watermark that it has saved there."""

    def app():
        app = App("shop")
        prices = app.stream("prices", key=str, value=int).key_by(lambda _: "tea", key=str).table("current")
        bills = app.stream("orders", key=str, value=int).join(prices, operator.mul)
        windows = bills.key_by(lambda _: "all", key=str, value=int).window(tumbling("10s", grace=0))
        windows.reduce("sums", operator.add, value=int).final().to("final")
        return app

    await site.topics("prices", "orders", "final")
    await site.send("prices", ("tea", 1, 0))
    await site.send("orders", ("tea", 1, 1), ("tea", 10, 11), ("tea", 100, 12), ("tea", 0, 25))
    await site.run(app())
    assert await site.values("final") == [1, 110]
    await site.admin.set_offsets("shop", {("orders", 0): 2})
    await site.rebuild(app())
    assert await site.run(app()) == {}
    assert await site.values("final") == [110]
