"""A node's periodic checkpoints and its clean shutdown: hand over leaderships, finish requests, sync the logs."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

import structlog

from ottla.common.clock import Clock
from ottla.common.failpoints import failpoint
from ottla.common.scheduling import RunBlocking, in_turns
from ottla.common.tasks import wait_at_most
from ottla.log.errors import LogError
from ottla.log.model import BrokerEpoch
from ottla.raft.metadata.commands import DrainBroker

from ..peers.controller_channel import ControllerUnavailable
from .components import Components

log = structlog.get_logger(__name__)


# --- checkpoints ------------------------------------------------------------------------------------------------------
# High watermarks and log start offsets are written every few seconds and when the node stops.

CHECKPOINT_INTERVAL_S = 5.0


async def checkpoint_forever(components: Components, run_blocking: RunBlocking) -> None:
    """Periodically checkpoint the high watermarks and log start offsets, until cancelled."""
    while True:
        await asyncio.sleep(CHECKPOINT_INTERVAL_S)
        await checkpoint(components, run_blocking)
        await components.storage.backup_age.store_if_due()


async def checkpoint(components: Components, run_blocking: RunBlocking) -> None:
    """Write the high watermarks and log start offsets of all replicas. An OSError is only logged."""
    try:
        await components.manager.write_checkpoints()
        await run_blocking(components.restore_ballast)
    except OSError as error:  # a full disk: with an old checkpoint the next start is only slower
        log.warning("checkpoint.failed", problem=str(error))


# --- shutdown ---------------------------------------------------------------------------------------------------------

POLL_INTERVAL_S = 0.05
RESPONSE_WAIT_S = 1.0
"""How long a draining node waits until its open requests are complete."""
NO_QUORUM_S = 2.0
"""After this long without a quorum, a stopping node hands over no leaderships. When all nodes stop at once, no other
node can take them."""


class ControlledShutdown:
    """A node's clean shutdown. Call ``drain`` while it serves clients, and ``finish`` once they are gone."""

    def __init__(self, components: Components, epoch: BrokerEpoch, clock: Clock, run_blocking: RunBlocking) -> None:
        self._components = components
        self._epoch = epoch
        self._clock = clock
        self._run_blocking = run_blocking

    async def drain(self, timeout_s: float, wait_for_responses: Callable[[], Awaitable[None]]) -> None:
        """Hand over every leadership that another replica can take, then wait briefly for open requests to finish."""
        led = self._components.manager.led
        log.info("node.draining", leading=len(led))
        await wait_at_most(RESPONSE_WAIT_S, self._components.queues.queues.drain())
        try:
            async with asyncio.timeout(timeout_s):
                await self._unless_without_quorum(self._hand_over())
        except (ControllerUnavailable, TimeoutError) as error:
            log.warning("node.drain.incomplete", problem=str(error), leading=len(self._components.manager.led))
        await wait_at_most(RESPONSE_WAIT_S, wait_for_responses())

    @failpoint("node.hand_over")
    async def _hand_over(self) -> None:
        _, index = await self._components.channel.submit(DrainBroker(self._components.node_id, self._epoch))
        await self._components.wait_applied(index)

    async def _unless_without_quorum(self, work: Coroutine[Any, Any, None]) -> None:
        """Run ``work``, but cancel it and raise TimeoutError if the quorum has no leader for NO_QUORUM_S."""
        task = asyncio.create_task(work)
        with_leader_s = self._clock.monotonic()
        try:
            while not task.done():
                now_s = self._clock.monotonic()
                if self._components.quorum.leader_id is not None:
                    with_leader_s = now_s
                if now_s - with_leader_s > NO_QUORUM_S:
                    raise TimeoutError("the metadata quorum has no leader, so the leaderships were not handed over")
                await asyncio.wait({task}, timeout=POLL_INTERVAL_S)
            await task
        finally:
            task.cancel()

    @failpoint("node.finish")
    async def finish(self) -> None:
        """Make all logs durable, then write the clean-shutdown file."""
        logs = self._components.logs
        await checkpoint(self._components, self._run_blocking)
        try:
            # Each log waits for the disk a few times, so they are synced in parallel. This leaves little to do for the
            # next step.
            async for some in in_turns(logs.logs()):
                await asyncio.gather(*(self._run_blocking(each.prepare_clean_stop) for each in some))
            await self._run_blocking(lambda: logs.write_clean_shutdown(self._epoch))
        except (LogError, OSError) as error:
            log.warning("node.stopped", clean=False, problem=str(error))
        else:
            log.info("node.stopped", clean=True, epoch=self._epoch)
