"""Streams of Redis as a source and as a sink, with a real server."""

import itertools
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest

from ottla.client import ConfigError
from ottla.connect import Batch, DestinationError, Record, testing
from ottla.connect.settings import configured
from ottla.connect.tasks.sink import group_inputs
from ottla.connect.tasks.sink.task import SinkTask
from ottla.connect.tasks.source.resolution import PositionStop
from ottla.connect.testing import check_sink, check_source, memory_cluster, read_source
from tests.client.time_limit import limited
from tests.connect.driven import Driven
from tests.connect.servers import redis
from tests.connect.tasks.harness import client, drain, of, running, send, servers

__all__ = ["client", "servers"]  # fixtures


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with redis() as server:
        yield server


@limited
async def test_a_killed_source_loses_and_repeats_nothing(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSource, connectors

    monkeypatch.setattr(connectors, "WAIT_MS", None)
    async with Redis.from_url(url) as client:
        for number in range(5):
            await client.xadd("orders", {"id": str(number), "what": "tea"})
        await client.xadd("raw", {"data": b"\xff"})
    found = await check_source(
        lambda: configured(RedisSource, {"url": url, "streams": "orders", "key": "id"}), every=10
    )
    assert found == [("orders", b"%d" % number, b'{"id":"%d","what":"tea"}' % number) for number in range(5)]
    settings = {"url": url, "streams": ["raw"], "topic": "t"}
    assert await read_source(configured(RedisSource, {**settings, "value": "data"})) == [("t", None, b"\xff")]
    [(topic, _, reason)] = await read_source(configured(RedisSource, settings))
    assert topic == "dead"
    assert b"a field is no text" in (reason or b"")


@limited
async def test_a_killed_sink_loses_and_repeats_nothing(url: str) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    async with Redis.from_url(url) as client:

        async def read() -> list[Any]:
            found = [entry for partition in (0, 1) for entry in await client.xrange(f"copy-{partition}")]
            await client.flushall()
            return found

        records = [Record("copy", f"v{number}", f"k{number}", partition=number % 2) for number in range(6)]
        records.append(Record("copy", None, "k0", (("why", b"gone"),), partition=0))
        found = await check_sink(lambda: configured(RedisSink, {"url": url}), records, read, every=5)
        assert found[4:] == [
            (b"%d-0" % (place + 1), {b"key": b"k%d" % number, b"value": b"v%d" % number})
            for place, number in enumerate((1, 3, 5))
        ]
        assert found[3] == (b"4-0", {b"why": b"gone", b"key": b"k0"})
        await client.xadd("copy-0", {"a": "b"})  # with the time as its number
        sink = Driven(configured(RedisSink, {"url": url}))
        await sink.open()
        with pytest.raises(ConfigError, match="another program writes to the stream copy-0"):
            await sink.offsets([("copy", 0)])
        await sink.close()


@limited
async def test_an_entry_that_the_server_has_no_memory_for_comes_later(url: str) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    values = b"small", b"x" * 3_000_000, b"small"  # the last one would fit
    batch = Batch(Record("full", value, partition=0, offset=offset) for offset, value in enumerate(values))
    sink = Driven(configured(RedisSink, {"url": url}))
    await sink.open()
    async with Redis.from_url(url) as client:
        used = (await client.info("memory"))["used_memory"]
        await client.config_set("maxmemory", used + 1_000_000)
        with pytest.raises(DestinationError, match="maxmemory"):
            await sink.write(batch)
        await client.config_set("maxmemory", 0)
        await sink.write(batch)
        assert [fields[b"value"] for _, fields in await client.xrange("full-0")] == list(values)
    await sink.close()


@limited
async def test_each_part_of_a_routed_record_is_an_entry(url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    def split(record: Record) -> list[Record]:
        return [Record("parts", part) for part in record.value.split()]

    monkeypatch.setattr(memory_cluster, "SinkTask", partial(SinkTask, transform=split))
    async with Redis.from_url(url) as client:

        async def read() -> list[Any]:
            found: Any = await client.xrange("parts-0")
            await client.flushall()
            return [(number, fields[b"value"]) for number, fields in found]

        records = [Record("t", value) for value in ("a b", "", "c")]
        expected = [(b"1-0", b"a"), (b"1-1", b"b"), (b"3-0", b"c")]
        await check_sink(lambda: configured(RedisSink, {"url": url}), records, read, every=10, expected=expected)


async def resolved(read: Any, offset_store: testing.MemoryOffsetStore, cause: str) -> None:
    """Require that every start stops without writing a record, and then resolve the stop."""
    before = offset_store.seen
    for _ in range(2):
        with pytest.raises(PositionStop, match=cause):
            await read()
    assert offset_store.seen == before
    await offset_store.resolve()


@pytest.mark.parametrize("skips", [False, True])
@limited
async def test_one_command_or_the_setting_accepts_the_gaps_of_all_streams(url, monkeypatch, skips) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSource, connectors

    monkeypatch.setattr(connectors, "WAIT_MS", None)
    monkeypatch.setattr("ottla.connect.tasks.source.task.FURTHER_STOPS_S", 60)
    offset_store, streams = testing.MemoryOffsetStore(), [f"{name}-{skips}" for name in "abc"]
    settings = {"url": url, "streams": streams, "value": "v", "skip_deleted": skips}

    async def read() -> list[bytes | None]:
        return [value for _, _, value in await read_source(configured(RedisSource, settings), offset_store)]

    async with Redis.from_url(url) as client:
        for stream in streams:
            await client.xadd(stream, {"v": 1})
        await read()
        for stream, value in itertools.product(streams, (2, 3)):
            await client.xadd(stream, {"v": value}, maxlen=1, approximate=False)
        if not skips:
            await resolved(read, offset_store, r"(1 entries of [^.]*\. ){3}")
        assert await read() == [b"1"] * 3 + [b"3"] * 3


@limited
async def test_trimmed_entries_stop_the_source_and_a_missing_value_is_reported(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSource, connectors

    monkeypatch.setattr(connectors, "WAIT_MS", None)
    offset_store = testing.MemoryOffsetStore()

    async def read() -> list[bytes | None]:
        before, made = len(offset_store.seen), configured(RedisSource, {"url": url, "streams": "short", "value": "v"})
        return [value for _, _, value in await read_source(made, offset_store)][before:]

    async with Redis.from_url(url) as client:
        for numbers, expected in (([1, 2], [b"1", b"2"]), ([3, 4], [b"3", b"4"])):
            for number in numbers:
                await client.xadd("short", {"v": number}, id=f"{number}-0", maxlen=2, approximate=False)
            assert await read() == expected
        for numbers, missed in (([5, 6, 7, 8, 9], "3 entries of short after 4-0"), ([11, 12, 13], "1 .* after 10-0")):
            for number in numbers:
                await client.xadd("short", {"v": number}, id=f"{number}-0", maxlen=2, approximate=False)
            await resolved(read, offset_store, missed)
            last = numbers[-1] + 1  # the gap grows meanwhile
            await client.xadd("short", {"v": last}, id=f"{last}-0", maxlen=2, approximate=False)
            assert await read() == [b"%d" % (last - 1), b"%d" % last]
        await client.delete("short")
        await client.xadd("short", {"other": "x"}, id="1-0")
        await resolved(read, offset_store, "short was created again")
        assert await read() == [b"the entry has no field v"]
        offset_store.stored = dict.fromkeys(offset_store.stored, b'{"position":"1-0"}')  # a released one
        await client.xadd("short", {"v": "next"})
        assert await read() == [b"next"]


@limited
async def test_headers_replace_no_field_and_a_foreign_entry_stops_the_sink(url: str) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    headers = ("value", b"1"), ("key", b"2"), ("header.key", b"3"), ("via", b"4"), ("via", b"5")
    sink = Driven(configured(RedisSink, {"url": url}))
    await sink.open()
    try:
        async with Redis.from_url(url) as client:
            await sink.write(Batch([Record("named", None, b"k", headers, partition=0, offset=0)]))
            client.set_response_callback("XRANGE", lambda response, **_: response[0][1])
            expected = b"header.value 1 header.key 2 header.header.key 3 via 4 via 5 key k"
            assert await client.xrange("named-0") == expected.split()
            await client.xadd("named-0", {"a": "b"})
            with pytest.raises(ConfigError, match="another program writes to the stream named-0"):
                await sink.write(Batch([Record("named", b"v", partition=0, offset=1)]))
    finally:
        await sink.close()


@limited
async def test_deleted_entries_a_new_stream_and_repeated_fields_are_reported(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSource, connectors

    monkeypatch.setattr(connectors, "WAIT_MS", None)
    offset_store = testing.MemoryOffsetStore()
    async with Redis.from_url(url) as client:

        async def read(*numbers: int, deleted: str = "99-0") -> list[bytes | None]:
            for number in numbers:
                await client.xadd("gaps", {"v": number}, id=f"{number}-0")
            await client.xdel("gaps", deleted)
            before, made = (
                len(offset_store.seen),
                configured(RedisSource, {"url": url, "streams": "gaps", "value": "v"}),
            )
            return [value for _, _, value in await read_source(made, offset_store)][before:]

        assert await read(1, 2) == [b"1", b"2"]
        assert await read(3, deleted="2-0") == [b"3"]
        with pytest.raises(PositionStop, match="1 entries of gaps after 3-0"):
            await read(4, 5, 6, deleted="5-0")
        await offset_store.resolve()
        assert await read() == [b"4", b"6"]
        await client.delete("gaps")
        await client.xadd("gaps", {"v": 7}, id="7-0")
        await resolved(read, offset_store, "gaps was created again")
        assert await read() == [b"7"]
        await client.execute_command("XADD", "gaps", "8-0", "v", "a", "v", "b")
        await client.execute_command("XADD", "gaps", "9-0", "v", "c", "other", "a", "other", "b")
        assert sorted(await read()) == [b"c", b"the entry has the field v several times"]


@limited
async def test_a_stream_that_is_created_again_with_the_same_ids_is_read_from_its_start(
    url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSource, connectors

    monkeypatch.setattr(connectors, "WAIT_MS", None)
    offset_store = testing.MemoryOffsetStore()
    async with Redis.from_url(url) as client:

        async def read(*values: str) -> list[bytes | None]:
            for value in values:
                await client.execute_command("XADD", "again", f"{value[1]}-0", "v", value, "x", "1", "x", "2")
            before, made = (
                len(offset_store.seen),
                configured(RedisSource, {"url": url, "streams": "again", "value": "v"}),
            )
            return [value for _, _, value in await read_source(made, offset_store)][before:]

        assert await read("a1") == [b"a1"]
        assert await read("a2") == [b"a2"]
        await client.delete("again")
        with pytest.raises(PositionStop, match="again was created again"):
            await read("b1", "b2", "b3")
        await offset_store.resolve()
        assert await read() == [b"b1", b"b2", b"b3"]
        assert await read() == []


@limited
async def test_two_topics_may_not_share_a_stream(url: str, client) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    async def copy(name: str, stream: str, *topics: str) -> None:
        await drain(client, of(name, configured(RedisSink, {"url": url, "stream": stream}), list(topics)))

    for topic in ("left", "right"):
        await send(client, topic, b"tea")
    with pytest.raises(ConfigError, match="would both be written to events-0"):
        await copy("both", "events-{partition}", "left", "right")
    await copy("both", "{topic}:{partition}", "left", "right")
    await copy("one", "alone-{partition}", "left")
    for _ in range(2):  # a refusal stores nothing that lifts it
        with pytest.raises(ConfigError, match="left-0 and right-0 would both be written to alone-0"):
            await copy("one", "alone-{partition}", "right")
    await copy("renamed", "alone-{partition}", "left")
    async with Redis.from_url(url) as store:
        assert [await store.xlen(name) for name in ("left:0", "right:0", "alone-0")] == [1, 1, 1]


@limited
async def test_a_user_with_the_permissions_of_an_earlier_release_writes_each_record_once(url, client, caplog) -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    async with Redis.from_url(url) as store:
        await store.execute_command("ACL SETUSER old on nopass ~few-* +ping +multi +exec +xinfo +xadd +exists")
        for value in (b"a", b"b", b"c"):
            await send(client, "few", value)
            await drain(client, of("few", configured(RedisSink, {"url": url.replace("//", "//old@")})))
        assert "Allow it WATCH" in caplog.text
        await send(client, "few", b"d")
        await drain(client, of("few", configured(RedisSink, {"url": url})))
        assert [fields[b"value"] for _, fields in await store.xrange("few-0")] == [b"a", b"b", b"c", b"d"]


@pytest.mark.parametrize(("kept", "is_idle"), [(0, False), (1, False), (1, True)])
@limited
async def test_a_running_sink_notices_lost_entries_and_writes_them_again(
    url, client, monkeypatch, kept, is_idle
) -> None:
    """Redis restarts without its data, or with an older snapshot."""
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    monkeypatch.setattr(group_inputs, "VERIFY_S", 0 if is_idle else 1e6)
    topic, later = f"lost{kept}{is_idle}", [] if is_idle else [b"3"]
    sink, stream = of(topic, configured(RedisSink, {"url": url})), f"{topic}-0"
    await send(client, topic, b"1", b"2")
    async with Redis.from_url(url) as store:
        async with running(client, sink) as (task, until):
            await until(lambda: task.records == 2)
            await store.delete(stream)
            if kept:
                await store.xadd(stream, {"value": "1"}, id="1-0")
            await send(client, topic, *later)
            with pytest.raises(DestinationError, match=stream):
                await until(lambda: task.records == 3)
        await drain(client, sink)
        assert [fields[b"value"] for _, fields in await store.xrange(stream)] == [b"1", b"2", *later]


@pytest.mark.real_system
@limited
async def test_a_stream_that_a_write_evicts_is_written_again() -> None:
    from redis.asyncio import Redis

    from ottla.connect.connectors.redis import RedisSink

    with redis() as url:
        sink = Driven(configured(RedisSink, {"url": url}))
        await sink.open()
        async with Redis.from_url(url) as store:
            try:
                await sink.write(Batch([Record("full", bytes(8 << 20), partition=0, offset=0)]))
                await sink.write(Batch([Record("full", b"v", partition=0, offset=1)]))
                read = sink._read

                async def read_and_evict(*arguments):
                    found = await read(*arguments)
                    await store.config_set("maxmemory-policy", "allkeys-lru")
                    await store.config_set("maxmemory", "6mb")
                    return found

                sink._read = read_and_evict
                with pytest.raises(DestinationError):
                    await sink.write(Batch([Record("full", b"v", partition=0, offset=2)]))
                assert (await sink.offsets([("full", 0)])).get(("full", 0), 0) == 0
            finally:
                await sink.close()
            assert await store.xlen("full-0") == 0
