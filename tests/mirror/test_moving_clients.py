"""Work that is unfinished when a client moves to a new primary, and the cluster that a new client chooses."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

import aiohttp
import pytest

from ottla.client import (
    NEW,
    ConfigError,
    ConnectFailed,
    DeliveryTimeout,
    Json,
    LogTruncated,
    OttlaError,
    TopicNotFound,
    connect,
)
from ottla.client.errors import CommitUnknown, TransactionAborted
from ottla.client.group.commits import CommitFailed
from ottla.client.schemas.codec import SchemaCache
from ottla.client.schemas.from_json import newest_writer
from ottla.client.tables.scan import find_ranges, read_range
from tests.helpers.polling import until

from .sites import Site, Sites, two_sites

pytestmark = pytest.mark.slow
nightly = pytest.mark.nightly
VALUE = {"value": {"data": 1}}
HTTP_WRITES = [
    ("POST", "/v1/topics/t/records", [VALUE]),
    ("POST", "/v1/topics/unknown/records", [VALUE]),
    ("PUT", "/v1/topics/keys/keys/k", VALUE),
    ("POST", "/v1/transactions", {"records": [{"topic": "t", **VALUE}]}),
    ("POST", "/v1/queues/t/groups/q/leases", {}),
]


def with_a_standby(story):
    """Run ``story(sites, client)`` on the host `app`. The topic t has two records, and the client knows both sites."""

    def test(seed):
        async def program(sites):
            async with connect(both(sites)) as client:
                await story(sites, client)

        async def run(sites: Sites):
            await sites.a.admin.create_topic("t", partitions=1)
            await sites.a.admin.create_topic("keys", partitions=1, config={"key.index": "true"})
            await sites.a.send("t", b"0", b"1")
            sites.mirror()
            await sites.b.next_cut()
            if error := await sites.spawn(sites.a, "app", lambda _: program(sites)).task:
                raise error

        two_sites(run, seed)

    test.__name__ = story.__name__
    return test


def both(sites: Sites) -> list[str]:
    return sites.a.cluster.servers + sites.b.cluster.servers


def silence(site: Site, host: str) -> None:
    """Let nothing from a site reach a host."""
    site.cluster.loop.network.cut({(each, host) for each in site.cluster.hosts})


async def fail_over(sites: Sites, client) -> None:
    sites.a.kill()
    await sites.b.failover(force=True)
    await client.cluster.succession.until_moved(0)


@with_a_standby
async def test_work_that_outlasts_a_switch(sites, client):
    async def transact():
        await until(lambda: succession.site.switch or succession.moves, interval_s=0.05)
        async with client.transaction("slow") as transaction:
            await transaction.send("t", b"2")
            while (await sites.a.admin.list_transactions()).transactions[0].state == "Ongoing":
                await asyncio.sleep(0.05)

    async def create_while_deposed():
        await until(lambda: succession.site.is_paired, interval_s=0.05)
        await asyncio.gather(
            client.admin.create_topic("made"), client.producer(value=Json(Order)).send("new", Order(1))
        )

    succession = client.cluster.succession
    async with AsyncExitStack() as stack:
        enter = stack.enter_async_context
        automatic = await enter(client.consumer("t", group="automatic"))
        manual = await enter(client.consumer("t", group="manual", auto_commit=False, on_revoked=lambda keys: None))
        queue = await enter(client.queue("t", group="workers"))
        assert [(await each.poll(10)).offset for each in (automatic, manual)] == [0, 0]
        finished, running = await queue.take(), await queue.take()
        table = await find_ranges(client.cluster, "t", None, None, None)
        transaction = asyncio.create_task(transact())
        await asyncio.wait_for(asyncio.gather(sites.b.switch(), create_while_deposed()), 30)
        await client.cluster.succession.until_moved(0)
        with pytest.raises(TransactionAborted):
            await transaction
        await transact()
        await manual.commit()
        await automatic.commit()
        assert [(await each.poll(10)).offset for each in (automatic, manual)] == [1, 1]
        await finished.ack()
        async with await queue.take() as job:
            assert job.value == b"2"
        await running.ack()
        assert [each.values async for each in read_range(client.cluster, table, 0, table.ranges[0])] == [[b"0", b"1"]]
    assert await sites.b.offsets("manual") == {("t", 0): 1}
    assert await sites.b.values("t") == [b"0", b"1", b"2"]


@with_a_standby
async def test_a_handler_that_outlasts_a_switch_commits_no_result_that_another_member_has_written(sites, client):
    async def write(consumer, record, name: str) -> None:
        async with client.transaction(name, consumer=consumer) as transaction:
            await transaction.send("results", record.value)

    await client.admin.create_topic("results", partitions=1)
    await sites.b.next_cut()
    async with client.consumer("t", group="g", auto_commit=False, on_revoked=lambda keys: None) as slow:
        late = await slow.poll(10)
        await sites.b.switch()
        await client.cluster.succession.until_moved(0)
        async with client.consumer("t", group="g", auto_commit=False) as other:
            for _ in range(2):
                await write(other, await other.poll(60), "other")
            with pytest.raises(TransactionAborted):
                await write(slow, late, "slow")
    assert await sites.b.values("results") == [b"0", b"1"]


@nightly
@with_a_standby
async def test_a_write_whose_response_is_lost_is_reported_as_unknown_and_not_repeated(sites, client):
    async def transact():
        async with client.transaction("id") as transaction:
            await transaction.send("t", b"3")
            silence(sites.a, "app")
            writes.append(asyncio.create_task(producer.send("t", b"4")))
            writes.append(asyncio.create_task(client.producer().send("keys", b"1", b"k", after=0)))

    async with client.producer() as producer:
        await producer.send("t", b"2")
        await producer.send("keys", b"0", b"k", after=NEW)
        writes = [asyncio.create_task(transact())]
        await sites.b.switch()
        errors = await asyncio.gather(*writes, return_exceptions=True)
        assert list(map(type, errors)) == [CommitUnknown, DeliveryTimeout, DeliveryTimeout]
        await producer.send("t", b"5")
    assert await sites.b.values("t") == [b"%d" % number for number in range(6)]
    assert await sites.b.values("keys") == [b"0", b"1"]


@nightly
@with_a_standby
async def test_nothing_of_the_lost_history_is_applied_at_the_successor(sites, client):
    silence(sites.a, "mirror")
    await sites.a.send("t", b"lost", b"lost")
    async with client.consumer("t", group="g", auto_commit=False) as consumer, client.queue("t", group="q") as queue:
        assert [(await consumer.poll(10)).offset for _ in range(4)] == [0, 1, 2, 3]
        jobs = [await queue.take() for _ in range(4)]
        table = await find_ranges(client.cluster, "t", None, None, None)
        await fail_over(sites, client)
        await sites.b.send("t", b"2", b"3")
        await consumer.commit()
        assert (await consumer.poll(10)).offset == 0
        with pytest.raises(CommitFailed, match="before a failover"):
            await consumer.commit({("t", 0): 4})
        assert not await sites.b.offsets("g")
        for job in jobs:
            await job.ack()
        assert sorted([(await queue.take()).value for _ in jobs]) == [b"0", b"1", b"2", b"3"]
        with pytest.raises(LogTruncated, match="offsets 2 to 3"):
            await anext(read_range(client.cluster, table, 0, table.ranges[0]))


@dataclass
class Order:
    number: int


@dataclass
class Parcel:
    name: str


@nightly
@with_a_standby
async def test_a_schema_that_a_failover_has_lost_is_registered_again(sites, client):
    silence(sites.a, "mirror")
    async with client.producer(value=Json(Order)) as orders, client.producer(value=Json(Parcel)) as parcels:
        await orders.send("t", Order(1))
        await fail_over(sites, client)
        await parcels.send("keys", Parcel("first"), b"k")
        await orders.send("t", Order(2))
    assert [int.from_bytes((await sites.b.values(name))[-1][:5]) for name in ("keys", "t")] == [100_001, 100_002]


@with_a_standby
async def test_buffered_records_fail_if_a_failover_has_lost_their_schema_id(sites, client):
    async with client.producer(value=Json(Parcel), linger_ms=60_000) as parcels:
        await parcels.send("keys", Parcel("copied"), b"k")
        for _ in range(2):
            await sites.b.next_cut()
        silence(sites.a, "mirror")
        async with client.producer(value=Json(Order), linger_ms=60_000, on_error="log") as orders:
            await orders.send("t", Order(1))
            lost, kept = orders.send_nowait("t", Order(2)), parcels.send_nowait("keys", Parcel("kept"), b"k")
            await fail_over(sites, client)
            with pytest.raises(OttlaError, match="lost the schema id"):
                await lost
            await orders.send("t", Order(3))
        await kept
    [stored] = (await sites.b.values("t"))[2:]
    assert int.from_bytes(stored[:5]) > 100_000, "the new primary has given the id"


@with_a_standby
async def test_no_record_that_waits_outside_the_buffer_keeps_a_lost_schema_id(sites, client):
    silence(sites.a, "mirror")
    async with client.producer(value=Json(Order), buffer_bytes=200, on_error="log") as orders:
        await orders.send("t", Order(0))
        offset = (await orders.send("keys", Order(0), b"k", after=NEW)).offset
        of_thread = orders.encoded("t", Order(1), None, None, None, None)
        silence(sites.a, "app")
        sends = [orders.send("t", Order(number)) for number in range(2, 8)]
        sends.append(orders.send_columns("t", [Order(8)]))
        sends.append(orders.send("keys", Order(9), b"k", after=offset))
        outcomes = asyncio.gather(*sends, return_exceptions=True)
        await fail_over(sites, client)
        codes = [getattr(each, "code", each) for each in await outcomes]
        assert codes[1:] == ["OTTLA-SCHEMA-NOT-FOUND"] * 7, "the first one was on its way to the old primary"
        await orders.send("t", Order(10))
        with pytest.raises(OttlaError, match="lost the schema id"):
            await orders.send_encoded(*of_thread)
    assert [int.from_bytes(each[:5]) > 100_000 for each in (await sites.b.values("t"))[2:]] == [True]


@with_a_standby
async def test_json_that_is_encoded_with_a_lost_schema_is_not_stored(sites, client):
    silence(sites.a, "mirror")
    await SchemaCache(client.cluster).id_of("t-value", "JSON", '{"type": "object"}', register=True)
    writer = await newest_writer(client.cluster, "t")  # as Connect and `ottla produce` encode
    async with client.producer() as producer:
        await fail_over(sites, client)
        with pytest.raises(OttlaError, match="lost the schema id"):
            await producer.send("t", writer.encode({}))
        await producer.send("t", b"plain")


@with_a_standby
async def test_a_producer_creates_a_lost_topic_again_only_if_that_had_no_configs(sites, client):
    silence(sites.a, "mirror")
    await client.admin.create_topic("state", config={"cleanup.policy": "compact"})
    async with client.producer() as producer:
        for topic in ("state", "plain"):
            await producer.send(topic, b"lost", b"k")
        await fail_over(sites, client)
        await producer.send("plain", b"new", b"k")
        with pytest.raises(TopicNotFound):
            await producer.send("state", b"refused", b"k")
        assert "state" not in await sites.b.topics()
        await client.admin.create_topic("state", config={"cleanup.policy": "compact"})
        await producer.send("state", b"new", b"k")


@nightly
@with_a_standby
async def test_a_client_that_has_missed_a_term_moves_within_its_cluster(sites, client):
    async with client.producer() as producer, client.consumer("t", group="g") as consumer:
        await producer.send("t", b"2")
        assert [(await consumer.poll(10)).offset for _ in range(3)] == [0, 1, 2]
        await consumer.commit()
        silence(sites.b, "app")
        await sites.spawn(sites.b, "operator", lambda _: Site(sites.b.cluster).switch()).task
        await sites.a.switch()
        await producer.send("t", b"3")
        assert (await consumer.poll(10)).value == b"3"
        assert client.cluster.succession.moves == 1


@nightly
@with_a_standby
async def test_a_new_client_chooses_the_primary_among_its_own_addresses(sites, client):
    async def chosen(servers, *, follows=True):
        found = set()
        for _ in range(6):  # the first address is random
            new = connect(servers)
            new.cluster.follows = follows
            try:
                await new.cluster.refresh(["t"])  # a client need not be entered
                found.add((new.cluster.latest.site.role, new.cluster.latest.site.term))
            finally:
                await new.close()
        return found

    assert await chosen(both(sites)) == {("primary", 0)}
    assert await chosen(sites.b.cluster.servers) == {("standby", 0)}
    with pytest.raises(ConfigError, match="two clusters"):
        await chosen(both(sites), follows=False)
    await sites.b.drill()
    assert await chosen(both(sites)) == {("primary", 0)}
    silence(sites.a, "app")
    with pytest.raises(ConnectFailed, match="in a drill"):
        await chosen(both(sites))
    sites.a.cluster.loop.network.heal()
    await sites.b.end_drill()
    await sites.b.next_cut()
    silence(sites.a, "mirror")
    await sites.b.failover(force=True)
    assert await chosen(both(sites)) == {("primary", 1)}
    sites.a.lose_power()
    assert await chosen(both(sites)) == {("primary", 1)}


@with_a_standby
async def test_a_former_primary_names_its_successor_to_new_writers(sites, client):
    async def transact():
        async with new.transaction("id") as transaction:
            await transaction.send("t", b"x")

    async def read(reader):
        async with reader:
            await anext(aiter(reader))

    await sites.b.switch()
    successor = sites.b.cluster.servers[0]
    async with connect(sites.a.cluster.servers) as new, new.producer() as producer, asyncio.timeout(20):
        await read(new.consumer("t"))
        for write in (
            lambda: producer.send("t", b"x"),
            lambda: new.producer(acks=0).send("t", b"x"),
            lambda: producer.send("unknown", b"x"),
            lambda: producer.send("keys", b"x", b"k", after=NEW),
            lambda: new.producer(value=Json(Order)).send("t", Order(1)),
            transact,
            lambda: read(new.consumer("t", group="g")),
            lambda: read(new.consumer("t", group="classic", protocol="classic")),
            lambda: read(new.queue("t", group="q")),
        ):
            with pytest.raises(OttlaError, match=successor) as refused:
                await write()
            assert not refused.value.retriable
        async with aiohttp.ClientSession(f"http://{sites.a.cluster.servers[0]}") as session:
            for method, path, body in HTTP_WRITES:
                async with session.request(method, path, json=body) as response:
                    assert successor in (text := await response.text()), text
                    assert response.status == 421, path
