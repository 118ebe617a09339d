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
    chance = seeded(seed, "moves")
    while True:
        with suppress(OttlaError):
            async with connect(cluster.servers) as client:
                while True:
                    node = chance.randint(1, len(cluster.hosts))
                    await client.admin.move_to_directories(node, {(TOPIC, n): chance.choice(DISKS) for n in range(3)})
                    await asyncio.sleep(0.2 * chance.random())
                    for each in await client.admin.log_directories(node):
                        logs = [log for log in each.logs if log.topic == TOPIC and not log.is_future]
                        arrived.update((node, log.partition, each.path) for log in logs)
        await asyncio.sleep(0.2)


@pytest.mark.slow
@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("seed", range(4))
def test_no_acknowledged_record_is_lost(seed: int, brokers: int) -> None:
    async def story(cluster: SimulatedCluster) -> None:
        workload, chance, arrived = Workload(cluster), seeded(seed, "victim"), set[tuple[int, int, str]]()
        cluster.start_all()
        await cluster.until_ready()
        await workload.start()
        mover = cluster.loop.spawn("client#mover", move_for_ever(cluster, seed, arrived))
        for _ in range(5):
            await asyncio.sleep(1 + chance.random())
            victim = chance.choice(cluster.hosts)
            disk = cluster.members[victim].storage
            await cluster.until(lambda disk=disk: is_moving(disk), "moving")  # type: ignore[misc]
            (cluster.power_loss if brokers > 1 and chance.random() < 0.5 else cluster.kill)(victim)
            cluster.start(victim)
            await cluster.until(cluster.in_sync, "whole again")
        mover.cancel()
        await workload.finish()
        assert len(arrived) > 3 * brokers
        await cluster.until(lambda: not any(is_moving(each.storage) for each in cluster.members.values()), "tidy")

    outcome = simulate(seed, story, brokers=brokers, settings={"log_dirs": ",".join(DISKS)})
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def is_moving(storage: CrashingStorage) -> bool:
    return any(name.endswith(("-future", "-moved")) for disk in DISKS for name in storage.listdir(Path(disk)))
