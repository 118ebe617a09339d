"""Waits for a partition leader's response, but only while that broker still leads the partition."""

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from ottla.log.model import BrokerId, TopicIdPartition

from ..errors import OttlaError
from .connection import Connection, ConnectionLost, ReceivedResponse
from .metadata import Cluster

STALL_S = 1.5
"""If a response is overdue by this long, the client refreshes its metadata to see whether the leader has changed."""
RECHECK_S = 0.5
"""The interval of further checks. It is short, since a failover is likely by then and no records are stored
meanwhile."""

Writing = asyncio.Task[asyncio.Future[ReceivedResponse]]


def begin(sending: Coroutine[Any, Any, "asyncio.Future[ReceivedResponse]"]) -> Writing:
    """Start to write a request. Await the task before writing the next one, to keep their order."""
    return asyncio.ensure_future(sending)


async def answer_from_leader(
    cluster: Cluster,
    broker: BrokerId,
    connection: Connection,
    writing: Writing,
    targets: Sequence[TopicIdPartition],
    *,
    due_s: float,
    timeout_s: float,
) -> ReceivedResponse:
    """Return the response to a request that is being written. A healthy leader answers within ``due_s``.

    Raises ConnectionLost after ``timeout_s``, or as soon as the silent broker leads none of ``targets`` any more. The
    connection is then closed, so that all other requests on it fail at once, too.
    """
    clock = cluster.clock
    deadline_s = clock.monotonic() + timeout_s
    patience_s = due_s + STALL_S
    waiting: asyncio.Future[Any] = writing
    try:
        while (left_s := deadline_s - clock.monotonic()) > 0:
            await asyncio.wait([waiting], timeout=min(patience_s, left_s))
            if waiting.done():
                if waiting is not writing:
                    return waiting.result()  # type: ignore[no-any-return]
                waiting = writing.result()
            elif await _has_moved(cluster, broker, targets):
                break
            else:
                patience_s = RECHECK_S
    finally:
        for unneeded in (writing, waiting):
            if not unneeded.done():
                unneeded.cancel()
    cluster.drop(connection)
    raise ConnectionLost(f"{connection.address} does not answer.")


async def _has_moved(cluster: Cluster, broker: BrokerId, targets: Sequence[TopicIdPartition]) -> bool:
    cluster.suspect(broker)
    try:
        await cluster.refresh()
    except OttlaError:
        return False
    leaders = [cluster.leader(*target) for target in targets]
    return all(leader is not None and leader.broker != broker for leader in leaders)
