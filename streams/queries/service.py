"""Interactive queries: reads an application's stores in this worker, and forwards queries to the other workers."""

import asyncio
import logging
import random
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import aiohttp
import msgspec
from msgspec.structs import astuple, replace

from ottla.client import OttlaError, partition_for_key
from ottla.client.spi.http import Peer, WorkerTls
from ottla.client.spi.records import TopicPartitionKey
from ottla.common.system import loopback_id

from ..dsl.topology import Topology
from ..registry.entries import RUNNING, STANDBY, WorkerEntry, is_loopback
from ..registry.reader import WorkerRegistry
from ..runtime.stateful_task import StatefulTask
from ..state.codecs import MARK, ExactCodec, plain_key
from ..state.standbys import fetch_copy
from ..state.store import StoreSpec
from ..state.timers import TIMERS

log = logging.getLogger("ottla.streams")


# --- requests and responses between workers ---------------------------------------------------------------------------

Span = tuple[bytes, bytes | None]
"""Encoded keys: from the first one up to, but without, the second one. None means all that follow."""
StoreEntry = tuple[bytes, bytes]
"""An encoded key and value."""


class StoreQuery(msgspec.Struct, frozen=True):
    """A query for up to ``limit`` entries of a store's ``partitions`` whose encoded keys are in the ranges ``spans``.

    With ``of_copies``, they are read from standby replicas, and may be stale.
    """

    partitions: frozenset[int]
    spans: tuple[Span, ...]
    limit: int
    of_copies: bool = False


class QueryResult(msgspec.Struct, frozen=True):
    """The entries that a worker has found, and the partitions that it has read. ``lag_ms`` is a standby's staleness.

    ``positions`` has, by partition, an offset of the changelog before which the entries reflect all records.
    """

    entries: list[StoreEntry]
    partitions: frozenset[int]
    lag_ms: int = 0
    positions: dict[int, int] = msgspec.field(default_factory=dict)


def earliest_positions(*results: QueryResult) -> dict[int, int]:
    """Return the smallest position of each partition in these results."""
    return dict(sorted((each for result in results for each in result.positions.items()), reverse=True))


def span_of(key: bytes) -> tuple[bytes, bytes]:
    """Return the key range that contains only ``key``."""
    return key, key + b"\0"


def in_order(entries: Iterable[StoreEntry], spans: Sequence[Span], limit: int) -> list[StoreEntry]:
    """Return the first ``limit`` entries within the key ranges ``spans``, ordered by range and then by key."""
    present, found = sorted(entries), list[StoreEntry]()
    for begin, end in spans:
        found += [entry for entry in present if begin <= entry[0] and (end is None or entry[0] < end)]
    return found[:limit]


# --- query service ----------------------------------------------------------------------------------------------------

TIMEOUT_S = 30.0
"""How long a query retries a worker that does not respond. A dead worker's tasks move after ten seconds."""
PAUSE_S = 0.1
ENTRIES_MAX = 10_000
"""The windows or timers of a key are read in pages of this many entries."""
Copies = Callable[[str, int, str, Sequence[Span], int], tuple[list[StoreEntry], int, int] | None]
"""Returns entries from a standby replica in this worker, their staleness and position. See ``Standbys.read``."""


class LocalTasks(Protocol):
    """Provides the tasks whose stores are in this process. The engine implements it."""

    @property
    def tasks(self) -> Mapping[TopicPartitionKey, StatefulTask]:
        """The tasks by subtopology and partition number."""


class RemoteTasks(Protocol):
    """The workers in other processes. See ``OtherWorkers``."""

    async def query(self, store: str, subtopology: str, query: StoreQuery) -> list[QueryResult]:
        """Send a query to the workers that host its partitions, and return their responses."""

    def unresponsive(self, subtopology: str, partitions: Iterable[int]) -> WorkerEntry | None:
        """Return a worker that should have responded for one of these partitions."""


class QueryService:
    """Answers interactive queries of stores. ``partitions`` has the partition count of each input topic.

    While a task moves to another worker, a query is served from a standby replica, with its staleness. If there is
    none, the query waits until the task has moved.
    """

    def __init__(
        self,
        graph: Topology,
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
        """Return a store's spec. ``what`` is its kind: "stores", "windows" or "timers". Raises OTTLA-NOT-FOUND."""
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
        """Return the spec of the queryable store ``name``, whatever its kind. Raises OTTLA-NOT-FOUND."""
        spec = self._graph.stores.get(name)
        if spec is None or self._kind(spec) is None:
            raise OttlaError(f"{self._graph.app} has no store {name} that can be queried.", code="OTTLA-NOT-FOUND")
        return spec

    def _kind(self, spec: StoreSpec) -> str | None:
        """Return the URL segment for querying a store: "stores", "windows" or "timers". None if it is not queryable."""
        if spec.changelog not in self._graph.changelogs or (spec.keeps_times and spec.grouped is None):
            return None
        return "stores" if spec.grouped is None else spec.grouped.what

    def decoded(self, spec: StoreSpec, entry: StoreEntry) -> tuple[Any, Any]:
        """Decode an entry into its key and the value that queries show, which may be None."""
        return spec.read_key(entry[0]), spec.result(spec.read_value(*entry))

    async def value(self, spec: StoreSpec, key: bytes) -> Any:
        """Return the value of an encoded key, or None. Raises OttlaError."""
        entries = (await self.entry(spec, key)).entries
        return self.decoded(spec, entries[0])[1] if entries else None

    async def entry(self, spec: StoreSpec, key: bytes) -> QueryResult:
        """Look up an encoded key. The result has one entry, or none if the key is absent. Raises OttlaError."""
        result = await self.entries_of(spec, key, span_of(key), 1)
        if not result.entries and isinstance(spec.key, ExactCodec):
            # Try the key's other form: a URL gives only its plain JSON, and earlier releases stored only that.
            plain = plain_key(spec.key, key)
            span = (key + MARK, key + b"\1") if plain == key else span_of(plain)
            other = await self.entries_of(spec, key, span, 1)
            result = replace(other, positions=earliest_positions(result, other))
        return result

    async def grouped(self, spec: StoreSpec, key: bytes, span_ms: tuple[int, int]) -> tuple[Sequence[Any], int]:
        """Return an encoded key's windows or timers in ``span_ms``, and their staleness in ms. Raises OttlaError."""
        assert spec.grouped is not None
        result = await self.all_entries_of(spec, key, spec.grouped.span(key, *span_ms))
        entries = [
            (spec.read_key(encoded_key), spec.read_value(encoded_key, data)) for encoded_key, data in result.entries
        ]
        return spec.grouped.shown(entries, *span_ms), result.lag_ms

    async def all_entries_of(self, spec: StoreSpec, key: bytes, span: Span) -> QueryResult:
        """Like ``entries_of``, but without a limit. It reads in pages, between which the task may commit."""
        page = await self.entries_of(spec, key, span, ENTRIES_MAX)
        pages = [page]
        while len(page.entries) == ENTRIES_MAX:
            await asyncio.sleep(0)  # a local query never yields to the event loop
            _, after = span_of(page.entries[-1][0])
            page = await self._query(spec, StoreQuery(page.partitions, ((after, span[1]),), ENTRIES_MAX))
            pages.append(page)
        entries = [entry for each in pages for entry in each.entries]
        return QueryResult(entries, page.partitions, max(each.lag_ms for each in pages), earliest_positions(*pages))

    async def entries_of(self, spec: StoreSpec, key: bytes, span: Span, limit: int) -> QueryResult:
        """Return up to ``limit`` entries in ``span``, a range of the store keys of ``key``. Raises OttlaError.

        The partition that the SDK chooses for the key is read first. If it has no such entries, the other partitions
        may be read too, because the producers of an input topic may use another partitioner.
        """
        topic = self._graph.changelogs[spec.changelog]
        count = self._partitions[topic]
        codec = spec.key if spec.grouped is None else spec.grouped.key
        likely = frozenset({partition_for_key(plain_key(codec, key), count)})
        found = await self._query(spec, StoreQuery(likely, (span,), limit))
        is_placed_by_key = topic in self._graph.repartition_topics and not key.startswith(MARK)
        if not found.entries and not is_placed_by_key and count > 1:
            others = await self._query(spec, StoreQuery(frozenset(range(count)) - likely, (span,), limit))
            found = replace(others, positions=earliest_positions(found, others))
        return found

    async def entries(self, spec: StoreSpec, spans: Sequence[Span], limit: int) -> QueryResult:
        """Return the first ``limit`` entries of all partitions in the key ranges ``spans``. Raises OttlaError."""
        count = self._partitions[self._graph.changelogs[spec.changelog]]
        return await self._query(spec, StoreQuery(frozenset(range(count)), tuple(spans), limit))

    async def _query(self, spec: StoreSpec, query: StoreQuery) -> QueryResult:
        """Run a query, retrying until each of its partitions is read from the active task or from a standby."""
        loop = asyncio.get_running_loop()
        moving_s = loop.time()
        subtopology = self._graph.subtopology_of(self._graph.changelogs[spec.changelog])
        while True:
            results, missing = list[QueryResult](), query.partitions
            for of_copies in (False, True):
                remaining = replace(query, partitions=missing, of_copies=of_copies)
                results.append(self.query_local(spec, remaining))
                missing -= results[-1].partitions
                if missing:
                    results += await self._others.query(spec.name, subtopology, replace(remaining, partitions=missing))
                    missing = missing.difference(*(result.partitions for result in results))
                if not missing:
                    entries = in_order(
                        (entry for result in results for entry in result.entries), query.spans, query.limit
                    )
                    return QueryResult(
                        entries,
                        query.partitions,
                        max(result.lag_ms for result in results),
                        earliest_positions(*results),
                    )
            unresponsive = self._others.unresponsive(subtopology, missing)
            if unresponsive is None:
                moving_s = loop.time()  # the query succeeds as soon as another worker has the stores
            elif loop.time() - moving_s > TIMEOUT_S:
                raise OttlaError(
                    f"the worker on {unresponsive.host} with the port {unresponsive.address} does not respond.",
                    code="OTTLA-CONNECT-FAILED",
                    hint="Check its log, and whether its port can be reached from here.",
                )
            await asyncio.sleep(PAUSE_S)

    def query_local(self, spec: StoreSpec, query: StoreQuery) -> QueryResult:
        """Run a query on this worker's stores alone. The result names the partitions that it covers."""
        subtopology = self._graph.subtopology_of(self._graph.changelogs[spec.changelog])
        limit, spans = query.limit, query.spans
        if query.of_copies:
            copies = {number: self._copies(subtopology, number, spec.name, spans, limit) for number in query.partitions}
            present = {number: copy for number, copy in copies.items() if copy is not None}
            found = [entry for entries, _, _ in present.values() for entry in entries]
            return QueryResult(
                in_order(found, spans, limit),
                frozenset(present),
                max((age for _, age, _ in present.values()), default=0),
                {number: position for number, (_, _, position) in present.items()},
            )
        tasks = {number: self._engine.tasks.get((subtopology, number)) for number in query.partitions}
        loaded = {number: task for number, task in tasks.items() if task and task.is_current}
        positions = {number: task.changelog_position(spec.changelog) for number, task in loaded.items()}
        remaining = ((task.stores[spec.name], span) for task in loaded.values() for span in spans)
        found = [entry for store, span in remaining for entry in store.committed(*span, limit)]
        return QueryResult(in_order(found, spans, limit), frozenset(loaded), 0, positions)


# --- forwarding to other workers --------------------------------------------------------------------------------------

PATH = "/internal/stores/"
RESPONSE_LIMIT = aiohttp.ClientTimeout(total=5.0)


LoginHeaders = Callable[[], Awaitable[Mapping[str, str]]]


async def no_login() -> Mapping[str, str]:
    """Return empty authentication headers, for requests to workers that require no login."""
    return {}


class OtherWorkers:
    """Finds the owners of partitions in the worker registry, and queries them over HTTP.

    ``login`` returns the headers with which this worker logs in.
    """

    def __init__(
        self,
        registry: WorkerRegistry,
        session: aiohttp.ClientSession,
        login: LoginHeaders = no_login,
        tls: WorkerTls | None = None,
    ) -> None:
        self._tls = tls
        self._login = login
        self._registry = registry
        self._session = session
        self._network = loopback_id()

    async def query(self, store: str, subtopology: str, query: StoreQuery) -> list[QueryResult]:
        """Query the other workers. Those that do not respond are left out, because their tasks will move.

        Raises OTTLA-CONNECT-FAILED if a partition's owner has no HTTP address that is usable from here.
        """
        owners = self._copies(subtopology, query) if query.of_copies else self._owners(store, subtopology, query)
        queries = {address: replace(query, partitions=numbers) for address, numbers in owners.items()}
        results = await asyncio.gather(
            *(self._query(address, store, remaining) for address, remaining in queries.items())
        )
        return [result for result in results if result is not None]

    def _owners(self, store: str, subtopology: str, query: StoreQuery) -> Mapping[str, frozenset[int]]:
        found: defaultdict[str, set[int]] = defaultdict(set)
        for number in query.partitions:
            if (owner := self._registry.owner(subtopology, number)) is not None:
                found[self._address(owner, f"partition {number} of the store {store}")].add(number)
        return {address: frozenset(numbers) for address, numbers in found.items()}

    def _copies(self, subtopology: str, query: StoreQuery) -> Mapping[str, frozenset[int]]:
        """Choose a standby for each partition of a query, and return the partitions by the standby's address.

        The choice is random, so that a retry can avoid a standby that lags.
        """
        holders: defaultdict[int, list[str]] = defaultdict(list)
        for entry in self._registry.entries.values():
            for task in entry.tasks:
                if (
                    task.state == STANDBY
                    and task.topic == subtopology
                    and entry.address is not None
                    and self._reaches(entry)
                ):
                    holders[task.partition].append(entry.address)
        found: defaultdict[str, set[int]] = defaultdict(set)
        for number in query.partitions & holders.keys():
            found[random.choice(holders[number])].add(number)
        return {address: frozenset(numbers) for address, numbers in found.items()}

    def unresponsive(self, subtopology: str, partitions: Iterable[int]) -> WorkerEntry | None:
        """Return a worker that is registered as running one of ``partitions``, for which a query got no response."""
        for number in partitions:
            owner = self._registry.owner(subtopology, number)
            if owner is not None and any(
                task[:3] == (subtopology, number, RUNNING) for task in map(astuple, owner.tasks)
            ):
                return owner
        return None

    async def copy_file(self, task: tuple[str, int], to: Path) -> bool:
        """Download a task's state file from the task's owner to the path ``to``. Returns whether that succeeded."""
        owner = self._registry.owner(*task)
        if owner is None or owner.address is None or not self._reaches(owner):
            return False
        try:
            peer = await self._peer(owner.address)
        except ConnectionError as error:
            log.info("The stores of %s-%d are not copied from %s: %s", *task, owner.address, error)
            return False
        return await fetch_copy(self._session, peer, task, to, await self._login())

    async def _peer(self, address: str) -> Peer:
        """Return a worker's URL and TLS context. Raises ConnectionError if TLS is required but not available."""
        if self._tls is None:
            return Peer(f"http://{address}")
        has_tls = any(entry.has_tls for entry in self._registry.entries.values() if entry.address == address)
        return await self._tls.peer(address, has_tls=has_tls)

    def _reaches(self, worker: WorkerEntry) -> bool:
        """Whether this worker can reach the port of another one."""
        return worker.address is not None and not (is_loopback(worker.address) and worker.network != self._network)

    def _address(self, owner: WorkerEntry, what: str) -> str:
        if owner.address is None or not self._reaches(owner):
            raise OttlaError(
                f"{what} belongs to a worker on {owner.host}, which has no port for other machines.",
                code="OTTLA-CONNECT-FAILED",
                hint="Start all workers with --http HOST:PORT.",
            )
        return owner.address

    async def _query(self, address: str, store: str, query: StoreQuery) -> QueryResult | None:
        try:
            peer = await self._peer(address)
            async with self._session.post(
                f"{peer.url}{PATH}{store}",
                ssl=peer.tls,
                data=msgspec.msgpack.encode(query),
                headers=await self._login(),
                timeout=RESPONSE_LIMIT,
            ) as response:
                body = await response.read()
                return msgspec.msgpack.decode(body, type=QueryResult) if response.status == 200 else None
        except (aiohttp.ClientError, ConnectionError, TimeoutError, msgspec.MsgspecError) as error:
            log.debug("The worker at %s did not answer a query: %s", address, error)
            return None
