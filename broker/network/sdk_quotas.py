"""Applies quotas to one SDK connection. Byte rates are enforced by a ``QuotaGate``: see security/quota_gates.py.

The connection is still read while its requests wait, so that heartbeats and pings pass. A wait ends before the client's
timeout. Then a fetch or a request for jobs gets an empty response, and a write or a key lookup a retriable error.
"""

import asyncio
import time
from collections import deque
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import Any, NamedTuple, cast, get_args

from msgspec.structs import replace

from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, TopicChanged
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.groups import GroupRequest
from ottla.protocol.jobs import TakeJobsRequest, TakeJobsResponse
from ottla.protocol.keys import AppendIfRequest, KeysResponse, ReadKeysRequest
from ottla.protocol.requests import ErrorResponse, Request
from ottla.raft.metadata.image import CONSUME, MUTATIONS, PRODUCE, REQUESTS

from ..api.dispatch import Api
from ..api.handlers import ApiResponse
from ..metrics.request_timing import waiting_as
from ..security.access import Caller
from ..security.quota_gates import QuotaGate, QuotaGates
from ..security.quotas import CpuTime

WAIT_S_MAX = 10.0
"""A request other than Produce waits at most for so long."""
TAKE_WAIT_S_MAX = 1.0
"""The longest wait of a request for jobs. It is short because, unlike a long poll, a worker cannot cancel it."""
PRODUCE_WAIT_S_MAX, PRODUCE_WAIT_SHARE = 20.0, 2 / 3
"""A Produce waits at most for so long, and for this share of its timeout."""
TopicChange = CreateTopicRequest | DeleteTopicRequest | CreatePartitionsRequest
_MUTATING = frozenset(get_args(TopicChange))
_OF_GROUPS = frozenset(get_args(GroupRequest))

Begin = Callable[[Any], Awaitable[ApiResponse]]


def over_quota(user: str, name: str) -> ErrorResponse:
    """Return the error for a request whose wait for a quota has timed out. Every release of the SDK retries it."""
    return ErrorResponse(ErrorCode.REQUEST_TIMED_OUT, f"{user} is over the quota {name}; nothing was done")


class ClientQuota:
    """Enforces one client's quotas. Nodes are exempt, and an HTTP request is charged on the node that receives it."""

    def __init__(self, api: Api, caller: Caller | None) -> None:
        self._api = api
        self._is_exempt = caller is None or caller.is_node or caller.is_from_node
        self._user = "" if caller is None else caller.principal.removeprefix("User:")
        self._gates: dict[type, QuotaGate] = {}  # by the type of their requests
        self._produces: WaitingProduces | None = None

    @property
    def applies(self) -> bool:
        """Whether any quota is configured and this client is not exempt."""
        return self._api.meter.is_set and not self._is_exempt

    @property
    def limits_produce(self) -> bool:
        """Whether a Produce must go through the quota's queue: quotas apply, or earlier requests still wait."""
        return (self._api.meter.is_set and not self._is_exempt) or (
            self._produces is not None and self._produces.has_waiting
        )

    @property
    def produces(self) -> "WaitingProduces":
        self._produces = self._produces or WaitingProduces(self._api.gates, self._user)
        return self._produces

    def use(self, name: str, amount: float) -> float:
        """Charge ``amount`` to the client's quota ``name``. Returns the throttle time in seconds."""
        return self._api.meter.use(name, self._user, "", amount, self._api.now_s())

    def gate(self, kind: type) -> QuotaGate:
        if kind not in self._gates:
            self._gates[kind] = self._api.gates.open(PRODUCE if kind is AppendIfRequest else CONSUME, self._user)
        return self._gates[kind]

    def refuse_produces(self) -> None:
        if self._produces is not None:
            self._produces.refuse_all()

    def close(self) -> None:
        """Refuse the waiting Produce requests and refund unused quota, because the stream has ended."""
        self.refuse_produces()
        for gate in (*self._gates.values(), *([self._produces.gate] if self._produces else ())):
            gate.close()

    async def handle(self, request: Request, begin: Begin) -> ApiResponse:
        """Run a request other than Produce through ``begin``, and charge it to the client's quotas.

        The request may be delayed first, and its ``max_bytes`` or number of jobs may be lowered.
        """
        wait_s = self.use(MUTATIONS, 0) if type(request) in _MUTATING else 0.0
        if type(request) not in _OF_GROUPS:  # a member whose requests wait would lose its partitions
            wait_s = max(wait_s, self.use(REQUESTS, 0))
        if wait_s := min(wait_s, WAIT_S_MAX):
            with waiting_as("throttle"):
                await asyncio.sleep(wait_s)
        handler = _HANDLERS.get(type(request))
        handling = begin(request) if handler is None else handler(self, request, begin, WAIT_S_MAX - wait_s)
        work = CpuTime(cast(Coroutine[Any, Any, ApiResponse], handling), time.thread_time)
        try:
            return await work
        finally:
            self.use(REQUESTS, 100 * work.spent_s)

    async def _change_topic(self, request: TopicChange, begin: Begin, wait_s: float) -> ApiResponse:
        """Handle a topic change, and charge the partitions that it created or deleted to the mutation quota."""
        before = self._api.partition_count(request.name)
        response, parts = await begin(request)
        if isinstance(response, TopicChanged) and not request.validate_only:
            self.use(MUTATIONS, max(1, abs(response.partitions - before)))
        return response, parts

    async def _fetch(self, request: FetchRequest, begin: Begin, wait_s: float) -> ApiResponse:
        """Handle a fetch, with ``max_bytes`` lowered to what the consume quota is likely to admit.

        If an earlier fetch was over the quota, it first waits up to ``wait_s``. Its bytes are charged after the read.
        """
        gate = self.gate(FetchRequest)
        if gate.is_waiting:
            with waiting_as("throttle"):
                await gate.wait(wait_s)
        return await begin(replace(request, max_bytes=gate.fetch_bytes_max(request.max_bytes)))

    async def _take(self, request: TakeJobsRequest, begin: Begin, wait_s: float) -> ApiResponse:
        """Handle a request for jobs. Quota is reserved in advance, because jobs cannot be withheld once acquired."""
        gate = self.gate(TakeJobsRequest)
        if not request.count or (size := gate.advance_bytes()) is None:
            return await begin(request)
        if not gate.reserve(size):
            if not request.settled:  # acknowledgements do not wait, since locks expire
                await _reserve(gate, size, min(wait_s, request.max_wait_ms / 1000, TAKE_WAIT_S_MAX))
            request = replace(request, max_wait_ms=0, count=0 if gate.is_waiting else request.count)
        response, parts = await begin(replace(request, max_bytes=min(request.max_bytes, size)))
        gate.spend(sum(map(len, parts)))
        if isinstance(response, TakeJobsResponse) and not request.count:
            response = replace(response, is_throttled=True)
        return response, parts

    async def _read_keys(self, request: ReadKeysRequest, begin: Begin, wait_s: float) -> ApiResponse:
        gate = self.gate(ReadKeysRequest)
        if not await _reserve(gate, 1, wait_s):
            return over_quota(self._user, CONSUME), []
        response, parts = await begin(request)
        gate.spend(response.size if isinstance(response, KeysResponse) else 0)
        return response, parts

    async def _append_if(self, request: AppendIfRequest, begin: Begin, wait_s: float) -> ApiResponse:
        gate, gates, size = self.gate(AppendIfRequest), self._api.gates, sum(each.size for each in request.partitions)
        if not gate.reserve(size) and gates.hold(self._user, size):
            try:
                await _reserve(gate, size, wait_s)
            finally:
                gates.release(self._user, size)
        return await begin(request) if gate.admit(size) else (over_quota(self._user, PRODUCE), [])


_HANDLERS: Mapping[type, Callable[[ClientQuota, Any, Begin, float], Awaitable[ApiResponse]]] = {
    **dict.fromkeys(_MUTATING, ClientQuota._change_topic),
    FetchRequest: ClientQuota._fetch,
    TakeJobsRequest: ClientQuota._take,
    ReadKeysRequest: ClientQuota._read_keys,
    AppendIfRequest: ClientQuota._append_if,
}


async def _reserve(gate: QuotaGate, size: int, timeout_s: float) -> bool:
    if gate.reserve(size):
        return True
    with waiting_as("throttle"):
        return await gate.reserve_within(size, timeout_s)


class _Waiting(NamedTuple):
    size: int
    begin: Callable[[], None] | None  # None: there was no room for its batches
    refuse: Callable[[ErrorResponse], None]
    timer: asyncio.TimerHandle


class WaitingProduces:
    """The Produce requests of one connection that wait for the quota, in their order.

    If one is refused, all are, since each request continues the sequence numbers of the earlier ones. A request that
    does not fit in memory is refused only once the quota would admit its retry, which avoids repeated retries.
    """

    def __init__(self, gates: QuotaGates, user: str) -> None:
        self._gates = gates
        self.gate = gates.open(PRODUCE, user)
        self.gate.on_paid = self._advance
        self._waiting: deque[_Waiting] = deque()
        self.pause_s = 0.0  # the debt after the last request that was admitted or charged

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting)

    def charge(self, size: int) -> None:
        """Charge the quota for a request that cannot be delayed, and set ``pause_s`` to the throttle time."""
        self.pause_s = self._gates.meter.use(PRODUCE, self.gate.user, "", size, self._gates.now_s())

    def admit(self, size: int) -> bool:
        """Return whether a new request may be begun now. If not, the caller must queue it with ``add``."""
        if self._waiting or not self.gate.admit(size):
            return False
        self.pause_s = self.gate.pause_s
        return True

    def add(
        self, size: int, timeout_ms: int, begin: Callable[[], None], refuse: Callable[[ErrorResponse], None]
    ) -> bool:
        """Queue a Produce until either ``begin`` or ``refuse`` is called.

        Returns whether its batches are kept in memory. If there is no room for them, the request will be refused.
        """
        is_kept = (not self._waiting or self._waiting[-1].begin is not None) and self._gates.hold(self.gate.user, size)
        wait_s = min(PRODUCE_WAIT_S_MAX, PRODUCE_WAIT_SHARE * timeout_ms / 1000)
        timer = asyncio.get_running_loop().call_later(wait_s, self.refuse_all)
        self._waiting.append(_Waiting(size, begin if is_kept else None, refuse, timer))
        return is_kept

    def refuse_all(self) -> None:
        """Refuse all waiting requests. The stream keeps its place in the quota's queue, for their retry."""
        while self._waiting:
            self._pop().refuse(over_quota(self.gate.user, PRODUCE))

    def _advance(self) -> None:
        while self._waiting and self.gate.reserve((first := self._waiting[0]).size):
            if first.begin is None:
                self.refuse_all()
            else:
                self.gate.spend(self._pop().size)
                self.pause_s = 0.0
                first.begin()

    def _pop(self) -> _Waiting:
        first = self._waiting.popleft()
        first.timer.cancel()
        if first.begin is not None:
            self._gates.release(self.gate.user, first.size)
        return first
