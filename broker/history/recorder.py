"""Records a node's history: every five seconds it takes a sample, stores it with the new events, and sends copies.

Nothing waits for it, and none of its failures stops the node.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import structlog

from ottla.common.scheduling import RunBlocking
from ottla.common.tasks import cancel_and_wait
from ottla.log.directory.directories import LogDirectories
from ottla.log.environment.storage import Storage
from ottla.log.model import BrokerId
from ottla.protocol.history import Event, ReadEventsRequest
from ottla.raft.metadata.state_machine import MetadataStateMachine

from ..metrics.node_metrics import Metrics
from ..replication.replica_manager import ReplicaManager
from .cluster_events import LIFECYCLE, ClusterEvents
from .copies import Copier, holders_of, members_of
from .disk_forecast import DiskForecaster
from .queries import HistoryQueries
from .rollup import OwnFiles, Sample, SeriesWriter
from .sampler import NodeGauges, Readers, Sampler, Samples
from .store import HistoryStore
from .tiers import GROUP, NODE, STEP_S, TOPIC, UNKNOWN
from .timeline import Timeline, read_events, write_events

log = structlog.get_logger(__name__)

STALL_S = 0.5
"""A delay of the event loop after which the quorum may elect another leader."""
STOP_S = 1.0
"""How long a stopping node waits for its last events to be stored and copied."""


class HistoryWriter:
    """Writes one node's samples and events into its store. ``run_blocking`` runs calls in the store's thread."""

    def __init__(self, local: BrokerId, store: HistoryStore, run_blocking: RunBlocking) -> None:
        self._local, self._store, self._run_blocking = local, store, run_blocking
        self._files = OwnFiles(local)
        self._writers = [SeriesWriter(kind, self._files) for kind in (NODE, TOPIC, GROUP)]

    def recover(self) -> None:
        """Open the store, and continue the coarse steps that the last run has begun. Blocks."""
        self._store.open()
        self._files.sequence = max((it.sequence for it in self._store.sizes() if it.origin == self._local), default=0)
        for writer in self._writers:
            writer.recover(self._store, self._local)

    async def add(self, start_s: int, covered_s: float, members: int, samples: Samples) -> None:
        """Encode the frames of a step. ``flush`` stores them."""
        for number, (writer, rows) in enumerate(zip(self._writers, samples[:3], strict=True)):
            sample = Sample(start_s, covered_s, members, rows, {} if number else samples.rankings)
            for count, _ in enumerate(writer.add(sample)):
                if count:
                    await asyncio.sleep(0)

    async def flush(self, events: Iterable[Event] = ()) -> None:
        write_events(self._files, events)
        pieces = self._files.take()
        self._files.stored(pieces, await self._run_blocking(partial(self._store.append, pieces)))


def _disk_state(storage: Storage, paths: Sequence[Path]) -> tuple[float, int] | None:
    """Return the highest used share and the fewest free bytes of these disks, or None if unknown. Blocks."""
    try:
        spaces = list(map(storage.disk_space, paths))
    except OSError:
        return None
    used = max(1 - space.free_bytes / max(1, space.total_bytes) for space in spaces)
    return used, min(space.free_bytes for space in spaces)


class Recorder:
    """The history of one node. ``readers`` gives it the lag, and ``watchers`` are called at each sample."""

    def __init__(
        self,
        *,
        manager: ReplicaManager,
        logs: LogDirectories,
        machine: MetadataStateMachine,
        metrics: Metrics,
        sampler: Sampler,
        timeline: Timeline,
        events: ClusterEvents,
        store: HistoryStore,
        queries: HistoryQueries,
        disks: DiskForecaster,
        storage: Storage,
        run_blocking: RunBlocking,
        reserve_bytes: int,
    ) -> None:
        self._manager, self._machine, self._metrics, self._clock = manager, machine, metrics, manager.clock
        self._sampler, self._timeline, self._store, self._storage = sampler, timeline, store, storage
        self._logs, self._run_blocking, self._reserve_bytes = logs, run_blocking, reserve_bytes
        self.events, self.queries, self.disks = events, queries, disks
        self.readers: Readers = lambda: None
        self.watchers: list[Callable[[], Awaitable[None]]] = [events.check, disks.check]
        self._writer = HistoryWriter(manager.local, store, run_blocking)
        self._copiers: dict[BrokerId, Copier] = {}
        self._tasks: dict[object, asyncio.Task[None]] = {}
        self._disk_used = UNKNOWN
        self._errors = 0

    async def run(self, version: str) -> None:
        """Record until cancelled. The same timer measures the event loop's lag."""
        self.events.begin()
        self._begin("store", partial(self._open, version, self._clock.now_ms()))
        clock, is_first = self._clock, True
        before_s, last_s = clock.monotonic(), 0
        await self._sampler.take(1.0, NodeGauges(UNKNOWN, 0, 0), None)  # so that the first step has only its own work
        while True:
            now_ms = clock.now_ms()
            pause_s = STEP_S - now_ms % (1000 * STEP_S) / 1000
            pause_s += STEP_S * (now_ms // (1000 * STEP_S) * STEP_S == last_s - STEP_S)  # the timer was early
            due_s = clock.monotonic() + pause_s
            await asyncio.sleep(pause_s)
            now_s, last_s = clock.monotonic(), (clock.now_ms() + 500) // (1000 * STEP_S) * STEP_S
            self._note_delay(max(0.0, now_s - due_s))
            for watch in self.watchers if self.queries.is_open else ():
                self._begin(watch, watch)
            # While the disk hangs, the counters keep growing, and the steps in between are a gap.
            if self.queries.is_open and self._is_idle("store"):
                seconds, before_s = max(now_s - before_s, 0.001), now_s
                covered_s, is_first = min(seconds, STEP_S) if is_first else STEP_S, False
                self._begin("store", partial(self._record, last_s - STEP_S, covered_s, seconds))

    def _note_delay(self, seconds: float) -> None:
        self._metrics.loop_lag.observe(seconds)
        if seconds > STALL_S:
            log.warning("node.stalled", seconds=round(seconds, 1), hint="Check its CPU and memory.")
            self.events.stalled(seconds)

    def _is_idle(self, key: object) -> bool:
        return key not in self._tasks or self._tasks[key].done()

    def _begin(self, key: object, work: Callable[[], Awaitable[None]]) -> None:
        """Start ``work`` in a task, unless the last one with this key still runs."""

        async def guarded() -> None:
            try:
                await work()
            except Exception:  # a bug, which must not stop the node
                self._errors += 1
                log.exception("history.failed")

        if self._is_idle(key):
            self._tasks[key] = asyncio.create_task(guarded(), name="history")

    # --- storing -----------------------------------------------------------------------------------------------------

    async def _open(self, version: str, started_ms: int) -> None:
        try:
            await self._run_blocking(self._writer.recover)
        finally:
            self.queries.is_open = True
        self.events.started(version, started_ms, *await self._run_blocking(self._last_run))
        await self._flush()
        await self._measure_disks()

    def _last_run(self) -> tuple[Event | None, int]:
        """Return this node's last report of its own start or end, and the time of its last sample. Blocks."""
        local, store = self._manager.local, self._store
        found = read_events(store, ReadEventsRequest(0, 2**62, 100, LIFECYCLE, f"node:{local}"))
        frames = (frame for name in store.names(NODE.name, STEP_S, local)[-1:] for frame in store.frames(name))
        until_s = max((frame.start_s + STEP_S for frame in frames), default=0)
        return next((event for event in found if event.node == local), None), 1000 * until_s

    async def _record(self, start_s: int, covered_s: float, seconds: float) -> None:
        index = self._machine.replicas
        gauges = NodeGauges(self._disk_used, index.under_replicated, len(index.leaderless))
        if not self.events.has_quorum:  # the metadata then shows no further failures
            gauges = NodeGauges(self._disk_used, UNKNOWN, UNKNOWN)
        samples = await self._sampler.take(seconds, gauges, self.readers())
        await self._writer.add(start_s, covered_s, len(members_of(self._manager.image)), samples)
        await self._flush()
        await self._measure_disks()

    async def _flush(self, *, is_last: bool = False) -> None:
        await self._writer.flush(self._timeline.take(is_last=is_last))
        self._copy()

    async def _measure_disks(self) -> None:
        paths = [each.path for each in self._logs.healthy]
        state = await self._run_blocking(partial(_disk_state, self._storage, paths)) if paths else None
        self._disk_used = UNKNOWN if state is None else state[0]
        if state is not None:
            self.events.disk_measured(is_full=state[1] <= self._reserve_bytes)

    def _copy(self) -> None:
        image, local = self._manager.image, self._manager.local
        members = members_of(image)
        gone = self._store.known_origins - {each.broker_id for each in members}
        origins: dict[BrokerId, set[BrokerId]] = {}
        for origin in sorted({local, *gone}):
            for holder in holders_of(origin, members):
                if holder != local and not image.brokers[holder].fenced:
                    origins.setdefault(holder, set()).add(origin)
        for holder, of_holder in origins.items():
            target, copier = image.brokers[holder], self._copiers.get(holder)
            if copier is None or copier.target.incarnation_id != target.incarnation_id:
                copier = self._copiers[holder] = Copier(target, self._store, self._run_blocking, self.queries.ask)
            self._begin(holder, partial(copier.catch_up, of_holder))

    async def stop(self, error: BaseException | None, *, is_orderly: bool) -> None:
        """End all tasks, after ``run`` was cancelled. If the stop ``is_orderly``, store and copy the last events."""
        with suppress(TimeoutError):
            async with asyncio.timeout(STOP_S):
                if is_orderly and "store" in self._tasks:
                    await asyncio.wait([self._tasks["store"]])
                    await cancel_and_wait(*self._tasks.values())
                    self.events.stopped(error)
                    await self._flush(is_last=True)
                    await asyncio.wait(self._tasks.values())
        await cancel_and_wait(*self._tasks.values())
        self.queries.is_open = False

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        store = self._store
        yield (
            "ottla_history_bytes",
            "Bytes of recorded metrics and events on this node, also of other nodes",
            store.bytes,
        )
        yield (
            "ottla_history_errors",
            "Failed writes and damaged files of recorded metrics and events",
            store.errors + self._errors,
        )
        yield (
            "ottla_history_dropped",
            "Pieces of recorded metrics and events that found no room on disk or in memory",
            store.dropped,
        )
