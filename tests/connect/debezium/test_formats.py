"""Each format of records reaches each destination with the values that the source database has.

Debezium and Kafka Connect's JsonConverter write the events and the flattened rows, and confluent-kafka serializes the
others. It needs java, OTTLA_DEBEZIUM_JARS, PostgreSQL and OpenSearch.
"""

import asyncio
import json
import os
import shutil
import sqlite3
from contextlib import closing
from decimal import Decimal
from typing import NamedTuple
from urllib.request import Request, urlopen

import pyarrow.parquet
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import cluster
from ottla.connect import Bad
from ottla.connect.configuration import check_connector
from ottla.connect.preview import preview
from tests.client.time_limit import SECONDS_MAX, limited
from tests.connect.debezium import formats
from tests.connect.debezium.engine import Settings, debezium
from tests.connect.debezium.formats import FIRST, KEYS, SERIALIZED, TABLE
from tests.connect.lake import Lake
from tests.connect.postgres_server import binaries, postgres
from tests.connect.servers import opensearch
from tests.connect.tasks.harness import running
from tests.manual.pages import COMMAND, ROOT, Reader, blocks_of
from tests.tables.judge import sql

pytestmark = pytest.mark.real_system
psycopg = pytest.importorskip("psycopg", reason="psycopg is not installed")

CONVERTERS = {"json": lambda *arguments: arguments[-1], "avro": formats.in_avro, "registered": formats.in_json_schema}
CAPTURED = [f"{converter}_{shape}" for converter in CONVERTERS for shape in ("event", "flat")]
FORMATS = [*CAPTURED, *SERIALIZED]
FLATTEN = {"transforms": "flat", "transforms.flat.type": "io.debezium.transforms.ExtractNewRecordState"}
TOASTED = "(id int PRIMARY KEY, n int, body text, data bytea, doc jsonb)"
LONG = "repeat('a', 3000)"


class Source(NamedTuple):
    url: str
    servers: object
    counts: dict[str, int]  # of the records in each topic


def select(url, query):
    with psycopg.connect(url, row_factory=psycopg.rows.dict_row) as database:
        return database.execute(query).fetchall()


async def capture(url, database, directory):
    """Return the rows before a deletion, and the records that Debezium writes with and without flattening."""
    settings, tables = Settings("precise", has_schemas=True, intervals="numeric"), ("things", "toasted")
    async with (
        debezium(url, settings, directory / "event", tables, {"slot.name": "event"}) as event,
        debezium(url, settings, directory / "flat", tables, {"slot.name": "flat"} | FLATTEN) as flat,
    ):
        readers = {"event": event, "flat": flat}
        records = {shape: [await read() for _ in range(5)] for shape, read in readers.items()}  # the snapshot
        rows = select(url, "TABLE things ORDER BY id")
        database.execute(f"UPDATE things SET big = big WHERE id = {FIRST}; DELETE FROM things WHERE id = {FIRST + 3}")
        database.execute("UPDATE toasted SET n = 2")
        for shape, read in readers.items():
            while not records[shape][5:] or not records[shape][-1].topic.endswith("toasted"):
                records[shape].append(await read())
    return rows, records


async def produce(servers, rows, records):
    topics = {}
    with SchemaRegistryClient({"url": f"http://{servers.servers[0]}"}) as registry:
        other = {"schema": {"type": "struct", "name": "Other", "fields": [{"field": "id", "type": "int32"}]}}
        assert (
            formats.in_avro(registry, "other", "key", json.dumps(other | {"payload": {"id": 1}}))[:5]
            == KEYS["avro"](FIRST)[:5]
        )
        for shape, found in records.items():
            for record in found:
                table, parts = record.topic.rpartition(".")[2], {"key": record.key, "value": record.value}
                for name, convert in CONVERTERS.items():
                    topic = f"{table}_{name}_{shape}"
                    topics.setdefault(topic, []).append([convert(registry, topic, *it) for it in parts.items()])
        for form, key in KEYS.items():
            serialize, topic = formats.serializer(form, registry), f"things_{form}"
            topics[topic] = [(key(row["id"]), serialize(topic, row)) for row in rows] + [(key(FIRST + 3), None)]
    async with ottla.connect(servers) as client, client.producer() as producer:
        for topic, pairs in topics.items():
            await client.admin.create_topic(topic, partitions=1)
            for key, value in pairs:
                await producer.send(topic, value, key)
    return {topic: len(pairs) for topic, pairs in topics.items()}


@pytest.fixture(scope="module")
def source(tmp_path_factory):
    if not os.environ.get("TESTS_DEBEZIUM_JARS") or shutil.which("java") is None:
        pytest.skip("Debezium is not installed: needs java and OTTLA_DEBEZIUM_JARS")
    with postgres() as url, cluster() as servers:
        with psycopg.connect(url, autocommit=True) as database, closing(asyncio.new_event_loop()) as loop:
            database.execute(f"CREATE TABLE things {TABLE}; CREATE TABLE toasted {TOASTED}")
            for name in ("body", "data", "doc"):
                database.execute(f"ALTER TABLE toasted ALTER {name} SET STORAGE EXTERNAL")
            database.execute(f"INSERT INTO toasted VALUES (1, 1, {LONG}, {LONG}::bytea, jsonb_build_array({LONG}))")
            database.execute("CREATE PUBLICATION dbz_publication FOR TABLE things, toasted")
            formats.insert_rows(database)
            capturing = asyncio.wait_for(capture(url, database, tmp_path_factory.mktemp("debezium")), SECONDS_MAX)
            counts = loop.run_until_complete(produce(servers, *loop.run_until_complete(capturing)))
        yield Source(url, servers, counts)


@pytest.fixture(scope="module")
def search():
    with opensearch() as url:
        yield url


def tables_of(form):
    return ["things", "toasted"] if form in CAPTURED else ["things"]


async def copy(source, name, form, tables, **settings):
    """Run a sink until it has written all records of these tables in one format."""
    topics = [f"{table}_{form}" for table in tables]
    settings |= {"format": "debezium"} if form.endswith("event") and "format" not in settings else {}
    connector = check_connector(f"{name}-{form}", {"topics": topics, "errors_tolerance": "none"} | settings)
    async with ottla.connect(source.servers) as client, running(client, connector) as (task, until):
        await until(lambda: task.records >= sum(map(source.counts.get, topics)))


def check(source, table, form, rows, *, is_typed=True):
    """Compare each cell of a copy with the source."""
    wanted = select(source.url, f"TABLE {table} ORDER BY id")
    rows = sorted(rows, key=lambda row: row["id"])
    assert [row["id"] for row in rows] == [row["id"] for row in wanted]
    names = formats.types_in(form) if form in SERIALIZED else wanted[0]
    wrong = {
        name: (old[name], new.get(name))
        for old, new in zip(wanted, rows, strict=True)
        for name in names
        if not formats.is_exact(old[name], new.get(name), is_typed=is_typed)
    }
    assert wrong == {}


@pytest.mark.quick_cases(target=1)
@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("target", ["created", "equal", "wider"])
@limited
async def test_postgres(source, form, target):
    with psycopg.connect(source.url, autocommit=True) as database:
        database.execute(f"CREATE SCHEMA IF NOT EXISTS {target}")
        for table in tables_of(form) if target != "created" else ():
            database.execute(f"CREATE TABLE {target}.{table}_{form} (LIKE {table} INCLUDING INDEXES)")
        if target == "wider":
            database.execute(
                f"ALTER TABLE wider.things_{form} ALTER whole TYPE numeric(14,2), ALTER millis TYPE timestamp"
            )
    settings = {"url": source.url, "table": f"{target}.{{topic}}", "create": target == "created", "key_columns": ["id"]}
    await copy(source, target, form, tables_of(form), use="postgres-sink", **settings)
    for table in tables_of(form):
        check(source, table, form, select(source.url, f"TABLE {target}.{table}_{form}"))


@pytest.mark.parametrize("form", FORMATS)
@limited
async def test_sqlite(source, form, tmp_path):
    settings = {"file": str(tmp_path / "copy.db"), "table": "{topic}", "create": True, "key_columns": ["id"]}
    await copy(source, "sqlite", form, tables_of(form), use="sqlite-sink", **settings)
    with closing(sqlite3.connect(tmp_path / "copy.db")) as database:
        database.row_factory = sqlite3.Row
        for table in tables_of(form):
            check(source, table, form, map(dict, database.execute(f"SELECT * FROM {table}_{form}")), is_typed=False)


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("records", [1, pytest.param(100, marks=pytest.mark.nightly)])
@limited
async def test_iceberg(source, form, records, tmp_path):
    lake = Lake(tmp_path)
    settings = {
        "warehouse": str(tmp_path),
        "keys": ["id"],
        "every_s": 0.05,
        "records": records,
        "spark_compatible": False,
    }
    with closing(lake.catalog):
        await copy(source, f"iceberg{records}", form, tables_of(form), use="iceberg-sink", **settings)
        for table in tables_of(form):
            check(source, table, form, lake.table(f"default.{table}_{form}").scan().to_arrow().to_pylist())


@pytest.mark.parametrize("form", FORMATS)
@limited
async def test_parquet(source, form, tmp_path):
    settings = {"directory": str(tmp_path), "format": "parquet", "every_s": 0.05}
    await copy(source, "parquet", form, ["things"], use="files-sink", **settings)
    rows = [row for file in tmp_path.rglob("*.parquet") for row in pyarrow.parquet.read_table(file).to_pylist()]
    rows = [row["after"] if form.endswith("event") else row for row in rows if row["_offset"] < 3]
    check(source, "things", form, rows)


@pytest.mark.quick_cases(form=2)
@pytest.mark.parametrize("form", FORMATS)
@limited
async def test_opensearch(source, search, form):
    def documents(table):
        urlopen(f"{search}/{table}_{form}/_refresh").close()
        with urlopen(f"{search}/{table}_{form}/_search") as response:
            return [hit["_source"] for hit in json.load(response)["hits"]["hits"]]

    def create():  # without a mapping, since none takes both the objects and the arrays of the column doc
        body, kind = b'{"mappings": {"enabled": false}}', {"Content-Type": "application/json"}
        urlopen(Request(f"{search}/things_{form}", body, kind, method="PUT")).close()

    create()
    await copy(source, "search", form, ["things"], use="opensearch-sink", url=search)
    check(source, "things", form, documents("things"), is_typed=False)
    assert not any(isinstance(document["amount"], str) for document in documents("things") if form != "json_schema")


@pytest.mark.parametrize("form", FORMATS)
def test_tables(source, form, capsysbinary):
    latest = {} if form.endswith("event") else {"latest": True}
    with sync.connect(source.servers) as client:
        for table in tables_of(form):
            check(source, table, form, client.table(f"{table}_{form}", **latest).to_arrow().to_pylist())
    query = "select sum(amount)::text as amount, max(day)::text as day from things"
    printed = sql(source.servers, capsysbinary, f"{query}_{form}", "-o", "jsonl", *["--latest"] * len(latest))
    found, (wanted,) = json.loads(printed), select(source.url, query)
    assert (Decimal(found["amount"]), found["day"]) == (Decimal(wanted["amount"]), wanted["day"])


@pytest.mark.parametrize("form", CAPTURED[1::2])
def test_a_table_has_no_placeholder_as_a_value(source, form, caplog):
    with sync.connect(source.servers) as client:
        _, update = client.table(f"toasted_{form}").to_arrow().to_pylist()
    assert (update["n"], update["body"], update["data"], update["doc"]) == (2, None, None, None)
    assert json.loads(update["_rest"]) == {"_unchanged": ["body", "data", "doc"]}
    assert "Updates have left these columns out" in caplog.text


@pytest.mark.parametrize("form", CAPTURED)
@limited
async def test_opensearch_refuses_a_row_with_a_placeholder(source, search, form):
    connector = {"use": "opensearch-sink", "url": search, "topics": [f"toasted_{form}"]}
    connector |= {"format": "debezium"} if form.endswith("event") else {}
    with pytest.raises((Bad, ottla.OttlaError), match="lacks the unchanged columns"):
        await preview(check_connector("try", connector), ",".join(source.servers), 5)


async def run_debezium(url, servers, properties, log):
    """Do what Kafka Connect does with the guide's settings, until the first record is in its topic."""
    given = dict(line.split("=", 1) for line in properties.splitlines() if not line.startswith("database."))
    async with debezium(url, Settings("precise", True, "numeric"), log, (), given | {"slot.name": "guide"}) as read:
        record = await read()
    with SchemaRegistryClient({"url": f"http://{servers.servers[0]}"}) as registry:
        key, value = (formats.in_avro(registry, record.topic, it, getattr(record, it)) for it in ("key", "value"))
    async with ottla.connect(servers) as client, client.producer() as producer:
        await producer.send(record.topic, value, key)


def test_a_reader_can_follow_the_guide(source, tmp_path):
    reader, reports = Reader(tmp_path), f"{source.url.rpartition('/')[0]}/reports"
    with psycopg.connect(source.url, autocommit=True) as database:
        database.execute("CREATE DATABASE reports")
    reader.environment |= {"SHOP_URL": source.url, "REPORTS_URL": reports, "OTTLA_SERVERS": ",".join(source.servers)}
    reader.environment["PATH"] += f":{binaries()}"
    try:
        for block in blocks_of(ROOT / "docs/guides/debezium-avro.md"):
            if name := block.options.get("save"):
                (tmp_path / name).write_text(block.text)
            if name == "shop.properties":
                with closing(asyncio.new_event_loop()) as loop:
                    loop.run_until_complete(run_debezium(source.url, source.servers, block.text, tmp_path / "log"))
            for command, shown in COMMAND.findall(block.text) if "tested" in block.options else ():
                reader.enter(f"exec {command}", shown, block.options)
    finally:
        for _, process, log in reader.running:
            process.kill()
            process.wait()
            print(log.read_text())
