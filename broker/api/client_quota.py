"""Applies quotas to the requests of one SDK client.

A request that must wait is answered late, so its stream is read on: heartbeats and pings on it pass.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from typing import TYPE_CHECKING, Any, cast, get_args

from ottla.broker.api.dispatch import ApiResponse
from ottla.protocol.admin import CreatePartitionsRequest, CreateTopicRequest, DeleteTopicRequest, TopicChanged
from ottla.protocol.fetch import FetchRequest
from ottla.protocol.groups import GroupRequest
from ottla.protocol.jobs import TakeJobsRequest
from ottla.protocol.requests import Request
from ottla.raft.metadata.security.state import CONSUME, MUTATIONS, PRODUCE, REQUESTS

from ..metrics.request_metrics import waiting_as
from ..security.access import Caller
from ..security.http_logins import BY_HTTP
from ..security.quotas import CpuTime

if TYPE_CHECKING:
    from .dispatch import Api

PAUSE_S_MAX = 10.0
"""A request waits at most for so long, since the client gives up at some time. The rest is added to the next one."""
_NAMES: Mapping[type, str] = {
    FetchRequest: CONSUME,
    TakeJobsRequest: CONSUME,
    CreateTopicRequest: MUTATIONS,
    DeleteTopicRequest: MUTATIONS,
    CreatePartitionsRequest: MUTATIONS,
}
_OF_GROUPS = frozenset(get_args(GroupRequest))


class ClientQuota:
    """The quotas of one client. Other nodes are exempt, and HTTP requests count where they arrive."""

    def __init__(self, api: "Api", caller: Caller | None) -> None:
        self._api = api
        self._is_exempt = caller is None or caller.is_node or caller.program == BY_HTTP
        self._user = "" if caller is None else caller.principal.removeprefix("User:")

    @property
    def applies(self) -> bool:
        """Whether the client may have quotas."""
        return self._api.meter.is_set and not self._is_exempt

    def use(self, name: str, amount: float) -> float:
        """Count what the client uses. Returns for how many seconds its next request must wait."""
        return min(PAUSE_S_MAX, self._api.meter.use(name, self._user, "", amount, self._api.now_s()))

    def produced(self, size: int, cpu_s: float) -> float:
        """Count a produce request. Returns after how many seconds it should be answered."""
        return max(self.use(PRODUCE, size), self.use(REQUESTS, 100 * cpu_s))

    async def handle(self, request: Request, begin: Callable[[], Awaitable[ApiResponse]]) -> ApiResponse:
        """Wait until the client's quotas allow the request, then answer it."""
        name = _NAMES.get(type(request))
        wait_s = 0.0 if name is None else self.use(name, 0)
        if type(request) not in _OF_GROUPS:  # a member whose requests wait would lose its partitions
            wait_s = max(wait_s, self.use(REQUESTS, 0))
        if wait_s:
            with waiting_as("throttle"):
                await asyncio.sleep(wait_s)
        work = CpuTime(cast(Coroutine[Any, Any, ApiResponse], begin()), time.thread_time)
        try:
            response, parts = await work
        finally:
            self.use(REQUESTS, 100 * work.spent_s)
        if name == CONSUME:
            self.use(CONSUME, sum(map(len, parts)))
        elif isinstance(response, TopicChanged):
            self.use(MUTATIONS, max(1, response.partitions))
        return response, parts
