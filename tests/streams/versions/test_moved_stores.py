"""A store moves to other tasks if a release adds or removes the repartition topic before it."""

import asyncio
import operator
from contextlib import AsyncExitStack

import pytest

from ottla.streams import App
from ottla.streams.runtime.input_merge import InputMerger

from .sites import on_a_site

pytestmark = pytest.mark.slow


def sums(is_repartitioned):
    app = App("shop")
    orders = app.stream("orders", key=str, value=int)
    (orders.repartition() if is_repartitioned else orders).reduce("sums", operator.add, value=int).to("sums")
    return app


@on_a_site
async def test_two_releases_never_write_one_store_from_different_tasks(site):
    await site.topics("orders", "sums")
    async with AsyncExitStack() as new:
        async with site.running(sums(False)):
            await asyncio.sleep(2)
            await new.enter_async_context(site.running(sums(True)))
            await asyncio.sleep(2)
            assert len((await site.admin.describe_group("shop")).members) == 1
            await site.send("orders", ("tea", 1, 0))
            await asyncio.sleep(1)
        await site.send("orders", ("tea", 10, 1))
        await asyncio.sleep(5)
    assert await site.values("sums") == [1, 11]


@pytest.mark.parametrize("rebuilds", [False, True])
@on_a_site
async def test_a_store_does_not_continue_without_its_records_in_flight(site, rebuilds, monkeypatch):
    await site.topics("orders", "sums")
    await site.send("orders", ("tea", 1, 0))
    with monkeypatch.context() as patch:
        choose = InputMerger._next
        patch.setattr(InputMerger, "_next", lambda self: None if self._channels else choose(self))
        await site.run(sums(True), 3)
    assert "shop-sums-repartition" in await site.refused(sums(False))
    await (site.rebuild(sums(False)) if rebuilds else site.run(sums(True), 3))
    for is_repartitioned in (False, True):
        await site.send("orders", ("tea", 10, 1))
        await site.run(sums(is_repartitioned), 3)
    assert await site.values("sums") == ([11, 21] if rebuilds else [1, 11, 21])


def bills(is_repartitioned):
    app = App("shop")
    orders = app.stream("orders", key=str, value=int)
    prices = app.table("prices", key=str, value=int)
    orders = orders.repartition() if is_repartitioned else orders
    orders.join(prices, operator.mul, name="priced").to("bills")
    return app


async def leave_an_order_in_flight(site, monkeypatch):
    await site.topics("orders", "prices", "bills")
    await site.send("prices", ("tea", 3, 0))
    await site.send("orders", ("tea", 1, 1))
    with monkeypatch.context() as patch:
        choose = InputMerger._next
        patch.setattr(InputMerger, "_next", lambda self: None if self._channels else choose(self))
        await site.run(bills(True), 3)


@pytest.mark.parametrize("gives_up", [False, True])
@on_a_site
async def test_a_join_does_not_continue_without_its_records_in_flight(site, gives_up, monkeypatch):
    await leave_an_order_in_flight(site, monkeypatch)
    assert "ottla topic rm shop-priced-repartition" in await site.refused(bills(False))
    await (site.admin.delete_topic("shop-priced-repartition") if gives_up else site.run(bills(True), 3))
    await site.send("orders", ("tea", 10, 2))
    await site.run(bills(False), 3)
    assert await site.values("bills") == ([30] if gives_up else [3, 30])


@pytest.mark.parametrize("resets", [False, True])
@on_a_site
async def test_a_deleted_repartition_topic_without_a_store_is_not_created_again(site, resets, monkeypatch):
    await leave_an_order_in_flight(site, monkeypatch)
    await site.admin.delete_topic("shop-priced-repartition")
    advice = await site.refused(bills(True))
    assert "ottla topic undelete shop-priced-repartition" in advice
    assert "ottla streams reset FILE --input orders --to @TIME" in advice
    await (site.reset(bills(True), 1, "orders") if resets else site.admin.undelete_topic("shop-priced-repartition"))
    await site.run(bills(True), 3)
    assert await site.values("bills") == [3]
