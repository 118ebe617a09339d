"""Observes the cluster for this node's diagnosis. It does nothing unless somebody asks.

The nodes are asked for each diagnosis, and the topics are summarized when they have changed. The state of programs
takes more requests, so each part of it is read in the background and reused. A part that does not arrive in time is
reported as not examined, so that a hung node cannot delay the news that it hangs.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine
from contextvars import Context
from typing import Any

from ottla.client.client import Client
from ottla.common.errors import OttlaError
from ottla.common.scheduling import in_turns
from ottla.common.tasks import cancel_and_wait
from ottla.protocol.problems import Diagnosis
from ottla.raft.metadata.image import ALL_BROKERS, MetadataImage

from ..diagnosis.findings import Finding, May
from ..diagnosis.rules import Observation, diagnose, presented
from ..diagnosis.topic_summary import TopicSummary
from .connector_problems import ConnectorProblems
from .program_states import ProgramStates

WAIT_S = 2.0
"""How long a diagnosis that is not thorough waits for a part, from the start of its reading."""
READ_S = 10.0
"""The timeout for reading a part."""
REUSE_S = {
    "groups": 3,
    "connectors": 3,
    "applications": 3,
    "dead_letters": 3,
    "mirrors": 3,
    "queues": 15,
    "transactions": 15,
    "permissions": 15,
    "histories": 60,
    "tables": 60,
}
PARTITIONS_PER_REUSE, REUSE_FACTOR_MAX = 2_000, 10
"""A larger cluster takes longer to examine, so its parts are reused for a multiple of these times."""
TOPICS_AT_ONCE = 200

Spawn = Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]


class _Part:
    """What one reader has found last, and why that is not all."""

    def __init__(self, read: Callable[[bool], AsyncIterator[Any]], spawn: Spawn) -> None:
        self._read, self._spawn = read, spawn
        self.found: list[Any] = []
        self.failure = ""
        self._task: asyncio.Task[None] | None = None
        self._began_s = self._ended_s = float("-inf")

    async def renew(self, reuse_s: float, *, is_thorough: bool) -> None:
        """Read the part again if it is older than ``reuse_s``, and wait for that as long as a diagnosis may."""
        now_s = asyncio.get_running_loop().time()
        if is_thorough and self._task is not None:
            await asyncio.wait({self._task})  # it has begun before the request
        if self._task is None and (is_thorough or now_s - self._ended_s >= (WAIT_S if self.failure else reuse_s)):
            if now_s - self._ended_s > reuse_s + 2 * READ_S:
                self.found, self.failure = [], "they have not been read yet"
            self._began_s, self._task = now_s, self._spawn(self._run(is_thorough))
        if self._task is not None:
            await asyncio.wait({self._task}, timeout=None if is_thorough else max(0, self._began_s + WAIT_S - now_s))

    async def _run(self, is_thorough: bool) -> None:
        found, failure = [], "the reading has ended with an error"
        try:
            async with asyncio.timeout(READ_S):
                async for each in self._read(is_thorough):
                    found.append(each)
            failure = ""
        except OttlaError as error:
            failure = str(error.args[0])
        except TimeoutError:
            failure = "they were not read in time"
        finally:
            self.found, self.failure = found, failure
            self._task, self._ended_s = None, asyncio.get_running_loop().time()


class Observer:
    """Makes this node's diagnosis. Its tasks run in ``context``, so that they do not act in a caller's name."""

    def __init__(
        self,
        client: Client,
        image: Callable[[], MetadataImage],
        has_quorum: Callable[[], bool],
        connectors: ConnectorProblems,
        context: Context,
    ) -> None:
        self._client, self._image, self._has_quorum, self._context = client, image, has_quorum, context
        self._programs = ProgramStates(client, image, connectors)
        self._parts = {name: _Part(getattr(self._programs, name), self._spawn) for name in REUSE_S}
        self._tasks: list[asyncio.Task[Any]] = []
        self._summarized: tuple[object, TopicSummary] = None, TopicSummary({})

    def _spawn[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work, name="diagnosis", context=self._context.copy())
        self._tasks.append(task)
        task.add_done_callback(self._tasks.remove)
        return task

    async def close(self) -> None:
        while self._tasks:
            await cancel_and_wait(*self._tasks)
            await asyncio.sleep(0)  # for the callbacks that forget them

    async def diagnosis(self, may: May, *, is_thorough: bool = False) -> tuple[Observation, Diagnosis]:
        """Return what this node sees now, and the diagnosis as a user may see it. Raises OttlaError."""
        seen, findings = await self.findings(is_thorough=is_thorough)
        return seen, presented(seen, findings, may)

    async def findings(self, *, is_thorough: bool = False) -> tuple[Observation, list[Finding]]:
        """Return what this node sees now, and all that is wrong with it. Raises OttlaError."""
        seen = await self._spawn(self._observe(is_thorough))
        return seen, diagnose(seen)

    async def _observe(self, is_thorough: bool) -> Observation:
        factor = min(REUSE_FACTOR_MAX, 1 + self._summarized[1].partitions / PARTITIONS_PER_REUSE)
        parts = self._parts if self._has_quorum() else {}  # most reads would wait for a quorum
        renewed = (part.renew(factor * REUSE_S[name], is_thorough=is_thorough) for name, part in parts.items())
        cluster, _ = await asyncio.gather(self._client.admin.describe_cluster(), asyncio.gather(*renewed))
        image = self._image()
        states: dict[str, Any] = {name: part.found for name, part in parts.items()}
        return Observation(
            cluster,
            await self._summary(image),
            self._client.cluster.time.now_ms(),
            image.name,
            self._has_quorum(),
            self._programs.is_mirrored,
            image.group_configs,
            mirrors=dict(states.pop("mirrors", ())),
            unexamined={name: part.failure for name, part in parts.items() if part.failure}
            if parts
            else {"programs": "this node has no contact with the quorum"},
            **states,
        )

    async def _summary(self, image: MetadataImage) -> TopicSummary:
        topics, summary = self._summarized
        defaults = image.broker_configs.get(ALL_BROKERS, {})
        if topics is not image.topics or summary.defaults != defaults:
            summary = TopicSummary(defaults)
            async for some in in_turns(list(image.topics.values()), TOPICS_AT_ONCE):
                summary.add(some)
            self._summarized = image.topics, summary
        return summary
