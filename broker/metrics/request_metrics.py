"""Times each request of a client by phase, counts the errors in its response, and logs it if it was slow.

This corresponds to Kafka's RequestChannel and RequestMetrics. A listener creates a ``RequestTiming`` when it has read a
whole request, and finishes it when the socket has accepted the response. Handlers count nothing themselves, so a
request that passes several handlers is counted once.

    received         started                                    ready            sent
       |---- queue ----|---- local and remote, in any order ----|----- send -----|

    queue     the request waits for earlier requests of its connection, or for memory
    local     this node works on it
    remote    it waits for something else: replicas, a sync of the log, the quorum, another node, or new records
    send      the response waits for earlier responses, and for the client to read it
    total     the sum of these four
    throttle  the delay that quotas impose. As in Kafka, it is no part of the total

The fast paths stamp these times themselves. ``RequestTiming.run`` measures a coroutine: its steps are local time, and
the time between them is remote, unless ``waiting_as`` names another phase.
"""

import math
import re
import types
from base64 import urlsafe_b64encode
from bisect import bisect_left, bisect_right
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import cache
from itertools import accumulate, repeat
from operator import sub
from typing import Any, Literal, NamedTuple, Protocol, TypeVar, get_args
from uuid import UUID

import msgspec
import structlog
from prometheus_client.core import CounterMetricFamily, HistogramMetricFamily, Metric

from ottla.log.model import TopicId
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.fetch import FetchResponse
from ottla.protocol.produce import ProduceResponse
from ottla.protocol.schemas import SchemasResponse

log = structlog.get_logger(__name__)


# --- Errors and resources of a request --------------------------------------------------------------------------------
# Finds the errors in a response of the SDK's protocol, and the topics and groups that a request names. No I/O.
#
# Both follow the declared fields of the messages, so a new message needs no code here.

_NAMES: Mapping[int, str] = {
    **{error.value: error.name for error in ErrorCode},
    34: "ILLEGAL_SASL_STATE",  # only the Kafka listener sends these
    58: "SASL_AUTHENTICATION_FAILED",
    70: "FETCH_SESSION_ID_NOT_FOUND",
    71: "INVALID_FETCH_SESSION_EPOCH",
    72: "LISTENER_NOT_FOUND",
    106: "FETCH_SESSION_TOPIC_ID_ERROR",
    114: "MISMATCHED_ENDPOINT_TYPE",
    115: "UNSUPPORTED_ENDPOINT_TYPE",
}
_BY_STABLE_CODE = {error.stable_code: error.name for error in ErrorCode}
ELEMENTS_MAX = 1_000
"""Limit of the elements of a request that are searched for names."""


def error_name(error: int | str) -> str:
    """Return the label of an error number, or of a code such as ``OTTLA-NOT-READY``: Kafka's name, if it has one."""
    if isinstance(error, int):
        return _NAMES.get(error) or f"ERROR_{error}"
    return _BY_STABLE_CODE.get(error) or error.removeprefix("OTTLA-").replace("-", "_")


def status_error(status: int) -> str:
    """Return the label of an HTTP error that has no code, such as those of the schema registry."""
    return f"HTTP_{status}"


def errors_in(response: Any) -> list[int | str]:
    """Return each error in a response: that of the whole request, and those of its partitions or other elements."""
    found: list[int | str] = []
    kind = type(response)
    if kind is FetchResponse or kind is ProduceResponse:  # the fast path
        for result in response.partitions:
            if result.error:
                found.append(result.error)
    elif kind is SchemasResponse:
        found += [status_error(response.status)] if response.status >= 400 else []
    else:
        _collect(response, found)
    return found


def _collect(value: object, found: list[int | str]) -> None:
    if isinstance(value, ErrorCode):
        if value:
            found.append(value)
    elif isinstance(value, msgspec.Struct):
        for name in _error_fields(type(value)):
            _collect(getattr(value, name), found)
    elif isinstance(value, tuple | list | dict):
        for element in value.values() if isinstance(value, dict) else value:
            if type(element) is not msgspec.Raw:  # an encoded topic, which has no error
                _collect(element, found)


@cache
def _error_fields(message: type[msgspec.Struct]) -> tuple[str, ...]:
    """Return the fields that can hold an error, at any depth."""
    return tuple(field.name for field in msgspec.structs.fields(message) if _can_hold_error(field.type))


def _can_hold_error(annotation: Any) -> bool:
    if isinstance(annotation, type) and issubclass(annotation, msgspec.Struct):
        return bool(_error_fields(annotation))
    return annotation is ErrorCode or any(map(_can_hold_error, get_args(annotation)))


class RequestResources(NamedTuple):
    """The topics and groups of a request, in its order."""

    topics: list[str]
    groups: list[str]


def named_in(request: object, topic_name: Callable[[TopicId], str | None]) -> RequestResources:
    """Return what a decoded request of any protocol names.

    A string stands for a request with only this topic id, and a fetch session for its requests.
    """
    if not isinstance(request, msgspec.Struct) and hasattr(request, "topic_ids"):
        request = {"topic_ids": request.topic_ids}
    topics: dict[str, None] = {}
    groups: dict[str, None] = {}
    for owner, field, value in _values({"topic_id": request} if isinstance(request, str) else request):
        if field in ("topic_id", "topic_ids"):
            topic_id = TopicId(
                urlsafe_b64encode(value.bytes).decode().rstrip("=") if isinstance(value, UUID) else value
            )
            topics[topic_name(topic_id) or topic_id] = None
        elif isinstance(value, UUID) or not value:
            continue
        elif field in _TOPIC_FIELDS or (field == "name" and _OF_TOPICS.search(owner)):
            topics[value] = None
        elif field in _GROUP_FIELDS:
            groups[value] = None
    return RequestResources([name for name in topics if name], list(groups))


_TOPIC_FIELDS = frozenset(
    {
        "topic",
        "topics",
        "topic_name",
        "topic_names",
        "subscribed_topic_names",
        "source_topics",
        "repartition_sink_topics",
    }
)
_OF_TOPICS = re.compile("Topic(?!Config)|Partitions")
"""Matches the classes whose field ``name`` is that of a topic."""
_GROUP_FIELDS = frozenset({"group", "groups", "group_id", "group_ids", "groups_names"})


def _values(request: object) -> Iterator[tuple[str, str, Any]]:
    """Yield each string and UUID in a request, breadth first, with the names of its class and field."""
    left: deque[tuple[str, str, Any]] = deque([("", "", request)])
    remaining = ELEMENTS_MAX
    while left:
        owner, field, value = left.popleft()
        inner: list[tuple[str, str, Any]] = []
        if isinstance(value, str | UUID):
            yield owner, field, value
        elif names := getattr(value, "__struct_fields__", None) or getattr(value, "__dataclass_fields__", None):
            inner = [(type(value).__name__, name, getattr(value, name)) for name in names]
        elif isinstance(value, tuple | list):
            inner = [(owner, field, element) for element in value[:remaining]]
            remaining -= len(inner)
        elif value is request and isinstance(value, dict):  # other mappings hold configs, whose keys are no fields
            inner = [("", name, element) for name, element in value.items()]
        left += inner


# --- Histogram --------------------------------------------------------------------------------------------------------
# A histogram of durations for hot paths. That of prometheus_client takes a lock and five calls for each value.

BUCKETS_S = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)


class LatencyHistogram:
    """Counts durations. ``buckets`` has one count for each bound of BUCKETS_S, and one for longer durations."""

    __slots__ = ("buckets", "sum_s")

    def __init__(self) -> None:
        self.buckets = [0] * (len(BUCKETS_S) + 1)
        self.sum_s = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self.buckets[bisect_left(BUCKETS_S, seconds)] += 1
        self.sum_s += seconds

    def observe_all(self, durations_s: list[float]) -> None:
        """Count many durations. This takes fewer instructions for each of them than ``observe``."""
        self.sum_s += sum(durations_s)
        if max(durations_s) <= BUCKETS_S[0]:
            self.buckets[0] += len(durations_s)
            return
        ordered, below = sorted(durations_s), 0
        for index, up_to in enumerate((*map(bisect_right, repeat(ordered), BUCKETS_S), len(ordered))):
            self.buckets[index] += up_to - below
            below = up_to

    @property
    def counts(self) -> list[int]:
        """A copy of the number of durations in each bucket."""
        return self.buckets.copy()

    def add_to(self, family: HistogramMetricFamily, *labels: str, bounds_s: Sequence[float] = BUCKETS_S) -> None:
        """Add cumulative buckets to ``family`` under ``labels``. ``bounds_s`` must be a subset of BUCKETS_S."""
        *bounded, count = accumulate(self.buckets)
        buckets = [(str(bound), below) for bound, below in zip(BUCKETS_S, bounded, strict=True) if bound in bounds_s]
        family.add_metric(labels, [*buckets, ("+Inf", count)], self.sum_s)


def quantile_s(counts: Sequence[int], quantile: float) -> float:
    """Estimate a quantile from the counts of buckets, as Prometheus's histogram_quantile does. 0 if all are empty."""
    rank, below, lower_s = quantile * sum(counts), 0, 0.0
    for upper_s, count in zip(BUCKETS_S, counts, strict=False):
        if below + count >= rank:
            return lower_s + (upper_s - lower_s) * (rank - below) / count if count else lower_s
        below, lower_s = below + count, upper_s
    return lower_s


# --- Request timing ---------------------------------------------------------------------------------------------------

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
        self.until_flush = PENDING_MAX  # further requests until the next flush
        self.phases = {phase: LatencyHistogram() for phase in PHASES}
        self.errors = Counter[str]()
        self.slow = 0

    def flush(self) -> None:
        """Add the noted times to the histograms. These loops run in C, which costs less than code for each request."""
        if self.pending:
            columns = [self.pending[start::4] for start in range(4)]
            for histogram, durations_s in self._by_histogram(*columns):
                histogram.observe_all(durations_s)
            self.pending, self.until_flush = [], PENDING_MAX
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
            metrics.until_flush -= 1
            if not metrics.until_flush:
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
        by_api = CounterMetricFamily("ottla_api_errors", "Errors, by request type", labels=[*labels, "error"])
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
