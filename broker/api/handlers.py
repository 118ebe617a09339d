"""The parts of a node that handle requests, and the handlers that need several of them or none."""

from collections.abc import Awaitable, Callable, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from ottla.broker.errors import ApiError
from ottla.common.connect_topics import OFFSETS_TOPIC, own_offsets_topic
from ottla.log.environment.file_region import Content
from ottla.protocol.connectors import (
    ConnectAccess,
    ConnectRecordsRequest,
    ConnectResponse,
    ReadPositionsRequest,
    StoredPositions,
)
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.group_admin import FindCoordinatorResponse
from ottla.protocol.mirrors import MirrorAppendRequest
from ottla.protocol.nodes import (
    ClientMetricsResponse,
    DescribeNodeResponse,
    KafkaMetricsResponse,
)
from ottla.protocol.problems import Diagnosis
from ottla.protocol.replicas import (
    OffsetForLeaderEpochRequest,
)
from ottla.protocol.requests import Response
from ottla.protocol.schemas import SchemasRequest, SchemasResponse
from ottla.protocol.scrub import ScrubRequest, ScrubResponse

from ..diagnosis.findings import May
from ..metrics.clients import ConnectedClients
from ..replication.replica_manager import ReplicaManager
from ..resources.memory_budget import MemoryBudget
from ..security.access import Caller
from ..security.audit import Attempt, SecurityLog
from ..security.trial import TrialSender
from .backups import BackupApi
from .configs import ConfigsApi
from .feature_levels import FeatureLevelsApi
from .groups import GroupsApi
from .keys import KeysApi
from .log_directories import LogDirectoriesApi
from .metadata import MetadataApi
from .mirror_append import trims_of
from .mirrors import MirrorApi
from .new_partitions import NewPartitionWaiter
from .partitions import PartitionsApi, delete_records, replicas_response
from .producer_ids import ProducerIds
from .saved_offsets import SavedOffsetsApi
from .security.handlers import SecurityApi
from .share import ShareApi
from .topics import TopicsApi
from .transactions import TransactionsApi
from .trash import TrashApi

if TYPE_CHECKING:
    from ..diagnosis.findings import May
from ..metrics.clients import ClientTelemetry

ApiResponse = tuple[Response, Sequence[Content]]


class Handlers:
    """The parts of ``Api`` that the rows of request_table.py use."""

    manager: ReplicaManager
    memory: MemoryBudget
    new_partitions: NewPartitionWaiter
    security_log: SecurityLog
    metadata: MetadataApi
    topics: TopicsApi
    configs: ConfigsApi
    partitions: PartitionsApi
    directories: LogDirectoriesApi
    levels: FeatureLevelsApi
    producer_ids: ProducerIds
    groups: GroupsApi
    transactions: TransactionsApi
    jobs: ShareApi
    keys: KeysApi
    backups: BackupApi
    mirrors: MirrorApi
    trash: TrashApi
    saved_offsets: SavedOffsetsApi
    security: SecurityApi
    clients: ConnectedClients
    describe: Callable[[], Awaitable[DescribeNodeResponse]]
    client_metrics: "ClientTelemetry | None" = None  # until a client reports its own
    # These are set once all components exist.
    kafka_metrics: Callable[[bool], Awaitable[KafkaMetricsResponse]]
    diagnose: Callable[[May, bool], Awaitable[Diagnosis]]
    schemas: Callable[[SchemasRequest], Awaitable[SchemasResponse]]
    scrub: Callable[[ScrubRequest], Awaitable[ScrubResponse]]
    connect_records: Callable[[ConnectRecordsRequest], Awaitable[ConnectResponse]]


class Call(NamedTuple):
    """A request, as its handler and its audit rule get it. ``sender`` is None for the node itself."""

    api: Handlers
    request: Any
    sender: TrialSender | None
    batches: list[memoryview]
    packed: bool = False


def to_groups(call: Call) -> Awaitable[Response]:
    """Pass a request to the group coordinator."""
    return call.api.groups.handle(call.request)


def to_transactions(call: Call) -> Awaitable[Response]:
    """Pass a request to the transaction coordinator."""
    return call.api.transactions.handle(call.request)


def to_jobs(call: Call) -> Awaitable[ApiResponse]:
    """Pass a request to the share partitions."""
    return call.api.jobs.handle(call.request, call.api.memory.response_bytes_max())


def to_security(call: Call) -> Awaitable[Response]:
    """Handle a request about users, ACLs, tokens or quotas."""
    return call.api.security.handle(call.request)


def to_backups(call: Call) -> Awaitable[ApiResponse]:
    """Handle a request of a backup or a restore."""
    return call.api.backups.handle(call.request)


async def to_mirrors(call: Call) -> Response:
    """Handle a request of a mirror."""
    if isinstance(call.request, MirrorAppendRequest):
        await call.api.new_partitions.wait_for_logs(call.request.partitions)
        await call.api.trash.note_trims(trims_of(call.api.manager, call.request))
    return await call.api.mirrors.handle(call.request, call.batches)


async def to_replicas(call: Call) -> Response:
    """Handle a request about the leader epochs or producers of replicas."""
    if isinstance(call.request, OffsetForLeaderEpochRequest):
        await call.api.new_partitions.wait_for_logs(call.request.partitions)
    return await replicas_response(call.api.manager, call.request)


def to_registry(call: Call) -> Awaitable[Response]:
    """Pass a request to the schema registry with its sender. Only a node may name another sender than itself."""
    request, sender = call.request, call.sender
    if sender is not None and not (request.sender and isinstance(sender, Caller) and sender.is_from_node):
        request = replace(request, sender=Attempt.of(sender))
    return call.api.schemas(request)


async def to_connect_topics(call: Call) -> Response:
    """Read or write one of Connect's shared topics."""
    if isinstance(request := call.request, ReadPositionsRequest):
        needed = own_offsets_topic(request.connector) if request.notes_move else OFFSETS_TOPIC
        if not await call.api.metadata.exists_now(needed):  # by the quorum, since this node may lag
            return StoredPositions((), has_more=False)
    return await call.api.connect_records(request)


async def on_fast_path(call: Call) -> Response:
    """Refuse a request that its own listener begins without the table."""
    raise ApiError(ErrorCode.INVALID_REQUEST, f"{type(call.request).__name__} is not a request for this stream")


async def trim(call: Call) -> Response:
    """Handle DeleteRecords."""
    api, request = call.api, call.request
    await api.new_partitions.wait_for_logs(request.partitions)
    return await delete_records(api.manager, request, api.trash.note_trims, is_backing_up=api.backups.hold.keeps)


async def find_coordinator(call: Call) -> Response:
    """Find the coordinators of groups or of transactional ids."""
    if not call.request.transactions:
        return await to_groups(call)
    return FindCoordinatorResponse(tuple([await call.api.transactions.find(name) for name in call.request.group_ids]))


async def connect_access(call: Call) -> Response:
    """Say whether a connector has its own offsets topic. The authorizer adds what the caller may do."""
    name = call.request.connector
    return ConnectAccess(bool(name) and await call.api.metadata.exists_now(own_offsets_topic(name)))


def diagnose(call: Call) -> Awaitable[Response]:
    """Make this node's diagnosis, as the sender may see it."""
    sender = call.sender
    return call.api.diagnose(sender.may if isinstance(sender, Caller) else lambda *_: True, call.request.is_thorough)


async def client_metrics(call: Call) -> Response:
    """Return the metrics that Kafka clients have reported."""
    kept = call.api.client_metrics
    return ClientMetricsResponse(() if kept is None else kept.reports(call.request.instance))


async def respond(response: Response) -> Response:
    """Return a response for which no handler has to wait."""
    return response
