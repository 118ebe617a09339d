"""Checkpoints of high watermarks and log start offsets, written every few seconds and when the node stops."""

import asyncio

import structlog

from ottla.log.environment.run_blocking import RunBlocking

from .assembly import Components

log = structlog.get_logger(__name__)

CHECKPOINT_INTERVAL_S = 5.0


async def checkpoint_forever(parts: Components, run_blocking: RunBlocking) -> None:
    """Write the checkpoints periodically, until cancelled."""
    while True:
        await asyncio.sleep(CHECKPOINT_INTERVAL_S)
        await checkpoint(parts, run_blocking)


async def checkpoint(parts: Components, run_blocking: RunBlocking) -> None:
    """Write the high watermarks and log start offsets of all replicas. An OSError is only logged."""
    marks = await parts.manager.high_watermarks()

    def write() -> None:
        parts.logs.checkpoint_high_watermarks(marks)
        parts.logs.checkpoint_log_starts()
        parts.restore_ballast()

    try:
        await run_blocking(write)
    except OSError as error:  # a full disk: with an old checkpoint the next start is only slower
        log.warning("checkpoint.failed", problem=str(error))
