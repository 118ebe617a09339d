"""Regrouping of a table, as Kafka's ``KTable.groupBy``: aggregates over the present values of each group.

The task of the table keeps the group of each key. When a value changes, it sends it to that group, and first a removal
to the old group if that is another one. The task of a group keeps the value that it has added for each member, and
subtracts exactly that one. So an aggregate stays right if a record was skipped, or if the table is older than it.

A record between the two tasks has the group as its key. Its value is a MessagePack array of the member's encoded key
and its encoded value, which is nil for a removal.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, TypeVar, Unpack

import msgspec

from ottla.client import Codec, ConfigError

from ..aggregates import Aggregate, calculating
from ..building import UNKNOWN, StreamTypes, inferred
from ..errors import OnError
from ..graph import GraphNode
from ..options import StepOptions, on_error_with_store
from ..rows import Record, Rows
from ..state.codecs import BYTES
from ..state.folds import Fold, aggregating, counting, reducing
from ..state.store import StoreSpec
from ..steps.operations import MAP, PROCESS
from ..steps.plain import PlainStep
from ..steps.step import TaskContext
from ..windows.codecs import after_numbers
from .reversible import reversible
from .steps import UNSURE, TableChange
from .table import Table
from .views import LatestView, MappedView

if TYPE_CHECKING:
    from ..stream import Stream

K = TypeVar("K")
V = TypeVar("V")
W = TypeVar("W")


class Grouping(NamedTuple):
    """The description of a regrouping. Without ``value``, only the number of members matters.

    ``groups`` has the encoded group of each key of the table. ``members`` has the encoded value that was added for
    each group and key. ``states`` has the number of members and the state of each group.
    """

    group_of: Callable[[Any], Any]
    value: Codec[Any] | None
    fold: Fold
    subtract: Callable[[Any, Any], Any]
    groups: StoreSpec
    members: StoreSpec
    states: StoreSpec


class RegroupStep(PlainStep):
    """Turns the changes of a table into records for the groups."""

    def __init__(self, name: str, parts: TaskContext, grouping: Grouping, on_error: OnError | None) -> None:
        super().__init__(name, parts, PROCESS, self._moved, on_error)
        self._grouping = grouping
        self._groups = parts.store(grouping.groups)

    def _moved(self, record: Record[Any, Any]) -> list[Record[Any, bytes]]:
        grouping, key, value = self._grouping, record.key, record.value
        member, group_codec = grouping.groups.codecs[0].encode(key), grouping.states.codecs[0]
        data = b"" if value is None or grouping.value is None else grouping.value.encode(value)
        group = None if value is None else grouping.group_of(value)
        old, new = self._groups.get(key), None if group is None else group_codec.encode(group)
        sent: list[tuple[Any, bytes | None]] = [] if old in (None, new) else [(group_codec.decode(old), None)]
        if group is not None:
            sent.append((group, data))
        if old != new:
            LatestView(self._groups).put(key, new, record.timestamp_ms)
        return [record._replace(key=to, value=msgspec.msgpack.encode((member, content))) for to, content in sent]


class GroupStep(PlainStep):
    """Keeps the aggregate of each group, and passes on its changes. A group without members has no value."""

    def __init__(self, name: str, parts: TaskContext, grouping: Grouping, on_error: OnError | None) -> None:
        super().__init__(name, parts, MAP, self._update, on_error)
        self._grouping = grouping
        self._members = parts.store(grouping.members)
        self._states = parts.store(grouping.states)

    def feed(self, rows: Rows) -> None:
        """See Step.feed."""
        self._counts.records += len(rows.values)
        changes, rows = self._results(list(zip(rows.keys, rows.values, strict=True)), rows)
        self.pass_on(rows._replace(values=changes).only([change is not None for change in changes]))

    def _update(self, row: tuple[Any, bytes]) -> TableChange | None:
        grouping, group = self._grouping, row[0]
        member, new = msgspec.msgpack.decode(row[1])
        place = msgspec.msgpack.encode((grouping.states.codecs[0].encode(group), member))
        old = self._members.get(place)
        if old == new:
            return None
        found = self._states.get(group)
        count, state = found or (0, None)
        if old is not None:
            count -= 1
            state = grouping.subtract(state, self._decoded(old)) if count else None
        if new is not None:
            count, state = count + 1, grouping.fold.add(state, self._decoded(new))
        after = grouping.fold.result(state) if count else None
        LatestView(self._states).put(group, (count, state) if count else None, 0)
        LatestView(self._members).put(place, new, 0)
        return TableChange(None if found is None else UNSURE, after)

    def _decoded(self, data: bytes) -> Any:
        return None if self._grouping.value is None else self._grouping.value.decode(data)


class GroupedTable(Generic[K, V]):
    """The values of a table by group. Each method returns a table by group, which queries find in ``store``.

    When a value changes, its old one is subtracted from its group, and the new one is added. An empty group is removed.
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
        self._group_of = group_of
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
        meaning = calculating(figures).name
        parts = {name: reversible(name, figure) for name, figure in figures.items()}

        def subtract(state: tuple[Any, ...], value: Any) -> tuple[Any, ...]:
            return tuple(part.subtract(each, value) for part, each in zip(parts.values(), state, strict=True))

        fold = calculating(parts)._replace(name=meaning)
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
            contents=(self._key, fold.codec),
        )
        groups = graph.add_store(
            f"{name}-groups", changes._types.key, None, meaning="groups", contents=(changes._types.key, self._key)
        )
        members = graph.add_store(f"{name}-members", None, None, meaning="members", contents=(self._key, value))
        grouping = Grouping(self._group_of, value, fold, subtract, groups, members, states)
        regroup = partial(RegroupStep, grouping=grouping, on_error=self._on_error)
        moved = changes._placed((groups,))._with(
            self._name or f"group_by {name}", regroup, StreamTypes(None, self._key, None)
        )
        placed = moved._placed((states, members))
        graph.tables.add(str(placed._types.topic))
        make = partial(GroupStep, grouping=grouping, on_error=on_error)
        node = GraphNode(graph.name(options.get("name", f"store {name}")), make)
        placed._node.outputs.append(node)
        types = placed._types._replace(value=inferred(fold))
        return Table(
            graph, name, types, lambda parts: MappedView(LatestView(parts.store(states)), result), node, (states,)
        )
