"""Windowed and Results, whose methods add a windowed aggregation and its outputs to the topology."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, Unpack

from ottla.client import Codec, ConfigError
from ottla.client.spi.records import codec_for
from ottla.common.durations import Duration

from ..arguments import duration_or_zero_ms
from ..state.codecs import BYTES
from ..state.steps import Fold, aggregating, counting, reducing
from ..steps.plain import KEY_BY, PROCESS
from ..steps.step import Step, TaskContext
from ..windows.fixed import CountedWindows, DeadlineWindows, FixedWindows
from ..windows.kinds import Calendar, CountedKind, FixedKind, SessionKind, Sliding, Until, WindowKind
from ..windows.late_values import LateValues, LateValuesOutput
from ..windows.sessions import SessionWindows
from ..windows.sliding import SlidingWindows
from ..windows.step import (
    CHANGES,
    ChangeOutput,
    FinalOutput,
    PeriodicChangeOutput,
    WindowOutput,
    WindowSpec,
    WindowView,
    after_numbers,
    window_keys,
)
from ..windows.top import pair_codec, ranking, window_of_final
from .aggregates import Aggregate, Field, Top, aggregates_fold
from .options import UNKNOWN, Inferred, StepOptions, StreamTypes, inferred, on_error_with_store
from .topology import TopologyNode

if TYPE_CHECKING:
    from .stream import Stream


W = TypeVar("W")


STEPS: dict[type, tuple[Callable[..., Step], int]] = {
    FixedKind: (FixedWindows, 0),
    Calendar: (FixedWindows, 0),
    Until: (DeadlineWindows, 2),
    SessionKind: (SessionWindows, 1),
    Sliding: (SlidingWindows, 0),
    CountedKind: (CountedWindows, 3),
}
"""For each kind of window: its step, and how many integers, such as times, precede the state in a stored value."""
PERIODIC_MAX = 64
ALL = "all"
"""The key of windows over all keys."""


class Results[K, V, W]:
    """The results of a windowed aggregation. Its methods choose when to emit. ``Record.window`` has their window."""

    def __init__(
        self,
        source: "Stream[K, V]",
        name: str,
        spec: WindowSpec,
        kind: WindowKind,
        make: Callable[..., Step],
        late: LateValues,
        *,
        without_values: bool = False,
    ) -> None:
        self._source = source
        self._late = late
        self._without_values = without_values  # whether the repartition topic before the window has only keys
        self._spec = spec
        self._kind = kind
        self._periodic = 0
        self._window = TopologyNode(
            source._graph.name(name), lambda name, context: make(name, context, self._spec, kind)
        )
        source._node.outputs.append(self._window)
        if not isinstance(kind, CountedKind):
            source._graph.graces_ms[self._window.name] = kind.grace_ms

    def final(self) -> "Stream[K, W]":
        """Emit each result once, when its window closes. Its timestamp is 1 ms before the window's end."""
        return self._port("final", FinalOutput)

    def changes(self, *, every: Duration = 0) -> "Stream[K, W]":
        """Emit the updated result of a window for each of its records.

        With ``every``, emit only the newest results of changed windows, at that interval of wall-clock time.

        The timestamp of a result is that of the newest record in its window.
        """
        every_ms = duration_or_zero_ms("every", every)
        if every_ms or isinstance(self._kind, FixedKind | Calendar):  # the other kinds know their newest record
            self._track_changes()
        if not every_ms:
            return self._port("changes", ChangeOutput)
        if self._periodic == PERIODIC_MAX:
            raise ConfigError(f"a window has more than {PERIODIC_MAX} changes(every=).", hint="Branch one of them.")
        bit, self._periodic = 1 << self._periodic, self._periodic + 1
        return self._port(
            "changes", partial(PeriodicChangeOutput, store=self._spec.store.name, every_ms=every_ms, bit=bit)
        )

    def _track_changes(self) -> None:
        if self._spec.changes is None:
            graph, store = self._source._graph, self._spec.store
            changes = graph.add_store(
                f"{store.name}-window-changes", store.key, CHANGES, keeps_times=True, meaning="changes of windows"
            )
            graph.connect_store(changes, str(self._source._types.topic))
            self._spec = self._spec._replace(changes=changes)

    def top(
        self, store: str, n: int, *, by: Field = None, ties: bool = False, **options: Unpack[StepOptions]
    ) -> "Results[str, Any, list[tuple[K, W]]]":
        """Rank the final results of all keys: for each window, the ``n`` largest as pairs of key and result.

        ``by`` is a field or a function of a result. Equal results are ordered by their encoded keys, and ``ties``
        also keeps all results that equal the ``n``-th. The ranking has the key "all".
        """
        kind, key = self._kind, self._spec.key or BYTES
        if not isinstance(kind, FixedKind | Calendar):
            raise ConfigError("top needs windows that all keys share.", hint="Use tumbling, hopping or calendar.")
        pair = pair_codec(key, inferred(self._spec.fold))
        fold = ranking(Top(n, by, ties=ties), key, pair)
        pairs = self.final()._then(
            PROCESS, lambda record: [(record.key, record.value)], {"name": f"pairs for {store}"}, StreamTypes()
        )
        make = partial(FixedWindows, starts_of=window_of_final(kind))
        ranked = Windowed(with_one_key(pairs, pair), kind._replace(grace_ms=0))._folded(store, fold, options, make=make)
        del self._source._graph.graces_ms[ranked._window.name]  # final results are never late
        return ranked

    def late(self) -> "Stream[K, V]":
        """Return the records that arrived after one of their windows had closed. They then become no dead letters.

        The header ``ottla.streams.late`` has a lower bound for the milliseconds by which each was behind the watermark.
        """
        self._late.are_wanted = True
        late = self._port("late", partial(LateValuesOutput, late=self._late))
        types = self._source._types
        return late._at(late._node, types._replace(value=self._late) if self._without_values else types)

    def _port(self, what: str, make: Callable[[str, TaskContext], WindowOutput]) -> "Stream[Any, Any]":
        source = self._source
        value = inferred(self._spec.fold)
        node = TopologyNode(source._graph.name(f"{what} {self._window.name}"), make)
        self._window.outputs.append(node)
        return source._at(node, source._types._replace(value=value))


class Windowed[K, V]:
    """A windowed stream. Its methods choose how the values of each key and window are aggregated."""

    def __init__(self, stream: "Stream[K, V]", kind: WindowKind) -> None:
        if type(kind) not in STEPS:
            raise ConfigError(f"{kind!r:.100} is no kind of window.", hint='Write window(tumbling("1m", grace="10s")).')
        self._stream = stream
        self._kind = kind

    def count(self, store: str, **options: Unpack[StepOptions]) -> Results[K, V, int]:
        """Count the records of each key and window in ``store``."""
        value = self._stream._types.value
        return self._folded(store, counting(), options, without_values=value is UNKNOWN or isinstance(value, Inferred))

    def reduce(
        self, store: str, function: Callable[[V, V], V], *, value: type[V] | Codec[V], **options: Unpack[StepOptions]
    ) -> Results[K, V, V]:
        """Combine all values of each key and window. See Stream.reduce."""
        return self._folded(store, reducing(function, value), options)

    def aggregate(
        self,
        store: str,
        initial: Callable[[], W],
        function: Callable[[W, V], W],
        *,
        merge: Callable[[W, W], W] | None = None,
        value: type[W] | Codec[W] | None = None,
        **options: Unpack[StepOptions],
    ) -> Results[K, V, W]:
        """Combine all values of each key and window, beginning with ``initial()``. See Stream.aggregate.

        Sessions and sliding windows need ``merge``, which combines two results.
        """
        if merge is None and isinstance(self._kind, SessionKind | Sliding):
            raise ConfigError("these windows need merge, a function of two results.", hint="Give merge=Visit.join.")
        return self._folded(store, aggregating(initial, function, merge, value), options)

    def agg(self, store: str, /, **figures: Aggregate) -> Results[K, V, dict[str, Any]]:
        """Aggregate the values of each key and window: ``agg("trend", n=Count(), mean=Mean("x"))``."""
        return self._folded(store, aggregates_fold(figures), {})

    def _folded(
        self,
        name: str,
        fold: Fold,
        options: StepOptions,
        *,
        without_values: bool = False,
        make: Callable[..., Step] | None = None,
    ) -> Results[K, V, Any]:
        on_error = on_error_with_store("a window", fold.add, options)
        stream, kind = self._stream, self._kind
        step, numbers = STEPS[type(kind)]
        state = after_numbers(fold.codec, numbers) if numbers else fold.codec
        key, meaning = stream._key_codec(name), f"{fold.name} in {kind.meaning}"
        shown = WindowView(key, kind, fold)
        spec = stream._graph.add_store(
            name,
            window_keys(key),
            state,
            keeps_times=True,
            meaning=meaning,
            arguments=fold.arguments,
            grouped=shown,
            contents=(key, fold.codec),
            records=fold.records,
        )
        stream._graph.follows_time = True
        without_values = without_values and stream._types.topic is None and not isinstance(kind, Until)
        commutes = isinstance(kind, FixedKind | Calendar) and fold.counts
        late = LateValues()
        partitioned = stream._partitioned(
            (spec,),
            without_values=without_values,
            commutes=commutes,
            late=None if isinstance(kind, CountedKind) else late,
        )
        label, window = str(options.get("name", name)), WindowSpec(spec, key, fold, on_error)
        return Results(partitioned, label, window, kind, make or step, late, without_values=without_values)


def with_one_key(stream: "Stream[Any, Any]", value: Codec[Any] | None) -> "Stream[str, Any]":
    """Give all records the key "all", so that one task aggregates them. ``value`` is the codec of their values."""
    return stream._then(KEY_BY, lambda _: ALL, {"name": "all keys"}, StreamTypes(None, codec_for(str), value))
