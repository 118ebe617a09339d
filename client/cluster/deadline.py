"""The time limit of one call, which covers all its steps: metadata, connections, requests and the schema registry."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar

from ..errors import OttlaError
from .backoff import backoff_s
from .metadata import Cluster

T = TypeVar("T")


class Deadline:
    """Retries steps until ``timeout_s`` has passed, and then cancels the step in progress."""

    def __init__(self, cluster: Cluster, timeout_s: float) -> None:
        self._cluster = cluster
        self._timeout_s = timeout_s
        self._until_s = cluster.clock.monotonic() + timeout_s

    @property
    def left_s(self) -> float:
        return max(0.0, self._until_s - self._cluster.clock.monotonic())

    async def retry(
        self, peer: str, step: Callable[[], Awaitable[T]], recover: Callable[[], Awaitable[None]] | None = None
    ) -> T:
        """Return the result of ``step``, which asks ``peer``. ``recover`` is awaited before each further attempt.

        Raises an error that is not retriable at once. In the end it raises the last error, or OTTLA-REQUEST-TIMED-OUT.
        """
        failure, attempt = None, 0
        try:
            async with asyncio.timeout(self.left_s):
                while True:
                    try:
                        return await step()
                    except OttlaError as error:
                        if not error.retriable:
                            raise
                        failure = error
                    await asyncio.sleep(backoff_s(attempt, self._cluster.rng))
                    attempt += 1
                    if recover is not None:
                        await recover()
        except TimeoutError:
            failure = failure or timed_out(peer, self._timeout_s)
        raise failure

    async def with_registry(self, step: Callable[[], Awaitable[T]]) -> T:
        """Retry a step that looks schemas up or registers them."""
        return await self.retry("the schema registry", step)


def timed_out(peer: str, timeout_s: float) -> OttlaError:
    """Build the error for a step that its call's timeout has cancelled."""
    message = f"{peer} gave no result within {round(timeout_s, 2):g} s."
    return OttlaError(message, code="OTTLA-REQUEST-TIMED-OUT", retriable=True)
