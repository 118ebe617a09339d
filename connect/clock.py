"""The time by which connectors stamp records and expire what they have written: the cluster time, not the worker's."""

import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ottla.client import Client
from ottla.common.clock import Clock

_clocks: list[Clock] = []  # of the process, because connectors have no client, and run in threads


@asynccontextmanager
async def cluster_time(client: Client) -> AsyncIterator[None]:
    """Let ``client`` and the functions below use the cluster time. Outside such a block, they use the machine's."""
    client.cluster.use_cluster_time()
    _clocks.append(client.cluster.time)
    try:
        yield
    finally:
        _clocks.remove(client.cluster.time)


def now_ms() -> int:
    """Return the milliseconds since 1970. Any thread may call it."""
    for clock in _clocks:
        return clock.now_ms()
    return time.time_ns() // 1_000_000


def now_s() -> float:
    """Return the seconds since 1970."""
    return now_ms() / 1000
