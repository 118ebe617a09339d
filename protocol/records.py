"""All requests and responses, named after Kafka's. The Kafka and HTTP interfaces translate to and from them.

They are msgspec structs encoded as arrays, so old and new nodes can both read a field that is appended with a default.
Record batches are not part of them: a struct has a batch's ``size``, and the bytes follow the header in the same frame,
in the order of the structs (see frames.py).
"""

from .admin import (
    MAX_PLACES as MAX_PLACES,
    AlterConfigsRequest as AlterConfigsRequest,
    AlterPartitionReassignmentsRequest as AlterPartitionReassignmentsRequest,
    BrokerName as BrokerName,
    ChangeId as ChangeId,
    ConfigEntry as ConfigEntry,
    ConfigOp as ConfigOp,
    ConfigsAltered as ConfigsAltered,
    CreatePartitionsRequest as CreatePartitionsRequest,
    CreateTopicRequest as CreateTopicRequest,
    DeleteTopicRequest as DeleteTopicRequest,
    DescribeConfigsRequest as DescribeConfigsRequest,
    DescribeConfigsResponse as DescribeConfigsResponse,
    DescribeReplicasRequest as DescribeReplicasRequest,
    DescribeReplicasResponse as DescribeReplicasResponse,
    DrainBrokerRequest as DrainBrokerRequest,
    ElectLeadersRequest as ElectLeadersRequest,
    MetadataSaved as MetadataSaved,
    PartitionFailure as PartitionFailure,
    PartitionMove as PartitionMove,
    PartitionName as PartitionName,
    PartitionsChangedResponse as PartitionsChangedResponse,
    ReplicaProgress as ReplicaProgress,
    Replicas as Replicas,
    ReplicasResult as ReplicasResult,
    RetireNodeRequest as RetireNodeRequest,
    SaveMetadataRequest as SaveMetadataRequest,
    SetLevelRequest as SetLevelRequest,
    TopicChanged as TopicChanged,
)
from .backup.requests import BackupRequest, BackupResponse
from .clients import ClientMetricsRequest, ClientMetricsResponse, ListClientsRequest, ListClientsResponse
from .dry_runs import CheckPermissionRequest, PermissionGranted, ValidateRequest
from .error_codes import ErrorCode
from .fetch import (
    AbortedRange as AbortedRange,
    DivergingEpoch as DivergingEpoch,
    FetchPartition as FetchPartition,
    FetchRequest as FetchRequest,
    FetchResponse as FetchResponse,
    FetchResult as FetchResult,
    ReplicaFetchRequest as ReplicaFetchRequest,
)
from .groups import GroupRequest, GroupResponse
from .hanging_transactions import HangingRequest, HangingResponse
from .jobs import JobRequest, JobResponse
from .message import MAX_REQUEST_PARTITIONS as MAX_REQUEST_PARTITIONS, Message
from .metadata import (
    BrokerEndpoint as BrokerEndpoint,
    MetadataRequest as MetadataRequest,
    MetadataResponse as MetadataResponse,
    PartitionMetadata as PartitionMetadata,
    TopicMetadata as TopicMetadata,
)
from .nodes import (
    DescribeNodeRequest as DescribeNodeRequest,
    DescribeNodeResponse as DescribeNodeResponse,
    HistoryRequest as HistoryRequest,
    HistoryResponse as HistoryResponse,
    KafkaMetricsRequest as KafkaMetricsRequest,
    KafkaMetricsResponse as KafkaMetricsResponse,
    PlainClient as PlainClient,
    TlsDescription as TlsDescription,
)
from .offsets import (
    AT_TIME as AT_TIME,
    EARLIEST as EARLIEST,
    LATEST as LATEST,
    MAX_TIME as MAX_TIME,
    DeleteRecordsPartition as DeleteRecordsPartition,
    DeleteRecordsRequest as DeleteRecordsRequest,
    DeleteRecordsResponse as DeleteRecordsResponse,
    DeleteRecordsResult as DeleteRecordsResult,
    ListOffsetsRequest as ListOffsetsRequest,
    ListOffsetsResponse as ListOffsetsResponse,
    OffsetQuery as OffsetQuery,
    OffsetResult as OffsetResult,
)
from .produce import (
    ACKS_ALL as ACKS_ALL,
    ACKS_LEADER as ACKS_LEADER,
    ACKS_NONE as ACKS_NONE,
    InitProducerIdRequest as InitProducerIdRequest,
    InitProducerIdResponse as InitProducerIdResponse,
    ProducePartition as ProducePartition,
    ProduceRequest as ProduceRequest,
    ProduceResponse as ProduceResponse,
    ProduceResult as ProduceResult,
)
from .replicas import ReplicaRequest, ReplicaResponse
from .schemas import SchemasRequest, SchemasResponse
from .security.requests import SecurityRequest, SecurityResponse
from .transactions import (
    ListTransactionsRequest,
    ListTransactionsResponse,
    TransactionRequest,
    TransactionResponse,
)


class ErrorResponse(Message, tag="error"):
    """The whole request was refused."""

    error: ErrorCode
    message: str
    hint: str = ""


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
    | DescribeNodeRequest
    | KafkaMetricsRequest
    | HistoryRequest
    | ListClientsRequest
    | ClientMetricsRequest
    | GroupRequest
    | ReplicaRequest
    | TransactionRequest
    | ListTransactionsRequest
    | HangingRequest
    | JobRequest
    | SecurityRequest
    | SchemasRequest
    | BackupRequest
    | ValidateRequest
    | CheckPermissionRequest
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
    | DescribeNodeResponse
    | KafkaMetricsResponse
    | HistoryResponse
    | ListClientsResponse
    | ClientMetricsResponse
    | GroupResponse
    | ReplicaResponse
    | TransactionResponse
    | ListTransactionsResponse
    | HangingResponse
    | JobResponse
    | SecurityResponse
    | SchemasResponse
    | BackupResponse
    | PermissionGranted
    | ErrorResponse
)
