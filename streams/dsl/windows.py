"""The description of windows and of what is made of them."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

from ottla.client import Codec, ConfigError
from ottla.client.durations import Duration
from ottla.client.serializers import codec_for

from ..arguments import duration_or_zero_ms
from ..state.codecs import BYTES
from ..state.steps import Fold, aggregating, counting, reducing
from ..steps.plain import KEY_BY, PROCESS
from ..steps.step import Step, TaskContext
from ..windows.fixed import CountedWindows, DeadlineWindows, FixedWindows
from ..windows.kinds import Calendar, CountedKind, FixedKind, SessionKind, Sliding, Until, WindowKind
from ..windows.sessions import SessionWindows
from ..windows.sliding import SlidingWindows
from ..windows.step import (
    CHANGES,
    ChangeOutput,
    FinalOutput,
    LateOutput,
    PeriodicChangeOutput,
    WindowOutput,
    WindowSpec,
    WindowView,
    after_numbers,
    window_keys,
)
from ..windows.top import pair_codec, ranking, window_of_final
from .aggregates import Aggregate, Field, Top, calculating
from .builder import UNKNOWN, Inferred, StepOptions, StreamTypes, inferred, on_error_with_store
from .graph import GraphNode

if TYPE_CHECKING:
    from .stream import Stream

K = TypeVar("K")
V = TypeVar("V")
W = TypeVar("W")

STEPS: dict[type, tuple[Callable[..., Step], int]] = {
    FixedKind: (FixedWindows, 0),
    Calendar: (FixedWindows, 0),
    Until: (DeadlineWindows, 2),
    SessionKind: (SessionWindows, 1),
    Sliding: (SlidingWindows, 0),
    CountedKind: (CountedWindows, 3),
}
"""For each kind, its step, and how many numbers its store has before each state."""
PERIODIC_MAX = 64
ALL = "all"
"""The key of windows over all keys."""


class Results(Generic[K, V, W]):
    """The results of windows. Choose when to get them. ``Record.window`` has the window of each result."""

    def __init__(
        self, source: "Stream[K, V]", name: str, spec: WindowSpec, kind: WindowKind, make: Callable[..., Step]
    ) -> None:
        self._source = source
        self._spec = spec
        self._kind = kind
        self._periodic = 0
        self._window = GraphNode(source._graph.name(name), lambda name, parts: make(name, parts, self._spec, kind))
        source._node.outputs.append(self._window)

    def final(self) -> "Stream[K, W]":
        """Return each result once, when its window closes. Its timestamp is the last millisecond of the window."""
        return self._port("final", FinalOutput)

    def changes(self, *, every: Duration = 0) -> "Stream[K, W]":
        """Return a result for each record and window, or with ``every`` the newest ones regularly by the wall clock.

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
            graph.place_store(changes, str(self._source._types.topic))
            self._spec = self._spec._replace(changes=changes)

    def top(
        self, store: str, n: int, *, by: Field = None, ties: bool = False, **options: Unpack[StepOptions]
    ) -> "Results[str, Any, list[tuple[K, W]]]":
        """Rank the final results of all keys: for each window, the ``n`` largest as pairs of key and result.

        ``by`` is a field or a function of a result. Equal ones are in the order of their encoded keys, and ``ties``
        keeps all that equal the last one. The ranking has the key "all".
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
        return Windowed(with_one_key(pairs, pair), kind._replace(grace_ms=0))._folded(store, fold, options, make=make)

    def late(self) -> "Stream[K, V]":
        """Return the records that came after the end of their windows, with their delay in ``ottla.streams.late``."""
        return self._port("late", LateOutput)

    def _port(self, what: str, make: Callable[[str, TaskContext], WindowOutput]) -> "Stream[Any, Any]":
        source = self._source
        value = source._types.value if make is LateOutput else inferred(self._spec.fold)
        node = GraphNode(source._graph.name(f"{what} {self._window.name}"), make)
        self._window.outputs.append(node)
        return source._behind(node, source._types._replace(value=value))


class Windowed(Generic[K, V]):
    """A stream whose records are collected in windows. Choose what to make of the values of each key."""

    def __init__(self, stream: "Stream[K, V]", kind: WindowKind) -> None:
        if type(kind) not in STEPS:
            raise ConfigError(f"{kind!r:.100} is no kind of window.", hint='Write window(tumbling("1m")).')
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
        """Calculate figures of the values of each key and window: ``agg("trend", n=Count(), mean=Mean("x"))``."""
        return self._folded(store, calculating(figures), {})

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
            name, window_keys(key), state, keeps_times=True, meaning=meaning, grouped=shown, contents=(key, fold.codec)
        )
        stream._graph.follows_time = True
        without_values, commutes = (
            without_values and not isinstance(kind, Until),
            isinstance(kind, FixedKind | Calendar),
        )
        placed = stream._placed((spec,), without_values=without_values, commutes=commutes and fold.counts)
        return Results(
            placed, str(options.get("name", name)), WindowSpec(spec, key, fold, on_error), kind, make or step
        )


def with_one_key(stream: "Stream[Any, Any]", value: Codec[Any] | None) -> "Stream[str, Any]":
    """Give all records the key ALL. ``value`` is the codec of their values."""
    return stream._then(KEY_BY, lambda _: ALL, {"name": "all keys"}, StreamTypes(None, codec_for(str), value))
