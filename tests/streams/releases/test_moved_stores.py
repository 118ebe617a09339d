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
