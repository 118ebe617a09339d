"""Replicas move between the disks of their nodes again and again, while clients work and nodes die."""

import asyncio
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.client import OttlaError, connect

from .crashing_storage import CrashingStorage
from .workload import TOPIC, Workload
from .world import SimulatedCluster, seeded, simulate

DISKS = ("/disk1", "/disk2")


async def move_for_ever(cluster: SimulatedCluster, seed: int, arrived: set[tuple[int, int, str]]) -> None:
    rng = seeded(seed, "moves")
    while True:
        with suppress(OttlaError):
            async with connect(cluster.servers) as client:
                while True:
                    node = rng.randint(1, len(cluster.hosts))
                    await client.admin.move_to_directories(node, {(TOPIC, n): rng.choice(DISKS) for n in range(3)})
                    await asyncio.sleep(0.2 * rng.random())
                    for each in await client.admin.log_directories(node):
                        logs = [log for log in each.logs if log.topic == TOPIC and not log.is_future]
                        arrived.update((node, log.partition, each.path) for log in logs)
        await asyncio.sleep(0.2)


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(4))
def test_no_acknowledged_record_is_lost(seed: int) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        workload, rng, arrived = Workload(cluster), seeded(seed, "victim"), set[tuple[int, int, str]]()
        cluster.start_all()
        await cluster.until_ready()
        await workload.start()
        mover = cluster.loop.spawn("client#mover", move_for_ever(cluster, seed, arrived))
        for _ in range(5):
            await asyncio.sleep(1 + rng.random())
            victim = rng.choice(cluster.hosts)
            disk = cluster.members[victim].storage
            await cluster.until(lambda disk=disk: is_moving(disk), "moving")  # type: ignore[misc]
            (cluster.power_loss if rng.random() < 0.5 else cluster.kill)(victim)
            cluster.start(victim)
            await cluster.until(cluster.in_sync, "whole again")
        mover.cancel()
        await workload.finish()
        assert len(arrived) > 9
        await cluster.until(lambda: not any(is_moving(each.storage) for each in cluster.members.values()), "tidy")

    outcome = simulate(seed, story, settings={"log_dirs": ",".join(DISKS)})
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


@pytest.mark.nightly
@pytest.mark.parametrize("flush", ["os", "ack"])
@pytest.mark.parametrize("seed", range(4))
def test_the_only_replica_keeps_its_acknowledged_records(seed: int, flush: str) -> None:
    """The node is killed during moves. With ``flush=ack`` it loses its power instead, at a random write."""
    acknowledged: list[bytes] = []

    async def produce(cluster: SimulatedCluster, stopping: asyncio.Event) -> None:
        async with connect(cluster.servers) as client, client.producer() as producer:
            while not stopping.is_set():
                value = b"%d" % len(acknowledged)
                await producer.send(TOPIC, value, partition=0)
                acknowledged.append(value)
                await asyncio.sleep(0.005)

    async def create(cluster: SimulatedCluster) -> None:
        async with connect(cluster.servers) as client:
            await client.admin.create_topic(TOPIC, partitions=3, config={"flush": flush})

    async def read(cluster: SimulatedCluster) -> list[bytes | None]:
        values = []
        async with connect(cluster.servers) as client, client.consumer(TOPIC) as consumer, asyncio.timeout(30):
            async for record in consumer:
                values.append(record.value)
                if len(values) == len(acknowledged):
                    break
        return values

    async def story(cluster: SimulatedCluster) -> None:
        rng, stopping, member = seeded(seed, "victim"), asyncio.Event(), cluster.members["b1"]
        cluster.start_all()
        await cluster.until_ready()
        await cluster.loop.spawn("client", create(cluster))
        producer = cluster.loop.spawn("client", produce(cluster, stopping))
        mover = cluster.loop.spawn("client#mover", move_for_ever(cluster, seed, set()))
        for _ in range(8):
            await asyncio.sleep(0.5 + rng.random())
            await cluster.until(lambda: is_moving(member.storage), "moving")
            if flush == "ack":
                cluster.cut_power_at("b1", rng.randint(1, 150))
                await cluster.until(lambda: member.process is None, "dark")
            cluster.kill("b1")
            cluster.start("b1")
            await cluster.until(cluster.in_sync, "whole again")
        mover.cancel()
        stopping.set()
        await producer
        assert await cluster.loop.spawn("client", read(cluster)) == acknowledged != []

    outcome = simulate(seed, story, brokers=1, settings={"log_dirs": ",".join(DISKS)})
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def is_moving(storage: CrashingStorage) -> bool:
    return any(name.endswith(("-future", "-moved")) for disk in DISKS for name in storage.listdir(Path(disk)))
