"""A shop on two secured clusters of three real nodes goes through a drill, two switches and a failover.

    TESTS_NIGHTLY=1 pytest -s tests/mirror/test_shop.py

prints how long each switch has paused a producer and the relay. PostgreSQL is the judge.
"""

import asyncio
import itertools
import json
import os
import re
import secrets
import sqlite3
import subprocess
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, asynccontextmanager, closing
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.reports.mirrors import read_state
from ottla.common.tasks import cancel_and_wait
from ottla.mirror.roles import read_site
from tests.connect.postgres_server import server
from tests.helpers.polling import until
from tests.processes.harness import Cluster

pytestmark = [pytest.mark.nightly, pytest.mark.real_system]

OTTLA = str(Path(sys.executable).with_name("ottla"))
PROGRAMS = str(Path(__file__).with_name("shop_programs.py"))
RELAY = """
[relay]
use = "outbox-source"
url = "${env:SHOP_URL}"
"""
CONNECTORS = """
[capture]
use = "postgres-source"
url = "${env:SHOP_URL}"
tables = ["orders"]

[report]
use = "postgres-sink"
url = "${env:SHOP_URL}"
topics = ["public.orders"]
table = "report"
create = true

[archive]
use = "sqlite-sink"
file = "archive.db"
topics = ["orders"]
table = "archive"
"""


class Shop(AsyncExitStack):
    def __init__(self, directory, url):
        super().__init__()
        self.directory, self.url, self.programs, self.clients = directory, url, {}, {}
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("OTTLA_")}
        self.environment |= {"HOME": str(directory), "XDG_CONFIG_HOME": str(directory), "SHOP_URL": url}

    # --- processes ----------------------------------------------------------------------------------------------------

    def write(self, name, text):
        (path := self.directory / name).write_text(text)
        path.chmod(0o600)
        return str(path)

    def start(self, name, sites, *command, **environment):
        environment["OTTLA_SERVERS"] = ",".join(each for site in sites for each in site.servers)
        with (self.directory / f"{name}.log").open("ab") as log:
            process = subprocess.Popen(
                command, cwd=self.directory, env=self.environment | environment, stdout=log, stderr=log
            )
        self.callback(end, process)
        return process

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()

    async def command(self, site, *words):
        before = len(self.log("commands"))
        code = await asyncio.to_thread(self.start("commands", [site], OTTLA, *words).wait)
        assert code == 0, self.log("commands")[before:]
        return self.log("commands")[before:]

    async def start_sites(self):
        password = secrets.token_hex(16)
        key, password_file = self.write("key", secrets.token_hex(32)), self.write("password", password)
        options = "--secret-file", key, "--admin-password-file", password_file, "--set", "disk.ballast.bytes=0"
        options += "--set", "offsets.topic.num.partitions=3", "--set", "transaction.state.log.num.partitions=3"
        self.write("commands.log", "")
        for name in "ab":
            (self.directory / name).mkdir()
        self.a, self.b = [
            await self.enter_async_context(Cluster(self.directory / name, 3, *options, kafka=True)) for name in "ab"
        ]
        await self.command(self.a, "login", self.a.servers[0], "--user", "admin", "--password-file", "password", "-y")
        ca = self.write("ca.pem", await self.command(self.a, "cert", "ca"))
        self.environment |= {"OTTLA_USER": "admin", "OTTLA_PASSWORD_FILE": password_file, "OTTLA_CA": ca}
        for site in (self.a, self.b):
            client = ottla.connect(site.servers, user="admin", password=password, ca=ca)
            client.cluster.follows = False
            self.clients[site] = await self.enter_async_context(client)
        login = '[login]\nuser = "admin"\npassword_file = "password"\n[tls]\nca = "ca.pem"\n'
        self.write("mirror.toml", f'from = "{self.a.kafka_servers}"\n{login}')

    async def open(self):
        admin, both = self.clients[self.a].admin, [self.a, self.b]
        for topic in ("orders", "counts", "probe", "ledger"):
            await admin.create_topic(topic, partitions=2, config={"key.index": topic == "ledger"})
        await admin.set_queue("bookers", ordered=True)
        with self.database() as database:
            database.execute("CREATE TABLE orders (id serial PRIMARY KEY)")
            database.execute("CREATE TABLE report (id int PRIMARY KEY)")
            ottla.Outbox().create_table(database)
        self.archive("CREATE TABLE archive (id INTEGER PRIMARY KEY)")
        self.mirror = self.start("mirror", [self.b], OTTLA, "mirror", "run", "mirror.toml")
        await self.next_cut(self.b)  # until then the addresses are those of unrelated clusters
        for name, command in {
            "relay": (OTTLA, "connect", "run", self.write("relay.toml", RELAY)),
            "worker": (OTTLA, "connect", "start", "--http", "127.0.0.1:0"),
            "streams": (OTTLA, "streams", "run", PROGRAMS, "--http", "off"),
            "service": (sys.executable, "-P", PROGRAMS),
        }.items():
            self.programs[name] = self.start(name, both, *command)
        await until(lambda: "REST" in self.log("worker"), interval_s=0.5)
        await self.command(self.a, "connect", "apply", self.write("connectors.toml", CONNECTORS), "-y")

    async def next_cut(self, standby):
        client, began_ms = self.clients[standby], time.time() * 1000

        async def is_taken():
            cut = (await read_site(client)).role == "standby" and (await read_state(client, "main")).state.cut
            return cut and cut.time_ms > began_ms

        await until(is_taken, explain=lambda: self.log("mirror"), interval_s=1)

    # --- orders -------------------------------------------------------------------------------------------------------

    def database(self, url=None):
        return pytest.importorskip("psycopg").connect(url or self.url)

    def archive(self, statement):
        with closing(sqlite3.connect(self.directory / "archive.db", timeout=60)) as database:
            return [number for (number,) in database.execute(statement)]

    def ids(self, table, url=None):
        with self.database(url) as database:
            return [number for (number,) in database.execute(f"SELECT id FROM {table} ORDER BY id")]

    def order(self, url=None):
        with self.database(url) as database:
            (number,) = database.execute("INSERT INTO orders DEFAULT VALUES RETURNING id").fetchone()
            ottla.Outbox(key=str, value=dict).send(database, "orders", {"id": number}, key=customer(number))

    @asynccontextmanager
    async def selling(self):
        async def sell():
            while True:
                self.order()
                await asyncio.sleep(0.3)

        selling = asyncio.create_task(sell())
        try:
            yield
            assert not selling.done(), selling.result()
        finally:
            await cancel_and_wait(selling)

    # --- the judge ----------------------------------------------------------------------------------------------------

    async def records(self, site, topic):
        async with self.clients[site].consumer(topic, start="earliest") as consumer:
            return [(each.key.decode(), json.loads(each.value)) async for each in consumer.read_to_end()]

    async def ids_in(self, site, topic):
        """Return the orders of one customer after another, each in the order of the topic."""
        return sorted((value["id"] for _, value in await self.records(site, topic)), key=customer)

    async def differences(self, site):
        ended = {name: self.log(name)[-2000:] for name, each in self.programs.items() if each.poll() is not None}
        assert not ended, ended
        orders = self.ids("orders")
        if (report := self.ids("report")) != orders:  # its topic may not exist yet
            return {"report": report}
        in_order = sorted(orders, key=customer)
        pairs = {
            "orders": (await self.ids_in(site, "orders"), in_order),
            "ledger": (await self.ids_in(site, "ledger"), in_order),
            "capture": (sorted(await self.ids_in(site, "public.orders")), orders),
            "counts": (dict(await self.records(site, "counts")), Counter(map(customer, orders))),
            "archive": (self.archive("SELECT id FROM archive ORDER BY id"), orders),
        }
        return {name: pair for name, pair in pairs.items() if pair[0] != pair[1]}

    async def check(self, site):
        self.order()
        await until(lambda: self.differences(site), accept=lambda found: not found, interval_s=2)

    def backlog_s(self):
        with self.database() as database:
            (oldest_ms,) = database.execute("SELECT min(timestamp_ms) FROM ottla_outbox WHERE batch IS NULL").fetchone()
        return time.time() - oldest_ms / 1000 if oldest_ms else 0

    def acknowledgements(self):
        return [float(each) for each in re.findall(r"acknowledged (\S+)\n", self.log("service"))]

    # --- events -------------------------------------------------------------------------------------------------------

    async def drill(self, postgres):
        await self.next_cut(self.b)
        async with self.selling():
            await self.command(self.b, "mirror", "drill", "-y")
            wrong = self.write("mistaken.toml", RELAY + CONNECTORS.partition("[report]")[0])
            mistaken = self.start("mistaken", [self.b], OTTLA, "connect", "run", wrong)
            await until(lambda: self.log("mistaken").count("a clone of the database") >= 2, interval_s=0.5)
            end(mistaken)
        with server(copy_of=postgres) as copy:
            copy.run("pg_ctl", "promote")
            self.order(copy.url)
            relay = self.start("drill", [self.b], OTTLA, "connect", "run", "relay.toml", SHOP_URL=copy.url)
            wanted = sorted(self.ids("orders", copy.url), key=customer)
            await until(lambda: self.ids_in(self.b, "orders"), accept=wanted.__eq__, interval_s=1)
            end(relay)
        await self.command(self.b, "mirror", "drill", "--end", "-y")
        await self.check(self.a)

    async def switch(self, site):
        await self.next_cut(site)
        first = len(self.acknowledgements()) - 1
        async with self.selling():
            waits, switching = [], asyncio.create_task(self.command(site, "mirror", "switch", "-y"))
            await until(lambda: waits.append(self.backlog_s()) or (switching.done() and not waits[-1]), interval_s=0.5)
            await switching
        ended_s = time.time()
        await self.check(site)
        await until(lambda: self.acknowledgements()[-1] > ended_s, interval_s=0.5)
        pause_s = max(after - before for before, after in itertools.pairwise(self.acknowledgements()[first:]))
        print(f"\nThe switch has paused a producer for {pause_s:.1f} s, and the relay for {max(waits):.1f} s.")

    async def fail_over(self):
        await self.next_cut(self.b)
        end(self.mirror)  # so that the failover surely loses an order that all programs have seen
        await self.check(self.a)
        async with self.selling():
            for node in self.a:
                await node.kill()
            await self.command(self.b, "mirror", "failover", "-y")
            for sink in ("report", "archive"):
                await until(lambda sink=sink: f"ottla connect resolve {sink}" in self.log("worker"), interval_s=1)
                await self.command(self.b, "connect", "resolve", sink, "-y")
            await self.a.start()
            self.mirror = self.start("mirror", [self.b], OTTLA, "mirror", "run", "mirror.toml")
            await self.next_cut(self.a)
        await self.check(self.b)


def customer(order):
    return f"customer-{order % 5}"


def end(process):
    process.terminate()
    try:
        process.wait(30)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


async def test_a_shop_has_each_order_once_after_a_drill_two_switches_and_a_failover(tmp_path):
    with server() as postgres:
        async with Shop(tmp_path, postgres.url) as shop:
            await shop.start_sites()
            await shop.open()
            await shop.check(shop.a)
            await shop.drill(postgres)
            await shop.switch(shop.b)
            await shop.switch(shop.a)
            await shop.fail_over()
            await shop.next_cut(shop.a)
            assert not await shop.differences(shop.a)
            print(f"Both sites have each of {len(shop.ids('orders'))} orders once.")
