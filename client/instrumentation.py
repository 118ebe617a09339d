"""Spans and metrics of OpenTelemetry for a client's producers and consumers.

client = instrument(ottla.connect("127.0.0.1:7080"))     # spans `send orders` and `commit`
with processing(record, group="billing"):                # the span `process orders`, in the trace of the sender
    ...

It works with asyncio and blocking clients. The names follow OpenTelemetry's messaging conventions, which may change.
"""

import functools
import inspect
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from ottla.common.extras import missing_extra

from .produce.appender import header_list
from .records import ConsumerRecord
from .tracing import trace_context

try:
    from opentelemetry import metrics, propagate, trace
except ImportError:
    raise missing_extra("OpenTelemetry", "otel") from None

SYSTEM, OPERATION, TYPE = "messaging.system", "messaging.operation.name", "messaging.operation.type"
DESTINATION = "messaging.destination.name"
PARTITION = "messaging.destination.partition.id"
OFFSET = "messaging.kafka.offset"
GROUP, COUNT, FAILED = "messaging.consumer.group.name", "messaging.batch.message_count", "error.type"

_SEND = ("topic", "value", "key", "headers")


class _Instruments:
    """The tracer and the metrics. They are created lazily, so that the program can configure OpenTelemetry first."""

    @functools.cached_property
    def tracer(self) -> trace.Tracer:
        return trace.get_tracer("ottla")

    @functools.cached_property
    def duration(self) -> metrics.Histogram:
        return metrics.get_meter("ottla").create_histogram("messaging.client.operation.duration", "s")

    @functools.cached_property
    def processing(self) -> metrics.Histogram:
        return metrics.get_meter("ottla").create_histogram("messaging.process.duration", "s")

    @functools.cached_property
    def sent(self) -> metrics.Counter:
        return metrics.get_meter("ottla").create_counter("messaging.client.sent.messages", "{message}")

    @functools.cached_property
    def consumed(self) -> metrics.Counter:
        return metrics.get_meter("ottla").create_counter("messaging.client.consumed.messages", "{message}")


class _Operation:
    """A span that ends when its operation does."""

    def __init__(self, tools: _Instruments, name: str, kind: str, destination: str, span_kind: trace.SpanKind) -> None:
        self._tools = tools
        self.facts: dict[str, Any] = {SYSTEM: "kafka", OPERATION: name, TYPE: kind, DESTINATION: destination}
        self.span = tools.tracer.start_span(f"{name} {destination}".strip(), kind=span_kind, attributes=self.facts)
        self._began_s = time.perf_counter()

    def end(self, error: BaseException | None = None, result: Any = None) -> None:
        if error is not None:
            self.facts[FAILED] = type(error).__qualname__
            self.span.set_attribute(FAILED, self.facts[FAILED])
            self.span.set_status(trace.StatusCode.ERROR, str(error))
        elif (partition := getattr(result, "partition", None)) is not None:
            self.span.set_attributes({PARTITION: str(partition), OFFSET: getattr(result, "offset", None) or 0})
        self._tools.duration.record(time.perf_counter() - self._began_s, self.facts)
        if self.facts[TYPE] == "send" and error is None:
            self._tools.sent.add(1, self.facts)
        self.span.end()

    def resolved(self, future: Any) -> None:
        if future.cancelled():
            self.end()
        else:
            error = future.exception()
            self.end(error, None if error is not None else future.result())


_tools = _Instruments()


def instrument[ClientT](client: ClientT) -> ClientT:
    """Add spans and metrics to ``send``, ``send_nowait`` and ``commit`` of what this client creates from now on."""
    created: Any = client
    for name in ("producer", "transaction"):
        setattr(created, name, _making(getattr(created, name), _trace_sends))
    created.consumer = _making(created.consumer, _trace_commits)
    return client


def _making(make: Callable[..., Any], trace_calls: Callable[[Any], None]) -> Callable[..., Any]:
    @functools.wraps(make)
    def call(*args: Any, **options: Any) -> Any:
        found = make(*args, **options)
        trace_calls(found)
        return found

    return call


def _trace_sends(producer: Any) -> None:
    producer.send = _sending(producer.send)
    producer.send_nowait = _sending(producer.send_nowait)


def _sending(send: Callable[..., Any]) -> Callable[..., Any]:
    def begin(args: tuple[Any, ...], options: dict[str, Any]) -> tuple[_Operation, dict[str, Any]]:
        given = {**dict(zip((*_SEND, "partition", "timestamp_ms"), args, strict=False)), **options}
        operation = _Operation(_tools, "send", "send", str(given.get("topic", "")), trace.SpanKind.PRODUCER)
        headers = header_list(given.get("headers"))
        if not any(name == "traceparent" for name, _ in headers):
            carrier: dict[str, str] = {}
            propagate.inject(carrier, trace.set_span_in_context(operation.span))
            given["headers"] = [*headers, *((name, text.encode()) for name, text in carrier.items())]
        return operation, given

    return _traced(send, begin)


def _trace_commits(consumer: Any) -> None:
    inner = getattr(consumer, "_inner", consumer)  # a blocking consumer wraps an asyncio one
    if not hasattr(inner, "group"):
        return

    def begin(args: tuple[Any, ...], options: dict[str, Any]) -> tuple[_Operation, dict[str, Any]]:
        operation = _Operation(_tools, "commit", "settle", "", trace.SpanKind.CLIENT)
        operation.facts[GROUP] = inner.group
        operation.span.set_attribute(GROUP, inner.group)
        return operation, {**dict(zip(("offsets",), args, strict=False)), **options}

    consumer.commit = _traced(consumer.commit, begin)


def _traced(
    function: Callable[..., Any], begin: Callable[[tuple[Any, ...], dict[str, Any]], tuple[_Operation, dict[str, Any]]]
) -> Callable[..., Any]:
    """Wrap ``function`` in a span that ``begin`` starts. The span ends with the call, its coroutine or its future."""
    if inspect.iscoroutinefunction(function):

        @functools.wraps(function)
        async def wait(*args: Any, **options: Any) -> Any:
            operation, given = begin(args, options)
            try:
                result = await function(**given)
            except BaseException as error:
                operation.end(error)
                raise
            operation.end(result=result)
            return result

        return wait

    @functools.wraps(function)
    def call(*args: Any, **options: Any) -> Any:
        operation, given = begin(args, options)
        try:
            result = function(**given)
        except BaseException as error:
            operation.end(error)
            raise
        if hasattr(result, "add_done_callback"):
            result.add_done_callback(operation.resolved)
        else:
            operation.end(result=result)
        return result

    return call


@contextmanager
def processing(
    records: ConsumerRecord[Any, Any] | Sequence[ConsumerRecord[Any, Any]], *, group: str | None = None
) -> Iterator[trace.Span]:
    """Run the block in a span for the work on one record, or on several.

    The span of one record continues the trace of its sender. The span of several is linked to theirs.
    """
    several = [records] if isinstance(records, ConsumerRecord) else list(records)
    topic = several[0].topic if several else ""
    facts: dict[str, Any] = {SYSTEM: "kafka", OPERATION: "process", TYPE: "process", DESTINATION: topic}
    facts |= {} if group is None else {GROUP: group}
    contexts = [trace_context(record) for record in several]
    more = {PARTITION: str(several[0].partition)} if len(several) == 1 else {COUNT: len(several)}
    links = [trace.Link(trace.get_current_span(context).get_span_context()) for context in contexts]
    began_s = time.perf_counter()
    try:
        with _tools.tracer.start_as_current_span(
            f"process {topic}",
            context=contexts[0] if len(several) == 1 else None,
            kind=trace.SpanKind.CONSUMER,
            attributes=facts | more,
            links=links if len(several) > 1 else (),
        ) as span:
            yield span
    except BaseException as error:
        facts[FAILED] = type(error).__qualname__
        raise
    finally:
        _tools.processing.record(time.perf_counter() - began_s, facts)
        _tools.consumed.add(len(several), facts)
