"""Table and GroupedTable, as KTable and KGroupedTable in Kafka Streams. Their methods add nodes to the topology."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, Unpack

from ottla.client import Codec, ConfigError
from ottla.common.durations import Duration

from ..awaitables import synchronous
from ..errors import OnError, check_on_error
from ..joins.grouping import Grouping, GroupStep, RegroupStep, reversible
from ..joins.steps import (
    ExpiringTableStep,
    ForeignKeyStep,
    Side,
    TableJoinStep,
    TableMapStep,
    TableStep,
    VersionedTableStep,
)
from ..joins.views import (
    FRAMING,
    VERSIONS,
    JoinedView,
    LatestView,
    MappedView,
    TableView,
    VersionedView,
    horizon_of,
    versions_codec,
)
from ..state.codecs import BYTES, store_codec
from ..state.steps import Fold, aggregating, counting, reducing
from ..state.store import StoreSpec
from ..steps.plain import FILTER, FLAT_MAP, MAP, PlainStep, StepOperation
from ..steps.step import Step, TaskContext
from ..windows.step import (
    after_numbers,
)
from .aggregates import Aggregate, aggregates_fold
from .options import UNKNOWN, StepOptions, StreamTypes, inferred, on_error_with_store, step_name
from .topology import Topology, TopologyNode

if TYPE_CHECKING:
    from .stream import Stream

W = TypeVar("W")
L = TypeVar("L")
U = TypeVar("U")


class Table[K, V]:
    """The latest value of each key of a topic, or a table derived from others, as a KTable. Streams can join it.

    ``view`` creates a task's view of it. ``node`` is the step that forwards its changes; a global table has none, and
    has ``global_topic`` instead. ``specs`` are the stores behind the view; the first store has all keys of the table.
    """

    def __init__(
        self,
        graph: Topology,
        stream_at: "Callable[[TopologyNode, StreamTypes], Stream[Any, Any]]",
        name: str,
        types: StreamTypes,
        view: Callable[[TaskContext], TableView],
        node: TopologyNode | None,
        specs: tuple[StoreSpec, ...] = (),
        global_topic: str = "",
    ) -> None:
        self.name = name
        self.graph = graph
        self._stream_at = stream_at
        self.types = types
        self.view = view
        self.node = node
        self.specs = specs
        self.global_topic = global_topic

    def changes(self) -> "Stream[K, V | None]":
        """Return the table's changes as a stream: each record has a key's new value, or None if it was removed."""
        make = partial(
            PlainStep, operation=FLAT_MAP, function=lambda change: [] if change.is_repeat else [change.after]
        )
        return self._behind(make)

    def _behind(self, make: Callable[[str, TaskContext], Step]) -> "Stream[K, Any]":
        if self.node is None:
            raise ConfigError(
                f"the table {self.name} is a global table, so no task owns its changes.",
                hint=f'Read the topic itself: app.stream("{self.global_topic}").',
            )
        node = TopologyNode(self.graph.name(f"changes of {self.name}"), make)
        self.node.outputs.append(node)
        return self._stream_at(node, self.types)

    def to(self, topic: str, *, key: type[K] | Codec[K] | None = None, value: type[V] | Codec[V] | None = None) -> None:
        """Send all changes to a topic, which should be compacted. See Stream.to."""
        changes: Stream[K, Any] = self.changes()
        changes.to(topic, key=key, value=value)

    def filter(
        self, function: Callable[[V], Any], *, store: str | None = None, **options: Unpack[StepOptions]
    ) -> "Table[K, V]":
        """Keep the values for which the function returns something true.

        A key whose new value is rejected is removed.

        With ``store``, the result is kept under this name, for queries. Otherwise each lookup calls the function.
        """
        table = self._mapped(FILTER, function, self.types, options)
        return table if store is None else keep_table(table._newest(), store, 0)

    def map(
        self,
        function: Callable[[V], W | None],
        *,
        value: type[W] | Codec[W] | None = None,
        store: str | None = None,
        **options: Unpack[StepOptions],
    ) -> "Table[K, W]":
        """Replace each value by the function's result. None removes the key. See ``filter`` for ``store``.

        ``value`` is the type or codec of the results, which a store needs.
        """
        types = self.types._replace(value=UNKNOWN if value is None else store_codec(value))
        table = self._mapped(MAP, function, types, options)
        return table if store is None else keep_table(table._newest(), store, 0)

    def _mapped(
        self, operation: StepOperation, function: Any, types: StreamTypes, options: StepOptions
    ) -> "Table[K, Any]":
        on_error, source = on_error_with_store(f"{operation.name} of a table", function, options), self.view
        plain = synchronous(function, f"{operation.name} of a table")
        mapping = plain if operation is MAP else lambda value: value if plain(value) else None

        def view(context: TaskContext) -> MappedView:
            return MappedView(source(context), mapping)

        name, node = str(options.get("name", f"{self.name}-{operation.name}")), None
        if self.node is not None:
            make = partial(TableMapStep, view=view, on_error=on_error)
            node = TopologyNode(
                self.graph.name(step_name(operation, function, options)), make, may_mask=operation is MAP
            )
            self.node.outputs.append(node)
        return Table(self.graph, self._stream_at, name, types, view, node, self.specs, self.global_topic)

    def _newest(self) -> "Stream[K, Any]":
        """Return the stream of each key's new current value. Out-of-order updates of older versions are left out."""
        make = partial(
            PlainStep, operation=FLAT_MAP, function=lambda change: [change.after] if change.is_newest else []
        )
        return self._behind(make)

    def group_by(
        self,
        function: Callable[[V], L | None],
        *,
        key: type[L] | Codec[L],
        value: type[V] | Codec[V] | None = None,
        **options: Unpack[StepOptions],
    ) -> "GroupedTable[L, V]":
        """Group the current values by the function's result, to count or aggregate each group. None means no group.

        ``key`` is the type or codec of the groups, and ``value`` that of the table's values if it is not known yet.
        """
        values = self.types.value if value is None else store_codec(value)
        return GroupedTable(self._newest(), function, store_codec(key, "key"), values, options)

    def join(
        self,
        other: "Table[Any, U]",
        function: Callable[[V, U], W],
        *,
        on: Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> "Table[K, W]":
        """Combine the values that have a match in another table.

        The match has the same key, or the foreign key that ``on`` returns. In that case the other table must be global:
        ``app.table(..., global_table=True)``.
        """
        return self._joined(other, function, on, on_error, keeps_all=False)

    def left_join(
        self,
        other: "Table[Any, U]",
        function: Callable[[V, U | None], W],
        *,
        on: Callable[[V], Any] | None = None,
        on_error: OnError | None = None,
    ) -> "Table[K, W]":
        """Do the same as ``join``, but keep values without a match. The function then gets None."""
        return self._joined(other, function, on, on_error, keeps_all=True)

    def _joined(
        self,
        other: "Table[Any, Any]",
        function: Callable[[Any, Any], Any],
        on: Callable[[Any], Any] | None,
        on_error: OnError | None,
        *,
        keeps_all: bool,
    ) -> "Table[K, Any]":
        check_partner(self.graph, other, on)
        function, on = synchronous(function, "join"), None if on is None else synchronous(on, "on")
        if on_error is not None:
            check_on_error(on_error)
        if self.node is None:
            raise ConfigError(f"the table {self.name} is a global table.", hint="Join the other table with it instead.")
        name = f"{self.name}-{other.name}"
        first_view, other_view = self.view, other.view

        def view(context: TaskContext) -> JoinedView:
            return JoinedView(first_view(context), other_view(context), function, on, keeps_all)

        types = self.types._replace(value=UNKNOWN)
        if other.node is None:
            if other.types.value is UNKNOWN:
                raise ConfigError(
                    f"the join {name} needs the type of the other table's values.", hint="Give map(..., value=str)."
                )
            partners = self.graph.add_store(f"{name}-join", self.types.key, other.types.value, meaning="partners")
            self.graph.connect_store(partners, str(self.types.topic))
            make = partial(
                ForeignKeyStep,
                view=view,
                global_topic=other.global_topic,
                first=self.specs[0],
                partners=partners,
                on_error=on_error,
            )
            node = TopologyNode(self.graph.name(f"join {name}"), make, may_mask=True)
            self.node.outputs.append(node)
            self.graph.follows_time = True  # the step polls for changes
            return Table(self.graph, self._stream_at, name, types, view, node, self.specs)
        self.graph.join(str(self.types.topic), str(other.types.topic))
        shared = bool({spec.name for spec in self.specs} & {spec.name for spec in other.specs})
        node = TopologyNode(
            self.graph.name(f"join {name}"),
            partial(TableJoinStep, view=view, share_a_store=shared, on_error=on_error),
            may_mask=True,
        )
        for table, is_first in ((self, True), (other, False)):
            side = TopologyNode(self.graph.name(f"{table.name} of {name}"), partial(Side, is_first=is_first), [node])
            assert table.node is not None
            table.node.outputs.append(side)
        return Table(self.graph, self._stream_at, name, types, view, node, (*self.specs, *other.specs))


def keep_table(stream: "Stream[Any, Any]", name: str, history_ms: int, ttl: Duration | None = None) -> Table[Any, Any]:
    """Materialize a stream as a table in the store ``name``. With ``history_ms``, old versions are kept that long."""
    if history_ms and ttl is not None:
        raise ConfigError("a table with history has no ttl.", hint="Leave out one of the two options.")
    graph = stream._graph
    key, value = stream._codecs(name)
    own = stream._own_in_stores
    stored, records = (value, value) if own is None else (own.codec_for(name), None)
    if history_ms:
        spec = graph.add_store(
            name,
            key,
            versions_codec(stored),
            result=lambda versions: versions[-1][1],
            meaning=VERSIONS,
            framing=FRAMING,
            contents=(key, value),
            records=records,
        )
    else:
        spec = graph.add_store(name, key, stored, meaning="table", ttl=ttl, records=records)
    graph.follows_time |= bool(history_ms)
    partitioned = stream._partitioned((spec,), own=stream._own)
    graph.tables.add(str(partitioned._types.topic))
    make: Callable[..., Step] = ExpiringTableStep if spec.ttl_ms else TableStep
    if history_ms:
        make = partial(VersionedTableStep, history_ms=history_ms)
    node = TopologyNode(graph.name(f"table {name}"), partial(make, spec=spec, keeps_records=own is not None))
    graph.expire_behind(node, (spec,))
    partitioned._node.outputs.append(node)

    def view(context: TaskContext) -> TableView:
        store = context.store(spec)
        return VersionedView(store, horizon_of(context, spec)) if history_ms else LatestView(store)

    return Table(graph, stream._at, name, partitioned._types, view, node, (spec,))


def check_partner(graph: Topology, other: object, on: object) -> None:
    """Validate the table ``other`` of a join: it must be in this topology, and be global if ``on`` is given."""
    if not isinstance(other, Table) or other.graph is not graph:
        raise ConfigError(f"{other!r:.100} is not a table of this application.", hint="Create one with app.table.")
    if on is not None and not callable(on):
        raise ConfigError(f"on is {on!r:.100}.", hint="Give a function that returns the key in the other table.")
    if on is not None and other.node is not None:
        raise ConfigError(
            f"the table {other.name} is partitioned by its own keys, so it can be joined only by them.",
            hint="Make it a global table: app.table(..., global_table=True).",
        )


class GroupedTable[K, V]:
    """A table grouped by ``group_by``, as a KGroupedTable.

    Each method returns a table with one aggregate for each group, which queries find in ``store``.

    An update subtracts a key's old value from its group, and adds the new value to its group. Empty groups are removed.
    """

    def __init__(
        self,
        changes: "Stream[Any, Any]",
        group_of: Callable[[V], Any],
        key: Codec[Any] | None,
        value: Codec[Any] | None,
        options: StepOptions,
    ) -> None:
        self._on_error = on_error_with_store("group_by", group_of, options)
        self._name = options.get("name")
        self._changes = changes
        self._group_of = synchronous(group_of, "group_by")
        self._key = key
        self._value = value

    def count(self, store: str, **options: Unpack[StepOptions]) -> Table[K, int]:
        """Count the members of each group."""
        return self._folded(store, counting(), lambda count, _: count - 1, options)

    def reduce(
        self, store: str, add: Callable[[V, V], V], subtract: Callable[[V, V], V], **options: Unpack[StepOptions]
    ) -> Table[K, V]:
        """Combine the values of each group. Both functions get the result so far and a value."""
        on_error_with_store("reduce", add, options)
        return self._folded(store, reducing(add, self._values(store)), subtract, options)

    def aggregate(
        self,
        store: str,
        initial: Callable[[], W],
        add: Callable[[W, V], W],
        subtract: Callable[[W, V], W],
        *,
        value: type[W] | Codec[W] | None = None,
        **options: Unpack[StepOptions],
    ) -> Table[K, W]:
        """Combine the values of each group, beginning with ``initial()``. See Stream.aggregate."""
        on_error_with_store("aggregate", add, options)
        return self._folded(store, aggregating(initial, add, None, value), subtract, options)

    def agg(self, store: str, /, **figures: Aggregate) -> Table[K, dict[str, Any]]:
        """Calculate Count, Sum and Mean of the values of each group: ``agg("stock", total=Sum("amount"))``."""
        declared = aggregates_fold(figures)
        reversibles = {name: reversible(name, aggregate) for name, aggregate in figures.items()}

        def subtract(state: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
            return tuple(part.subtract(each, value) for part, each in zip(reversibles.values(), state, strict=True))

        fold = aggregates_fold(reversibles)._replace(name=declared.name, arguments=declared.arguments)
        return self._folded(store, fold, subtract, {})

    def _values(self, store: str) -> Codec[Any]:
        if self._value is UNKNOWN:
            raise ConfigError(f"the store {store} needs the type of the values.", hint="Give group_by(..., value=int).")
        return self._value or BYTES

    def _folded(
        self, name: str, fold: Fold, subtract: Callable[[Any, Any], Any], options: StepOptions
    ) -> Table[K, Any]:
        on_error = on_error_with_store("a grouped table", subtract, options)
        changes, graph = self._changes, self._changes._graph
        value = None if fold.counts else self._values(name)

        def result(entry: tuple[int, Any]) -> Any:
            return fold.result(entry[1])

        states = graph.add_store(
            name,
            self._key,
            after_numbers(fold.codec),
            result=result,
            meaning=f"{fold.name} of a grouped table",
            arguments=fold.arguments,
            contents=(self._key, fold.codec),
        )
        groups = graph.add_store(
            f"{name}-groups", changes._types.key, None, meaning="groups", contents=(changes._types.key, self._key)
        )
        members = graph.add_store(
            f"{name}-members", None, None, meaning="members", contents=(self._key, value), records=value
        )
        grouping = Grouping(self._group_of, value, fold, synchronous(subtract, "subtract"), groups, members, states)
        regroup = partial(RegroupStep, grouping=grouping, on_error=self._on_error)
        moved = changes._partitioned((groups,))._with(
            self._name or f"group_by {name}", regroup, StreamTypes(None, self._key, None)
        )
        partitioned = moved._partitioned((states, members))
        graph.tables.add(str(partitioned._types.topic))
        make = partial(GroupStep, grouping=grouping, on_error=on_error)
        node = TopologyNode(graph.name(options.get("name", f"store {name}")), make)
        partitioned._node.outputs.append(node)
        types = partitioned._types._replace(value=inferred(fold))
        return Table(
            graph,
            changes._at,
            name,
            types,
            lambda context: MappedView(LatestView(context.store(states)), result),
            node,
            (states,),
        )
