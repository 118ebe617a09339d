"""If nodes fail while workers have jobs, locks and attempts remain, and the workers notice nothing."""

import asyncio
from collections import Counter

import pytest

import ottla.client as ottla
from ottla.broker.coordinator.share.persister import state_partition_of
from ottla.broker.peers.coordinator_messages import SharePartitionKey
from ottla.client.testing import cluster

pytestmark = pytest.mark.slow

SECONDS_MAX = 120


@pytest.fixture(scope="module")
def servers():
    with cluster(nodes=3, num_partitions=3, broker_session_timeout_ms=1000) as running:
        yield running


async def leader_of(client, topic, partition):
    found = await client.cluster.current_topic(topic)
    return client.cluster.leader(found.topic_id, partition).broker


async def coordinator_of(client, topic):
    """Return the node that stores the progress of the group in partition 0."""
    found = await client.cluster.current_topic(topic)
    state = await client.cluster.current_topic("__share_group_state")
    number = state_partition_of(SharePartitionKey("workers", found.topic_id, 0), len(state.partitions))
    return client.cluster.leader(state.topic_id, number).broker


async def until_all_serve(client):
    while True:
        await client.cluster.refresh()
        if not any(broker.fenced for broker in client.cluster.brokers.values()):
            return
        await asyncio.sleep(0.05)


@pytest.mark.parametrize("role", ["leader", "keeper"])
@pytest.mark.parametrize("fault", ["kill", "pause"])
async def test_a_worker_keeps_its_job(servers, role, fault):
    topic = f"{role}-{fault}"
    async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as client:
        await until_all_serve(client)
        await client.admin.create_topic(topic, partitions=1)
        async with client.producer() as producer:
            await producer.send(topic, b"first")
            async with client.queue(topic, group="workers") as queue, client.queue(topic, group="workers") as other:
                job = await queue.take()
                node = await (leader_of(client, topic, 0) if role == "leader" else coordinator_of(client, topic))
                getattr(servers, fault)(node)
                await producer.send(topic, b"second")
                second = await other.take()
                assert (second.value, second.attempt) == (b"second", 1), "the first one is still held"
                await job.ack()
                await second.ack()
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(other.take(), 1)
        getattr(servers, {"kill": "start", "pause": "resume"}[fault])(node)


async def test_every_job_is_done_while_nodes_restart(servers):
    done, over = Counter(), asyncio.Event()

    async def handler(job):
        done[job.value] += 1
        if len(done) == 600:
            over.set()

    async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as client:
        await until_all_serve(client)
        await client.admin.create_topic("restarts", partitions=6)
        await client.admin.set_queue("restarts", lock_s=2)  # for jobs whose way to the worker was cut
        async with client.queue("restarts", group="restarts") as queue, client.producer() as producer:
            working = asyncio.create_task(queue.run(handler, concurrency=10))
            for node in (1, 2, 3):
                for number in range(200):
                    await producer.send("restarts", b"%d-%d" % (node, number))
                    if number == 100:
                        servers.kill(node)
                servers.start(node)
                await until_all_serve(client)
            await over.wait()
            working.cancel()
            await asyncio.wait([working])
    assert sum(done.values()) == 600, "no worker died, so that no job was done twice"


async def test_a_postponed_job_and_an_idle_worker_outlast_the_leader_and_the_coordinator(servers):
    async with asyncio.timeout(SECONDS_MAX), ottla.connect(servers) as client:
        await until_all_serve(client)
        await client.admin.create_topic("postponed", partitions=1)
        async with client.producer() as producer:
            await producer.send("postponed", b"job")
        async with client.queue("postponed", group="waiting") as queue:
            await (await queue.take()).retry(delay_s=3600, counts=False)
            for node in {await leader_of(client, "postponed", 0), queue._coordinator._broker}:
                await until_all_serve(client)
                servers.kill(node)
                found = await client.admin.describe_queue("postponed", "waiting")
                assert (found.delayed, found.waiting) == (1, 0)
                with pytest.raises(ottla.RequestFailed, match="waiting has 1 worker"):
                    await client.admin.delete_group("waiting")
                servers.start(node)
        await client.admin.delete_group("waiting")
