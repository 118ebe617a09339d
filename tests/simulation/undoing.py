"""Steps of the stories that undo a mistake."""

from .signals import as_client, check


def run(story, brokers=1):
    async def whole(cluster):
        cluster.start_all()
        await cluster.until_ready()
        await as_client(cluster, lambda client: story(cluster, client))

    check(whole, brokers=brokers, settings={"offsets_retention_check_interval_ms": 2_000})


async def send(client, values, topic="t"):
    async with client.producer(value=int) as producer:
        for each in values:
            await producer.send(topic, each, partition=0)


async def commits(client, group="g"):
    found = (await client.admin.describe_group(group)).partitions
    return {(it.topic, it.partition): (it.committed, it.metadata) for it in found if it.committed is not None}


def shards(cluster):
    return [each.state for it in cluster.running() for each in it.node.components.groups.shards()]


async def restart_all(cluster):
    for host in cluster.hosts:
        cluster.power_loss(host)
    cluster.start_all()
    await cluster.until(cluster.in_sync, "in sync")


async def read(client, topic="t"):
    async with client.consumer(topic) as consumer:
        return {(it.partition, it.offset): (it.key, it.value, it.timestamp_ms) async for it in consumer.read_to_end()}


def directories(cluster):
    return [each for it in cluster.running() for each in it.node.components.logs.managers[0].trash.logs.values()]
