"""``Client.table`` of both SDKs, and ``Consumer.columns``, against a node."""

import asyncio
import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from itertools import count

import duckdb
import polars
import pyarrow as pa
import pytest

import ottla.client as aio
import ottla.client.sync as ottla
from ottla.client import tables
from ottla.client.testing import cluster

NUMBERS = count()


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.fixture(scope="module")
def client(servers):
    with ottla.connect(servers) as connected:
        yield connected


@pytest.fixture
def topic(client):
    client.admin.create_topic(name := f"t{next(NUMBERS)}", partitions=2)
    return name


def send(client, topic, values, partition=0, **columns):
    encoded = [each if isinstance(each, bytes | None) else json.dumps(each).encode() for each in values]
    with client.producer(linger_ms=0) as producer:
        producer.send_columns(topic, encoded, partition=partition, **columns)


def numbers(table):
    return table.to_arrow().column("n").to_pylist()


def test_a_table_has_fixed_ends_where_the_next_one_begins(client, topic):
    send(client, topic, [{"n": 2}], 1)
    send(client, topic, [{"n": 0}, {"n": 1}])
    first = client.table(topic)
    send(client, topic, [{"n": 3}])
    client.admin.grow_topic(topic, 3)
    send(client, topic, [{"n": 4}], 2)
    assert (numbers(first), first.ends) == ([0, 1, 2], {0: 2, 1: 1})
    assert numbers(client.table(topic, since=first.ends)) == [3, 4]
    assert numbers(client.table(topic, since=json.loads(json.dumps(first.ends)))) == [3, 4]
    assert numbers(client.table(topic, since={0: 1}, until={0: 2, 1: 0})) == [1]
    assert numbers(client.table(topic, partitions=[1])) == [2]
    assert client.table(topic, since="latest", schema=first.schema).to_arrow().schema == first.schema
    assert not client.admin.list_groups().groups


def test_times_divide_a_topic(client, topic):
    now = datetime.now(UTC)
    times = [int((now - timedelta(hours=hours)).timestamp() * 1000) for hours in (5, 3, 0)]
    send(client, topic, [{"n": n} for n in range(3)], timestamps_ms=times)
    assert numbers(client.table(topic, since="-4h", until=timedelta(hours=2))) == [1]
    assert numbers(client.table(topic, until=now - timedelta(hours=4))) == [0]


def test_only_committed_records_are_rows(client, topic):
    with pytest.raises(KeyError), client.transaction("aborted") as transaction:  # noqa: PT012
        transaction.send(topic, b'{"n":0,"aborted":1}', partition=0)
        raise KeyError
    send(client, topic, [{"n": 1}])
    with client.consumer(topic, partitions=[0]) as consumer:
        next(consumer)  # the abort marker is written
    with client.transaction("open") as transaction:
        transaction.send(topic, b'{"n":2}', partition=0)
        table = client.table(topic)
    assert (numbers(table), table.schema.names[:2]) == ([1], ["n", "_partition"])


@pytest.mark.parametrize("on_error", ["raise", "skip"])
def test_a_value_that_does_not_fit_its_column_fails_the_read(client, topic, on_error):
    send(client, topic, [{"n": 1, "m": 1}, {"n": 2.5, "m": 2}, {"n": 3, "m": 3}])
    with pytest.raises(ottla.UndecodableRecord, match=r"offset 1 .* 'n' does not fit the column's type, int64"):
        numbers(client.table(topic, sample=1, on_error=on_error))
    assert numbers(client.table(topic, sample=None)) == [1, 2.5, 3]
    assert client.table(topic, sample=1, columns=["m", "_rest"]).to_arrow()["m"].to_pylist() == [1, 2, 3]
    kept = client.table(topic, sample=1, keep_unfit=True).to_arrow()
    assert (kept["n"].to_pylist(), kept["_rest"].to_pylist()) == ([1, None, 3], [None, '{"n":2.5}', None])


def test_inference_reads_both_ends_and_a_warning_counts_the_rest(client, topic, caplog):
    send(client, topic, [{"first": 1}, {}, {"middle": 1}, {}, {"last": 1}])
    table = client.table(topic, sample=2)
    assert table.to_arrow().column("_rest").to_pylist() == [None, None, '{"middle":1}', None, None]
    table.to_arrow()
    assert (table.schema.names[:3], table.unfit_records) == (["first", "last", "_partition"], 1)
    assert [each.getMessage().count("'middle' in 1") for each in caplog.records if each.name == "ottla.client"] == [1]
    assert client.table(topic, sample=None).schema.names[:3] == ["first", "middle", "last"]


def test_a_type_for_a_field_that_the_sample_lacks_is_reported(client, topic, caplog):
    send(client, topic, [{"price": 1, "note": None}])
    client.table(topic, schema={"price": "int32", "note": "string"}).to_arrow()
    assert "has a given type" not in caplog.text
    client.table(topic, schema={"prize": "int32"}).to_arrow()
    assert f"'prize' has a given type, but no sampled record of {topic} has that field" in caplog.text


def test_an_undecodable_record_follows_on_error(client, topic, caplog):
    send(client, topic, [{"n": 0}, b"junk", {"n": 2}])
    with pytest.raises(ottla.UndecodableRecord, match="offset 1"):
        client.table(topic).to_arrow()
    errors = []
    table = client.table(topic, on_error=errors.append)
    assert (numbers(table), numbers(table), [each.offset for each in errors]) == ([0, 2], [0, 2], [1])
    table = client.table(topic, on_error="skip")
    assert (numbers(table), table.skipped_records) == ([0, 2], 1)
    assert "that were skipped: 1" in caplog.text
    assert client.table(topic, value=str).to_arrow().column("value")[1].as_py() == "junk"


def test_each_scan_gets_a_new_stream_and_an_error_fails_the_query(client, topic):
    send(client, topic, [{"n": n} for n in range(10_000)])
    with duckdb.connect() as database:
        database.register("t", table := client.table(topic))
        for _ in range(2):
            assert database.sql("select count(*) from t a join t b using (n)").fetchall() == [(10_000,)]
        assert polars.DataFrame(table).height == 10_000
        send(client, topic, [b"junk"])
        database.register("t", client.table(topic))
        with pytest.raises(duckdb.Error, match="offset 10000"):
            database.sql("select count(*) from t").fetchall()


def test_lost_records_are_an_error(client, topic):
    send(client, topic, [{"n": 0}, {"n": 1}])
    table = client.table(topic)
    client.admin.delete_records(topic, {0: 1})
    with pytest.raises(ottla.OttlaError, match="deleted after the table was made"):
        table.to_arrow()
    for offset in (0, 3):
        with pytest.raises(ottla.OttlaError, match=f"offsets 1 to 2, and not {offset}"):
            client.table(topic, since={0: offset})
    client.admin.delete_topic(topic)
    client.admin.create_topic(topic, partitions=2)
    send(client, topic, [{"n": 5}] * 3)
    with pytest.raises(ottla.TopicNotFound, match="created again"):
        client.table(topic, since=table.ends)
    with pytest.raises(ottla.TopicNotFound):
        table.to_arrow()


@dataclass
class Order:
    n: int
    at: datetime


def test_a_range_without_records_has_the_columns_of_the_topic(client, topic):
    send(client, topic, [{"n": 1}])
    assert numbers(client.table(topic, since="latest")) == numbers(client.table(topic, until="-1d", latest=True)) == []


def test_an_edited_frame_is_sent_back_with_its_edits_and_tombstones(client, topic):
    send(client, topic, [{"n": 1}, {"n": "none"}, None, {"n": 2}], keys=[b"a", b"b", b"c", b"d"])
    frame = (
        client.table(topic, sample=1, keep_unfit=True)
        .to_polars()
        .drop("_headers")
        .with_columns(polars.col("n").fill_null(0))
    )
    with client.producer() as producer:
        producer.send_table(f"{topic}-copy", frame)
        producer.send_table(f"{topic}-copy", duckdb.sql("""select 'e' as id, '{"x":1}'::json as j"""), key="id")
    with client.consumer(f"{topic}-copy") as consumer:
        assert {each.key: each.value for each in consumer.read_to_end()} == {
            b"a": b'{"n":1}', b"b": b'{"n":0}', b"c": None, b"d": b'{"n":2}', b"e": b'{"id":"e","j":{"x":1}}',
        }  # fmt: skip


@pytest.mark.parametrize(
    ("row", "reason"),
    [({"_key": "__ottla.truncate", "_deleted": True}, "TRUNCATE"), ({"_rest": '{"_unchanged":["n"]}'}, "left out n")],
)
def test_a_change_that_needs_its_headers_is_not_sent(client, topic, row, reason):
    frame = polars.DataFrame([{"n": None, "_key": "1", "_deleted": False} | row])
    with client.producer() as producer, pytest.raises(ottla.UnencodableRecord, match=f"{reason}.*latest=True"):
        producer.send_table(topic, frame)


@pytest.mark.parametrize("value", [None, "1::uhugeint", "'10:00+02'::timetz", "['101'::bit]", "{'a': '1'::json}"])
def test_a_type_that_its_library_exports_wrongly_is_not_sent(client, topic, value):
    frame = duckdb.sql(f"select {value} as a") if value else polars.DataFrame({"a": [object()]})
    with client.producer() as producer, pytest.raises(ottla.ConfigError, match="the column a has the type"):
        producer.send_table(topic, frame)


def test_a_table_without_records_has_the_columns_of_the_registry(client, topic):
    with client.producer(value=ottla.Avro(Order)) as producer:
        producer.send(topic, Order(1, datetime.now(UTC)))
    with_records = client.table(topic).schema
    client.admin.delete_records(topic, dict.fromkeys((0, 1)))
    wanted = [pa.int64(), pa.timestamp("us", "UTC")]
    assert with_records.types[:2] == client.table(topic, since="latest").schema.types[:2] == wanted
    assert client.table(topic, since="latest", schema=Order, columns=["n", "at"]).schema.types == wanted


async def test_the_asyncio_table_has_the_same_rows(client, servers, topic):
    await asyncio.to_thread(send, client, topic, [{"n": 0}, {"n": 1}, {"n": 2}, None], keys=[b"a", b"a", b"b", b"b"])
    async with aio.connect(servers) as connected:
        assert (await connected.table(topic).to_polars())["n"].to_list() == [0, 1, 2, None]
        progress = []
        table = await connected.table(topic, latest=True, columns=["n"], on_progress=lambda *at: progress.append(at))
        assert isinstance(table, aio.Table)
        assert [each.to_pydict() async for each in table.batches()] == [{"n": [1]}]
        assert ((await table.to_pandas())["n"].tolist(), progress[-1]) == ([1], (4, 4))


@pytest.mark.parametrize(
    "wrong",
    [{"since": 5}, {"since": "1h"}, {"columns": ["m"]}, {"columns": []}, {"latest": "yes"}, {"sample": 0}, {"key": []}],
)
def test_a_wrong_argument_is_refused(client, topic, wrong):
    with pytest.raises(ottla.ConfigError):
        client.table(topic, **wrong)


def test_a_missing_extra_names_the_packages_to_install(client, monkeypatch):
    monkeypatch.setattr(tables, "find_spec", lambda name: None)
    with pytest.raises(ottla.ConfigError, match=r"-m pip install 'pyarrow>=[\d.]+' 'duckdb>=[\d.]+'$"):
        client.table("orders")


@pytest.mark.parametrize("kind", [bytes, dict])
def test_a_consumer_without_a_group_reads_columns(client, topic, kind):
    send(client, topic, [{"n": n} for n in range(5)])
    with client.consumer(topic, value=kind) as consumer:
        first, columns = next(consumer), next(consumer.columns(3))
        assert (columns.offsets, consumer.position(0), next(consumer).offset) == ([1, 2, 3], 4, 4)
        assert {type(each) for each in (first.value, *columns.values)} == {kind}
