"""Live readers of a topic share one tail, and a slow one falls back to range reads without delaying the others."""

import asyncio
import json
import socket
from collections import Counter
from contextlib import AsyncExitStack, closing, suppress

import aiohttp
import pytest
from hypothesis import given, strategies as st

from ottla.broker.http import event_ids, event_tails, events
from ottla.broker.http.event_ids import EventPosition, StreamPositions, id_of_partition, id_of_positions
from ottla.client import connect
from ottla.client.testing import cluster
from tests.helpers.polling import until

from .event_stream import EVENTS, parsed
from .memory_budget import MB, RECORDS, body_of, exhausted, post, served, waiting

pytestmark = pytest.mark.slow


class _AbortError(Exception):
    pass


# --- ids -------------------------------------------------------------------------------------------------------------

STARTS = st.sampled_from([0, 100, 125, 16_300, 1 << 21, 1 << 40])
RUNS = st.tuples(st.integers(0, 7), st.none() | st.integers(0, 200), st.lists(st.sampled_from([1, 1, 1, 2, 50, 128])))


@given(st.lists(STARTS, min_size=1, max_size=7), st.lists(RUNS, max_size=8), st.booleans())
def test_each_event_has_the_id_of_its_positions(starts, runs, is_single) -> None:
    positions = dict(enumerate(map(EventPosition, starts[:1] if is_single else starts)))
    stream = StreamPositions("t", positions, 0 if is_single else None)
    for number, epoch, steps in runs:
        number, block, expected, offsets = 0 if is_single else number, bytearray(), "", []
        for step in steps:
            positions[number] = EventPosition(positions.get(number, EventPosition(0)).offset + step, epoch)
            offsets.append(positions[number].offset - 1)
            identity = id_of_partition("t", 0, positions[0]) if is_single else id_of_positions("t", positions)
            expected += f"id: {identity}\n."
        assert stream.append(block, number, epoch, ((offset, b".") for offset in offsets), 1 << 30) == len(steps)
        assert (block.decode(), stream.positions) == (expected, positions)


def test_an_id_encodes_only_the_partition_that_has_moved(monkeypatch) -> None:
    stream, encoded, encode = (
        StreamPositions("t", dict.fromkeys(range(500), EventPosition(200, 0)), None),
        [],
        event_ids._text,
    )
    monkeypatch.setattr(event_ids, "_text", lambda packed: encoded.append(len(packed)) or encode(packed))
    for number in range(500):
        stream.append(bytearray(), number, 0, [(200, b"")], 1 << 30)
    assert max(encoded) <= 6


# --- streams ---------------------------------------------------------------------------------------------------------


@pytest.fixture
def tails(monkeypatch) -> list[event_tails.Tail]:
    """Return all tails that were begun."""
    begun, begin = [], event_tails.Tail.__init__
    monkeypatch.setattr(event_tails.Tail, "__init__", lambda tail, *rest: begun.append(tail) or begin(tail, *rest))
    return begun


@pytest.fixture
def encoded(monkeypatch) -> Counter:
    """Count how often each record is encoded for an event."""
    counts, show = Counter(), event_tails.show_record
    monkeypatch.setattr(event_tails, "show_record", lambda it, kind: counts.update([it[1:3]]) or show(it, kind))
    return counts


async def offsets_in(response) -> list[int]:
    return [each.data["offset"] for each in parsed(await response.text())]


async def test_live_readers_share_one_encoding_and_get_only_committed_records(tmp_path, tails, encoded) -> None:
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await client.admin.create_topic("t", partitions=2)
        readers = [await session.get(f"{RECORDS}?from=end&limit=20", headers=EVENTS) for _ in range(80)]
        await until(lambda: tails and tails[0].members == 80)
        for number in range(20):
            with suppress(_AbortError):
                async with client.transaction("t") as transaction:
                    await transaction.send("t", b"-1", partition=number % 2)
                    raise _AbortError
            async with client.transaction("t") as transaction:
                await transaction.send("t", b"%d" % number, partition=number % 2)
        for reader in readers:
            assert sorted(each.data["value"]["data"] for each in parsed(await reader.text())) == list(range(20))
        assert (len(tails), list(encoded.values())) == (1, [1] * 20)


async def test_readers_with_other_options_get_their_own_form(tmp_path, tails) -> None:
    async with served(tmp_path) as (_, session):
        await post(session, body_of(1, 5))
        forms = {"": "00000", "&type=BINARY": "MDAwMDA=", "&cut=2": "00"}
        readers = [await session.get(f"{RECORDS}?from=end&limit=1{query}", headers=EVENTS) for query in forms]
        await until(lambda: len(tails) == 3)
        await post(session, body_of(1, 5))
        assert [parsed(await each.text())[0].data["value"]["data"] for each in readers] == list(forms.values())


async def test_small_batches_go_out_in_one_write(tmp_path) -> None:
    async with served(tmp_path) as (_, session):
        for _ in range(30):
            await post(session, body_of(1, 5))
        response = await session.get(f"{RECORDS}?limit=30", headers=EVENTS)
        chunks = [data async for data, _ in response.content.iter_chunks()]
        assert max(data.count(b"data: ") for data in chunks) == 30


async def test_a_slow_reader_delays_nobody_and_then_gets_every_record_once(tmp_path, tails, monkeypatch) -> None:
    monkeypatch.setattr(events, "STALL_S", 1e3)
    async with served(tmp_path) as (node, session):
        await post(session, body_of(1, 5))
        path, count = f"{RECORDS}?from=end&limit=1500", 1500
        sock = socket.socket()
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        sock.connect(("127.0.0.1", node.port))
        slow, writer = await asyncio.open_connection(sock=sock)
        with closing(writer):
            writer.write(f"GET {path} HTTP/1.0\r\naccept: text/event-stream\r\n\r\n".encode())
            fast = asyncio.create_task(offsets_in(await session.get(path, headers=EVENTS)))
            await until(lambda: tails and tails[0].members == 2)
            for _ in range(count // 50):
                await post(session, body_of(50, 10_000))
            assert await fast == list(range(1, count + 1))
            assert node.budgets.memory.held_bytes("responses") < event_tails.KEPT_BYTES + MB // 4
            assert tails[0].chunk(0) is None
            lines = (await slow.read()).splitlines()
        assert [json.loads(line[6:])["offset"] for line in lines if line.startswith(b"data: ")] == await fast


async def test_readers_continue_after_the_tail_has_found_no_memory(tmp_path, tails) -> None:
    async with served(tmp_path) as (node, session), AsyncExitStack() as stack:
        await post(session, body_of(1, 5))
        readers = [await session.get(f"{RECORDS}?from=end&limit=4", headers=EVENTS) for _ in range(3)]
        await until(lambda: tails and tails[0].members == 3)
        for size in (MB, MB // 16):
            stack.enter_context(exhausted(node.budgets.memory, "decompression", size))
        await post(session, body_of(2, 20_000))
        await until(lambda: waiting(node.budgets.memory, "decompression") == 3)
        await stack.aclose()
        await until(lambda: tails[-1].members == 3 and not tails[-1].has_ended)
        await post(session, body_of(2, 5))
        assert [await offsets_in(each) for each in readers] == [[1, 2, 3, 4]] * 3


async def test_a_reader_is_not_taken_for_slow_while_the_node_works(tmp_path, monkeypatch) -> None:
    async with served(tmp_path) as (node, session):
        watched, encode = [], events.chunk_of
        monkeypatch.setattr(
            events, "chunk_of", lambda *it: watched.append([*node.budgets.memory.clients]) or encode(*it)
        )
        await post(session, body_of(2, 5))
        assert await offsets_in(await session.get(f"{RECORDS}?limit=2", headers=EVENTS)) == [0, 1]
        assert watched == [[]]


async def test_the_sample_of_a_topics_format_does_not_wait_behind_its_readers(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("ottla.client.schemas.topic_formats.SAMPLE_S", 1e3)
    async with (
        served(tmp_path) as (node, session),
        connect(f"127.0.0.1:{node.port}") as client,
        AsyncExitStack() as stack,
    ):
        async with client.producer() as producer:
            await producer.send("t", b"1")
        for size in (MB, MB // 16):
            stack.enter_context(exhausted(node.budgets.memory, "decompression", size))
        assert (await post(session, body_of(1, 5)))[0] == 200


async def test_a_live_reader_gets_new_partitions_and_learns_of_the_deletion(tmp_path, tails, monkeypatch) -> None:
    monkeypatch.setattr("ottla.client.consume.fetcher.METADATA_AGE_S", 1e3)
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await client.admin.create_topic("t", partitions=1)
        reader = await session.get(RECORDS, headers=EVENTS)
        await until(lambda: tails)
        await client.admin.grow_topic("t", 2)
        async with client.producer() as producer:
            await producer.send("t", b"1", partition=1)
        assert b'"partition":1,"offset":0' in await reader.content.readuntil(b"}\n\n")
        await client.admin.delete_topic("t")
        [error] = parsed(await reader.text())
        assert (error.name, error.data["code"]) == ("error", "OTTLA-UNKNOWN-TOPIC-ID")


async def test_the_deleted_records_of_a_new_partition_are_a_gap(tmp_path, tails, monkeypatch) -> None:
    monkeypatch.setattr(event_tails, "partition_count", lambda _: 0)  # until the records are deleted
    async with served(tmp_path) as (node, session), connect(f"127.0.0.1:{node.port}") as client:
        await post(session, body_of(2, 5))
        seen = parsed(await (await session.get(f"{RECORDS}?limit=2", headers=EVENTS)).text())[-1].identity
        cursor = (await (await session.get(f"{RECORDS}?page=first&limit=1")).json())["next"]
        live = await session.get(f"{RECORDS}?from=end&limit=2", headers=EVENTS)
        await until(lambda: tails)
        await client.admin.grow_topic("t", 2)
        assert (await post(session, json.dumps([{"partition": 1, "value": {"data": 1}}] * 10).encode()))[0] == 200
        await client.admin.delete_records("t", {1: 8})
        monkeypatch.undo()
        gap = {"partition": 1, "from": 0, "to": 8}
        for reader in (live, await session.get(f"{RECORDS}?limit=2", headers=EVENTS | {"Last-Event-ID": seen})):
            assert [each.data.get("offset", each.data) for each in parsed(await reader.text())] == [gap, 8, 9]
        assert (await (await session.get(RECORDS, params={"page": cursor})).json())["gaps"] == [gap]


async def test_an_event_is_one_line_for_clients_that_split_at_all_line_breaks_of_unicode(tmp_path) -> None:
    async with served(tmp_path) as (_, session):
        value = {"text": "a\u2028b\u2029c\x85é"}
        await post(session, json.dumps({"value": {"data": value}}, ensure_ascii=False).encode())
        [found] = parsed(await (await session.get(f"{RECORDS}?limit=1", headers=EVENTS)).text())
        assert found.data["value"]["data"] == value


async def test_an_idle_stream_gets_comments(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(events, "KEEP_ALIVE_S", 0.2)
    async with served(tmp_path) as (_, session):
        await post(session, body_of(1, 5))
        async with session.get(f"{RECORDS}?from=end", headers=EVENTS) as reader:
            for _ in range(2):
                assert (await reader.content.readuntil(b": still here\n\n")).endswith(b"here\n\n")


async def test_streams_of_topics_count_against_the_limit_of_followers(tmp_path) -> None:
    async with served(tmp_path, connections_followers_max=2) as (_, session), AsyncExitStack() as stack:
        await post(session, body_of(1, 5))
        opened = [await stack.enter_async_context(session.get(RECORDS, headers=EVENTS)) for _ in range(3)]
        assert [each.status for each in opened] == [200, 200, 503]
        assert (await opened[2].json(content_type=None))["code"] == "OTTLA-TOO-MANY-STREAMS"


async def test_a_live_reader_continues_through_a_failover(tails) -> None:
    with cluster(nodes=3) as servers:
        async with connect(servers) as client, aiohttp.ClientSession(f"http://{servers.servers[0]}") as session:
            await client.admin.create_topic("t", partitions=3, replication=3)
            reader = await session.get(f"{RECORDS}?from=end&limit=12", headers=EVENTS)
            await until(lambda: tails)
            async with client.producer() as producer:
                for number in range(12):
                    if number == 6:
                        await asyncio.to_thread(servers.kill, servers.running()[-1])
                    await producer.send("t", b"%d" % number, partition=number % 3)
            assert sorted(each.data["value"]["data"] for each in parsed(await reader.text())) == list(range(12))
