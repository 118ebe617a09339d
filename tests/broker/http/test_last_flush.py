"""A node that stops does not wait long for records that no request waits for."""

import asyncio

import pytest

from ottla.broker.http.dead_letters import DeadLetterWriter
from ottla.broker.http.records import RecordHandlers
from ottla.client import OttlaError, connect
from ottla.client.testing import cluster
from ottla.common.clock import SystemClock

pytestmark = pytest.mark.slow

SECONDS_MAX = 15  # half the delivery timeout


async def test_records_that_cannot_be_delivered_do_not_delay_the_end() -> None:
    with cluster(1) as servers:
        handlers = RecordHandlers(lambda: connect(servers), "", SystemClock())
        dead_letters = DeadLetterWriter(handlers.client)
        client = await handlers.client()
        await client.admin.create_topic("a", partitions=1)
        dead_letters._producer = client.producer()
        producers = dead_letters._producer, await handlers.producer()
        for producer in producers:
            await producer.send("a", b"stored")
        servers.pause(1)
        late = [asyncio.ensure_future(producer.send("a", b"late")) for producer in producers]
        await asyncio.sleep(0)
        async with asyncio.timeout(SECONDS_MAX):
            await dead_letters.close()
            await handlers.close()
        for sent in late:
            with pytest.raises(OttlaError, match="closed before"):
                await sent
        servers.resume(1)
