"""A stateful task: its steps, its stores, and how it restores and commits them."""

import asyncio
import json
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from ottla.client import OttlaError

from ..dsl.topology import Topology
from ..outputs import Outputs
from ..rows import synthetic_rows
from ..state.changelog import FEW_RECORDS, SAVED, TIMES, Changelogs, StoreRestorer, merged_times
from ..state.storage import TaskStorage
from ..state.store import Store
from ..steps.step import TaskContext
from ..versions.positions import Commit
from ..versions.task_positions import TaskPositions
from .input_merge import Channels, Inbox, InputMerger
from .repartition import WatermarkRecord, channel_of
from .task import BatchSizer, Task
from .watermarks import Follows, IdlePolicy, InputProgress, TimeContext


class TaskInputs(NamedTuple):
    """Where the records of a task come from.

    ``may_have_more`` returns whether a topic has records that are not in the inbox. ``senders`` returns the number of
    tasks of each subtopology that writes to a repartition topic.
    """

    inbox: Inbox
    may_have_more: Callable[[str], bool]
    senders: Callable[[str], dict[str, int]]
    progress: InputProgress


class StatefulTask:
    """The task of one subtopology and partition. ``make_context`` builds a TaskContext from its stores and event times.

    After an aborted transaction, ``roll_back`` returns to the state of the last commit. While ``positions`` lets a
    table catch up, ``steps`` and ``merge`` are those of the catch-up.
    """

    def __init__(
        self,
        graph: Topology,
        subtopology: str,
        number: int,
        make_context: Callable[[dict[str, Store[Any, Any]], dict[str, int]], TaskContext],
        storage: TaskStorage,
        inputs: TaskInputs,
        positions: TaskPositions | None = None,
    ) -> None:
        self._store_positions = positions
        self._is_in_transaction = False  # it has written its changes
        self._inputs = inputs
        self.subtopology, self.number = subtopology, number
        self._graph = graph
        self._make_context = make_context
        self.storage = storage
        self._loadings: list[StoreRestorer] = []
        self._times: dict[str, int] = {}  # as they were committed
        self._marks: dict[str, int] = {}  # the watermarks that were sent last
        self._positions: dict[str, int] = {}  # up to where each changelog is applied, or a little before that
        self._sent: dict[str, int] = {}  # the number of records for each changelog in the open transaction
        self.loading: asyncio.Task[None] | None = None
        self.batch_sizer = BatchSizer(asyncio.get_running_loop().time)
        self._begin({})

    def _begin(self, stores: dict[str, Store[Any, Any]]) -> None:
        graph, inputs = self._graph, self._inputs
        self._context = context = self._make_context(stores, dict(self._times))
        context.channel = channel_of(self.subtopology, self.number)
        if self._store_positions is not None and (catch_up := self._store_positions.catch_up) is not None:
            # The records are old, so they must not affect the task's times, or what other tasks know of its inputs.
            graph, inputs = catch_up.graph, TaskInputs(catch_up.inbox, lambda _: True, inputs.senders, InputProgress())
            context.times = {}
            context.on_error = "skip" if catch_up.skips_failures else context.on_error
            context.time = context.time and TimeContext(
                IdlePolicy(Follows.NOTHING), inputs.progress, {}, (), is_watched=False, has_outliers=False
            )
            catch_up.start(self._store_positions.topic_reader, context.now_ms, context.moved)
        context.following = inputs.inbox.following
        self.steps = Task(graph, self.subtopology, context)
        if self._store_positions is not None:
            context.restart_expiries(self._store_positions.new_ttls)
        channels = {}
        for topic in inputs.inbox.queues.keys() & graph.repartition_topics:
            store = context.store(graph.ordered[topic]) if topic in graph.ordered else None
            channels[topic] = Channels(topic, inputs.senders(topic), context.times, store, context.now_ms())
            channels[topic].on_gap = partial(self.steps.miss, topic)
        channels = dict(sorted(channels.items()))
        self.merge = InputMerger(self.steps, self.number, inputs.inbox, channels, inputs.may_have_more, inputs.progress)
        if context.time is not None and context.time.is_watched:
            self.merge.clock = context.now_ms
        if self._store_positions is not None and not self.is_catching_up:
            self._store_positions.report_gaps(self.steps)

    @property
    def is_catching_up(self) -> bool:
        return self._store_positions is not None and self._store_positions.catch_up is not None

    @property
    def times(self) -> dict[str, int]:
        """The event times that belong to the stores."""
        return self._times if self.is_catching_up else self._context.times

    @property
    def stores(self) -> dict[str, Store[Any, Any]]:
        """The task's partition of each store, by name."""
        return self._context.stores

    def changelog_position(self, topic: str) -> int:
        """Return an offset of a changelog before which the committed entries of its store reflect all records."""
        return self._positions[topic]

    def is_due(self, now_ms: int) -> bool:
        """Whether a step has work that is due by the wall clock."""
        return (due_ms := self.steps.due_ms) is not None and due_ms <= now_ms

    def note_handled(self, now_ms: int) -> None:
        """Tell the steps up to when their input is processed, since timers of the wall clock wait for that."""
        if self.is_due(now_ms):
            self._context.handled_ms = self.merge.progress(now_ms)[0]

    # --- restoration --------------------------------------------------------------------------------------------------

    def start(self, changelogs: Changelogs, on_end: Callable[[], None]) -> None:
        """Begin to restore the stores. The task gets no records until ``is_loaded``."""
        if self._store_positions is not None:
            self._store_positions.drop()
        self._begin({})
        self._sent.clear()
        self._is_in_transaction = False
        self.loading = asyncio.create_task(self._load(changelogs))
        self.loading.add_done_callback(lambda _: on_end())

    @property
    def is_loaded(self) -> bool:
        """Whether the task may handle records. Raises the error with which its restoration has failed."""
        if self.loading is None or not self.loading.done():
            return False
        self.loading.result()
        return True

    @property
    def is_current(self) -> bool:
        """Whether the stores are at the group's offsets, so that they can be queried."""
        return self.is_loaded and not self.is_catching_up

    @property
    def must_start_again(self) -> bool:
        """Whether the stores must be restored again, because their file has failed."""
        return self.is_loaded and self.storage.failure is not None

    @property
    def is_heavy(self) -> bool:
        """Whether the stores are so large that another worker should warm up a standby before it takes the task.

        It is false until more than half of the changelog records are restored.
        """
        size = done = 0
        for loading in self._loadings:
            if loading.bounds is not None and loading.position is not None:
                size += loading.bounds.end - loading.bounds.start
                done += self._positions.get(loading.topic, loading.position) - loading.bounds.start
        return done > max(FEW_RECORDS, size / 2)

    async def _load(self, changelogs: Changelogs) -> None:
        specs = [store.spec for store in self.stores.values()]
        if not specs:
            await self._begin_at_positions({})
            return
        for is_last in (False, True):
            self._loadings.clear()
            self.storage.open()
            try:
                stores = {spec.name: Store[Any, Any](spec, self.storage.layer(spec)) for spec in specs}
                for store in stores.values():
                    await self._load_store(store, changelogs)
                found = (each.times for each, spec in zip(self._loadings, specs, strict=True) if spec.keeps_times)
                self._times = merged_times(json.loads(times or b"{}") for times in found)
                await self._begin_at_positions(stores)
                if self.storage.failure is not None:
                    raise self.storage.failure
                return
            except OttlaError:
                if is_last or self.storage.failure is None:  # otherwise the file is replaced
                    raise

    async def _load_store(self, store: Store[Any, Any], changelogs: Changelogs) -> None:
        loading = StoreRestorer(store.spec, self.number, self.storage, store.load)
        self._loadings.append(loading)
        await loading.restore(changelogs, await changelogs.bounds(loading.topic, self.number))
        assert loading.position is not None
        self._positions[loading.topic] = loading.position

    async def _begin_at_positions(self, stores: dict[str, Store[Any, Any]]) -> None:
        if self._store_positions is not None:
            await self._store_positions.load()
        self._begin(stores)

    # --- transactions ------------------------------------------------------------------------------------------------

    def write_changes(self, outputs: Outputs) -> None:
        """Send the changes of the stores since the last commit to their changelogs."""
        times, self._is_in_transaction = self.times, True
        self.steps.save()
        self.merge.save()
        self.note_handled(self._context.now_ms())
        if self._store_positions is not None:
            self._store_positions.prepare(self.steps, self._context.now_ms())
        if times != self._times:
            times[SAVED] = max(self._context.now_ms(), times.get(SAVED, 0) + 1)
        for store in self.stores.values():
            changes = list(store.changes())
            if store.spec.keeps_times and times != self._times:
                changes.append((TIMES, json.dumps(times).encode()))
            if changes:
                keys, values = zip(*changes, strict=True)
                nows = [self._context.now_ms()] * len(keys)
                rows = synthetic_rows(store.spec.changelog, keys, values, nows, [()] * len(keys))
                outputs.send(store.spec.changelog, rows, rows, self.number)
                self._sent[store.spec.changelog] = len(changes)

    def to_commit(self, topic: str, offset: int, has_moved: bool) -> Commit | None:
        """Return the offset and metadata that the open transaction commits for one of the task's topics, if any."""
        positions = self._store_positions
        # Without any work, the offset may still have moved past transaction markers.
        if positions is None or not (
            self._is_in_transaction or (has_moved and self.is_current and not self.has_changes)
        ):
            return None
        return positions.to_commit(topic, offset, has_moved, self._context.now_ms())

    def write_marks(self, outputs: Outputs, partitions: Mapping[str, int], now_ms: int, *, are_wanted: bool) -> None:
        """Send a watermark record to each partition of the repartition topics whose watermark has advanced.

        ``partitions`` has the partition count by topic. With ``are_wanted``, topics that are merged in event-time order
        get the records even without an advance, because their readers wait for them.
        """
        context = self._context
        for topic, time_ms in context.marks.items():
            if self._marks.get(topic) != time_ms or (are_wanted and topic in context.ordered):
                complete_ms, pending_ms = self.merge.progress(now_ms)
                if topic in context.ordered and (own_ms := self.steps.pending_ms(topic)) is not None:
                    pending_ms = min(pending_ms, own_ms)
                mark = WatermarkRecord(context.channel, time_ms, complete_ms, pending_ms, now_ms, topic in context.sent)
                rows = synthetic_rows(topic, [None], [None], [now_ms], [mark.headers])
                for number in range(partitions[topic]):
                    outputs.send(topic, rows, rows, number)

    @property
    def has_sent(self) -> bool:
        """Whether the task has written to an ordered repartition topic in the open transaction."""
        return bool(self._context.sent)

    @property
    def feeds_ordered(self) -> bool:
        """Whether the task writes to an ordered repartition topic, whose readers wait for its watermark records."""
        return any(topic in self._context.ordered for topic in self._context.marks)

    @property
    def has_changes(self) -> bool:
        """Whether a commit would write positions, watermarks, event times or changes of stores."""
        if self._store_positions is not None and self._store_positions.has_changes:
            return True
        return self._context.marks != self._marks or self.times != self._times or self.has_changed_stores

    @property
    def has_changed_stores(self) -> bool:
        return any(store.is_changed for store in self.stores.values())

    @property
    def changed_bytes(self) -> float:
        """About how much memory the changes since the last commit take."""
        return sum(store.changed_bytes for store in self.stores.values())

    def commit(self) -> None:
        """Apply the pending changes to the stores' committed state. Call this once the transaction has committed."""
        if not self._is_in_transaction:  # it was restored during the commit
            return
        self._is_in_transaction = False
        self._times, self._marks = dict(self.times), dict(self._context.marks)
        self._context.sent.clear()
        for store in self.stores.values():
            store.commit()
        times = json.dumps(self._times).encode()
        for topic, count in self._sent.items():
            # The marker of the transaction's end has an offset, too. Those of aborted ones are not counted, which only
            # means that a restart reads some records twice.
            self._positions[topic] += count + 1
            self.storage.note(topic, self._positions[topic], times)
        self._sent.clear()
        self.storage.save()
        if self._store_positions is not None and self._store_positions.commit():
            self.steps.drop()
            self._begin(self.stores)
            self._context.moved()

    def roll_back(self) -> None:
        """Return to the state of the last commit."""
        if self.loading is not None and not self.loading.done():
            return
        self.steps.drop()
        self._sent.clear()
        self._is_in_transaction = False
        for store in self.stores.values():
            store.roll_back()
        self._begin(self.stores)

    def drop(self) -> None:
        if self.loading is not None:
            self.loading.cancel()
        self.steps.drop()
        if self._store_positions is not None:
            self._store_positions.drop()
        self.storage.close()
