"""The internal topics of an application: repartition topics for new keys, and the changelogs of its stores.

A store is partitioned like the topics that feed it, and a key must stay in its partition. So a repartition topic or
changelog never changes its number of partitions. An input that is repartitioned may gain partitions. An input that
feeds a store directly may not: its keys would move to partitions that do not have their state.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import Any, NamedTuple

from ottla.client import Client, ConfigError, OttlaError, TopicExists
from ottla.client.spi.origins import is_being_copied
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.owners import recorded_owner
from ottla.common.tasks import wait_at_most

from ..dsl.topology import Topology
from ..errors import REBUILD, START_OVER
from ..steps.topic_limits import NO_LIMIT_MS
from ..versions.owners import name_taken, wanted_owner

log = logging.getLogger("ottla.streams")

TRIM_S = 30.0
ANY_TIME = {
    "message.timestamp.type": "CreateTime",
    "message.timestamp.after.max.ms": NO_LIMIT_MS,
    "message.timestamp.before.max.ms": NO_LIMIT_MS,
}
PASSAGE = {"cleanup.policy": "delete", "retention.ms": -1, "retention.bytes": -1, **ANY_TIME}
CHANGELOG = {"cleanup.policy": "compact", **ANY_TIME}
"""The settings of new repartition topics and changelogs, whatever the cluster's defaults are."""
WATCH_S = 5.0
"""How often a worker polls the partition counts."""


class InternalTopicLayout(NamedTuple):
    """The required partition count of each topic, and an error for each topic whose count prevents a start."""

    counts: dict[str, int]
    conflicts: dict[str, ConfigError]

    def checked(self) -> dict[str, int]:
        for conflict in self.conflicts.values():
            raise conflict
        return self.counts


def internal_configs(graph: Topology) -> dict[str, Mapping[str, object]]:
    """Return the settings of each internal topic."""
    settings = {**dict.fromkeys(graph.repartition_topics, PASSAGE), **dict.fromkeys(graph.changelogs, CHANGELOG)}
    return {topic: {**config, **wanted_owner(graph.app, topic).config} for topic, config in settings.items()}


def layout_of(graph: Topology, present: Mapping[str, int]) -> InternalTopicLayout:
    """Compute the partition count of each topic of an application. ``present`` has the counts of the existing topics.

    A new internal topic gets as many partitions as the other topics of its subtopology. If none of them exists yet, it
    gets as many as the application's largest input topic.
    """
    layout = InternalTopicLayout({}, {})
    most = max((present.get(topic, 1) for topic in graph.topics if topic not in graph.repartition_topics), default=1)
    for subtopology, topics in graph.subtopologies.items():
        changelogs = [
            changelog for changelog, topic in graph.changelogs.items() if graph.subtopology_of(topic) == subtopology
        ]
        known = {topic: present[topic] for topic in (*topics, *changelogs) if topic in present}
        layout.counts.update(dict.fromkeys((*topics, *changelogs), next(iter(known.values()), most)))
        if len(set(known.values())) > 1:
            topic, conflict = _conflict(graph, known)
            layout.conflicts[topic] = conflict
    return layout


def _conflict(graph: Topology, known: Mapping[str, int]) -> tuple[str, ConfigError]:
    """Explain why a subtopology's partition counts (``known``) conflict. Returns the topic at fault and the error."""
    inputs = {topic: count for topic, count in known.items() if topic not in internal_configs(graph)}
    stores = {spec.name: known[spec.changelog] for spec in graph.stores.values() if spec.changelog in known}
    listed = ", ".join(f"{topic} {count}" for topic, count in known.items())
    if len(set(stores.values())) == 1:
        store, store_count = next(iter(stores.items()))
        for topic, count in inputs.items():
            if count != store_count:
                return topic, ConfigError(
                    f"{topic} has {count} partitions, but the store {store} was built with {store_count}. "
                    "Its keys are in other partitions now, so the results would be wrong.",
                    hint=f"To keep the store, put .repartition() behind app.stream({topic!r}, ...); for a table, "
                    f"write app.stream({topic!r}, ...).repartition().table({topic!r}). {START_OVER}",
                )
    if len(set(inputs.values())) > 1:
        return next(iter(inputs)), ConfigError(
            f"the records of some topics meet in a store, but their numbers of partitions differ: {listed}.",
            hint="Give these topics equally many partitions, or add .repartition() to bring them together.",
        )
    return next(topic for topic in known if topic not in inputs), ConfigError(
        f"the topics of one task have different numbers of partitions: {listed}.",
        hint=f"Give a store or join a new name. {REBUILD} {START_OVER}",
    )


async def create_internal_topics(client: Client, graph: Topology) -> Mapping[str, int]:
    """Create the missing internal topics. Returns the partition count of each input topic and internal topic.

    Raises ConfigError, and errors of the client.
    """
    topics = {topic.name: topic for topic in await client.admin.list_topics(current=True)}
    present = {name: len(topic.partitions) for name, topic in topics.items()}
    for topic, config in internal_configs(graph).items():
        if topic not in topics:
            count = layout_of(graph, present).checked()[topic]
            try:
                topics[topic] = await client.admin.create_topic(topic, partitions=count, config=config)
            except TopicExists:  # another worker was faster
                topics[topic] = await client.cluster.current_topic(topic)
            present[topic] = len(topics[topic].partitions)
        if (owner := recorded_owner(topics[topic].configs)) not in (None, wanted_owner(graph.app, topic)):
            raise name_taken(graph.app, topic, owner)  # its application has started since the checks
    return layout_of(graph, present).checked()


async def waited_for_undelete(client: Client, graph: Topology) -> bool:
    """Wait while an internal topic is only in the trash, and return whether one was.

    A restart would be refused, or create an empty topic that takes the name of the one with the records.
    """
    has_waited = False
    while True:
        topics = await client.admin.list_topics(current=True)
        absent = internal_configs(graph).keys() - {each.name for each in topics if not is_being_copied(each.configs)}
        trashed = [
            it for name in sorted(absent) for it in await client.admin.list_trash(name) if it.reason == "deleted"
        ]
        if not trashed:
            return has_waited
        if not has_waited:
            text = (
                "%s waits, since a topic was deleted. Run ottla topic undelete %s, or stop it and rebuild its stores."
            )
            log.warning(text, graph.app, trashed[0].name)
        has_waited = True
        await asyncio.sleep(WATCH_S)


class PartitionWatch:
    """Polls the partition counts of an application's topics while a worker runs. ``counts`` has them by topic."""

    def __init__(self, client: Client, graph: Topology, counts: Mapping[str, int]) -> None:
        self._cluster = client.cluster
        self._graph = graph
        self.counts = counts
        self._stateful = frozenset(
            topic
            for subtopology in graph.changelogs.values()
            for topic in graph.subtopologies[graph.subtopology_of(subtopology)]
        )
        self._keyed_inputs = self._stateful.difference(graph.repartition_topics)
        self._is_due = asyncio.Event()

    async def run(self) -> None:
        """Poll the partition counts until cancelled. Raises ConfigError if they differ for a store and its input."""
        while True:
            await wait_at_most(WATCH_S, self._is_due.wait())
            self._is_due.clear()
            await self._refresh(self._graph.topics)

    async def before_commit(self) -> Mapping[str, int]:
        """Return each topic's partition count. Raises ConfigError if a store's count no longer equals its input's.

        The counts of inputs that feed a store are fetched again, because adding partitions moves keys.
        """
        if self._keyed_inputs:
            await self._refresh(self._keyed_inputs)
        return self.counts

    def usable(self, topic_partitions: Collection[TopicPartitionKey]) -> list[TopicPartitionKey]:
        """Filter an assignment: leave out partitions that were added to an input after its stores were created.

        Such a partition wakes ``run``, which then raises ConfigError.
        """
        if any(number >= self.counts[topic] for topic, number in topic_partitions):
            self._is_due.set()
        return [
            topic_partition
            for topic_partition in topic_partitions
            if topic_partition[0] not in self._stateful or topic_partition[1] < self.counts[topic_partition[0]]
        ]

    async def _refresh(self, topics: Collection[str]) -> None:
        try:
            await self._cluster.refresh(topics)
        except OttlaError as error:
            if not error.retriable:
                raise
            log.debug("The partitions of %s are not known: %s", self._graph.app, error)
        known = (self._cluster.known_topic(topic) for topic in topics)
        counts = {**self.counts, **{each.name: len(each.partitions) for each in known if each and each.partitions}}
        if counts != self.counts:
            self.counts = layout_of(self._graph, counts).checked()


ReadCommittedOffsets = Callable[[], Awaitable[Mapping[Any, int | None]]]
"""Returns the group's committed offsets of this worker's partitions."""


async def trim_forever(client: Client, graph: Topology, committed: ReadCommittedOffsets) -> None:
    """Delete the records before the committed offsets in repartition topics, which have no retention limit.

    Runs until cancelled, or until the consumer is closed.
    """
    done: dict[tuple[str, int], int] = {}
    while graph.repartition_topics:
        await asyncio.sleep(TRIM_S)
        try:
            for (topic, partition), offset in (await committed()).items():
                if topic in graph.repartition_topics and offset is not None and done.get((topic, partition)) != offset:
                    await client.admin.delete_records(topic, {partition: offset})
                    done[topic, partition] = offset
        except OttlaError as error:  # the next round tries again
            if error.code == "OTTLA-CLOSED":  # the worker stops
                return
            log.info("Handled records of %s are not deleted yet: %s", graph.app, error)
