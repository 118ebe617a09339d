"""Stream, as KStream in Kafka Streams.

Each method adds nodes and stores to the application's topology (``graph``), and returns an object for the next call.
Nothing runs here: a node holds a factory from which each task creates its own step. Tables, joins and windows have
modules of their own, which import Stream only for annotations.
"""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from typing import Any, Literal, NamedTuple, TypeVar, Unpack, overload

from ottla.client import Codec, ConfigError
from ottla.common.durations import Duration
from ottla.common.streams_topics import REPARTITION_SUFFIX

from ..arguments import check_name, duration_ms
from ..errors import OnError
from ..joins.global_table import GlobalTableSpec
from ..state.codecs import BYTES, ExactCodec, format_of, is_same_type, store_codec
from ..state.own_bytes import OwnBytes
from ..state.steps import Fold, FoldStep, KeyEncodeStep, KeyRestoreStep, ProcessStep, aggregating, counting, reducing
from ..state.store import StoreSpec
from ..state.timers import TIMERS, TimedProcess, TimerView, timer_codecs
from ..steps.plain import FILTER, FLAT_MAP, FOR_EACH, KEY_BY, MAP, PROCESS, StepOperation, UserFunction
from ..steps.send import OwnBytesSendStep, RepartitionSendStep, SendStep
from ..steps.source import InputTopic, SourceStep
from ..steps.step import Junction, Step, TaskContext
from ..windows.kinds import WindowKind
from ..windows.late_values import KeysOnlyStep, LateValues
from .aggregates import Aggregate, aggregates_fold
from .joins import JoinOptions, join, join_options
from .options import UNKNOWN, StepOptions, StreamTypes, inferred, on_error_with_store, step_maker, step_name
from .tables import GroupedTable, Table, keep_table
from .topic_codecs import TopicKind, codec_of_topic, for_stores, own_bytes_of
from .topology import SourceNode, Topology, TopologyNode
from .windows import Results, Windowed, with_one_key

__all__ = ["GroupedTable", "Results", "StoreOf", "Stream", "Table", "Windowed", "read_global_table", "read_topic"]

W = TypeVar("W")
L = TypeVar("L")
U = TypeVar("U")


class StoreOf[K, V](NamedTuple):
    """A typed reference to a store of the topology. A function of ``process`` gets a Store with the same types."""

    spec: StoreSpec


class Stream[K, V]:
    """A stream of records, as a KStream. Most methods add a step, and return the stream of its results.

    Functions get the value. Except in joins and steps with stores, they may be asynchronous; records keep their order.
    """

    def __init__(self, graph: Topology, node: TopologyNode, types: StreamTypes, own: OwnBytes | None = None) -> None:
        self._graph = graph
        self._node = node
        self._types = types
        self._own = own

    @overload
    def map(self, function: Callable[[V], Awaitable[W]], **options: Unpack[StepOptions]) -> "Stream[K, W]": ...

    @overload
    def map(self, function: Callable[[V], W], **options: Unpack[StepOptions]) -> "Stream[K, W]": ...

    def map(self, function: UserFunction, **options: Unpack[StepOptions]) -> "Stream[K, Any]":
        """Replace each value by the function's result.

        Example:

            app.stream("lines", value=str).map(len).to("lengths")
        """
        return self._then(MAP, function, options, self._types._replace(value=UNKNOWN))

    def flat_map(
        self, function: Callable[[V], Iterable[W] | Awaitable[Iterable[W]]], **options: Unpack[StepOptions]
    ) -> "Stream[K, W]":
        """Replace each value by all results that the function returns or yields, perhaps none.

        Example:

            app.stream("lines", value=str).flat_map(str.split).to("words")
        """
        return self._then(FLAT_MAP, function, options, self._types._replace(value=UNKNOWN))

    def filter(self, function: Callable[[V], Any], **options: Unpack[StepOptions]) -> "Stream[K, V]":
        """Keep the records for which the function returns something true.

        Example:

            app.stream("lines", value=str).filter(lambda line: "tea" in line).to("about-tea")
        """
        return self._then(FILTER, function, options, self._types)

    def for_each(self, function: Callable[[V], Any], **options: Unpack[StepOptions]) -> "Stream[K, V]":
        """Call the function for each value, and forward the records unchanged."""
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

        A downstream store needs the types or codecs of the new keys and, except for ``count``, of the values. The
        records then pass a repartition topic, so that all records of a key reach one worker.

        Example:

            app.stream("lines", value=str).key_by(str.lower, key=str).count("repeats").to("line-counts")
        """
        keys = UNKNOWN if key is None else store_codec(key, "key")
        typed = self._typed(value)
        return typed._then(KEY_BY, function, options, StreamTypes(None, keys, typed._types.value))

    def repartition(self) -> "Stream[K, V]":
        """Keep the keys, but send the records through a repartition topic before the next store, as after ``key_by``.

        The store then does not depend on how the input topic is partitioned, or on its number of partitions.
        """
        return Stream(self._graph, self._node, self._types._replace(topic=None), self._own)

    def process(
        self,
        function: Callable[..., Iterable[Any] | None],
        *stores: StoreOf[Any, Any],
        on_time: Callable[..., Iterable[Any] | None] | None = None,
        **options: Unpack[StepOptions],
    ) -> "Stream[Any, Any]":
        """Call the function with each whole record, and forward everything that it yields, or returns in a list.

        A result keeps the input's key, time and headers, unless it is a Record: ``record._replace(key=...)``. The
        function also gets a Store for each of ``stores``, which ``App.store`` describes. It must be synchronous then.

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
            return self._partitioned(specs)._with(name, make, StreamTypes(), specs, may_mask=True)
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
            records=contents[1],
        )
        self._graph.follows_time = True
        partitioned = self._partitioned((*specs, timers))
        timed = partial(TimedProcess, function=function, on_time=on_time, specs=specs, timers=timers, on_error=on_error)
        return partitioned._with(name, timed, StreamTypes(), specs, may_mask=True)

    @overload
    def join(
        self,
        other: "Table[Any, U]",
        function: Callable[[V, U], W],
        *,
        on: Callable[[V], Any] | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
        unmatched: Literal["dead_letter", "drop"] = "dead_letter",
    ) -> "Stream[K, W]": ...

    @overload
    def join(
        self,
        other: "Stream[K, U]",
        function: Callable[[V, U], W],
        *,
        within: Duration | None = None,
        window: WindowKind | None = None,
        grace: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    def join(self, other: Any, function: Any, **options: Any) -> "Stream[Any, Any]":
        """Combine each value with its match in a table, or with those in another stream that are close in time.

        In a table, the match is the key's value as of the record's timestamp; without ``history``, a record that is out
        of order may find a newer one. A global table has its current values, and ``on`` returns the key to look up. In
        a stream, matches have the same key, and are either at most ``within`` apart (which may be "forever") or in the
        same tumbling or calendar ``window``. Records without a value are dropped.

        A record that finds no row in a table becomes a dead letter, since its row may arrive just after it. With
        ``unmatched="drop"`` it is only counted. A duration for ``within`` needs a ``grace``, as a window does.

        ``name`` names the topics and stores of the join. It is needed for a second join of the same two streams, and
        if the join must repartition, as after ``key_by``, ``process`` or ``merge``. A global table needs none.

        Example:

            sales = app.stream("sales", key=str, value=int)
            prices = app.table("prices", key=str, value=int)
            sales.join(prices, lambda count, price: count * price).to("bills")
        """
        return join(self, other, function, (False, False), join_options(options))

    @overload
    def left_join(
        self,
        other: "Table[Any, U]",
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
        grace: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]": ...

    def left_join(self, other: Any, function: Any, **options: Any) -> "Stream[Any, Any]":
        """Do the same as ``join``, but keep values without a match. The function then gets None.

        With another stream, the result for an unmatched value is emitted once no match can arrive any more.
        """
        return join(self, other, function, (True, False), join_options(options))

    def outer_join(
        self,
        other: "Stream[K, U]",
        function: Callable[[V | None, U | None], W],
        *,
        within: Duration | None = None,
        window: WindowKind | None = None,
        grace: Duration | None = None,
        name: str | None = None,
        on_error: OnError | None = None,
    ) -> "Stream[K, W]":
        """Do the same as ``left_join``, but keep the unmatched values of both streams. ``other`` cannot be a table."""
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
    ) -> "Table[K, V]":
        """Keep the newest value of each key in ``store``, as a table for other streams. See App.table.

        ``value`` is the type or codec of the values, which is needed after a step such as ``map``.
        """
        history_ms = 0 if history is None else duration_ms("history", history)
        return keep_table(self._typed(value), store, history_ms, ttl)

    def merge(self, *others: "Stream[K, V]") -> "Stream[K, V]":
        """Return one stream with the records of this one and the others."""
        merged = Stream[K, V](
            self._graph, TopologyNode(self._graph.name("merge"), Junction), self._types._replace(topic=None)
        )
        for stream in (self, *others):
            if not isinstance(stream, Stream) or stream._graph is not self._graph:
                raise ConfigError(f"{stream!r:.100} is not a stream of this application.")
            stream._node.outputs.append(merged._node)
        return merged

    def to(self, topic: str, *, key: TopicKind[K] | None = None, value: TopicKind[V] | None = None) -> None:
        """Send all records to a topic. They keep their headers, and their time if the topic accepts it.

        ``key`` and ``value`` are types or codecs, as those of a producer. By default each object's type chooses the
        codec. Keys or values that it cannot encode are errors of this step. The key decides the partition.
        """
        check_name("topic", topic)
        keys = None if key is None else codec_of_topic(key, topic, "key")
        values = None if value is None else codec_of_topic(value, topic, "value")
        self._send_to(topic, keys, values)

    # --- state -------------------------------------------------------------------------------------------------------

    def count(self, store: str, *, ttl: Duration | None = None, **options: Unpack[StepOptions]) -> "Stream[K, int]":
        """Count the records of each key in ``store``, and emit each new count.

        With ``ttl``, the count of a key restarts after that much event time without a record. See App.store.

        Example:

            sales = app.stream("sales", key=str, value=int)
            sales.count("counts").to("sales-by-product")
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

        ``value`` is the type or codec of the results in ``store``. Each new result is emitted.

        Example:

            sales = app.stream("sales", key=str, value=int)
            sales.reduce("largest", max, value=int).to("largest-sales")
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
        """Aggregate all values of each key: ``agg("sales", n=Count(), most=Max("amount"))``.

        ``ttl="1d"`` works as in ``count``. But ``ttl=Max(...)``, or another aggregate, defines a result named "ttl".

        Example:

            sales = app.stream("sales", key=str, value=int)
            sales.agg("statistics", sales=Count(), mean=Mean()).to("sales-statistics")
        """
        given: dict[str, Any] = figures
        ttl = None if isinstance(given.get("ttl"), Aggregate) else given.pop("ttl", None)
        return self._folded(store, aggregates_fold(given), {}, ttl)

    def window(self, kind: WindowKind) -> "Windowed[K, V]":
        """Collect the records of each key in windows: ``window(tumbling("1m", grace="10s")).count("n").final()``.

        Example:

            sales = app.stream("sales", key=str, value=int)
            minutes = sales.window(tumbling("1m", grace="10s"))
            minutes.count("counts").final().to("sales-per-minute")
        """
        return Windowed(self, kind)

    def window_all(self, kind: WindowKind, *, value: type[V] | Codec[V] | None = None) -> "Windowed[str, V]":
        """Collect the records of all keys in windows, in one task. Results and queries have the key "all".

        ``value`` is the type or codec of the values, which is needed after a step such as ``map``.
        """
        return Windowed(with_one_key(self, self._types.value if value is None else store_codec(value)), kind)

    # --- building the topology ---------------------------------------------------------------------------------------

    def _folded(
        self, name: str, fold: Fold, options: StepOptions, ttl: Duration | None, *, without_values: bool = False
    ) -> "Stream[K, Any]":
        on_error = on_error_with_store("a step with a store", fold.add, options)
        spec = self._graph.add_store(
            name,
            self._key_codec(name),
            fold.codec,
            result=fold.result,
            meaning=fold.name,
            arguments=fold.arguments,
            ttl=ttl,
            records=fold.records,
        )
        partitioned = self._partitioned(
            (spec,), without_values=without_values, commutes=fold.counts and not spec.ttl_ms
        )
        make = partial(FoldStep, spec=spec, fold=fold, on_error=on_error)
        return partitioned._with(
            options.get("name", f"store {name}"), make, partitioned._types._replace(value=inferred(fold)), (spec,)
        )

    def _at(self, node: TopologyNode, types: StreamTypes) -> "Stream[Any, Any]":
        """Return the stream of the records that another node of this topology emits."""
        return Stream(self._graph, node, types)

    @property
    def _own_in_stores(self) -> OwnBytes | None:
        """How a store keeps the records' own bytes. A repartition topic before it already has them in that form."""
        if self._own is None or self._types.topic is not None:
            return self._own
        return own_bytes_of(self._types.value, self._types.value, may_differ=False)

    def _typed(self, value: Any) -> "Stream[K, V]":
        """Return this stream with the type or codec ``value`` for its values. None keeps the known one."""
        if value is None or is_same_type(codec := store_codec(value), self._types.value):
            return self
        return self._at(self._node, self._types._replace(value=codec))

    def _then(
        self, operation: StepOperation, function: Any, options: StepOptions, types: StreamTypes
    ) -> "Stream[Any, Any]":
        name, make = step_name(operation, function, options), step_maker(operation, function, options)
        stream = self._with(name, make, types, may_mask=operation is not FILTER)  # for_each may change a value in place
        if self._own is not None and operation in (FILTER, FOR_EACH, KEY_BY):
            stream._own = self._own._replace(may_differ=True)
        return stream

    def _with(
        self,
        name: str,
        make: Callable[[str, TaskContext], Step],
        types: StreamTypes,
        uses: Sequence[StoreSpec] = (),
        *,
        may_mask: bool = False,
    ) -> "Stream[Any, Any]":
        node = TopologyNode(self._graph.name(name), make, may_mask=may_mask)
        self._graph.expire_behind(node, uses)
        self._node.outputs.append(node)
        return Stream(self._graph, node, types)

    def _key_codec(self, store: str) -> Codec[Any] | None:
        if self._types.key is UNKNOWN:
            raise ConfigError(f"the store {store} needs the type of its keys.", hint="Give it to key_by(..., key=str).")
        return self._types.key

    def _codecs(self, store: str) -> tuple[Codec[Any] | None, Codec[Any] | None]:
        _, key, value = self._types
        if key is UNKNOWN or value is UNKNOWN:
            missing = "keys" if key is UNKNOWN else "values"
            raise ConfigError(
                f"the store {store} needs the type of the {missing}.",
                hint="Give it to the step before: key_by(function, key=str, value=Order).",
            )
        return key, value

    def _partitioned(
        self,
        specs: Sequence[StoreSpec],
        *,
        without_values: bool = False,
        commutes: bool = False,
        own: OwnBytes | None = None,
        late: LateValues | None = None,
    ) -> "Stream[Any, Any]":
        """Return this stream partitioned by key, and connect the stores ``specs`` to its subtopology.

        If that needs a repartition topic, ``without_values`` writes only the keys to it, and ``commutes`` skips the
        merge of its records in event-time order, because the order does not affect the results. With ``own``,
        the topic gets the records' own bytes. ``late`` is for the values of a window's late records.
        """
        self._graph.order_before(self._node)
        partitioned: Stream[Any, Any] = self
        if self._types.topic is None:
            partitioned = self._repartitioned(
                specs[0].name, without_values=without_values, commutes=commutes, own=own, late=late
            )
        assert partitioned._types.topic is not None
        for spec in specs:
            self._graph.connect_store(spec, partitioned._types.topic)
        return Stream(partitioned._graph, partitioned._node, partitioned._types)

    def _repartitioned(
        self,
        name: str,
        *,
        without_values: bool = False,
        commutes: bool = False,
        own: OwnBytes | None = None,
        late: LateValues | None = None,
    ) -> "Stream[Any, Any]":
        key, value = (self._types.key, None) if without_values else self._codecs(name)
        topic, stream = f"{self._graph.app}-{name}{REPARTITION_SUFFIX}", self
        if without_values:
            key = self._key_codec(name)
            stream = self._with(f"keys for {name}", partial(KeysOnlyStep, topic=topic, late=late), self._types)
        self._graph.order_before(self._node)
        self._graph.repartition_topics.append(topic)
        self._graph.formats[topic] = format_of(key), "" if without_values else format_of(value)
        if not commutes:
            self._graph.order(topic)
        written = (value or BYTES) if own is None else own.codec_for(name)
        step = RepartitionSendStep if own is None else OwnBytesSendStep
        if not isinstance(key, ExactCodec):
            stream._send_to(topic, key or BYTES, written, step)
            return read_topic(self._graph, InputTopic(topic, key, value))
        make = partial(KeyEncodeStep, codec=key, meets_input=partial(self._graph.is_joined_with_input, topic))
        stream = stream._with(f"encode keys for {name}", make, self._types)
        stream._send_to(topic, BYTES, written, step)
        read = read_topic(self._graph, InputTopic(topic, key, value))
        return read._with(f"restore keys for {name}", partial(KeyRestoreStep, codec=key), read._types)

    def _send_to(
        self, topic: str, key: Codec[Any] | None, value: Codec[Any] | None, kind: type[SendStep] = SendStep
    ) -> None:
        self._graph.codecs += [key, value]
        make = partial(kind, topic=topic, key=key, value=value)
        self._node.outputs.append(TopologyNode(self._graph.name(f"to {topic}"), make, target=topic))


def read_topic(graph: Topology, given: InputTopic) -> "Stream[Any, Any]":
    """Return a stream of all records in a topic."""
    make = partial(SourceStep, given=given, is_repartition=given.topic in graph.repartition_topics)
    source = SourceNode(graph.name(f"stream {given.topic}"), make, topic=given.topic)
    graph.sources.append(source)
    graph.disorder_ms = max(graph.disorder_ms, given.disorder_ms)
    graph.codecs += [given.key, given.value]
    types = StreamTypes(given.topic, for_stores(given.key, "key"), for_stores(given.value, "value"))
    return Stream(graph, source, types, own_bytes_of(given.value, types.value, may_differ=given.time is not None))


def read_global_table(graph: Topology, spec: GlobalTableSpec) -> Table[Any, Any]:
    """Add a global table, of which each worker reads all partitions."""
    if spec.topic in graph.global_tables:
        raise ConfigError(f"there are two global tables of the topic {spec.topic}.", hint="Use the first one.")
    graph.global_tables[spec.topic] = spec
    graph.codecs += [spec.key, spec.value]
    types = StreamTypes(None, for_stores(spec.key, "key"), for_stores(spec.value, "value"))
    return Table(
        graph,
        partial(Stream, graph),
        spec.topic,
        types,
        lambda context: context.global_tables[spec.topic],
        None,
        global_topic=spec.topic,
    )
