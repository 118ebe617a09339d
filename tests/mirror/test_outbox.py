"""The outbox relay at two simulated sites, with a database that survives."""

import asyncio
import logging
import shutil
import sqlite3
from contextlib import closing
from random import Random

import pytest

from ottla.client import connect
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.outbox import batches, source
from ottla.connect.run import _Run
from ottla.connect.tasks.sink.group_inputs import VERIFY_S
from ottla.connect.tasks.source import offset_store
from ottla.connect.tasks.source.resolution import accept_stops
from ottla.mirror import roles
from ottla.protocol import sites as protocol
from tests.helpers.polling import until
from tests.mirror.outbox import Shop
from tests.mirror.sites import two_sites

pytestmark = pytest.mark.slow


class Story:
    """A shop whose relay and mirror run, and whose first orders have reached the standby."""

    def __init__(self, sites, shop, caplog):
        self.sites, self.a, self.b, self.shop, self.caplog = sites, sites.a, sites.b, shop, caplog

    async def begin(self):
        await self.a.admin.create_topic("orders", partitions=1)
        self.old, self.mirror = self.relay(self.a), self.sites.mirror()
        await self.b.next_cut()
        await self.order(self.a)
        await self.b.next_cut()

    def relay(self, site, name="relay", shop=None, *, follows=False):
        def work(client):
            client.cluster.follows = follows
            return (shop or self.shop).relay(client, name)

        return self.sites.spawn(site, "relay", work)

    async def order(self, site=None, count=5, shop=None):
        """Commit orders, and check that ``site`` gets all orders so far, once and in order."""
        shop = shop or self.shop
        first = len(shop.orders())
        shop.order(*(b"%d" % number for number in range(first, first + count)))
        if site is not None:
            assert await self.with_last(site, shop) == shop.orders()

    def with_last(self, site, shop):
        last = shop.orders()[-1]
        return until(lambda: site.values("orders"), accept=lambda values: last in values, interval_s=0.5)

    def said(self, text):
        return until(lambda: text in self.caplog.text, text, interval_s=0.5)


@pytest.fixture
def play(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(batches, "BATCH_ROWS", 2)
    monkeypatch.setattr(source, "POLL_S", 0.2)
    monkeypatch.setattr(offset_store, "OFFSETS_PARTITIONS", 1)
    monkeypatch.setattr(roles, "STANDBY_MS", 5_000)
    monkeypatch.setattr(logging.getLogger("ottla.connect"), "handlers", [caplog.handler])  # the simulator has its own

    def play(steps, seed=1, *, begins=True):
        async def whole(sites):
            story = Story(sites, Shop(tmp_path / "shop.db"), caplog)
            if begins:
                await story.begin()
            await steps(story)

        two_sites(whole, seed, seconds=900)

    return play


@pytest.mark.parametrize(("command", "name"), [("failover", "relay"), ("promote", "renamed")])
def test_lost_rows_are_sent_again_and_the_former_relay_is_fenced(play, command, name):
    async def steps(it):
        it.mirror.kill()
        await it.order(it.a, 9)
        await asyncio.sleep(8)
        await (it.b.failover(force=True) if command == "failover" else it.b.promote(force=True))
        await it.order(it.a)
        taken = it.shop.orders()
        it.relay(it.b, name)
        await it.said("has taken over")
        await it.order(it.b)
        assert await it.a.values("orders") == taken

    play(steps)


@pytest.mark.nightly
def test_rows_go_once_the_standby_has_them_and_the_relay_follows_two_switches(play):
    async def steps(it):
        it.old.kill()
        it.relay(it.a, follows=True)
        for term, (new, old) in enumerate([(it.b, it.a), (it.a, it.b)], 1):
            await new.switch()
            await it.order(new)
            await old.until_role("standby", term)
        await until(lambda: not it.shop.in_outbox(), interval_s=1)
        assert "batches of ottla_outbox again" not in it.caplog.text

    play(steps)


def test_it_stops_if_lost_rows_are_gone(play, monkeypatch):
    async def steps(it):
        it.mirror.kill()
        with monkeypatch.context() as patch:
            patch.setattr(protocol, "STANDBY_EXPIRY_MS", 0)
            await it.order(it.a)
            await until(lambda: not it.shop.in_outbox(), interval_s=1)
        await it.order(it.a)
        await it.b.failover(force=True)
        assert "no longer has their rows" in str(await it.relay(it.b).task)
        await accept_stops(it.b.client, "relay", "connect", "connect-offsets")
        it.relay(it.b)
        assert await it.with_last(it.b, it.shop) == it.shop.orders()[:5] + it.shop.orders()[10:]

    play(steps)


def test_a_relay_follows_a_failover_that_comes_before_its_offsets_topic_is_copied(play):
    async def steps(it):
        async def knowing_both_sites(_):
            async with connect([*it.a.cluster.servers, *it.b.cluster.servers]) as client:
                return await it.shop.relay(client)

        await it.a.admin.create_topic("orders", partitions=1)
        mirror = it.sites.mirror()
        await it.b.next_cut()
        mirror.kill()
        relay = it.sites.spawn(it.a, "relay", knowing_both_sites)
        await it.order(it.a)
        it.a.kill()
        await it.order()
        await asyncio.sleep(1)  # the relay's transaction waits for the primary, and continues at the successor
        await it.b.failover(force=True)
        await asyncio.sleep(40)
        assert not relay.task.done(), f"it has stopped: {relay.task.result()}"
        await it.order(it.b)

    play(steps, begins=False)


def test_a_drill_works_with_a_copy_of_the_database_and_leaves_the_original_alone(play):
    async def steps(it):
        await it.b.drill()
        mistaken = it.relay(it.b)
        await it.said("a clone of the database")
        await it.order(it.a)
        mistaken.kill()
        copy = Shop(shutil.copy(it.shop.path, it.shop.path.with_name("copy.db")))
        drilling = it.relay(it.b, shop=copy)
        await it.order(it.b, shop=copy)
        await it.b.end_drill()
        assert "the drill has ended" in str(await drilling.task)
        await it.order(it.a)

    play(steps)


def test_the_primary_gets_the_rows_that_a_drill_has_taken_from_a_table_without_an_owner(play):
    async def steps(it):
        it.old.kill()
        await it.b.drill()
        with closing(sqlite3.connect(it.shop.path)) as database, database:
            database.execute("DELETE FROM ottla_outbox")
        it.relay(it.b)
        await it.order(it.b)
        await asyncio.sleep(10)
        it.relay(it.a)
        await it.order(it.a)

    play(steps)


def test_a_sink_stops_once_a_drill_has_written_to_its_destination(play, tmp_path):
    def sink(client):
        settings = {"use": "files-sink", "topics": ["orders"], "directory": str(tmp_path / "lines")}
        return _Run(client, check_connector("lines", settings)).run()

    def has_written(value):
        return until(lambda: any(value in it.read_bytes() for it in tmp_path.glob("lines/orders*")), interval_s=1)

    async def steps(it):
        production = it.sites.spawn(it.a, "sink", sink)
        await has_written(b"4")
        await it.b.next_cut()
        await it.b.drill()
        await it.b.send("orders", b"777")
        it.sites.spawn(it.b, "sink", sink)
        await has_written(b"777")
        stop = await asyncio.wait_for(production.task, 2 * VERIFY_S)
        assert "a sink in a drill has written orders-0" in str(stop)

    play(steps)


@pytest.mark.nightly
def test_any_sequence_of_switches_and_failovers_relays_each_order_once(play, seed):
    async def steps(it):
        rng, (primary, standby), relays = Random(seed), (it.a, it.b), {it.a: it.old}

        async def sell():
            while True:
                await it.order(count=rng.randint(1, 3))
                await asyncio.sleep(rng.random())

        selling = asyncio.create_task(sell())
        for term in range(1, 5):
            if is_lost := rng.random() < 0.6:
                it.mirror.kill()
                await asyncio.sleep(rng.uniform(0, 10))
            await (standby.failover(force=True) if is_lost else standby.switch())
            primary, standby = standby, primary
            if primary in relays and rng.random() < 0.5:
                relays.pop(primary).kill()
            if primary not in relays and (term == 4 or rng.random() < 0.7):
                relays[primary] = it.relay(primary, rng.choice(["relay", "relay", "other"]))
            await asyncio.sleep(rng.uniform(0, 10))
            it.mirror = it.sites.mirror() if is_lost else it.mirror
            await standby.until_role("standby", term)
        selling.cancel()
        await it.order(primary)

    play(steps, seed)
