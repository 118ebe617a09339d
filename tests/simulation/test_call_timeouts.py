"""A call's timeout covers all its steps, and "latest" skips nothing while a partition has no leader."""

import asyncio
from dataclasses import dataclass

import pytest

from ottla.client import NEW, Json, OttlaError, connect
from ottla.client.administration import schemas
from ottla.client.cluster.connection import Connection

from .clients import leader_host, with_client

pytestmark = pytest.mark.slow

OUTAGE_S = 20
SHORT_S, LONG_S = 1, 60


@dataclass
class Event:
    amount: int


async def get(client, timeout_s):
    return await client.get("t", b"k", value=Json(Event), timeout_s=timeout_s)


async def history(client, timeout_s):
    return await client.history("t", b"k", value=Json(Event), timeout_s=timeout_s)


async def get_by_schema_key(client, timeout_s):
    return await client.get("t", Event(1), key_type=Json(Event), timeout_s=timeout_s) is None


async def poll(client, timeout_s):
    async with client.consumer("t", value=Json(Event)) as consumer:
        return await consumer.poll(timeout_s)


async def short_polls(client, timeout_s):
    async with client.consumer("t", value=Json(Event)) as consumer:
        for _ in range(timeout_s * 4):
            if await consumer.poll(0):
                return True
            await asyncio.sleep(0.25)
    return False


async def commit(client, timeout_s):
    options = {"group": f"g{timeout_s}", "auto_commit": False, "commit_timeout_s": timeout_s}
    async with client.consumer("t", **options) as consumer:
        await consumer.poll(LONG_S)
        await consumer.commit()
    return True


async def send(client, timeout_s, **how):
    async with client.producer(value=Json(Event), delivery_timeout_s=timeout_s) as producer:
        return await producer.send("t", Event(2), **how)


async def conditional_send(client, timeout_s):
    return await send(client, timeout_s, key=b"new", after=NEW)


WITH_REGISTRY = [send, conditional_send, get, history, get_by_schema_key, poll, short_polls]


@pytest.mark.parametrize(
    ("silent", "calls"),
    [
        ((), WITH_REGISTRY),
        (("SchemasRequest",), WITH_REGISTRY),
        (("ReadKeysRequest", "OffsetCommitRequest"), [get, history, commit]),
    ],
    ids=["registry refuses", "registry is silent", "leader is silent"],
)
def test_a_short_timeout_ends_a_call_and_a_long_one_outlasts_an_outage(silent, calls, monkeypatch):
    async def story(cluster, client):
        async with client.producer(value=Json(Event)) as producer:
            await producer.send("t", Event(1), key=b"k")
        await commit(client, 30)
        healed, request, send_once = asyncio.Event(), Connection.request, schemas._send_once

        async def delayed(connection, message, *arguments, **options):
            if type(message).__name__ in silent:
                await healed.wait()
            return await request(connection, message, *arguments, **options)

        async def refused(*arguments):
            if not silent and not healed.is_set():
                raise schemas.SchemaRefused("another broker leads", "", 500, schemas.UNAVAILABLE)
            return await send_once(*arguments)

        monkeypatch.setattr(Connection, "request", delayed)
        monkeypatch.setattr(schemas, "_send_once", refused)
        short, long = (
            [asyncio.create_task(call(client, timeout_s), name=call.__name__) for call in calls]
            for timeout_s in (SHORT_S, LONG_S)
        )
        await asyncio.sleep(3 * SHORT_S)
        assert [task.get_name() for task in short if not task.done()] == []
        assert all(isinstance(task.exception(), OttlaError) or not task.result() for task in short)
        await asyncio.sleep(OUTAGE_S)
        healed.set()
        assert all(await asyncio.gather(*long))

    with_client(story)


def test_latest_waits_for_a_leader_or_fails():
    async def story(cluster, client):
        await client.admin.create_topic("lone", partitions=1, replication=1)
        async with client.producer() as producer:
            await producer.send("lone", b"old")
        async with client.consumer("lone", group="known") as consumer:
            await consumer.poll(LONG_S)
            await consumer.commit()
        host = await leader_host(client, "lone", 0)
        cluster.kill(host)
        await asyncio.sleep(10)

        async def read(own, started, **how):
            async with own.consumer(**how, start="latest", request_timeout_s=LONG_S) as consumer:
                started.set()
                return (await consumer.poll(2 * LONG_S)).value

        ways = [{"topic": "lone"}, {"pattern": "lone"}, {"topic": "lone", "group": "new"}]
        async with connect(cluster.servers) as own:
            events = [asyncio.Event() for _ in range(4)]
            readers = [
                asyncio.create_task(read(own, started, **how))
                for started, how in zip(events, [*ways, {"topic": "lone", "group": "known"}], strict=True)
            ]
            for how in ways:
                with pytest.raises(OttlaError, match="lone-0"):
                    async with own.consumer(**how, start="latest", request_timeout_s=3):
                        pass
            assert [each.is_set() for each in events] == [False, False, False, True]
            cluster.start(host)
            for started in events:
                await started.wait()
            async with client.producer() as producer:
                await producer.send("lone", b"new")
            assert await asyncio.gather(*readers) == [b"new"] * 4

    with_client(story)
