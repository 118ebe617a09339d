"""Finds what the stores of an application have, in this worker and in others."""

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol

from msgspec.structs import replace

from ottla.client import OttlaError, partition_for_key
from ottla.client.records import TopicPartitionKey

from ..graph import Graph
from ..roster.entries import WorkerEntry
from ..state.codecs import MARK, ExactCodec, plain_key
from ..state.store import StoreSpec
from ..state.task import StatefulTask
from ..state.timers import TIMERS
from .questions import QueryResult, Span, StoreEntry, StoreQuery, in_order, span_of

PATIENCE_S = 30.0
"""A query waits this long for a worker that should answer. If it has died, others have its tasks after ten seconds."""
PAUSE_S = 0.1
ENTRIES_MAX = 10_000
"""The most windows or timers of a key."""
Copies = Callable[[str, int, str, Sequence[Span], int], tuple[list[StoreEntry], int] | None]
"""Returns entries from this worker's copy of another one's store, and their age. See ``Standbys.read``."""


class LocalTasks(Protocol):
    """The source of the tasks whose stores are in this process."""

    @property
    def tasks(self) -> Mapping[TopicPartitionKey, StatefulTask]:
        """The tasks by unit and partition number."""


class RemoteTasks(Protocol):
    """The workers in other processes. See ``OtherWorkers``."""

    async def ask(self, store: str, unit: str, question: StoreQuery) -> list[QueryResult]:
        """Return the responses of the workers that have partitions of the question."""

    def silent(self, unit: str, partitions: Iterable[int]) -> WorkerEntry | None:
        """Return a worker that should have responded for one of these partitions."""


class QueryService:
    """Answers queries. ``partitions`` has the number of partitions of each topic that the application reads.

    A query always gets an answer: while a task moves to another worker, from a copy of its stores, with its age. If
    there is none, the query waits until the task is there.
    """

    def __init__(
        self,
        graph: Graph,
        engine: LocalTasks,
        partitions: Mapping[str, int],
        others: RemoteTasks,
        now_ms: Callable[[], int],
        copies: Copies,
    ) -> None:
        self._copies = copies
        self.now_ms = now_ms
        self._graph = graph
        self._engine = engine
        self._partitions = partitions
        self._others = others

    def spec_of(self, store: str, what: str = "stores") -> StoreSpec:
        """Return the description of a store, or of a store with "windows" or "timers". Raises OTTLA-NOT-FOUND."""
        known = {name: kind for name, spec in self._graph.stores.items() if (kind := self._kind(spec)) is not None}
        name = store + TIMERS if what == "timers" else store
        if known.get(name) != what:
            names = ", ".join(sorted(name.removesuffix(TIMERS) for name, kind in known.items() if kind == what))
            hint = f"See /v1/{known[store]}/{store}/KEY." if store in known else names and f"It has {names}."
            wanted = f"store {store}" if what == "stores" else f"{what} of {store}"
            raise OttlaError(
                f"{self._graph.app} has no {wanted} that can be queried.", code="OTTLA-NOT-FOUND", hint=hint
            )
        return self._graph.stores[name]

    def any_spec(self, name: str) -> StoreSpec:
        """Return the description of any store that can be queried. Raises OTTLA-NOT-FOUND."""
        spec = self._graph.stores.get(name)
        if spec is None or self._kind(spec) is None:
            raise OttlaError(f"{self._graph.app} has no store {name} that can be queried.", code="OTTLA-NOT-FOUND")
        return spec

    def _kind(self, spec: StoreSpec) -> str | None:
        """Return what a store has for queries, or None if it is not used or only for joins."""
        if spec.changelog not in self._graph.changelogs or (spec.keeps_times and spec.grouped is None):
            return None
        return "stores" if spec.grouped is None else spec.grouped.what

    def decoded(self, spec: StoreSpec, entry: StoreEntry) -> tuple[Any, Any]:
        """Return the key and value of an entry. The value may be None."""
        return spec.read_key(entry[0]), spec.result(spec.read_value(*entry))

    async def value(self, spec: StoreSpec, key: bytes) -> Any:
        """Return the value of an encoded key, or None. Raises OttlaError."""
        entries = (await self.entry(spec, key)).entries
        return self.decoded(spec, entries[0])[1] if entries else None

    async def entry(self, spec: StoreSpec, key: bytes) -> QueryResult:
        """Return the entry of an encoded key, or nothing. Raises OttlaError."""
        found = await self.entries_of(spec, key, span_of(key), 1)
        if not found.entries and isinstance(spec.key, ExactCodec):
            plain = plain_key(spec.key, key)  # a URL has only this, and so had earlier releases
            span = (key + MARK, key + b"\1") if plain == key else span_of(plain)
            found = await self.entries_of(spec, key, span, 1)
        return found

    async def grouped(self, spec: StoreSpec, key: bytes, span_ms: tuple[int, int]) -> tuple[Sequence[Any], int]:
        """Return the windows or timers of an encoded key between two times, and their age. Raises OttlaError."""
        assert spec.grouped is not None
        part = await self.entries_of(spec, key, spec.grouped.span(key, *span_ms))
        entries = [(spec.read_key(place), spec.read_value(place, data)) for place, data in part.entries]
        return spec.grouped.shown(entries, *span_ms), part.lag_ms

    async def entries_of(self, spec: StoreSpec, key: bytes, span: Span, limit: int = ENTRIES_MAX) -> QueryResult:
        """Return the entries of an encoded key in a span. Raises OttlaError.

        They are usually in the partition that the SDK chooses for the key. But other producers of an input topic may
        have chosen another one.
        """
        topic = self._graph.changelogs[spec.changelog]
        count = self._partitions[topic]
        codec = spec.key if spec.grouped is None else spec.grouped.key
        likely = frozenset({partition_for_key(plain_key(codec, key), count)})
        found = await self._ask(spec, StoreQuery(likely, (span,), limit))
        if not found.entries and topic not in self._graph.passages and count > 1:
            found = await self._ask(spec, StoreQuery(frozenset(range(count)) - likely, (span,), limit))
        return found

    async def entries(self, spec: StoreSpec, spans: Sequence[Span], limit: int) -> QueryResult:
        """Return the first entries in these spans, in order. Raises OttlaError."""
        count = self._partitions[self._graph.changelogs[spec.changelog]]
        return await self._ask(spec, StoreQuery(frozenset(range(count)), tuple(spans), limit))

    async def _ask(self, spec: StoreSpec, question: StoreQuery) -> QueryResult:
        """Ask until somebody has each partition: its worker, or else one with a copy."""
        loop = asyncio.get_running_loop()
        moving_s = loop.time()
        unit = self._graph.unit_of(self._graph.changelogs[spec.changelog])
        while True:
            parts, missing = list[QueryResult](), question.partitions
            for of_copies in (False, True):
                asked = replace(question, partitions=missing, of_copies=of_copies)
                parts.append(self.here(spec, asked))
                missing -= parts[-1].partitions
                if missing:
                    parts += await self._others.ask(spec.name, unit, replace(asked, partitions=missing))
                    missing = missing.difference(*(part.partitions for part in parts))
                if not missing:
                    entries = in_order(
                        (entry for part in parts for entry in part.entries), question.spans, question.limit
                    )
                    return QueryResult(entries, question.partitions, max(part.lag_ms for part in parts))
            silent = self._others.silent(unit, missing)
            if silent is None:
                moving_s = loop.time()  # the answer comes as soon as another worker has the stores
            elif loop.time() - moving_s > PATIENCE_S:
                raise OttlaError(
                    f"the worker on {silent.host} with the port {silent.address} does not answer.",
                    code="OTTLA-CONNECT-FAILED",
                    hint="Look into its log, and whether its port can be reached from here.",
                )
            await asyncio.sleep(PAUSE_S)

    def here(self, spec: StoreSpec, question: StoreQuery) -> QueryResult:
        """Return what this worker has."""
        unit = self._graph.unit_of(self._graph.changelogs[spec.changelog])
        limit, spans = question.limit, question.spans
        if question.of_copies:
            copies = {number: self._copies(unit, number, spec.name, spans, limit) for number in question.partitions}
            present = {number: copy for number, copy in copies.items() if copy is not None}
            found = [entry for entries, _ in present.values() for entry in entries]
            return QueryResult(
                in_order(found, spans, limit), frozenset(present), max((age for _, age in present.values()), default=0)
            )
        tasks = {number: self._engine.tasks.get((unit, number)) for number in question.partitions}
        stores = {number: task.stores[spec.name] for number, task in tasks.items() if task and task.is_loaded}
        asked = ((store, span) for store in stores.values() for span in spans)
        found = [entry for store, span in asked for entry in store.committed(*span, limit)]
        return QueryResult(in_order(found, spans, limit), frozenset(stores))
