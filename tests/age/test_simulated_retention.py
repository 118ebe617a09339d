"""Nothing is deleted unless a retention is set, and that counts from a record's arrival. In the simulator."""

import asyncio

import pytest

from ottla.client import TopicExists
from tests.helpers.fake_clock import DAY_S
from tests.simulation.signals import as_client, check
from tests.simulation.tiered import run_tiered

pytestmark = pytest.mark.slow

WEEK = {"retention.ms": 7000 * DAY_S}
SETTINGS = {
    "log_retention_check_interval_ms": 500,
    "offsets_retention_check_interval_ms": 500,
    "log_cleaner_backoff_ms": 500,
    "clock_jump_grace_ms": 1000,
}


def run(story, brokers=1):
    async def started(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await story(cluster)

    check(started, brokers=brokers, settings=SETTINGS)


async def pass_days(cluster, days):
    cluster.loop.passed_s += days * DAY_S
    await asyncio.sleep(10)


async def send(cluster, topic, values, days_old=0, key=None):
    async def work(client):
        async with client.producer(value=str) as producer:
            time_ms = client.cluster.clock.now_ms() - days_old * DAY_S * 1000
            for value in values:
                await producer.send(topic, value, key, timestamp_ms=time_ms)

    await as_client(cluster, work)


async def values_of(cluster, topic):
    async def work(client):
        async with client.consumer(topic, value=str) as consumer:
            return "".join([record.value async for record in consumer.read_to_end()])

    return await as_client(cluster, work)


def logs_of(cluster, topic):
    logs = [each for member in cluster.running() for each in member.node.components.logs.logs()]
    return [each for each in logs if each.topic_partition.topic == topic]


async def create(cluster, topic, config, **options):
    await as_client(cluster, lambda client: client.admin.create_topic(topic, 1, config=config, **options))


async def restart(cluster, how):
    for member in list(cluster.running()):
        await cluster.stop(member.host) if how == "stop" else cluster.kill(member.host)
    cluster.start_all()
    await cluster.until_ready()


def test_400_days_delete_nothing_by_default():
    async def before(client):
        async with client.producer(value=str) as producer:
            await producer.send("jobs", "dead", partition=0)
            async with client.queue("jobs", group="workers", value=str) as queue:
                await (await anext(aiter(queue))).reject("no")
            await producer.send("table", "row", b"deleted")
            await client.admin.set_offsets("copy", {("table", 0): 1})
            await producer.send("table", None, b"deleted")
            await producer.send("jobs", "waiting", partition=0)
            await producer.send("jobs", "delayed", partition=0, delay_s=399 * DAY_S)

    async def after(client):
        async with asyncio.timeout(60), client.queue("jobs", group="workers", value=str) as queue:
            jobs = aiter(queue)
            assert {(await anext(jobs)).value for _ in range(2)} == {"waiting", "delayed"}
        async with client.consumer("table", group="copy", start="latest") as consumer:
            record = await anext(aiter(consumer))
            assert (record.offset, record.key, record.value) == (1, b"deleted", None)

    async def story(cluster):
        await create(cluster, "ledger", {})
        await create(cluster, "table", {"cleanup.policy": "compact"})
        await as_client(cluster, before)
        for value in "abcd":
            await send(cluster, "ledger", value)
            await send(cluster, "table", value * 9, key=b"changed")
            await pass_days(cluster, 100)
        assert await values_of(cluster, "ledger") == "abcd"
        assert {each.segment_count for each in logs_of(cluster, "ledger")} == {1}
        assert all(each.first_dirty_offset > 30 for each in logs_of(cluster, "table"))  # it was compacted often
        assert await values_of(cluster, "dlq.jobs") == "dead"
        await as_client(cluster, after)

    run(story, brokers=3)


@pytest.mark.parametrize("how", ["stop", "kill"])
@pytest.mark.parametrize("policy", ["delete", "compact,delete"])
def test_old_records_get_one_whole_period(policy, how):
    """Neither a restart nor a compaction, which writes the records again, shortens or extends it."""

    async def story(cluster):
        await create(cluster, "t", WEEK | {"cleanup.policy": policy, "min.compaction.lag.ms": 3000 * DAY_S})
        await send(cluster, "t", "ab", days_old=365, key=b"key")
        await pass_days(cluster, 4)
        await restart(cluster, how)
        await pass_days(cluster, 2)
        assert await values_of(cluster, "t") == ("ab" if policy == "delete" else "b")
        await pass_days(cluster, 2)
        assert await values_of(cluster, "t") == ""

    run(story)


def test_a_new_replica_deletes_with_its_leader_and_not_before():
    async def story(cluster):
        await as_client(cluster, lambda client: client.admin.create_topic("t", 1, 1, WEEK))
        await send(cluster, "t", "ab", days_old=365)
        await pass_days(cluster, 3)
        (first,) = (await as_client(cluster, lambda client: client.cluster.current_topic("t"))).partitions[0].replicas
        replicas = [first, *({1, 2, 3} - {first})]
        await as_client(cluster, lambda client: client.admin.move_partitions({("t", 0): replicas}))
        await pass_days(cluster, 3)
        assert [(each.log_start_offset, each.log_end_offset) for each in logs_of(cluster, "t")] == [(0, 2)] * 3
        await pass_days(cluster, 2)
        assert [each.size_bytes for each in logs_of(cluster, "t")] == [0] * 3

    run(story, brokers=3)


def test_records_expire_although_their_timestamps_stand_still():
    async def story(cluster):
        await create(cluster, "t", WEEK)
        for number, value in enumerate("abcdef"):
            await send(cluster, "t", value, days_old=365 + 4 * number)
            await pass_days(cluster, 4)
        assert await values_of(cluster, "t") == "def"

    run(story)


def test_compaction_does_not_merge_old_records_with_young_ones_for_ever():
    async def story(cluster):
        config = {"cleanup.policy": "compact,delete", "segment.ms": 1000 * DAY_S, "min.cleanable.dirty.ratio": 0}
        await create(cluster, "t", WEEK | config)
        for value in "abcdefghij":
            await send(cluster, "t", value, key=value.encode())
            await pass_days(cluster, 3)
        assert (kept := await values_of(cluster, "t")).endswith("ij")
        assert len(kept) <= 5

    run(story)


def test_a_trimmed_topic_without_retention_frees_its_disk():
    async def story(cluster):
        await create(cluster, "t", {})
        for week in range(4):
            await send(cluster, "t", "ab")
            await as_client(cluster, lambda client, end=2 * week + 1: client.admin.delete_records("t", {0: end}))
            await pass_days(cluster, 8)
        assert [each.segments[0].base_offset for each in logs_of(cluster, "t")] == [6]

    run(story)


def test_old_records_in_the_remote_store_get_one_whole_period():
    async def story(tiered):
        await tiered.write(30, times=[tiered.client.cluster.clock.now_ms() - 365_000 * DAY_S] * 30)
        await tiered.until_offloaded()
        await pass_days(tiered.cluster, 6)
        assert await tiered.read() == tiered.written
        await pass_days(tiered.cluster, 2)
        await tiered.cluster.until(lambda: tiered.pointer.start_offset == 30, "expired")

    run_tiered(story, replication=1, config=WEEK, settings=SETTINGS)


def test_exist_ok_compares_the_settings_that_it_names():
    async def work(client):
        config = {"cleanup.policy": "compact,delete", "min.cleanable.dirty.ratio": 0.5, "protected": True}
        await client.admin.create_topic("t", 2, config=config)
        same = {"cleanup.policy": ["delete", "compact"], "min.cleanable.dirty.ratio": ".50", "protected": "TRUE"}
        for named in {}, {"partitions": 2, "replication": 1}, {"config": same}, {"config": {"retention.ms": -1}}:
            assert (await client.admin.create_topic("t", **named, exist_ok=True)).name == "t"
        for named, text in (
            ({"partitions": 3}, "partitions is 2, not 3"),
            ({"replication": 3}, "factor is 1, not 3"),
            ({"config": {"cleanup.policy": "compact"}}, "cleanup.policy is compact,delete, not compact"),
            ({"config": WEEK}, "retention.ms is -1, not 604800000"),
            ({"config": {"retention": 1}}, "retention is not set"),
        ):
            with pytest.raises(TopicExists, match=text):
                await client.admin.create_topic("t", **named, exist_ok=True)

    run(lambda cluster: as_client(cluster, work))
