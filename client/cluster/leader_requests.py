"""Waits for a broker's response, but only while that broker has the role for which it was asked.

A half-working node answers pings, and may never learn that its leaderships have moved. So once a response is overdue,
the client asks the other nodes. If the role has moved, it closes the connection, which fails all requests on it.
"""

import asyncio
from collections.abc import Awaitable, Iterable, Sequence
from contextlib import suppress
from functools import partial

from ottla.log.model import BrokerId, TopicIdPartition
from ottla.protocol.frames import Buffer
from ottla.protocol.requests import Request

from ..errors import OttlaError
from .connection import Connection, ReceivedResponse
from .metadata import Cluster

STALL_S = 1.5
"""If a response is overdue by this long, the client refreshes its metadata to see whether the leader has changed."""
RECHECK_S = 0.5
"""The interval of further checks. It is short, since a failover is likely by then and no records are stored
meanwhile."""


async def watch_leader(
    cluster: Cluster,
    broker: BrokerId,
    connection: Connection,
    targets: Iterable[TopicIdPartition],
    *,
    polls_s: float = 0.0,
    accepts_follower: bool = False,
) -> None:
    """Close ``connection`` once another broker leads one of ``targets``. Cancel this when the response arrives.

    For ``polls_s`` more seconds the request is a long poll, whose silence is no sign of a fault. A transfer that moves
    is only abandoned if the cluster has also taken the broker out of service, whose own link may be the slow one.
    With ``accepts_follower``, an in-sync follower is as good as the leader until its response is overdue.
    """
    time, targets = asyncio.get_running_loop().time, list(targets)
    polls_until_s = time() + polls_s
    while True:
        if is_expected := time() < polls_until_s or connection.is_transferring:
            cluster.cross_check()
        else:
            cluster.suspect(broker)
            with suppress(OttlaError):
                await cluster.refresh()
        has_moved = any(
            (leader := cluster.leader_of(target)) is not None
            and leader.broker != broker
            and not (accepts_follower and is_expected and cluster.may_read_from(broker, target))
            for target in targets
        )
        if has_moved and (not connection.is_transferring or cluster.is_out_of_service(broker)):
            await asyncio.sleep(RECHECK_S if time() < polls_until_s else 0)  # a healthy broker ends the poll itself
            cluster.drop(connection, "it does not answer, and another node leads now")
            return
        await asyncio.sleep(STALL_S if is_expected else RECHECK_S)


def ask_leader(
    cluster: Cluster,
    broker: BrokerId,
    connection: Connection,
    request: Request,
    targets: Iterable[TopicIdPartition],
    batches: Sequence[Buffer] = (),
    *,
    wait_s: float = 0.0,
    timeout_s: float,
    accepts_follower: bool = False,
) -> Awaitable[ReceivedResponse]:
    """Send a request about ``targets``, which the broker may hold for ``wait_s``. Raises ConnectionLost.

    ``targets`` is read only if the response is late.
    """
    unwatched_s = min(wait_s, RECHECK_S)
    watch = partial(
        watch_leader,
        cluster,
        broker,
        connection,
        targets,
        polls_s=wait_s - unwatched_s,
        accepts_follower=accepts_follower,
    )
    return connection.request(request, batches, timeout_s=wait_s + timeout_s, watch=(unwatched_s + STALL_S, watch))
