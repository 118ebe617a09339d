"""Compares a version of an application with the stores and offsets that a cluster has of it.

The start checks, `ottla streams plan`, `rebuild` and `reset` all judge by this.
"""

import hashlib
import json
from collections.abc import AsyncIterator, Collection, Iterator, Mapping
from contextlib import aclosing
from typing import NamedTuple

from ottla.client import Client, ConfigError
from ottla.client.spi.cluster import commits_of
from ottla.client.spi.origins import Ancestry, Timeline, fetch_ancestry
from ottla.client.spi.owners import TopicMetadata
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.streams_topics import CHANGELOG_SUFFIX, REPARTITION_SUFFIX

from ..dsl.topic_codecs import open_codecs
from ..dsl.topology import PENDING, Topology
from ..errors import REBUILD
from ..legacy.lineage import store_entry
from ..registry.entries import SUFFIX, StoreEntry
from ..registry.reader import WorkerRegistry
from ..state.changelog import SAVED, TIMES
from ..state.store import JOIN
from ..steps.step import time_keys
from .divergence import divergence, restored_alone, timeline_digest, unused_since
from .lineage import AUXILIARY, Lineage
from .owners import Ownership
from .positions import Commit, InputPositions, StoreIdentity, StorePosition, digest, has_positions, positions_at
from .task_positions import Version
from .topic_reader import TopicReader

DELETE_RETENTION_MS = 86_400_000
"""The default time for which a compacted topic keeps tombstones."""
RANGES_SHOWN = 4


class OffsetRange(NamedTuple):
    """The records of a partition from ``begin`` up to, but not including, ``end``."""

    topic: str
    partition: int
    begin: int
    end: int


def describe_ranges(ranges: Collection[OffsetRange]) -> str:
    """Return a text such as "orders-0 from offset 0 to 99"."""
    texts = [f"{topic}-{number} from offset {begin} to {end - 1}" for topic, number, begin, end in ranges]
    more = f" and {len(texts) - RANGES_SHOWN} more ranges" if len(texts) > RANGES_SHOWN else ""
    return ", ".join(texts[:RANGES_SHOWN]) + more


def last_names(app: str, registry: WorkerRegistry) -> list[str]:
    """Return the stores and repartition topics of the version that was started last, as positions name them."""
    stores = [store.partition(" ")[0] for each in registry.program for store in each.stores]
    topics = [topic for each in registry.program for topic in each.topics if topic.endswith(REPARTITION_SUFFIX)]
    return [*stores, *(topic.removeprefix(f"{app}-") for topic in topics)]


def pending_changelog(repartition_topic: str) -> str:
    """Return the changelog with the waiting records of a repartition topic that is merged by event time."""
    return repartition_topic.removesuffix(REPARTITION_SUFFIX) + PENDING + CHANGELOG_SUFFIX


def keep_order(graph: Topology, registry: WorkerRegistry, present: Collection[str]) -> bool:
    """Keep merging a repartition topic if the last version did, since records may wait. Returns whether that is new."""
    before = len(graph.ordered)
    last = {f"{graph.app}-{name}{CHANGELOG_SUFFIX}" for name in last_names(graph.app, registry)}
    for topic in graph.repartition_topics:
        if pending_changelog(topic) in last.intersection(present):
            graph.order(topic)
    return len(graph.ordered) > before


def times_of(graph: Topology, topics: Collection[str], times: Mapping[str, int]) -> dict[str, int]:
    """Return those of a task's times that belong to these inputs, repartition topics and changelogs."""
    keys = {key for name, spec in graph.stores.items() if spec.changelog in topics for key in time_keys(name)}
    sources = tuple(f" of {source.name}" for source in graph.sources if source.topic in topics)
    channels = tuple(f"{topic} " for topic in graph.repartition_topics if topic in topics)
    return {key: it for key, it in times.items() if key in keys or key.endswith(sources) or key.startswith(channels)}


def _kind(name: str, meaning: str) -> str:
    """Return what a store must have in common with one that it replaces."""
    if meaning == JOIN:
        return name.rpartition("-")[2]  # its side
    if meaning in (*AUXILIARY, "timers", "groups", "members"):
        return meaning
    return "windows" if " in " in meaning and not meaning.endswith(" records") else "values"


class Deployment:
    """A version and the state that it would start from. Call ``load`` first. Methods raise OttlaError.

    ``present`` has the partition count of each existing topic, except those of other owners that have the name of an
    internal topic. ``positions`` has all partitions that the version reads.
    """

    def __init__(self, client: Client, graph: Topology, registry: WorkerRegistry) -> None:
        self.client, self.graph, self.registry = client, graph, registry
        self.lineage = Lineage(graph)
        self.topic_reader = TopicReader(client)
        self.version = Version(self.lineage, {}, last_names(graph.app, registry), {})
        self.ownership = Ownership(graph.app, {}, registry)
        self.present: dict[str, int] = {}
        self.configs: dict[str, Mapping[str, str]] = {}
        self.commits: dict[TopicPartitionKey, Commit] = {}
        self.positions: dict[TopicPartitionKey, InputPositions] = {}
        self.diverged: dict[str, ConfigError] = {}  # by the names that positions have
        self.absent_fields: dict[str, list[str]] = {}  # that no entry has, of stores without a recorded lineage
        self.absent_key_fields: dict[str, list[str]] = {}
        self._newer: set[str] = set()
        self._started: dict[str, Mapping[str, str]] = {}  # ``StoreEntry.timelines``

    async def load(self, listed: Mapping[str, TopicMetadata], *, stable: bool = False) -> None:
        """Read the offsets. ``listed`` has the topics that existed before the registry was read.

        With ``stable``, this waits for the open transactions of workers that have died.
        """
        self.ownership = Ownership(self.graph.app, listed, self.registry)
        await self._list_topics()
        counts = {topic: self.present.get(topic, 0) for topic in self.graph.topics}
        if self.lineage.topics or stable:
            self.commits = await commits_of(self.client.cluster, self.graph.app, counts, stable=stable)
        # A worker writes this to the registry before it creates a store, and before it announces its program.
        has_plain_offsets = not all(map(has_positions, self.commits.values()))
        for name, topic in self.lineage.topics.items():
            is_new = topic not in listed or bool(self.registry.program and name not in self.version.earlier)
            known = self.registry.lineage.get(name, StoreEntry())
            if (is_new or known.is_newer) if has_plain_offsets else (known.is_newer and self.registry.entries):
                self._newer.add(name)
            self._started[name] = known.timelines if topic in listed else {}
        await self.identify_stores()

    def _internal_names(self) -> set[str]:
        """Return all names under which this version looks for its internal topics, or for those of earlier ones."""
        graph = self.graph
        bypassed = {f"{graph.app}-{store}{REPARTITION_SUFFIX}" for store in graph.stores}
        pending = map(pending_changelog, graph.repartition_topics)
        names = {graph.app + SUFFIX, *graph.changelogs, *bypassed, *pending, *self._stored_topics()}
        return names.difference(graph.topics).union(graph.repartition_topics)

    async def _list_topics(self) -> dict[str, str]:
        foreign = {*filter(self.ownership.is_foreign, self._internal_names())}
        topics = [each for each in await self.client.admin.list_topics(current=True) if each.name not in foreign]
        self.present = {topic.name: len(topic.partitions) for topic in topics}
        self.configs = {topic.name: topic.configs for topic in topics}
        return {topic.name: str(topic.topic_id) for topic in topics}

    async def identify_stores(self) -> None:
        """Find the ids of the internal topics, and with them ``positions``. Call it again after creating any."""
        ids, lineage, identities = await self._list_topics(), self.lineage, {}
        sources = [topic for topic in self.graph.topics if lineage.fed[topic] and topic in ids]
        topics = sorted(ids.keys() & {*sources, *lineage.topics.values()})
        ancestries = {topic: await fetch_ancestry(self.client.cluster, ids[topic]) for topic in topics}
        for name, topic in lineage.topics.items():
            has_ancestors = topic in ids and len(ancestries[topic].timelines) > 1
            identities[name] = StoreIdentity(
                digest(ids[topic]) if topic in ids else None, has_ancestors, name in self._newer
            )
        timelines = {topic: timeline_digest(ancestries[topic].current) for topic in topics}
        self.version = self.version._replace(identities=identities, timelines=timelines)
        partitions = (each for topic in self.graph.topics for each in self.partitions_of(topic))
        self.positions = {each: self.version.positions(each[0], self.commits.get(each)) for each in partitions}
        self.diverged = {name: error async for name, error in self._divergences(ancestries)}

    async def _divergences(self, ancestries: Mapping[str, Ancestry]) -> AsyncIterator[tuple[str, ConfigError]]:
        """Yield the stores and repartition topics whose records are not those that the committed offsets count on."""
        has_records: dict[tuple[str, str], bool] = {}
        for (source, _), commit in self.commits.items():
            found = positions_at(commit, {})
            stored = found.stores if source in ancestries else {}
            for name in sorted(stored.keys() & {*self.lineage.fed[source]}):
                position, topic = stored[name], self.lineage.topics[name]
                if position.is_partial:  # that has its own refusal
                    continue
                if topic in ancestries:
                    cause = divergence(position, source, topic, ancestries)
                    started = self._started[name].get(source, "")
                    if not cause and (since := unused_since(position, ancestries[source], ancestries[topic], started)):
                        if (topic, since.id) not in has_records:
                            has_records[topic, since.id] = await self._has_records(topic, since)
                        cause = restored_alone(source, topic) * has_records[topic, since.id]
                    if cause:
                        text = f"{cause}, so {self.graph.app} could miss records, or handle them twice."
                        yield name, ConfigError(text, hint=f"{self._remedy(name)} {self._restore_hint()}")
                # A reset leaves no topic id, and the state of a store that a version has dropped may be deleted.
                elif position.topic_id and self._was_in_use(name, found):
                    yield name, self._absence(name)

    async def _has_records(self, topic: str, since: Timeline) -> bool:
        """Whether workers have written to an internal topic in this timeline or later. Tools write only times."""
        for partition, log in (await self.log_offsets([topic])).items():
            begin = max(log.start, since.end(partition[1]))
            async with aclosing(self.topic_reader.read(*partition, begin, log.stop)) as batches:
                async for batch in batches:
                    if any(key != TIMES for key in batch.keys):
                        return True
        return False

    def _remedy(self, name: str) -> str:
        """Return the advice for a store or repartition topic that does not match the offsets."""
        if name in self.lineage.stores or self.lineage.stores_with(self.lineage.topics[name]):
            return REBUILD
        inputs = " ".join(f"--input {topic}" for topic in self.lineage.inputs_of(name))
        return f"To handle the input again from an earlier time, run ottla streams reset FILE {inputs} --to @TIME."

    def _was_in_use(self, name: str, found: InputPositions) -> bool:
        """Whether the last version had a store or repartition topic. A restore may have left out the registry too."""
        if self.registry.program:
            return name in self.version.earlier
        return found.is_moved or found.stores[name].offset == found.offset

    def _absence(self, name: str) -> ConfigError:
        topic, is_store = self.lineage.topics[name], name in self.lineage.stores
        loss = f"the store {name} would lack its earlier records" if is_store else "its unread records would be lost"
        return ConfigError(
            f"the {'changelog' if is_store else 'repartition topic'} {topic} was deleted or not restored, so {loss}.",
            hint=f"To lose nothing, run ottla topic undelete {topic}, or restore it from the same backup as the "
            f"inputs. {self._remedy(name)}",
        )

    def _restore_hint(self) -> str:
        topics = sorted({*filter(self.lineage.fed.get, self.graph.topics), *self.graph.changelogs} & {*self.present})
        removals = "".join(f"ottla topic rm {topic} && " for topic in topics)
        pattern = "|".join(topics).replace(".", r"\.")
        return (
            "Or take all these topics from one backup, which loses their later records. If the backup lacks one, "
            "ottla topic undelete brings it back. Run: "
            f"{removals}ottla backup restore LOCATION --topic '{pattern}'"
        )

    def partitions_of(self, topic: str) -> list[TopicPartitionKey]:
        return [(topic, number) for number in range(self.present.get(topic, 0))]

    async def log_offsets(self, topics: Collection[str]) -> dict[TopicPartitionKey, range]:
        """Return the offsets that the partitions of these topics retain."""
        found: dict[TopicPartitionKey, range] = {}
        for topic in topics:
            async with self.client.consumer(topic, start="latest") as consumer:
                starts, ends = await consumer.beginning_offsets(), await consumer.end_offsets()
            found |= {(topic, number): range(starts[number], end) for number, end in ends.items()}
        return found

    async def deleted_times(self, logs: Mapping[TopicPartitionKey, range]) -> dict[TopicPartitionKey, int]:
        """Return an upper bound for the event times of the deleted records, in each partition that has lost any."""
        graph, found = self.graph, {}
        topic_reader = TopicReader(self.client, await open_codecs(graph.codecs, (), self.client))
        for partition, log in logs.items() if graph.follows_time else ():
            if start := min(log.start, self.positions[partition].offset):
                known_ms, times = self.positions[partition].newest_before(start), self.lineage.event_times
                found[partition] = await topic_reader.newest_before(
                    *partition, start, times, graph.disorder_ms, known_ms
                )
        return found

    # --- one store ---------------------------------------------------------------------------------------------------

    def exists(self, name: str) -> bool:
        return self.lineage.topics[name] in self.present

    def of(self, name: str) -> Iterator[tuple[TopicPartitionKey, InputPositions, StorePosition]]:
        """Yield a store's position in each partition that feeds it."""
        # What a table lacks of its repartition topic, it gets again from its input.
        topics = self.lineage.inputs_of(name) if self.lineage.can_catch_up(name) else self.lineage.sources_of(name)
        for topic in topics:
            for partition in self.partitions_of(topic):
                yield partition, self.positions[partition], self.positions[partition].stores[name]

    def is_behind(self, name: str) -> bool:
        return any(position.offset < found.offset for _, found, position in self.of(name))

    def is_ahead(self, name: str) -> bool:
        """Whether a store has, or may have, records from beyond the group's offsets."""
        return self.has_diverged(name) or any(own.offset > found.offset for _, found, own in self.of(name))

    def returns_with_gap(self, name: str) -> bool:
        """Whether a store that the last version did not have has missed records since an earlier one filled it."""
        was_left_out = bool(self.registry.program) and name not in self.version.earlier
        return was_left_out and self.exists(name) and any(0 < own.offset < at.offset for _, at, own in self.of(name))

    def has_diverged(self, name: str) -> bool:
        return name in self.diverged and self.exists(name)

    def catches_up(self, name: str) -> bool:
        return any(self.version.catches_up(topic, name, found) for (topic, _), found, _ in self.of(name))

    def missing(self, name: str, logs: Mapping[TopicPartitionKey, range]) -> list[OffsetRange]:
        """Return the records that a store will lack once workers run. ``logs`` is from ``log_offsets``."""
        ranges, can_catch_up = [], self.lineage.can_catch_up(name)
        for partition, found, position in self.of(name):
            begin = min(found.offset, logs[partition].start) if can_catch_up else found.offset
            ranges += [OffsetRange(*partition, *missed) for missed in position.skipped_to(begin).missed]
        return [each for each in ranges if each.topic not in self.graph.repartition_topics] or ranges

    def is_trimmed(self, name: str, logs: Mapping[TopicPartitionKey, range]) -> bool:
        return any(logs[it].start for topic in self.lineage.inputs_of(name) for it in self.partitions_of(topic))

    async def compacted(self, name: str, logs: Mapping[TopicPartitionKey, range]) -> list[OffsetRange]:
        """Return a partition of each input of a store from which compaction may have removed records."""
        found = []
        for topic in self.lineage.inputs_of(name):
            for it in self.partitions_of(topic) if "compact" in self.configs[topic].get("cleanup.policy", "") else ():
                if await self.topic_reader.has_holes(*it, logs[it]):
                    found.append(OffsetRange(*it, 0, logs[it].stop))
                    break
        return found

    def stand_in(self, name: str, logs: Mapping[TopicPartitionKey, range]) -> str | None:
        """Return the table whose rows can replace a store's deleted input, if any."""
        table = self.lineage.base_table(name)
        return table if table and self.is_trimmed(name, logs) and not self.missing(table, logs) else None

    def new_fields(self, name: str) -> list[str]:
        """Return the fields that a store's class has gained, and that its entries have not kept of their records."""
        return [] if self.lineage.layout_of(name) else self.gained_fields(name)

    def gained_fields(self, name: str) -> list[str]:
        """Do the same as ``new_fields``, but also for a table that reads its input again to get them."""
        if not self.exists(name):
            return []
        known = self.registry.lineage.get(name, StoreEntry()).lossy_fields
        return sorted({*self.graph.fields[name][1]} - {*known} if known else self.absent_fields.get(name, ()))

    def redefinition(self, name: str) -> str:
        """Describe how a store's entries were computed differently, if a version has visibly changed that."""
        known, own = self.registry.lineage.get(name), self.entry_of(name)
        if fields := self.absent_key_fields.get(name):
            return f"have keys without {', '.join(fields)}"
        if known is None or not known.inputs or not self.exists(name):
            return ""
        if known.has_new_keys != own.has_new_keys:
            return f"were computed {'with' if known.has_new_keys else 'without'} key_by"
        pairs = zip(known.arguments, own.arguments, strict=False)
        changed = [f"{old} instead of {new}" for old, new in pairs if old and new and old != new]
        return f"were computed from {' and '.join(changed)}" if changed else ""

    def changed_before(self, name: str) -> list[str]:
        """Return the stores upstream of an existing one whose windows or arguments the version changes."""

        def has_changed(store: str) -> bool:
            own = self.graph.stores[store].meaning
            earlier = [store] if self.exists(store) else {*self.predecessors(store)} & {*self.version.earlier}
            windows = {self.registry.stores.get(each, own).partition(" in ")[2] for each in earlier}
            return bool(windows - {own.partition(" in ")[2]} or self.redefinition(store))

        return sorted(filter(has_changed, self.lineage.stores_before(name))) if self.exists(name) else []

    def outdated(self, name: str) -> str:
        """Return a sentence about "its entries" with advice, if the version would have computed others."""
        inputs = self.registry.lineage.get(name, StoreEntry()).inputs if self.exists(name) else ()
        removed, fields = sorted({*inputs} - {*self.lineage.inputs_of(name)}), self.new_fields(name)
        texts = [self.redefinition(name)]
        texts += [f"have results of {store} as it was" for store in self.changed_before(name)]
        texts += [f"lack {', '.join(fields)}, even if their records had a value"] * bool(fields)
        texts += [f"include records of {', '.join(removed)}, which no longer feeds it"] * bool(removed)
        text = ", and ".join(filter(None, texts))
        remedy = f"To replace them, which loses any state from deleted input, run ottla streams rebuild --store {name}"
        return text and f"Its entries {text}. {remedy}"

    def refusal(self, name: str) -> ConfigError | None:
        """Return the error if workers must not start before a store is rebuilt."""
        queues = [topic for topic in self.graph.repartition_topics if name in self.lineage.stores_with(topic)]
        for each in (name, *map(self.lineage.name_of, queues)):
            if each in self.diverged:
                return self.diverged[each]
        known, fields = self.registry.lineage.get(name, StoreEntry()).key_fields, self.graph.fields[name][0]
        if known and known != fields and self.exists(name):
            text = f"the store {name} has keys with the fields {', '.join(known)}, which this version would not find."
            return ConfigError(text, hint=REBUILD)
        for partition, found, position in self.of(name):
            if error := self.version.refusal(partition, name, found):
                return error
            if position.offset < found.offset and (reason := self._why_not_behind(name, partition[0], position)):
                lacks = describe_ranges([OffsetRange(*partition, position.offset, found.offset)])
                return ConfigError(f"the store {name} lacks {lacks}, {reason}.", hint=REBUILD)
        return None

    def _why_not_behind(self, name: str, topic: str, position: StorePosition) -> str:
        if not self.lineage.can_catch_up(name):
            return "and would give wrong results without them" if self.lineage.needs_all_input(name) else ""
        config = self.configs[topic]
        kept_from_ms = self.client.cluster.time.now_ms() - int(config.get("delete.retention.ms", DELETE_RETENTION_MS))
        is_compacted = "compact" in config.get("cleanup.policy", "")
        if is_compacted and position.offset and 0 < position.written_ms < kept_from_ms:
            return "whose tombstones may be gone, so that it would keep deleted rows"
        return ""

    def entry_of(self, name: str) -> StoreEntry:
        topics = self.lineage.sources_of(name)
        timelines = {topic: it for topic, it in self.version.timelines.items() if topic in topics}
        if name not in self.lineage.stores:
            return StoreEntry(is_newer=name in self._newer, timelines=timelines)
        lineage, lossy = self.lineage, self.graph.stores[name].lossy_fields
        (key_fields, value_fields), known = self.graph.fields[name], self.registry.lineage.get(name)
        if self.exists(name) and lineage.is_table(name) and (known is None or known.lossy_fields):
            lossy = value_fields  # 0.4.0 has encoded its rows again
        return StoreEntry(
            tuple(lineage.outputs_of(name)),
            lineage.depth_of(name),
            lossy,
            key_fields,
            name in self._newer,
            tuple(lineage.inputs_of(name)),
            lineage.has_new_keys(name),
            self._arguments(name),
            timelines,
        )

    def digest(self, name: str) -> str:
        """Return a digest of how the version defines a store."""
        entry, spec = self.entry_of(name), self.graph.stores[name]
        parts = spec.meaning, self.graph.fields[name], entry.inputs, entry.has_new_keys, entry.arguments
        return hashlib.sha256(json.dumps(parts).encode()).hexdigest()[:16]

    def _arguments(self, name: str) -> tuple[str, ...]:
        """Return the fields that a store's aggregates read, or for a side of a join, its input if it has only one."""
        spec = self.graph.stores[name]
        if spec.meaning != JOIN:
            return spec.arguments
        topic = self.graph.changelogs[spec.changelog]
        is_input = topic not in self.graph.repartition_topics
        inputs = (topic,) if is_input else tuple(self.lineage.inputs_of(self.lineage.name_of(topic)))
        return inputs if len(inputs) == 1 else ()

    # --- stores of other versions ------------------------------------------------------------------------------------

    def changelog_of(self, store: str) -> str:
        return f"{self.graph.app}-{store}{CHANGELOG_SUFFIX}"

    def emptied(self, found: InputPositions, deleted: Collection[str]) -> dict[str, StorePosition]:
        """Return the new positions of unused topics that a tool deletes, so that no later version misses them."""
        gone = (it for it in found.stores if self.changelog_of(it) in deleted or f"{self.graph.app}-{it}" in deleted)
        return {name: StorePosition(offset=0) for name in gone if name not in self.lineage.topics}

    def _stored_topics(self) -> set[str]:
        names = [it for it in (*self.version.earlier, *self.registry.lineage) if it.endswith(REPARTITION_SUFFIX)]
        return {*map(self.changelog_of, self.registry.stores), *(f"{self.graph.app}-{name}" for name in names)}

    def unused_topics(self) -> list[str]:
        """Return the changelogs and repartition topics that only earlier versions have."""
        topics = self._stored_topics().intersection(self.present)
        return sorted(topics.difference(self.graph.changelogs, self.graph.topics))

    def bypassed_topic(self, store: str) -> str | None:
        """Return the repartition topic through which an earlier version has fed a store, if this one does not."""
        topic = f"{self.graph.app}-{store}{REPARTITION_SUFFIX}"
        return topic if topic in self.present and topic not in self.graph.repartition_topics else None

    def predecessors(self, name: str) -> list[str]:
        """Return the stores of earlier versions that a store replaces: of its kind, and with one of its outputs."""
        kind, own = _kind(name, self.graph.stores[name].meaning), self.entry_of(name)
        found = []
        for other, meaning in sorted(self.registry.stores.items()):
            if other in self.graph.stores or self.changelog_of(other) not in self.present:
                continue
            entry = store_entry(other, self.registry, self.version.earlier, own.depth)
            has_outputs = {*entry.outputs} & {*own.outputs} or not (entry.outputs or own.outputs)
            if has_outputs and entry.depth == own.depth and _kind(other, meaning) == kind:
                found.append(other)
        return found

    # --- the times of tasks ------------------------------------------------------------------------------------------

    def changelogs_with_times(self, subtopology: str) -> list[str]:
        graph = self.graph
        changelogs = (spec.changelog for spec in graph.stores.values() if spec.keeps_times)
        return [
            it for it in changelogs if it in self.present and graph.subtopology_of(graph.changelogs[it]) == subtopology
        ]

    async def write_times(self, subtopology: str, times: Mapping[int, Mapping[str, int]]) -> None:
        """Replace the times of a subtopology's tasks, which are given by number. No worker may run."""
        saved = {SAVED: self.client.cluster.time.now_ms()}
        async with self.client.producer() as producer:
            for topic in self.changelogs_with_times(subtopology):
                for number, some in times.items():
                    await producer.send(topic, json.dumps({**some, **saved}).encode(), TIMES, partition=number)
