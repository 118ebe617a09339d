"""Requests with which a node describes itself: its state, its metrics, its certificate and its clients."""

import msgspec

from ottla.log.model import BrokerId

from .balance import BalanceDescription
from .health import Outlier
from .message import Message, Name
from .progress import Progress, ProgressCoverage
from .remote_storage import RemoteStoreDescription


class DescribeNodeRequest(Message, tag="describe_node"):
    """Request the state of the receiving node."""


class KafkaMetricsRequest(Message, tag="kafka_metrics"):
    """Request the metrics of the receiving node, under the names that dashboards for Kafka use.

    With ``sums``, the node sums offsets, sizes and lags by topic, and leaves out metrics that are not about topics.
    """

    sums: bool = False


class KafkaMetricsResponse(Message, tag="kafka_metrics"):
    """Response to KafkaMetricsRequest. ``families`` has the values by name and encoded labels.

    With ``sums``, ``progress`` has that of the node's groups by topic.
    """

    families: dict[str, dict[str, int]]
    progress: tuple[Progress, ...] = ()
    coverage: ProgressCoverage | None = None


class PlainClient(msgspec.Struct, array_like=True, frozen=True, order=True):
    """A client on another machine whose open connection does not use TLS. ``door`` is "http" or "kafka"."""

    door: str
    host: str
    principal: str
    client_id: str = ""


class TlsDescription(msgspec.Struct, array_like=True, frozen=True):
    """A node's TLS certificate. ``problem`` explains why a node that should have a certificate has none.

    ``fingerprint`` is the SHA-256 of the certificate. ``needed`` is whether other machines must use TLS.
    ``exposed_files`` are world-readable files with secrets; a node in security mode ``on`` refuses them.
    """

    expires_ms: int | None
    fingerprint: str = ""
    names: tuple[str, ...] = ()
    problem: str = ""
    needed: bool = False
    plain_clients: tuple[PlainClient, ...] = ()
    exposed_files: tuple[str, ...] = ()
    # Who has logged in with a certificate of ``secret.file.previous``. None: the node trusts no such CA.
    other_ca_users: tuple[str, ...] | None = None
    exempts_http: bool = False  # only a node of 0.5.0 sets it, and nothing reads it


class Unsettled(msgspec.Struct, array_like=True, frozen=True):
    """Why a node has not caught up yet, and what the operator can do. Until it has, no other node may be stopped."""

    reason: str
    remedy: str

    def describe(self, node: int) -> str:
        return f"n{node} is not settled: {self.reason}."


DISK_WARNING_DAYS = 21


class DiskForecast(msgspec.Struct, frozen=True):
    """When a node's fullest disk, which has the log directory ``path``, reaches its reserve if its use keeps growing.

    If that is soon, ``topics`` are the fastest growing topics, with the bytes that they write to the node per day.
    """

    path: str
    days_left: float
    bytes_per_day: int
    topics: tuple[tuple[str, int], ...] = ()

    @property
    def is_short(self) -> bool:
        return self.days_left < DISK_WARNING_DAYS


class ClockProblem(msgspec.Struct, array_like=True, frozen=True):
    """Why a node does not trust its clock.

    ``kind`` is "skewed" if its clock is ``ahead_ms`` ahead of the majority's; "unconfirmed" if no majority agrees, and
    its clock shows ``time_ms``; or "jumped" if its time has jumped by ``ahead_ms``, which it trusts after ``left_s``.
    """

    kind: str
    ahead_ms: int = 0
    left_s: float = 0.0
    time_ms: int = 0


class DescribeNodeResponse(Message, tag="describe_node"):
    """The state of a node: its role, its view of the quorum, its partitions and its disk.

    ``free_bytes`` is the free space of its fullest disk, including that of the data directory. ``room_bytes`` is the
    free space of its fullest log directory above the reserve. It may be negative; None means unknown.
    ``levels`` are the lowest and the highest feature level that its release supports, and ``cluster_level`` is the
    current one. ``sealed`` means that the downgrade guard is set: no release without this level starts on its data
    directory. ``open_level`` is the level whose features the node can use; it rises to the cluster's when all nodes
    have set the guard. ``members`` are the nodes that run or have replicas.
    """

    node_id: BrokerId
    state: str
    version: str
    quorum_leader: BrokerId | None
    quorum_term: int
    commit_index: int
    applied_index: int
    voters: tuple[tuple[int, str, int], ...]
    partitions_led: int
    partitions_held: int
    log_bytes: int
    free_bytes: int
    uptime_s: float
    room_bytes: int | None = None
    levels: tuple[int, int] = (1, 1)
    cluster_level: int = 1
    sealed: bool = False
    open_level: int = 1
    tls: TlsDescription | None = None
    offline_replicas: int = 0
    offline_reason: str = ""  # of one of them
    files_problem: str = ""  # what the limit of open files prevents
    balance: BalanceDescription | None = None
    remote: RemoteStoreDescription | None = None  # None: neither the node nor its cluster has a store
    unsettled: Unsettled | None = None  # of a node that serves clients
    members: tuple[tuple[int, str, int], ...] = ()
    founds_alone: bool = False  # on an empty directory, it would found a cluster without asking another node
    differing: tuple[str, ...] = ()  # some partitions whose replicas differed without a majority
    replaced_directories: tuple[str, ...] = ()  # log directories that were found empty in the last day
    quarantined: tuple[str, ...] = ()  # some directories with damaged logs that this run has set aside
    dropped: tuple[str, ...] = ()  # the same with committed records that a new leader lacked
    why_interpreted: str | None = None  # None: its data path is compiled, or the node runs inside another program
    installation_replaced: bool = False  # Ottla's files have changed since the node started
    misplaced_keys: tuple[str, ...] = ()  # some indexed topics whose replicas have keys of other partitions
    unprotected: tuple[str, ...] = ()  # its listeners beyond loopback, unless the mode is on or it is ``insecure``
    clock: ClockProblem | None = None
    outliers: tuple[Outlier, ...] = ()  # the controller's diagnosis of the whole cluster
    disk_forecast: DiskForecast | None = None  # None: the disk's use does not grow, or less than an hour is recorded
    failed_directories: int = 0  # log directories that are out of service


# --- clients ----------------------------------------------------------------------------------------------------------
# The requests for the clients of a node. Nodes also send them to each other.


class ConnectedClient(msgspec.Struct, array_like=True, frozen=True):
    """An open connection of a client. ``port`` is the interface that it uses: "kafka", "sdk" or "http".

    ``client_id`` and ``software`` are the names that the client reports, if any. The bytes and ``requests`` are totals
    since the connection was opened, or None where they are not counted. ``throttled_ms`` is how long a quota delays
    the client's next response.
    """

    port: str
    principal: str
    client_id: str
    software: str
    address: str
    open_s: float
    received_bytes: int | None
    sent_bytes: int | None
    throttled_ms: int
    requests: int | None = None


class ReportedMetric(msgspec.Struct, array_like=True, frozen=True):
    """One value of a metric that a client has pushed. ``attributes`` are the metric's labels, as key-value pairs."""

    name: str
    attributes: tuple[tuple[str, str], ...]
    value: float


class ReportingClient(msgspec.Struct, array_like=True, frozen=True):
    """A client that has reported ``count`` metrics ``age_s`` ago. ``instance`` is the id that it got from a node."""

    instance: str
    client_id: str
    software: str
    principal: str
    age_s: float
    count: int
    metrics: tuple[ReportedMetric, ...] = ()


class ClientMetricsRequest(Message, tag="client_metrics"):
    """List the clients that push metrics to the receiving node, with the metric values of ``instance`` only."""

    instance: Name = ""


class ClientMetricsResponse(Message, tag="client_metrics"):
    """Response to ClientMetricsRequest."""

    clients: tuple[ReportingClient, ...]


class ListClientsRequest(Message, tag="list_clients"):
    """Request the clients that are connected to the receiving node."""


class ListClientsResponse(Message, tag="list_clients"):
    """The clients, one for each connection."""

    clients: tuple[ConnectedClient, ...]
