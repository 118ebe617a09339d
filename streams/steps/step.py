"""The base of all steps, and what a step shares with the others of its task."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from ..errors import OnError, SharedValueChanged
from ..event_time import IDLE, NEVER
from ..outputs import Outputs
from ..rows import Origin, Rows
from ..values import copied_all
from .counts import Counts
from .failures import Failures
from .savepoints import Journal
from .topic_limits import TopicLimits

if TYPE_CHECKING:
    from ..joins.everywhere import WholeTable
    from ..state.store import Store, StoreSpec


@dataclass(slots=True)
class TaskParts:
    """The objects that the steps of one task share.

    ``moved`` is called when records that waited in a step have left it. ``is_test`` is set in tests, which look for
    more mistakes. ``whole`` has the tables of which each worker has all partitions.

    The others are for event time, if steps follow it. ``now_ms`` returns the wall clock, which steps behind idle inputs
    follow at a distance of ``idle_ms``. ``times`` has what must survive the worker. ``marks`` has the event times that
    the next tasks must know, by the topic that leads there, and ``tasks_before`` the number of tasks that write to such
    topics.
    """

    outputs: Outputs
    failures: Failures
    on_error: OnError
    moved: Callable[[], None] = lambda: None
    counts: dict[str, Counts] = field(default_factory=dict)
    stores: "dict[str, Store[Any, Any]]" = field(default_factory=dict)
    limits: TopicLimits = field(default_factory=TopicLimits)
    is_test: bool = False
    follows_time: bool = False
    now_ms: Callable[[], int] = lambda: 0
    idle_ms: int = 0
    times: dict[str, int] = field(default_factory=dict)
    marks: dict[str, int] = field(default_factory=dict)
    tasks_before: Mapping[str, int] = field(default_factory=dict)
    whole: "Mapping[str, WholeTable]" = field(default_factory=dict)
    shared: dict[str, Any] = field(default_factory=dict)  # objects that several steps use, by the name of their store
    journal: Journal = field(default_factory=Journal)

    def store(self, spec: "StoreSpec") -> "Store[Any, Any]":
        """Return the task's part of a store."""
        from ..state.expiry import Expiry
        from ..state.store import Store

        store = self.stores.setdefault(spec.name, Store(spec))
        if store.journal is not self.journal:
            store.journal = self.journal
            store.message_bytes_max = self.limits.of(spec.changelog).max_message_bytes
            if spec.ttl_ms:
                store.expiry = Expiry(store, self.store(spec.write_times))
        return store

    def counts_of(self, step: str) -> Counts:
        """Return the counts of a step, which all tasks of a worker share."""
        return self.counts.setdefault(step, Counts())


class Step(ABC):
    """One step of a task. It gets rows, and passes on what it makes of them to ``outputs``.

    ``time_ms`` is the event time that the step has reached, or NEVER. ``ways`` is the number of steps before it.
    """

    changes_values = True
    """Whether the step, or one behind it, may change its keys and values in place."""
    is_undoable = False
    """Whether ``feed`` has no effects but on stores, outputs and the next steps. See ``savepoints``."""
    is_repeatable = False
    """Whether the step leaves its values as they are, and calls no function of the program that may have effects."""

    def __init__(self, name: str, parts: TaskParts) -> None:
        self.name = name
        self.outputs: tuple[Step, ...] = ()
        self.ways = 1
        self.time_ms = NEVER
        self._parts = parts
        self._counts = parts.counts_of(name)
        self._reached: dict[Step, int] = {}

    @abstractmethod
    def feed(self, rows: Rows) -> None:
        """Handle rows, which are never empty."""

    def dropped(self, reason: str, count: int = 1, record: Origin | None = None, detail: str = "") -> None:
        """Count and log records that the step drops, for one of ``counts.REASONS``. ``record`` is one of them."""
        self._counts.drop(self.name, reason, count, record, detail)

    def pass_on(self, rows: Rows) -> None:
        """Give rows to the next steps. Each branch gets values of its own."""
        outputs = self.outputs
        if not rows.values or not outputs:
            return
        if len(outputs) > 1:
            before = repr(rows.values) if self._parts.is_test else ""
            for step in outputs[:-1]:
                if not step.changes_values:
                    self._give(step, rows)
                    continue
                self._give(step, rows._replace(keys=copied_all(rows.keys), values=copied_all(rows.values)))
                if before and repr(rows.values) != before:
                    raise SharedValueChanged(step.name)
        self._give(outputs[-1], rows)

    def _give(self, step: "Step", rows: Rows) -> None:
        deferred = self._parts.journal.deferred
        if deferred is None or step.is_undoable:
            step.feed(rows)
        else:
            deferred.append((step, rows))

    @property
    def survives_errors(self) -> bool:
        """Whether the worker may go on after a record has failed in this step."""
        return False

    # --- event time --------------------------------------------------------------------------------------------------

    def advance(self, source: "Step", time_ms: int) -> None:
        """Note the event time that a step before this one has reached. The slowest of them counts."""
        self._reached[source] = time_ms
        if len(self._reached) < self.ways:
            return
        slowest = min(self._reached.values())
        time_ms = self._parts.now_ms() - self._parts.idle_ms if slowest == IDLE else slowest
        if time_ms > self.time_ms:
            self.time_ms = time_ms
            self.on_time()
        self.pass_time(slowest)

    def on_time(self) -> None:  # noqa: B027 - most steps do not depend on time
        """Do what is due at ``time_ms``, for example pass on the results of windows that have ended."""

    def tick(self) -> None:  # noqa: B027 - most steps do not depend on the wall clock
        """Do what is due by the wall clock. The engine calls this now and then, at the latest at ``due_ms``."""

    @property
    def due_ms(self) -> int | None:
        """When the step has something to do by the wall clock if no record comes, or None."""
        return None

    def pass_time(self, time_ms: int) -> None:
        """Tell the next steps that all rows before this event time were passed on. IDLE means that none will come."""
        for step in self.outputs:
            step.advance(self, time_ms)

    # --- waiting rows ------------------------------------------------------------------------------------------------

    @property
    def oldest(self) -> int | None:
        """The offset of the oldest input record that this step has not passed on yet, or None."""
        return None

    @property
    def is_full(self) -> bool:
        """Whether the step should get no more rows until it has passed on some."""
        return False

    def drop(self) -> None:  # noqa: B027 - most steps have nothing to forget
        """Forget all records, because the task ends. Another worker may handle them again."""


class Junction(Step):
    """Passes on all rows, for example of merged streams."""

    is_undoable = is_repeatable = True

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self.pass_on(rows)
