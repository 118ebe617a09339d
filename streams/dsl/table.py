"""The description of tables."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, Unpack

from ottla.client import Codec, ConfigError
from ottla.client.durations import Duration

from ..errors import OnError, check_on_error
from ..joins.global_table import GlobalTableSpec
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
from ..state.codecs import store_codec
from ..state.store import StoreSpec
from ..steps.plain import FILTER, FLAT_MAP, MAP, PlainStep, StepOperation
from ..steps.step import Step, TaskContext
from .builder import UNKNOWN, StepOptions, StreamTypes, on_error_with_store, step_name, stream_of
from .graph import Graph, GraphNode
from .topic_codecs import for_stores

if TYPE_CHECKING:
    from ..joins.grouping import GroupedTable
    from .stream import Stream

K = TypeVar("K")
V = TypeVar("V")
L = TypeVar("L")
U = TypeVar("U")
W = TypeVar("W")


class Table(Generic[K, V]):
    """The newest value of each key of a topic, or of what was made of other tables. Streams can look up values in it.

    ``view`` creates what a task sees of it. ``node`` is the step that passes on its changes; a whole table has none,
    but the topic ``whole``. ``specs`` are the stores behind the view; the first has all of its keys.
    """

    def __init__(
        self,
        graph: Graph,
        name: str,
        types: StreamTypes,
        view: Callable[[TaskContext], TableView],
        node: GraphNode | None,
        specs: tuple[StoreSpec, ...] = (),
        whole: str = "",
    ) -> None:
        self.name = name
        self.graph = graph
        self.types = types
        self.view = view
        self.node = node
        self.specs = specs
        self.whole = whole

    def changes(self) -> "Stream[K, V | None]":
        """Return the new value of each key that changes, or None if it was removed."""
        make = partial(
            PlainStep, operation=FLAT_MAP, function=lambda change: [] if change.is_repeat else [change.after]
        )
        return self._behind(make)

    def _behind(self, make: Callable[[str, TaskContext], Step]) -> "Stream[K, Any]":
        if self.node is None:
            raise ConfigError(
                f"the table {self.name} is on each worker, so its changes belong to none.",
                hint=f'Read the topic itself: app.stream("{self.whole}").',
            )
        node = GraphNode(self.graph.name(f"changes of {self.name}"), make)
        self.node.outputs.append(node)
        return stream_of(self.graph, node, self.types)

    def to(self, topic: str, *, key: type[K] | Codec[K] | None = None, value: type[V] | Codec[V] | None = None) -> None:
        """Send all changes to a topic, which should be compacted. See Stream.to."""
        changes: Stream[K, Any] = self.changes()
        changes.to(topic, key=key, value=value)

    def filter(
        self, function: Callable[[V], Any], *, store: str | None = None, **options: Unpack[StepOptions]
    ) -> "Table[K, V]":
        """Keep the values for which the function returns something true. A key whose new value fails is removed.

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
        mapping = function if operation is MAP else lambda value: value if function(value) else None

        def view(parts: TaskContext) -> MappedView:
            return MappedView(source(parts), mapping)

        name, node = str(options.get("name", f"{self.name}-{operation.name}")), None
        if self.node is not None:
            make = partial(TableMapStep, view=view, on_error=on_error)
            node = GraphNode(self.graph.name(step_name(operation, function, options)), make)
            self.node.outputs.append(node)
        return Table(self.graph, name, types, view, node, self.specs, self.whole)

    def _newest(self) -> "Stream[K, Any]":
        """Return the changes of the present values, without those of older versions."""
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
        """Group the present values by the function's result, to count or aggregate each group. None means no group.

        ``key`` is the type or codec of the groups, and ``value`` that of the table's values if it is not known yet.
        """
        from ..joins.grouping import GroupedTable  # whose results are tables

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
        """Combine the values that have a partner in another table.

        The partner has the same key, or the key that ``on`` returns. In that case the other table must be on each
        worker: ``app.table(..., everywhere=True)``.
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
        """Do the same as ``join``, but keep values without a partner. The function then gets None."""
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
        if on_error is not None:
            check_on_error(on_error)
        if self.node is None:
            raise ConfigError(f"the table {self.name} is on each worker.", hint="Join the other table with it instead.")
        name = f"{self.name}-{other.name}"
        first_view, other_view = self.view, other.view

        def view(parts: TaskContext) -> JoinedView:
            return JoinedView(first_view(parts), other_view(parts), function, on, keeps_all)

        types = self.types._replace(value=UNKNOWN)
        if other.node is None:
            if other.types.value is UNKNOWN:
                raise ConfigError(f"the join {name} needs the type of the partners.", hint="Give map(..., value=str).")
            partners = self.graph.add_store(f"{name}-join", self.types.key, other.types.value, meaning="partners")
            self.graph.place_store(partners, str(self.types.topic))
            make = partial(
                ForeignKeyStep, view=view, whole=other.whole, first=self.specs[0], partners=partners, on_error=on_error
            )
            node = GraphNode(self.graph.name(f"join {name}"), make)
            self.node.outputs.append(node)
            self.graph.follows_time = True  # the step looks for changes regularly
            return Table(self.graph, name, types, view, node, self.specs)
        self.graph.join(str(self.types.topic), str(other.types.topic))
        shared = bool({spec.name for spec in self.specs} & {spec.name for spec in other.specs})
        node = GraphNode(
            self.graph.name(f"join {name}"), partial(TableJoinStep, view=view, share_a_store=shared, on_error=on_error)
        )
        for table, is_first in ((self, True), (other, False)):
            side = GraphNode(self.graph.name(f"{table.name} of {name}"), partial(Side, is_first=is_first), [node])
            assert table.node is not None
            table.node.outputs.append(side)
        return Table(self.graph, name, types, view, node, (*self.specs, *other.specs))


def keep_table(stream: "Stream[Any, Any]", name: str, history_ms: int, ttl: Duration | None = None) -> Table[Any, Any]:
    """Keep the newest value of each key of a stream, or all values of the last ``history_ms``."""
    if history_ms and ttl is not None:
        raise ConfigError("a table with history has no ttl.", hint="Leave out one of the two options.")
    graph = stream._graph
    key, value = stream._codecs(name)
    if history_ms:
        spec = graph.add_store(
            name,
            key,
            versions_codec(value),
            result=lambda versions: versions[-1][1],
            meaning=VERSIONS,
            framing=FRAMING,
            contents=(key, value),
        )
    else:
        spec = graph.add_store(name, key, value, meaning="table", ttl=ttl)
    graph.follows_time |= bool(history_ms)
    placed = stream._placed((spec,))
    graph.tables.add(str(placed._types.topic))
    make: Callable[..., Step] = ExpiringTableStep if spec.ttl_ms else TableStep
    if history_ms:
        make = partial(VersionedTableStep, history_ms=history_ms)
    node = GraphNode(graph.name(f"table {name}"), partial(make, spec=spec))
    graph.expire_behind(node, (spec,))
    placed._node.outputs.append(node)

    def view(parts: TaskContext) -> TableView:
        store = parts.store(spec)
        return VersionedView(store, horizon_of(parts, spec)) if history_ms else LatestView(store)

    return Table(graph, name, placed._types, view, node, (spec,))


def global_table(graph: Graph, spec: GlobalTableSpec) -> Table[Any, Any]:
    """Read a table of which each worker has all partitions."""
    if spec.topic in graph.whole:
        raise ConfigError(f"there are two tables of the topic {spec.topic} on each worker.", hint="Use the first one.")
    graph.whole[spec.topic] = spec
    graph.codecs += [spec.key, spec.value]
    types = StreamTypes(None, for_stores(spec.key, "key"), for_stores(spec.value, "value"))
    return Table(graph, spec.topic, types, lambda parts: parts.whole[spec.topic], None, whole=spec.topic)


def check_partner(graph: Graph, other: object, on: object) -> None:
    """Check the table to join with. Raises ConfigError."""
    if not isinstance(other, Table) or other.graph is not graph:
        raise ConfigError(f"{other!r:.100} is not a table of this application.", hint="Make one with app.table.")
    if on is not None and not callable(on):
        raise ConfigError(f"on is {on!r:.100}.", hint="Give a function that returns the key in the other table.")
    if on is not None and other.node is not None:
        raise ConfigError(
            f"the table {other.name} is divided by its own keys, so its values are found only by them.",
            hint="Put it on each worker: app.table(..., everywhere=True).",
        )
