"""Metadata for clients: brokers, topics, and the leaders and replicas of partitions."""

from typing import Annotated

import msgspec

from ottla.common.reasons import ErrorInfo
from ottla.log.model import BrokerEpoch, BrokerId, LeaderEpoch, PartitionEpoch, TopicId

from .error_codes import ErrorCode
from .message import FetchOffset, Many, Message, Name
from .sites import NO_SITE, Site


class MetadataRequest(Message, tag="metadata"):
    """Request brokers, topics and partition leaders. ``topics`` None means all topics.

    A missing topic is created if both ``allow_auto_create`` and the broker's ``auto.create.topics.enable`` are true.
    The response waits, up to a limit, until the node knows ``min_metadata_index``. With ``current`` it waits until the
    node knows everything that was committed before the request came.
    """

    topics: Annotated[tuple[Name, ...], Many] | None
    allow_auto_create: bool = False
    min_metadata_index: FetchOffset = 0
    current: bool = False


class BrokerEndpoint(Message):
    """A registered broker with its addresses and its state."""

    broker_id: BrokerId
    host: str
    port: int
    rack: str | None = None
    fenced: bool = False
    draining: bool = False
    broker_epoch: BrokerEpoch = BrokerEpoch(0)
    drained: bool = False  # drained by an operator: it leads only partitions that no other broker can lead
    kafka_port: int | None = None  # port of its listener for Kafka clients; None if it has none
    kafka_host: str = ""  # "": the host name that the client already uses for this broker
    kafka_external: tuple[str, int] | None = None  # address for Kafka clients of another network, if it has one
    machine: str = ""  # the machine that it may share with other brokers; "": it shares none
    http_external: tuple[str, int] | None = None  # address for the SDK in another network, if it has one
    http_internal: tuple[str, int] | None = None  # set for clients of that network, who get theirs in host and port
    degraded: bool = False  # demoted by the controller, because it works much worse than the others

    @property
    def internal_address(self) -> tuple[str, int]:
        """The host and port by which other nodes reach this broker."""
        return self.http_internal or (self.host, self.port)


class PartitionMetadata(Message):
    """The leader, replicas and ISR of one partition, as the responding node knows them."""

    partition: int
    leader: BrokerId | None
    leader_epoch: LeaderEpoch
    partition_epoch: PartitionEpoch
    replicas: tuple[BrokerId, ...]
    isr: tuple[BrokerId, ...]
    elr: tuple[BrokerId, ...] = ()
    last_known_leader: BrokerId | None = None
    adding: tuple[BrokerId, ...] = ()  # replicas that a reassignment adds
    removing: tuple[BrokerId, ...] = ()  # replicas that are removed when the reassignment is complete
    pinned: bool = False  # an operator has chosen the replicas, so the cluster does not move them by itself
    move: str = ""  # why the cluster moves it (balance.REASONS); "" for no move, or one that an operator has requested
    gains_replicas: bool = False  # nobody has chosen the number of replicas, so it rises to three as the cluster grows


class TopicMetadata(Message):
    """The metadata of one topic, or the error that prevents describing it."""

    error: ErrorCode
    name: str
    topic_id: TopicId | None
    partitions: tuple[PartitionMetadata, ...] = ()
    configs: dict[str, str] = msgspec.field(default_factory=dict)
    message: str = ""
    retention_ms: int | None = None  # in effect; None if nothing is deleted by age
    info: ErrorInfo | None = None


class MetadataResponse(Message, tag="metadata"):
    """Response to MetadataRequest.

    ``metadata_index`` is the Raft index of this state. A client that sends it as ``min_metadata_index`` never gets
    older metadata.
    """

    cluster_id: str
    metadata_index: int
    node_id: BrokerId
    quorum_leader: BrokerId | None
    quorum_term: int
    brokers: tuple[BrokerEndpoint, ...]
    topics: tuple[TopicMetadata, ...]
    time_ms: tuple[int, int] | None = None  # the earliest and the latest that the cluster time may be, if it is known
    site: Site = NO_SITE
