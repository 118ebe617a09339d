"""An application goes through three deploys, a rebuild and a rollback, and DuckDB computes the same results.

Three workers and all commands are real processes. Some are killed, and the input never pauses.
"""

import asyncio
import json
import signal
import sys
import time
from collections import defaultdict
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random
from typing import Any

import duckdb
import pytest

from ottla.client import Client, connect
from ottla.client.spi.cluster import group_if_any
from tests.helpers.polling import until
from tests.processes.harness import Cluster

pytestmark = [pytest.mark.slow, pytest.mark.nightly]

PROGRAM = Path(__file__).with_name("shop_releases.py")
INPUTS = ("customers", "addresses", "orders", "payments")
CUSTOMERS = [f"c{number}" for number in range(24)]
WORKERS = range(3)

QUERIES = {
    "bills": """
        select o.key, o.ms, o.id, c.level, c.discount, a.zone from orders o
        asof join customers c on o.key = c.key and o.ms >= c.ms
        asof join addresses a on o.key = a.key and o.ms >= a.ms""",
    "paid": """
        select o.key, greatest(o.ms, p.ms) ms, o.id, p.id payment from orders o
        left join payments p on o.key = p.key and abs(o.ms - p.ms) <= 5000""",
    "spending": """
        select key, (o.ms // 10000 + later) * 10000 - 1 ms, sum(amount) total
        from orders o, (values (1), (2)) hops(later) group by 1, 2""",
    "sales": """
        select product as key, o.ms // 10000 * 10000 + 9999 ms, count(*) n, sum(amount) total
        from orders o group by 1, 2""",
    "takings": "select key, p.ms // 10000 * 10000 + 9999 ms, sum(amount) total from payments p group by 1, 2",
}
ADDED_IN = {("bills", "discount"): 2, ("sales", "total"): 3, ("bills", "zone"): 4}
"""The first release whose results have a column."""

Row = dict[str, Any]


class Feed:
    """Event time is a day behind the clock, so that no record is late, however slow the machine is."""

    def __init__(self, producer: Any) -> None:
        self._producer = producer
        self._rng = Random(0)
        self.time_ms = (int(time.time()) - 86_400) * 1000
        self.rows: defaultdict[str, list[Row]] = defaultdict(list)
        self.is_open = True

    async def send(self, topic: str, key: str) -> None:
        rng, number = self._rng, len(self.rows[topic])
        value = {
            "customers": {"level": number, "discount": rng.randint(1, 30)},
            "addresses": {"zone": number},
            "orders": {"id": number, "product": f"p{rng.randrange(7)}", "amount": rng.randint(1, 500)},
            "payments": {"id": number, "amount": rng.randint(1, 500)},
        }[topic]
        self.time_ms += rng.choice((100, 200, 500))
        self.rows[topic].append({"key": key, "ms": self.time_ms} | value)
        await self._producer.send(topic, value, key=key, timestamp_ms=self.time_ms)

    async def for_each_customer(self, *topics: str) -> None:
        for topic in topics:
            for key in CUSTOMERS:
                await self.send(topic, key)

    async def flow(self) -> None:
        while self.is_open:
            await self.send(self._rng.choices(INPUTS, (1, 1, 20, 15))[0], self._rng.choice(CUSTOMERS))
            await asyncio.sleep(0.03)


class Shop:
    """Runs the commands, and collects the results."""

    def __init__(self, client: Client, servers: str, directory: Path, feed: Feed) -> None:
        self._client, self._servers, self._directory, self.feed = client, servers, directory, feed
        self._processes: dict[int | str, asyncio.subprocess.Process] = {}
        self.results: defaultdict[str, list[Row]] = defaultdict(list)

    async def spawn(self, name: int | str, command: str, release: int, *options: str) -> asyncio.subprocess.Process:
        arguments = ["streams", command, f"{PROGRAM}:v{release}", "--servers", self._servers, *options]
        with (self._directory / f"streams-{name}.log").open("a") as log:
            self._processes[name] = await asyncio.create_subprocess_exec(
                sys.executable, "-m", "ottla.cli.main", *arguments, stdout=log, stderr=log, cwd=self._directory
            )
        return self._processes[name]

    def logs(self) -> str:
        return "\n".join(f"{log.name}:\n{log.read_text()[-3000:]}" for log in self._directory.glob("streams-*.log"))

    async def command(self, command: str, release: int, *options: str, code: int = 0) -> None:
        assert await (await self.spawn(command, command, release, *options)).wait() == code, self.logs()

    async def start(self, release: int, *workers: int) -> None:
        for number in workers:
            await self.spawn(number, "run", release, "--http", "off", "--data", f"worker-{number}")

    async def end(self, how: signal.Signals, *names: int | str) -> None:
        processes = [self._processes.pop(name) for name in names]
        for process in processes:
            with suppress(ProcessLookupError):
                process.send_signal(how)
        await asyncio.gather(*(process.wait() for process in processes))

    async def close(self) -> None:
        await self.end(signal.SIGKILL, *self._processes)

    async def _members(self) -> int:
        group = await group_if_any(self._client.admin, "shop")
        return len(group.members) if group else 0

    async def stop_all(self, how: signal.Signals) -> None:
        await self.end(how, *WORKERS)
        await until(self._members, "the group is empty", accept=lambda count: count == 0, interval_s=0.5)

    async def roll(self, release: int) -> None:
        await self.command("plan", release)
        for number in WORKERS:
            await self.end(signal.SIGKILL if number == 1 else signal.SIGTERM, number)
            await self.start(release, number)
            await self.work("bills")  # windows behind key_by may wait until all workers join the same tables
        await self.work()

    async def collect(self, topic: str) -> None:
        async with self._client.consumer(topic, key=str, value=dict) as consumer:
            async for record in consumer:
                self.results[topic].append({"key": record.key, "ms": record.timestamp_ms} | record.value)

    async def until(self, condition: Any, what: str) -> None:
        def checked() -> Any:
            assert all(self._processes[number].returncode is None for number in WORKERS), self.logs()
            return condition()

        await until(checked, what, explain=self.logs, interval_s=0.2, timeout_s=300)

    async def work(self, topic: str = "sales") -> None:
        """Wait for all workers, and for a result of later records. One of the sales needs all input partitions."""

        async def have_joined() -> bool:
            return await self._members() == len(WORKERS)

        await self.until(have_joined, "all workers have joined")
        time_ms = self.feed.time_ms + 10_000
        await self.until(lambda: any(row["ms"] > time_ms for row in self.results[topic]), f"{topic} has new results")


async def deploy_all(shop: Shop, directory: Path) -> range:
    """Return the timestamps of the windows that release 4 has certainly seen from their start to their close."""
    rebuild = ("--data", "rebuild", "-y")
    await shop.start(1, *WORKERS)
    await shop.work()
    await shop.roll(2)

    await shop.command("plan", 3, code=1)
    process = await shop.spawn("rebuild", "rebuild", 3, *rebuild)
    await until(lambda: process.returncode is not None or any((directory / "rebuild").rglob("*.sqlite")))
    await shop.end(signal.SIGKILL, "rebuild")
    await shop.command("rebuild", 3, *rebuild, code=1)  # it installs nothing while workers run
    await shop.stop_all(signal.SIGTERM)
    await shop.command("rebuild", 3, *rebuild)
    await shop.command("plan", 3)
    await shop.start(3, *WORKERS)
    await shop.work()

    await shop.roll(4)
    begin_ms = shop.feed.time_ms
    await shop.end(signal.SIGKILL, 0)
    await shop.start(4, 0)
    await shop.work()
    end_ms = shop.feed.time_ms + 10_000
    await shop.until(
        lambda: {row["key"] for row in shop.results["takings"] if row["ms"] > end_ms} == {*CUSTOMERS},
        "the new window has results for all customers",
    )

    await shop.stop_all(signal.SIGKILL)
    await shop.command("rebuild", 2, *rebuild)
    await shop.command("plan", 2)
    await shop.start(2, *WORKERS)
    await shop.work()
    return range(begin_ms + 10_000, end_ms + 1)


def identity(row: Row) -> tuple[Any, ...]:
    return row["key"], row["ms"], row.get("id"), row.get("payment")


def computed_by_duckdb(inputs: dict[str, list[Row]], directory: Path) -> dict[str, dict[Any, Row]]:
    found = {}
    with duckdb.connect() as database:
        for topic, rows in inputs.items():
            (path := directory / f"{topic}.json").write_text(json.dumps(rows))
            database.execute(f"create table {topic} as from read_json(?)", [str(path)])
        for topic, query in QUERIES.items():
            result = database.sql(query)
            rows = [dict(zip(result.columns, values, strict=True)) for values in result.fetchall()]
            found[topic] = {identity(row): row for row in rows}
    return found


async def run(directory: Path) -> None:
    async with AsyncExitStack() as opened:
        cluster = await opened.enter_async_context(Cluster(directory, 1))
        client = await opened.enter_async_context(connect(cluster.servers))
        for topic in (*INPUTS, *QUERIES):
            await client.admin.create_topic(topic, partitions=3)
        feed = Feed(await opened.enter_async_context(client.producer(key=str, value=dict)))
        shop = Shop(client, cluster.servers[0], directory, feed)
        opened.push_async_callback(shop.close)
        tasks = await opened.enter_async_context(asyncio.TaskGroup())
        for topic in QUERIES:
            opened.callback(tasks.create_task(shop.collect(topic)).cancel)

        await feed.for_each_customer(*INPUTS)
        flowing = tasks.create_task(feed.flow())
        whole_takings = await deploy_all(shop, directory)
        feed.is_open = False
        await flowing
        feed.time_ms = end_ms = feed.time_ms + 60_000
        await feed.for_each_customer("orders", "payments")  # these close the windows before them

        expected = computed_by_duckdb(feed.rows, directory)
        for topic, rows in expected.items():
            times = whole_takings if topic == "takings" else range(end_ms)
            await check_output(shop, topic, rows, {key for key, row in rows.items() if row["ms"] in times})


async def check_output(shop: Shop, topic: str, expected: dict[Any, Row], required: set[Any]) -> None:
    found = shop.results[topic]
    assert required
    await until(
        lambda: required - {*map(identity, found)}, f"{topic} is complete", accept=lambda lost: not lost, interval_s=0.5
    )
    assert len({*map(identity, found)}) == len(found), f"{topic} has repeated results"
    assert {row["release"] for row in found} == ({4} if topic == "takings" else {1, 2, 3, 4})
    for row in found:
        columns = expected.get(identity(row), {}).items()
        known = {name: value for name, value in columns if ADDED_IN.get((topic, name), 1) <= row["release"]}
        assert row == known | {"release": row["release"]}, topic


def test_three_deploys_a_rebuild_and_a_rollback_give_the_results_of_duckdb(tmp_path: Path) -> None:
    asyncio.run(run(tmp_path))
