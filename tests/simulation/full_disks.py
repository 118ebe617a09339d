"""Disks on which only the reserve is free, and what must hold in the nodes before anybody frees space."""

import asyncio
from collections.abc import Collection

from .world import SimulatedCluster, Violation

FULL_S = 40.0
"""Longer than the timeouts of all workloads' transactions, and than a demotion takes after a controller's start."""


def fill(cluster: SimulatedCluster, host: str, room_bytes: int = 0) -> None:
    """Shrink a running node's disk, so that it has this much above its reserve."""
    member = cluster.members[host]
    reserve_bytes = member.node.components.logs.managers[0].reserve_bytes
    member.storage.capacity = member.storage.used_bytes() + reserve_bytes + room_bytes


async def stay_full(cluster: SimulatedCluster, hosts: Collection[str]) -> None:
    """Keep these disks full for FULL_S, as another program would that takes all freed space. Raises Violation."""
    cluster.faults += 1
    storages, until_s = [cluster.members[host].storage for host in hosts], cluster.loop.now + FULL_S
    for host in hosts:
        fill(cluster, host)
    await asyncio.sleep(FULL_S / 8)
    old = _open_transactions(cluster)
    reserves = [cluster.members[host].node.components.logs.managers[0].reserve_bytes for host in hosts]
    while cluster.loop.now < until_s:
        for storage, reserve_bytes in zip(storages, reserves, strict=True):
            storage.capacity = min(storage.capacity, storage.used_bytes() + reserve_bytes)
        await asyncio.sleep(1)
    if stuck := old & _open_transactions(cluster):
        raise Violation(f"transactions stay open on full disks: {sorted(stuck)}")
    _check_leaders(cluster, hosts)
    for storage in storages:
        storage.capacity = None


def _open_transactions(cluster: SimulatedCluster) -> set[tuple[str, int]]:
    replicas = (each for member in cluster.running() for each in member.node.components.manager.led)
    return {(str(each.name), it.first_offset) for each in replicas for it in each.log.open_transactions()}


def _check_leaders(cluster: SimulatedCluster, hosts: Collection[str]) -> None:
    managers = [cluster.members[host].node.components.manager for host in hosts]
    full = {each.local for each in managers}
    for replica in (each for manager in managers for each in manager.led):
        if roomy := set(replica.leader.isr.committed) - full:
            raise Violation(f"a full node leads {replica.name}, although {sorted(roomy)} have room")
