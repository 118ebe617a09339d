"""Reports connectors that fail and recover. The leader of the first partition of their status topic watches them."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping

from ottla.common.connect_topics import connector_resource
from ottla.common.owners import worker_groups
from ottla.log.model import BrokerId
from ottla.protocol.history import EVENTS_MAX, ReadEventsRequest
from ottla.raft.metadata.image import MetadataImage

from .queries import HistoryQueries
from .timeline import Timeline

TIMEOUT_S = 20.0
NO_WORKER = "No worker runs."

ReadProblems = Callable[[str], Awaitable[Mapping[str, str | None] | None]]
"""Returns for each connector of a worker group why it does not work: "" if it does, and None while it starts. Returns
None if the topics of the workers cannot be read."""


class ConnectorEvents:
    """Compares the state of connectors with their last events."""

    def __init__(
        self,
        local: BrokerId,
        timeline: Timeline,
        queries: HistoryQueries,
        image: Callable[[], MetadataImage],
        read: ReadProblems,
    ) -> None:
        self._local, self._timeline, self._queries, self._image, self._read = local, timeline, queries, image, read
        self._failed: dict[str, dict[str, str]] = {}  # the reported causes, by watched worker group and connector
        self._topics: object = None
        self._groups: list[str] = []

    async def check(self) -> None:
        """Read the state of the connectors that this node watches, and report what has changed."""
        image = self._image()
        if image.topic_names is not self._topics:
            self._topics, self._groups = image.topic_names, worker_groups(image.topics)
        statuses = {group: image.topics.get(f"{group}-status") for group in self._groups}
        watched = [group for group, topic in statuses.items() if topic and topic.partitions[0].leader == self._local]
        self._failed = {group: failed for group, failed in self._failed.items() if group in watched}
        for group in watched:
            topics = (f"{group}-status", f"{group}-configs")
            try:
                async with asyncio.timeout(TIMEOUT_S):
                    problems = await self._read(group)
            except TimeoutError:
                continue
            if problems is not None:
                if group not in self._failed:
                    self._failed[group] = await self._reported(group, topics[0])
                self._compare(self._failed[group], problems, group, topics)

    async def _reported(self, group: str, status_topic: str) -> dict[str, str]:
        """Return the cause for each connector whose last event is a failure, which another node may have recorded."""
        kinds, end_ms = ("connector_failed", "connector_recovered"), self._queries.clock.now_ms() + 1
        page = await self._queries.events(ReadEventsRequest(0, end_ms, EVENTS_MAX, kinds, f"topic:{status_topic}"))
        last = {
            event.resource.removeprefix("connector:").removeprefix(f"{group}/"): event
            for event in reversed(page.events)
        }
        return {name: event.text for name, event in last.items() if event.kind == "connector_failed"}

    def _compare(
        self, failed: dict[str, str], problems: Mapping[str, str | None], group: str, topics: tuple[str, ...]
    ) -> None:
        for name in failed.keys() - problems.keys():
            del failed[name]  # a removal is an audited change
        for name, problem in problems.items():
            # A connector is often added before its worker starts. That event must not hide the failure of a task.
            if problem and (name not in failed or failed[name] == NO_WORKER != problem):
                failed[name] = problem
                self._timeline.add("connector_failed", connector_resource(group, name), problem, topics=topics)
            elif problem == "" and name in failed:
                del failed[name]
                self._timeline.add(
                    "connector_recovered", connector_resource(group, name), "It works again.", topics=topics
                )
