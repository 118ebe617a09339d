"""Positions that are lost, or that retention overtakes, in the simulator."""

import asyncio

import pytest

from ottla.client import ConfigError
from ottla.common.tasks import wait_at_most
from ottla.streams import App
from ottla.streams.runtime.worker import ApplicationWorker
from tests.simulation.signals import as_client, check

pytestmark = pytest.mark.slow


def run(work):
    async def story(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: work(client, cluster.servers[0]))

    check(story, brokers=1)


@pytest.mark.parametrize("repartitions", [0, 1, 2])
def test_a_store_needs_the_offsets_of_every_topic_before_it(repartitions):
    app = App("sales")
    stream = app.stream("orders", key=int, value=int).merge(app.stream("quiet", key=int, value=int))
    for number in range(repartitions):
        stream = stream.key_by(abs, key=int).count(f"counts{number}").map(abs)
    stream.count("totals")

    async def work(client, server):
        async def run_for_a_while():
            await wait_at_most(5, ApplicationWorker(app, server, None, identity="w").run())
            await asyncio.sleep(11)

        for topic in "orders", "quiet":
            await client.admin.create_topic(topic, 2)
        async with client.producer(key=int, value=int) as producer:
            for topic, key in ("orders", 1), ("quiet", 1):  # the first record of an input is no lost offset
                await producer.send(topic, 1, key=key)
                await run_for_a_while()
        for lost in app.graph.topics:
            await client.admin.delete_group("sales")
            await client.admin.set_offsets("sales", "latest", topics=[t for t in app.graph.topics if t != lost])
            with pytest.raises(ConfigError, match=f"has no offset in {lost}-"):
                await run_for_a_while()

    run(work)


def test_a_group_that_has_read_all_records_has_not_lost_the_deleted_markers():
    async def work(client, _):
        await client.admin.create_topic("t", 1)
        for value in b"old", b"new":
            async with client.transaction("writer") as transaction:
                await transaction.send("t", value)
            async with client.consumer("t", group="monthly") as consumer:
                async for record in consumer:
                    assert record.value == value
                    await consumer.commit()
                    break
            await client.admin.delete_records("t", {0: record.offset + 2})

    run(work)


def test_a_group_is_told_of_deleted_records_in_an_added_partition():
    async def work(client, _):
        await client.admin.create_topic("t", 2)
        await client.admin.set_offsets("monthly", {("t", 0): 0})
        async with client.producer() as producer:
            await producer.send("t", b"unread", partition=1)
        await client.admin.delete_records("t", {1: 1})
        for group in "new", "monthly":
            async with client.consumer("t", group=group):
                await asyncio.sleep(5)
            assert ("has not read them: t-1 below 1" in asyncio.get_running_loop().trace.tail()) == (group == "monthly")

    run(work)
