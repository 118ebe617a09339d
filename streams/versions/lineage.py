"""The lineage of an application's stores: the topics and steps from which each is computed, and what it feeds.

Only steps know which stores they use, so each step is created once, for a task that never gets a record.
"""

import copy
import dataclasses
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cached_property
from graphlib import TopologicalSorter

from ottla.common.streams_topics import REPARTITION_SUFFIX

from ..dsl.topology import SourceNode, Topology, TopologyNode
from ..joins.global_table import GlobalTable
from ..joins.steps import UNKNOWN_VALUE, TableChange, TableMapStep, TableStep
from ..joins.streams import StreamJoinStep
from ..outputs import NoOutputs
from ..rows import InputBatch, Rows
from ..state.steps import ExpiryStep
from ..steps.calls import CallStep
from ..steps.failures import FailureHandler
from ..steps.source import event_times_of
from ..steps.step import Step, TaskContext
from ..windows.fixed import DeadlineWindows
from ..windows.step import WindowStep
from .positions import digest

AUXILIARY = ("write times", "changes of windows", "partners", "records that wait")
"""The meanings of stores that are right even if they are added to others later. They have no position."""


class _ChangesOfTable(Step):
    """Replaces a table that is up to date, while one that is derived from it catches up."""

    def feed(self, rows: Rows) -> None:
        self.pass_on(rows._replace(values=[TableChange(UNKNOWN_VALUE, value) for value in rows.values]))


class Lineage:
    """The dependencies in a topology, also across its repartition topics.

    ``nodes`` has each node after those that feed it or its task. ``topics`` has the changelog or repartition topic of
    each name that has positions, and ``fed`` has these names for each topic that the application reads. ``stores`` are
    the stores among them.
    """

    def __init__(self, graph: Topology) -> None:
        self.graph = graph
        self._steps = _steps_of(graph)
        self._next: dict[TopologyNode, list[TopologyNode]] = {}
        self._previous: defaultdict[TopologyNode, list[TopologyNode]] = defaultdict(list)
        readers = {source.topic: source for source in graph.sources if source.topic in graph.repartition_topics}
        for node in _reachable(graph.sources, lambda node: node.outputs):
            self._next[node] = [readers[node.target]] if node.target in readers else node.outputs
            for output in self._next[node]:
                self._previous[output].append(node)
        self.nodes = list(TopologicalSorter({node: self._previous[node] for node in self._next}).static_order())
        self.nodes.sort(key=_ranks(graph).__getitem__)
        self._writers: defaultdict[str, list[TopologyNode]] = defaultdict(list)
        for node in self.nodes:
            for name in sorted(self._written(node)):
                self._writers[name].append(node)
        self.stores = [name for name in self._writers if graph.stores[name].meaning not in AUXILIARY]
        self.topics = {name: graph.stores[name].changelog for name in self.stores}
        self.topics |= {self.name_of(topic): topic for topic in graph.repartition_topics}
        self.fed = {topic: self._fed_by(topic) for topic in graph.topics}

    def name_of(self, repartition_topic: str) -> str:
        return repartition_topic.removeprefix(f"{self.graph.app}-")

    def step(self, node: TopologyNode) -> Step:
        return self._steps[node.name]

    def _written(self, node: TopologyNode) -> frozenset[str]:
        step = self.step(node)
        return step.stores if step.store_access == "write" else frozenset()

    def _before(self, store: str) -> list[TopologyNode]:
        return _reachable(self._writers[store], self._previous.__getitem__)

    def _after(self, nodes: Iterable[TopologyNode]) -> list[TopologyNode]:
        return _reachable(nodes, self._next.__getitem__)

    def _fed_by(self, topic: str) -> list[str]:
        nodes = self._after(source for source in self.graph.sources if source.topic == topic)
        names = {name for node in nodes for name in self._written(node)}
        names |= {self.name_of(node.target) for node in nodes if node.target in self.graph.repartition_topics}
        return sorted(names & self.topics.keys())

    def steps_after(self, topics: Collection[str]) -> set[str]:
        """Return the names of the steps that the records of these topics lead to."""
        return {node.name for node in self._after(source for source in self.graph.sources if source.topic in topics)}

    def stores_with(self, repartition_topic: str) -> list[str]:
        """Return the store after which a repartition topic is named. For that of a lookup, all that it feeds."""
        name = self.name_of(repartition_topic).removesuffix(REPARTITION_SUFFIX)
        return [name] if name in self.stores else [each for each in self.fed[repartition_topic] if each in self.stores]

    def needs_whole_input(self, topic: str) -> bool:
        """Whether an input is only read as a table, and feeds stores that cannot catch up with its earlier rows."""
        sources = [source for source in self.graph.sources if source.topic == topic]
        before = _reachable(sources, lambda node: () if isinstance(self.step(node), TableStep) else self._next[node])
        others = [node for node in before if not isinstance(self.step(node), TableStep)]
        is_table = all(self._next[node] and not self.step(node).stores for node in others)
        return is_table and not all(self.can_catch_up(name) for name in self.fed[topic] if name in self.stores)

    # --- one store ---------------------------------------------------------------------------------------------------

    def sources_of(self, name: str) -> list[str]:
        """Return the inputs and repartition topics that feed a store. Tables that are only looked up do not."""
        return [topic for topic, names in self.fed.items() if name in names]

    def inputs_of(self, name: str) -> list[str]:
        return [topic for topic in self.sources_of(name) if topic not in self.graph.repartition_topics]

    def outputs_of(self, store: str) -> list[str]:
        return sorted({node.target for node in self._after(self._writers[store])} & {*self.graph.outputs})

    def stores_before(self, store: str) -> set[str]:
        """Return the stores whose results feed a store."""
        found = {name for node in self._before(store) for name in self._written(node)}
        return found.intersection(self.stores) - self.companions(store)

    def depth_of(self, store: str) -> int:
        """Return how many steps that follow event time are upstream of a store."""
        return sum(bool(self.step(node).time_key) for node in self._before(store) if node not in self._writers[store])

    def has_new_keys(self, store: str) -> bool:
        """Whether a store comes after ``key_by``."""
        return any(isinstance(step, CallStep) and step.sets_keys for step in map(self.step, self._before(store)))

    def companions(self, store: str) -> set[str]:
        """Return a store and those that are only valid together with it, such as both sides of a join."""

        def together(name: str) -> list[str]:
            pair = [f"{name}-groups", name.removesuffix("-groups")]  # of a grouped table, in two tasks
            is_grouped = any(
                each in self._writers and self.graph.stores[each].meaning == "groups" for each in (name, pair[0])
            )
            others = [each for each in pair if is_grouped and each in self._writers]
            return [*others, *(each for node in self._writers[name] for each in self._written(node))]

        found = {store}
        while more := {each for name in found for each in together(name)} - found:
            found |= more
        return found

    def _is_written_by(self, store: str, kind: type[Step]) -> bool:
        return any(isinstance(self.step(node), kind) for node in self._writers.get(store, ()))

    def is_table(self, store: str) -> bool:
        """Whether a store has the newest values of input records, so that applying them twice changes nothing."""
        return self._is_written_by(store, TableStep) and all(
            self._is_written_by(each, TableStep) for each in self.stores_before(store)
        )

    def withholds_results(self, store: str) -> bool:
        """Whether a store is of time windows or of a join, whose incomplete results are not emitted."""
        steps = map(self.step, self._writers[store])
        return any(isinstance(step, WindowStep | StreamJoinStep) and step.time_key for step in steps)

    def needs_all_input(self, store: str) -> bool:
        """Whether missed records would give wrong results that cannot be told from right ones."""
        readers = (step for step in self._steps.values() if not isinstance(step, TableStep | TableMapStep | ExpiryStep))
        is_joined = self.is_table(store) and any(store in step.stores for step in readers)
        return is_joined or self._is_written_by(store, DeadlineWindows)

    def forgotten_ms(self, store: str, time_ms: int) -> int | None:
        """Return the watermark from which a store's results no longer depend on input up to an event time, if any."""
        before, reached_ms = self._before(store), time_ms
        for node in self.nodes:
            if node in before and self._written(node):
                if (later_ms := self.step(node).forgotten_ms(reached_ms)) is None:
                    return None
                reached_ms = later_ms
        return reached_ms

    def event_times(self, batch: InputBatch) -> Sequence[int]:
        steps = (self.step(source) for source in self.graph.sources if source.topic == batch.topic)
        return event_times_of(steps, batch)

    @cached_property
    def calling_steps(self) -> set[str]:
        """The names of the steps that probably call other systems."""
        return {name for name, step in self._steps.items() if isinstance(step, CallStep) and step.has_effects}

    def writer_of(self, table: str) -> str:
        return self._writers[table][0].name

    def base_table(self, store: str) -> str | None:
        """Return the table whose current rows alone decide a store, if it is grouped or derived from just one."""
        before = self.stores_before(store)
        is_grouped = any(self.graph.stores[name].meaning == "groups" for name in self.companions(store))
        if len(before) != 1 or not (is_grouped or self.is_table(store)):
            return None
        [table] = before
        is_plain = type(self.step(self._writers[table][0])) is TableStep
        return table if is_plain and self.inputs_of(table) == self.inputs_of(store) else None

    def looked_up(self, store: str) -> list[str]:
        """Return the other stores that a rebuild of a store only reads."""
        own = self.companions(store) | self.stores_before(store)
        return [name for name in self.for_rebuild([store]).stores if name in self.stores and name not in own]

    def undoing_steps(self, store: str) -> list[Step]:
        """Return the later steps whose failure, unless it stops the worker, undoes a change of the store."""
        first = [node for node in self._writers[store] if self.step(node).is_undoable]
        nodes = _reachable(first, lambda node: [each for each in node.outputs if self.step(each).is_undoable])
        return [step for step in map(self.step, nodes) if isinstance(step, CallStep)]

    def is_direct(self, store: str) -> bool:
        """Whether no repartition topic is between the inputs and a store."""
        return self.sources_of(store) == self.inputs_of(store)

    def layout_of(self, name: str) -> str:
        """Return ``StorePosition.layout``. It is empty unless a change of it makes a table read its input again."""
        if name not in self.stores or not self.is_direct(name) or not self.can_catch_up(name):
            return ""
        spec = self.graph.stores[name]
        is_scalar = self.graph.formats[spec.changelog][1] not in ("JSON", "")
        return "" if is_scalar else digest(" ".join(spec.lossy_fields))

    # --- parts of the topology ---------------------------------------------------------------------------------------

    def can_catch_up(self, name: str) -> bool:
        """Whether a worker can fill a table from its input, without any other effect."""
        if not self.is_table(name) or len(self.inputs_of(name)) != 1:
            return False
        before = [node for node in self._before(name) if node not in self._writers[name]]
        for step in map(self.step, before):
            if step.stores and type(step) not in (TableStep, TableMapStep):
                return False
            if isinstance(step, CallStep) and step.has_effects:
                return False
        senders = [node for node in before if node.target]
        # The task that reads a repartition topic cannot tell repeated records from new ones.
        after = [node for node in self._after(senders) if node not in before and node not in self._writers[name]]
        if len(senders) > 1 or any(node.target in self.graph.cyclic for node in senders):
            return False
        return all(isinstance(self.step(node), ExpiryStep | TableMapStep) for node in after)

    def for_catch_up(self, table: str) -> Topology:
        """Return the steps from a table's input to the table, which ``can_catch_up``."""
        nodes = self._before(table)
        tables = (node for node in nodes if self._written(node) and node not in self._writers[table])
        return self._with_only(nodes, dict.fromkeys(tables, _ChangesOfTable))

    def for_rebuild(self, stores: Collection[str]) -> Topology:
        """Return the steps that these stores depend on, also through the tables that they look up."""

        def needed(node: TopologyNode) -> list[TopologyNode]:
            writers = [each for name in sorted(self.step(node).stores) for each in self._writers.get(name, ())]
            return [*self._previous[node], *writers]

        nodes = _reachable([node for name in sorted(stores) for node in self._writers[name]], needed)
        expiries = [output for node in nodes for output in node.outputs if isinstance(self.step(output), ExpiryStep)]
        return self._with_only([*nodes, *expiries], {})

    def _with_only(self, nodes: Collection[TopologyNode], replaced: Mapping[TopologyNode, type[Step]]) -> Topology:
        """Return a topology with copies of these nodes. Its subtopologies keep their names."""
        copies = {node: dataclasses.replace(node, make=replaced.get(node, node.make)) for node in nodes}
        for node in copies.values():
            node.outputs = [copies[output] for output in node.outputs if output in copies]
        graph = copy.copy(self.graph)
        graph.sources = [each for node in graph.sources if isinstance(each := copies.get(node), SourceNode)]
        graph.repartition_topics = [topic for topic in graph.repartition_topics if topic in graph.topics]
        graph.ordered = {topic: spec for topic, spec in graph.ordered.items() if topic in graph.topics}
        used = {name for node in nodes for name in self.step(node).stores} | {it.name for it in graph.ordered.values()}
        graph.stores = {name: spec for name, spec in graph.stores.items() if name in used}
        graph.changelogs = {spec.changelog: graph.changelogs[spec.changelog] for spec in graph.stores.values()}
        return graph


def _ranks(graph: Topology) -> dict[TopologyNode, int]:
    """Return for each node how many subtopologies its task depends on."""
    ranks: dict[TopologyNode, int] = {}
    for name, topics in graph.subtopologies.items():
        upstream = (graph.subtopologies_upstream(topic) for topic in topics if topic in graph.repartition_topics)
        nodes = _reachable((source for source in graph.sources if source.topic in topics), lambda node: node.outputs)
        ranks |= dict.fromkeys(nodes, len({name}.union(*upstream)))
    return ranks


def _steps_of(graph: Topology) -> dict[str, Step]:
    outputs = NoOutputs()
    tables = {topic: GlobalTable(spec) for topic, spec in graph.global_tables.items()}
    context = TaskContext(outputs, FailureHandler(outputs, ""), "stop", global_tables=tables)
    return {step.name: step for name in graph.subtopologies for step in graph.steps_for(name, context)[1]}


def _reachable(
    first: Iterable[TopologyNode], neighbours: Callable[[TopologyNode], Iterable[TopologyNode]]
) -> list[TopologyNode]:
    found = dict.fromkeys(first)
    waiting = list(found)
    while waiting:
        for node in neighbours(waiting.pop()):
            if node not in found:
                found[node] = None
                waiting.append(node)
    return list(found)
