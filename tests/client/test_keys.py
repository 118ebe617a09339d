"""Lookups and conditional appends in both SDKs, on a cluster."""

import asyncio
import pickle
from dataclasses import dataclass

import msgspec
import pytest

import ottla.client as ottla
from ottla.client import keys, sync
from ottla.client.capture import connect_types as debezium
from ottla.client.capture.table_headers import TABLE, TRUNCATE, TRUNCATE_KEY, TableHeader
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

INDEXED = {"key.index": "true"}


@dataclass
class Event:
    amount: int


@pytest.fixture(scope="module")
def servers():
    with cluster() as running:
        yield running


@pytest.fixture
async def client(servers):
    async with ottla.connect(servers) as connected:
        yield connected


@pytest.fixture
async def topic(client, request):
    name = request.node.name.partition("[")[0][-60:]
    await client.admin.create_topic(name, partitions=3, config=INDEXED, exist_ok=True)
    return name


async def test_a_refused_write_stores_nothing_and_harms_no_other_record(client, topic):
    async with client.producer(key=str, value=Event) as producer:
        opened = await producer.send(topic, Event(1), key="ann", after=ottla.NEW, headers={"id": "7"})
        before = producer.send_nowait(topic, Event(2), key="ann")
        with pytest.raises(ottla.Conflict) as raised:
            await producer.send_all(topic, [Event(-1), Event(-2)], key="ann", after=opened.offset)
        assert raised.value.offset == (await before).offset
        stored = await producer.send_all(topic, [Event(3), Event(4)], key="ann", after=raised.value.offset)
        await producer.send(topic, Event(5), key="ann")
    history = await client.history(topic, "ann", value=Event)
    assert [(each.key, each.value.amount) for each in history] == [("ann", amount) for amount in range(1, 6)]
    assert [each.offset for each in history[2:4]] == [each.offset for each in stored]
    assert (history[0].headers, history[0].timestamp_ms) == ((("id", b"7"),), opened.timestamp_ms)
    assert await client.get(topic, "ann", value=Event) == history[-1]
    async with client.consumer(topic, key=str, value=Event) as consumer:
        assert [each async for each in consumer.read_to_end()] == history
    assert pickle.loads(pickle.dumps(raised.value)).offset == raised.value.offset


async def test_one_of_many_writers_wins(client, topic):
    async with client.producer() as producer:
        sends = (producer.send(topic, b"%d" % number, key=b"once", after=ottla.NEW) for number in range(50))
        results = await asyncio.gather(*sends, return_exceptions=True)
    (winner,) = [number for number, each in enumerate(results) if not isinstance(each, ottla.Conflict)]
    assert [each.value for each in await client.history(topic, b"once")] == [b"%d" % winner]


@pytest.mark.smoke
async def test_a_tombstone_lets_a_key_be_new_again(client, topic):
    async with client.producer() as producer:
        opened = await producer.send(topic, b"", key=b"", after=ottla.NEW)
        with pytest.raises(ottla.Conflict):
            await producer.send(topic, b"twice", key=b"", after=ottla.NEW)
        await producer.send(topic, None, key=b"", after=opened.offset)
        assert await client.get(topic, b"") is None
        await producer.send(topic, b"again", key=b"", after=ottla.NEW)
    assert [each.value for each in await client.history(topic, b"")] == [b"", None, b"again"]


@pytest.mark.parametrize("compression", ["none", "gzip", "zstd"])
async def test_a_long_history_is_read_in_parts(client, topic, compression, monkeypatch):
    monkeypatch.setattr(keys, "HISTORY_PAGE_MAX", 7)
    async with client.producer(key=str, value=int, compression=compression) as producer:
        for number in range(60):
            producer.send_nowait(topic, number, key=compression if number % 2 else "other")
    history = await client.history(topic, compression, value=int)
    assert [each.value for each in history] == list(range(1, 60, 2))
    assert await client.history(topic, compression, start=history[4].offset + 1, limit=9, value=int) == history[5:14]


async def test_the_promise_is_protected(client, topic):
    configs = {each.name: each.value for each in await client.admin.topic_config(topic)}
    assert (configs["retention.ms"], configs["retention.bytes"]) == ("-1", "-1")
    with pytest.raises(ottla.OttlaError, match="keys would move"):
        await client.admin.grow_topic(topic, 4)
    async with client.producer() as producer:
        home = (await producer.send(topic, b"", key=b"k")).partition
        with pytest.raises(ottla.OttlaError, match="belongs to partition"):
            await producer.send(topic, b"", key=b"k", partition=(home + 1) % 3)
        for wrong in ({"after": None}, {"after": -1}, {"after": True}, {"after": "0"}, {"after": 0, "partition": 0}):
            with pytest.raises(ottla.ConfigError):
                await producer.send(topic, b"", key=b"k", **wrong)
        with pytest.raises(ottla.ConfigError, match="needs a key"):
            await producer.send(topic, b"", after=ottla.NEW)
    with pytest.raises(ottla.ConfigError, match="needs key_type"):
        await client.get(topic, Event(1))
    with pytest.raises(ottla.UndecodableRecord, match="leave it out"):
        await client.get(topic, b"k", value=dict)
    with pytest.raises(ottla.ConfigError, match="not for transactions"):
        async with client.transaction("conditions") as transaction:
            await transaction.send(topic, b"", key=b"k", after=0)


async def test_earlier_keys_in_other_partitions_are_not_missed_in_silence(client):
    await client.admin.create_topic("grown", partitions=1)
    async with client.producer() as producer:
        for number in range(10):
            await producer.send("grown", b"", key=b"%d" % number)
    await client.admin.grow_topic("grown", 2)
    await client.admin.alter_topic_config("grown", INDEXED | {"retention.ms": -1})
    for number in range(10):
        with pytest.raises(ottla.OttlaError, match="belongs to another partition"):
            await client.get("grown", b"%d" % number)


def test_the_blocking_sdk_has_the_same_calls(servers):
    with sync.connect(servers) as client, client.producer(key=int, value=str) as producer:
        client.admin.create_topic("blocking", config=INDEXED)
        producer.send_nowait("blocking", "first", key=7)
        with pytest.raises(sync.Conflict) as raised:
            producer.send("blocking", "refused", key=7, after=sync.NEW)
        with pytest.raises(sync.ConfigError):
            producer.send("blocking", "refused", key=7, after=None)
        producer.send_all("blocking", ["a", "b"], key=7, after=raised.value.offset)
        assert [each.value for each in client.history("blocking", 7, value=str)] == ["first", "a", "b"]
        assert client.get("blocking", 7, value=str).key == 7
        assert client.get("blocking", 8, wait_s=0.01) is None


@pytest.mark.parametrize("marker", [TRUNCATE_KEY, debezium.TRUNCATE_KEY.encode()])
async def test_get_finds_no_row_of_a_truncated_table(client, marker):
    await client.admin.create_topic(topic := f"rows-{len(marker)}", partitions=3, config=INDEXED)

    async def write(key, table, generation, **more):
        headers = {TABLE: msgspec.json.encode(TableHeader("shop", "public", table, generation, **more))}
        is_marker = key == marker
        await producer.send(
            topic, None if is_marker else b"{}", key=key, headers=headers | ({TRUNCATE: b""} if is_marker else {})
        )

    async with client.producer() as producer:
        await write(b"1", "orders", 1)
        await write(marker, "other", 2, truncated=True)
        await write(marker, "orders", 3, truncated=True, is_copy=True)
        assert await client.get(topic, b"1")
        await write(marker, "orders", 4, truncated=True)
        assert await client.get(topic, b"1", wait_s=0.01) is None
        await write(marker, "other", 5, truncated=True)
        assert await client.get(topic, b"1") is None
        await write(b"1", "orders", 4, truncated=True)
        assert await client.get(topic, b"1")
        assert len(await client.history(topic, b"1")) == 2
