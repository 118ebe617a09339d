"""Records sent as columns have one outcome: all are stored like single ones, or none if one is invalid."""

import asyncio
from collections.abc import Awaitable
from typing import Any

import pytest

from ottla.client import sync
from ottla.client.client import connect
from ottla.client.errors import BufferFull, ConfigError, OttlaError, RecordTooLarge, RequestFailed, TopicNotFound
from ottla.client.produce import partitioner as recent_keys
from ottla.client.produce.appender import RECORD_OVERHEAD_BYTES
from ottla.client.produce.encoding import OutgoingRecord
from ottla.client.produce.partitioner import RecentKeys, partition_for_key
from ottla.client.serializers import UnencodableRecord
from ottla.log.batch.batch_format import Record
from ottla.protocol.error_codes import ErrorCode
from tests.client.fake_broker import FakeCluster

SECONDS_MAX = 120
COUNT = 300
VALUES = [None if number % 9 == 0 else b"%d" % number for number in range(COUNT)]
KEYS = [None if number % 7 == 0 else b"key-%d" % (number % 20) for number in range(COUNT)]
HEADERS: list[Any] = [{"h": b"%d" % number} if number % 50 == 0 else () for number in range(COUNT)]
TIMES = [10**12 + number // 10 for number in range(COUNT)]


async def soon(work: Awaitable[Any]) -> Any:
    return await asyncio.wait_for(work, SECONDS_MAX)


def stored(cluster: FakeCluster, topic: str = "t") -> list[list[Record]]:
    return [partition.records() for partition in cluster.topics[topic].partitions]


async def test_records_without_a_key_keep_their_place_in_a_partition() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, client.producer() as producer:
        cluster.create("t")
        await soon(producer.send_columns("t", VALUES, KEYS))
        assert [record.value for record in stored(cluster)[0]] == VALUES


async def test_they_are_stored_like_single_records() -> None:
    async with FakeCluster(2) as cluster, connect(cluster.servers) as client:
        for topic in ("single", "columns"):
            cluster.create(topic, 4)
        async with client.producer(batch_size=500) as producer:
            for row in zip(VALUES, KEYS, HEADERS, TIMES, strict=True):
                if row[1] is not None:  # without a key, the partition is chosen at random
                    producer.send_nowait("single", *row[:3], timestamp_ms=row[3])
            await soon(producer.flush())
            await soon(producer.send_columns("columns", VALUES, KEYS, HEADERS, timestamps_ms=TIMES))
            assert producer.metrics().records_acknowledged == COUNT + sum(key is not None for key in KEYS)
            assert producer.metrics().buffered_bytes == 0
        for single, columns in zip(stored(cluster, "single"), stored(cluster, "columns"), strict=True):
            assert [row[1:] for row in columns if row.key is not None] == [row[1:] for row in single]
        everything = [row for part in stored(cluster, "columns") for row in part]
        assert sorted((row.timestamp_ms, row.value or b"") for row in everything) == sorted(
            (time, value or b"") for time, value in zip(TIMES, VALUES, strict=True)
        )
        for topic in cluster.topics.values():
            batches = [batch for partition in topic.partitions for batch in partition.batches]
            assert len(batches) > 8
            assert max(batch.size_bytes for batch in batches) <= 500


async def test_the_order_of_calls_is_kept_between_both_ways_of_sending() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer() as producer:
            for begin in range(0, 60, 6):  # the first ones wait for the topic's metadata
                several = producer.send_columns_nowait("t", [b"%d" % number for number in range(begin, begin + 5)])
                one = producer.send_nowait("t", b"%d" % (begin + 5))
                if begin == 30:
                    await soon(producer.flush())
            await soon(several)
            assert (await soon(one)).offset == 59
        assert [record.value for record in stored(cluster)[0]] == [b"%d" % number for number in range(60)]


async def test_records_without_keys_are_spread_in_whole_batches() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t", 3)
        async with client.producer(batch_size=1_000) as producer:
            await soon(producer.send_columns("t", [bytes(20)] * 2_000))
            await soon(producer.send_columns("t", [b"x"] * 10, partition=1))
        counts = [len(records) for records in stored(cluster)]
        assert sum(counts) == 2_010
        assert min(counts) > 300


@pytest.mark.parametrize("known", [True, False], ids=["a known topic", "an unknown topic"])
@pytest.mark.parametrize("event", ["drop", "drop_first", "late", ErrorCode.NOT_ENOUGH_REPLICAS])
async def test_they_are_stored_once_across_a_failure(event: ErrorCode | str, known: bool) -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer(batch_size=200) as producer:
            if known:
                await soon(producer.send("t", b"first"))
            cluster.script.extend([None, event, None, event])
            await soon(producer.send_columns("t", [b"%d" % number for number in range(100)]))
        assert [record.value for record in stored(cluster)[0]][known:] == [b"%d" % number for number in range(100)]


async def test_one_refused_batch_fails_all_of_the_call() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer(batch_size=200, on_error="log") as producer:
            cluster.script.extend([None, ErrorCode.POLICY_VIOLATION])
            several = producer.send_columns_nowait("t", [b"%d" % number for number in range(100)])
            with pytest.raises(RequestFailed):
                await soon(several)
            await soon(producer.flush())
            assert producer.metrics().records_failed > 0
            assert producer.metrics().records_failed + producer.metrics().records_acknowledged == 100


INVALID: dict[str, tuple[dict[str, Any], type[Exception]]] = {
    "text": ({"values": [b"a", "b"]}, TypeError),
    "one value": ({"values": b"ab"}, TypeError),
    "one key": ({"keys": "ab"}, TypeError),
    "a key in text": ({"keys": [b"a", "b"]}, TypeError),
    "too few keys": ({"keys": [b"a"]}, ValueError),
    "too many headers": ({"headers": [(), (), ()]}, ValueError),
    "a number as a header": ({"headers": [(), {"h": 7}]}, TypeError),
    "too few times": ({"timestamps_ms": [10**12]}, ValueError),
    "a time in seconds": ({"timestamps_ms": [10**12, 1_700_000_000]}, RequestFailed),
    "a time in text": ({"timestamps_ms": [10**12, "1"]}, RequestFailed),
    "too large": ({"values": [b"a", bytes(2_000_000)]}, RecordTooLarge),
    "no such partition": ({"partition": 9}, TopicNotFound),
    "a partition in text": ({"partition": "0"}, TypeError),
}


@pytest.mark.parametrize("known", [True, False], ids=["a known topic", "an unknown topic"])
@pytest.mark.parametrize("what", INVALID)
async def test_if_one_record_is_invalid_none_is_sent(what: str, known: bool) -> None:
    fields, error = INVALID[what]
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer() as producer:
            if known:
                await soon(producer.send("t", b"first"))
            with pytest.raises(error):
                await soon(producer.send_columns("t", **{"values": [b"a", b"b"], **fields}))
            await soon(producer.send("t", b"last"))
            assert producer.metrics().buffered_bytes == 0
        assert [record.value for record in stored(cluster)[0]][known:] == [b"last"]


async def test_records_fit_if_their_compressed_batches_do() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t", **{"max.message.bytes": "1000"})
        async with client.producer(compression="gzip") as producer:
            await soon(producer.send_columns("t", [bytes(5_000)] * 3))
        assert [record.value for record in stored(cluster)[0]] == [bytes(5_000)] * 3


async def test_no_records_are_sent_at_once() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client, client.producer() as producer:
        assert producer.send_columns_nowait("t", []).done()
        await producer.send_columns("t", [], [], [], timestamps_ms=[])
        assert not cluster.topics


async def test_the_buffer_takes_all_or_none_and_send_columns_waits_for_space() -> None:
    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer(buffer_bytes=2_000, batch_size=500) as producer:
            await soon(producer.send("t", b"first"))
            large = producer.send_columns_nowait("t", [b"a"] * 100)  # an empty buffer takes everything
            assert producer.metrics().buffered_bytes == 100 * (1 + RECORD_OVERHEAD_BYTES)
            with pytest.raises(BufferFull):
                producer.send_columns_nowait("t", [b"b"] * 2)
            await soon(producer.send_columns("t", [b"c"] * 15))
            assert large.done()
            small = producer.send_columns_nowait("t", [b"d"] * 15)
            with pytest.raises(BufferFull):
                producer.send_columns_nowait("t", [b"e"] * 15)
            await soon(small)
        values = [record.value for record in stored(cluster)[0]]
        assert values == [b"first", *[b"a"] * 100, *[b"c"] * 15, *[b"d"] * 15]


async def test_codecs_and_interceptors_are_applied_to_each_record() -> None:
    def mark(record: OutgoingRecord) -> OutgoingRecord:
        return record._replace(headers=(*record.headers, ("seen", str(record.value).encode())))

    def move(record: OutgoingRecord) -> OutgoingRecord:
        return record._replace(partition=0 if record.value == 2 else None)

    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t")
        async with client.producer(key=str, value=int, interceptors=[mark]) as producer:
            await soon(producer.send_columns("t", [1, 2], ["a", None]))
            with pytest.raises(UnencodableRecord):
                await producer.send_columns("t", [3, "four"])  # type: ignore[list-item]
        records = stored(cluster)[0]
        assert [(record.key, record.value, record.headers) for record in records] == [
            (b"a", (1).to_bytes(8, "big"), (("seen", b"1"),)),
            (None, (2).to_bytes(8, "big"), (("seen", b"2"),)),
        ]
        async with client.producer(value=int, interceptors=[move]) as producer:
            with pytest.raises(ConfigError, match="interceptor"):
                await producer.send_columns("t", [1, 2])


async def test_a_partitioner_that_fails_sends_nothing() -> None:
    def odd(key: bytes, count: int) -> int:
        return {b"a": 0, b"far": count}[key]

    async with FakeCluster() as cluster, connect(cluster.servers) as client:
        cluster.create("t", 2)
        async with client.producer(partitioner=odd) as producer:
            await soon(producer.send_columns("t", [b"1"], [b"a"]))
            failures: list[tuple[bytes, type[Exception]]] = [(b"far", TopicNotFound), (b"unknown", KeyError)]
            for key, error in failures:
                with pytest.raises(error):
                    await soon(producer.send_columns("t", [b"2", b"3"], [b"a", key]))
        assert [record.value for record in stored(cluster)[0]] == [b"1"]


def test_recent_keys_are_hashed_once_and_take_little_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    hashed: list[bytes] = []

    def partitioner(key: bytes, count: int) -> int:
        hashed.append(key)
        return partition_for_key(key, count)

    recent = RecentKeys(partitioner)
    keys = [b"%d" % (number % 10) for number in range(100)]
    expected = [partition_for_key(key, 6) for key in keys]
    assert recent.partitions([*keys, None], 6) == [*expected, None]
    assert recent.partitions(keys, 6) == expected
    assert recent.partitions(keys, 5) == [partition_for_key(key, 5) for key in keys]
    assert len(hashed) == 20
    monkeypatch.setattr(recent_keys, "MEMORY_BYTES", 5_000)
    for number in range(1_000):
        assert recent.partitions([b"new-%d" % number], 6) == [partition_for_key(b"new-%d" % number, 6)]
        assert sum(map(len, recent._known.values())) < 60


def test_the_blocking_twin(fake: FakeCluster) -> None:
    fake.create("t")
    with sync.connect(fake.servers) as client, client.producer(value=int, on_error="log") as producer:
        producer.send_columns("t", [1, 2], timestamps_ms=[10**12, 10**12])
        assert producer.send_columns_nowait("t", [3]).result(SECONDS_MAX) is None
        with pytest.raises(UnencodableRecord):
            producer.send_columns_nowait("t", ["four"]).result(SECONDS_MAX)  # type: ignore[list-item]
        with pytest.raises(OttlaError):
            producer.send_columns("t", ["four"])  # type: ignore[list-item]
    assert [int.from_bytes(record.value or b"", "big") for record in stored(fake)[0]] == [1, 2, 3]
