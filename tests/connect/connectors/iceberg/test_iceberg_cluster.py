"""The Iceberg sink as a task on a cluster, and with other stores and catalogs."""

import subprocess
import sys
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal

import pytest

import ottla.client as ottla
from ottla.connect import DestinationError, dead_letters
from ottla.connect.configuration import check_connector
from ottla.connect.connectors.iceberg import expiry
from ottla.connect.preview import preview
from tests.client.time_limit import limited
from tests.connect.lake import captured, lake  # noqa: F401
from tests.connect.tasks.harness import client, name, running, servers  # noqa: F401
from tests.helpers.ports import free_ports
from tests.log.remote import servers as stores

pytestmark = pytest.mark.slow

# ruff: noqa: F811


def connector(lake, name, **settings):
    given = {"use": "iceberg-sink", "topics": [f"{name}.*"], "warehouse": str(lake.directory), "every_s": 0.05}
    return check_connector(name, given | settings)


@pytest.mark.parametrize("count", [3, pytest.param(100, marks=pytest.mark.nightly)])
@limited
async def test_one_sink_keeps_many_tables_current_and_commits_only_changes(lake, client, servers, name, count):
    topics, headers = [f"{name}.t{number}" for number in range(count)], captured({"id": "integer"})
    async with client.producer() as producer:
        for topic in topics:
            await client.admin.create_topic(topic, partitions=1)
            for value in (b'{"id":1}', b"no row", b'{"id":2}') if topic == topics[0] else (b'{"id":1}',):
                await producer.send(topic, value, b"1", headers)
        assert sum("new table" in line for line in await preview(connector(lake, name), servers, 1)) == count
        async with running(client, connector(lake, name, errors_tolerance="all")) as (task, until):
            await until(lambda: task.records == count + 1)
            await producer.send(topics[1], None, b"1", headers)
            await until(lambda: task.records == count + 2)
    assert [lake.ids(topic) for topic in topics] == [[1, 2], [], *[[1]] * (count - 2)]
    assert [len(lake.table(topic).snapshots()) for topic in topics] == [1, 2, *[1] * (count - 2)]
    assert len(await dead_letters.waiting_dead_letters(client, name)) == 1


@dataclass
class OrderKey:
    id: int


@dataclass
class Order:
    id: int
    tags: dict[str, int]


@limited
async def test_keys_and_values_with_schemas(lake, client, name):
    topic = f"{name}.orders"
    await client.admin.create_topic(topic, partitions=1)
    async with client.producer(key=ottla.Avro(OrderKey), value=ottla.Avro(Order)) as producer:
        for number, order in ((1, Order(1, {})), (2, Order(2, {"a": 1})), (1, None)):
            await producer.send(topic, order, OrderKey(number))
    async with running(client, connector(lake, name, keys=["id"])) as (task, until):
        await until(lambda: task.records == 3)
    assert lake.rows("id", "tags", name=topic) == [(2, [("a", 1)])]


@pytest.fixture
def login(monkeypatch):
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("LAKE_KEYS", " ".join(map("=".join, stores.KEYS.items())))
    return {"credentials": "${env:LAKE_KEYS}"}


async def migrate_and_maintain(lake, sink):
    history = [("integer", 1), ("integer", 2), ("numeric(4,1)", 1), ("numeric(4,1)", 2), ("numeric(4,1)", 2)]
    for kind, number in history:
        lake.ahead_s += 4 * expiry.DAY_S
        await sink.write(lake.batch({"id": number, "v": 5}, headers=captured({"id": "integer", "v": kind})))
    lake.catalog = sink._connected()
    assert lake.rows("id", "v") == [(1, Decimal(5)), (2, Decimal(5))]
    assert lake.types() == {"id": "int", "v": "decimal(4, 1)"}
    assert await sink.offsets([("t", 0)]) == {("t", 0): 5}


async def test_a_bucket_with_a_catalog_in_postgresql(lake, login, url, database, caplog):
    caplog.set_level("INFO", "ottla.connect")
    with stores.moto() as endpoint:
        sink = lake.sink(warehouse=f"s3://{stores.BUCKET}/lake", catalog=url, endpoint=endpoint, **login)
        await migrate_and_maintain(lake, sink)
    assert "unused files" in caplog.text


@pytest.mark.nightly
async def test_a_rest_catalog(lake, login, tmp_path, monkeypatch):
    import boto3

    (port,) = free_ports(1)
    keys = {f"aws_{name}": value for name, value in stores.KEYS.items()}
    signing = {"rest.sigv4-enabled": "true", "rest.signing-name": "s3", "rest.signing-region": stores.REGION}
    for variable, value in stores.ENVIRONMENT.items():
        monkeypatch.setenv(variable, value)
    with stores.seaweedfs(tmp_path, port) as endpoint:
        with closing(boto3.client("s3tables", endpoint_url=endpoint, region_name=stores.REGION, **keys)) as buckets:
            buckets.create_table_bucket(name="lake")
        properties = signing | {"prefix": "lake"}
        rest = {"catalog": f"http://127.0.0.1:{port}", "catalog_properties": properties, "endpoint": endpoint}
        await migrate_and_maintain(lake, sink := lake.sink(warehouse="s3://lake", **rest, **login))
    with pytest.raises(DestinationError, match="cannot be loaded"):
        await sink.write(lake.batch({"id": 3}))


async def test_a_store_that_fails_holds_the_sink_and_loses_nothing(lake):
    sink, batch, data = lake.sink(), lake.batch({"id": 1}), lake.directory / "default/t/data"
    data.parent.mkdir(parents=True)
    data.touch()
    with pytest.raises(DestinationError, match="cannot be written"):
        await sink.write(batch)
    data.unlink()
    await sink.write(batch)
    assert lake.ids() == [1]


def test_only_a_running_sink_imports_the_libraries():
    program = """
import sys, ottla.broker.main, ottla.cli.app
from ottla.connect.configuration import check_connector
check_connector("lake", {"use": "iceberg-sink", "topics": ["t"], "warehouse": "lake"})
assert not {"pyiceberg", "pyarrow", "sqlalchemy"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-P", "-c", program], check=True)
