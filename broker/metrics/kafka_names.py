"""Metrics under the names that dashboards for Kafka query: kafka_exporter's, and Kafka's own from JMX. No I/O.

A node reports the partitions that it leads. The quorum's leader also reports those without a leader, so that one node
reports each partition. Offsets are printed as integers, so large ones lose no precision.
"""

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from itertools import batched, islice, repeat
from operator import add, sub
from typing import NamedTuple

from ottla.log.model import BrokerId
from ottla.protocol.progress import Progress
from ottla.raft.metadata.image import Broker, MetadataImage, Partition, Topic

from .request_metrics import RequestMetrics
from .request_timing import quantile_s
from .topic_traffic import TopicStats

SERIES_MAX = 200_000
"""The most lines of a page. Further lines are left out, and counted in ``ottla_series_dropped``."""
PIECE_LINES = 100
"""This many lines are encoded in some 20 microseconds."""

QUANTILES = ("0.50", "0.75", "0.95", "0.98", "0.99", "0.999")
"""The quantiles of Kafka's histograms, as the JMX exporter's common rules spell them."""
WINDOW_S = 60.0
"""Quantiles cover only recent requests: those since an earlier scrape that is at least this old."""
_REQUESTS = "kafka_network_requestmetrics"
_PHASE_NAMES = {
    "queue": "requestqueuetimems",
    "local": "localtimems",
    "remote": "remotetimems",
    "send": "responsesendtimems",
    "total": "totaltimems",
    "throttle": "throttletimems",
}

GAUGE, COUNTER = "gauge", "counter"
FAMILIES: Mapping[str, tuple[str, str]] = {
    "kafka_brokers": (GAUGE, "Running brokers of the cluster"),
    "kafka_broker_info": (GAUGE, "Address of a broker"),
    "kafka_topic_partitions": (GAUGE, "Partitions of a topic"),
    "kafka_topic_partition_current_offset": (GAUGE, "High watermark of the partition"),
    "kafka_topic_partition_oldest_offset": (GAUGE, "Log start offset of the partition"),
    "kafka_topic_partition_leader": (GAUGE, "Broker that leads the partition, or -1"),
    "kafka_topic_partition_leader_is_preferred": (GAUGE, "1 if the preferred replica leads"),
    "kafka_topic_partition_replicas": (GAUGE, "Replicas of the partition"),
    "kafka_topic_partition_in_sync_replica": (GAUGE, "In-sync replicas of the partition"),
    "kafka_topic_partition_under_replicated_partition": (GAUGE, "1 if the partition is under-replicated"),
    "kafka_cluster_partition_replicascount": (GAUGE, "Replicas of the partition"),
    "kafka_cluster_partition_underminisr": (GAUGE, "1 if the ISR is below the effective min.insync.replicas"),
    "kafka_cluster_partition_atminisr": (GAUGE, "1 if the ISR is at the effective min.insync.replicas"),
    "kafka_consumergroup_members": (GAUGE, "Members of a consumer group"),
    "kafka_consumergroup_current_offset": (GAUGE, "Offset that a consumer group has committed"),
    "kafka_consumergroup_current_offset_sum": (GAUGE, "Sum of a consumer group's offsets in a topic"),
    "kafka_consumergroup_lag": (GAUGE, "Lag of a consumer group, in records"),
    "kafka_consumergroup_lag_sum": (GAUGE, "Lag of a consumer group in a topic, in records"),
    "kafka_server_brokertopicmetrics_bytesin_total": (COUNTER, "Bytes produced by clients"),
    "kafka_server_brokertopicmetrics_bytesout_total": (COUNTER, "Bytes to clients, without replication"),
    "kafka_server_brokertopicmetrics_messagesin_total": (COUNTER, "Records produced by clients"),
    "kafka_server_brokertopicmetrics_totalproducerequests_total": (COUNTER, "Produce requests, counted per partition"),
    "kafka_server_brokertopicmetrics_failedproducerequests_total": (
        COUNTER,
        "Failed produce requests, counted per partition",
    ),
    "kafka_server_brokertopicmetrics_totalfetchrequests_total": (COUNTER, "Fetch requests, counted per partition"),
    "kafka_server_brokertopicmetrics_failedfetchrequests_total": (
        COUNTER,
        "Failed fetch requests, counted per partition",
    ),
    "kafka_log_log_size": (GAUGE, "Log size of a replica, in bytes"),
    "kafka_server_replicamanager_leadercount": (GAUGE, "Partitions that the broker leads"),
    "kafka_server_replicamanager_partitioncount": (GAUGE, "Online replicas on the broker"),
    "kafka_server_replicamanager_underreplicatedpartitions": (
        GAUGE,
        "Under-replicated partitions that the broker leads",
    ),
    "kafka_controller_kafkacontroller_activecontrollercount": (GAUGE, "1 if the node leads the metadata quorum"),
    "kafka_controller_kafkacontroller_offlinepartitionscount": (GAUGE, "Offline partitions, which have no leader"),
    "kafka_controller_controllerstats_uncleanleaderelections_total": (COUNTER, "Unclean leader elections"),
    "kafka_server_kafkaserver_linux_disk_read_bytes": (COUNTER, "Bytes that the process has read from disks"),
    "kafka_server_kafkaserver_linux_disk_write_bytes": (COUNTER, "Bytes that the process has written to disks"),
    "kafka_server_raftmetrics_current_state": (GAUGE, "1 for the node's role in the metadata quorum"),
    "kafka_server_raftmetrics_current_leader": (GAUGE, "Leader of the metadata quorum, or -1"),
    "kafka_server_raftmetrics_current_epoch": (GAUGE, "Term of the metadata quorum"),
    "kafka_server_raftmetrics_high_watermark": (GAUGE, "Metadata entries that are committed"),
    "kafka_server_raftmetrics_log_end_offset": (GAUGE, "Metadata entries that the node has applied"),
    **{
        f"{_REQUESTS}_{name}{suffix}": (kind, described.format(phase))
        for phase, name in _PHASE_NAMES.items()
        for suffix, kind, described in (
            ("", GAUGE, "Request time ({}), in milliseconds"),
            ("_count", COUNTER, "Number of samples of the request time ({})"),
        )
    },
    f"{_REQUESTS}_requests_total": (COUNTER, "Completed requests"),
    f"{_REQUESTS}_errors_total": (COUNTER, "Errors in responses"),
    "ottla_series_dropped": (GAUGE, "Series dropped because of the limit of this page"),
}
_TRAFFIC: Mapping[str, Callable[[TopicStats], int]] = {
    "kafka_server_brokertopicmetrics_bytesin_total": lambda traffic: traffic.bytes_in,
    "kafka_server_brokertopicmetrics_bytesout_total": lambda traffic: traffic.bytes_out,
    "kafka_server_brokertopicmetrics_messagesin_total": lambda traffic: traffic.messages_in,
    "kafka_server_brokertopicmetrics_totalproducerequests_total": lambda traffic: traffic.batches,
    "kafka_server_brokertopicmetrics_failedproducerequests_total": lambda traffic: traffic.refused_batches,
    "kafka_server_brokertopicmetrics_totalfetchrequests_total": lambda traffic: traffic.reads,
    "kafka_server_brokertopicmetrics_failedfetchrequests_total": lambda traffic: traffic.refused_reads,
}
_ESCAPES = str.maketrans({"\\": "\\\\", '"': '\\"', "\n": "\\n"})


class QuorumGauges(NamedTuple):
    """The metadata quorum, as this node knows it."""

    is_leader: bool
    leader: int | None
    term: int
    committed: int
    applied: int

    @property
    def role(self) -> str:
        """The role as Kafka names it."""
        return "leader" if self.is_leader else "follower" if self.leader is not None else "candidate"


class LogOffsetGauges(NamedTuple):
    """A replica's first offset, and its high watermark."""

    start: int
    end: int


class PartitionGauges(NamedTuple):
    """The number of partitions that the node leads, and how many of these are under-replicated (``behind``)."""

    led: int
    behind: int


Steps = Generator[None]
"""Adds lines a few at a time, so that its caller can let other tasks run in between."""


def encode_labels(labels: Mapping[str, object]) -> str:
    """Return labels in Prometheus's text format, with their values escaped: ``topic="orders",partition="0"``."""
    return ",".join([f'{name}="{str(value).translate(_ESCAPES)}"' for name, value in labels.items()])


class MetricsPage:
    """The samples of one Prometheus scrape, by metric family. Samples beyond SERIES_MAX are dropped."""

    def __init__(self) -> None:
        self.families: dict[str, dict[str, int]] = {}
        self._size = self._dropped = 0

    def add(self, family: str, value: float | bool, **labels: object) -> None:
        """Add a sample to a metric family. ``value`` is truncated to an integer, and the labels keep their order."""
        self.add_line(family, encode_labels(labels), int(value))

    def add_line(self, family: str, labels: str, value: int) -> None:
        """Add a line whose labels are encoded already. It replaces an earlier one of this family with these labels."""
        if self._size >= SERIES_MAX:
            self._dropped += 1
            return
        self._size += 1
        self.families.setdefault(family, {})[labels] = value

    def add_lines(self, labels: str, values: Mapping[str, int]) -> None:
        """Add one line with these labels to each family in ``values``, which maps a family to the line's value."""
        if self._size + len(values) > SERIES_MAX:
            for family, value in values.items():
                self.add_line(family, labels, value)
            return
        self._size += len(values)
        families = self.families
        for family, value in values.items():
            if family in families:
                families[family][labels] = value
            else:
                families[family] = {labels: value}

    def pieces(self) -> Iterator[str]:
        if self._dropped:
            self.families["ottla_series_dropped"] = {"": self._dropped}
        for name, (kind, described) in FAMILIES.items():
            if lines := self.families.get(name):
                yield f"# HELP {name} {described}\n# TYPE {name} {kind}\n"
                left = iter(lines.items())
                while some := list(islice(left, PIECE_LINES)):
                    yield "".join(
                        [f"{name}{{{labels}}} {value}\n" if labels else f"{name} {value}\n" for labels, value in some]
                    )


def add_partitions(
    page: MetricsPage,
    image: MetadataImage,
    local: BrokerId,
    logs: Callable[[str, int], LogOffsetGauges | None],
    *,
    leads_quorum: bool,
) -> Generator[None, None, PartitionGauges]:
    """Add metrics for the partitions that this node leads, and for leaderless ones if it leads the quorum."""
    led = behind = 0
    for topic in image.topics.values():
        minimum = image.min_insync(topic)
        for number, state in enumerate(topic.partitions):
            yield
            if state.leader == local:
                led += 1
                behind += state.under_replicated
            elif state.leader is not None or not leads_quorum:
                continue
            if number == 0:
                page.add("kafka_topic_partitions", len(topic.partitions), topic=topic.name)
            _add_partition(page, topic, number, state, min(minimum, len(state.replicas)), logs(topic.name, number))
    return PartitionGauges(led, behind)


class LogSums(NamedTuple):
    """Sums over replicas: their bytes, and the high watermarks, log start offsets and number of the leaders.

    ``skipped`` offsets of the leaders are no records. For ``uncounted`` leaders, that number is unknown.
    """

    size_bytes: int
    end: int
    start: int
    leaders: int
    skipped: int = 0
    uncounted: int = 0


_LOG_SUMS = (
    "kafka_log_log_size",
    "kafka_topic_partition_current_offset",
    "kafka_topic_partition_oldest_offset",
    "kafka_server_replicamanager_leadercount",
)
RARE_SUMS = ("ottla_topic_skipped_offsets", "ottla_topic_uncounted_partitions")
"""The family of each field of LogSums. The rare ones have no line for a sum of 0."""
_TRAFFIC_SUMS = tuple(_TRAFFIC)[:3]
TOPICS_AT_ONCE = 200


class TopicSums:
    """A node's sizes and offsets by topic, for the console. They are kept as the lines in which they are sent."""

    def __init__(self, node: int) -> None:
        self._suffix = f'",node="{node}"'
        self._replicas: dict[str, int] = {}  # by labels
        self._lines: tuple[dict[str, int], ...] = tuple({} for _ in _LOG_SUMS)
        self._rare: tuple[dict[str, int], ...] = tuple({} for _ in RARE_SUMS)

    def add(self, topic: str, sums: LogSums, sign: int) -> None:
        """Add a replica, or with the sign -1 remove it. A topic without replicas has no lines."""
        labels = f'topic="{topic}{self._suffix}'
        self._replicas[labels] = self._replicas.get(labels, 0) + sign
        for lines, value in zip(self._lines, sums, strict=False):
            lines[labels] = lines.get(labels, 0) + sign * value
        for lines, value in zip(self._rare, sums[len(_LOG_SUMS) :], strict=True):
            if total := lines.pop(labels, 0) + sign * value:
                lines[labels] = total
        if not self._replicas[labels]:
            for lines in (self._replicas, *self._lines):
                del lines[labels]

    def copy_to(self, families: dict[str, dict[str, int]], traffic: Mapping[str, TopicStats]) -> Steps:
        """Put the lines into ``families``, with those of the topics that have had traffic, up to SERIES_MAX."""
        count = min(len(self._replicas), SERIES_MAX // len(_LOG_SUMS))
        for family, lines in zip(_LOG_SUMS, self._lines, strict=True):
            families[family] = lines.copy() if count == len(lines) else dict(islice(lines.items(), count))
        families.update((family, lines.copy()) for family, lines in zip(RARE_SUMS, self._rare, strict=True) if lines)
        left = (SERIES_MAX - count * len(_LOG_SUMS)) // len(_TRAFFIC_SUMS)
        busy = [(topic, counted) for topic, counted in traffic.items() if counted.bytes_in or counted.bytes_out]
        for some in batched(busy[:left], TOPICS_AT_ONCE, strict=False):
            yield
            labelled = [(f'topic="{topic}{self._suffix}', counted) for topic, counted in some]
            for family in _TRAFFIC_SUMS:
                value_of = _TRAFFIC[family]
                families.setdefault(family, {}).update({labels: value_of(counted) for labels, counted in labelled})


def _add_partition(
    page: MetricsPage, topic: Topic, number: int, state: Partition, minimum: int, found: LogOffsetGauges | None
) -> None:
    replicas, in_sync = len(state.replicas), len(state.isr)
    values = {
        "kafka_topic_partition_leader": -1 if state.leader is None else state.leader,
        "kafka_topic_partition_leader_is_preferred": int(state.leader == state.replicas[0]),
        "kafka_topic_partition_replicas": replicas,
        "kafka_topic_partition_in_sync_replica": in_sync,
        "kafka_topic_partition_under_replicated_partition": int(in_sync < replicas),
        "kafka_cluster_partition_replicascount": replicas,
        "kafka_cluster_partition_underminisr": int(in_sync < minimum),
        "kafka_cluster_partition_atminisr": int(in_sync == minimum),
    }
    if found is not None:
        values["kafka_topic_partition_current_offset"] = found.end
        values["kafka_topic_partition_oldest_offset"] = found.start
    page.add_lines(f'topic="{topic.name}",partition="{number}"', values)  # a topic's name has no character to escape


def add_group(
    page: MetricsPage, group: str, members: int, partitions: Iterable[Progress], topics: Iterable[Progress]
) -> Steps:
    """Add a group with its offsets and lag. A topic has no lag sum if the lag of one of its partitions is unknown."""
    yield
    page.add("kafka_consumergroup_members", members, consumergroup=group)
    sums: dict[str, int] = {}
    for each in partitions:
        yield
        topic, number = each.topic, each.partition or 0
        if each.committed is not None:
            page.add(
                "kafka_consumergroup_current_offset", each.committed, consumergroup=group, topic=topic, partition=number
            )
            sums[topic] = sums.get(topic, 0) + each.committed
        if not each.unknown:
            page.add("kafka_consumergroup_lag", each.lag, consumergroup=group, topic=topic, partition=number)
    for each in topics:
        yield
        if each.topic in sums:
            page.add("kafka_consumergroup_current_offset_sum", sums[each.topic], consumergroup=group, topic=each.topic)
        if not each.unknown:
            page.add("kafka_consumergroup_lag_sum", each.lag, consumergroup=group, topic=each.topic)


def add_node(
    page: MetricsPage,
    image: MetadataImage,
    local: BrokerId,
    quorum: QuorumGauges,
    partitions: PartitionGauges,
    traffic: Mapping[str, TopicStats],
    logs: Iterable[tuple[str, int, int]],
) -> Steps:
    """Add this node's metrics: its replicas, its view of the quorum, and the traffic of its clients.

    ``logs`` has topic, partition and size of each replica.
    """
    node = str(local)
    for topic, counted in traffic.items():
        yield
        page.add_lines(f'topic="{topic}",node="{node}"', {name: value(counted) for name, value in _TRAFFIC.items()})
    held = 0
    for topic, number, size in logs:
        yield
        held += 1
        page.add_line("kafka_log_log_size", f'topic="{topic}",partition="{number}",node="{node}"', size)
    page.add("kafka_server_replicamanager_leadercount", partitions.led, node=node)
    page.add("kafka_server_replicamanager_partitioncount", held, node=node)
    page.add("kafka_server_replicamanager_underreplicatedpartitions", partitions.behind, node=node)
    page.add("kafka_controller_kafkacontroller_activecontrollercount", quorum.is_leader, node=node)
    page.add("kafka_server_raftmetrics_current_state", 1, current_state=quorum.role, node=node)
    page.add("kafka_server_raftmetrics_current_leader", -1 if quorum.leader is None else quorum.leader, node=node)
    page.add("kafka_server_raftmetrics_current_epoch", quorum.term, node=node)
    page.add("kafka_server_raftmetrics_high_watermark", quorum.committed, node=node)
    page.add("kafka_server_raftmetrics_log_end_offset", quorum.applied, node=node)
    if (own := image.brokers.get(local)) is not None:
        _add_broker(page, own)


class RequestLines:
    """Adds Kafka's RequestMetrics to a page. An SDK request is counted as the Kafka request of the same name."""

    def __init__(self, metrics: RequestMetrics) -> None:
        self._metrics = metrics
        self._older: dict[tuple[str, str], list[int]] = {}  # the buckets at two earlier scrapes, by request and phase
        self._newer: dict[tuple[str, str], list[int]] = {}
        self._newer_s = metrics.now_s()

    def add(self, page: MetricsPage, local: BrokerId) -> Steps:
        """Add this node's request counts, latency quantiles and error counts to ``page``."""
        self._metrics.flush()
        buckets, errors = self._sums()
        if (now_s := self._metrics.now_s()) - self._newer_s >= WINDOW_S:
            self._older, self._newer, self._newer_s = self._newer, buckets, now_s
        for (request, phase), counts in buckets.items():
            yield
            family, labels = f"{_REQUESTS}_{_PHASE_NAMES[phase]}", f'request="{request}",node="{local}"'
            page.add_line(f"{family}_count", labels, sum(counts))
            if phase == "total":
                page.add_line(f"{_REQUESTS}_requests_total", labels, sum(counts))
            recent = list(map(sub, counts, self._older.get((request, phase), repeat(0))))
            for quantile in QUANTILES:
                page.add_line(
                    family, f'{labels},quantile="{quantile}"', round(1000 * quantile_s(recent, float(quantile)))
                )
        for (request, error), count in errors.items():
            yield
            page.add(f"{_REQUESTS}_errors_total", count, request=request, error=error, node=local)

    def _sums(self) -> tuple[dict[tuple[str, str], list[int]], Counter[tuple[str, str]]]:
        buckets: dict[tuple[str, str], list[int]] = {}
        errors = Counter[tuple[str, str]]()
        for (protocol, api), metrics in self._metrics.apis.items():
            if protocol == "http":  # the requests that nodes send for it count
                continue
            request = api.title().replace("_", "")
            errors.update({(request, error): count for error, count in metrics.errors.items()})
            for phase, seconds in metrics.phases.items():
                counts = seconds.counts
                counts[0] += sum(metrics.phases["total"].buckets) - sum(counts)  # those without a throttle time
                for name in (request, "FetchConsumer") if request == "Fetch" else (request,):
                    buckets[name, phase] = list(map(add, counts, buckets.get((name, phase), repeat(0))))
        return buckets, errors


def add_disk(page: MetricsPage, local: BrokerId, io: str) -> None:
    """Add the bytes that the process has read from and written to disks. ``io`` is the content of /proc/self/io."""
    counted = dict(line.split(": ") for line in io.splitlines())
    for name in ("read", "write"):
        if f"{name}_bytes" in counted:
            value = int(counted[f"{name}_bytes"])
            page.add(f"kafka_server_kafkaserver_linux_disk_{name}_bytes", value, node=str(local))


def _add_broker(page: MetricsPage, broker: Broker) -> None:
    page.add("kafka_broker_info", 1, id=broker.broker_id, address=f"{broker.host}:{broker.port}")


def add_cluster(page: MetricsPage, image: MetadataImage, unclean_elections: int) -> Steps:
    """Add the counts of brokers, offline partitions and unclean elections, which only the quorum's leader reports."""
    page.add("kafka_brokers", sum(not broker.fenced for broker in image.brokers.values()))
    leaderless = 0
    for topic in image.topics.values():
        yield
        leaderless += sum([state.leader is None for state in topic.partitions])
    page.add("kafka_controller_kafkacontroller_offlinepartitionscount", leaderless)
    page.add("kafka_controller_controllerstats_uncleanleaderelections_total", unclean_elections)
