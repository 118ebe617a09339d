"""A source such as the relay of an outbox warns of jobs whose delay outlasts the retention."""

import pytest

import ottla.client as ottla
from ottla.client.testing import cluster
from ottla.connect.model import Record
from ottla.connect.tasks.source.offset_store import ClusterOffsetStore
from ottla.protocol.jobs import DELIVER_AT

pytestmark = pytest.mark.slow


async def test_a_source_warns_of_a_long_delay(caplog):
    with cluster() as servers:
        async with ottla.connect(servers) as client, ClusterOffsetStore(client, "relay").begin() as outputs:
            outputs.send(Record("relayed", b"", None, ((DELIVER_AT, b"9" * 13),)))
            await outputs.drain()
    assert "delay outlasts retention.ms" in caplog.text
