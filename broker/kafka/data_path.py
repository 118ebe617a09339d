"""Begins Produce, Fetch and OffsetCommit requests (the data path) without creating an asyncio task.

Every request comes here first, when it is next on its connection. So only this module checks that the client is logged
in. It also charges the CPU time spent here, and the bytes of a Produce, to the client's quotas. Handlers check ACLs.

docs/internals/data-path.md follows a batch from here to its consumer.
"""

import time
from collections.abc import Callable
from typing import Protocol

from ottla.log.model import Buffer
from ottla.protocol.primitives import TooLarge
from ottla.raft.metadata.image import PRODUCE, REQUESTS

from ..api.fetch import LongPolls
from ..metrics.node_metrics import Metrics
from ..metrics.request_timing import RequestTiming
from .apis.fetch import TASKLESS_BYTES_MAX, begin_fetch
from .apis.produce import KafkaProduce
from .apis.small_commit import begin_commit
from .authentication import SaslAuthenticator
from .codec.frames import RequestHeader
from .request_context import BrokerView, KafkaClient, Respond
from .throttling import ProduceWait, charge, gate_of
from .versions import OF_LOGINS, ApiKey

_PRODUCE, _FETCH, _OFFSET_COMMIT = ApiKey.PRODUCE, ApiKey.FETCH, ApiKey.OFFSET_COMMIT


class Handler(Protocol):
    """A request that was begun without a task."""

    def forget(self) -> None:
        """Do not respond any more, because the client has disconnected."""


class DataPath:
    """Starts Kafka requests that need no asyncio task. ``request_bytes_max`` is ``kafka.request.bytes.max``."""

    def __init__(
        self,
        view: BrokerView,
        logins: SaslAuthenticator | None,
        polls: LongPolls,
        metrics: Metrics,
        request_bytes_max: int,
    ) -> None:
        self._view = view
        self._meter = view.api.meter
        self._logins = logins
        self._polls = polls
        self._fallbacks = metrics.fallbacks
        self._fetch_bytes_max = min(TASKLESS_BYTES_MAX, request_bytes_max)
        self.is_open = True  # the security mode is "open", by the newest metadata

    def begin(
        self, caller: KafkaClient, header: RequestHeader, frame: Buffer, respond: Respond, timing: RequestTiming
    ) -> Handler | None:
        """Start a request without a task, if possible, and return its handler. Raises Malformed and CloseConnection.

        If the result is None and ``respond`` was not called, the request has not started. The caller must then call
        ``wait_for_quota`` for a Produce, and run any other request in a task.
        """
        key = header.key
        if header.client_id and header.client_id != caller.client_id:
            caller.client_id, caller.name = header.client_id, None
        if key is _PRODUCE or key is _FETCH:
            if caller.name is None:
                caller.identify()
        elif key in OF_LOGINS:
            caller.name = None
        if (not self.is_open or caller.sasl is not None) and self._logins is not None and key not in OF_LOGINS:
            self._logins.check(caller, key)
        started_s = time.thread_time() if self._meter.counts_time else None
        try:
            if key is _PRODUCE:
                if self._meter.is_set and not gate_of(self._view, caller, PRODUCE).admit(len(frame)):
                    return None
                return KafkaProduce(self._view, caller, header, frame, respond)
            if key is _OFFSET_COMMIT:
                return self._begin_commit(caller, header, frame, respond)
            if key is _FETCH:
                try:
                    if len(frame) <= self._fetch_bytes_max:
                        return begin_fetch(self._view, caller, header, frame, self._polls, respond, timing)
                except TooLarge:
                    pass  # the task responds with an error
                self._fallbacks["large_fetch"] += 1
            return None
        finally:
            if started_s is not None:
                charge(self._view, caller, REQUESTS, 100 * (time.thread_time() - started_s))

    def wait_for_quota(
        self, caller: KafkaClient, size: int, timeout_ms: int, on_end: Callable[[bool], None]
    ) -> ProduceWait:
        """Start the quota wait of a Produce that ``begin`` declined. Its connection has ``size`` bytes buffered."""
        return ProduceWait(self._view, caller.gates[PRODUCE], size, timeout_ms, on_end)

    def _begin_commit(
        self, caller: KafkaClient, header: RequestHeader, frame: Buffer, respond: Respond
    ) -> Handler | None:
        if self._meter.counts_time:
            charge(self._view, caller, REQUESTS, 0)  # for the throttle time in the response
        begun = begin_commit(self._view, caller, header, frame, respond)
        if begun is None:
            self._fallbacks["general_commit"] += 1
        return begun
