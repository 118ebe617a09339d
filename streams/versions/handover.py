"""Finds the point at which rebuilt stores take over from the workers, so that no result is repeated or lost.

The group's offsets in the inputs are not enough:

* The workers may have closed windows by the wall clock, or may not have read the last watermark records. So a replay
  takes each step exactly to the watermark that its store, or the store that it replaces, has saved.
* Records may be *in flight*: in a repartition topic, or waiting to be merged. The workers have yet to emit their
  results, so the replay leaves them out. If the rebuild replaces the topic, it writes them to the new one.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from ottla.client import ConfigError, NotAuthorized, OttlaError
from ottla.client.spi.cluster import commits_of
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.streams_topics import REPARTITION_SUFFIX

from ..dsl.topology import Topology
from ..rows import InputBatch
from ..runtime.input_merge import Channels
from ..runtime.repartition import MARK, ORDER, ORDER_TIMES
from ..runtime.watermarks import NEVER
from ..state.changelog import TIMES, ClusterChangelogs, merged_times
from ..state.store import Store, StoreSpec
from ..steps.step import INCOMPLETE, Step
from ..steps.topic_limits import with_event_times
from .deployment import Deployment, pending_changelog, times_of

IN_FLIGHT_MAX = 1_000_000
"""The most records in flight of one repartition topic. They are kept in memory."""


class InFlight(NamedTuple):
    """What identifies a record of a repartition topic. ``sender`` is the number of its upstream task, if known."""

    key: bytes | None
    time_ms: int
    value: int  # a hash
    sender: bytes


def identified(batch: InputBatch) -> Iterator[tuple[int, InFlight]]:
    """Yield the offsets and identities of a batch's records, without its watermark records."""
    for offset, time_ms, key, value, headers in zip(*with_event_times(batch)[2:], strict=True):
        kind, data = headers[0] if headers else ("", b"")
        if kind != MARK:
            sender = data[ORDER_TIMES.size :].rpartition(b" ")[2] if kind == ORDER and data else b""
            yield offset, InFlight(key, time_ms, hash(value), sender)


async def in_flight(deployment: Deployment, topic: str) -> list[InFlight]:
    """Return the records of a repartition topic that no step has processed. Raises ConfigError and OttlaError."""
    while True:
        try:
            return await _in_flight(deployment, topic)
        except OttlaError as error:
            if error.code != "OTTLA-OFFSET-OUT-OF-RANGE":  # otherwise running workers have trimmed the topic
                raise


async def count_in_flight(deployment: Deployment, topic: str) -> str:
    """Return the number of a repartition topic's unprocessed records, for a message. Raises OttlaError."""
    try:
        return str(len(await in_flight(deployment, topic)))
    except ConfigError, NotAuthorized:
        return "an unknown number"


async def _in_flight(deployment: Deployment, topic: str) -> list[InFlight]:
    client, found = deployment.client, list[InFlight]()
    commits = await commits_of(client.cluster, deployment.graph.app, {topic: deployment.present[topic]})
    changelogs, pending = ClusterChangelogs(client), pending_changelog(topic)

    def add(records: Iterable[InFlight]) -> None:
        found.extend(records)
        if len(found) > IN_FLIGHT_MAX:
            text = f"{topic} has more than {IN_FLIGHT_MAX} records that the workers have not handled."
            raise ConfigError(text, hint="Let the last version catch up first.")

    for partition in deployment.partitions_of(topic):
        _, start, end, *_ = await changelogs.bounds(*partition)
        async for batch in deployment.topic_reader.read(
            *partition, max(start, commits.get(partition, (0, ""))[0]), end
        ):
            add(record for _, record in identified(batch))
        if pending in deployment.present:
            store = Store[bytes, bytes](StoreSpec("", pending, None, None))
            _, start, end, *_ = await changelogs.bounds(pending, partition[1])
            async for _, records in changelogs.read(pending, partition[1], start, end):
                store.load(record for record in records if record[0] != TIMES)
            add(_waiting(Channels(topic, {}, {}, store, 0)))
    return found


def _waiting(channels: Channels) -> Iterator[InFlight]:
    for channel in channels.all:
        while channel.chunks:
            row = channel.head
            yield InFlight(row.key, row.time_ms, hash(row.value), channel.name.encode().rpartition(b" ")[2])
            channels.remove(channel, 1)


class Handover:
    """Where the workers have stopped, for a replay of ``graph`` that replaces the internal topics ``replaced``.

    * ``ends``: the offset up to which each input partition is replayed. ``logs`` has its retained offsets.
    * ``in_flight``: by repartition topic, if the workers have had that topic or one in its place.
    * ``watermarks``: by the name of a step and the number of its task, unless the workers have had no such step.
    * ``times``: the tasks' saved times without those of the replaced stores, by subtopology and number.
    """

    def __init__(self, deployment: Deployment, graph: Topology, replaced: Collection[str]) -> None:
        self._deployment = deployment
        self._graph = graph
        self._replaced = replaced
        self._stores = [name for name in deployment.lineage.stores if deployment.lineage.topics[name] in replaced]
        self._saved: dict[str, list[dict[str, int]]] = {}
        self.logs: dict[TopicPartitionKey, range] = {}
        self.ends: dict[TopicPartitionKey, int] = {}
        self.deleted_ms: dict[TopicPartitionKey, int] = {}  # see ``Deployment.deleted_times``
        self.in_flight: dict[str, list[InFlight]] = {}
        self.watermarks: dict[tuple[str, int], int] = {}
        self.times: dict[tuple[str, int], dict[str, int]] = {}

    async def find_ends(self) -> None:
        deployment, graph = self._deployment, self._graph
        self.logs = await deployment.log_offsets([it for it in graph.topics if it not in graph.repartition_topics])
        feeding = {topic for name in self._stores for topic in deployment.lineage.inputs_of(name)}
        for partition, log in self.logs.items():
            # A table that is only looked up may be new, and the merge keeps its later rows from earlier records.
            self.ends[partition] = deployment.positions[partition].offset if partition[0] in feeding else log.stop
        self.deleted_ms = await deployment.deleted_times({it: log for it, log in self.logs.items() if it[0] in feeding})

    @property
    def base_tables(self) -> list[str]:
        """The tables whose rows stand for deleted input, since only their current rows decide the stores they feed."""
        deployment, lineage, found = self._deployment, self._deployment.lineage, []
        for table in sorted({*filter(None, map(lineage.base_table, self._stores))} - {*self._stores}):
            inputs = lineage.inputs_of(table)
            fed = {name for topic in inputs for name in lineage.fed[topic]}.intersection(self._stores)
            if {deployment.stand_in(name, self.logs) for name in fed} == {table}:
                found.append(table)
        return found

    async def tables_to_copy(self) -> list[str]:
        """Return the tables that are only looked up, and whose inputs have lost records that their stores have had."""
        deployment, lineage = self._deployment, self._deployment.lineage
        read = {table for name in self._stores for table in lineage.looked_up(name)} - {*self._stores}
        tables = [name for name in sorted(read) if lineage.is_table(name) and deployment.exists(name)]
        return [
            it for it in tables if deployment.is_trimmed(it, self.logs) or await deployment.compacted(it, self.logs)
        ]

    async def find_progress(self, partitions: dict[str, int]) -> None:
        """Read the watermarks and the records in flight. ``partitions`` has the partition count of each topic."""
        deployment, lineage = self._deployment, self._deployment.lineage
        feeding = {topic for name in self._stores for topic in lineage.sources_of(name)}
        for topic in feeding.intersection(self._graph.repartition_topics):
            if (used := self._used_topic(topic)) is not None:
                self.in_flight[topic] = await in_flight(deployment, used)
        steps = [step for node in lineage.nodes if (step := lineage.step(node)).time_key in self._graph.stores]
        for subtopology, topics in self._graph.subtopologies.items():
            own = [step for step in steps if self._subtopology_of(step.time_key) == subtopology]
            await self._find_times(subtopology, partitions[topics[0]], [step.time_key for step in own])
            for step in own:
                await self._find_watermarks(step, partitions[topics[0]])

    def _subtopology_of(self, store: str) -> str:
        return self._graph.subtopology_of(self._graph.changelogs[self._graph.stores[store].changelog])

    def _earlier(self, store: str) -> list[str]:
        """Return the stores whose results the workers have emitted in the place of this one's."""
        deployment = self._deployment
        if deployment.is_ahead(store):  # the group was moved back to repeat them
            return []
        own = [store] if deployment.exists(store) else []
        return own + deployment.predecessors(store) if store in self._stores else own

    def _used_topic(self, topic: str) -> str | None:
        """Return the repartition topic that the workers have used last in the place of ``topic``."""
        deployment = self._deployment
        name = deployment.lineage.name_of(topic)
        if deployment.is_ahead(name):
            return None
        if deployment.exists(name) and not deployment.is_behind(name):
            return topic
        store = name.removesuffix(REPARTITION_SUFFIX)
        for other in deployment.predecessors(store) if store in deployment.lineage.stores else ():
            used = f"{self._graph.app}-{other}{REPARTITION_SUFFIX}"
            if other in deployment.version.earlier and used in deployment.present:
                return used
        return None

    async def _times_in(self, changelog: str) -> list[dict[str, int]]:
        if changelog not in self._saved:
            numbers = range(self._deployment.present[changelog])
            self._saved[changelog] = [await self._deployment.topic_reader.task_times([changelog], n) for n in numbers]
        return self._saved[changelog]

    async def _find_watermarks(self, step: Step, count: int) -> None:
        for store in self._earlier(step.time_key):
            found = await self._times_in(self._deployment.changelog_of(store))
            for number in range(count):
                tasks = [found[number]] if len(found) == count else found
                time_ms = max(step.saved_time_ms(times, store) for times in tasks)
                times = self.times[self._subtopology_of(step.time_key), number]
                for key, inherited_ms in step.inherited_times(tasks[0], store).items():
                    times[key] = max(inherited_ms, times.get(key, NEVER))
                # A store that has only just begun empty is at no watermark, but the earlier windows are not open.
                has_run = store in self._deployment.version.earlier and INCOMPLETE + store not in tasks[0]
                if time_ms != NEVER or has_run or any(self.in_flight.values()):
                    self.watermarks[step.name, number] = max(time_ms, self.watermarks.get((step.name, number), NEVER))

    async def _find_times(self, subtopology: str, count: int, stores: Collection[str]) -> None:
        deployment = self._deployment
        changelogs = deployment.changelogs_with_times(subtopology)
        changelogs += [deployment.changelog_of(other) for store in stores for other in self._earlier(store)]
        found = [await self._times_in(topic) for topic in changelogs if deployment.present[topic] == count]
        rewound = {it[0] for name in self._stores for it, at, own in deployment.of(name) if own.offset > at.offset}
        rewound.update(*map(deployment.lineage.inputs_of, filter(deployment.has_diverged, self._stores)))
        for number in range(count):
            times = merged_times(each[number] for each in found)
            stale = times_of(deployment.graph, {*self._replaced, *rewound}, times)
            self.times[subtopology, number] = {key: value for key, value in times.items() if key not in stale}
