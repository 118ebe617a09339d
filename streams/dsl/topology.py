"""The topology of an application: its steps (Kafka Streams' processors), stores and topics. Nothing runs here.

Topics whose records reach a common store form a subtopology. A task runs the steps of one subtopology for one partition
number, so all topics of a subtopology must be co-partitioned: they have equally many partitions.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from ottla.client import Codec, ConfigError, OttlaError
from ottla.client.spi.records import codec_for
from ottla.common.durations import Duration
from ottla.common.streams_topics import CHANGELOG_SUFFIX, REPARTITION_SUFFIX

from ..arguments import check_name, duration_ms
from ..joins.global_table import GlobalTableSpec
from ..joins.views import VERSIONS
from ..state.codecs import fields_of, format_of
from ..state.steps import ExpiryStep
from ..state.store import WRITE_TIMES, Grouped, StoreSpec
from ..steps.source import SourceStep
from ..steps.step import Step, TaskContext

PENDING = "-pending"
"""The suffix of the store that buffers a repartition topic's records until they can be merged in order."""


@dataclass(eq=False, slots=True)
class TopologyNode:
    """A node of the topology. ``make`` creates its step for one task. ``target`` is the topic that it writes to.

    ``may_mask`` is set if a function of the program can mask or drop parts of the records here.
    """

    name: str
    make: Callable[[str, TaskContext], Step]
    outputs: "list[TopologyNode]" = field(default_factory=list)
    target: str = ""
    may_mask: bool = False


@dataclass(eq=False, slots=True)
class SourceNode(TopologyNode):
    """The first step of a stream: reads a topic."""

    topic: str = ""


class Topology:
    """All steps, stores and topics of an application.

    ``repartition_topics`` move records with new keys to the partition of their key. At equal timestamps, the records of
    ``tables`` are processed first. ``global_tables`` are read in full by each worker. ``follows_time`` is set if a step
    depends on event time. ``ordered`` maps each repartition topic whose records are merged in event-time order to the
    store that buffers them.
    """

    def __init__(self, app: str) -> None:
        self.app = app
        self.sources: list[SourceNode] = []
        self.repartition_topics: list[str] = []
        self.ordered: dict[str, StoreSpec] = {}
        self.stores: dict[str, StoreSpec] = {}
        self.changelogs: dict[str, str] = {}  # by changelog: a topic whose records use the store
        self.formats: dict[str, tuple[str, ...]] = {}  # of the keys and values, by internal topic
        self.fields: dict[str, tuple[tuple[str, ...], ...]] = {}  # of the classes of the keys and values, by store
        self.tables: set[str] = set()
        self.global_tables: dict[str, GlobalTableSpec] = {}
        self.codecs: list[Codec[Any] | None] = []  # of all topics
        self.keeping: set[str] = set()  # the lookup joins whose late or unmatched records become dead letters
        self.follows_time = False
        self.disorder_ms = 0  # the largest of all inputs
        self.graces_ms: dict[str, int] = {}  # of the windows and joins whose records may be late, by step
        self._expiries: dict[str, TopologyNode] = {}  # the steps that delete expired entries, by store
        self._names: set[str] = set()
        self._joined: dict[str, str] = {}  # union-find: the parent of each topic of a subtopology, except its root

    def name(self, wanted: str) -> str:
        """Return a unique name for a step. Errors, metrics and dead letters show it."""
        name, number = wanted, 1
        while name in self._names:
            number += 1
            name = f"{wanted} ({number})"
        self._names.add(name)
        return name

    # --- stores ------------------------------------------------------------------------------------------------------

    def add_store(
        self,
        name: str,
        key: Codec[Any] | None,
        value: Codec[Any] | None,
        *,
        keeps_times: bool = False,
        result: Callable[[Any], Any] | None = None,
        meaning: str = "",
        grouped: Grouped | None = None,
        tracks_mutations: bool = False,
        framing: Codec[Any] | None = None,
        ttl: Duration | None = None,
        contents: Iterable[Codec[Any] | None] = (),
        records: Codec[Any] | None = None,
        arguments: tuple[str, ...] = (),
    ) -> StoreSpec:
        """Add a store: see StoreSpec. Raises ConfigError for an invalid name or ttl, or a name that is taken.

        ``contents`` are the codecs of the program's keys and values, if ``key`` and ``value`` wrap them.
        ``records`` is the codec with which the store encodes input records again, if it does.
        """
        check_name("the name of a store", name)
        if name in self.stores:
            raise ConfigError(f"there are two stores with the name {name}.", hint="Give each a name of its own.")
        spec = StoreSpec(
            name,
            f"{self.app}-{name}{CHANGELOG_SUFFIX}",
            key,
            value,
            keeps_times,
            meaning=meaning,
            grouped=grouped,
            tracks_mutations=tracks_mutations,
            framing=framing,
            lossy_fields=fields_of(records),
            arguments=arguments,
        )
        self.formats[spec.changelog] = tuple(map(format_of, contents or (key, value)))
        self.fields[name] = tuple(map(fields_of, contents or (key, value)))
        if ttl is not None:
            ttl_ms, times = duration_ms("ttl", ttl), f"{name}{WRITE_TIMES}"
            write_times = self.add_store(times, None, codec_for(int), keeps_times=True, meaning="write times")
            spec = spec._replace(ttl_ms=ttl_ms, write_times=write_times)
            self._expiries[name] = TopologyNode(self.name(f"expiry of {name}"), partial(ExpiryStep, spec=spec))
            self.follows_time = True
        self.stores[name] = spec if result is None else spec._replace(result=result)
        return self.stores[name]

    def connect_store(self, spec: StoreSpec, topic: str) -> None:
        self.join(self.changelogs.setdefault(spec.changelog, topic), topic)
        if spec.ttl_ms:
            self.connect_store(spec.write_times, topic)

    def expire_behind(self, node: TopologyNode, specs: Iterable[StoreSpec]) -> None:
        """Attach the expiry steps of these stores as outputs of a step that uses them.

        An entry with a ttl is then deleted only once the watermarks of all such steps have passed its expiry.
        """
        node.outputs += [self._expiries[name] for name in sorted({spec.name for spec in specs if spec.ttl_ms})]

    # --- event time --------------------------------------------------------------------------------------------------

    def order(self, topic: str) -> None:
        """If ``topic`` is a repartition topic, add a store that buffers its records to merge them by event time."""
        if topic in self.repartition_topics and topic not in self.ordered:
            name = topic.removeprefix(f"{self.app}-").removesuffix(REPARTITION_SUFFIX) + PENDING
            self.ordered[topic] = self.add_store(name, None, None, keeps_times=True, meaning="records that wait")
            self.connect_store(self.ordered[topic], topic)

    def order_before(self, node: TopologyNode) -> None:
        """Have every repartition topic upstream of ``node`` deliver its records in event-time order."""
        for source in list(self.sources):
            if source.topic in self.repartition_topics and node in _behind(source):
                self.order(source.topic)

    @property
    def grace_ms(self) -> int | None:
        """The shortest grace period, or None if no step has one."""
        return min(self.graces_ms.values(), default=None)

    @property
    def has_watermarks(self) -> bool:
        """Whether tasks keep track of event time."""
        return self.follows_time or bool(self.ordered)

    @property
    def cyclic(self) -> frozenset[str]:
        """The repartition topics that are fed, directly or indirectly, by the subtopology that reads them."""
        return frozenset(
            topic
            for topic in self.repartition_topics
            if self.subtopology_of(topic) in self.subtopologies_upstream(topic)
        )

    def subtopologies_upstream(self, repartition_topic: str) -> set[str]:
        upstream, waiting, subtopologies = set[str](), [repartition_topic], self.subtopologies
        while waiting:
            for subtopology in self.subtopologies_before(waiting.pop()) - upstream:
                upstream.add(subtopology)
                waiting += [topic for topic in subtopologies[subtopology] if topic in self.repartition_topics]
        return upstream

    @property
    def partners(self) -> dict[str, frozenset[str]]:
        """Map input topics to the inputs whose watermarks are combined with theirs, such as both sides of a join.

        A topic is listed only if its watermark can delay something else. Its own name is part of its set.
        """
        subtopologies = self.subtopologies
        groups = [
            {self.subtopology_of(topic), *self.subtopologies_upstream(topic)} for topic in self.repartition_topics
        ]
        groups += [
            {subtopology}
            for subtopology, topics in subtopologies.items()
            if len(set(topics) - self.tables or topics) > 1
        ]
        partners: dict[str, frozenset[str]] = {}
        for group in groups:
            inputs = {
                topic
                for subtopology in group
                for topic in subtopologies[subtopology]
                if topic not in self.repartition_topics
            }
            partners.update({topic: partners.get(topic, frozenset()) | inputs for topic in inputs})
        return {topic: frozenset({topic}) for topic in self._holding_rows()} | partners

    def _holding_rows(self) -> Iterator[str]:
        """Yield the inputs whose watermarks must pass a table's old versions or expired rows to delete them."""
        for spec in self.stores.values():
            if spec.meaning == VERSIONS or (spec.meaning == "table" and spec.ttl_ms):
                topics = set(self.subtopologies[self.subtopology_of(self.changelogs[spec.changelog])])
                yield from topics.difference(self.repartition_topics, self.tables if spec.ttl_ms else ())

    # --- subtopologies ------------------------------------------------------------------------------------------------

    def join(self, one: str, other: str) -> None:
        """Put two topics into one subtopology, because their records are joined."""
        first, second = sorted((self.subtopology_of(one), self.subtopology_of(other)))
        if first != second:
            self._joined[second] = first
            self.order(one)
            self.order(other)

    def is_joined_with_input(self, topic: str) -> bool:
        """Return whether the subtopology of a repartition topic also reads one of the application's input topics."""
        return not set(self.subtopologies[self.subtopology_of(topic)]).issubset(self.repartition_topics)

    def subtopology_of(self, topic: str) -> str:
        """Return the name of a topic's subtopology, which is the alphabetically first of its topics."""
        while topic in self._joined:
            topic = self._joined[topic]
        return topic

    @property
    def subtopologies(self) -> dict[str, list[str]]:
        """The topics of each subtopology, tables first."""
        found: dict[str, list[str]] = {}
        for topic in sorted(self.topics, key=lambda topic: (topic not in self.tables, topic)):
            found.setdefault(self.subtopology_of(topic), []).append(topic)
        return found

    def subtopologies_before(self, topic: str) -> set[str]:
        """Return the subtopologies whose tasks write to a topic."""
        return {
            self.subtopology_of(source.topic)
            for source in self.sources
            if any(topic == n.target for n in _behind(source))
        }

    @property
    def topics(self) -> list[str]:
        """The topics that the application reads."""
        return sorted({source.topic for source in self.sources})

    @property
    def outputs(self) -> list[str]:
        """The output topics, without internal ones."""
        return sorted({target for subtopology in self.subtopologies for target in self.outputs_of(subtopology)})

    def outputs_of(self, subtopology: str) -> set[str]:
        """Return the output topics of a subtopology, without internal ones."""
        sources = (source for source in self.sources if self.subtopology_of(source.topic) == subtopology)
        return {node.target for source in sources for node in _behind(source) if node.target} - set(
            self.repartition_topics
        )

    def steps_for(
        self, subtopology: str, context: TaskContext, only: str | None = None
    ) -> tuple[dict[str, list[SourceStep]], list[Step]]:
        """Create the steps of a subtopology for one task. Returns the source steps by topic, and a list of all steps.

        If ``only`` names a step, only the paths to it and the steps downstream of it are created.
        """
        steps_by_node: dict[TopologyNode, Step] = {}

        def make(node: TopologyNode, is_free: bool = only is None) -> Step:
            if node not in steps_by_node:
                is_free = is_free or node.name == only
                outputs = [output for output in node.outputs if is_free or _leads_to(output, only)]
                context.requested.clear()
                step = steps_by_node[node] = node.make(node.name, context)
                step.ways, step.stores = 0, frozenset(context.requested)
                step.outputs = tuple(make(output, is_free) for output in outputs)
                for output in set(step.outputs):
                    output.ways += 1
            return steps_by_node[node]

        entries: dict[str, list[SourceStep]] = {}
        for source in self.sources:
            if self.subtopology_of(source.topic) == subtopology and (only is None or _leads_to(source, only)):
                step = make(source)
                assert isinstance(step, SourceStep)
                step.ways = 1  # the topic itself
                entries.setdefault(source.topic, []).append(step)
        masked = (output for node in steps_by_node if node.may_mask for output in node.outputs)
        context.failures.behind_masks.update(node.name for output in masked for node in _behind(output))
        return entries, list(steps_by_node.values())

    def __str__(self) -> str:
        return "\n".join(_lines(self.sources, ""))


def _behind(node: TopologyNode) -> Iterator[TopologyNode]:
    """Yield a node and all nodes downstream of it."""
    yield node
    for output in node.outputs:
        yield from _behind(output)


def _leads_to(node: TopologyNode, name: str | None) -> bool:
    return any(each.name == name for each in _behind(node))


def _lines(nodes: Iterable[TopologyNode], indent: str) -> Iterator[str]:
    for node in nodes:
        yield f"{indent}{node.name}"
        yield from _lines(node.outputs, indent + "  ")


# --- resources --------------------------------------------------------------------------------------------------------


class Resource[T]:
    """An object that an application's functions share, such as an HTTP session. Each worker opens and closes its own.

    Calling it returns the open object.
    """

    def __init__(self, make: Callable[[], AbstractAsyncContextManager[T]], name: str) -> None:
        self.make = make
        self.name = name
        self.opened: list[T] = []  # one, while a worker runs in this process

    def __call__(self) -> T:
        """Return the open object. Raises OTTLA-CLOSED if no worker runs in this process."""
        if not self.opened:
            raise OttlaError(
                f"the resource {self.name} is not open.", code="OTTLA-CLOSED", hint="It is open while a worker runs."
            )
        return self.opened[-1]


async def open_resources(resources: Iterable[Resource[Any]], stack: AsyncExitStack) -> None:
    """Open an application's resources. Closing ``stack`` closes them."""
    for resource in resources:
        resource.opened.append(await stack.enter_async_context(resource.make()))
        stack.callback(resource.opened.pop)
