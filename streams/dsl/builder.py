"""The common base of all kinds of streams: it adds their steps to the description of the application."""

import inspect
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple, TypedDict

from ottla.client import Codec, ConfigError
from ottla.client.durations import Duration, seconds_of

from ..errors import OnError, Retry, check_on_error
from ..state.codecs import BYTES, ExactCodec, format_of
from ..state.steps import Fold, KeyEncodeStep, KeyRestoreStep
from ..state.store import StoreSpec
from ..steps.calls import CallStep
from ..steps.plain import MAP, PlainStep, StepOperation
from ..steps.send import PassageStep, SendStep
from ..steps.source import InputTopic, SourceStep
from ..steps.step import Step, TaskContext, in_threads
from .graph import PASSAGE, Graph, GraphNode, SourceNode
from .topic_codecs import for_stores

if TYPE_CHECKING:
    from .stream import Stream


# --- options ----------------------------------------------------------------------------------------------------------
# The options of steps with a function, and the steps that follow from them.

CONCURRENCY = 100
CONCURRENCY_MAX = 10_000


class StepOptions(TypedDict, total=False):
    """The options of every step with a function.

    * ``name``: for errors, metrics and dead letters. The default is the function's name.
    * ``on_error``: "stop", "skip", "dead_letter" or a function that chooses one. The default is the application's.
    * ``concurrency``: for asynchronous functions, how many calls run at once for each partition. The default is 100.
    * ``threads``: call a plain function that blocks in so many threads.
    * ``timeout``, ``retry``: for asynchronous functions and ``threads``, the time for a call, and a Retry.
    """

    name: str
    on_error: OnError
    concurrency: int
    threads: int
    timeout: Duration
    retry: Retry


def step_name(operation: StepOperation, function: Any, options: StepOptions) -> str:
    """Return the name of a step with this function."""
    given = options.get("name")
    if given is not None:
        return str(given)
    called = getattr(function, "__qualname__", type(function).__qualname__).rpartition("<locals>.")[2]
    return operation.name if called == "<lambda>" else f"{operation.name} {called}"


def step_maker(operation: StepOperation, function: Any, options: StepOptions) -> Callable[[str, TaskContext], Step]:
    """Return the function that creates the step for a task. Raises ConfigError."""
    _check(operation.name, function, options, set(StepOptions.__annotations__))
    on_error, threads = options.get("on_error"), options.get("threads")
    waits = _waits(function)
    if waits and threads is not None:
        raise ConfigError("threads is for plain functions.", hint="Leave it out; concurrency limits the calls at once.")
    if not waits and threads is None:
        for name in ("concurrency", "timeout", "retry"):
            if name in options:
                raise ConfigError(
                    f"{name} is for functions that wait.", hint="Write the function with async def, or give threads=N."
                )
        return lambda name, parts: PlainStep(name, parts, operation, function, on_error)
    concurrency = options.get("concurrency", CONCURRENCY) if threads is None else threads
    if type(concurrency) is not int or not 1 <= concurrency <= CONCURRENCY_MAX:
        flag = "concurrency" if threads is None else "threads"
        raise ConfigError(f"{flag} is {concurrency!r:.100}.", hint=f"Give a number from 1 to {CONCURRENCY_MAX}.")
    timeout = options.get("timeout")
    return partial(
        CallStep,
        operation=operation,
        function=function if threads is None else in_threads(function, threads),
        concurrency=concurrency,
        timeout_s=None if timeout is None else seconds_of("timeout", timeout),
        pauses_s=options.get("retry", Retry(1)).pauses_s(),
        on_error=on_error,
    )


def on_error_with_store(what: str, function: Any, options: StepOptions) -> OnError | None:
    """Check the options of a step with a store, and return its ``on_error``. Raises ConfigError."""
    _check(what, function, options, {"name", "on_error"})
    if _waits(function):
        raise ConfigError(f"{what} needs a plain function for its store.", hint="Wait in a map before this step.")
    return options.get("on_error")


def _check(what: str, function: Any, options: StepOptions, known: set[str]) -> None:
    if unknown := set(options) - known:
        raise ConfigError(f"{what} has no option {min(unknown)}.", hint=f"It has {', '.join(sorted(known))}.")
    if not callable(function):
        raise ConfigError(f"{what} got {function!r:.100}, which is not a function.")
    if (on_error := options.get("on_error")) is not None:
        check_on_error(on_error)


def _waits(function: Any) -> bool:
    return inspect.iscoroutinefunction(function) or inspect.iscoroutinefunction(type(function).__call__)


# --- building ---------------------------------------------------------------------------------------------------------

UNKNOWN: Any = object()
"""The codec of keys or values whose type was not given."""


class StreamTypes(NamedTuple):
    """The known types of a stream's keys and values.

    ``topic`` is the topic whose partitions still follow from the keys, or None after a step that may change keys. A
    codec of None is for bytes.
    """

    topic: str | None = None
    key: Codec[Any] | None = UNKNOWN
    value: Codec[Any] | None = UNKNOWN


class Inferred(NamedTuple):
    """The codec of the results of a fold. The program has not given it as the type of a stream."""

    encode: Callable[[Any], bytes]
    decode: Callable[[bytes], Any]


def inferred(fold: Fold) -> Codec[Any]:
    """Return the codec of a fold's results, so that stores behind it need no type."""
    codec = fold.result_codec or fold.codec or BYTES
    return Inferred(codec.encode, codec.decode)


class StreamBuilder:
    """A place in the description behind which further steps can be added."""

    def __init__(self, graph: Graph, node: GraphNode, types: StreamTypes) -> None:
        self._graph = graph
        self._node = node
        self._types = types

    def _then(
        self, operation: StepOperation, function: Any, options: StepOptions, types: StreamTypes
    ) -> "Stream[Any, Any]":
        return self._with(step_name(operation, function, options), step_maker(operation, function, options), types)

    def _with(
        self, name: str, make: Callable[[str, TaskContext], Step], types: StreamTypes, uses: Sequence[StoreSpec] = ()
    ) -> "Stream[Any, Any]":
        node = GraphNode(self._graph.name(name), make)
        self._graph.expire_behind(node, uses)
        self._node.outputs.append(node)
        return stream_of(self._graph, node, types)

    def _behind(self, node: GraphNode, types: StreamTypes) -> "Stream[Any, Any]":
        """Return the stream behind another step."""
        return stream_of(self._graph, node, types)

    def _key_codec(self, store: str) -> Codec[Any] | None:
        """Return the codec of the keys, for a store. Raises ConfigError if their type was not given."""
        if self._types.key is UNKNOWN:
            raise ConfigError(f"the store {store} needs the type of its keys.", hint="Give it to key_by(..., key=str).")
        return self._types.key

    def _codecs(self, store: str) -> tuple[Codec[Any] | None, Codec[Any] | None]:
        """Return the codecs of the keys and values. Raises ConfigError if a type was not given."""
        _, key, value = self._types
        if key is UNKNOWN or value is UNKNOWN:
            missing = "keys" if key is UNKNOWN else "values"
            raise ConfigError(
                f"the store {store} needs the type of the {missing}.",
                hint="Give it to the step before: key_by(function, key=str, value=Order).",
            )
        return key, value

    def _placed(
        self, specs: Sequence[StoreSpec], *, without_values: bool = False, commutes: bool = False
    ) -> "Stream[Any, Any]":
        """Return a stream whose records are in the partitions of their keys, for these stores.

        With ``commutes``, the step's results are the same in any order of the records.
        """
        self._graph.order_before(self._node)
        placed: StreamBuilder = self
        if self._types.topic is None:
            placed = self._through(specs[0].name, without_values=without_values, commutes=commutes)
        assert placed._types.topic is not None
        for spec in specs:
            self._graph.place_store(spec, placed._types.topic)
        return stream_of(placed._graph, placed._node, placed._types)

    def _through(self, name: str, *, without_values: bool = False, commutes: bool = False) -> "Stream[Any, Any]":
        """Send the records through a topic that only this application uses."""
        key, value = (self._types.key, None) if without_values else self._codecs(name)
        topic, stream = f"{self._graph.app}-{name}{PASSAGE}", self
        if without_values:
            key = self._key_codec(name)
            stream = self._with(f"keys for {name}", partial(PlainStep, operation=MAP, function=_drop), self._types)
        self._graph.order_before(self._node)
        self._graph.passages.append(topic)
        self._graph.formats[topic] = format_of(key), "" if without_values else format_of(value)
        if not commutes:
            self._graph.order(topic)
        if not isinstance(key, ExactCodec):
            stream._send_to(topic, key or BYTES, value or BYTES, PassageStep)
            return read_topic(self._graph, InputTopic(topic, key, value))
        stream = stream._with(f"encode keys for {name}", partial(KeyEncodeStep, codec=key), self._types)
        stream._send_to(topic, BYTES, value or BYTES, PassageStep)
        read = read_topic(self._graph, InputTopic(topic, key, value))
        return read._with(f"restore keys for {name}", partial(KeyRestoreStep, codec=key), read._types)

    def _send_to(
        self, topic: str, key: Codec[Any] | None, value: Codec[Any] | None, kind: type[SendStep] = SendStep
    ) -> None:
        self._graph.codecs += [key, value]
        make = partial(kind, topic=topic, key=key, value=value)
        self._node.outputs.append(GraphNode(self._graph.name(f"to {topic}"), make, target=topic))


def read_topic(graph: Graph, given: InputTopic) -> "Stream[Any, Any]":
    """Return a stream of all records in a topic."""
    make = partial(SourceStep, given=given, is_passage=given.topic in graph.passages)
    source = SourceNode(graph.name(f"stream {given.topic}"), make, topic=given.topic)
    graph.sources.append(source)
    graph.disorder_ms = max(graph.disorder_ms, given.disorder_ms)
    graph.codecs += [given.key, given.value]
    return stream_of(
        graph, source, StreamTypes(given.topic, for_stores(given.key, "key"), for_stores(given.value, "value"))
    )


def _drop(value: Any) -> None:
    return None


def stream_of(graph: Graph, node: GraphNode, types: StreamTypes) -> "Stream[Any, Any]":
    """Return the stream behind a step."""
    from .stream import Stream  # which is built on this module

    return Stream(graph, node, types)
