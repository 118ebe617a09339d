"""Quotas hold for any number of connections, in virtual time: first the gates alone, then a whole node."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from datetime import timedelta
from typing import Any

import pytest

from ottla.broker.kafka.versions import ApiKey
from ottla.broker.security.quota_gates import PARKED_S, QuotaGates
from ottla.broker.security.quotas import BURST_S, DEBT_S, Allowance, QuotaManager
from ottla.client.client import Client, connect
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.raft.metadata.image import PRODUCE
from tests.broker.kafka.kio_bytes import inner, request_class
from tests.simulation.kafka_client import Link, Lost, Servers
from tests.simulation.world import CLIENT, SimulatedCluster, simulate
from tests.wire.virtual_time import on_virtual_time

QUOTA, RUN_S, QUIET_S = 1_000, 120, 15
ALLOWED = QUOTA * RUN_S


def new_gates(memory_bytes: int = 1 << 20) -> QuotaGates:
    gates = QuotaGates(QuotaManager(), asyncio.get_running_loop().time, memory_bytes)
    gates.meter.change({(("user", ""),): {PRODUCE: float(QUOTA)}})
    return gates


async def for_a_while(seconds: float, *clients: Coroutine[Any, Any, None]) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(seconds), asyncio.TaskGroup() as group:
            for each in clients:
                group.create_task(each)


async def flood(gates: QuotaGates, size: int, sent: list[int], number: int) -> None:
    with contextlib.closing(gates.open(PRODUCE, "u")) as gate:
        while True:
            if await gate.reserve_within(size, 20):
                gate.spend(size)
                sent[number] += size


@pytest.mark.parametrize("clients", [1, 12, 100])
@pytest.mark.parametrize("request_s", [0.1, 1, 10, 42])
def test_any_number_of_clients_share_the_quota_equally_and_leave_no_debt(clients: int, request_s: float) -> None:
    async def run() -> None:
        gates, sent, size = new_gates(), [0] * clients, int(QUOTA * request_s)
        await for_a_while(RUN_S, *(flood(gates, size, sent, number) for number in range(clients)))
        assert 0.95 * ALLOWED <= sum(sent) <= 1.3 * ALLOWED
        assert max(sent[1:], default=0) - min(sent) <= size, "but the first one has the burst"
        assert not gates.queues
        await asyncio.sleep(QUIET_S)
        small = gates.open(PRODUCE, "u")
        assert (small.admit(100), small.pause_s) == (True, 0)

    on_virtual_time(run())


def test_a_small_request_passes_large_ones_and_does_not_starve_them() -> None:
    async def run() -> None:
        gates, sent = new_gates(), [0] * 13
        large = [flood(gates, 10 * QUOTA, sent, number) for number in range(12)]

        async def small() -> None:
            await asyncio.sleep(35)
            assert await gates.open(PRODUCE, "u").reserve_within(10, 0.1)
            await flood(gates, QUOTA // 2, sent, 12)

        await for_a_while(2 * RUN_S, *large, small())
        assert min(sent) >= 10 * QUOTA

    on_virtual_time(run())


def test_a_small_request_passes_what_is_left_of_a_burst() -> None:
    async def run() -> None:
        gates = new_gates()
        for _ in range(50):
            gates.open(PRODUCE, "u").reserve(2 * QUOTA)
        while gates.queues:
            assert await gates.open(PRODUCE, "u").reserve_within(1, 0.01)
            await asyncio.sleep(3.1)

    on_virtual_time(run())


def test_small_requests_do_not_repay_a_huge_one() -> None:
    allowance = Allowance(1, 0.0)
    assert allowance.pay(100, 1, 0.0) == DEBT_S
    assert allowance.wait_s(5, 1, 5.0) == 0
    allowance.pay(5, 1, 5.0)
    assert allowance.wait_s(100, 1, 5.0) == 100


def test_what_cannot_wait_leaves_a_bounded_debt() -> None:
    allowance = Allowance(1, 0.0)
    assert max(allowance.use(3, 1, 0.0) for _ in range(1_000)) == DEBT_S + 3


def test_a_client_finds_its_place_again_and_an_absent_one_costs_nothing() -> None:
    async def run() -> None:
        gates = new_gates()
        first, second = gates.open(PRODUCE, "u"), gates.open(PRODUCE, "u")
        assert first.admit(int(QUOTA * (BURST_S + DEBT_S)))
        assert not second.admit(QUOTA)
        gates.park(second, "h")
        assert gates.open(PRODUCE, "u", "", "other") is not second
        assert gates.open(PRODUCE, "u", "", "h") is second
        gates.park(second, "h")
        await asyncio.sleep(PARKED_S + 0.01)
        assert first.admit(int(QUOTA * PARKED_S))

    on_virtual_time(run())


def test_a_change_of_the_quotas_ends_all_waits() -> None:
    async def run() -> None:
        gates = new_gates()
        gate = gates.open(PRODUCE, "u")
        assert [gate.admit(20 * QUOTA) for _ in range(2)] == [True, False]
        gates.meter.change({})
        assert not gate.is_waiting
        assert not gates.queues

    on_virtual_time(run())


# --- a whole node -----------------------------------------------------------------------------------------------------

RECORD = bytes(5 * QUOTA)
CLIENTS = 12


def on_a_node(story: Callable[[SimulatedCluster, Client], Coroutine[Any, Any, None]], **settings: Any) -> None:
    async def run(cluster: SimulatedCluster) -> None:
        cluster.loop.network.loss = 0.0
        cluster.start_all()
        await cluster.until_ready()

        async def as_client() -> None:
            async with connect(cluster.servers) as admin:
                await admin.admin.create_topic("t", partitions=1, replication=1)
                await story(cluster, admin)

        await cluster.loop.spawn(CLIENT, as_client())

    outcome = simulate(1, run, brokers=1, kafka=True, settings={"offsets_topic_num_partitions": 1, **settings})
    if outcome.error is not None:
        raise outcome.error


def gates_of(cluster: SimulatedCluster) -> QuotaGates:
    return cluster.running()[0].node.components.api.gates


def kafka_produce(value: bytes, acks: int = -1) -> Any:
    schema, builder = request_class(ApiKey.PRODUCE, 8), BatchBuilder()
    builder.append(None, value, timestamp_ms=0)
    partition = inner(schema, "topic_data", "partition_data")(index=0, records=bytes(builder.build()))
    topic = inner(schema, "topic_data")(name="t", partition_data=(partition,))
    return schema(transactional_id=None, acks=acks, timeout=timedelta(seconds=30), topic_data=(topic,))


async def write_by_kafka(cluster: SimulatedCluster, value: bytes, count: int, done: list[int]) -> None:
    """Send again after a disconnect, as Kafka's producers do. The client's own timeout must never pass."""
    with contextlib.closing(Servers(cluster.kafka_servers, try_s=30)) as servers:
        while count:
            try:
                response = await servers.ask(cluster.kafka_servers[0], kafka_produce(value))
            except Lost as lost:
                if "Timeout" in str(lost):
                    raise
                continue
            assert response.responses[0].partition_responses[0].error_code == 0
            done.append(len(value))
            count -= 1
            await asyncio.sleep(response.throttle_time.total_seconds() if count else 0)


async def write_by_sdk(cluster: SimulatedCluster, value: bytes, count: int, done: list[int]) -> None:
    async with connect(cluster.servers) as client, client.producer() as producer:
        for _ in range(count):
            await producer.send("t", value)
            done.append(len(value))


@pytest.mark.slow
@pytest.mark.parametrize("has_room", [True, False])
def test_producers_of_both_protocols_store_each_record_once_at_the_rate_of_the_quota(
    has_room: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def story(cluster: SimulatedCluster, admin: Client) -> None:
        await admin.admin.set_quota({"produce": QUOTA}, user="*")
        gates, done = gates_of(cluster), []
        if not has_room:
            gates._memory_bytes = 8 * 2 * len(RECORD)
        writers = [write(cluster, RECORD, 2, done) for write in (write_by_kafka, write_by_sdk) * (CLIENTS // 2)]
        writing, began_s, held = asyncio.gather(*writers), cluster.loop.now, 0
        while not writing.done():
            await asyncio.sleep(1)
            assert sum(done) <= QUOTA * (BURST_S + DEBT_S + cluster.loop.now - began_s)
            held = max(held, gates.held_bytes)
        await writing
        assert cluster.loop.now - began_s < RUN_S
        assert held > 5 * len(RECORD) if has_room else held <= 2 * len(RECORD)
        assert (gates.held_bytes, gates.queues) == (0, {})
        assert (await admin.admin.describe_topic("t")).partitions[0].end_offset == 2 * CLIENTS

    on_a_node(story)


async def read_by_kafka(cluster: SimulatedCluster, done: list[int], offset: int = 0) -> None:
    schema = request_class(ApiKey.FETCH, 11)
    partition = inner(schema, "topics", "partitions")(partition=0, fetch_offset=offset, partition_max_bytes=1 << 20)
    topics = (inner(schema, "topics")(topic="t", partitions=(partition,)),)
    request = schema(max_wait=timedelta(seconds=1), min_bytes=1, topics=topics, forgotten_topics_data=())
    with contextlib.closing(Servers(cluster.kafka_servers, try_s=30)) as servers:
        while True:  # it ignores its throttle time
            response = await servers.ask(cluster.kafka_servers[0], request)
            done.extend(len(each.records or b"") for topic in response.responses for each in topic.partitions)


async def read_by_sdk(cluster: SimulatedCluster, done: list[int]) -> None:
    async with connect(cluster.servers) as client, client.consumer("t", start="earliest") as consumer:
        async for record in consumer:
            done.append(len(record.value))


async def work_by_sdk(cluster: SimulatedCluster, done: list[int]) -> None:
    async with connect(cluster.servers) as client, client.queue("t", group="g") as queue:
        async for job in queue:
            done.append(len(job.value))
            await job.ack()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("readers", "record_bytes"),
    [((read_by_kafka, read_by_sdk) * (CLIENTS // 2), 5 * QUOTA), ((work_by_sdk,) * 4, QUOTA)],
)
def test_consumers_and_workers_read_at_the_rate_of_the_quota(readers: Any, record_bytes: int) -> None:
    async def story(cluster: SimulatedCluster, admin: Client) -> None:
        await write_by_sdk(cluster, bytes(record_bytes), 100_000 // record_bytes, [])
        await admin.admin.set_quota({"consume": QUOTA}, user="*")
        done: list[list[int]] = [[] for _ in readers]
        await for_a_while(60, *(read(cluster, own) for read, own in zip(readers, done, strict=True)))
        assert 60 * QUOTA <= sum(map(sum, done)) <= (60 + BURST_S + DEBT_S + 5) * QUOTA
        assert all(map(sum, done)), "every reader gets its turn"
        await asyncio.sleep(QUIET_S)
        after: list[int] = []
        await write_by_sdk(cluster, b"small", 1, [])
        await for_a_while(0.5, read_by_kafka(cluster, after, 100_000 // record_bytes))
        assert sum(after)

    on_a_node(story)


def test_kafka_records_without_acknowledgement_wait_and_are_not_lost() -> None:
    async def story(cluster: SimulatedCluster, admin: Client) -> None:
        await admin.admin.set_quota({"produce": QUOTA}, user="*")
        for _ in range(CLIENTS):
            _, writer = await asyncio.open_connection(*cluster.kafka_servers[0])
            Link(None, writer).send(kafka_produce(RECORD, acks=0), 1)  # the link closes when it is dropped
        for seconds, stored in ((13, 6), (40, CLIENTS)):
            await asyncio.sleep(seconds)
            assert (await admin.admin.describe_topic("t")).partitions[0].end_offset == stored

    on_a_node(story)
