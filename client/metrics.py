"""The metrics of producers and consumers: counters since their start, and current gauges."""

from collections import deque

import msgspec

SAMPLES_MAX = 1_000
"""The number of newest batches or commits whose latencies are kept."""


class ProducerMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """The metrics of a producer.

    ``latency_ms_*`` are percentiles over the newest batches, from the first record's ``send`` to the acknowledgement,
    or None before the first one. ``buffered_bytes`` counts unacknowledged records.
    """

    records_sent: int
    records_acknowledged: int
    records_failed: int
    batches_acknowledged: int
    bytes_sent: int
    buffered_bytes: int
    latency_ms_p50: float | None
    latency_ms_p99: float | None
    seconds: float


class ConsumerMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """The metrics of a consumer.

    ``lag`` is the sum over all partitions, from high watermarks that are a few seconds old at most. ``records_read``
    includes skipped records. ``buffered_bytes`` counts prefetched records. ``commits`` is 0 without a group.
    ``unreadable_records`` counts the records in the batches that ``skip_unreadable`` has skipped.
    ``rewound_offsets`` counts the offsets that the consumer had read, and that a failover has lost.

    ``commit_latency_ms_*`` are percentiles over the newest successful commits, automatic ones too, or None before the
    first one. They include retries, and in a transaction the time until the transaction is committed.
    """

    group: str | None
    topics: tuple[str, ...]
    partitions: int
    records_read: int
    buffered_bytes: int
    lag: int
    commits: int
    seconds: float
    unreadable_records: int = 0
    commit_latency_ms_p50: float | None = None
    commit_latency_ms_p99: float | None = None
    rewound_offsets: int = 0


class ClientMetrics(msgspec.Struct, frozen=True, kw_only=True):
    """The metrics of a client's open producers and consumers.

    ``transaction_commit_latency_ms_*`` are percentiles over the client's newest committed transactions, from the end
    of the block to the coordinator's response, or None before the first one. Empty transactions do not count.
    """

    producers: tuple[ProducerMetrics, ...]
    consumers: tuple[ConsumerMetrics, ...]
    transaction_commit_latency_ms_p50: float | None = None
    transaction_commit_latency_ms_p99: float | None = None


class Latencies(deque[float]):
    """A bounded sample of the most recent latencies, in seconds."""

    def __init__(self) -> None:
        super().__init__(maxlen=SAMPLES_MAX)

    def percentile_ms(self, percent: int) -> float | None:
        ordered = sorted(self)
        return round(ordered[min(len(ordered) - 1, len(ordered) * percent // 100)] * 1000, 3) if ordered else None


class ProducerCounters:
    """The counters behind a producer's metrics."""

    __slots__ = ("_latencies_s", "acknowledged", "batches", "failed", "refused", "sent", "sent_bytes", "started_s")

    def __init__(self, now_s: float) -> None:
        self.started_s = now_s
        self.sent = 0
        self.sent_bytes = 0
        self.acknowledged = 0
        self.failed = 0
        self.refused = 0  # failed before they were buffered, so they are not in ``sent``
        self.batches = 0
        self._latencies_s = Latencies()

    def stored(self, records: int, latency_s: float) -> None:
        self.acknowledged += records
        self.batches += 1
        self._latencies_s.append(latency_s)

    def snapshot(self, now_s: float, buffered_bytes: int) -> ProducerMetrics:
        return ProducerMetrics(
            records_sent=self.sent,
            records_acknowledged=self.acknowledged,
            records_failed=self.failed + self.refused,
            batches_acknowledged=self.batches,
            bytes_sent=self.sent_bytes,
            buffered_bytes=buffered_bytes,
            latency_ms_p50=self._latencies_s.percentile_ms(50),
            latency_ms_p99=self._latencies_s.percentile_ms(99),
            seconds=now_s - self.started_s,
        )
