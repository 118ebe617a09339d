"""Times each request of a client by phase, counts the errors in its response, and logs it if it was slow.

This corresponds to Kafka's RequestChannel and RequestMetrics. A listener creates a ``RequestTiming`` when it has read a whole
request, and finishes it when the socket has accepted the response. Handlers count nothing themselves, so a request
that passes several handlers is counted once.

    received         started                                    ready            sent
       |---- queue ----|---- local and remote, in any order ----|----- send -----|

queue     the request waits for earlier requests of its connection, or for memory
local     this node works on it
remote    it waits for something else: replicas, a sync of the log, the quorum, another node, or new records
send      the response waits for earlier responses, and for the client to read it
total     the sum of these four
throttle  the delay that quotas impose. As in Kafka, it is no part of the total

The fast paths stamp these times themselves. ``RequestTiming.run`` measures a coroutine: its steps are local time, and the time
between them is remote, unless ``waiting_as`` names another phase.
"""

import math
import types
from collections import Counter
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from operator import sub
from typing import Any, Literal, Protocol, TypeVar

import msgspec
import structlog
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

from ottla.log.model import TopicId

from .histogram import BUCKETS_S, LatencyHistogram
from .request_contents import error_name, named_in

log = structlog.get_logger(__name__)

T = TypeVar("T")

PHASES = ("queue", "local", "remote", "send", "total", "throttle")
PHASE_BUCKETS_S = (0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0)
"""The exported buckets. They are few, since each type of request has a histogram for each phase."""
LONG_POLLS = frozenset(
    {
        *("fetch", "share_fetch", "take_jobs", "join_group", "sync_group"),
        *("GET:/v1/topics/{topic}/records", "POST:/v1/queues/{topic}/groups/{group}/leases"),
    }
)
"""Requests that wait for records or other members by design. Their remote time does not make them slow."""
SLOW_LINES_BURST, SLOW_LINES_PER_S = 10, 1.0
"""The rate limit of the log of slow requests."""
NAMES_LOGGED_MAX = 5
FAST_S = BUCKETS_S[0]
"""Up to this total, all phases of a request are in the first bucket, so only their sums are needed."""
PENDING_MAX = 100
"""Requests of one type whose times are added to the histograms together."""


class RequestSender(Protocol):
    """The sender of a request. These are read only if the request is logged."""

    @property
    def host(self) -> str:
        """Its IP address."""

    @property
    def principal(self) -> str:
        """Its user, as ACL entries name it."""

    @property
    def program(self) -> str:
        """Its client id and software."""


class ApiMetrics:
    """The metrics of one type of request in one protocol."""

    def __init__(self, owner: "RequestMetrics", protocol: str, api: str) -> None:
        self.owner = owner
        self.protocol = protocol
        self.api = api
        self.slow_s = owner.slow_s
        # Requests that are not in the histograms yet: the number and the sums of fast ones, and the times of others.
        self.fast = 0
        self.fast_queue_s = self.fast_local_s = self.fast_send_s = self.fast_total_s = 0.0
        self.pending: list[float] = []  # queue, local, send and total of each request
        self.room = PENDING_MAX  # further requests until the next flush
        self.phases = {phase: LatencyHistogram() for phase in PHASES}
        self.errors = Counter[str]()
        self.slow = 0

    def flush(self) -> None:
        """Add the noted times to the histograms. These loops run in C, which costs less than code for each request."""
        if self.pending:
            columns = [self.pending[start::4] for start in range(4)]
            for histogram, durations_s in self._by_histogram(*columns):
                histogram.observe_all(durations_s)
            self.pending, self.room = [], PENDING_MAX
        if self.fast:
            sums = [self.fast_queue_s], [self.fast_local_s], [self.fast_send_s], [self.fast_total_s]
            for histogram, [sum_s] in self._by_histogram(*sums):
                histogram.buckets[0] += self.fast
                histogram.sum_s += sum_s
            self.fast, self.fast_queue_s, self.fast_local_s, self.fast_send_s, self.fast_total_s = 0, 0.0, 0.0, 0.0, 0.0

    def _by_histogram(
        self, queue: list[float], local: list[float], send: list[float], total: list[float]
    ) -> Iterator[tuple[LatencyHistogram, list[float]]]:
        handled = list(map(sub, map(sub, total, send), queue))
        remote = list(map(abs, map(sub, handled, local)))  # rounding may give less than 0
        for phase, durations_s in zip(PHASES, (queue, local, remote, send, total), strict=False):
            yield self.phases[phase], durations_s
        if self.api in ("produce", "fetch"):  # Api times the other requests for this histogram
            yield self.owner.handled.setdefault(self.api, LatencyHistogram()), handled

    def count_errors(self, errors: Iterable[int | str]) -> None:
        """Count error codes or their names.

        Not those of protocol ``node``: the node that sent the request reports the result to its own client.
        """
        if self.protocol != "node":
            for error, count in Counter(errors).items():
                self.errors[error_name(error)] += count


class RequestTiming(msgspec.Struct):
    """The times of one request. ``received_s`` and ``ready_s`` are readings of the clock; the others are durations."""

    metrics: ApiMetrics
    client: RequestSender | None
    received_s: float
    subject: object = None  # the decoded request, or a topic id; only the log of slow requests reads it
    queue_s: float = 0.0
    local_s: float = 0.0
    ready_s: float = 0.0
    throttle_s: float = 0.0
    errors: Sequence[int | str] = ()  # in the response; they are counted already
    waited_s: float = 0.0  # between the steps of its handler, without what ``waiting_as`` has moved

    def count_errors(self, errors: Sequence[int | str]) -> None:
        """Count errors of the response."""
        self.errors = (*self.errors, *errors)
        self.metrics.count_errors(errors)

    def delay(self, seconds: float) -> None:
        """Move a time for which a quota has held the request out of the total."""
        self.throttle_s += seconds
        self.received_s += seconds

    @types.coroutine
    def run(self, work: Awaitable[T]) -> Generator[Any, Any, T]:
        """Await the handler ``work``. The time until now was spent in the queue."""
        now_s, steps = self.metrics.owner.now_s, work.__await__()
        _current.set(self)
        step_s = now_s()
        self.queue_s = step_s - self.received_s
        error: BaseException | None = None
        while True:
            try:
                awaited = steps.send(None) if error is None else steps.throw(error)
            except StopIteration as done:
                result: T = done.value
                return result
            finally:
                error = None  # its traceback refers to this frame
                self.ready_s = now_s()
                self.local_s += self.ready_s - step_s
            try:
                yield awaited
            except GeneratorExit:
                steps.close()
                raise
            except BaseException as thrown:  # such as a cancellation, which the handler gets
                error = thrown
            step_s = now_s()
            self.waited_s += step_s - self.ready_s

    def finish(self, sent_s: float) -> None:
        """Record the request. Every request comes here, so this only notes its times; see ``ApiMetrics.flush``."""
        metrics, total_s = self.metrics, sent_s - self.received_s
        if total_s <= FAST_S:
            metrics.fast += 1
            metrics.fast_queue_s += self.queue_s
            metrics.fast_local_s += self.local_s
            metrics.fast_send_s += sent_s - self.ready_s
            metrics.fast_total_s += total_s
        else:
            metrics.pending += (self.queue_s, self.local_s, sent_s - self.ready_s, total_s)
            metrics.room -= 1
            if not metrics.room:
                metrics.flush()
        if total_s >= metrics.slow_s or self.throttle_s:
            self._finish_late(sent_s)
        self.subject = None  # tasks that the handler has started keep this object in their context

    def _finish_late(self, sent_s: float) -> None:
        metrics, total_s, send_s = self.metrics, sent_s - self.received_s, sent_s - self.ready_s
        remote_s = max(0.0, total_s - send_s - self.queue_s - self.local_s)
        if self.throttle_s:
            metrics.phases["throttle"].observe(self.throttle_s)
        if total_s + self.throttle_s - (remote_s if metrics.api in LONG_POLLS else 0.0) >= metrics.slow_s:
            metrics.owner.note_slow(self, (self.queue_s, self.local_s, remote_s, send_s, total_s, self.throttle_s))


_current: ContextVar[RequestTiming | None] = ContextVar("timing", default=None)


def current_timing() -> RequestTiming | None:
    """Return the timing of the request whose handler runs, if there is one."""
    return _current.get()


@contextmanager
def waiting_as(phase: Literal["queue", "local", "throttle"]) -> Iterator[None]:
    """Count the waits of this block in ``phase`` of the current request instead of remote."""
    timing = _current.get()
    if timing is None:
        yield
        return
    before_s = timing.waited_s
    try:
        yield
    finally:
        waited_s = timing.waited_s - before_s
        timing.waited_s = before_s  # an enclosing block must not count it again
        if phase == "queue":
            timing.queue_s += waited_s
        elif phase == "local":
            timing.local_s += waited_s
        else:
            timing.delay(waited_s)


class ProtocolMetrics(dict[Any, ApiMetrics]):
    """The metrics of one protocol, by its own keys for the types of requests. ``name_of`` returns a key's label."""

    def __init__(self, owner: "RequestMetrics", protocol: str, name_of: Callable[[Any], str]) -> None:
        self._owner = owner
        self._protocol = protocol
        self._name_of = name_of

    def __missing__(self, key: Any) -> ApiMetrics:
        """Add a type of request at its first use."""
        found = self[key] = self._owner.of(self._protocol, self._name_of(key))
        return found


class RequestMetrics:
    """The request metrics of a node. ``now_s`` is a monotonic clock. With ``slow_ms`` of 0, no request is logged."""

    def __init__(self, now_s: Callable[[], float], slow_ms: int = 0) -> None:
        self.now_s = now_s
        self.slow_s = slow_ms / 1000 if slow_ms else math.inf
        self.topic_name: Callable[[TopicId], str | None] = lambda topic_id: None  # set once the node has metadata
        self.apis: dict[tuple[str, str], ApiMetrics] = {}  # by protocol and api
        self.handled: dict[str, LatencyHistogram] = {}  # local and remote time by api, over all protocols
        self.kafka = ProtocolMetrics(self, "kafka", lambda key: key.name.lower())
        self.sdk = ProtocolMetrics(self, "sdk", _tag_of)
        self.node = ProtocolMetrics(self, "node", _tag_of)  # what nodes send for HTTP clients, or for themselves
        self._lines_left: float = SLOW_LINES_BURST
        self._refilled_s = now_s()
        self._suppressed = 0

    def of(self, protocol: str, api: str) -> ApiMetrics:
        """Return the metrics of a type of request."""
        if (protocol, api) not in self.apis:
            self.apis[protocol, api] = ApiMetrics(self, protocol, api)
        return self.apis[protocol, api]

    def note_slow(self, timing: RequestTiming, phases_s: Sequence[float]) -> None:
        """Count a slow request, and log it unless too many were logged. The next line counts the suppressed ones."""
        metrics, client, now_s = timing.metrics, timing.client, self.now_s()
        metrics.slow += 1
        self._lines_left = min(SLOW_LINES_BURST, self._lines_left + (now_s - self._refilled_s) * SLOW_LINES_PER_S)
        self._refilled_s = now_s
        if self._lines_left < 1:
            self._suppressed += 1
            return
        self._lines_left -= 1
        topics, groups = named_in(timing.subject, self.topic_name)
        details = {
            "topic": _listed(topics),
            "group": _listed(groups),
            "error": _listed(list(map(error_name, dict.fromkeys(timing.errors)))),
            "suppressed": self._suppressed,
        }
        self._suppressed = 0
        log.info(
            "request.slow",
            protocol=metrics.protocol,
            api=metrics.api,
            **({} if client is None else {"client": client.program, "user": client.principal, "host": client.host}),
            **{f"{phase}_ms": round(1000 * seconds, 1) for phase, seconds in zip(PHASES, phases_s, strict=True)},
            **{name: value for name, value in details.items() if value},
        )

    def flush(self) -> None:
        """Bring all histograms up to date. Call this before reading one."""
        for metrics in self.apis.values():
            metrics.flush()

    def errors(self) -> Counter[str]:
        """Return the number of errors by name."""
        return sum((each.errors for each in self.apis.values()), Counter[str]())

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics for Prometheus."""
        self.flush()
        errors = CounterMetricFamily(
            "ottla_request_errors", "Requests or partitions refused, by error", labels=["error"]
        )
        for error, count in self.errors().items():
            errors.add_metric([error], count)
        labels = ["protocol", "api"]
        by_api = CounterMetricFamily("ottla_api_errors", "The same errors, by request", labels=[*labels, "error"])
        slow = CounterMetricFamily("ottla_slow_requests", "Requests that took request.slow.ms or more", labels=labels)
        phases = HistogramMetricFamily(
            "ottla_request_phase_seconds", "Time of a request in each phase", labels=[*labels, "phase"]
        )
        for key, metrics in self.apis.items():
            for error, count in metrics.errors.items():
                by_api.add_metric([*key, error], count)
            slow.add_metric(key, metrics.slow)
            for phase, seconds in metrics.phases.items():
                if any(seconds.buckets):
                    seconds.add_to(phases, *key, phase, bounds_s=PHASE_BUCKETS_S)
        yield from (errors, by_api, slow, phases)


def _tag_of(request: type[msgspec.Struct] | None) -> str:
    """Return the label of a type of the SDK's requests. None: an invalid frame, or the end of a stream."""
    return "none" if request is None else str(request.__struct_config__.tag)


def _listed(names: Sequence[str]) -> str:
    more = len(names) - NAMES_LOGGED_MAX
    return ",".join(name[:255] for name in names[:NAMES_LOGGED_MAX]) + (",..." if more > 0 else "")
