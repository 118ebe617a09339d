"""A node's own knowledge about its connected clients."""

import asyncio

from ottla.broker.metrics.clients import ConnectedClients, OpenConnection
from ottla.broker.security.quotas import QuotaManager
from ottla.raft.metadata.image import PRODUCE


async def test_a_client_over_its_quota_waits() -> None:
    meter = QuotaManager()
    meter.change({(("client-id", "etl"),): {PRODUCE: 100.0}})
    transport = asyncio.Transport()  # it knows neither its socket nor its peer
    clients = ConnectedClients(meter, lambda: 0.0)
    clients.ports.append(
        lambda: [OpenConnection("kafka", "User:shop", name, "", transport, 0.0) for name in ("etl", "other")]
    )
    meter.use(PRODUCE, "shop", "etl", 1_050.0, 0.0)  # 10 seconds' worth are free
    found = (await clients.handle()).clients
    assert [(each.client_id, each.throttled_ms, each.received_bytes) for each in found] == [
        ("etl", 500, None),
        ("other", 0, None),
    ]
