"""The outbox on PostgreSQL, with `ottla connect run` and one node as processes, and with fsync.

    python -m tests.benchmarks.bench_outbox [--records 200000] [--samples 200]

Throughput is that of a backlog of keyed records of 200 bytes, until a consumer has all of them. Latency is from the
start of the database's commit until a read_committed consumer has the record, while the relay is otherwise idle.
"""

import argparse
import asyncio
import random
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import psycopg

import ottla.client as sdk
from tests.connect.postgres_server import server
from tests.processes.harness import Cluster

OUTBOX = sdk.Outbox(key=str)
VALUE = bytes(200)


async def latencies_ms(database: Any, received: AsyncIterator[Any], samples: int) -> list[float]:
    found = []
    for number in range(samples):
        await asyncio.sleep(random.uniform(0.05, 0.1))  # so that commits are not in step with the relay's polls
        await OUTBOX.asend(database, "orders", VALUE, str(number))
        began = time.perf_counter()
        await database.commit()
        await anext(received)
        found.append(1000 * (time.perf_counter() - began))
    return found


async def backlog_s(database: Any, received: AsyncIterator[Any], records: int) -> float:
    await database.execute(
        "INSERT INTO ottla_outbox (topic, key, value, timestamp_ms) "
        "SELECT 'orders', number::text::bytea, %s, %s FROM generate_series(1, %s::int) AS number",
        (VALUE, time.time_ns() // 1_000_000, records),
    )
    began = time.perf_counter()
    await database.commit()
    for _ in range(records):
        await anext(received)
    return time.perf_counter() - began


async def measure(url: str, client: sdk.Client, records: int, samples: int) -> None:
    await client.admin.create_topic("orders", partitions=6)
    async with await psycopg.AsyncConnection.connect(url) as database, client.consumer("orders") as consumer:
        await OUTBOX.acreate_table(database)
        received = aiter(consumer)
        async with asyncio.timeout(60):  # until the relay runs
            await latencies_ms(database, received, 5)
        found = await latencies_ms(database, received, samples)
        print(f"idle: median {statistics.median(found):.0f} ms, p99 {statistics.quantiles(found, n=100)[-1]:.0f} ms")
        for _ in range(3):
            print(f"backlog of {records:,}: {records / await backlog_s(database, received, records):,.0f} records/s")


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--records", type=int, default=200_000)
    parser.add_argument("--samples", type=int, default=200)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name, server("fsync=on", "wal_level=replica") as postgres:
        file = Path(name) / "relay.toml"
        file.write_text(f'[relay]\nuse = "outbox-source"\nurl = "{postgres.url}"\n')
        async with Cluster(Path(name), 1) as cluster, sdk.connect(cluster.servers) as client:
            command = ("-m", "ottla.cli.main", "connect", "run", str(file), "--servers", cluster.servers[0])
            relay = await asyncio.create_subprocess_exec(sys.executable, *command)
            try:
                await measure(postgres.url, client, options.records, options.samples)
            finally:
                relay.terminate()
                await relay.wait()


if __name__ == "__main__":
    asyncio.run(main())
