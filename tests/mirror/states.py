"""Stores made-up states of mirrors in a cluster, for tests of what reads them."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor

from msgspec.structs import replace

from ottla.client import connect
from ottla.client.testing import LocalCluster
from ottla.mirror.destination import STATE_CONFIGS, Destination, StateStore
from ottla.protocol.mirror_state import Cut, MirrorState, PartitionStatus, TopicStatus
from ottla.protocol.mirrors import MIRROR_WRITER, STATE_PREFIX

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
    """Create the mirror's topic with this state. It runs in another thread, since the caller may have an event loop."""

    async def write() -> None:
        async with connect(servers) as client:
            config = {**STATE_CONFIGS, MIRROR_WRITER: state.name}
            await client.admin.create_topic(STATE_PREFIX + state.name, 1, config=config)
            await (destination := Destination(client)).refresh()
            await StateStore(destination, state.name).update(lambda _: state)

    with ThreadPoolExecutor(1) as threads:
        threads.submit(asyncio.run, write()).result()
