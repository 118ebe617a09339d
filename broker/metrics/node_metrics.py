"""A node's metrics for Prometheus (``/metrics``). Labels have low cardinality."""

import heapq
import shutil
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple, Protocol, TypeVar

from prometheus_client import CollectorRegistry, Counter, ProcessCollector, generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric

from ottla.common import compiled
from ottla.common.clock import Clock
from ottla.common.scheduling import AT_ONCE, RunBlocking, in_slices
from ottla.protocol.balance import BalanceDescription
from ottla.protocol.health import CANNOT_VOTE
from ottla.protocol.security.requests import token_id_of
from ottla.raft.consensus.wal import WriteAheadLog
from ottla.raft.metadata.feature_levels import NEWEST, level_to_use
from ottla.raft.metadata.image import MetadataImage, Token

from ..diagnosis.balance import OBSTACLES, PAUSES, REASONS
from .request_metrics import RequestMetrics
from .request_timing import BUCKETS_S as BUCKETS_S, LatencyHistogram as LatencyHistogram

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"


class Gauges(Protocol):
    """A source of gauges, which are read when Prometheus scrapes the node."""

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        """Yield the name, description and value of each gauge."""


FALLBACK_REASONS = ("validation", "transaction", "new_partition", "many_partitions", "large_fetch", "general_commit")
"""Why a batch or a request of the data path needs a task; docs/internals/data-path.md explains each."""


class Metrics:
    """One node's metrics, in a registry of their own so that several nodes fit in one process.

    Hot paths only increment plain attributes, which are read when Prometheus scrapes the node. ``now_s`` is a
    monotonic clock, and ``slow_ms`` the threshold above which a request is logged as slow.
    """

    def __init__(self, now_s: Callable[[], float] = time.monotonic, slow_ms: int = 0) -> None:
        self.registry = CollectorRegistry()
        self.by_request = RequestMetrics(now_s, slow_ms)
        self.bytes_in = 0  # bytes of received batches
        self.validated_batches: Mapping[str, int] = {}  # by result
        self.fallbacks = dict.fromkeys(FALLBACK_REASONS, 0)
        self.bytes_to_consumers = 0
        self.bytes_to_replicas = 0
        self._request_seconds = self.by_request.handled
        self.quorum_syncs = LatencyHistogram()
        self.partition_syncs = LatencyHistogram()
        self.loop_lag = LatencyHistogram()
        self.connections = Counter(
            "ottla_streams", "Connections accepted from Kafka clients, SDKs and nodes", ["kind"], registry=self.registry
        )
        # CPU, memory and open files, under their standard names for Prometheus
        ProcessCollector(registry=self.registry)
        self._sources: list[Gauges] = []
        self.registry.register(self)

    def answered(self, api: str, seconds: float) -> None:
        """Count a request of type ``api`` that completed after ``seconds``."""
        taken = self._request_seconds.get(api)
        if taken is None:
            taken = self._request_seconds[api] = LatencyHistogram()
        taken.observe(seconds)

    @property
    def requests(self) -> int:
        """The number of completed requests."""
        self.by_request.flush()
        return sum(sum(taken.counts) for taken in self._request_seconds.values())

    def counts_of(self, api: str) -> list[int]:
        """Return the latency histogram of ``api`` requests: a count per bucket of BUCKETS_S, then the overflow."""
        self.by_request.flush()
        taken = self._request_seconds.get(api)
        return [0] * (len(BUCKETS_S) + 1) if taken is None else taken.counts

    def add_gauges(self, source: Gauges) -> None:
        self._sources.append(source)

    def collect(self) -> Iterable[Metric]:
        """Yield this object's counters, histograms and gauges. The Prometheus registry calls this at every scrape."""
        self.by_request.flush()
        yield CounterMetricFamily("ottla_produce_bytes", "Bytes of batches received", value=self.bytes_in)
        validated = CounterMetricFamily(
            "ottla_produce_validation", "Batches received, by the result of validating their records", labels=["result"]
        )
        for result, count in self.validated_batches.items():
            validated.add_metric([result], count)
        yield validated
        fallbacks = CounterMetricFamily(
            "ottla_data_path_fallbacks",
            "Batches and requests of the data path that needed a task, by reason",
            labels=["reason"],
        )
        for reason, count in self.fallbacks.items():
            fallbacks.add_metric([reason], count)
        yield fallbacks
        sent = CounterMetricFamily("ottla_fetch_bytes", "Bytes of batches sent, except by queues", labels=["to"])
        sent.add_metric(["consumer"], self.bytes_to_consumers)
        sent.add_metric(["replica"], self.bytes_to_replicas)
        yield sent
        taken = HistogramMetricFamily("ottla_request_seconds", "Request latency", labels=["api"])
        for api, seconds in self._request_seconds.items():
            seconds.add_to(taken, api)
        yield taken
        yield from self.by_request.collect()
        syncs = HistogramMetricFamily("ottla_fsync_seconds", "Latency of a log's fsync", labels=["log"])
        self.quorum_syncs.add_to(syncs, "quorum")
        self.partition_syncs.add_to(syncs, "partitions")
        yield syncs
        lag = HistogramMetricFamily("ottla_loop_lag_seconds", "Event loop lag, sampled every five seconds")
        self.loop_lag.add_to(lag)
        yield lag
        for source in self._sources:
            for name, description, value in source.gauges():
                yield GaugeMetricFamily(name, description, value=value)

    async def exposition_in_turns(self) -> bytes:
        """Build the Prometheus page, yielding to the event loop, since consumer lag alone may have 20,000 samples."""
        return b"".join([piece async for pieces in in_slices(self._pieces()) for piece in pieces])

    def _pieces(self) -> Iterator[bytes]:
        for family in list(self.registry.collect()):
            if family.type != "gauge":
                yield generate_latest(_OneFamily(family))
                continue
            samples = family.samples
            for first in range(0, max(1, len(samples)), AT_ONCE):
                family.samples = samples[first : first + AT_ONCE]
                text = generate_latest(_OneFamily(family))
                yield text.split(b"\n", 2)[2] if first else text  # the lines HELP and TYPE come once


class _OneFamily(NamedTuple):
    family: Metric

    def collect(self) -> Iterable[Metric]:
        return (self.family,)


# --- Cluster state ----------------------------------------------------------------------------------------------------
# The state of the cluster as this node knows it: voters, unreachable nodes, and the progress of an upgrade. It is read
# from the node's own metadata at each scrape. No other node is queried.


class ClusterView(NamedTuple):
    """A node's view of its cluster. If the quorum has no leader, ``image`` may be out of date."""

    image: MetadataImage
    voters: Collection[int]
    has_leader: bool
    balance: BalanceDescription | None = None


def spare_voters(view: ClusterView) -> int:
    """Return how many more voters may fail before the quorum loses its majority. Without a leader, this is 0."""
    if not view.has_leader:
        return 0
    running = (broker for number, broker in view.image.brokers.items() if number in view.voters and not broker.fenced)
    active = sum(each.degradation is None or each.degradation.cause not in CANNOT_VOTE for each in running)
    return max(0, active - (len(view.voters) // 2 + 1))


class ClusterCollector:
    """A Prometheus collector of the quorum's state, feature levels and automatic moves. ``version`` is this node's."""

    def __init__(self, view: Callable[[], ClusterView], version: str) -> None:
        self._view = view
        self._version = version

    def collect(self) -> Iterator[Metric]:
        view = self._view()
        yield GaugeMetricFamily("ottla_quorum_voters", "Voters of the metadata quorum", len(view.voters))
        yield GaugeMetricFamily("ottla_quorum_spare", "Voter failures that the quorum tolerates", spare_voters(view))
        silent = GaugeMetricFamily(
            "ottla_node_silent", "1 if the quorum gets no heartbeats from the node with this id", labels=["id"]
        )
        needless = {each.node for each in view.balance.replaced if not each.replicas} if view.balance else set()
        for number, broker in view.image.brokers.items() if view.has_leader else ():
            if number not in needless:
                silent.add_metric([str(number)], float(broker.fenced))
        yield silent
        build = GaugeMetricFamily("ottla_build_info", "The release of this node", labels=["version"])
        build.add_metric([self._version], 1)
        yield build
        yield GaugeMetricFamily(
            "ottla_data_path_compiled", "1 if the data path is compiled, 0 if it is interpreted", compiled.IS_COMPILED
        )
        yield GaugeMetricFamily(
            "ottla_release_level", "Highest feature level that this node's release supports", NEWEST
        )
        yield GaugeMetricFamily("ottla_cluster_level", "Feature level of the cluster", level_to_use(view.image))
        if view.balance is not None:
            yield from _balance_metrics(view.balance)


def _balance_metrics(balance: BalanceDescription) -> Iterator[Metric]:
    """Yield the metrics of automatic replica moves (``auto.balance``). Zeros are included, so series have no gaps."""
    families: tuple[tuple[str, str, str, Iterable[str], Mapping[str, int]], ...] = (
        ("mode", "1 for the value of auto.balance", "mode", ("off", "repair", "balance"), {balance.mode: 1}),
        ("paused", "1 if no automatic move starts for this reason", "reason", PAUSES, {balance.paused: 1}),
        ("moving", "Partitions that the cluster moves by itself", "reason", REASONS, balance.moving),
        ("waiting", "Automatic moves that are planned and have not started", "reason", REASONS, balance.waiting),
        ("blocked", "Partitions, or full nodes, whose moves are blocked", "obstacle", OBSTACLES, balance.obstacles),
    )
    for name, description, label, values, counts in families:
        family = GaugeMetricFamily(f"ottla_balance_{name}", description, labels=[label])
        for value in values:
            family.add_metric([value], counts.get(value, 0))
        yield family


# --- Expiry and disk space --------------------------------------------------------------------------------------------
# The remaining lifetime of the node's certificate and of tokens, and the free space on its disks.

TOKENS_MAX = 200
"""Only the tokens that expire next have a sample."""


class ExpiryCollector:
    """A Prometheus collector of the time until the certificate and tokens expire, and of the free disk space.

    ``expires_ms`` returns when the node's certificate expires, or None if it has none. ``directories`` returns the
    directories to which the node writes. ``tokens`` returns the cluster's tokens by their digests.
    """

    def __init__(
        self,
        expires_ms: Callable[[], int | None],
        directories: Callable[[], Iterable[Path]],
        clock: Clock,
        tokens: Callable[[], Mapping[bytes, Token]] = dict,
    ) -> None:
        self._tokens = tokens
        self._expires_ms = expires_ms
        self._directories = directories
        self._clock = clock

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics. A metric whose value is unknown has no sample, since a zero would raise an alert."""
        expires_ms = self._expires_ms()
        left_s = None if expires_ms is None else (expires_ms - self._clock.now_ms()) / 1000
        yield GaugeMetricFamily("ottla_tls_expires_seconds", "Time until this node's certificate expires", left_s)
        free = min(_free_ratios(self._directories()), default=None)
        yield GaugeMetricFamily("ottla_disk_free_ratio", "Free fraction of the fullest disk, from 0 to 1", free)
        yield self._of_tokens()

    def _of_tokens(self) -> Metric:
        now_ms = self._clock.now_ms()
        valid = (
            (each.expires_at_ms, each.user, digest)
            for digest, each in self._tokens().items()
            if each.expires_at_ms > now_ms
        )
        family = GaugeMetricFamily(
            "ottla_token_expires_seconds", "Time until a token expires", labels=("user", "token")
        )
        for expires_ms, user, digest in heapq.nsmallest(TOKENS_MAX, valid):
            family.add_metric((user, token_id_of(digest)), (expires_ms - now_ms) / 1000)
        return family


def _free_ratios(directories: Iterable[Path]) -> Iterator[float]:
    """Yield the free fraction of each directory's disk. As in `df`, blocks reserved for root do not count."""
    for directory in directories:
        try:
            usage = shutil.disk_usage(directory)
        except OSError:  # ottla_log_directories_failed reports a broken disk
            continue
        if usable := usage.used + usage.free:
            yield usage.free / usable


# --- Fsync latency of the quorum --------------------------------------------------------------------------------------
# Measures the syncs of the quorum's log. No change of the metadata is faster than they are.

T = TypeVar("T")


def timing_syncs(
    run_blocking: RunBlocking, run_sync: RunBlocking, clock: Clock, taken: LatencyHistogram
) -> RunBlocking:
    """Wrap ``run_blocking`` so that syncs of the quorum's log use ``run_sync``, and are recorded in ``taken``.

    The same thread writes snapshots. They take longer on a healthy disk, and are not counted.
    """

    def run(call: Callable[[], T]) -> Awaitable[T]:
        if getattr(call, "__func__", None) is not WriteAheadLog.sync_file:
            return run_blocking(call)

        def timed() -> T:
            began_s = clock.monotonic()
            result = call()
            taken.observe(clock.monotonic() - began_s)
            return result

        return run_sync(timed)

    return run
