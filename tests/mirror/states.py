"""Stores made-up states of mirrors in a cluster, for tests of what reads them."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

from msgspec.structs import replace

from ottla.client import connect
from ottla.client.testing import LocalCluster
from ottla.mirror.destination import Destination, StateStore
from ottla.mirror.roles import store_site
from ottla.protocol.mirror_state import Cut, MirrorState, PartitionStatus, TopicStatus
from ottla.protocol.sites import Site

HOUR_MS = 3_600_000


def running(name: str = "main", **changes) -> MirrorState:
    """Return the state of a healthy mirror. It is dated an hour ahead, so it stays healthy on a busy machine."""
    soon_ms = int(time.time() * 1000) + HOUR_MS
    state = MirrorState(name, source="old1:9092", seen_ms=soon_ms, whole_ms=soon_ms, cut=Cut(soon_ms, True, {}))
    return replace(state, **changes)


def behind(offsets: int, problem: str = "") -> TopicStatus:
    """Return the status of a topic with one partition."""
    return TopicStatus("id", (PartitionStatus(0, offsets, problem=problem),))


def store(servers: LocalCluster, state: MirrorState) -> None:
    """Create the mirror's topic with this state."""

    async def write(client) -> None:
        await (destination := Destination(client)).create_state(state.name)
        await StateStore(destination, state.name).update(lambda _: state)

    _run(servers, write)


def store_role(servers: LocalCluster, site: Site) -> None:
    """Give the cluster the role that follows ``site.version``."""
    _run(servers, lambda client: store_site(client, site))


def _run(servers: LocalCluster, work) -> None:
    async def connected() -> None:
        async with connect(servers) as client:
            client.cluster.follows = False
            await work(client)

    with ThreadPoolExecutor(1) as threads:  # the caller may have an event loop
        threads.submit(asyncio.run, connected()).result()
