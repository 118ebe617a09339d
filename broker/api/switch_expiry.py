"""Lifts the fence of a switch whose mirror has died, so that the primary does not refuse writes for ever.

This is the same compare-and-set as `ottla mirror switch --cancel`, so it has no effect on a switch that is decided.
"""

import asyncio
from contextlib import suppress

import structlog
from msgspec.structs import replace

from ottla.common.tasks import cancel_and_wait
from ottla.protocol.sites import SWITCH_S_MAX, Site
from ottla.raft.metadata.commands import AlterSite

from ..errors import ApiError
from .controller_client import ControllerClient

log = structlog.get_logger(__name__)

RETRY_S = 1.0


class SwitchExpiry:
    """Cancels a switch that has stayed in one phase for SWITCH_S_MAX. Each node does so by its own clock."""

    def __init__(self, controller: ControllerClient) -> None:
        self._controller = controller
        self._version = 0
        self._task: asyncio.Task[None] | None = None

    def follow(self, site: Site) -> None:
        if site.version != self._version:
            self._version = site.version
            if self._task is not None:
                self._task.cancel()
            self._task = asyncio.create_task(self._expire(site), name="switch-expiry") if site.switch else None

    async def _expire(self, site: Site) -> None:
        await asyncio.sleep(SWITCH_S_MAX)
        log.warning("switch.expired", standby=site.switch_to, phase=site.switch)
        while True:  # until ``follow`` sees the next version
            with suppress(ApiError):
                await self._controller.decide(AlterSite(replace(site.without_switch, version=site.version + 1)), "")
            await asyncio.sleep(RETRY_S)

    async def stop(self) -> None:
        await cancel_and_wait(self._task)
