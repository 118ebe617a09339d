"""Binds each run of a task to one cluster in one role and term.

The client moves to the successor of a primary by itself. What a task has in memory, such as positions and topic ids, is
not valid there. So the task ends with SiteChanged, and its next run loads all that from the successor.
"""

from ottla.client import Client, OttlaError
from ottla.client.spi.origins import NO_SITE, Site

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

    def _identity(self) -> tuple[str, str, int, bool]:
        return self.cluster_id, self.site.role, self.site.term, self.site.is_provisional

    def check(self) -> None:
        """Raise SiteChanged if the cached metadata shows another cluster, role or term."""
        if self._identity() != self._began:
            site = self.site
            raise SiteChanged(f"its cluster is {self.cluster_id} now, with the role {site.role} in term {site.term}.")

    async def refresh(self) -> None:
        """Fetch the metadata, and ``check`` it."""
        await self._cluster.refresh_brokers()
        self.check()

    def now_ms(self) -> int:
        return self._cluster.time.now_ms()

    def is_copied(self, time_ms: int) -> bool:
        """Whether all standbys have what was committed at this cluster time. A drill's commits never last."""
        self.check()
        copied_ms = self.site.copied_ms(self.now_ms())
        return self.site.role != "drill" and (copied_ms is None or time_ms + COPIED_MARGIN_MS < copied_ms)
