"""Following one key: as server-sent events, with a waiting history, and from pages of other origins."""

import asyncio
import json
from contextlib import AsyncExitStack, suppress
from itertools import count

import aiohttp
import pytest

import ottla.client as ottla
from ottla.broker.api.keys import KeysApi
from ottla.broker.http import events, key_events
from ottla.broker.http.event_ids import EventPosition, id_of_partition
from ottla.broker.keys import key_index
from ottla.broker.keys.lookups import KeyFinder
from ottla.client import keys, sync
from ottla.client.testing import cluster
from ottla.common.errors import ConfigError
from ottla.log.segment.key_entries import digest_of
from ottla.protocol.key_hash import key_partition
from ottla.protocol.keys import FINGERPRINT_BYTES, KeyLookup, KeyResult, ReadKeysRequest, fingerprint_of
from tests.broker.http.event_stream import EVENTS, parsed

pytestmark = pytest.mark.slow

INDEXED = {"key.index": "true"}
PAGE = "https://status.example.com"
numbers = count()


class Stream:
    def __init__(self, response):
        self.response, self.last_id = response, ""

    async def next(self):
        """Return the next event, or None at the end of the stream."""
        async with asyncio.timeout(15):  # shorter than a poll, whose end must not be what delivers a record
            while block := (await self.response.content.readuntil(b"\n\n")).decode():
                self.last_id = next((line[4:] for line in block.split("\n") if line.startswith("id: ")), self.last_id)
                if found := parsed(block):
                    return found[0]
        return None

    async def values(self, number):
        return [(await self.next()).data["value"]["data"] for _ in range(number)]


class Scene:
    def __init__(self, servers, client, producer, session):
        self.servers, self.client, self.producer, self.session = servers, client, producer, session
        self.topic, self.responses = f"followed{next(numbers)}", []

    def url(self, key, node=0):
        return f"http://{self.servers.servers[node]}/v1/topics/{self.topic}/keys/{key}/history"

    async def follow(self, key, last_id="", node=0, **query):
        headers = EVENTS | ({"Last-Event-ID": last_id} if last_id else {})
        self.responses.append(response := await self.session.get(self.url(key, node), headers=headers, params=query))
        return Stream(response)

    async def send(self, key, value):
        return await self.producer.send(self.topic, value, key=key)


async def scene_of(stack, servers, partitions=3):
    client = await stack.enter_async_context(ottla.connect(servers))
    producer = await stack.enter_async_context(client.producer(key=str, value=str))
    session = aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0), read_bufsize=1 << 20)
    scene = Scene(servers, client, producer, await stack.enter_async_context(session))
    stack.callback(lambda: [each.close() for each in scene.responses])
    await client.admin.create_topic(scene.topic, partitions=partitions, config=INDEXED)
    return scene


@pytest.fixture(scope="module")
def servers():
    with cluster(http_allowed_origins=f"{PAGE.upper()}:443/, http://localhost:8000") as running:
        yield running


@pytest.fixture
async def scene(servers):
    async with AsyncExitStack() as stack:
        yield await scene_of(stack, servers)


@pytest.fixture
def lookups(monkeypatch):
    """The keys whose histories the leaders have read."""
    seen, history = [], KeyFinder.history
    monkeypatch.setattr(KeyFinder, "history", lambda self, *rest: seen.append(self._key) or history(self, *rest))
    return seen


async def until_quiet(lookups):
    while before := len(lookups) + 1:
        await asyncio.sleep(0.3)
        if len(lookups) + 1 == before:
            return lookups.clear()


def test_the_sdk_and_the_index_agree_on_fingerprints():
    assert fingerprint_of(b"ann") == digest_of(b"ann")[:FINGERPRINT_BYTES]


async def test_each_follower_gets_its_own_records_and_no_other_one_reads(scene, lookups, monkeypatch):
    monkeypatch.setattr(key_index, "TAIL_ENTRIES", 40)
    streams = await asyncio.gather(*(scene.follow(f"k{number}") for number in range(250)))
    await asyncio.gather(*(scene.send(f"k{number}", f"{turn}{number}") for turn in "ab" for number in range(250)))
    for number, stream in enumerate(streams):
        assert await stream.values(2) == [f"a{number}", f"b{number}"]
    await until_quiet(lookups)
    for turn in range(50):  # beyond a flush of the index
        await scene.send("k7", f"c{turn}")
        assert await streams[7].values(1) == [f"c{turn}"]
    assert set(lookups) == {b"k7"}


async def test_a_stream_resumes_after_its_last_id(scene, monkeypatch):
    monkeypatch.setattr(key_events, "PAGE_RECORDS", 2)
    sent = [await scene.send("ann", value) for value in "abcdef"]
    first = await scene.follow("ann", limit=3, **{"from": sent[1].offset})
    assert (await first.values(3), await first.next()) == (["b", "c", "d"], None)
    second = await scene.follow("ann", first.last_id, **{"from": 0})
    await scene.send("ann", None)
    assert await second.values(2) == ["e", "f"]
    assert (await second.next()).data["value"] is None


async def test_only_committed_transactions_are_sent_in_order(scene):
    stream = await scene.follow("ann")
    with suppress(ZeroDivisionError):
        async with scene.client.transaction(scene.topic, key=str, value=str) as transaction:
            await transaction.send(scene.topic, "aborted", key="ann")
            await asyncio.sleep(0.1)
            raise ZeroDivisionError
    for values in (["alone"], ["first", "behind"]):
        async with scene.client.transaction(scene.topic, key=str, value=str) as transaction:
            await transaction.send(scene.topic, values[0], key="ann")
            await asyncio.sleep(0.1)
            await asyncio.gather(*(scene.send("ann", value) for value in values[1:]))
            await asyncio.sleep(0.3)  # the stream finds the transaction open
        assert await stream.values(len(values)) == values


@pytest.mark.parametrize("is_recreated", [False, True])
async def test_a_stream_ends_with_its_topic(scene, is_recreated):
    await scene.send("ann", "old")
    stream = await scene.follow("ann")
    assert await stream.values(1) == ["old"]
    await scene.client.admin.delete_topic(scene.topic)
    if is_recreated:
        await scene.client.admin.create_topic(scene.topic, partitions=3, config=INDEXED)
    assert (await stream.next()).data["code"] == "OTTLA-UNKNOWN-TOPIC-OR-PARTITION"
    assert await stream.next() is None
    again = (await scene.follow("ann", stream.last_id)).response
    assert again.status == (400 if is_recreated else 404)


async def test_a_stream_ends_when_its_topic_loses_the_index(scene):
    await scene.send("ann", "old")
    stream = await scene.follow("ann")
    assert await stream.values(1) == ["old"]
    await scene.client.admin.alter_topic_config(scene.topic, {"key.index": "false"})
    assert ((await stream.next()).data["code"], await stream.next()) == ("OTTLA-INVALID-CONFIG", None)


async def test_a_stopping_node_completes_its_waits(scene, monkeypatch):
    apis, poll = [], KeysApi._poll
    monkeypatch.setattr(
        KeysApi, "_poll", lambda api, *rest: apis.append((api, asyncio.get_running_loop())) or poll(api, *rest)
    )
    await scene.client.history(scene.topic, "ann")
    topic_id = (await scene.client.cluster.topic(scene.topic)).topic_id
    connection = await scene.client.cluster.connection(1, "fetch")
    request = ReadKeysRequest(topic_id, (KeyLookup(key_partition(b"ann", 3), b"ann", 0),), 30_000)
    response = asyncio.ensure_future(connection.request(request, timeout_s=15))
    await asyncio.sleep(0.3)
    api, loop = apis[-1]
    monkeypatch.setattr(api, "_is_finished", False)  # which is undone for the other tests
    loop.call_soon_threadsafe(api.finish)
    assert (await response).message.results == (KeyResult(),)


async def test_a_topic_without_an_index_is_refused(scene):
    await scene.client.admin.create_topic(name := f"{scene.topic}-plain")
    scene.topic = name
    refusal = (await scene.follow("ann")).response
    assert (refusal.status, "key.index=true" in await refusal.text()) == (400, True)


async def test_an_id_of_lost_records_continues_where_the_log_diverges(scene):
    sent = await scene.send("ann", "kept")
    topic_id = (await scene.client.cluster.topic(scene.topic)).topic_id
    stream = await scene.follow("ann", id_of_partition(topic_id, sent.partition, EventPosition(5, 0)))
    assert (await stream.next()).data["code"] == "OTTLA-LOG-TRUNCATED"
    await scene.send("ann", "new")
    assert await (await scene.follow("ann", stream.last_id)).values(1) == ["new"]


async def test_a_reader_that_accepts_nothing_is_disconnected_and_frees_its_memory(scene, monkeypatch):
    monkeypatch.setattr(events, "STALL_S", 0.2)
    stalled, abort = [], events.EventResponse._abort
    monkeypatch.setattr(events.EventResponse, "_abort", lambda self: abort(self) or stalled.append(self))
    budgets, memory = [], key_events.request_memory
    monkeypatch.setattr(key_events, "request_memory", lambda: budgets.append(memory()) or budgets[-1])
    slow, other = await scene.follow("ann"), await scene.follow("bob")
    while not stalled:
        await scene.send("ann", "x" * 500_000)
        await asyncio.sleep(0.02)
    await scene.send("bob", "served")
    assert await other.values(1) == ["served"]
    while any(each.handler.size for each in budgets):
        await asyncio.sleep(0.01)
    slow.response.close()


async def test_streams_and_waits_continue_through_a_failover():
    async with AsyncExitStack() as stack:
        scene = await scene_of(stack, await stack.enter_async_context(cluster(3)), partitions=1)
        sent = await scene.send("ann", "before")
        leader = (await scene.client.cluster.topic(scene.topic)).partitions[0].leader
        stream = await scene.follow("ann", node=leader % 3)
        assert await stream.values(1) == ["before"]
        wait = asyncio.create_task(scene.client.history(scene.topic, "ann", start=sent.offset + 1, wait_s=50))
        await asyncio.sleep(0.2)
        await asyncio.to_thread(scene.servers.kill, leader)
        await scene.send("ann", "after")
        assert await stream.values(1) == ["after"]
        assert [each.value for each in await wait] == [b"after"]


async def test_followers_have_a_limit_of_their_own():
    async with AsyncExitStack() as stack:
        servers = await stack.enter_async_context(cluster(connections_max=12, connections_followers_max=20))
        scene = await scene_of(stack, servers)
        streams = [await scene.follow("ann") for _ in range(21)]
        assert [each.response.status for each in streams] == [200] * 20 + [503]
        assert (await streams[-1].response.json())["code"] == "OTTLA-TOO-MANY-STREAMS"
        streams[0].response.close()
        while (await scene.follow("ann")).response.status != 200:
            await asyncio.sleep(0.05)
        async with scene.session.get(scene.url("ann"), headers={"Origin": PAGE}) as by_default:
            assert (by_default.status, by_default.headers.get("Access-Control-Allow-Origin")) == (200, None)


# --- a history that waits ---------------------------------------------------------------------------------------------


async def test_a_client_waits_for_more_keys_than_it_has_polls(scene, lookups, monkeypatch):
    monkeypatch.setattr(keys, "POLLS_MAX", 30)
    await scene.send("k0", "old")
    wait = lambda number: scene.client.history(scene.topic, f"k{number}", start=int(not number), wait_s=50)  # noqa: E731
    waits = [asyncio.create_task(wait(number)) for number in range(100)]
    await until_quiet(lookups)
    await asyncio.sleep(2 * keys.POLL_PAUSE_S)
    assert (lookups, any(each.done() for each in waits)) == ([], False)
    await asyncio.gather(*(scene.send(f"k{number}", f"v{number}") for number in range(100)))
    async with asyncio.timeout(15):
        found = await asyncio.gather(*waits)
    assert [[each.value for each in records] for records in found] == [[b"v%d" % number] for number in range(100)]


@pytest.mark.parametrize("polls", [0, 16])
async def test_a_wait_ends_with_its_time_its_topic_or_its_client(scene, monkeypatch, polls):
    monkeypatch.setattr(keys, "HISTORY_POLLS_MAX", polls)
    assert await scene.client.history(scene.topic, "ann", wait_s=0.05) == []
    async with ottla.connect(scene.servers) as other:
        closed = asyncio.create_task(other.history(scene.topic, "ann", wait_s=100))
        deleted = asyncio.create_task(scene.client.history(scene.topic, "ann", wait_s=100))
        await asyncio.sleep(0.3)
    with pytest.raises(ottla.OttlaError, match="closed"):
        await closed
    await scene.client.admin.delete_topic(scene.topic)
    await scene.client.admin.create_topic(scene.topic, partitions=3, config=INDEXED)
    with pytest.raises(ottla.TopicNotFound):
        await deleted


async def test_the_blocking_sdk_and_http_wait_too(scene):
    def blocking():
        with sync.connect(scene.servers) as client:
            return client.history(scene.topic, "ann", wait_s="50s", value=str)

    waits = asyncio.gather(asyncio.to_thread(blocking), scene.session.get(scene.url("ann"), params={"wait_s": 50}))
    await asyncio.sleep(0.3)
    await scene.send("ann", "new")
    records, response = await waits
    assert [each.value for each in records] == ["new"]
    assert [each["value"]["data"] for each in json.loads(await response.read())["records"]] == ["new"]


# --- pages of other origins -------------------------------------------------------------------------------------------


async def test_only_the_named_origins_may_read_and_only_keys(scene):
    async def allowed(method, url, origin, **headers):
        async with scene.session.request(method, url, headers={"Origin": origin, **headers}) as response:
            return response.headers.get("Access-Control-Allow-Origin")

    url, preflight = scene.url("ann"), {"Access-Control-Request-Method": "GET"}
    assert await allowed("GET", url, PAGE, **EVENTS) == await allowed("OPTIONS", url, PAGE, **preflight) == PAGE
    assert await allowed("GET", url.removesuffix("/history"), PAGE) == PAGE  # also with status 404
    assert await allowed("GET", url, "https://other.example.com", **EVENTS) is None
    assert await allowed("GET", url.replace("keys/ann/history", "records"), PAGE) is None
    assert await allowed("OPTIONS", url, PAGE, **{"Access-Control-Request-Method": "PUT"}) is None


@pytest.mark.parametrize("origin", ["*", "null", "https://*.example.com", "example.com", f"{PAGE}/page"])
def test_a_setting_that_is_no_origin_is_refused(origin):
    with pytest.raises(ConfigError, match=r"http\.allowed\.origins"), cluster(http_allowed_origins=origin):
        pass
