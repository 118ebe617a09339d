"""The common base of all kinds of streams: it adds their steps to the description of the application."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from ottla.client import Codec, ConfigError

from .graph import PASSAGE, Graph, GraphNode, SourceNode
from .options import StepOptions, step_maker, step_name
from .state.codecs import BYTES, ExactCodec, format_of
from .state.folds import Fold
from .state.steps import KeyEncodeStep, KeyRestoreStep
from .state.store import StoreSpec
from .steps.operations import MAP, StepOperation
from .steps.plain import PlainStep
from .steps.send import PassageStep, SendStep
from .steps.source import InputTopic, SourceStep
from .steps.step import Step, TaskContext
from .topic_codecs import for_stores

if TYPE_CHECKING:
    from .stream import Stream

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
