"""All requests and responses, named after Kafka's. The Kafka and HTTP interfaces translate to and from them.

They are msgspec structs encoded as arrays, so old and new nodes can both read a field that is appended with a default.
Record batches are not part of them: a struct has a batch's ``size``, and the bytes follow the header in the same frame,
in the order of the structs (see frames.py).
"""

from ottla.common.reasons import ErrorInfo

from .admin import (
    AlterConfigsRequest,
    AlterPartitionReassignmentsRequest,
    ConfigsAltered,
    CreatePartitionsRequest,
    CreateTopicRequest,
    DeleteTopicRequest,
    DescribeConfigsRequest,
    DescribeConfigsResponse,
    DescribeReplicasRequest,
    DescribeReplicasResponse,
    DrainBrokerRequest,
    ElectLeadersRequest,
    ListGroupConfigsRequest,
    ListGroupConfigsResponse,
    MetadataSaved,
    PartitionsChangedResponse,
    RetireNodeRequest,
    SaveMetadataRequest,
    SetLevelRequest,
    TopicChanged,
)
from .backups import BackupRequest, BackupResponse
from .connectors import AuditConnectorRequest, ConnectAccessRequest, ConnectRecordsRequest, ConnectResponse
from .dry_runs import CheckPermissionRequest, PermissionGranted, ValidateRequest
from .error_codes import ErrorCode
from .fetch import FetchRequest, FetchResponse, ReplicaFetchRequest
from .groups import GroupRequest, GroupResponse
from .jobs import JobRequest, JobResponse
from .keys import KeyRequest, KeysResponse
from .message import Message
from .metadata import MetadataRequest, MetadataResponse
from .mirrors import MirrorRequest, MirrorResponse
from .nodes import (
    ClientMetricsRequest,
    ClientMetricsResponse,
    DescribeNodeRequest,
    DescribeNodeResponse,
    KafkaMetricsRequest,
    KafkaMetricsResponse,
    ListClientsRequest,
    ListClientsResponse,
)
from .offsets import DeleteRecordsRequest, DeleteRecordsResponse, ListOffsetsRequest, ListOffsetsResponse
from .problems import DiagnoseRequest, Diagnosis
from .produce import InitProducerIdRequest, InitProducerIdResponse, ProduceRequest, ProduceResponse
from .replicas import ReplicaRequest, ReplicaResponse
from .saved_offsets import (
    AdoptPositionsRequest,
    DescribeUndoRequest,
    PositionsAdopted,
    UndoDescribed,
    UndoOffsetsRequest,
)
from .schemas import SchemasRequest, SchemasResponse
from .scrub import ScrubRequest, ScrubResponse
from .security.requests import SecurityRequest, SecurityResponse
from .traffic import TrafficRequest, TrafficResponse
from .transactions import (
    HangingRequest,
    HangingResponse,
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)
from .trash import TrashRequest, TrashResponse


class ErrorResponse(Message, tag="error"):
    """The whole request was refused."""

    error: ErrorCode
    message: str
    hint: str = ""
    info: ErrorInfo | None = None


Request = (
    MetadataRequest
    | ProduceRequest
    | FetchRequest
    | ReplicaFetchRequest
    | ListOffsetsRequest
    | DeleteRecordsRequest
    | InitProducerIdRequest
    | CreateTopicRequest
    | DeleteTopicRequest
    | CreatePartitionsRequest
    | AlterConfigsRequest
    | AlterPartitionReassignmentsRequest
    | ElectLeadersRequest
    | DrainBrokerRequest
    | SaveMetadataRequest
    | SetLevelRequest
    | RetireNodeRequest
    | DescribeReplicasRequest
    | DescribeConfigsRequest
    | ListGroupConfigsRequest
    | DescribeNodeRequest
    | DiagnoseRequest
    | KafkaMetricsRequest
    | ListClientsRequest
    | ClientMetricsRequest
    | TrafficRequest
    | GroupRequest
    | ReplicaRequest
    | TransactionRequest
    | ListTransactionsRequest
    | HangingRequest
    | JobRequest
    | KeyRequest
    | SecurityRequest
    | SchemasRequest
    | BackupRequest
    | MirrorRequest
    | ValidateRequest
    | CheckPermissionRequest
    | ScrubRequest
    | TrashRequest
    | DescribeUndoRequest
    | UndoOffsetsRequest
    | AdoptPositionsRequest
    | ConnectAccessRequest
    | ConnectRecordsRequest
    | AuditConnectorRequest
)

Response = (
    MetadataResponse
    | ProduceResponse
    | FetchResponse
    | ListOffsetsResponse
    | DeleteRecordsResponse
    | InitProducerIdResponse
    | TopicChanged
    | ConfigsAltered
    | MetadataSaved
    | PartitionsChangedResponse
    | DescribeReplicasResponse
    | DescribeConfigsResponse
    | ListGroupConfigsResponse
    | DescribeNodeResponse
    | Diagnosis
    | KafkaMetricsResponse
    | ListClientsResponse
    | ClientMetricsResponse
    | TrafficResponse
    | GroupResponse
    | ReplicaResponse
    | TransactionResponse
    | ListTransactionsResponse
    | HangingResponse
    | JobResponse
    | KeysResponse
    | SecurityResponse
    | SchemasResponse
    | BackupResponse
    | MirrorResponse
    | PermissionGranted
    | ScrubResponse
    | TrashResponse
    | UndoDescribed
    | PositionsAdopted
    | ConnectResponse
    | ErrorResponse
)
