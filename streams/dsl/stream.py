"""The description of what happens to the records of a topic."""

from collections.abc import Awaitable, Callable, Iterable
from functools import partial
from typing import Any, Generic, NamedTuple, TypeVar, Unpack, overload

from ottla.client import Codec, ConfigError
from ottla.client.durations import Duration

from ..arguments import check_name, duration_ms
from ..errors import OnError
from ..state.codecs import store_codec
from ..state.steps import Fold, FoldStep, ProcessStep, aggregating, counting, reducing
from ..state.store import StoreSpec
from ..state.timers import TIMERS, TimedProcess, TimerView, timer_codecs
from ..steps.plain import FILTER, FLAT_MAP, FOR_EACH, KEY_BY, MAP, PROCESS, UserFunction
from ..steps.step import Junction
from ..windows.kinds import WindowKind
from .aggregates import Aggregate, calculating
from .builder import UNKNOWN, StepOptions, StreamBuilder, StreamTypes, inferred, on_error_with_store, step_name
from .graph import GraphNode
from .joins import JoinOptions, join
from .table import Table, keep_table
from .topic_codecs import TopicKind, codec_of_topic
from .windows import Windowed, with_one_key

K = TypeVar("K")
V = TypeVar("V")
W = TypeVar("W")
L = TypeVar("L")
U = TypeVar("U")


class StoreOf(NamedTuple, Generic[K, V]):
    """A store in the description of an application. Functions get a Store with its types."""

    spec: StoreSpec


class Stream(StreamBuilder, Generic[K, V]):
    """Records on their way from an input topic. Each method describes a next step, and returns its results.

    Functions get the value, and may be asynchronous. The order of the records always stays.
    """

    @overload
    def map(self, function: Callable[[V], Awaitable[W]], **options: Unpack[StepOptions]) -> "Stream[K, W]": ...

    @overload
    def map(self, function: Callable[[V], W], **options: Unpack[StepOptions]) -> "Stream[K, W]": ...

    def map(self, function: UserFunction, **options: Unpack[StepOptions]) -> "Stream[K, Any]":
        """Replace each value by the function's result."""
        return self._then(MAP, function, options, self._types._replace(value=UNKNOWN))

    def flat_map(
        self, function: Callable[[V], Iterable[W] | Awaitable[Iterable[W]]], **options: Unpack[StepOptions]
    ) -> "Stream[K, W]":
        """Replace each value by all results that the function returns or yields, perhaps none."""
        return self._then(FLAT_MAP, function, options, self._types._replace(value=UNKNOWN))

    def filter(self, function: Callable[[V], Any], **options: Unpack[StepOptions]) -> "Stream[K, V]":
        """Keep the records for which the function returns something true."""
        return self._then(FILTER, function, options, self._types)

    def for_each(self, function: Callable[[V], Any], **options: Unpack[StepOptions]) -> "Stream[K, V]":
        """Call the function for each value, and go on with the same records."""
        return self._then(FOR_EACH, function, options, self._types)

    def key_by(
        self,
        function: Callable[[V], L | Awaitable[L]],
        *,
        key: type[L] | Codec[L] | None = None,
        value: type[V] | Codec[V] | None = None,
        **options: Unpack[StepOptions],
    ) -> "Stream[L, V]":
        """Replace each key by the function's result.

        A store behind this step needs the types or codecs of the new keys and, except for ``count``, of the values. The
        records then pass a topic that brings all records of a key to one worker.
        """
        keys = UNKNOWN if key is None else store_codec(key, "key")
        values = self._types.value if value is None else store_codec(value)
        return self._then(KEY_BY, function, options, StreamTypes(None, keys, values))

    def repartition(self) -> "Stream[K, V]":
        """Keep the keys, but send the records through a repartition topic before the next store, as after ``key_by``.

        The store then does not depend on the partitions of the input.
        """
        return self._behind(self._node, self._types._replace(topic=None))

    def process(
        self,
        function: Callable[..., Iterable[Any] | None],
        *stores: StoreOf[Any, Any],
        on_time: Callable[..., Iterable[Any] | None] | None = None,
        **options: Unpack[StepOptions],
    ) -> "Stream[Any, Any]":
        """Call the function with each whole record, and go on with all that it yields or returns.

        A value keeps the record's key, time and headers. A Record replaces them: ``record._replace(value=...)``. The
        function also gets a Store for each of ``stores``, which ``App.store`` describes. It must be a plain one then.

        If the function yields ``record.at("5m")``, the function ``on_time`` gets the record five minutes later.
        """
        if on_time is not None and not stores:
            raise ConfigError("on_time needs a store.", hint="Describe one with app.store.")
        if not stores:
            return self._then(PROCESS, function, options, StreamTypes())
        for store in stores:
            if not isinstance(store, StoreOf):
                raise ConfigError(f"{store!r:.100} is not a store.", hint="Describe it with app.store.")
        specs = tuple(store.spec for store in stores)
        on_error = on_error_with_store("process", function, options)
        name = step_name(PROCESS, function, options)
        if on_time is None:
            make = partial(ProcessStep, function=function, specs=specs, on_error=on_error)
            return self._placed(specs)._with(name, make, StreamTypes(), specs)
        on_error_with_store("on_time", on_time, options)
        contents = self._codecs(f"{specs[0].name}{TIMERS}")
        shown = TimerView(self._types.key)
        timers = self._graph.add_store(
            f"{specs[0].name}{TIMERS}",
            *timer_codecs(*contents),
            keeps_times=True,
            meaning="timers",
            grouped=shown,
            contents=contents,
        )
        self._graph.follows_time = True
        placed = self._placed((*specs, timers))
        timed = partial(TimedProcess, function=function, on_time=on_time, specs=specs, timers=timers, on_error=on_error)
        return placed._with(name, timed, StreamTypes(), specs)

    @overload
    def join(
        self,
        other: Table[Any, U],
        function: Callable[[V, U], W],
        *,
        on: Callable[[V], Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    @overload
    def join(
        self,
        other: "Stream[K, U]",
        function: Callable[[V, U], W],
        *,
        within: Duration | None = None,
        window: WindowKind | None = None,
        grace: Duration = 0,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    def join(self, other: Any, function: Any, **options: Any) -> "Stream[Any, Any]":
        """Combine each value with its partner in a table, or with those in another stream that are close in time.

        A table has the partner of the same key, as it was at the record's time. If the table is everywhere, ``on``
        returns the partner's key. A stream's partners have the same key, and a time at most ``within`` away, which
        may be "forever", or in the same tumbling or calendar ``window``. Records without a value are dropped.

        ``name`` names the topics and stores of the join. It is only needed if the keys were changed before.
        """
        return join(self, other, function, (False, False), _join_options(options))

    @overload
    def left_join(
        self,
        other: Table[Any, U],
        function: Callable[[V, U | None], W],
        *,
        on: Callable[[V], Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    @overload
    def left_join(
        self,
        other: "Stream[K, U]",
        function: Callable[[V, U | None], W],
        *,
        within: Duration | None = None,
        window: WindowKind | None = None,
        grace: Duration = 0,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    def left_join(self, other: Any, function: Any, **options: Any) -> "Stream[Any, Any]":
        """Do the same as ``join``, but keep values without a partner. The function then gets None.

        With another stream, their results come once no partner can come any more.
        """
        return join(self, other, function, (True, False), _join_options(options))

    def outer_join(
        self,
        other: "Stream[K, U]",
        function: Callable[[V | None, U | None], W],
        *,
        within: Duration | None = None,
        window: WindowKind | None = None,
        grace: Duration = 0,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]":
        """Do the same as ``left_join``, but keep the values of both streams."""
        if isinstance(other, Table):  # type: ignore[unreachable]  # a program without type checks may give one
            raise ConfigError("a table cannot have rows without a record.", hint="Use left_join.")
        return join(self, other, function, (True, True), JoinOptions(None, within, grace, name, on_error, window))

    def table(
        self,
        store: str,
        *,
        history: Duration | None = None,
        ttl: Duration | None = None,
        value: type[V] | Codec[V] | None = None,
    ) -> Table[K, V]:
        """Keep the newest value of each key in ``store``, as a table for other streams. See App.table.

        ``value`` is the type or codec of the values, which is needed after a step such as ``map``.
        """
        types = self._types if value is None else self._types._replace(value=store_codec(value))
        return keep_table(
            self._behind(self._node, types), store, 0 if history is None else duration_ms("history", history), ttl
        )

    def merge(self, *others: "Stream[K, V]") -> "Stream[K, V]":
        """Return one stream with the records of this one and the others."""
        merged = Stream[K, V](
            self._graph, GraphNode(self._graph.name("merge"), Junction), self._types._replace(topic=None)
        )
        for stream in (self, *others):
            if not isinstance(stream, Stream) or stream._graph is not self._graph:
                raise ConfigError(f"{stream!r:.100} is not a stream of this application.")
            stream._node.outputs.append(merged._node)
        return merged

    def to(self, topic: str, *, key: TopicKind[K] | None = None, value: TopicKind[V] | None = None) -> None:
        """Send all records to a topic. They keep their time and headers, and the key decides the partition.

        ``key`` and ``value`` are types or codecs, as those of a producer. By default each object's type chooses the
        codec. Keys or values that it cannot encode are errors of this step.
        """
        check_name("topic", topic)
        keys = None if key is None else codec_of_topic(key, topic, "key")
        values = None if value is None else codec_of_topic(value, topic, "value")
        self._send_to(topic, keys, values)

    # --- state -------------------------------------------------------------------------------------------------------

    def count(self, store: str, *, ttl: Duration | None = None, **options: Unpack[StepOptions]) -> "Stream[K, int]":
        """Count the records of each key in ``store``, and go on with the new counts.

        With ``ttl``, a key begins anew after so long without a record, in event time. See App.store.
        """
        return self._folded(store, counting(), options, ttl, without_values=True)

    def reduce(
        self,
        store: str,
        function: Callable[[V, V], V],
        *,
        value: type[V] | Codec[V],
        ttl: Duration | None = None,
        **options: Unpack[StepOptions],
    ) -> "Stream[K, V]":
        """Combine all values of each key: ``function`` gets the result so far and the next value.

        ``value`` is the type or codec of the results in ``store``. The stream goes on with each new result.
        """
        on_error_with_store("reduce", function, options)
        return self._folded(store, reducing(function, value), options, ttl)

    def aggregate(
        self,
        store: str,
        initial: Callable[[], W],
        function: Callable[[W, V], W],
        *,
        value: type[W] | Codec[W] | None = None,
        ttl: Duration | None = None,
        **options: Unpack[StepOptions],
    ) -> "Stream[K, W]":
        """Combine all values of each key, beginning with ``initial()``.

        ``value`` is the type or codec of the results in ``store``, by default ``initial`` itself.
        """
        on_error_with_store("aggregate", function, options)
        return self._folded(store, aggregating(initial, function, None, value), options, ttl)

    def agg(self, store: str, /, **figures: Aggregate | Duration | None) -> "Stream[K, dict[str, Any]]":
        """Calculate figures of all values of each key: ``agg("sales", n=Count(), most=Max("amount"))``.

        ``ttl="1d"`` is the option of ``count``. With a figure as its value, ``ttl`` is a name like any other.
        """
        given: dict[str, Any] = figures
        ttl = None if isinstance(given.get("ttl"), Aggregate) else given.pop("ttl", None)
        return self._folded(store, calculating(given), {}, ttl)

    def window(self, kind: WindowKind) -> Windowed[K, V]:
        """Collect the records of each key in windows: ``window(tumbling("1m")).count("views").final()``."""
        return Windowed(self, kind)

    def window_all(self, kind: WindowKind, *, value: type[V] | Codec[V] | None = None) -> Windowed[str, V]:
        """Collect the records of all keys in windows, in one task. Results and queries have the key "all".

        ``value`` is the type or codec of the values, which is needed after a step such as ``map``.
        """
        return Windowed(with_one_key(self, self._types.value if value is None else store_codec(value)), kind)

    def _folded(
        self, name: str, fold: Fold, options: StepOptions, ttl: Duration | None, *, without_values: bool = False
    ) -> "Stream[K, Any]":
        on_error = on_error_with_store("a step with a store", fold.add, options)
        spec = self._graph.add_store(
            name, self._key_codec(name), fold.codec, result=fold.result, meaning=fold.name, ttl=ttl
        )
        placed = self._placed((spec,), without_values=without_values, commutes=fold.counts and not spec.ttl_ms)
        make = partial(FoldStep, spec=spec, fold=fold, on_error=on_error)
        return placed._with(
            options.get("name", f"store {name}"), make, placed._types._replace(value=inferred(fold)), (spec,)
        )


def _join_options(given: dict[str, Any]) -> JoinOptions:
    known: dict[str, Any] = dict.fromkeys(JoinOptions._fields) | {"grace": 0}
    if unknown := set(given) - set(known):
        raise ConfigError(f"join has no option {min(unknown)}.", hint=f"It has {', '.join(sorted(known))}.")
    return JoinOptions(**(known | given))
