"""The topics of captured tables: their retention, their owners, empty tables, and the patterns of sinks."""

import asyncio
import json
import sqlite3
import time
from contextlib import closing, suppress

import pytest
from msgspec.structs import replace

from ottla.client import ConfigError, NotAuthorized, RecordTooLarge, connect, sync
from ottla.client.capture.captured_tables import TABLES_TOPIC, CapturedTable
from ottla.client.capture.table_headers import TableHeader
from ottla.client.testing import cluster
from ottla.common.tasks import cancel_and_wait
from ottla.connect.capture.retention import UNLIMITED, keeping_config, retention_problem
from ottla.connect.capture.table_audit import table_problems
from ottla.connect.configuration import check_connector, read_tables
from ottla.connect.preview import preview
from ottla.connect.run import make_task
from ottla.connect.tasks.sink.group_cluster import GroupCluster
from ottla.connect.tasks.sink.positions import SinkPositions
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.connect.topic_selection import TopicSelection
from ottla.connect.workers.properties import checked, is_sink, properties_of
from ottla.protocol.error_codes import ErrorCode
from tests.client.time_limit import limited
from tests.connect.tasks.harness import Appending, client, dead, drain, name, of, running, send, stored  # noqa: F401
from tests.helpers import polling
from tests.helpers.owners import described, of_streams

# ruff: noqa: F811

DAY_MS = 86_400_000
CLEANING = {
    "num_partitions": 1,
    "log_retention_check_interval_ms": 100,
    "log_cleaner_backoff_ms": 100,
    "clock_jump_grace_ms": 1,
}
LARGE = {"max.message.bytes": str(30 << 20)}
USERS = "CREATE TABLE users (id integer PRIMARY KEY); INSERT INTO users VALUES (1), (2)"


@pytest.fixture(scope="module")
def servers():
    with cluster(num_partitions=1) as nodes:
        with sync.connect(nodes) as client:
            client.admin.alter_broker_config(None, {"log.retention.ms": 9 * DAY_MS})
        yield nodes


def sqlite_source(name, file, topic, script="", **settings):
    with closing(sqlite3.connect(file)) as database:
        database.executescript(script)
    return check_connector(
        name,
        {"use": "sqlite-source", "file": str(file), "tables": "users", "append_only": True, "topic": topic} | settings,
    )


def sqlite_sink(name, file, topics, **settings):
    settings |= {"file": str(file), "table": "{table}", "create": True, "add_columns": True}
    return check_connector(name, {"use": "sqlite-sink", "topics": topics} | settings)


def rows(file, query):
    with closing(sqlite3.connect(file)) as database, suppress(sqlite3.OperationalError):
        return database.execute(query).fetchall()


async def config_of(client, topic):
    return (await client.admin.describe_topic(topic)).configs


async def latest(client, topic):
    return (await client.table(topic, latest=True).to_arrow()).to_pylist()


# --- retention --------------------------------------------------------------------------------------------------------


@limited
@pytest.mark.parametrize("form", ["rows", "debezium"])
async def test_tables_are_complete_after_months(url, database, tmp_path, monkeypatch, caplog, form):
    await database.execute(
        "CREATE TABLE docs (id int PRIMARY KEY, n int, body text); ALTER TABLE docs ALTER body SET STORAGE EXTERNAL;"
        "INSERT INTO docs SELECT g, 0, repeat('x', 9000) FROM generate_series(1, 4) g;"
        "CREATE TABLE jobs (id int PRIMARY KEY); INSERT INTO jobs VALUES (1); CREATE TABLE unused (id int PRIMARY KEY)"
    )
    source = check_connector("shop", {"use": "postgres-source", "url": url, "tables": "public.*", "format": form})
    slow, new = (sqlite_sink(sink, tmp_path / sink, "public.*", format=form) for sink in ("slow", "new"))
    time_ns = time.time_ns
    async with cluster(**CLEANING) as servers, connect(servers) as client:
        await drain(client, source)
        await drain(client, slow)
        await client.admin.alter_topic_config("public.docs", {"min.cleanable.dirty.ratio": 0})
        await database.execute("UPDATE docs SET n = 1 WHERE id = 1; DELETE FROM docs WHERE id = 2; TRUNCATE jobs")
        for days in (0, 30, 60, 90):  # a tombstone would expire in a later pass than the one that finds it
            monkeypatch.setattr(time, "time_ns", lambda days=days: time_ns() + days * DAY_MS * 10**6)
            for _ in range(8):
                await database.execute("UPDATE docs SET n = %s WHERE id = 4", [days])
            await drain(client, source)
            while sum(b"4" in record.key for record in await stored(client, "public.docs")) > 9:
                await asyncio.sleep(0.05)
        for sink in (slow, new):
            await drain(client, sink)
            copy = tmp_path / sink.name
            assert rows(copy, "SELECT id, n, length(body) FROM docs ORDER BY 1") == [
                (1, 1, 9000),
                (3, 0, 9000),
                (4, 90, 9000),
            ]
            assert rows(copy, "SELECT id FROM jobs UNION SELECT id FROM unused") == []
        assert [len(row["body"]) for row in await latest(client, "public.docs")] == [9000] * 3
        assert await latest(client, "public.jobs") == await stored(client, "public.unused") == []
    assert "were deleted" not in caplog.text


@limited
@pytest.mark.parametrize("form", ["rows", "debezium"])
async def test_an_empty_table_has_its_columns(client, name, url, database, form):
    types = ["int32", "decimal128(8, 2)"]
    await database.execute("CREATE TABLE refunds (id int PRIMARY KEY, amount numeric(8,2))")
    settings = {"use": "postgres-source", "url": url, "tables": "refunds", "topic": name, "format": form}
    await drain(client, check_connector(name, settings))
    table = await client.table(name, latest=True).to_arrow()
    assert [str(field.type) for field in table.schema if not field.name.startswith("_")] == types


def test_configs_follow_the_cluster_and_the_table():
    table = CapturedTable("t", "db", TableHeader("shop", "public", "t"), ("id",))
    unlimited = keeping_config(table, UNLIMITED)
    assert (unlimited["cleanup.policy"], unlimited["min.compaction.lag.ms"]) == ("compact", str(7 * DAY_MS))
    config = keeping_config(table, {"retention.ms": "50", "max.compaction.lag.ms": "10"})
    assert config["min.compaction.lag.ms"] == config["max.compaction.lag.ms"] == "50"
    assert retention_problem([table], config) is retention_problem([table], UNLIMITED) is None
    assert retention_problem([replace(table, key=())], {"retention.ms": "50"}) is None
    assert "retention.ms=-1" in retention_problem([table], {"retention.ms": "50", "remote.storage.enable": "true"})[1]
    assert "policy=delete retention.ms=-1" in retention_problem([replace(table, compaction_risk="why")], config)[1]


@pytest.mark.slow
@limited
async def test_a_topic_that_expires_is_reported_and_not_altered(client, name, tmp_path, caplog):
    await client.admin.create_topic(name)
    await drain(client, sqlite_source(name, tmp_path / "db", name, USERS))
    command = f"ottla topic set {name} cleanup.policy=compact min.compaction.lag.ms={9 * DAY_MS}"
    assert command in caplog.text
    assert await config_of(client, name) == LARGE
    assert command in str([each async for each in table_problems(client, samples=True)])
    await client.admin.delete_topic(TABLES_TOPIC)  # as with a source of 0.2.0
    assert command in str([each async for each in table_problems(client, samples=True)])
    await client.admin.delete_records(name, {0: 1})
    assert len(await latest(client, name)) == 1
    assert f"The first records of {name} were deleted" in caplog.text
    await drain(client, of(name, Appending()))
    assert "the first snapshot is gone" in caplog.text


@pytest.mark.slow
@limited
async def test_only_a_table_with_a_key_is_compacted(client, name, tmp_path):
    await drain(client, sqlite_source(name, tmp_path / "db", name, USERS))
    assert await config_of(client, name) == LARGE | {
        "cleanup.policy": "compact",
        "min.compaction.lag.ms": str(9 * DAY_MS),
    }
    with pytest.raises(ConfigError, match="has no primary key"):
        await drain(client, sqlite_source(name, tmp_path / "db", name, "DROP TABLE users; CREATE TABLE users (id)"))
    await drain(client, sqlite_source(f"{name}-log", tmp_path / "db", f"{name}-log"))
    assert await config_of(client, f"{name}-log") == LARGE


def documents(key, size):
    return (
        f"CREATE TABLE users (id integer {key}, body text);"
        f"INSERT INTO users VALUES (1, ''), (2, hex(randomblob({size // 2}))), (3, '')"
    )


async def ids(client, topic):
    return [json.loads(record.value)["id"] for record in await stored(client, topic)]


@pytest.mark.slow
@pytest.mark.parametrize("exists", [False, True])
@limited
async def test_a_large_row_is_written(client, name, tmp_path, exists):
    if exists:
        await client.admin.create_topic(name)
    await drain(client, sqlite_source(name, tmp_path / "db", name, documents("PRIMARY KEY", 29 << 20)))
    assert await ids(client, name) == [1, 2, 3]


async def supervised(client, source):
    """Run a source until it is idle, with the restart that follows a record above its topic's limit."""
    store = ClusterOffsetStore(client, source.name)
    for _ in range(2):
        task = make_task(client, source, store)
        work = asyncio.create_task(task.run())
        try:
            with suppress(RecordTooLarge):
                return await polling.until(polling.while_running(work, lambda task=task: task.is_idle))
        finally:
            await cancel_and_wait(work)
    raise AssertionError("the record was refused twice")


@pytest.mark.slow
@limited
async def test_a_change_that_cannot_be_written_stops_its_source(client, name, tmp_path):
    await client.admin.create_topic(name, config={"max.message.bytes": 5_000})
    source = sqlite_source(name, tmp_path / "db", name, documents("PRIMARY KEY", 20_000))
    with pytest.raises(ConfigError, match="the sinks of its table need it: the record has 20") as stop:
        await supervised(client, source)
    assert f"ottla topic set {name} max.message.bytes=" in stop.value.hint
    assert 3 not in await ids(client, name)
    await client.admin.alter_topic_config(name, {"max.message.bytes": 50_000})
    await supervised(client, source)
    assert (await ids(client, name), await dead(client, name)) == ([1, 2, 3], [])


@pytest.mark.slow
@pytest.mark.parametrize(("key", "settings"), [("", {}), ("PRIMARY KEY", {"errors.tolerance": "all"})])
@limited
async def test_a_row_is_a_dead_letter_without_a_key_or_on_request(client, name, tmp_path, key, settings):
    await client.admin.create_topic(name, config={"max.message.bytes": 5_000})
    await supervised(client, sqlite_source(name, tmp_path / "db", name, documents(key, 20_000), **settings))
    assert (await ids(client, name), len(await dead(client, name))) == ([1, 3], 1)


@pytest.mark.slow
@limited
async def test_the_topic_after_transforms_is_compacted(client, name, tmp_path):
    route = {"type": "RegexRouter", "regex": "unrouted", "replacement": name}
    settings = {f"transforms.r.{key}": value for key, value in route.items()}
    await drain(client, sqlite_source(name, tmp_path / "db", "unrouted", USERS, transforms="r", **settings))
    assert (await config_of(client, name))["cleanup.policy"] == "compact"
    assert "unrouted" not in [topic.name for topic in await client.admin.list_topics()]


@pytest.mark.slow
@limited
async def test_a_stream_of_a_tap_is_compacted(client, name, tmp_path, caplog):
    messages = [{"type": "SCHEMA", "key_properties": ["id"]}]
    messages += [{"type": "RECORD", "record": {"id": key}} for key in (1, 2, None)]
    (tmp_path / "out").write_text("".join(json.dumps(message | {"stream": name}) + "\n" for message in messages))
    settings = {"use": "singer-tap", "command": f"sh -c 'cat {tmp_path}/out'"}
    with pytest.raises(ConfigError, match="the sinks of its table need it: the record has no key"):
        await drain(client, check_connector(name, settings))
    await drain(client, check_connector(name, settings | {"errors.tolerance": "all"}))
    assert await dead(client, name) == [b'{"id":null}']
    await client.admin.alter_topic_config(name, {"cleanup.policy": "delete"})
    await client.admin.delete_records(name, {0: 1})
    assert len(await latest(client, name)) == 1
    assert f"The first records of {name} were deleted" in caplog.text


@pytest.mark.slow
@limited
async def test_a_source_works_without_the_optional_permissions(client, name, tmp_path, monkeypatch, caplog):
    async def refuse(*arguments):
        raise NotAuthorized(ErrorCode.TOPIC_AUTHORIZATION_FAILED, "User:u may not")

    monkeypatch.setattr("ottla.connect.capture.registry.current_topic_id", refuse)
    monkeypatch.setattr("ottla.connect.capture.registry.store_through_node", refuse)
    monkeypatch.setattr(type(client.admin), "topic_config", refuse)
    await drain(client, sqlite_source(name, tmp_path / "db", name, USERS))
    assert (await config_of(client, name))["min.compaction.lag.ms"] == str(7 * DAY_MS)
    assert "cannot claim its topics" in caplog.text


# --- owners -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@limited
async def test_a_topic_belongs_to_one_table(client, name, tmp_path, caplog):
    sources = [sqlite_source(name + file, tmp_path / file, name, USERS) for file in "ab"]
    errors = await asyncio.gather(*(drain(client, source) for source in sources), return_exceptions=True)
    assert errors.count(None) == 1
    owner, other = "ab" if errors[0] is None else "ba"
    with pytest.raises(ConfigError, match=f"of the source {name}{owner}"):
        await drain(client, sqlite_source(name + other, tmp_path / other, name))
    assert len(await stored(client, name)) == 2
    await drain(client, sqlite_source(f"{name}-renamed", tmp_path / owner, name))
    await drain(client, sqlite_source(name + other, tmp_path / other, name, share_topics=True))
    await latest(client, name)
    assert "Those with equal keys replace each other" in caplog.text
    await client.admin.delete_topic(TABLES_TOPIC)  # positions without claims, as 0.2.0 leaves them
    await asyncio.gather(*(drain(client, source) for source in sources))
    assert "replace those with the same keys" in caplog.text


@limited
async def test_a_table_with_another_key_needs_a_new_topic(client, name, tmp_path):
    await drain(client, sqlite_source(name, tmp_path / "db", name, USERS))
    rekeyed = "DROP TABLE users; CREATE TABLE users (id, mail PRIMARY KEY); INSERT INTO users VALUES (1, 'a')"
    source = sqlite_source(name, tmp_path / "db", name, rekeyed)
    with pytest.raises(ConfigError, match="has another key"):
        await drain(client, source)
    await client.admin.delete_topic(name)
    await drain(client, source)
    assert len(await stored(client, name)) == 1


@limited
async def test_a_refused_source_leaves_no_slot(url, database, client, name, tmp_path):
    await drain(client, sqlite_source(f"{name}-first", tmp_path / "db", name, USERS))
    await database.execute(USERS)
    with pytest.raises(ConfigError, match="share_topics"):
        await drain(
            client, check_connector(name, {"use": "postgres-source", "url": url, "tables": "users", "topic": name})
        )
    assert not (await database.execute("SELECT FROM pg_replication_slots")).rowcount


# --- patterns and empty tables ----------------------------------------------------------------------------------------


def test_patterns_match_the_worker_registry_of_an_application_only_on_purpose():
    owned = {name: of_streams("pay.words", name) for name in ("pay.words-roster", "pay.words-counts-changelog")}
    topics = described({**owned, "pay.staff-roster": {}})
    assert TopicSelection("copy", ["pay.*"]).matches(topics) == {"pay.staff-roster"}
    assert TopicSelection("copy", ["*-roster"]).matches(topics) == {"pay.words-roster", "pay.staff-roster"}


def test_patterns_match_reserved_topics_only_on_purpose():
    names = ("a.b", "axb", "order-status", "dlq.a.b", "dlq.connect-copy", "__consumer_offsets")
    configs = {name: {} for name in (*names, "connect-offsets", "connect-tables")}
    configs |= {f"g-{role}": {"owner": f"connect:g:{role}"} for role in ("configs", "offsets", "status", "work")}
    topics = described({**configs, "a.b-changelog": {"owner": "streams:a:changelog"}})
    assert TopicSelection("copy", ["*"]).matches(topics) == {"a.b", "axb", "order-status"}
    assert TopicSelection("copy", ["a.*", "*.?"]).matches(topics) == {"a.b"}
    assert TopicSelection("copy", ["dlq.*"]).matches(topics) == {"dlq.a.b"}
    assert TopicSelection("copy", [], "a.*").matches(topics) == {"a.b", "axb"}


@pytest.mark.parametrize(
    "given", [{"topics": r"a\..*"}, {"topics": [1]}, {"topics.regex": "("}, {"topics": "a", "topics.regex": "a"}]
)
def test_invalid_topics_are_refused(given):
    with pytest.raises(ConfigError):
        check_connector("copy", {"use": "files-sink", "directory": "d"} | given)


@limited
async def test_a_regular_expression_reaches_workers_and_previews(client, servers, name, tmp_path):
    (tmp_path / "c.toml").write_text(f'[c]\nuse = "{Appending.__module__}:Appending"\ntopics.regex = "{name}-[ab]"')
    properties = properties_of("c", read_tables(tmp_path / "c.toml")["c"])
    assert is_sink(properties)
    await send(client, f"{name}-a", b"1")
    assert await preview(checked("c", properties), servers, 5) == [f"{name}-a:0:0 None b'1'"]


@pytest.mark.slow
@limited
async def test_a_running_sink_follows_new_deleted_and_empty_topics(client, name, tmp_path):
    copy, file, topic = tmp_path / "copy", tmp_path / "db", f"{name}.{{table}}"
    async with running(client, sqlite_sink(f"{name}-copy", copy, f"{name}.*")) as (task, until):
        await drain(client, sqlite_source(name, file, topic, USERS))
        await until(lambda: task.records == 2)
        await drain(client, sqlite_source(name, file, topic, "CREATE TABLE late (id int PRIMARY KEY)", tables="late"))
        await until(lambda: rows(copy, "SELECT id FROM late") == [])
        await drain(client, sqlite_source(name, file, topic, "ALTER TABLE late ADD note text", tables="late"))
        await until(lambda: rows(copy, "SELECT note FROM late") == [])
        assert await stored(client, f"{name}.late") == []
        await client.admin.delete_topic(f"{name}.users")
        await drain(client, sqlite_source(name, file, topic, "INSERT INTO late VALUES (1, 'a')", tables="late"))
        await until(lambda: rows(copy, "SELECT * FROM late") == [(1, "a")])


@pytest.mark.slow
@limited
async def test_an_empty_table_that_cannot_be_created_holds_only_its_topic(client, name, tmp_path):
    copy, file, topic = tmp_path / "copy", tmp_path / "db", f"{name}.{{table}}"
    script = f"{USERS}; CREATE TABLE empty (id int PRIMARY KEY)"
    await drain(client, sqlite_source(name, file, topic, script, tables="users, empty"))
    with closing(sqlite3.connect(copy)) as database:
        database.executescript("CREATE TABLE other (id); CREATE INDEX empty ON other (id)")
    async with running(client, sqlite_sink(f"{name}-copy", copy, f"{name}.*")) as (task, until):
        await until(lambda: task.records == 2 and f"the topic {name}.empty is held" in task.progress.held)
        with closing(sqlite3.connect(copy, timeout=60)) as database:
            database.executescript("DROP INDEX empty")
        await until(lambda: rows(copy, "SELECT id FROM empty") == [] and task.is_idle)


@pytest.mark.slow
@pytest.mark.parametrize("step", ["topics", "begin", "commit"])
@limited
async def test_a_sink_continues_if_a_topic_is_deleted_while_it_joins_or_commits(client, name, monkeypatch, step):
    owner, doomed = GroupCluster if step == "topics" else SinkPositions, [f"{name}.a"]
    original, sink = getattr(owner, step), Appending()

    async def delete_first(*arguments):
        if doomed:
            await client.admin.delete_topic(doomed.pop())
        return await original(*arguments)

    monkeypatch.setattr(owner, step, delete_first)
    async with client.producer() as producer:
        for topic in "ab":
            await producer.send(f"{name}.{topic}", b"before")
        async with running(client, of(name, sink, [f"{name}.*"])) as (_, until):
            await until(lambda: sink.values)
            await producer.send(f"{name}.b", b"after")
            await until(lambda: b"after" in sink.values)
    assert not doomed


@pytest.mark.slow
@limited
async def test_a_renamed_source_stops_since_it_would_miss_deletes(client, name, url, database):
    await database.execute(USERS)
    settings = {"use": "postgres-source", "url": url, "tables": "users", "topic": name}
    await drain(client, check_connector(name, settings))
    for _ in range(2):
        with pytest.raises(ConfigError, match=f"would not replace the rows of {name}"):
            await drain(client, check_connector(f"{name}-renamed", settings))
    assert (await database.execute("SELECT FROM pg_replication_slots")).rowcount == 1
    await drain(client, check_connector(f"{name}-renamed", settings | {"share_topics": True}))
    assert len(await stored(client, name)) == 4
