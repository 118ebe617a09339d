"""Creates the schema registry when somebody first asks for it. A node whose registry nobody uses does not load it."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any

import msgspec

from ottla.log.environment.run_blocking import RunBlocking
from ottla.log.model import BrokerId
from ottla.protocol.admin import CreateTopicRequest
from ottla.protocol.features import SCHEMA_REGISTRY_LEVEL
from ottla.protocol.group_fields import SCHEMA_TOPIC
from ottla.protocol.records import Request, Response
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.raft.metadata.levels import level_to_use
from ottla.raft.metadata.placement import count_machines

from ..api.topics import TopicsApi
from ..replication.replica_manager import ReplicaManager
from ..schemas.known_answers import ResponseCache
from .group_coordinator import REPLICATION_FACTOR

if TYPE_CHECKING:
    from ..schemas.registrar import SchemaCoordinator

ASK_S = 8.0
WAIT_S = 5.0
"""Requests wait so long for a node that leads the registry, for example while it reads the registry."""
PAUSE_S = 0.05


ForwardRequest = Callable[[BrokerId, Request, float], Awaitable[Response | None]]


def _may_repeat(request: SchemasRequest, response: SchemasResponse) -> bool:
    """Return whether to try again: no node leads the registry, or the one that did has not answered.

    It may have carried out the request. Only deletions would have another answer the second time.
    """
    if response.status != 500:
        return False
    return b"50004" in response.body or (b"50002" in response.body and request.method != "DELETE")


class SchemaComponents:
    """The registry, and what it needs. ``confirm`` is that of the transaction coordinator."""

    def __init__(
        self,
        manager: ReplicaManager,
        topics: TopicsApi,
        confirm: Callable[[], Awaitable[None]],
        ask: ForwardRequest,
        run_blocking: RunBlocking,
        voters: int,
    ) -> None:
        self._manager = manager
        self._topics = topics
        self._confirm = confirm
        self._ask = ask
        self._run_blocking = run_blocking
        self._voters = voters
        self._registrar: SchemaCoordinator | None = None
        self.known = ResponseCache(manager.clock.monotonic)

    async def answer(self, request: SchemasRequest) -> SchemasResponse:
        """Answer a request to the registry. Until a node leads it, this waits for a few seconds."""
        response = self.known.get(request)
        if response is None:
            response = await self._ask_leader(request)
            self.known.saw(request, response)
        return response

    async def _ask_leader(self, request: SchemasRequest) -> SchemasResponse:
        if level_to_use(self._manager.image) < SCHEMA_REGISTRY_LEVEL:
            why = "the registry needs level 2: when all nodes run the new release, type: ottla upgrade finalize"
            return SchemasResponse(500, msgspec.json.encode({"error_code": 50004, "message": why}))
        if self._registrar is None:
            made = await self._run_blocking(self._make)
            self._registrar = self._registrar or made
        until_s = self._manager.clock.monotonic() + WAIT_S
        while True:
            response = await self._registrar.answer(request)
            if not _may_repeat(request, response) or self._manager.clock.monotonic() > until_s:
                return response
            await asyncio.sleep(PAUSE_S)

    def _make(self) -> "SchemaCoordinator":
        from ..schemas.registrar import SchemaCoordinator

        return SchemaCoordinator(self._manager, self._create_topic, self._confirm, self._pass_on, self._run_blocking)

    async def _create_topic(self) -> None:
        from ..schemas.registrar import CONFIGS

        factor = min(REPLICATION_FACTOR, max(self._voters, count_machines(self._manager.image.brokers)))
        await self._topics.create_internal(CreateTopicRequest(SCHEMA_TOPIC, 1, factor, CONFIGS))

    async def _pass_on(self, leader: BrokerId, request: SchemasRequest) -> SchemasResponse | None:
        answer: Any = await self._ask(leader, request, ASK_S)
        return answer if isinstance(answer, SchemasResponse) else None

    async def stop(self) -> None:
        """End the registry."""
        if self._registrar is not None:
            await self._registrar.stop()
