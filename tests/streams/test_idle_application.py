"""An idle application keeps writing watermarks. They are neither lag nor the user's traffic."""

import asyncio
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest

from ottla.broker.progress import monitor
from ottla.client import connect
from ottla.client.testing import cluster
from ottla.common.streams_topics import WATERMARK_HEADER
from ottla.log.model import TopicPartition
from ottla.streams import App, Count, tumbling
from ottla.streams.registry.announcer import task_lags
from ottla.streams.runtime.transactional_engine import TransactionalEngine
from tests.helpers.polling import until

pytestmark = pytest.mark.slow

REPARTITION = "sales-minutes-repartition"


def sales() -> App:
    app = App("sales", store="memory")
    by_tea = app.stream("orders", value=str).key_by(lambda tea: tea, key=str)
    by_tea.window(tumbling("1m", grace=0)).agg("minutes", orders=Count())
    return app


async def test_watermarks_are_neither_lag_nor_traffic(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def get(path: str) -> Any:
        async with session.get(f"http://{servers.servers[0]}/v1/{path}") as response:
            return await response.json()

    async def internal_traffic() -> Any:
        rows, totals = {row["topic"]: row for row in (await get("topics"))["topics"]}, await get("cluster")
        has_only_internal = totals["records_per_s"] == totals["bytes_in_per_s"] == 0
        is_same_sample = (await get("topics"))["topics"] == list(rows.values())
        return rows.get(REPARTITION, {}).get("records_per_s") and has_only_internal and is_same_sample and rows

    async def write_watermark() -> None:
        async with client.transaction("upstream") as transaction:
            await transaction.send(REPARTITION, None, headers={WATERMARK_HEADER: b"orders 0 1"})

    async def lags() -> tuple[int, int]:
        return (await client.admin.describe_group("sales")).lag, (await get("cluster"))["lag"]

    monkeypatch.setattr(monitor, "FRESH_S", 0.0)
    monkeypatch.setattr("ottla.broker.http.rest.cluster_metrics.FRESH_S", 0.5)
    with cluster(num_partitions=1) as servers:
        async with connect(servers) as client, aiohttp.ClientSession() as session:
            await client.admin.create_topic("orders")
            worker = asyncio.create_task(sales().serve(",".join(servers), data=str(tmp_path)))
            try:
                rows = await until(internal_traffic, explain=lambda: worker)
                assert (rows[REPARTITION]["application"], rows["orders"]["application"]) == ("sales", None)
            finally:
                worker.cancel()
                await asyncio.wait([worker])

            await write_watermark()
            assert (await client.admin.describe_group("sales")).lag == 0
            async with client.producer() as producer:
                await producer.send(REPARTITION, b"sencha")
            await write_watermark()
            await until(lags, accept=lambda found: found == (3, 3))  # from the record on


@pytest.mark.parametrize(("unread", "lag"), [(6, 0), (7, 7)])
def test_a_worker_does_not_count_one_round_of_watermarks(unread: int, lag: int) -> None:
    app = sales()
    engine = TransactionalEngine(app, None, {"orders": 3, REPARTITION: 3}, lambda: 0)
    known = {TopicPartition("orders", 0): 1, TopicPartition(REPARTITION, 0): unread}
    consumer = SimpleNamespace(assignment=known, lag=lambda: known)
    assert dict(task_lags(app.graph, consumer, engine)) == {("orders", 0): 1, (REPARTITION, 0): lag}
