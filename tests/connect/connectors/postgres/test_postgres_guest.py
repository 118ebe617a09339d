"""postgres-source does no harm to the server that it reads, and never hides a gap."""

import asyncio
import os
import signal
import subprocess

import pytest

from ottla.client import ConfigError
from ottla.client.capture.table_headers import KEY, NULLS, OBSOLETE, TABLE, TRUNCATE, header, parse_table
from ottla.connect.configuration import check_connector
from ottla.connect.tasks.encoding import position_value, unit_key
from ottla.connect.tasks.source.task import SourceTask
from ottla.connect.tasks.transforms import masked_input_fields
from ottla.connect.testing import MemoryOffsetStore
from tests.client.time_limit import limited
from tests.connect.connectors.postgres.sessions import THINGS, session
from tests.connect.postgres_server import server
from tests.helpers import polling

LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 200) n)"


@pytest.fixture(autouse=True)
def _quick(monkeypatch):
    for name, value in (("stream.CHECK_S", 0.02), ("stream.REPORT_S", 0.02), ("source.REPORT_S", 0.02)):
        monkeypatch.setattr(f"ottla.connect.connectors.postgres.{name}", value)
    monkeypatch.setattr("ottla.connect.connectors.postgres.publication.FREE_S", 60.0)  # for a slow WAL sender to end


class Reading:
    """A source with its ledger, which can be started again and again."""

    def __init__(self, url, name="shop", **settings):
        self.name, self.offset_store = name, MemoryOffsetStore()
        self.settings = {"use": "postgres-source", "url": url, "tables": "things", "topic": "{table}", **settings}

    def make(self):
        source = (configured := check_connector(self.name, self.settings)).make()
        source.fields_masked_by_transforms = masked_input_fields(configured.transforms)
        return source

    async def __aenter__(self):
        self.task = SourceTask(
            self.make(), self.offset_store, self._write_dead_letters, poll_interval_s=0.01, quiet_commit_s=0
        )
        self.running = asyncio.create_task(self.task.run())
        return self

    async def __aexit__(self, *error):
        self.running.cancel()
        await asyncio.wait([self.running])
        _ = self.running.cancelled() or self.running.exception()

    def _write_dead_letters(self, outputs, bad):
        raise AssertionError(bad)

    async def until(self, condition):
        await polling.until(polling.while_running(self.running, condition), interval_s=0.005)

    async def has(self, expected, topic="things"):
        await self.until(lambda: self.table(topic) == expected and self.task.is_idle)

    async def waits_for(self, text):
        await self.until(lambda: text in self.task.progress.waiting)

    async def refusal(self):
        with pytest.raises(ConfigError) as raised:
            async with self:
                await self.until(lambda: False)
        return str(raised.value)

    async def position(self):
        return (await self.offset_store.positions())[unit_key("", "")]

    def table(self, topic="things"):
        """Return the rows of the newest generation, as lists of their values."""
        rows, generation = {}, 0
        for record in (each for each in self.offset_store.records if each.topic == topic):
            if (newer := parse_table(header(record.headers, TABLE)).generation) != generation:
                rows, generation = {}, newer
            rows[record.key] = record.json
        return sorted(list(row.values()) for row in rows.values() if row is not None)


async def value(database, query):
    return (await (await database.execute(query)).fetchone())[0]


async def drop_slots(database):
    while (await database.execute("SELECT FROM pg_replication_slots")).rowcount:
        await database.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active")


# --- a safe guest ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("definition", "cause"),
    [
        ("TABLE things (id int PRIMARY KEY DEFERRABLE, note text)", "DEFERRABLE"),
        ("TABLE things (id int PRIMARY KEY, note text); CREATE TABLE old () INHERITS (things)", "old has no primary"),
        ("UNLOGGED TABLE things (id int PRIMARY KEY, note text)", "unlogged"),
        ("TABLE things (id int PRIMARY KEY, note text); ALTER TABLE things REPLICA IDENTITY NOTHING", "does not log"),
        ("TABLE base (id int, note text); CREATE VIEW things AS TABLE base", "is no table"),
    ],
)
@limited
async def test_a_table_is_refused_before_anything_is_changed(definition, cause, url, database):
    await database.execute(f"CREATE {definition}; CREATE TABLE good (id int PRIMARY KEY)")
    assert cause in await Reading(url, tables="good, things").refusal()
    assert not (await database.execute("SELECT FROM pg_publication UNION SELECT FROM pg_replication_slots")).rowcount
    await database.execute("UPDATE things SET note = 'works'")


@limited
async def test_a_table_that_loses_its_key_leaves_the_publication_and_is_copied_again_later(url, database):
    await database.execute(THINGS)
    async with Reading(url) as source:
        await source.has([[1, "early"]])
        await database.execute("ALTER TABLE things DROP CONSTRAINT things_pkey")
        await source.waits_for("public.things has no primary key")
        await database.execute("UPDATE things SET id = 2; ALTER TABLE things ADD PRIMARY KEY (id)")
        await source.has([[2, "early"]])


@limited
async def test_a_generated_column_with_the_full_identity_does_not_break_updates(url, database):
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, twice int GENERATED ALWAYS AS (2 * id) STORED)")
    await database.execute("ALTER TABLE things REPLICA IDENTITY FULL; INSERT INTO things VALUES (1)")
    async with Reading(url) as plain, Reading(url, "all", slot="all", generated_columns=True) as whole:
        await asyncio.gather(plain.has([[1]]), whole.has([[1, 2]]))
        await database.execute("UPDATE things SET id = 4")
        await asyncio.gather(plain.has([[4]]), whole.has([[4, 8]]))


@limited
async def test_a_reader_uses_an_administrators_publication_as_it_is(url, database):
    if database.info.server_version < 150_000:
        pytest.skip("not offered: filters need PostgreSQL 15")
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, note text, salary int)")
    await database.execute("INSERT INTO things VALUES (1, 'early', 100), (-1, 'filtered', 100)")
    await database.execute("CREATE PUBLICATION ottla FOR TABLE things (id, note) WHERE (id > 0)")
    await database.execute("CREATE ROLE reader LOGIN REPLICATION; GRANT USAGE ON SCHEMA public TO reader")
    await database.execute("ALTER ROLE reader SET default_transaction_read_only = on")
    await database.execute("GRANT SELECT (id, note) ON things TO reader; CREATE TABLE more (id int PRIMARY KEY)")
    published = "SELECT array_agg((oid, prattrs, prqual)::text) FROM pg_publication_rel"
    before = await value(database, published)
    async with Reading(url.replace("tester@", "reader@")) as source:
        await source.has([[1, "early"]])
        await database.execute("INSERT INTO things VALUES (2, 'late', 200), (-2, 'filtered', 200)")
        await source.has([[1, "early"], [2, "late"]])
    await database.execute("GRANT SELECT ON more TO reader")
    source.settings["tables"] = "things, more"
    assert "the publication ottla does not have public.more" in await source.refusal()
    assert await source.make().remove()
    assert await value(database, published) == before
    assert await value(database, "SELECT count(*) FROM pg_replication_slots") == 0


@limited
async def test_sources_with_the_default_slot_do_not_disturb_each_other(url, database):
    await database.execute(f"{THINGS}; CREATE TABLE more (id int PRIMARY KEY); INSERT INTO more VALUES (7)")
    async with Reading(url) as first:
        await first.has([[1, "early"]])
    assert await Reading(url, "never-ran").make().remove()
    assert await Reading(url, "never-ran", slot="ottla").make().remove()
    assert "belong to the source 'shop'" in await Reading(url, "third", slot="ottla").refusal()
    async with Reading(url, "Second one", tables="more") as second:
        await second.has([[7]], "more")
    slots = [(await each.position())["slot"] for each in (first, second)]
    assert slots[0] == "ottla"
    assert slots[1].startswith("ottla_second_one")
    assert await second.make().remove()
    await database.execute("INSERT INTO things VALUES (2, 'late')")
    async with first:
        await first.has([[1, "early"], [2, "late"]])
    assert await value(database, "SELECT array_agg(slot_name::text) FROM pg_replication_slots") == ["ottla"]


@limited
async def test_the_slot_of_another_program_is_not_taken(url, database):
    await database.execute(f"{THINGS}; CREATE PUBLICATION theirs FOR TABLE things")
    await database.execute("SELECT pg_create_logical_replication_slot('theirs', 'pgoutput')")
    before = await value(database, "SELECT confirmed_flush_lsn::text FROM pg_replication_slots")
    await database.execute("UPDATE things SET note = 'unread'")
    assert "another source or program may need it" in await Reading(url, slot="theirs").refusal()
    assert await value(database, "SELECT confirmed_flush_lsn::text FROM pg_replication_slots") == before


@limited
async def test_a_slot_for_failover_stays_one_after_a_reset(url, database):
    await database.execute(THINGS)
    source = Reading(url, failover=True)
    if database.info.server_version < 170_000:
        assert "failover needs PostgreSQL 17" in await source.refusal()
        return
    for _ in range(2):
        async with source:
            await source.until(lambda: source.task.is_idle)
        assert await value(database, "SELECT failover FROM pg_replication_slots")
        source.offset_store.stored.clear()
        source.settings["failover"] = False


@limited
async def test_the_position_of_many_tables_is_stored_in_parts(url, database):
    names = [f"t{number}" for number in range(30)]
    await database.execute(
        "".join(f"CREATE TABLE {it} (id int PRIMARY KEY); INSERT INTO {it} VALUES (1);" for it in names)
    )
    async with Reading(url, tables=names) as source:
        await source.until(lambda: source.task.is_idle)
        before = dict(source.offset_store.stored)
        await database.execute("INSERT INTO t3 VALUES (2)")
        await source.has([[1], [2]], "t3")
    assert [len(each) < 200 for key, each in source.offset_store.stored.items() if each is not before[key]] == [True]
    await database.execute("ALTER TABLE t7 ADD n int DEFAULT 5")
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert [topic for topic, _, _ in source.offset_store.seen[30:]] == ["t3", "t7"]


@limited
async def test_a_row_that_sinks_cannot_have_is_whole_although_values_are_omitted(url, database):
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, n int, body text) PARTITION BY RANGE (id)")
    async with Reading(url, unchanged_columns="omit") as source:
        await source.has([])
    await database.execute(f"CREATE TABLE part (LIKE things INCLUDING ALL); INSERT INTO part VALUES (1, 0, {LARGE})")
    await database.execute("ALTER TABLE things ATTACH PARTITION part DEFAULT; UPDATE things SET n = 1")
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert all("body" in record.json for record in source.offset_store.records)
    await database.execute("UPDATE things SET n = 2")
    source.offset_store.stored[unit_key("", "")] = position_value({**await source.position(), "obsolete": True})
    async with source:
        await source.until(lambda: source.task.is_idle and source.offset_store.records[-1].json["n"] == 2)
    assert "body" in source.offset_store.records[-1].json


@limited
async def test_values_for_a_schema_have_their_unchanged_columns(url, database):
    await database.execute(f"{THINGS}; ALTER TABLE things ADD body text; UPDATE things SET body = {LARGE}")
    body = await value(database, "SELECT body FROM things")
    async with Reading(url, unchanged_columns="omit", use_schema=True) as source:
        await source.has([[1, "early", body]])
        await database.execute("UPDATE things SET note = 'late'")
        await source.until(lambda: len(source.offset_store.records) == 2)
    assert source.table() == [[1, "late", body]]


@pytest.mark.real_system
@limited
async def test_the_server_can_shut_down_without_ending_the_source_first(monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.postgres.stream.CHECK_S", 1000.0)  # so no query fails meanwhile
    monkeypatch.setattr("ottla.connect.connectors.postgres.stream.ADVANCE_S", 1000.0)
    with server() as postgres:
        async with session(postgres.url) as database:
            await database.execute(THINGS)
        async with Reading(postgres.url) as source:
            await source.has([[1, "early"]])
            async with session(postgres.url) as database:
                await database.execute("CREATE TABLE other AS SELECT 1")
            await asyncio.to_thread(postgres.stop)
            assert "database system is shut down" in (postgres.data / "log").read_text()


@pytest.mark.real_system
@limited
async def test_the_server_can_shut_down_while_nothing_can_be_stored():
    with server() as postgres:
        async with session(postgres.url) as database:
            await database.execute(THINGS)
        made = Reading(postgres.url, timeout_s=1000).make()
        await made.open()
        items = made.read("", None)
        while not isinstance(await anext(items), list):  # then the source is not resumed, and nothing is confirmed
            pass
        await asyncio.to_thread(postgres.stop)
        await items.aclose()
        await made.close()
        assert "database system is shut down" in (postgres.data / "log").read_text()


@pytest.mark.parametrize("kind", ["walsender", "client backend"])
@limited
async def test_a_silent_server_is_noticed(kind, url, database):
    await database.execute(THINGS)
    async with Reading(f"{url}?application_name=frozen", timeout_s=30) as source:
        await source.has([[1, "early"]])
        named = f"SELECT pid FROM pg_stat_activity WHERE application_name = 'frozen' AND backend_type = '{kind}'"
        process = await value(database, f"{named} ORDER BY backend_start DESC")
        made = source.task._source
        for connection in (made._session, made._replication):  # only now, since a busy server may start slowly
            assert connection._timeout_s == 30
            connection._timeout_s = 1.5
        await made._session.execute("SELECT")  # waits for a statement that still has the long timeout
        os.kill(process, signal.SIGSTOP)
        try:
            with pytest.raises(TimeoutError, match="PostgreSQL has"):
                await source.running
        finally:
            os.kill(process, signal.SIGCONT)


@limited
async def test_only_a_transaction_that_writes_to_an_added_table_delays_its_copy(url, database):
    await database.execute(f"{THINGS}; CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (LIKE a INCLUDING ALL)")
    await database.execute("INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)")
    async with session(url, autocommit=False) as other:
        await other.execute("INSERT INTO things VALUES (0, 'undone')")
        async with Reading(url) as source:
            await source.waits_for("all that were open when the slot was created")
            await other.rollback()
            await source.has([[1, "early"]])
        await other.execute("INSERT INTO a VALUES (2)")
        source.settings["tables"] = "things, a, b"
        async with source:
            await source.waits_for(f"process {other.info.backend_pid}, which writes to public.a")
            await source.until(lambda: source.table("b") == [[1]])
            await other.commit()
            await source.has([[1], [2]], "a")


@limited
async def test_the_options_of_the_url_are_kept(url, database):
    await database.execute(f"{THINGS}; CREATE ROLE nobody_at_all")
    assert "may not read" in await Reading(f"{url}?options=-c%20role%3Dnobody_at_all").refusal()


# --- positions -------------------------------------------------------------------------------------------------------


@limited
async def test_a_slot_that_was_made_again_is_a_gap_and_a_reset_replaces_all_rows(url, database):
    await database.execute(f"{THINGS}; CREATE TABLE more (id int PRIMARY KEY); INSERT INTO more VALUES (1)")
    async with Reading(url, tables="things, more") as source:
        await asyncio.gather(source.has([[1, "early"]]), source.has([[1]], "more"))
    await drop_slots(database)
    await database.execute("UPDATE things SET id = 2; DELETE FROM more")
    await database.execute("SELECT pg_create_logical_replication_slot('ottla', 'pgoutput')")
    assert "so changes are missing. The slot was recreated" in await source.refusal()
    source.offset_store.stored.clear()
    async with source:
        await asyncio.gather(source.has([[2, "early"]]), source.has([], "more"))


@limited
async def test_a_migration_during_the_start_after_a_reset_is_no_failure(url, database, monkeypatch):
    from ottla.connect.connectors.postgres.snapshot import SnapshotReader

    await database.execute(THINGS)
    async with Reading(url) as source:
        await source.has([[1, "early"]])
    sample = SnapshotReader.sample

    async def migrated(*arguments):
        await database.execute("ALTER TABLE things RENAME note TO remark; UPDATE things SET remark = 'late'")
        return await sample(*arguments)

    monkeypatch.setattr(SnapshotReader, "sample", migrated)
    source.offset_store.stored.clear()
    async with source:
        await source.has([[1, "late"]])


@pytest.mark.real_system
@pytest.mark.parametrize("is_behind", [False, True])
@limited
async def test_a_failover_continues_only_if_the_new_primary_has_all_that_was_read(is_behind):
    with server() as primary:
        async with session(primary.url) as database:
            await database.execute(THINGS)
            async with Reading(primary.url) as source:
                await source.has([[1, "early"]])
            with server(copy_of=primary) as standby:
                standby.stop()
                await asyncio.to_thread(_copy_slot, primary, standby)
                if not is_behind:
                    standby.start()
                await database.execute("INSERT INTO things VALUES (2, 'late')")
                async with source:
                    await source.has([[1, "early"], [2, "late"]])
                if is_behind:
                    (standby.data / "db" / "postgresql.auto.conf").write_text("")
                    standby.start()
                async with session(standby.url) as other:
                    read = (await source.position())["lsn"]
                    while not is_behind and await value(other, f"SELECT pg_last_wal_replay_lsn() < '{read}'"):
                        await asyncio.sleep(0.01)
                    await other.execute("SELECT pg_promote()")
                    await other.execute("CREATE TABLE other AS SELECT generate_series(1, 9999); SELECT pg_switch_wal()")
                    await other.execute("INSERT INTO things VALUES (3, 'new')")
                source.settings["url"] = standby.url
                if is_behind:
                    assert "lacks changes that the source has read" in await source.refusal()
                else:
                    async with source:
                        await source.has([[1, "early"], [2, "late"], [3, "new"]])


def _copy_slot(primary, standby):
    """Give a stopped standby the slots and the log of its primary, as cluster managers do."""
    for part in ("pg_replslot", "pg_wal"):
        command = ["cp", "-a", "--no-clobber", f"{primary.data}/db/{part}/.", f"{standby.data}/db/{part}"]
        subprocess.run(command, check=False, capture_output=True)


@limited
async def test_a_position_of_another_server_is_refused(url, database):
    await database.execute(THINGS)
    async with Reading(url) as source:
        await source.has([[1, "early"]])
    source.offset_store.stored[unit_key("", "")] = position_value({**await source.position(), "system": "1"})
    assert "belongs to another server" in await source.refusal()


@limited
async def test_a_released_position_keeps_its_slot_and_the_bytes_of_its_records(url, database):
    await database.execute(
        f"CREATE TABLE things (id int PRIMARY KEY, n int, body text); INSERT INTO things VALUES (1, 0, {LARGE})"
    )
    await database.execute("CREATE PUBLICATION ottla FOR TABLE things")
    lsn = await value(database, "SELECT lsn::text FROM pg_create_logical_replication_slot('ottla', 'pgoutput')")
    changes = "INSERT INTO things VALUES (2); UPDATE things SET id = 3 WHERE id = 2; INSERT INTO things VALUES (4)"
    await database.execute(f"{changes}; UPDATE things SET n = 1 WHERE id = 1")
    source = Reading(url)
    source.offset_store.stored[unit_key("", "")] = position_value(
        {"lsn": lsn, "copied": {"public.things": True}, "rows": 3}
    )
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert source.offset_store.seen == [
        ("things", b"4", b'{"id":4,"n":null,"body":null}'),
        ("things", b"1", b'{"id":1,"n":1}'),
    ]
    await database.execute("CREATE TABLE more (id int PRIMARY KEY); INSERT INTO more VALUES (1)")
    source.settings["tables"] = "things, more"
    async with source:  # the publication is its own
        await source.has([[1]], "more")
    assert (await source.position())["slot"] == "ottla"


# --- tables and columns ----------------------------------------------------------------------------------------------


@limited
async def test_patterns_follow_tables_that_come_and_go(url, database, caplog):
    await database.execute(f"{THINGS}; CREATE TABLE things_log (line text)")
    assert "things_log has no primary key" in await Reading(url, tables="thing*").refusal()
    async with Reading(url, tables="thing*", exclude_tables="*_log") as source:
        await source.has([[1, "early"]])
        await database.execute('CREATE TABLE "things ü" (id int); INSERT INTO "things ü" VALUES (1)')
        await source.waits_for("things ü has no primary key")
        await database.execute('UPDATE "things ü" SET id = 2; ALTER TABLE "things ü" ADD PRIMARY KEY (id)')
        await source.has([[2]], "things__")
        await database.execute('CREATE TABLE "things é" (id int PRIMARY KEY)')
        await source.waits_for("things é would have the topic of public.things ü")
        await database.execute('DROP TABLE "things é", things')
        await source.until(lambda: "no longer reads public.things:" in caplog.text)
        await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
        await source.has([])


@limited
async def test_an_excluded_column_reaches_no_topic_even_after_it_is_renamed(url, database):
    await database.execute(f"{THINGS}; ALTER TABLE things REPLICA IDENTITY FULL")
    assert "exclude_columns matches nothing" in await Reading(url, exclude_columns="things.not").refusal()
    assert "letter case" in await Reading(url, exclude_columns="*.*.Note").refusal()
    assert "misspelled" in await Reading(url, exclude_tables="thnigs*").refusal()
    for fields, form, problem in (("remark", "rows", "closest name is note"), ("note", "debezium", "exclude_columns")):
        mask = {"transforms": ["m"], "transforms.m.type": "MaskField$Value", "transforms.m.fields": f"later?,{fields}"}
        refusal = await Reading(url, format=form, **mask).refusal()
        assert f"names {fields}" in refusal
        assert problem in refusal
    assert "exclude_tables matches nothing" in await Reading(url, exclude_tables="thing").refusal()
    assert "in the primary key" in await Reading(url, exclude_columns="*.*.id").refusal()
    async with Reading(url, exclude_columns="things.note", format="debezium") as source:
        await source.until(lambda: source.offset_store.records)
        await database.execute("UPDATE things SET note = 'early, too'")
        await source.until(lambda: len(source.offset_store.records) == 2)
        await database.execute("ALTER TABLE things RENAME note TO remark; UPDATE things SET remark = 'early again'")
        with pytest.raises(ConfigError, match=r"was renamed to public\.things\.remark"):
            await source.running
    assert "early" not in repr(source.offset_store.records)
    assert "note" not in repr(source.offset_store.records)


@pytest.mark.parametrize(
    "migration",
    [
        "ALTER TABLE things RENAME note TO old; UPDATE things SET old = 'early'; ALTER TABLE things RENAME old TO note",
        "CREATE TABLE kid (PRIMARY KEY (id)) INHERITS (things); INSERT INTO kid VALUES (2, 'early')",
        "ALTER TABLE things RENAME TO things_2",
    ],
)
@limited
async def test_an_excluded_column_stays_excluded_under_other_names(migration, url, database):
    await database.execute(THINGS)
    async with Reading(url, tables="things*", exclude_columns="things.note") as source:
        await source.has([[1]])
    await database.execute(migration)
    if "things_2" in migration:
        assert "was renamed to public.things_2.note" in await source.refusal()
    else:
        async with source:
            await source.until(lambda: source.task.is_idle)
        assert len(source.offset_store.records) > 1
    assert "early" not in repr(source.offset_store.records)


@pytest.mark.parametrize(
    ("publication", "before", "after"),
    [
        ("ALL TABLES", "TABLE things SET UNLOGGED", "TABLE things SET LOGGED"),
        ("TABLES IN SCHEMA public", "TABLE things SET SCHEMA away", "TABLE away.things SET SCHEMA public"),
        ("TABLE things", "PUBLICATION ottla SET (publish = 'insert')", "PUBLICATION ottla SET (publish = 'delete')"),
        ("TABLE things", "PUBLICATION ottla DROP TABLE things", "PUBLICATION ottla ADD TABLE things"),
    ],
)
@limited
async def test_a_time_in_which_changes_were_not_published_is_no_gap(publication, before, after, url, database):
    if "SCHEMA" in publication and database.info.server_version < 150_000:
        pytest.skip("not offered: publications of schemas need PostgreSQL 15")
    await database.execute(f"{THINGS}; CREATE SCHEMA IF NOT EXISTS away; CREATE PUBLICATION ottla FOR {publication}")
    async with Reading(url) as source:
        await source.has([[1, "early"]])
    await database.execute("VACUUM FULL things")
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert len(source.offset_store.records) == 1
    await database.execute(f"ALTER {before}")
    await database.execute(f"DELETE FROM {'away.' * ('away' in before)}things; ALTER {after}")
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert source.table() == []


@limited
async def test_a_partition_that_was_loaded_while_it_was_unlogged_is_copied(url, database):
    await database.execute("CREATE TABLE things (id int PRIMARY KEY) PARTITION BY RANGE (id)")
    async with Reading(url) as source:
        await source.has([])
    await database.execute("CREATE UNLOGGED TABLE part PARTITION OF things DEFAULT; INSERT INTO things VALUES (1)")
    await database.execute("ALTER TABLE part SET LOGGED")
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert source.table() == [[1]]


@limited
async def test_a_table_is_copied_again_if_a_type_within_a_type_is_altered(url, database):
    await database.execute("CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN moods AS mood[]")
    await database.execute("CREATE TYPE pair AS (n int, moods moods); CREATE TABLE things (id int PRIMARY KEY, v pair)")
    await database.execute("INSERT INTO things VALUES (1, '(5,{sad})')")
    async with Reading(url) as source:
        await source.has([[1, "(5,{sad})"]])
        await database.execute("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'")
        await source.has([[1, "(5,{blue})"]])
        await database.execute("ALTER TYPE pair DROP ATTRIBUTE n")
        await source.has([[1, "({blue})"]])


@limited
async def test_another_topic_or_format_gets_all_rows(url, database):
    await database.execute(THINGS)
    source = Reading(url)
    for settings in ({}, {"topic": "new"}, {"format": "debezium"}, {}):
        source.settings |= settings
        async with source:
            await source.until(lambda: source.task.is_idle)
    found = [(each.topic, header(each.headers, TRUNCATE) is None) for each in source.offset_store.records]
    assert found == [("things", True), *[("new", False), ("new", True)] * 2]


@limited
async def test_a_new_label_copies_one_table_again(url, database):
    await database.execute(f"{THINGS}; CREATE TABLE more (id int PRIMARY KEY); INSERT INTO more VALUES (1)")
    source = Reading(url, tables="things, more")
    for label, counts in ((None, [1, 1]), ("a", [1, 2]), ("a", [1, 2]), ("b", [1, 3])):
        source.settings["snapshots"] = {"more": label} if label else {}
        async with source:
            await source.until(lambda: source.task.is_idle)
        assert [
            [topic for topic, _, _ in source.offset_store.seen].count(each) for each in ("things", "more")
        ] == counts
    source.settings |= {"snapshots": {"more": "c"}, "snapshots_replace": True}
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert [header(record.headers, TRUNCATE) for record in source.offset_store.records[4:]] == [b"", None]


@pytest.mark.parametrize(
    ("migration", "copied"),
    [
        ("ALTER TABLE things ADD color text", None),
        ("ALTER TABLE things DROP mood, ALTER note SET DEFAULT 'x'", None),
        ("ALTER TYPE mood ADD VALUE 'new'", None),
        ("VACUUM FULL things", None),
        ("ALTER TABLE things ADD color text DEFAULT 'red'", [1, "early", "sad", "red"]),
        ("ALTER TABLE things ALTER note TYPE text USING upper(note)", [1, "EARLY", "sad"]),
        ("ALTER TABLE things ALTER id TYPE int USING id + 5", [6, "early", "sad"]),
        ("ALTER TABLE things DROP note; ALTER TABLE things ADD note text", [1, "sad", None]),
        ("ALTER TYPE mood RENAME VALUE 'sad' TO 'blue'", [1, "early", "blue"]),
    ],
)
@limited
async def test_a_table_is_copied_again_only_if_a_migration_changes_its_rows(migration, copied, url, database):
    await database.execute(f"{THINGS}; CREATE TYPE mood AS ENUM ('sad'); ALTER TABLE things ADD mood mood")
    await database.execute("UPDATE things SET mood = 'sad'")
    async with Reading(url) as source:
        await source.has([[1, "early", "sad"]])
    await database.execute(migration)
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert source.table() == [copied or [1, "early", "sad"]]
    assert (len(source.offset_store.records) == 1) == (copied is None)


@pytest.mark.parametrize("kind", ["numeric", "float4", "float8", "amount"])
@limited
async def test_a_key_with_several_notations_is_refused_until_it_has_a_scale(kind, url, database):
    await database.execute("DROP DOMAIN IF EXISTS amount; CREATE DOMAIN amount AS numeric")
    await database.execute(f'CREATE TABLE things (n int, "Id" {kind}, PRIMARY KEY (n, "Id"))')
    await database.execute("INSERT INTO things VALUES (1, 1.5)")
    source = Reading(url)
    refusal = await source.refusal()
    assert "one row may have two keys" in refusal
    await database.execute(refusal[refusal.index("ALTER TABLE") :].replace("PRECISION, SCALE", "9, 2"))
    async with source:
        await source.has([[1, 1.5]])


@limited
async def test_a_stored_position_with_notations_continues_and_the_repair_begins_a_generation(url, database):
    await database.execute("CREATE TABLE things (id numeric(3,1) PRIMARY KEY); INSERT INTO things VALUES (1)")
    async with Reading(url) as source:
        await source.has([[1]])
    position = await source.position()
    position["tables"]["public.things"] |= {"has_respelled_key": True, "deleted_notations": [["0", "2"]]}  # of 0.5.0
    source.offset_store.stored[unit_key("", "")] = position_value(position)
    await database.execute("ALTER TABLE things ALTER id TYPE numeric; UPDATE things SET id = 1.00")
    async with source:
        await source.waits_for("the repair of public.things: the key column id")
        await database.execute("ALTER TABLE things ALTER id TYPE numeric(9,3)")
        await source.until(lambda: source.offset_store.seen[-1][1] == b"1.000" and source.task.is_idle)
    assert source.table() == [[1]]
    assert sum(header(record.headers, TRUNCATE) is not None for record in source.offset_store.records) == 1


@limited
async def test_invalid_text_stops_the_source_with_a_remedy(url, database):
    await database.execute("CREATE DATABASE bytes ENCODING 'SQL_ASCII' LOCALE 'C' TEMPLATE template0")
    url = f"{url.rpartition('/')[0]}/bytes"
    try:
        async with session(url, client_encoding="UTF8") as other:
            invalid = r"UPDATE things SET note = convert_from('\xff', 'SQL_ASCII')"
            await other.execute(f"{THINGS}; {invalid}")
            source = Reading(url)
            assert "public.things has text that is not UTF-8" in await source.refusal()
            await other.execute("UPDATE things SET note = 'valid'")
            async with source:
                await source.has([[1, "valid"]])
            await other.execute(invalid)
            assert "ottla connect resolve" in await source.refusal()
    finally:
        await drop_slots(database)
        await database.execute("DROP DATABASE bytes WITH (FORCE)")


@limited
async def test_a_new_partition_repeats_no_row_and_an_attached_one_only_its_own(url, database, caplog):
    await database.execute("CREATE TABLE things (id int PRIMARY KEY) PARTITION BY RANGE (id)")
    async with Reading(url) as source:
        await source.has([])
        await database.execute(
            "CREATE TABLE low PARTITION OF things FOR VALUES FROM (0) TO (9); INSERT INTO things VALUES (1)"
        )
        await source.has([[1]])
        await database.execute(
            "CREATE TABLE high (id int PRIMARY KEY); INSERT INTO high VALUES (10);"
            "ALTER TABLE things ATTACH PARTITION high FOR VALUES FROM (9) TO (99)"
        )
        await source.has([[1], [10]])
    assert len(source.offset_store.records) == 2
    await database.execute("DROP TABLE low")
    source.settings["migrations"] = "warn"
    async with source:
        await source.until(lambda: source.task.is_idle)
    assert len(source.offset_store.records) == 2
    assert "does not copy public.things again, so its topic may differ: a partition was detached" in caplog.text


@limited
async def test_headers_name_the_key_the_types_and_what_values_cannot_express(url, database):
    await database.execute("CREATE DOMAIN doc AS jsonb; CREATE DOMAIN flag AS bool; CREATE DOMAIN number AS int")
    await database.execute(
        "CREATE TABLE things (a int, b inet, doc doc, flag flag, n number, price numeric(5,2), body text, "
        "PRIMARY KEY (b, a) INCLUDE (n))"
    )
    inserted = f"INSERT INTO things VALUES (1, '10.0.0.1', 'null', true, 5, 1, {LARGE})"
    await database.execute(inserted)
    async with Reading(url) as source:
        await source.until(lambda: source.task.is_idle)
    await database.execute(f"UPDATE things SET a = 2; TRUNCATE things; {inserted}; UPDATE things SET n = 5")
    async with source:
        await source.until(lambda: source.task.is_idle)
    copied, gone, moved, truncated, new, updated = source.offset_store.records
    assert copied.key == gone.key == new.key == '["1","10.0.0.1"]'
    assert copied.value == new.value == updated.value
    assert copied.value.startswith('{"a":1,"b":"10.0.0.1","doc":null,"flag":true,"n":"5","price":1.00,"body":"c4')
    assert {header(each.headers, KEY) for each in source.offset_store.records} == {b'["a","b"]'}
    assert {header(each.headers, NULLS) for each in (copied, moved, new, updated)} == {b'["doc"]'}
    assert [each for each in source.offset_store.records if header(each.headers, OBSOLETE) is not None] == [moved]
    assert [each for each in source.offset_store.records if header(each.headers, TRUNCATE) is not None] == [truncated]
    first, second = (parse_table(header(each.headers, TABLE)) for each in (copied, new))
    assert (first.truncated, second.truncated, first.generation < second.generation) == (False, True, True)
    assert list(first.columns.values()) == ["integer", "inet", "jsonb", "boolean", "integer", "numeric(5,2)", "text"]


@limited
async def test_items_are_limited_in_bytes(url, database, monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.postgres.snapshot.BYTES", 20_000)
    monkeypatch.setattr("ottla.connect.connectors.postgres.replication.BYTES_MAX", 20_000)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, n int, body text)")
    filled = f"INSERT INTO things SELECT i, 0, CASE WHEN i > 9 THEN {LARGE} END FROM generate_series(1, 60) i"
    await database.execute(filled)
    made, sizes, count = Reading(url).make(), [], 0
    await made.open()
    items = made.read("", None)
    for statement in (
        "SELECT",
        "UPDATE things SET n = 1",
        f"DELETE FROM things WHERE id < 0; {filled.replace('SELECT i,', 'SELECT -i,')}",
    ):
        await database.execute(statement)
        count += 60
        while sum(map(len, sizes)) < count:
            if isinstance(item := await anext(items), list):
                sizes.append(
                    [len(each.value) for entry in item for each in (entry if hasattr(entry, "keys") else [entry])]
                )
    await items.aclose()
    await made.close()
    assert max(map(sum, sizes)) < 30_000
    assert sum(size > 6_000 for each in sizes for size in each) == 3 * 51


@limited
async def test_a_key_whose_operators_are_in_another_schema_is_copied_in_its_order(url, database, monkeypatch):
    monkeypatch.setattr("ottla.connect.connectors.postgres.snapshot.ROWS", 1)
    await database.execute("CREATE SCHEMA extensions; CREATE EXTENSION citext SCHEMA extensions")
    try:
        await database.execute('CREATE TABLE things (id extensions.citext COLLATE "C" PRIMARY KEY)')
        await database.execute("INSERT INTO things VALUES ('a'), ('B'), ('c')")
        async with Reading(url) as source:
            await source.until(lambda: source.task.is_idle)
        assert [record.key for record in source.offset_store.records] == ["a", "B", "c"]
    finally:
        await database.execute("DROP SCHEMA extensions CASCADE")
