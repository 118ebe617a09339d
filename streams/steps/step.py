"""The base class of all steps (Kafka Streams' processors), and the context that the steps of one task share."""

import sys
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Container, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

from ..errors import OnError, SharedValueChanged
from ..joins.global_table import GlobalTable
from ..outputs import Outputs
from ..rows import InputBatch, InputRecordOrigin, MergedRun, Rows, TimedBatch
from ..runtime.watermarks import AHEAD_MS, NEVER, TimeContext
from ..state.store import Expiry, Store, StoreSpec
from ..values import copied_all
from .failures import Counts, FailureHandler
from .savepoints import Journal
from .topic_limits import TopicLimits

GRACE, INCOMPLETE, REACH = "grace of ", "incomplete of ", "reach of "
"""The prefixes of a store's further keys in a task's times: its grace period, the newest event time that
it has missed, and how far back it keeps records."""


def time_keys(store: str) -> list[str]:
    """Return all keys that a store may have in a task's times."""
    return [prefix + store for prefix in ("", GRACE, INCOMPLETE, REACH)]


@dataclass(slots=True)
class TaskContext:
    """The objects that the steps of one task share, like Kafka Streams' ProcessorContext.

    ``moved`` is called when records that waited in a step have left it. ``is_test`` enables further checks in tests.
    ``global_tables`` has the worker's global tables by topic.

    ``time`` is set if the task tracks event time, and ``now_ms`` returns the wall clock. ``times`` has the event times
    that are saved in changelogs. ``marks`` has the watermark to send to each repartition topic, and ``channel`` is the
    task's name in these topics. ``ordered`` has the repartition topics that are merged in event-time order, and
    ``sent`` those of them to which the task has sent records since the last commit.
    """

    outputs: Outputs
    failures: FailureHandler
    on_error: OnError
    moved: Callable[[], None] = lambda: None
    counts: dict[str, Counts] = field(default_factory=dict)
    stores: dict[str, Store[Any, Any]] = field(default_factory=dict)
    limits: TopicLimits = field(default_factory=TopicLimits)
    is_test: bool = False
    time: TimeContext | None = None
    now_ms: Callable[[], int] = lambda: 0
    times: dict[str, int] = field(default_factory=dict)
    marks: dict[str, int] = field(default_factory=dict)
    sent: set[str] = field(default_factory=set)
    channel: str = ""
    ordered: Container[str] = ()
    requested: list[str] = field(default_factory=list)  # the name of the store at each call of ``store``
    global_tables: Mapping[str, GlobalTable] = field(default_factory=dict)
    shared: dict[str, Any] = field(default_factory=dict)  # objects that several steps use, by the name of their store
    journal: Journal = field(default_factory=Journal)
    run: MergedRun | None = None  # the interleaved records that the task is processing
    partitions: Mapping[str, int] = field(default_factory=dict)  # the partition count of each topic
    handled_ms: int = NEVER  # by the wall clock; all input that was written before it is processed
    following: Callable[[str, int], InputBatch | None] = lambda topic, offset: None  # see ``Inbox.following``

    def store(self, spec: StoreSpec) -> Store[Any, Any]:
        """Return the task's partition of a store, which is created on first use."""
        self.requested.append(spec.name)
        store = self.stores.setdefault(spec.name, Store(spec))
        if store.journal is not self.journal:
            store.journal = self.journal
            store.message_bytes_max = self.limits.of(spec.changelog).max_message_bytes
            if spec.ttl_ms:
                store.expiry = Expiry(store, self.store(spec.write_times), self.times)
        return store

    def restart_expiries(self, newest_ms: Mapping[str, int]) -> None:
        """Call ``Expiry.restart`` for those of these stores that the steps use."""
        for name in newest_ms.keys() & self.stores.keys():
            store = self.stores[name]
            if store.expiry is not None and store.journal is self.journal:
                store.expiry.restart(newest_ms[name])

    def own_watermarks(self, rows: Rows) -> list[int]:
        """Return for each row the watermark of its own input partition, instead of the minimum over all partitions."""
        if isinstance(rows.batch, TimedBatch):
            return [rows.batch.own[index] for index in rows.indices]
        disorder_ms = 0 if self.time is None else self.time.disorder_ms  # they are results of windows, or the like
        limit_ms = self.now_ms() + AHEAD_MS
        return [time - disorder_ms if type(time) is int and 0 <= time <= limit_ms else NEVER for time in rows.times]

    def counts_of(self, step: str) -> Counts:
        """Return the metrics of a step. All tasks of a worker share them."""
        return self.counts.setdefault(step, Counts())


class Step(ABC):
    """One step of a task, like a processor in Kafka Streams. It gets rows, and forwards its results to ``outputs``.

    ``time_ms`` is the watermark that the step has reached, or NEVER. ``ways`` is the number of steps that feed it, and
    ``stores`` names the stores that it uses. ``is_direct`` is set if its watermark always equals its source step's.
    """

    store_access: Literal["write", "read", "change"] = "write"
    """How the step uses its stores. With "change" it gets their changes as rows, so the stores may be ahead of it."""
    changes_values = True
    """Whether the step, or one behind it, may change its keys and values in place."""
    is_undoable = False
    """Whether ``feed`` affects only stores, outputs and the next steps. See ``savepoints``."""
    is_repeatable = False
    """Whether the step leaves its values as they are, and calls no function of the program that may have effects."""

    time_key = ""
    """The store under whose name the task's times have the step's watermark, if that makes the step emit results."""
    time_ms_max = sys.maxsize
    """A rebuild keeps the watermark at or below that of the workers, which emit all later results."""

    def __init__(self, name: str, context: TaskContext) -> None:
        self.name = name
        self.outputs: tuple[Step, ...] = ()
        self.ways = 1
        self.stores: frozenset[str] = frozenset()
        self.is_direct = False
        self.takes_batches = False  # set if it gets whole batches, and applies the watermarks of their rows itself
        self.is_serial = False  # set if its branches meet again, so that each row must pass all before the next
        self.time_ms = NEVER
        self._context = context
        self._counts = context.counts_of(name)
        self._reached: dict[Step, int] = {}
        self._received_ms = NEVER

    @abstractmethod
    def feed(self, rows: Rows) -> None:
        """Process a batch of at least one row."""

    def dropped(self, reason: str, count: int = 1, record: InputRecordOrigin | None = None, detail: str = "") -> None:
        """Count and log dropped records. ``reason`` is in ``failures.REASONS``, and ``record`` is an example to log."""
        self._counts.drop(self.name, reason, count, record, detail)

    def keep(self, rows: Rows, reasons: Mapping[int, Exception]) -> None:
        """Write the rows at these positions as dead letters, because the results lack them through no fault."""
        kept = [(rows.origin(position), rows.row(position), reason) for position, reason in reasons.items()]
        self._context.failures.keep(self.name, kept)

    def pass_on(self, rows: Rows) -> None:
        """Forward rows to the next steps. Branches that may change keys or values in place get separate copies."""
        outputs = self.outputs
        if not rows.values or not outputs:
            return
        if len(outputs) > 1:
            if self.is_serial and len(rows.values) > 1:
                for at in range(len(rows.values)):
                    Step.pass_on(self, rows.part(at, at + 1))
                return
            before = repr(rows.values) if self._context.is_test else ""
            for step in outputs[:-1]:
                if not step.changes_values:
                    self._give(step, rows)
                    continue
                self._give(step, rows._replace(keys=copied_all(rows.keys), values=copied_all(rows.values)))
                if before and repr(rows.values) != before:
                    raise SharedValueChanged(step.name)
        self._give(outputs[-1], rows)

    def _give(self, step: "Step", rows: Rows) -> None:
        deferred = self._context.journal.deferred
        if deferred is None or step.is_undoable:
            step.feed(rows)
        else:
            deferred.append((step, rows))

    @property
    def survives_errors(self) -> bool:
        """Whether the worker may continue after a record has failed in this step."""
        return False

    # --- event time --------------------------------------------------------------------------------------------------

    def advance(self, source: "Step", time_ms: int) -> None:
        """Note that the upstream step ``source`` has reached a watermark. This step takes the minimum of its inputs.

        The step's watermark stops at each time on the way at which a window, timer or expiry is due. So the next steps
        get the same rows at the same watermarks, however far the upstream watermark jumps.
        """
        if self.ways > 1:
            self._reached[source] = time_ms
            time_ms = min(self._reached.values()) if len(self._reached) == self.ways else NEVER
        if time_ms > self._received_ms:
            self.reach(time_ms if time_ms < self.time_ms_max else self.time_ms_max)

    def reach(self, time_ms: int) -> None:
        """Advance the step's own watermark."""
        self._received_ms = time_ms
        while (due_ms := self.due_time_ms) is not None and self.time_ms < due_ms <= time_ms:
            self.pass_time(due_ms - 1)
            self.time_ms = due_ms
            self.on_time()
        if time_ms > self.time_ms:
            self.time_ms = time_ms
            self.on_time()
        self.pass_time(time_ms)

    def on_time(self) -> None:
        """React to the new watermark ``self.time_ms``, for example by forwarding the results of closed windows."""

    @property
    def due_time_ms(self) -> int | None:
        """The watermark at which ``on_time`` will next forward rows, or None."""
        return None

    def next_result_ms(self, output: "Step") -> int | None:
        """Return a lower bound for the timestamp of ``on_time``'s next row for ``output``. None if none is pending."""
        return None

    @property
    def follows_watermark(self) -> bool:
        """Whether the step's results depend on the watermark at which it gets a row, as those of windows do."""
        return type(self).on_time is not Step.on_time

    @property
    def can_take_batches(self) -> bool:
        """Whether the step supports ``takes_batches``. That is used if no other step follows the same watermark."""
        return False

    def next_due_ms(self, time_ms: int) -> int:
        """Return the earliest watermark after ``time_ms`` at which a window, timer or expiry could become due.

        No future row can make one due earlier, so the source step may forward rows as one batch up to that watermark.
        """
        return time_ms + 1

    def tick(self) -> None:
        """Run the work that is due by the wall clock. Called periodically, and at the latest at ``due_ms``."""

    @property
    def due_ms(self) -> int | None:
        """The wall-clock time at which ``tick`` next has work if no record arrives, or None."""
        return None

    def pass_time(self, time_ms: int) -> None:
        """Advance the watermark of the next steps: all rows before this event time were forwarded."""
        for step in self.outputs:
            step.advance(self, time_ms)

    def saved_time_ms(self, times: Mapping[str, int], store: str) -> int:
        """Return the watermark at which this step continues after one that has saved ``times`` for ``store``."""
        return times.get(store, NEVER)

    def inherited_times(self, times: Mapping[str, int], store: str) -> dict[str, int]:
        """Return further times that this step needs in order to repeat no result of that one."""
        return {}

    def forgotten_ms(self, time_ms: int) -> int | None:
        """Return the watermark from which the step's results no longer depend on rows up to this time, if any."""
        return None

    def miss(self, time_ms: int, topics: Collection[str] | None) -> None:
        """Note that rows with event times up to ``time_ms`` were not delivered, because the program has changed.

        ``topics`` has the changelogs and repartition topics that lack them. None means all that come after this step.
        """
        if self.time_key:  # its results may be later than its input
            time_ms = max(time_ms, self.time_ms)
        for step in self.outputs:
            step.miss(time_ms, topics)

    # --- waiting rows ------------------------------------------------------------------------------------------------

    @property
    def oldest(self) -> int | None:
        """The offset of the oldest input record that this step has not forwarded yet, or None."""
        return None

    @property
    def is_full(self) -> bool:
        """Whether the step should get no more rows until it has forwarded some."""
        return False

    def save(self) -> None:
        """Write to the stores what the step has kept only in memory. Called before a commit."""

    def drop(self) -> None:
        """Discard the records that this step still holds, because the task ends. Another worker may process them."""


class Junction(Step):
    """A step that forwards its rows unchanged, for example to merge streams."""

    is_undoable = is_repeatable = True

    def feed(self, rows: Rows) -> None:
        self.pass_on(rows)
