"""A source such as the relay of an outbox cannot store jobs whose delay outlasts the retention."""

import pytest

import ottla.client as ottla
from ottla.client.testing import cluster
from ottla.connect.model import Record
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.protocol.jobs import DELIVER_AT

pytestmark = pytest.mark.slow


async def test_a_long_delay_of_a_source_is_refused():
    with cluster() as servers:
        async with ottla.connect(servers) as client:
            await client.admin.create_topic("relayed", 1, config={"retention.ms": 3_600_000})

            async def relay():
                async with ClusterOffsetStore(client, "relay").begin() as outputs:
                    outputs.send(Record("relayed", b"", None, ((DELIVER_AT, b"9" * 13),)))
                    await outputs.drain()

            with pytest.raises(ottla.OttlaError, match=r"outlasts retention\.ms"):
                await relay()
