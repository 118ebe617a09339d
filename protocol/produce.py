"""The requests and responses for producing records, and for obtaining a producer id."""

from typing import Annotated

from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerId, LeaderEpoch, Offset, ProducerEpoch, ProducerId, TopicId

from .error_codes import ErrorCode
from .message import Int32, Many, Message, Name

ACKS_NONE, ACKS_LEADER, ACKS_ALL = 0, 1, -1


class ProducePartition(Message, gc=False):
    """One record batch of ``size`` bytes for one partition."""

    topic_id: TopicId
    partition: Int32
    size: Int32


class ProduceRequest(Message, tag="produce"):
    """Append record batches. They are not a field of this message, but follow it in the frame.

    ``acks`` is 0 (no response), 1 (the leader has the records) or -1 (all in-sync replicas have them).
    ``transactional_id`` is that of the producer if the batches belong to a transaction. If ``begins`` is true, the
    leader adds the partitions to the transaction. Otherwise the producer has done so.
    """

    acks: int
    timeout_ms: Int32
    partitions: Annotated[tuple[ProducePartition, ...], Many]
    transactional_id: Name = ""
    begins: bool = False


class ProduceResult(Message, gc=False):
    """The result for one partition.

    For an error about leadership, ``leader`` and ``leader_epoch`` are the current ones (KIP-951). A stored
    batch of a transaction gets only ``leader_epoch``, by which a source connector can later notice a truncation.
    """

    topic_id: TopicId
    partition: int
    error: ErrorCode
    base_offset: Offset | None = None
    log_start_offset: Offset | None = None
    message: str = ""
    leader: BrokerId | None = None
    leader_epoch: LeaderEpoch | None = None
    log_append_time_ms: int | None = None  # None: the records keep their own timestamps
    record_errors: tuple[tuple[int, str], ...] = ()  # index in the batch and reason of each invalid record (KIP-467)
    info: ErrorInfo | None = None


class ProduceResponse(Message, tag="produce"):
    """Response to ProduceRequest. The partitions are in the order of the request."""

    partitions: tuple[ProduceResult, ...]


class InitProducerIdRequest(Message, tag="init_producer_id"):
    """Request a new producer id (KIP-98).

    An idempotent producer that gives up on a batch also requests one, because its sequence must start again.
    """


class InitProducerIdResponse(Message, tag="init_producer_id"):
    """Response to InitProducerIdRequest."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
