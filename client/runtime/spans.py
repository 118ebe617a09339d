"""The spans and metrics of OpenTelemetry for sends, commits and the attempts of handlers.

This module is imported only once the program uses OpenTelemetry; see traces.py. The names follow OpenTelemetry's
messaging conventions, which may change.
"""

import asyncio
import functools
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from ottla.common.extras import missing_extra
from ottla.log.batch.batch_format import Header

from ..records import ConsumerRecord
from .handlers import describe
from .retries import counts

try:
    from opentelemetry import context, metrics, propagate, trace
except ImportError:
    raise missing_extra("OpenTelemetry", "otel") from None

SYSTEM, OPERATION, TYPE = "messaging.system", "messaging.operation.name", "messaging.operation.type"
DESTINATION = "messaging.destination.name"
PARTITION = "messaging.destination.partition.id"
OFFSET = "messaging.kafka.offset"
GROUP, COUNT, FAILED = "messaging.consumer.group.name", "messaging.batch.message_count", "error.type"
ATTEMPT, STEP = "ottla.attempt", "ottla.streams.step"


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


_tools = _Instruments()


class Operation:
    """A span that ends when its operation does. ``facts`` also label its metrics, and ``details`` only the span."""

    def __init__(self, facts: dict[str, Any], details: dict[str, Any], kind: trace.SpanKind, **parents: Any) -> None:
        self._facts = {SYSTEM: "kafka", **facts}
        name = f"{facts[OPERATION]} {facts.get(DESTINATION, '')}".strip()
        self.span = _tools.tracer.start_span(name, kind=kind, attributes=self._facts | details, **parents)
        self._count = details.get(COUNT, 1)
        self._began_s = time.perf_counter()

    def end(self, error: BaseException | None = None) -> None:
        """End the span, and mark it if the operation has failed."""
        if error is not None and counts(error):
            self._facts[FAILED] = type(error).__qualname__
            self.span.set_attribute(FAILED, self._facts[FAILED])
            self.span.set_status(trace.StatusCode.ERROR, describe(error))
            if isinstance(error, Exception):
                self.span.record_exception(error)
        self._measure(time.perf_counter() - self._began_s)
        self.span.end()

    def _measure(self, seconds: float) -> None:
        _tools.duration.record(seconds, self._facts)

    def call[T](self, function: Callable[..., T], /, *arguments: Any, **options: Any) -> T:
        """Call a function, and end with it, or with the future that it returns."""
        try:
            result = function(*arguments, **options)
        except BaseException as error:
            self.end(error)
            raise
        if hasattr(result, "add_done_callback"):
            result.add_done_callback(self._resolved)
        else:
            self._succeeded(result)
        return result

    async def wait[T](self, work: Awaitable[T]) -> T:
        """Await ``work``, and end with it."""
        try:
            result = await work
        except BaseException as error:
            self.end(error)
            raise
        self._succeeded(result)
        return result

    def _resolved(self, future: "asyncio.Future[Any]") -> None:
        if future.cancelled():
            self.end()
        elif (error := future.exception()) is not None:
            self.end(error)
        else:
            self._succeeded(future.result())

    def _succeeded(self, result: Any) -> None:
        if (partition := getattr(result, "partition", None)) is not None:
            self.span.set_attributes({PARTITION: str(partition), OFFSET: result.offset or 0})
        self.end()


def committing(group: str) -> Operation:
    """Begin the span of a commit."""
    return Operation({OPERATION: "commit", TYPE: "settle", GROUP: group}, {}, trace.SpanKind.CLIENT)


class Sending(Operation):
    """The span of a send. ``headers`` has the headers of each record, with this span's context unless it has one.

    Outside any span, the send of such a record continues that record's trace.
    """

    def __init__(self, topic: str, given: Sequence[tuple[Header, ...]]) -> None:
        is_outside = not trace.get_current_span().get_span_context().is_valid
        details, parents = _parents(given) if is_outside else ({COUNT: len(given)} if len(given) != 1 else {}, {})
        facts = {OPERATION: "send", TYPE: "send", DESTINATION: str(topic)}
        super().__init__(facts, details, trace.SpanKind.PRODUCER, **parents)
        carrier: dict[str, str] = {}
        propagate.inject(carrier, trace.set_span_in_context(self.span))
        own = tuple((name, text.encode()) for name, text in carrier.items())
        self.headers: Sequence[Any] = [each if _has_context(each, carrier) else (*each, *own) for each in given]

    def _measure(self, seconds: float) -> None:
        super()._measure(seconds)
        if FAILED not in self._facts:
            _tools.sent.add(self._count, self._facts)


def _has_context(headers: Sequence[Header], carrier: dict[str, str]) -> bool:
    return any(name in carrier and name != "baggage" for name, _ in headers)


def _carrier_of(headers: Iterable[Header]) -> dict[str, str]:
    return {name: content.decode("latin-1") for name, content in headers if isinstance(content, bytes) and content}


def _parents(headers: Sequence[Sequence[Header]]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the attributes and options of a span that continues one record's trace, or is linked to several."""
    if len(headers) == 1:
        return {}, {"context": propagate.extract(_carrier_of(headers[0]), context.get_current())}
    spans = (trace.get_current_span(propagate.extract(_carrier_of(each))) for each in headers if each)
    linked = {found.span_id: found for span in spans if (found := span.get_span_context()).is_valid}.values()
    return {COUNT: len(headers)}, {"links": list(map(trace.Link, linked))}


_processed: "ContextVar[Processing | None]" = ContextVar("processed", default=None)


class Processing(Operation):
    """The span of the work on a record or job, or on a list of them."""

    def __init__(self, item: Any, group: str | None, step: str | None = None) -> None:
        items: list[Any] = [item] if isinstance(item, ConsumerRecord) or not isinstance(item, Iterable) else list(item)
        self.places = [(each.topic, each.partition, each.offset) for each in items]
        details, parents = _parents([each.headers for each in items])
        if len(items) == 1 and items[0].offset >= 0:  # the result of a window has no input record
            details |= {PARTITION: str(items[0].partition), OFFSET: items[0].offset}
            details |= {ATTEMPT: items[0].attempt} if hasattr(items[0], "attempt") else {}
        facts = {OPERATION: "process", TYPE: "process", DESTINATION: items[0].topic if items else ""}
        facts |= {name: given for name, given in ((GROUP, group), (STEP, step)) if given is not None}
        super().__init__(facts, details, trace.SpanKind.CONSUMER, **parents)
        self._context = trace.set_span_in_context(self.span, parents.get("context"))  # with the sender's baggage

    @contextmanager
    def current(self) -> Iterator[None]:
        """Make this the current span for the duration of the block."""
        attached = context.attach(self._context)
        with _processed.set(self):
            try:
                yield
            finally:
                context.detach(attached)

    @contextmanager
    def block(self) -> Iterator[None]:
        """Make this the current span, and end it with the block."""
        try:
            with self.current():
                yield
        except BaseException as error:
            self.end(error)
            raise
        self.end()

    @staticmethod
    def covering(item: Any) -> "Processing | None":
        """Return the span of the attempt in which the caller runs, if that is an attempt for ``item``."""
        found, items = _processed.get(), item if isinstance(item, list) else [item]
        places = [tuple(getattr(each, name, None) for name in ("topic", "partition", "offset")) for each in items]
        return found if found is not None and found.places == places else None

    def _measure(self, seconds: float) -> None:
        _tools.processing.record(seconds, self._facts)
        _tools.consumed.add(self._count, self._facts)


def current_carrier() -> dict[str, str]:
    """Return the current trace context, for ``continuing`` in another process."""
    carrier: dict[str, str] = {}
    propagate.inject(carrier)
    return carrier


@contextmanager
def continuing(carrier: dict[str, str]) -> Iterator[None]:
    """Run the block in the trace context of ``current_carrier``."""
    attached = context.attach(propagate.extract(carrier))
    try:
        yield
    finally:
        context.detach(attached)
