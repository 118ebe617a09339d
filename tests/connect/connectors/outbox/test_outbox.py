"""The relay of the outbox, between real databases and a real cluster."""

import asyncio
import secrets
import shutil
import sqlite3
import time
import tracemalloc
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client import ConfigError, Fenced, Outbox, TopicNotFound
from ottla.client.testing import cluster
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.outbox import batches, source
from ottla.connect.connectors.outbox.batches import OutboxTable
from ottla.connect.connectors.outbox.claims import BatchClaim
from ottla.connect.connectors.outbox.urls import database_of
from ottla.connect.preview import preview
from ottla.connect.run import _Run
from ottla.connect.tasks import supervisor
from ottla.connect.tasks.dead_letters import PREFIX
from ottla.connect.tasks.source import offset_store
from ottla.connect.tasks.source.resolution import accept_stops
from ottla.connect.testing import MemoryOffsetStore, read_source
from ottla.mirror.roles import store_site
from ottla.protocol.sites import Site, Standby
from tests.client.time_limit import limited
from tests.connect.postgres_server import server
from tests.connect.servers import pgbouncer
from tests.connect.tasks.harness import client, drain, name, register, running, servers  # noqa: F401
from tests.connect.workers.running import until_answered, workers
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

# ruff: noqa: F811

POSTGRES = pytest.param("postgresql", marks=pytest.mark.real_system)
both = pytest.mark.parametrize("shop", ["sqlite", POSTGRES], indirect=True)
on_postgres = pytest.mark.parametrize("shop", [POSTGRES], indirect=True)
on_sqlite = pytest.mark.parametrize("shop", ["sqlite"], indirect=True)


class Shop:
    """An application's database. Its outbox table, its relay and its topic have one name."""

    def __init__(self, url, name):
        self.url, self.name, self.is_postgres = url, name, "://" in url
        self.outbox = Outbox(table=name, max_message_bytes=40 << 20)

    def connect(self):
        return closing((pytest.importorskip("psycopg") if self.is_postgres else sqlite3).connect(self.url))

    def create(self):
        with self.connect() as connection:
            self.outbox.create_table(connection)
        return self

    def sql(self, statement):
        with self.connect() as connection, connection:
            cursor = connection.execute(statement.replace("@", self.name))
            return cursor.fetchall() if cursor.description else []

    def send(self, *values, **more):
        with self.connect() as connection, connection:
            for value in values:
                self.outbox.send(connection, self.name, value, **more)

    def count(self):
        return self.sql("SELECT count(*) FROM @")[0][0]

    def settings(self):
        return {"use": "outbox-source", "url": self.url, "table": self.name}

    def relay(self, relay_name=None, **settings):
        return check_connector(relay_name or self.name, self.settings() | settings)


@pytest.fixture
def shop(request, tmp_path, name, monkeypatch):
    monkeypatch.setattr(source, "UNAVAILABLE_S", 0.02)
    monkeypatch.setattr(supervisor, "PAUSE_MIN_S", 0.02)
    monkeypatch.setattr(supervisor, "PAUSE_MAX_S", 0.2)
    if request.param == "sqlite":
        yield Shop(str(tmp_path / "shop.db"), name).create()
        return
    made = Shop(request.getfixturevalue("url"), name).create()
    yield made
    made.sql("DROP TABLE IF EXISTS @")


async def records(client, topic):
    with suppress(TopicNotFound):
        async with client.consumer(topic) as consumer:
            await consumer.end_offsets()
            async with client.consumer(topic, isolation="read_uncommitted") as raw:
                await until(lambda: all_ended(consumer, raw))
            return [record async for record in consumer.read_to_end()]
    return []


async def all_ended(consumer, raw):
    """A commit returns before its markers are written."""
    return await consumer.end_offsets() == await raw.end_offsets()


async def values(client, topic):
    return [record.value for record in await records(client, topic)]


@asynccontextmanager
async def supervised(client, configured):
    """Run a relay as `ottla connect run` does, with restarts. Yields a function that returns its metrics."""
    run = _Run(client, configured)
    work = asyncio.create_task(run.run())
    try:
        yield run.sample
    finally:
        work.cancel()
        await asyncio.gather(work, return_exceptions=True)


class Killed(Exception):
    """Stands for the end of the relay's process."""


async def kill_before(step, client, shop):
    """Run the relay up to a step of its first batch: "send", "commit" or "delete"."""

    async def kill(*arguments):
        raise Killed

    async def kill_in_transaction(outputs):
        await drained(outputs)
        await outputs._transaction.flush()
        raise Killed

    drained = offset_store._Outputs.drain
    target = {
        "send": (OutboxTable, "rows", kill),
        "commit": (offset_store._Outputs, "drain", kill_in_transaction),
        "delete": (OutboxTable, "delete", kill),
    }[step]
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(*target)
        with pytest.raises(Killed):
            await drain(client, shop.relay())


def numbered(count, start=0):
    return [b"%d" % number for number in range(start, start + count)]


# --- records and order ------------------------------------------------------------------------------------------------


@both
@limited
async def test_records_arrive_as_a_producer_would_send_them_and_their_rows_are_deleted(client, shop, name):
    given = [
        {"value": b"\x00\xff'%s", "key": b"%d" % number, "timestamp_ms": 1_700_000_000_000 + number}
        for number in range(20)
    ]
    given += [given[0] | {"value": None}, given[1] | {"value": b"", "headers": [("a", b"1"), ("é", None), ("a", b"")]}]
    for topic in (name, f"{name}-direct"):
        await client.admin.create_topic(topic, partitions=5, config={"retention.ms": "-1"})
    async with client.producer() as producer:
        for each in given:
            await producer.send(f"{name}-direct", **each)
            shop.send(each.pop("value"), **each)
    await drain(client, shop.relay())

    async def content(topic):
        found = sorted(await records(client, topic), key=lambda record: (record.partition, record.offset))
        return [(each.partition, each.key, each.value, each.headers, each.timestamp_ms) for each in found]

    assert len(await content(name)) == 22
    assert await content(name) == await content(f"{name}-direct")
    assert shop.count() == 0


@on_sqlite
@limited
async def test_a_new_topic_has_the_defaults_of_the_cluster(client, shop, name):
    shop.send(b"1", key=b"k")
    await drain(client, shop.relay())
    assert not (await client.admin.describe_topic(name)).configs


@both
@limited
async def test_order_is_kept_within_and_between_transactions_across_batches(client, shop, name, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_ROWS", 7)
    async with running(client, shop.relay()) as (task, until):
        for start in range(0, 100, 10):
            await asyncio.to_thread(shop.send, *numbered(10, start))
        await until(lambda: task.records >= 100 and task.is_idle)
    assert await values(client, name) == numbered(100)


@on_postgres
@limited
async def test_an_open_transaction_holds_back_nobody_and_is_not_skipped(client, shop, name):
    with shop.connect() as slow, shop.connect() as undone:
        shop.outbox.send(slow, name, b"first id")
        shop.outbox.send(undone, name, b"rolled back")
        shop.send(b"first commit")
        await drain(client, shop.relay())
        assert await values(client, name) == [b"first commit"]
        shop.send(b"claimed")
        await kill_before("delete", client, shop)
        slow.commit()  # its id is below those of a batch that is about to be deleted
    await drain(client, shop.relay())
    assert await values(client, name) == [b"first commit", b"claimed", b"first id"]


# --- kills and reused ids ---------------------------------------------------------------------------------------------


@both
@pytest.mark.parametrize("step", ["send", "commit", "delete"])
@limited
async def test_a_kill_at_any_step_loses_and_repeats_nothing(client, shop, name, step):
    shop.send(*numbered(3))
    await kill_before(step, client, shop)
    assert shop.count() == 3
    shop.send(b"3")
    await drain(client, shop.relay())
    assert (await values(client, name), shop.count()) == (numbered(4), 0)


@both
@pytest.mark.parametrize("how", ["emptied", "dropped"])
@limited
async def test_a_stored_position_matches_no_row_that_reuses_an_id(client, shop, name, how):
    shop.send(b"0", b"1")
    await kill_before("delete", client, shop)
    emptying = "TRUNCATE @ RESTART IDENTITY" if shop.is_postgres else "DELETE FROM @"
    shop.sql(emptying if how == "emptied" else "DROP TABLE @")
    shop.create().send(b"2", b"3")
    assert shop.sql("SELECT id FROM @ ORDER BY id") == [(1,), (2,)]
    await drain(client, shop.relay())
    assert await values(client, name) == numbered(4)


@on_sqlite
@limited
async def test_a_database_that_is_restored_under_the_relay_loses_no_new_row(client, shop, name, tmp_path):
    shop.send(b"in the backup")
    await kill_before("send", client, shop)
    shutil.copy(shop.url, tmp_path / "backup.db")
    shop.send(b"after it")
    async with running(client, shop.relay()) as (task, until):
        await until(lambda: task.records == 2 and task.is_idle)
        Shop(str(tmp_path / "backup.db"), name).send(b"after the restore")
        (tmp_path / "backup.db").rename(shop.url)
        await until(lambda: task.records == 4 and task.is_idle)
    assert await values(client, name) == [b"in the backup", b"after it", b"in the backup", b"after the restore"]


@on_sqlite
@limited
async def test_a_job_runs_once_and_not_early_although_the_relay_was_killed_in_its_transaction(client, shop, name):
    due_s = time.time() + 1
    shop.send(b"later", delay_s=1)
    shop.send(b"now")
    await kill_before("commit", client, shop)
    await drain(client, shop.relay())
    shop.send(b"last", delay_s=1.1)
    await drain(client, shop.relay())
    async with client.consumer(name, isolation="read_uncommitted") as consumer:
        assert [record.value async for record in consumer.read_to_end()].count(b"later") == 2
    ran = []
    async with client.queue(name, group=name) as queue:
        async for job in queue:
            ran.append(job.value)
            assert job.value == b"now" or time.time() >= due_s - 0.001
            if {b"last", b"later"} <= set(ran):
                break
    assert sorted(ran) == [b"last", b"later", b"now"]


# --- two relays -------------------------------------------------------------------------------------------------------


@both
@pytest.mark.parametrize("step", ["rows", "delete"])
@limited
async def test_a_frozen_relay_holds_back_no_successor_and_does_no_harm_when_it_wakes(
    servers, client, shop, name, step, monkeypatch
):
    is_frozen, thawed, original = asyncio.Event(), asyncio.Event(), getattr(OutboxTable, step)

    async def freeze_once(table, batch):
        result = await original(table, batch) if step == "rows" else None
        if not is_frozen.is_set():
            is_frozen.set()
            await thawed.wait()
        return result if step == "rows" else await original(table, batch)

    monkeypatch.setattr(OutboxTable, step, freeze_once)
    shop.send(b"0", b"1")
    async with ottla.connect(servers) as other, running(other, shop.relay()) as (_, old_until):
        await is_frozen.wait()
        shop.send(b"2")
        await drain(client, shop.relay())
        shop.send(b"3")
        thawed.set()
        with pytest.raises(Fenced):
            await old_until(lambda: False)
    await drain(client, shop.relay())
    assert await values(client, name) == numbered(4)


@both
@limited
async def test_a_relay_waits_for_the_batch_of_one_with_another_name(client, shop, name):
    shop.send(b"0")
    await kill_before("delete", client, shop)
    shop.send(b"1")
    async with running(client, shop.relay(f"{name}-renamed")) as (task, until):
        await until(lambda: f"the relay connect-{name} to finish its batch" in task.progress.waiting)
        assert (task.records, task.is_idle) == (0, False)
        await drain(client, shop.relay())
        await until(lambda: task.is_idle)
    assert await values(client, name) == numbered(2)


@both
@pytest.mark.parametrize("step", ["send", "commit", "delete"])
@limited
async def test_a_relay_finishes_the_batch_of_a_stopped_one(client, shop, name, step, monkeypatch):
    monkeypatch.setattr(source, "TAKEOVER_S", 0)
    shop.send(b"0")
    await kill_before(step, client, shop)
    shop.send(b"1")
    await drain(client, shop.relay(f"{name}-renamed"))
    assert (await values(client, name), shop.count()) == (numbered(2), 0)


@on_sqlite
@limited
async def test_a_relay_that_wakes_after_a_takeover_is_fenced(client, shop, name, monkeypatch):
    is_frozen, thawed, original = asyncio.Event(), asyncio.Event(), OutboxTable.rows

    async def freeze_once(table, batch):
        rows = await original(table, batch)
        if not is_frozen.is_set():
            is_frozen.set()
            await thawed.wait()
        return rows

    monkeypatch.setattr(OutboxTable, "rows", freeze_once)
    monkeypatch.setattr(source, "TAKEOVER_S", 0)
    shop.send(b"0")
    async with running(client, shop.relay()) as (old, until):
        await is_frozen.wait()
        await drain(client, shop.relay(f"{name}-other"))
        thawed.set()
        with pytest.raises(Fenced):
            await until(lambda: old.records)
    assert await values(client, name) == [b"0"]


@both
@limited
async def test_relays_with_different_names_take_turns(client, shop, name, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_ROWS", 5)
    async with running(client, shop.relay()), running(client, shop.relay(f"{name}-other")) as (_, until):
        await asyncio.to_thread(shop.send, *numbered(100))
        await until(lambda: shop.count() == 0)
    assert await values(client, name) == numbered(100)


@on_postgres
@limited
async def test_concurrent_claims_make_one_batch(shop, name):
    tables = [source._table_at(shop.url, name) for _ in range(2)]
    shop.send(b"0")
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"

    async def claim(number):
        while True:
            with suppress(batches.Unavailable):
                return await tables[number].claim(BatchClaim(number + 1, "relay"))

    with shop.connect() as blocking:
        blocking.execute(f"SELECT FROM {name} FOR UPDATE")
        claims = [asyncio.create_task(claim(0))]
        await until(lambda: shop.sql(waiting) == [(1,)])
        shop.send(b"1")
        claims.append(asyncio.create_task(claim(1)))
        await until(lambda: shop.sql(waiting) == [(2,)])
    first, second = await asyncio.gather(*claims)
    assert first == second
    assert shop.sql("SELECT DISTINCT batch FROM @ WHERE batch > 0") == [(first.batch,)]
    for table in tables:
        await table.close()


@on_postgres
@limited
async def test_keeping_rows_needs_no_further_privilege_and_an_unrelated_cluster_needs_consent(client, shop, name):
    shop.sql("CREATE ROLE @ LOGIN; GRANT USAGE ON SCHEMA public TO @; GRANT SELECT, UPDATE, DELETE ON @ TO @")
    relay = shop.relay(url=shop.url.replace("tester", name))
    async with cluster(transaction_state_log_num_partitions=1) as own, ottla.connect(own) as primary:
        site = await store_site(primary, Site(standbys=(Standby("other", int(time.time() * 1000)),)))
        shop.send(*numbered(3))
        await drain(primary, relay)
        assert shop.count() == 3
        assert await preview(relay, "", 10) == ["There is nothing to read yet."]
        await store_site(primary, Site(site.version))
        await drain(primary, relay)
        assert shop.sql("SELECT value FROM @") == [(None,)]
    shop.send(b"3")
    with pytest.raises(ConfigError, match="unrelated cluster"):
        await drain(client, relay)
    await accept_stops(client, name, "connect", "connect-offsets")
    await drain(client, relay)
    assert await values(client, name) == [b"3"]
    shop.sql("DROP OWNED BY @; DROP ROLE @")


# --- outages and refusals ---------------------------------------------------------------------------------------------


@both
@limited
async def test_it_waits_for_its_table_and_says_so(client, shop, name):
    shop.sql("DROP TABLE @")
    async with running(client, shop.relay()) as (task, until):
        await until(lambda: f"the table {name}, which Outbox.create_table" in task.progress.waiting)
        shop.create().send(b"0")
        await until(lambda: task.records == 1 and task.is_idle)
        assert not task.progress.waiting


@on_sqlite
@limited
async def test_it_waits_for_its_file_and_for_a_writer(client, shop, name, monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.outbox.sqlite.BUSY_MS", 10)
    later = Path(shop.url).with_name("later.db")
    async with running(client, shop.relay(url=str(later))) as (task, until):
        await until(lambda: f"the file {later}" in task.progress.waiting)
        shop.send(b"0")
        with shop.connect() as writer:
            shop.outbox.send(writer, name, b"rolled back")
            later.symlink_to(shop.url)
            await until(lambda: "a lock on" in task.progress.waiting)
        await until(lambda: task.records == 1 and task.is_idle)


@on_postgres
@limited
async def test_a_role_that_may_not_delete_waits_and_repeats_nothing(client, shop, name):
    shop.sql("CREATE ROLE @ LOGIN; GRANT USAGE ON SCHEMA public TO @; GRANT SELECT, UPDATE ON @ TO @")
    relay = shop.relay(url=shop.url.replace("tester", name))
    shop.send(b"0")
    for _ in range(2):
        async with running(client, relay) as (task, until):
            await until(lambda: f"SELECT, UPDATE and DELETE on {name} for {name}" in task.progress.waiting)
        shop.send(b"more")
    shop.sql("GRANT DELETE ON @ TO @; ALTER TABLE @ ENABLE ROW LEVEL SECURITY")
    async with running(client, relay) as (task, until):
        await until(lambda: "row-level security" in task.progress.waiting)
        shop.sql("ALTER TABLE @ DISABLE ROW LEVEL SECURITY")
        await until(lambda: task.is_idle)
    assert await values(client, name) == [b"0", b"more", b"more"]
    shop.sql("DROP OWNED BY @; DROP ROLE @")


@on_sqlite
@limited
async def test_a_trigger_that_keeps_the_rows_makes_it_wait(client, shop):
    shop.sql("CREATE TRIGGER keep BEFORE DELETE ON @ BEGIN SELECT RAISE(IGNORE); END")
    shop.send(b"0")
    async with running(client, shop.relay()) as (task, until):
        await until(lambda: "trigger" in task.progress.waiting)
        assert task.records == 1


@pytest.mark.real_system
@on_sqlite
@limited
async def test_it_continues_after_its_connection_was_ended_and_after_a_crash_of_the_server(client, shop, name):
    with server("synchronous_commit=off") as own:
        shop = Shop(own.url, name).create()
        async with supervised(client, shop.relay()) as sample:
            shop.send(b"0")
            await until(lambda: shop.count() == 0)
            shop.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'ottla'")
            shop.send(b"1")
            await until(lambda: shop.count() == 0)
            await asyncio.to_thread(own.stop, crashes=True)
            await until(lambda: sample().restarts > 2 and sample().lag_seconds > 0)
            await asyncio.to_thread(own.start)
            shop.send(b"2")
            await until(lambda: shop.count() == 0)
    assert await values(client, name) == numbered(3)


@on_sqlite
@limited
async def test_rows_stay_and_the_lag_grows_while_the_cluster_is_down(shop, name):
    async with (
        cluster(num_partitions=1) as own,
        ottla.connect(own) as client,
        supervised(client, shop.relay()) as sample,
    ):
        shop.send(b"0")
        await until(lambda: shop.count() == 0)
        await asyncio.to_thread(own.kill, 1)
        shop.send(b"1", b"2")
        await until(lambda: sample().lag_seconds > 0.2)
        assert shop.count() == 2
        await asyncio.to_thread(own.start, 1)
        await until(lambda: shop.count() == 0 and sample().lag_seconds == 0)
        assert await values(client, name) == numbered(3)


@on_sqlite
@pytest.mark.parametrize(("size", "headers"), [(20_000, 0), (9_850, 10)])
@limited
async def test_a_record_that_is_too_large_is_a_dead_letter(client, shop, name, size, headers):
    await client.admin.create_topic(name, config={"max.message.bytes": "10000"})
    shop.send(b"0")
    shop.send(bytes(size), headers=[("h", b"")] * headers)
    shop.send(b"1")
    async with supervised(client, shop.relay()):
        await until(lambda: shop.count() == 0)
    assert await values(client, name) == numbered(2)
    assert await values(client, f"dlq.connect-{name}") == [bytes(size)]


@on_sqlite
@limited
async def test_a_row_that_the_sdk_has_not_written_stops_the_relay_or_is_a_dead_letter(client, shop, name):
    shop.send(b"0", b"bad topic", b"own topic", b"bad headers")
    shop.sql("UPDATE @ SET topic = 'a b' WHERE id = 2")
    shop.sql("UPDATE @ SET topic = 'connect-offsets' WHERE id = 3")
    shop.sql("UPDATE @ SET headers = x'c1' WHERE id = 4")
    with pytest.raises(ConfigError, match="a topic name consists of"):
        await drain(client, shop.relay(**{"errors.tolerance": "none"}))
    assert shop.count() == 4
    await drain(client, shop.relay())
    assert await values(client, name) == [b"0"]
    dead = await records(client, f"dlq.connect-{name}")
    assert [each.value for each in dead] == [b"bad topic", b"own topic", b"bad headers"]
    assert b"headers is invalid" in dict(dead[2].headers)[f"{PREFIX}exception.message"]


@both
@pytest.mark.parametrize("transforms", [[], ["copy:copy"]])
@limited
async def test_rows_that_the_broker_refuses_are_dead_letters(client, shop, name, transforms, caplog):
    await client.admin.create_topic(
        name, config={"cleanup.policy": "compact", "message.timestamp.before.max.ms": 10**9}
    )
    shop.send(*numbered(4), key=b"k")
    shop.send(b"no key")
    shop.send(b"old", key=b"k", timestamp_ms=10**12)
    shop.send(*numbered(5, 4), key=b"k")
    shop.sql("UPDATE @ SET topic = '@-other' WHERE id = 11")
    await drain(client, shop.relay(transforms=transforms))
    assert await values(client, name) + await values(client, f"{name}-other") == numbered(9)
    assert await values(client, f"dlq.connect-{name}") == [b"no key", b"old"]
    assert "a retry does not help" not in caplog.text


@on_sqlite
@limited
async def test_a_job_whose_delay_outlasts_the_retention_is_a_dead_letter(client, shop, name):
    await client.admin.create_topic(name, config={"retention.ms": 3_600_000})
    shop.send(b"soon", delay_s=60)
    shop.send(b"too late", delay_s=7200)
    await drain(client, shop.relay())
    assert (await values(client, name), await values(client, f"dlq.connect-{name}")) == ([b"soon"], [b"too late"])


@both
@limited
async def test_a_topic_that_cannot_be_written_holds_only_its_rows(client, shop, name, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_ROWS", 4)
    field = {"name": "n", "type": "int"}
    await register(client, f"{name}-other", field)
    shop.send(*(b'{"n": %d}' % number for number in range(12)))
    shop.sql("UPDATE @ SET topic = '@-other' WHERE id > 10")
    async with running(client, shop.relay(use_schema=True)) as (task, until):
        await until(lambda: task.records == 2 and f"the topic {name}, whose rows stay" in task.progress.waiting)
        assert not task.is_idle
        await register(client, name, field)
        await until(lambda: task.is_idle)
    assert [value[5] // 2 for value in await values(client, name)] == list(range(10))


@on_sqlite
@limited
async def test_rows_stay_while_their_topic_cannot_be_created(shop, name, caplog):
    async with cluster(auto_create_topics_enable=False) as own, ottla.connect(own) as client:
        await client.admin.create_topic("other")
        shop.send(b"0", b"1")
        shop.sql("UPDATE @ SET topic = 'other' WHERE id = 2")
        async with supervised(client, shop.relay()):
            await until(lambda: f"no topic {name}" in caplog.text and shop.count() == 1)
            await client.admin.create_topic(name)
            await until(lambda: shop.count() == 0)
        assert await values(client, name) == [b"0"]


@on_sqlite
@limited
async def test_rows_stay_while_the_relay_may_not_write_their_topic(shop, name, caplog, tmp_path):
    password, secret = "a long enough password", tmp_path / "cluster.key"
    secret.write_text(secrets.token_hex(32))
    secret.chmod(0o600)
    async with cluster(secret_file=str(secret)) as own:
        async with ottla.connect(own) as first:
            await first.admin.add_user("admin", password, is_super=True)
        async with ottla.connect(own, user="admin", password=password) as admin:
            await admin.admin.add_user("relay", password)
            await admin.admin.set_security_mode("on", plain_text=True)
            await admin.admin.grant("relay", "all", ["topic:connect-offsets", f"transactional-id:connect-{name}"])
            shop.send(b"0")
            async with ottla.connect(own, user="relay", password=password) as client, supervised(client, shop.relay()):
                await until(lambda: f"topic:{name}" in caplog.text)
                assert shop.count() == 1
                await admin.admin.grant("relay", "all", f"topic:{name}")
                await until(lambda: shop.count() == 0)
            assert await values(admin, name) == [b"0"]


@both
@limited
async def test_a_backlog_of_large_rows_needs_bounded_memory(shop, monkeypatch):
    monkeypatch.setattr(batches, "BATCH_BYTES", 1 << 20)
    shop.send(*[bytes(400_000)] * 100)
    sizes = []

    class Forgetting(MemoryOffsetStore):
        @asynccontextmanager
        async def begin(self):
            async with super().begin() as outputs:
                yield outputs
                sizes.append(len(outputs.records))
                outputs.records = []

    relay = shop.relay().make()
    tracemalloc.start()
    try:
        await read_source(relay, Forgetting())
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (sum(sizes), max(sizes)) == (100, 3)
    assert peak < 15 << 20


# --- ways to run it ---------------------------------------------------------------------------------------------------


@both
@limited
async def test_a_preview_changes_nothing(shop, name):
    shop.send(b"0", key=b"k")
    before = shop.sql("SELECT * FROM @")
    assert await preview(shop.relay(), "", 10) == [f"{name} k 0"]
    assert shop.sql("SELECT * FROM @") == before
    assert "would wait for the table other" in (await preview(shop.relay(table="other"), "", 10))[0]


@on_sqlite
@limited
async def test_with_use_schema_the_relay_encodes_by_the_schema_of_the_topic(client, shop, name):
    await register(client, name, {"name": "number", "type": "int"})
    shop.send(b'{"number": 1}')
    await drain(client, shop.relay(use_schema=True))
    assert [value[5:] for value in await values(client, name)] == [b"\2"]


@on_postgres
@limited
async def test_it_works_behind_a_transaction_pooler(client, shop, name):
    with pgbouncer(shop.url) as pooled:
        behind = Shop(pooled, name)
        async with running(client, behind.relay()) as (task, until):
            for value in numbered(10):
                await asyncio.to_thread(behind.send, value)
            await until(lambda: task.records == 10 and task.is_idle)
    assert await values(client, name) == numbered(10)


@on_sqlite
async def test_a_worker_runs_it_also_if_its_first_record_is_too_large(servers, client, shop, name, tmp_path):
    shop.send(bytes(2 << 20), b"0")
    with workers(servers, tmp_path, 1) as (worker,):
        assert "error_code" not in worker.ask("PUT", f"/connectors/{name}/config", shop.settings())
        until_answered(lambda: shop.count() == 0, worker.said)
    assert await values(client, name) == [b"0"]
    assert await values(client, f"dlq.connect-{name}") == [bytes(2 << 20)]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("postgres://u@h/d?sslmode=require", "postgresql://u@h/d?sslmode=require"),
        ("postgresql+asyncpg://u@h/d?ssl=require", "postgresql://u@h/d?sslmode=require"),
        ("postgis://u@h:1/d", "postgresql://u@h:1/d"),
        ("shop.db", Path("shop.db")),
        ("sqlite:///my%20shop.db?timeout=5", Path("my shop.db")),
        ("sqlite+aiosqlite:////data/shop.db", Path("/data/shop.db")),
    ],
)
def test_urls_are_read_as_applications_spell_them(given, expected):
    check_connector("relay", {"use": "outbox-source", "url": given})
    found = database_of(given)
    assert (found if isinstance(found, Path) else found.reveal()) == expected


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"url": "mysql://u@h/d"}, "not with 'mysql'"),
        ({"url": "sqlite://:memory:"}, "in memory"),
        ({"url": "host=h dbname=d"}, "neither a URL nor a path"),
        ({"url": "postgresql+psycopg://u:written@h/d"}, "contains a secret"),
        ({"url": "postgresql+psycopg://u:${env:SHOP_PASSWORD}@h/d"}, "urlencode"),
        ({"url": "shop.db", "table": "a b"}, "table is"),
    ],
)
def test_wrong_settings_are_refused(settings, message, monkeypatch):
    monkeypatch.setenv("SHOP_PASSWORD", "with/slash")
    with pytest.raises(ConfigError, match=message):
        check_connector("relay", {"use": "outbox-source", **settings}).make()
