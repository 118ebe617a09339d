"""A new cluster starts at the address of a client's cluster, as after a wipe or a restore."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from ottla.broker.config import load_settings
from ottla.client import ConnectFailed, connect
from ottla.client.test_cluster.node_thread import NodeThread
from ottla.client.testing import QUICK, cluster

pytestmark = pytest.mark.slow

READERS = {
    "consumer": lambda client: client.consumer("t"),
    "pattern": lambda client: client.consumer(pattern="t"),
    "group": lambda client: client.consumer("t", group="new"),
    "classic group": lambda client: client.consumer("t", group="classic", protocol="classic"),
    "group with a pattern": lambda client: client.consumer(pattern="t", group="pattern"),
    "queue": lambda client: client.queue("t", group="workers"),
}


async def fill(servers, *, further_topics: int) -> None:
    async with connect(servers) as client, client.producer() as producer:
        for name in ("t", *map(str, range(further_topics))):
            await client.admin.create_topic(name, partitions=1)
        await producer.send("t", b"record")


async def read_until_error(servers, name: str, has_read: asyncio.Event) -> str:
    try:
        async with connect(servers) as client, READERS[name](client) as reader:
            async for _ in reader:
                assert not has_read.is_set(), "it has read from the new cluster"
                has_read.set()
    except ConnectFailed as error:
        return str(error)
    return "no error"


@pytest.mark.parametrize(("old", "new"), [(40, 0), (0, 40)], ids=["lower metadata index", "higher metadata index"])
async def test_every_reader_stops_with_the_cause(tmp_path, old: int, new: int) -> None:
    async with AsyncExitStack() as stack, asyncio.timeout(120), asyncio.TaskGroup() as tasks:
        first = stack.enter_context(cluster(1))
        servers = first.servers
        await fill(servers, further_topics=old)
        events = {name: asyncio.Event() for name in READERS}
        readers = {name: tasks.create_task(read_until_error(servers, name, event)) for name, event in events.items()}
        for event in events.values():
            await event.wait()
        first.kill(1)
        second = NodeThread(
            1, load_settings({**QUICK, "data": str(tmp_path), "http": servers[0], "kafka": "off"}), set()
        )
        second.begin()
        stack.callback(lambda: second.request_stop()())
        second.until_ready()
        await fill(servers, further_topics=new)
    for name, reader in readers.items():
        assert "another cluster answers there" in reader.result(), name
