"""Retries of dead letters in applications with schemas, resources or global tables, and their refusals."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import pytest

import ottla.client as ottla
from ottla.client.testing import LocalCluster, cluster
from ottla.streams import App, StepFailed, tumbling
from ottla.streams.tools.dead_letters import retry, waiting_dead_letters
from tests.client.time_limit import limited

pytestmark = pytest.mark.slow

BASE_MS = 1_700_000_000_000


@dataclass
class Order:
    cents: int


@pytest.fixture(scope="module")
def servers() -> Iterator[LocalCluster]:
    with cluster(num_partitions=1) as running:
        yield running


def checker(is_fixed: bool):
    def check(order: Order) -> Order:
        if not is_fixed and order.cents == 5:
            raise ValueError("not yet")
        return Order(1)

    return check


async def read(client: ottla.Client, topic: str, count: int) -> list[tuple[bytes | None, bytes | None]]:
    async with client.consumer(topic) as consumer:
        records = [await anext(consumer) for _ in range(count)]
    return [(record.key, record.value) for record in records]


async def run_until(app: App, servers: LocalCluster, client: ottla.Client, data: Path, counts: dict[str, int]) -> None:
    """Run a worker until the topics have these numbers of records."""
    for topic in counts:
        if topic not in {each.name for each in await client.admin.list_topics(current=True)}:
            await client.admin.create_topic(topic)
    worker = asyncio.create_task(app.serve(",".join(servers), data=str(data)))
    try:
        for topic, count in counts.items():
            await read(client, topic, count)
    finally:
        worker.cancel()
        await asyncio.wait([worker])


@pytest.mark.parametrize("side", ["input", "output"])
@limited
async def test_a_retry_reads_and_writes_schemas_as_a_worker(servers, tmp_path, side):
    source, target = (ottla.Avro(Order), Order) if side == "input" else (Order, ottla.Avro(Order))

    def program(is_fixed: bool) -> App:
        app = App(side, on_error="dead_letter")
        orders = app.stream(f"{side}-in", key=source, value=source)
        orders.map(checker(is_fixed)).to(f"{side}-out", key=target, value=target)
        return app

    async with ottla.connect(servers) as client:
        async with client.producer(key=source, value=source) as producer:
            for cents in (5, 7):
                await producer.send(f"{side}-in", Order(cents), key=Order(0))
        app = program(False)
        await run_until(app, servers, client, tmp_path, {f"{side}-out": 1, app.dead_letters: 1})
    async with ottla.connect(servers) as client:  # it knows no schema yet
        assert await retry(client, program(True)) == (1, 0)
        of_worker, of_retry = await read(client, f"{side}-out", 2)
    assert of_retry == of_worker


@limited
async def test_a_retry_refuses_only_the_steps_that_need_a_global_table(servers, tmp_path):
    def program(is_fixed: bool) -> App:
        app = App("joining", on_error="dead_letter")
        names = app.table("names", key=str, value=str, global_table=True)
        orders = app.stream("orders", key=str, value=Order)
        orders.map(checker(is_fixed), name="joined").join(names, lambda _, name: name).to("named")
        orders.map(checker(is_fixed), name="alone").to("checked")
        return app

    async with ottla.connect(servers) as client:
        async with client.producer(key=str, value=str) as producer:
            await producer.send("names", "Ann", key="a")
        async with client.producer(key=str, value=Order) as producer:
            for cents in (5, 7):
                await producer.send("orders", Order(cents), key="a")
        app = program(False)
        await run_until(app, servers, client, tmp_path, {"named": 1, "checked": 1, app.dead_letters: 2})
        waiting = await waiting_dead_letters(client, app)
        with pytest.raises(ottla.ConfigError, match="the global table names belongs to the running workers"):
            await retry(client, program(True))
        assert await waiting_dead_letters(client, app) == waiting
        (alone,) = (each.step for each in waiting if "alone" in each.step)
        assert await retry(client, program(True), alone) == (1, 0)


async def send_orders(client: ottla.Client, topic: str, *cents: int) -> None:
    """Send orders that are a minute apart in event time."""
    async with client.producer(key=str, value=Order) as producer:
        for minute, each in enumerate(cents):
            await producer.send(topic, Order(each), key="a", timestamp_ms=BASE_MS + minute * 60_000)


@limited
async def test_a_retry_opens_and_closes_the_resources(servers, tmp_path):
    broken = App("sharing", on_error="dead_letter")
    broken.stream("sharing-in", value=Order).map(checker(False), name="check").to("sharing-out")
    fixed, events = App("sharing", on_error="dead_letter"), list[str]()

    @fixed.resource
    async def session() -> AsyncIterator[list[str]]:
        events.append("opened")
        yield events
        events.append("closed")

    async def check(order: Order) -> Order:
        session().append("used")
        return order

    fixed.stream("sharing-in", value=Order).map(check, name="check").to("sharing-out")
    async with ottla.connect(servers) as client:
        await send_orders(client, "sharing-in", 5, 7)
        await run_until(broken, servers, client, tmp_path, {"sharing-out": 1, broken.dead_letters: 1})
        assert await retry(client, fixed) == (1, 0)
    assert events == ["opened", "used", "closed"]
    with pytest.raises(ottla.OttlaError, match="the resource session is not open"):
        session()


@limited
async def test_a_failed_retry_cancels_its_calls_and_no_resource_hides_its_error(servers, tmp_path):
    broken = App("stopping", on_error="dead_letter")
    broken.stream("stopping-in", value=Order).map(lambda order: 1 // 0, name="check")
    stopping, cancelled = App("stopping", on_error="stop"), asyncio.Event()

    @stopping.resource
    async def session() -> AsyncIterator[None]:
        with suppress(Exception):
            yield

    async def check(order: Order) -> None:
        session()
        if order.cents == 5:
            raise ValueError("not yet")
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    stopping.stream("stopping-in", value=Order).map(check, name="check", concurrency=2)
    async with ottla.connect(servers) as client:
        await send_orders(client, "stopping-in", 5, 7)
        await run_until(broken, servers, client, tmp_path, {broken.dead_letters: 2})
        waiting = await waiting_dead_letters(client, broken)
        with pytest.raises(StepFailed, match="not yet"):
            await retry(client, stopping)
        assert await waiting_dead_letters(client, broken) == waiting
        assert cancelled.is_set()


@limited
async def test_a_retry_refuses_the_results_of_a_window(servers, tmp_path):
    app = App("windowed", on_error="dead_letter")
    counts = app.stream("windowed-in", key=str, value=Order).window(tumbling("1m", grace=0)).count("orders").final()
    counts.map(lambda count: 1 // 0, name="check")
    async with ottla.connect(servers) as client:
        await send_orders(client, "windowed-in", 5, 7)
        await run_until(app, servers, client, tmp_path, {app.dead_letters: 1})
        waiting = await waiting_dead_letters(client, app)
        with pytest.raises(ottla.ConfigError, match="which is no topic that the application reads") as refused:
            await retry(client, app)
        assert "--step" in refused.value.hint
        assert await waiting_dead_letters(client, app) == waiting


REFUSALS = {
    "store": "the store counts belongs to the running workers",
    "global-table": "the global table rates belongs to the running workers",
    "renamed": "no step second that gets the records of renamed-in",
    "moved": "no step second that gets the records of moved-in",
}


@pytest.mark.parametrize("change", REFUSALS)
@limited
async def test_a_retry_refuses_a_step_before_it_runs_any(servers, tmp_path, change):
    broken = App(change, on_error="dead_letter")
    orders = broken.stream(f"{change}-in", key=str, value=Order)
    orders.map(checker(False), name="first")
    orders.map(checker(False), name="second")

    changed, effects = App(change, on_error="dead_letter"), list[Order]()
    orders = changed.stream(f"{change}-in", key=str, value=Order)
    orders.for_each(effects.append, name="first")
    if change == "moved":
        orders = changed.stream("other", key=str, value=Order)
    second = orders.map(checker(True), name="other" if change == "renamed" else "second")
    if change == "store":
        second.count("counts")
    elif change == "global-table":
        second.join(changed.table("rates", key=str, value=int, global_table=True), lambda _, rate: rate)

    async with ottla.connect(servers) as client:
        await send_orders(client, f"{change}-in", 5)
        await run_until(broken, servers, client, tmp_path, {broken.dead_letters: 2})
        waiting = await waiting_dead_letters(client, broken)
        assert [each.step for each in waiting] == ["first", "second"]
        with pytest.raises(ottla.ConfigError, match=REFUSALS[change]) as refused:
            await retry(client, changed)
        assert "--step" in refused.value.hint
        assert effects == []
        assert await waiting_dead_letters(client, broken) == waiting
        assert await retry(client, changed, "first") == (1, 0)
    assert effects == [Order(5)]


@limited
async def test_a_retried_result_of_another_application_keeps_its_window(servers, tmp_path):
    def program(is_fixed: bool) -> App:
        app = App("chained", on_error="dead_letter")
        app.stream("chained-in", value=Order).map(checker(is_fixed)).to("chained-out", value=Order)
        return app

    headers = ("ottla.streams.start", b"0"), ("ottla.streams.end", b"60000"), ("ottla.streams.late", b"5")
    async with ottla.connect(servers) as client:
        async with client.producer(value=Order) as producer:
            for cents in (5, 7):
                await producer.send("chained-in", Order(cents), headers=headers)
        app = program(False)
        await run_until(app, servers, client, tmp_path, {"chained-out": 1, app.dead_letters: 1})
        assert await retry(client, program(True)) == (1, 0)
        async with client.consumer("chained-out") as consumer:
            assert [tuple((await anext(consumer)).headers) for _ in range(2)] == [headers, headers]


@limited
async def test_a_retry_behind_a_mask_reads_the_record_from_the_input(servers, tmp_path):
    def program(is_fixed: bool) -> App:
        app = App("masked", on_error="dead_letter")
        orders = app.stream("masked-in", key=str, value=Order, time=lambda _: BASE_MS - 1)
        orders.count("counts")
        orders.map(lambda order: Order(order.cents % 10)).map(checker(is_fixed), name="check").to("masked-out")
        return app

    async with ottla.connect(servers) as client:
        await send_orders(client, "masked-in", 41115, 7, 41125)
        app = program(False)
        await run_until(app, servers, client, tmp_path, {"masked-out": 1, app.dead_letters: 2})
        assert await read(client, app.dead_letters, 2) == [(b"a", b'{"cents":5}')] * 2
        await client.admin.delete_records("masked-in", {0: 1})
        assert await retry(client, program(True)) == (1, 1)
        await client.admin.delete_topic("masked-in")
        await client.admin.create_topic("masked-in")
    async with ottla.connect(servers) as client:
        async with client.producer(value=Order) as producer:
            await producer.send("masked-in", Order(3))
        assert await retry(client, program(True)) == (0, 1), "another record has its offset"
