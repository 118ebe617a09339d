"""What an operator does to simulated nodes, and the health routes that it then reads."""

import asyncio
from collections.abc import Awaitable, Callable

import aiohttp

from ottla.client.client import Client, connect

from .crashing_storage import CrashingStorage
from .world import CLIENT, SECRET_FILE, SimulatedCluster, Violation, simulate, write_secret


def check(story, seed=1, **options) -> None:
    outcome = simulate(seed, story, **options)
    assert outcome.error is None, f"{outcome.error!r}\n{outcome.loop.trace.tail()}"


def node_id(cluster: SimulatedCluster, host: str) -> int:
    return cluster.members[host].node.components.node_id


def image_of(cluster: SimulatedCluster, host: str):
    return cluster.members[host].node.components.machine.image


async def as_client(cluster: SimulatedCluster, work: Callable[[Client], Awaitable], hosts=None):
    async def connected():
        servers = [cluster.members[host].address for host in hosts or cluster.hosts if cluster.members[host].ready]
        async with connect(servers) as client:
            return await work(client)

    return await cluster.loop.spawn(CLIENT, connected())


async def health(cluster: SimulatedCluster, host: str, route: str = "settled") -> str:
    """Return "" for the status 200, otherwise the reason and the hint."""

    async def get() -> str:
        url = f"http://{cluster.members[host].address}/health/{route}"
        try:
            async with aiohttp.ClientSession() as session, session.get(url) as response:
                body = await response.json(content_type=None)
        except aiohttp.ClientError:
            return "no response"
        return "" if response.status == 200 else f"{body['detail']}. {body['hint']}"

    return await cluster.loop.spawn(CLIENT, get())


async def until_settled(cluster: SimulatedCluster, *hosts: str, seconds: float = 60) -> None:
    deadline = cluster.loop.now + seconds
    for host in hosts:
        while reason := await health(cluster, host):
            if cluster.loop.now > deadline:
                raise Violation(f"{host} is not settled within {seconds} s: {reason}")
            await asyncio.sleep(0.05)


async def start_empty(cluster: SimulatedCluster, host: str) -> CrashingStorage:
    """Restart a node on an empty disk, and return its old one."""
    member = cluster.members[host]
    await cluster.stop(host)
    old, member.storage = member.storage, CrashingStorage(member.incarnation)
    if old.exists(SECRET_FILE):
        write_secret(member.storage)
    cluster.start(host)
    return old
