"""The parts of a reader's progress that neither its coordinator nor the leaders know, since they are in other topics.

These are the number of a queue's waiting dead letters, and the inputs of a Streams application that has no worker.
Reading them may take long. So they are read in the background, and a measurement waits only briefly.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import NamedTuple, Protocol

from ottla.common.clock import Clock
from ottla.common.dead_letters import configured_topic
from ottla.common.errors import OttlaError
from ottla.common.figures import UNKNOWN, Figure, exact
from ottla.common.tasks import cancel_and_wait
from ottla.raft.metadata.image import MetadataImage

WAIT_S, READ_S = 2.0, 15.0
AT_ONCE = 8
FRESH_S_PER_FACT = 0.05
"""A fact is read again after this time for each fact that a measurement needs, which limits the cost of many."""
KEPT_S = 120.0
"""A fact is unknown if its renewal is overdue by this time."""


class FactSource(Protocol):
    """Reads the facts. The methods raise OttlaError."""

    async def dead_letters(self, topic: str, group: str, stored_in: str) -> Figure:
        """Count the waiting dead letters of a queue in its dead-letter topic."""

    async def inputs(self, application: str) -> frozenset[str]:
        """Return the topics that an application's newest topology reads."""


class _Known[V](NamedTuple):
    value: V | None
    at_s: float
    until_s: float


class _Facts[K, V]:
    """Facts of one kind. One that cannot be read is None."""

    def __init__(self, read: Callable[[K], Awaitable[V]], clock: Clock) -> None:
        self._read, self._clock = read, clock
        self._known: dict[K, _Known[V]] = {}
        self._reading: dict[K, asyncio.Task[None]] = {}
        self._begun_s: dict[K, float] = {}  # a slow read delays only one measurement
        self._slots = asyncio.Semaphore(AT_ONCE)

    async def get(self, keys: Collection[K]) -> dict[K, V | None]:
        if not keys:
            return {}
        now_s, fresh_s = self._clock.monotonic(), FRESH_S_PER_FACT * (len(keys) - 1)
        begun = []
        for key in keys:
            if key not in self._reading and (key not in self._known or now_s - self._known[key].at_s >= fresh_s):
                self._reading[key] = asyncio.create_task(self._renew(key, fresh_s), name="reader-facts")
            if key in self._reading and now_s - self._begun_s.setdefault(key, now_s) < WAIT_S:
                begun.append(self._reading[key])
        if begun:
            await asyncio.wait(begun, timeout=WAIT_S)
        found = ((key, self._known.get(key)) for key in keys)
        return {key: None if known is None or known.until_s < now_s else known.value for key, known in found}

    async def _renew(self, key: K, fresh_s: float) -> None:
        value = None
        try:
            with suppress(OttlaError, TimeoutError):
                async with self._slots, asyncio.timeout(READ_S):
                    value = await self._read(key)
            now_s = self._clock.monotonic()
            self._known[key] = _Known(value, now_s, now_s + fresh_s + KEPT_S)
        finally:
            del self._reading[key], self._begun_s[key]

    def expire(self) -> None:
        now_s = self._clock.monotonic()
        self._known = {key: known for key, known in self._known.items() if known.until_s >= now_s}

    async def stop(self) -> None:
        await cancel_and_wait(*self._reading.values())


class ReaderFacts:
    """The facts of this node's readers. ``source`` is called only once a reader needs one, since it loads the SDK."""

    def __init__(
        self, source: Callable[[], Awaitable[FactSource]], image: Callable[[], MetadataImage], clock: Clock
    ) -> None:
        async def dead_letters(key: tuple[str, str, str]) -> Figure:
            return await (await source()).dead_letters(*key)

        async def inputs(application: str) -> frozenset[str]:
            return await (await source()).inputs(application)

        self._image = image
        self._dead_letters, self._inputs = _Facts(dead_letters, clock), _Facts(inputs, clock)

    async def dead_letters(self, queues: Iterable[tuple[str, str]]) -> dict[tuple[str, str], Figure | None]:
        """Return the waiting dead letters for each topic and group, or None if the queue drops its dead jobs."""
        if not (queues := list(queues)):
            return {}
        image = self._image()
        stored_in = {(t, g): configured_topic(image.group_configs.get(g, {}), t) for t, g in queues}
        counted = await self._dead_letters.get([(*key, it) for key, it in stored_in.items() if it in image.topics])
        return {key: (counted.get((*key, it), exact(0)) or UNKNOWN) if it else None for key, it in stored_in.items()}

    async def inputs(self, applications: Collection[str]) -> dict[str, frozenset[str] | None]:
        """Return the input topics of each application, or None if they are unknown."""
        return await self._inputs.get(applications)

    def expire(self) -> None:
        """Forget the facts that no measurement has needed lately."""
        self._dead_letters.expire()
        self._inputs.expire()

    async def stop(self) -> None:
        await self._dead_letters.stop()
        await self._inputs.stop()
