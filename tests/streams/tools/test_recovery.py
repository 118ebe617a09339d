"""The advice for late and unmatched records works, and a reset leaves no obsolete dead letter."""

import asyncio
import operator
from collections import Counter

import pytest

from ottla.client.late_records import late_records
from ottla.streams import App, tumbling
from ottla.streams.tools.dead_letters import recoveries, retry, waiting_dead_letters
from tests.streams.versions.sites import on_a_site

pytestmark = pytest.mark.slow


def shop(grace="10s"):
    app = App("shop")
    prices = app.table("prices", key=str, value=int)
    bills = (
        app.stream("orders", key=str, value=int).join(prices, operator.mul).key_by(lambda _: "all", key=str, value=int)
    )
    bills.window(tumbling("1m", grace=grace)).reduce("sums", operator.add, value=int).final().to("final")
    return app


def counting(*, rekeyed=False, time=None):
    app = App("shop")
    orders = app.stream("orders", key=str, value=int, time=time)
    orders = orders.key_by(lambda _: "all", key=str) if rekeyed else orders
    orders.window(tumbling("1m", grace="30s")).count("counts").final().to("final")
    return app


async def waiting(site, app):
    return Counter(each.kind for each in await waiting_dead_letters(site.client, app))


@on_a_site
async def test_the_advice_of_a_retry_gets_late_and_unmatched_records_into_the_results(site):
    await site.topics("prices", "orders", "final")
    await site.send("prices", ("tea", 1, 0), ("jam", 1, 2.005))
    await site.send("orders", ("tea", 1, 1), ("jam", 10, 2), ("tea", 0, 100), ("tea", 100, 3), ("tea", 0, 119))
    await site.run(shop())
    assert await site.values("final") == [1]
    await site.rebuild(shop(), "sums")
    await site.reset(shop(), "earliest")
    await site.run(shop())
    assert await site.values("final") == [1]
    assert await waiting(site, shop()) == {"NoMatch": 1, "LateRecord": 1}, "each record has one dead letter"

    assert await retry(site.client, shop()) == (0, 0)
    advice = await recoveries(site.client, shop(), await waiting_dead_letters(site.client, shop()))
    assert [text.rpartition("run: ")[2] for text in advice[:2]] == ["ottla streams reset FILE --input orders"] * 2
    [late] = await late_records(site.client.cluster, "shop")
    assert late.describe() == 'sums has 1 late record, which grace="41s" would have included.'
    app = shop("41s")
    assert (await site.reset(app, "earliest", "orders"))[-2:] == (2, 0)
    await site.run(app)
    assert (await site.values("final"), await waiting(site, app)) == ([111], {})


@pytest.mark.parametrize("rekeyed", [False, True])
@pytest.mark.parametrize("way", ["deleted", "skipped"])
@on_a_site
async def test_a_reset_keeps_the_dead_letters_of_records_that_it_does_not_read(site, rekeyed, way):
    app = counting(rekeyed=rekeyed)
    await site.topics("orders", "final")
    async with site.running(app):
        for at_s in (100, 1, 300, 201):
            await site.send("orders", ("a", 0, at_s))
            await asyncio.sleep(5)
    if way == "deleted":
        await site.admin.delete_records("orders", {0: 2})
    assert (await site.reset(app, "earliest" if way == "deleted" else 150))[-2:] == (1, 1)
    [letter] = await waiting_dead_letters(site.client, app)
    assert letter.record.timestamp_ms == site.began_ms + 1_000


@on_a_site
async def test_a_clock_of_1970_does_not_decide_the_suggested_grace_period(site):
    app = counting(time=int)
    await site.topics("orders", "final")
    await site.send("orders", *(("a", time_ms, None) for time_ms in (site.began_ms + 500_000, site.began_ms, 5_000)))
    await site.run(app)
    [late] = await late_records(site.client.cluster, "shop")
    assert late.describe().startswith('counts has 2 late records. grace="8m" would have included 1. 1 would need over')


@on_a_site
async def test_a_load_by_partitions_needs_a_reset_and_no_grace_period(site):
    app = counting(rekeyed=True)
    await site.topics("orders", partitions=2)
    await site.topics("final")
    async with site.running(app):
        for partition in range(2):
            await site.send("orders", *(("a", 0, at_s) for at_s in (1, 61, 3_600)), partition=partition)
            await asyncio.sleep(70)
    [late] = await late_records(site.client.cluster, "shop")
    assert (late.records, late.unexplained, await site.values("final")) == (2, 2, [1, 1])
    assert "grace=" not in late.describe()
    assert "ottla streams reset" in late.describe()
    await site.reset(app, "earliest")
    await site.run(app)
    assert (await site.values("final"), await waiting(site, app)) == ([2, 2], {})


@pytest.mark.quick_cases(rekeyed=1)
@pytest.mark.parametrize("rekeyed", [False, True])
@on_a_site
async def test_a_fast_clock_makes_no_record_late_while_a_connector_writes_its_backlog(site, rekeyed):
    app = counting(rekeyed=rekeyed, time=int)
    await site.topics("orders", "final")
    async with site.running(app):
        await asyncio.sleep(10)
        began_ms = site.now_ms
        await site.send("orders", ("a", began_ms, None))
        await asyncio.sleep(200)
        for time_ms in range(began_ms, began_ms + 200_000, 5_000):
            await site.send("orders", ("a", time_ms, None), ("fast", time_ms + 180_000, None))
            await asyncio.sleep(0.15)
        await asyncio.sleep(400)
        await site.send("orders", ("a", site.now_ms, None))
        await asyncio.sleep(5)
    assert (sum(await site.values("final")), await waiting(site, app)) == (81, {})


@on_a_site
async def test_a_busy_device_of_1970_does_not_keep_the_windows_open(site):
    await site.topics("orders", "final")
    async with site.running(counting(time=int)), site.client.producer(key=str, value=int) as producer:
        for number in range(200):
            await producer.send_columns("orders", [site.now_ms, *[number] * 3], ["a", "b", "b", "b"])
            await asyncio.sleep(0.7)
        assert "a" in {record.key for record in await site.records("final")}


async def advice_for(site, app):
    return " ".join(await recoveries(site.client, app, await waiting_dead_letters(site.client, app)))


@on_a_site
async def test_the_advice_names_unread_rows_and_an_input_that_has_lost_records(site):
    await site.topics("prices", "orders", "final")
    await site.send("orders", ("jam", 10, 2), ("jam", 0, 100))
    await site.run(shop())
    await site.send("prices", ("jam", 1, 200))
    assert "first let the workers read the missing rows" in await advice_for(site, shop())
    await site.run(shop())
    assert "lost" not in await advice_for(site, shop())
    assert (await site.reset(shop(), "earliest", "orders")).lost == []
    await site.run(shop())
    assert (await site.values("final"), await waiting(site, shop())) == ([10], {})

    await site.send("orders", ("tea", 1, 101))
    await site.run(shop())
    await site.admin.delete_records("orders", {0: 1})
    assert "these inputs have lost records: orders." in await advice_for(site, shop())
    assert (await site.reset(shop(), "earliest", "orders")).lost == ["orders"]


@on_a_site
async def test_the_advice_for_a_time_in_the_future_counts_the_record_once(site):
    app = counting(time=int)
    await site.topics("orders", "final")
    await site.send("orders", ("a", site.began_ms * 1000, None), ("a", site.began_ms + 200_000, None))
    await site.run(app)
    advice = await advice_for(site, app)
    assert ("let time= correct" in advice, "--dismiss" in advice) == (True, False)
    app = counting(time=lambda at: at // 1000 if at > 10**14 else at)
    for _ in range(2):
        await site.reset(app, "earliest")
        await site.run(app)
        assert (sum(await site.values("final")), await waiting(site, app)) == (1, {})


@on_a_site
async def test_a_record_that_is_delayed_across_a_restart_is_not_said_to_be_in_order(site):
    app = counting(rekeyed=True)
    await site.topics("orders", "final")
    for at_s in (100, 1):
        await site.send("orders", ("a", 0, at_s))
        await site.run(app)
    [late] = await late_records(site.client.cluster, "shop")
    assert "delayed across a restart" in late.describe()
    await site.reset(app, "earliest")
    await site.run(app)
    assert not any(late.unexplained for late in await late_records(site.client.cluster, "shop"))
