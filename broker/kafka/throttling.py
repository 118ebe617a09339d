"""Applies quotas to Kafka clients.

As in Kafka, the response is sent at once and contains the throttle time. Most clients only log that time, so the
connection is muted for it. Muting does not limit a client with many connections. So a ``QuotaGate``
(security/quota_gates.py) also reserves bytes in advance: over the quota, a Produce waits and a fetch gets no records.
"""

import asyncio
import math
import time
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from ottla.broker.errors import ApiError
from ottla.protocol.error_codes import ErrorCode
from ottla.raft.metadata.image import MUTATIONS, PRODUCE, REQUESTS

from ..security.quota_gates import QuotaGate
from ..security.quotas import CpuTime
from .codec.frames import RequestHeader
from .request_context import BrokerView, KafkaClient
from .versions import ApiKey

PAUSE_S_MAX, GROUP_PAUSE_S_MAX = 10.0, 2.0
"""The longest throttle times: of any connection, and of one that a group member uses.

In a longer pause, requests would time out, or a member would miss its heartbeats and be removed from its group.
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
    """Charge ``amount`` to the quota ``name``, and throttle a client that exceeds it. Returns the pause in ms."""
    meter = view.api.meter
    if not meter.is_set:
        return 0
    over_s = meter.use(name, caller.principal.removeprefix("User:"), caller.client_id, amount, view.api.now_s())
    return pause(caller, over_s)


def gate_of(view: BrokerView, caller: KafkaClient, name: str) -> QuotaGate:
    """Return the connection's QuotaGate for the produce or consume quota. Call this only while a quota is set."""
    user, gate = caller.principal.removeprefix("User:"), caller.gates.get(name)
    if gate is None or gate.user != user or gate.client != caller.client_id:
        if gate is not None:
            gate.close()
        gate = caller.gates[name] = view.api.gates.open(name, user, caller.client_id, caller.host)
    return gate


def close_gates(view: BrokerView, caller: KafkaClient) -> None:
    """Release a closed connection's reserved quota. A producer keeps its place in the quota's queue for a reconnect."""
    while caller.gates:
        name, gate = caller.gates.popitem()
        if name == PRODUCE:
            view.api.gates.park(gate, caller.host)
        else:
            gate.close()


def pause(caller: KafkaClient, over_s: float) -> int:
    """Throttle a connection whose quota needs ``over_s`` seconds to recover. Returns the capped pause in ms."""
    pause_ms = math.ceil(1000 * min(over_s, GROUP_PAUSE_S_MAX if caller.is_member else PAUSE_S_MAX))
    caller.pause_ms = max(caller.pause_ms, pause_ms)
    return pause_ms


async def timed[T](view: BrokerView, caller: KafkaClient, response: Callable[[], Coroutine[Any, Any, T]]) -> T:
    """Handle a request, and charge its CPU time to the client."""
    charge(view, caller, REQUESTS, 0)
    work = CpuTime(response(), time.thread_time)
    try:
        return await work
    finally:
        charge(view, caller, REQUESTS, 100 * work.spent_s)


def check_mutations(view: BrokerView, caller: KafkaClient, header: RequestHeader) -> None:
    """Raise THROTTLING_QUOTA_EXCEEDED if the mutation quota is used up. Old request versions are only throttled."""
    if charge(view, caller, MUTATIONS, 0) and header.version >= _KNOW_THE_ERROR[header.key]:
        raise ApiError(
            ErrorCode.THROTTLING_QUOTA_EXCEEDED, f"the quota {MUTATIONS} is used up; try again in {caller.pause_ms} ms"
        )


WAIT_S_MIN, WAIT_S_MAX, WAIT_SHARE = 1.0, 25.0, 5 / 6
"""A Produce waits for at most this share of its timeout, within these limits."""


class ProduceWait:
    """Delays a connection's next Produce until its quota admits it, or until the wait times out.

    ``on_end`` is called with whether the quota admits the request. ``is_kept`` is false if ``size`` more bytes do not
    fit into the memory for waiting requests.

    The wait must end before the client's timeout, because the node does not read the connection meanwhile. After a
    longer wait it would not notice that the client has left, and would store both the batches and their retry.
    """

    def __init__(
        self, view: BrokerView, gate: QuotaGate, size: int, timeout_ms: int, on_end: Callable[[bool], None]
    ) -> None:
        self._gates, self.gate, self._size, self._on_end = view.api.gates, gate, size, on_end
        self.is_kept = self._gates.hold(gate.user, size)
        self.seconds = max(WAIT_S_MIN, min(WAIT_S_MAX, WAIT_SHARE * timeout_ms / 1000))
        self._timer: asyncio.TimerHandle | None = asyncio.get_running_loop().call_later(self.seconds, self._end)
        gate.on_paid = self._end

    def _end(self) -> None:
        if self._timer is not None:
            self.cancel()
            self._on_end(not self.gate.is_waiting)

    def cancel(self) -> None:
        """End the wait without a callback."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = self.gate.on_paid = None
            if self.is_kept:
                self._gates.release(self.gate.user, self._size)
