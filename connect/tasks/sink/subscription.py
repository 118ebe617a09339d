"""Tracks which topics a sink consumes, and has the sink create copies of captured tables that are still empty."""

import asyncio

from ottla.client import Client, TopicNotFound
from ottla.client.capture.captured_tables import CapturedTable

from ...capture.registry import TableRegistry
from ...connector import Sink
from ...topic_selection import TopicSelection
from ..calls import call
from ..progress import TaskProgress


class SinkSubscription:
    """Tracks the topics to which a sink subscribes. With ``copies_empty_tables`` the sink also creates empty tables."""

    def __init__(
        self, client: Client, name: str, selection: TopicSelection, *, copies_empty_tables: bool = False
    ) -> None:
        self._client, self._selection, self._copies_empty_tables = client, selection, copies_empty_tables
        self._registry = TableRegistry(client, f"{name} creates a table only at its first row")
        self._handled: dict[tuple[str, ...], CapturedTable] = {}
        self._uncopied: list[CapturedTable] = []
        self._topics: list[str] = []

    async def renew(self, sink: Sink, progress: TaskProgress, interval_s: float) -> list[str]:
        """Return the sink's topics, waiting until at least one exists. Never call it during a write.

        It also has the sink create a table for each captured table that is empty, and so has no records.
        """
        while True:
            self._topics = progress.topics = await self._selection.existing(self._client)
            missing = self._selection.missing(self._topics)
            progress.wait_for("topics", f"the topic {', '.join(missing)} to be created" if missing else "")
            if self._topics:
                break
            await asyncio.sleep(interval_s)
        for table in self._uncopied:  # its topic may have records by now
            self._handled.pop((table.topic, *table.origin), None)
        self._uncopied = await self._empty_tables()
        self._handled |= {(table.topic, *table.origin): table for table in self._uncopied}
        for topic in self._topics:
            try:
                await self.copy_empty_tables(sink, progress, topic)
            except Exception as error:  # the task that gets this topic tries again, and holds only that
                if len(self._topics) == 1 or not hasattr(error, "blamed_topic"):
                    raise
        return self._topics

    async def copy_empty_tables(self, sink: Sink, progress: TaskProgress, topic: str) -> None:
        """Have the sink create those empty tables of a topic that it has not created yet."""
        for table in [table for table in self._uncopied if table.topic == topic]:
            with progress.calling("the destination to create a table"):
                await call(sink.copy_empty_table, table)
            self._uncopied.remove(table)

    async def is_outdated(self) -> bool:
        """Whether there is a new topic, or a new definition of an empty table."""
        return bool(await self._selection.existing(self._client, set(self._topics)) or await self._empty_tables())

    async def _empty_tables(self) -> list[CapturedTable]:
        """Return the captured tables whose topics are empty, and whose definitions the sink has not seen yet.

        Other topics are left out: their records carry their own definitions, which may be older and must come first.
        """
        if not self._copies_empty_tables:
            return []
        await self._registry.refresh(self._topics)
        empty = []
        for topic in filter(None, map(self._client.cluster.known_topic, self._topics)):
            for table in await self._registry.current_tables(topic.name, topic.topic_id or ""):
                if self._handled.get((table.topic, *table.origin)) == table:
                    continue
                if table.header.columns and await self._is_empty(table.topic):
                    empty.append(table)
                else:
                    self._handled[table.topic, *table.origin] = table
        return empty

    async def _is_empty(self, topic: str) -> bool:
        try:
            partitions = (await self._client.admin.describe_topic(topic)).partitions
        except TopicNotFound:
            return False
        return all(partition.start_offset == partition.end_offset for partition in partitions)
