"""Answers queries for history: from this node's store for other nodes, and from all nodes' stores for the REST API.

No query needs the quorum. Each running node returns what it has of every node, and the most complete copy counts.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import NamedTuple, TypeVar

import structlog
from msgspec.structs import replace

from ottla.common.clock import Clock
from ottla.common.scheduling import RunBlocking
from ottla.log.model import BrokerId
from ottla.protocol.history import (
    CopyHistoryRequest,
    CopyHistoryResponse,
    Event,
    HistoryFailure,
    HistoryPeerRequest,
    HistoryPeerResponse,
    ReadEventsRequest,
    ReadEventsResponse,
    ReadSeriesRequest,
    ReadSeriesResponse,
)
from ottla.raft.metadata.image import Broker, MetadataImage, Operation, ResourceType, Security

from ..peers.controller_channel import LinkLost
from ..peers.node_streams import SendToBroker
from ..security.authorizer import Authorizer
from .copies import members_of
from .series import MergedSeries, merge_series, read_series
from .store import HistoryStore
from .tiers import STEP_S
from .timeline import SAME_MS, merge_events, read_events, without_late_fencings

log = structlog.get_logger(__name__)

STORE_TIMEOUT_S = 3.0
"""A slow disk gets an error well before the sender would close the stream, which transactions use too."""
TIMEOUT_S = 3.5
CALLS_MAX = 64
"""Further requests are refused while so many wait for the store."""
SETTLE_S = 1
"""After this time, all nodes have stored the sample of a step."""

ResponseT = TypeVar("ResponseT", ReadSeriesResponse, ReadEventsResponse)


class EventPage(NamedTuple):
    """Events, the newest first. ``next_ms`` is the end of the range that has the older ones, if there are any."""

    events: list[Event]
    next_ms: int | None
    unanswered: dict[BrokerId, str]


class HistoryQueries:
    """Reads history. ``run_blocking`` runs calls in the store's thread."""

    def __init__(
        self,
        local: BrokerId,
        store: HistoryStore,
        run_blocking: RunBlocking,
        clock: Clock,
        image: Callable[[], MetadataImage],
        send: SendToBroker,
    ) -> None:
        self._local, self._store, self._run_blocking = local, store, run_blocking
        self.clock, self._image, self._send = clock, image, send
        self._calls: set[asyncio.Future[HistoryPeerResponse]] = set()
        self._authorizer: tuple[Security, Authorizer] | None = None
        self.is_open = False

    def recorded_until_s(self) -> int:
        """Return the end of the last step that all nodes have recorded."""
        return (self.clock.now_ms() // 1000 - SETTLE_S) // STEP_S * STEP_S

    # --- this node's store -------------------------------------------------------------------------------------------

    async def handle(self, request: HistoryPeerRequest) -> HistoryPeerResponse:
        """Serve a request from this node's store. It neither raises nor waits for long."""
        if not self.is_open:
            return HistoryFailure("it is starting or stopping")
        if len(self._calls) >= CALLS_MAX:
            return HistoryFailure("too many requests wait for its disk")
        call = asyncio.ensure_future(self._run_blocking(partial(self._serve, request, self._image().security)))
        self._calls.add(call)
        call.add_done_callback(self._calls.discard)
        await asyncio.wait([call], timeout=STORE_TIMEOUT_S)
        return call.result() if call.done() and not call.cancelled() else HistoryFailure("its disk is too slow")

    def _serve(self, request: HistoryPeerRequest, security: Security) -> HistoryPeerResponse:
        try:
            if isinstance(request, CopyHistoryRequest):
                return CopyHistoryResponse(tuple(self._store.append(request.pieces)))
            if isinstance(request, ReadSeriesRequest):
                return ReadSeriesResponse(read_series(self._store, request))
            return ReadEventsResponse(self._read_events(request, security))
        except Exception as error:  # a bug, which must not end the stream
            log.exception("history.query_failed")
            self._store.errors += 1
            return HistoryFailure(type(error).__name__)

    def _read_events(self, request: ReadEventsRequest, security: Security) -> tuple[Event, ...]:
        if (viewer := request.viewer) is None:
            return read_events(self._store, request)
        if self._authorizer is None or self._authorizer[0] is not security:
            self._authorizer = security, Authorizer(security)
        authorizer = self._authorizer[1]

        def may(operation: Operation, resource: ResourceType, name: str) -> bool:
            return authorizer.decide(viewer.principal, viewer.host, operation, resource, name, viewer.roles).allowed

        return read_events(self._store, request, may)

    # --- all nodes' stores -------------------------------------------------------------------------------------------

    async def ask(self, node: BrokerId, request: HistoryPeerRequest) -> object:
        """Return a node's response, or a text that says why there is none."""
        try:
            async with asyncio.timeout(TIMEOUT_S):
                response = await self._send(node, request)
        except (LinkLost, TimeoutError) as error:
            return str(error) or "it did not answer in time"
        return response.problem if isinstance(response, HistoryFailure) else response

    async def _ask_all(
        self, request: HistoryPeerRequest, kind: type[ResponseT]
    ) -> tuple[list[ResponseT], dict[BrokerId, str]]:
        members: list[Broker] = members_of(self._image())
        nodes = sorted({self._local, *(each.broker_id for each in members if not each.fenced)})
        found = dict(zip(nodes, await asyncio.gather(*(self.ask(node, request) for node in nodes)), strict=True))
        silent = {each.broker_id: "it is fenced" for each in members if each.broker_id not in found}
        silent |= {node: str(each) for node, each in found.items() if not isinstance(each, kind)}
        return [each for each in found.values() if isinstance(each, kind)], silent

    async def series(self, request: ReadSeriesRequest, end_s: int) -> tuple[MergedSeries, dict[BrokerId, str]]:
        """Return the cluster's series up to ``end_s``, and the nodes that did not respond."""
        responses, silent = await self._ask_all(request, ReadSeriesResponse)
        return merge_series(request, end_s, (each for response in responses for each in response.series)), silent

    async def events(self, request: ReadEventsRequest) -> EventPage:
        """Return about ``request.limit`` events: a page does not end between two events of the same millisecond."""
        # Each page must see the first report of an occurrence, so that it does not show a later one too.
        wider = replace(request, start_ms=request.start_ms - SAME_MS, limit=2 * request.limit + 100)
        responses, silent = await self._ask_all(wider, ReadEventsResponse)
        merged = merge_events(each.events for each in responses)
        if not request.match and (not request.kinds or "node_started" in request.kinds):
            merged = without_late_fencings(merged)
        events = [it for it in merged if it.time_ms >= request.start_ms]
        cuts_ms = [each.events[-1].time_ms + 1 for each in responses if len(each.events) == wider.limit]
        if len(events) > request.limit:
            cuts_ms.append(events[request.limit - 1].time_ms)
        if not events or (cut_ms := min(max(cuts_ms, default=0), events[0].time_ms)) <= request.start_ms:
            return EventPage(events, None, silent)
        return EventPage([event for event in events if event.time_ms >= cut_ms], cut_ms, silent)
