"""The connectors for HTTP and object stores on a cluster: two tasks, added partitions, new topics and limits."""

import asyncio
from contextlib import nullcontext

import pytest
from aiohttp import ClientSession

from ottla.client import ConfigError
from ottla.connect.configuration import check_connector
from tests.connect.connectors.http.recording_server import server  # noqa: F401
from tests.connect.connectors.objects.object_store import endpoint, objects, settings, store  # noqa: F401
from tests.connect.tasks.harness import client, drain, name, recreate, running, servers  # noqa: F401
from tests.helpers.ports import free_ports

# ruff: noqa: F811
pytestmark = pytest.mark.nightly


@pytest.mark.parametrize("use", ["http-sink", "objects-sink"])
async def test_two_tasks_follow_a_topic_that_grows_and_notice_a_new_one(client, name, server, store, settings, use):
    given = {"url": f"{server.origin}/"} if use == "http-sink" else settings | {"every_s": 0.05}
    sink = check_connector(name, {"use": use, "topics": [name]} | given)

    async def send(partition, value):
        async with client.producer() as producer:
            await producer.send(name, value, partition=partition)

    async with asyncio.timeout(90):
        await client.admin.create_topic(name, partitions=1)
        await send(0, b"a")
        async with running(client, sink) as (first, until), running(client, sink) as (second, _):
            await until(lambda: first.records + second.records >= 1)
            await client.admin.grow_topic(name, 2)
            while len((await client.cluster.topic(name)).partitions) < 2:
                await client.cluster.refresh([name])
            await send(1, b"b")
            await send(0, b"c")
            await until(lambda: first.records + second.records >= 3)
        await drain(client, sink)
        await recreate(client, name, b"d")
        with nullcontext() if use == "http-sink" else pytest.raises(ConfigError, match="deleted and created again"):
            await drain(client, sink)
    if use == "http-sink":
        keys = [headers["Idempotency-Key"] for headers in server.headers]
        found = {key: body for key, (_, _, body) in zip(keys, server.requests, strict=True)}
        places = [(key.rpartition("-")[0], body) for key, body in found.items()]  # d has a's place, and another suffix
        assert sorted(places) == [
            (f"{name}-0-0", b"a"),
            (f"{name}-0-0", b"d"),
            (f"{name}-0-1", b"c"),
            (f"{name}-1-0", b"b"),
        ]
    else:
        assert sorted(b"".join((await objects(store)).values()).split()) == [b"a", b"b", b"c"]


async def test_a_webhook_above_the_limit_of_its_topic_gets_413(client, name):
    await client.admin.create_topic(name, partitions=1)
    await client.admin.alter_topic_config(name, {"max.message.bytes": 2000})
    address = f"127.0.0.1:{free_ports(1)[0]}"
    source = check_connector(name, {"use": "http-source", "topic": name, "listen": address})
    async with asyncio.timeout(60), running(client, source) as (task, until), ClientSession() as sender:
        await until(lambda: task.is_idle)
        for size, status in ((1990, 413), (1700, 204)):
            async with sender.post(f"http://{address}/", data=b"x" * size) as response:
                assert response.status == status
