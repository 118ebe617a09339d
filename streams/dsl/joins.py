"""Validates the join of a stream with a table or another stream, and adds its nodes and stores to the topology."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client import ConfigError
from ottla.common.durations import Duration

from ..arguments import duration_ms, duration_or_zero_ms, grace_ms
from ..awaitables import synchronous
from ..errors import OnError, check_on_error
from ..joins.buffer import FRAMING, waiting_codec
from ..joins.steps import (
    LookupJoinStep,
)
from ..joins.streams import JoinSpec, SideSpec, StreamJoinStep, StreamSide
from ..joins.views import VERSIONS
from ..state.own_bytes import OwnBytes
from ..state.store import JOIN
from ..windows.kinds import Calendar, FixedKind, WindowKind
from ..windows.step import (
    after_numbers,
)
from .options import UNKNOWN, StreamTypes
from .tables import Table, check_partner
from .topology import TopologyNode

if TYPE_CHECKING:
    from .stream import Stream


class JoinOptions(NamedTuple):
    """The options of a ``join``, ``left_join`` or ``outer_join`` call, before they are validated."""

    on: Callable[[Any], Any] | None
    within: Duration | None
    grace: Duration | None
    name: str | None
    on_error: OnError | None
    window: WindowKind | None = None
    unmatched: str | None = None


def join_options(given: dict[str, Any]) -> JoinOptions:
    """Return the keyword arguments of a join as its options. Raises ConfigError for an unknown one."""
    known: dict[str, Any] = dict.fromkeys(JoinOptions._fields)
    if unknown := set(given) - set(known):
        raise ConfigError(f"join has no option {min(unknown)}.", hint=f"It has {', '.join(sorted(known))}.")
    return JoinOptions(**(known | given))


def join(
    stream: "Stream[Any, Any]",
    other: Any,
    function: Callable[[Any, Any], Any],
    keeps: tuple[bool, bool],
    given: JoinOptions,
) -> "Stream[Any, Any]":
    """Join a stream with a table or another stream. Raises ConfigError.

    ``keeps`` says for the left and the right side whether records without a match are emitted too.
    """
    if not callable(function):
        raise ConfigError(f"join got {function!r:.100}, which is not a function of two values.")
    function = synchronous(function, "join")
    if given.on_error is not None:
        check_on_error(given.on_error)
    if given.unmatched is not None and (keeps[0] or not isinstance(other, Table)):
        raise ConfigError("unmatched is for an inner join with a table.", hint="Leave it out.")
    if given.unmatched not in (None, "dead_letter", "drop"):
        raise ConfigError(f"unmatched is {given.unmatched!r:.100}.", hint='Give "dead_letter" or "drop".')
    if isinstance(other, Table):
        if given.within is not None or given.window is not None:
            option = "window" if given.within is None else "within"
            raise ConfigError(f"{option} is for two streams; a table has a value for each time.", hint="Leave it out.")
        return _with_table(stream, other, function, keeps[0], given)
    return _with_stream(stream, other, function, keeps, given)


def _with_table(
    stream: "Stream[Any, Any]", table: Table[Any, Any], function: Any, keeps_all: bool, given: JoinOptions
) -> "Stream[Any, Any]":
    check_partner(stream._graph, table, given.on)
    make = partial(
        LookupJoinStep,
        view=table.view,
        specs=table.specs,
        function=function,
        on=None if given.on is None else synchronous(given.on, "on"),
        keeps_all=keeps_all,
        drops=given.unmatched == "drop",
        on_error=given.on_error,
    )
    name = given.name or f"join {table.name}"
    if table.node is None:
        joined = stream._with(name, make, stream._types._replace(value=UNKNOWN), may_mask=True)
    else:
        partitioned = _partitioned(stream, given.name, f"join with the table {table.name}")
        stream._graph.join(str(partitioned._types.topic), str(table.types.topic))
        joined = partitioned._with(name, make, partitioned._types._replace(value=UNKNOWN), table.specs, may_mask=True)
    if (not keeps_all and given.unmatched != "drop") or any(spec.meaning == VERSIONS for spec in table.specs):
        stream._graph.keeping.add(joined._node.name)
    return joined


def _with_stream(
    left: "Stream[Any, Any]", right: Any, function: Any, keeps: tuple[bool, bool], given: JoinOptions
) -> "Stream[Any, Any]":
    graph = left._graph
    if not hasattr(right, "_types") or right._graph is not graph:
        raise ConfigError(f"{right!r:.100} is no stream or table of this application.")
    if given.on is not None:
        raise ConfigError("on is for global tables.", hint="Use key_by before the join of two streams.")
    reach, waits_ms = _reach(given, keeps)
    topics = left._types.topic, right._types.topic
    name = given.name or (f"{topics[0]}-{topics[1]}" if all(topics) else None)
    what = "join of two streams"
    sides = {"left": left, "right": right}
    partitioned = [_partitioned(stream, name and f"{name}-{side}", what, stream._own) for side, stream in sides.items()]
    stores = []
    for side, stream in zip(sides, partitioned, strict=True):
        key, value = stream._codecs(f"{name}-{side}")
        own = sides[side]._own_in_stores
        spec = graph.add_store(
            f"{name}-{side}",
            after_numbers(key),
            waiting_codec(value),
            keeps_times=True,
            meaning=JOIN,
            framing=FRAMING,
            contents=(key, value),
            records=value if own is None else None,
        )
        graph.connect_store(spec, str(stream._types.topic))
        stores.append(SideSpec(spec, key, value if own is None else own.codec_for(spec.name), own is not None))
    graph.join(str(partitioned[0]._types.topic), str(partitioned[1]._types.topic))
    graph.follows_time = True
    spec = JoinSpec(function, (stores[0], stores[1]), keeps, reach, waits_ms, given.on_error)
    node = TopologyNode(graph.name(f"join {name}"), partial(StreamJoinStep, spec=spec), may_mask=True)
    if reach is not None:
        graph.graces_ms[node.name] = waits_ms
    for number, stream in enumerate(partitioned):
        entry = TopologyNode(
            graph.name(f"{('left', 'right')[number]} of {name}"), partial(StreamSide, side=number), [node]
        )
        stream._node.outputs.append(entry)
    return left._at(node, StreamTypes(partitioned[0]._types.topic, partitioned[0]._types.key))


def _reach(given: JoinOptions, keeps: tuple[bool, bool]) -> tuple[int | FixedKind | Calendar | None, int]:
    """Return the window of a stream-stream join (see ``JoinSpec.reach``) and its grace in ms. Raises ConfigError."""
    window, own_grace_ms = given.window, duration_or_zero_ms("grace", given.grace or 0)
    if window is not None:
        if given.within is not None:
            raise ConfigError("a join has both within and window.", hint="Leave out one of them.")
        if not isinstance(window, Calendar | FixedKind) or (
            isinstance(window, FixedKind) and window.every_ms < window.size_ms
        ):
            raise ConfigError(
                "a join needs tumbling or calendar windows.", hint='Write window=tumbling("1m", grace="10s").'
            )
        return window, max(own_grace_ms, window.grace_ms)
    if given.within is None:
        raise ConfigError(
            "two streams need within, the largest distance in time, or a window.",
            hint='Add within="10m" and a grace, window=tumbling(...), or within="forever" to keep all records.',
        )
    if given.within != "forever":
        return duration_ms("within", given.within), grace_ms(given.grace, "a join of two streams")
    if any(keeps):
        raise ConfigError(
            'with within="forever", no record is ever known to stay unmatched.', hint="Use join, or a duration."
        )
    return None, own_grace_ms


def _partitioned(
    stream: "Stream[Any, Any]", name: str | None, what: str, own: OwnBytes | None = None
) -> "Stream[Any, Any]":
    if stream._types.topic is not None:
        return stream
    if name is None:
        raise ConfigError(
            f"the {what} needs a topic that brings the records to the partitions of their keys.",
            hint='Give the join a name, which the topic keeps: name="orders-by-customer".',
        )
    return stream._repartitioned(name, own=own)
