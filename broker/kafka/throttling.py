"""Applies quotas to Kafka clients.

As in Kafka, the response is sent at once and contains the throttle time. The connection is then muted for that time,
since most clients only log it.
"""

import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any, TypeVar

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import MUTATIONS, REQUESTS

from ..security.quotas import CpuTime
from .codec.frames import RequestHeader
from .request_context import BrokerView, KafkaClient
from .versions import ApiKey

T = TypeVar("T")

PAUSE_S_MAX, GROUP_PAUSE_S_MAX = 10.0, 2.0
"""The longest pauses. What is left is added to the next one.

Requests would time out in a longer one, and on connections with heartbeats, groups would lose their members.
"""
OF_MEMBERS = frozenset(
    {
        ApiKey.JOIN_GROUP,
        ApiKey.SYNC_GROUP,
        ApiKey.HEARTBEAT,
        ApiKey.CONSUMER_GROUP_HEARTBEAT,
        ApiKey.SHARE_GROUP_HEARTBEAT,
        ApiKey.STREAMS_GROUP_HEARTBEAT,
    }
)
"""Requests by which a member stays in its group."""
_KNOW_THE_ERROR: Mapping[ApiKey, int] = {
    ApiKey.CREATE_TOPICS: 6,
    ApiKey.DELETE_TOPICS: 5,
    ApiKey.CREATE_PARTITIONS: 3,
}
"""The first versions whose clients know THROTTLING_QUOTA_EXCEEDED. Others only pause."""


def charge(view: BrokerView, caller: KafkaClient, name: str, amount: float) -> int:
    """Count what a client uses. Returns the milliseconds that it must pause, and has its connection pause."""
    meter = view.api.meter
    if not meter.is_set:
        return 0
    over_s = meter.use(name, caller.principal.removeprefix("User:"), caller.client_id, amount, view.api.now_s())
    pause_ms = int(1000 * min(over_s, GROUP_PAUSE_S_MAX if caller.is_member else PAUSE_S_MAX))
    caller.pause_ms = max(caller.pause_ms, pause_ms)
    return pause_ms


async def timed(view: BrokerView, caller: KafkaClient, response: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Handle a request, and charge its CPU time to the client."""
    charge(view, caller, REQUESTS, 0)
    work = CpuTime(response(), time.thread_time)
    try:
        return await work
    finally:
        charge(view, caller, REQUESTS, 100 * work.spent_s)


def check_mutations(view: BrokerView, caller: KafkaClient, header: RequestHeader) -> None:
    """Raise ApiError if the client has created and deleted too many partitions, and its version knows the error."""
    if charge(view, caller, MUTATIONS, 0) and header.version >= _KNOW_THE_ERROR[header.key]:
        raise ApiError(
            ErrorCode.THROTTLING_QUOTA_EXCEEDED, f"the quota {MUTATIONS} is used up; try again in {caller.pause_ms} ms"
        )
