"""Binds each run of a task to one cluster in one role and term.

The client moves to a new primary by itself. What a task has in memory, such as positions and topic ids, is
not valid there. So the task ends with SiteChanged, and its next run loads all that from the new primary.

What has begun outside a drill never runs in one, and the reverse, since the two use different databases.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from contextlib import suppress
from typing import Any

from ottla.client import Client, ConfigError, OttlaError
from ottla.client.spi.cluster import ClusterReplaced
from ottla.client.spi.origins import NO_SITE, Site
from ottla.common.tasks import cancel_and_wait

log = logging.getLogger("ottla.connect")

WATCH_S, SITE_REFRESH_S = 0.25, 5.0
"""How often the cached metadata is compared, and how often it is fetched. The SDK fetches it sooner at a primary."""
COPIED_MARGIN_MS = 5_000
"""Covers the difference between the cluster time of a worker and that of a mirror."""


class SiteChanged(OttlaError):
    """The client has moved to another cluster, or its cluster has another role or term. The task must restart."""


class TaskSite:
    """The cluster as a task found it at its start. Only ``of`` and ``refresh`` send requests."""

    def __init__(self, client: Client) -> None:
        self._cluster = client.cluster
        self._began = self._identity()

    @classmethod
    async def of(cls, client: Client) -> "TaskSite":
        await client.cluster.refresh_brokers()
        return cls(client)

    @property
    def site(self) -> Site:
        return NO_SITE if self._cluster.latest is None else self._cluster.latest.site

    @property
    def cluster_id(self) -> str:
        return "" if self._cluster.latest is None else self._cluster.latest.cluster_id

    @property
    def is_drill(self) -> bool:
        return self.site.role == "drill"

    @property
    def has_changed(self) -> bool:
        return self._identity() != self._began

    def _identity(self) -> tuple[str, str, int, bool]:
        return self.cluster_id, self.site.role, self.site.term, self.site.is_provisional

    def check(self) -> None:
        """Raise SiteChanged if the cached metadata shows another cluster, role or term."""
        if self.has_changed:
            site = self.site
            raise SiteChanged(f"its cluster is {self.cluster_id} now, with the role {site.role} in term {site.term}.")

    def check_successor(self) -> None:
        """Raise ClusterReplaced if the new primary refuses this client."""
        self._cluster.succession.check_successor()

    async def until_switched(self) -> None:
        """Wait until a switch that is under way has moved the client, or is cancelled."""
        await self._cluster.succession.until_switched()

    async def refresh(self) -> None:
        """Fetch the metadata, and ``check`` it."""
        await self._cluster.refresh_brokers()
        self.check()

    def now_ms(self) -> int:
        return self._cluster.time.now_ms()

    def is_copied(self, time_ms: int) -> bool:
        """Whether all standby clusters have what was committed at this cluster time. A drill's commits never last."""
        self.check()
        copied_ms = self.site.copied_ms(self.now_ms())
        return not self.is_drill and (copied_ms is None or time_ms + COPIED_MARGIN_MS < copied_ms)


async def follow_primary(client: Client, name: str, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run ``work``, and start it again after each change of the site. Raises its errors, and ConfigError."""
    first = TaskSite(client) if client.cluster.latest else await TaskSite.of(client)
    if is_drill := first.is_drill:
        log.warning("%s runs in a drill, so it must use test systems, and not those of the primary.", name)
    while True:
        at = TaskSite(client)
        if is_drill and not at.is_drill:
            raise ConfigError("the drill has ended.")
        if at.site.has_successor or at.is_drill != is_drill:
            cause = "this cluster is in a drill" if at.is_drill else at.site.refusal
            log.warning("%s waits for a primary: %s.", name, cause)
            await _wait_for_change(at)
        elif await _completes(at, work):
            return
        log.info("%s is at the cluster %s, in term %d.", name, at.cluster_id, at.site.term)


async def _completes(at: TaskSite, work: Callable[[], Coroutine[Any, Any, None]]) -> bool:
    """Run ``work``. Returns False if a change of the site has ended it, or a switch that was then cancelled."""
    working, watching = asyncio.create_task(work()), asyncio.create_task(_wait_for_change(at))
    try:
        await asyncio.wait([working, watching], return_when=asyncio.FIRST_COMPLETED)
        if not working.done():
            watching.result()
            return False
        if isinstance(working.exception(), SiteChanged):
            return False
        if working.exception() is not None and at.site != NO_SITE:
            with suppress(OttlaError):
                await at.refresh()
            if at.has_changed or at.site.switch:
                while at.site.switch and not watching.done():
                    await asyncio.wait([watching], timeout=WATCH_S)
                return False
        working.result()
        return True
    finally:
        await cancel_and_wait(working, watching)


async def _wait_for_change(at: TaskSite) -> None:
    """Raises ConfigError if the client's addresses lead only to a cluster to which it cannot move."""
    refreshing = asyncio.create_task(_keep_refreshing(at))  # it takes long while the cluster is down
    try:
        while not at.has_changed:
            if (await asyncio.wait([refreshing], timeout=WATCH_S))[0]:
                refreshing.result()
    finally:
        await cancel_and_wait(refreshing)


async def _keep_refreshing(at: TaskSite) -> None:
    while True:
        await asyncio.sleep(SITE_REFRESH_S)
        try:
            await at.refresh()
            at.check_successor()
        except OttlaError as error:  # the requests of the work report an outage
            if isinstance(error, ClusterReplaced):
                raise ConfigError(error.args[0], hint="Start this process again, for that cluster.") from error
