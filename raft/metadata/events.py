"""Metadata events: the changes that the controller's decisions produce. Nothing else changes a metadata image.

They are typed and versioned like commands. Each carries the resulting values, so that replaying it decides nothing.
"""

import msgspec

from ottla.log.model import BrokerEpoch, BrokerId, DirectoryId, TopicId
from ottla.log.remote_pointer import RemotePointer
from ottla.protocol.mirrors import TopicOrigin
from ottla.protocol.sites import Site

from .election import ElectedFrom
from .image import Broker, LogTruncation, Partition, Topic, TrashEntry
from .security.events import QuotasChanged, SecurityEvent


class BrokerRegistered(msgspec.Struct, frozen=True, tag="BrokerRegistered/1"):
    """A broker has registered with a new epoch. The results cached for retries of its old requests are dropped."""

    broker: Broker


class BrokerChanged(msgspec.Struct, frozen=True, tag="BrokerChanged/1"):
    """A broker was fenced, unfenced, drained or demoted, without a new registration."""

    broker: Broker


class SuccessorJoined(msgspec.Struct, frozen=True, tag="SuccessorJoined/1"):
    """The broker ``successor`` has taken the address of ``broker_id``, until ``broker_id`` registers again."""

    broker_id: BrokerId
    successor: BrokerId


class NodeIdGiven(msgspec.Struct, frozen=True, tag="NodeIdGiven/1"):
    """A data directory got its node id."""

    directory_id: DirectoryId
    node_id: BrokerId


class TopicCreated(msgspec.Struct, frozen=True, tag="TopicCreated/1"):
    """A topic was created, with its first partitions."""

    topic: Topic


class TopicDeleted(msgspec.Struct, frozen=True, tag="TopicDeleted/1"):
    """A topic was deleted."""

    topic_id: TopicId


class ConfigsChanged(msgspec.Struct, frozen=True, tag="ConfigsChanged/1"):
    """The configs of a topic, or of a broker if ``topic_id`` is None, have changed. ``configs`` is the whole set."""

    topic_id: TopicId | None
    broker: str  # a broker's number in decimal, or image.ALL_BROKERS
    configs: dict[str, str]


class GroupConfigsChanged(msgspec.Struct, frozen=True, tag="GroupConfigsChanged/1"):
    """A group's configs have changed. ``configs`` is the complete new set."""

    group_id: str
    configs: dict[str, str]


class PartitionsAdded(msgspec.Struct, frozen=True, omit_defaults=True, tag="PartitionsAdded/1"):
    """Partitions were added to a topic, after its last one. ``ends`` has the end offsets of the others, if known."""

    topic_id: TopicId
    partitions: tuple[Partition, ...]
    ends: tuple[int, ...] = ()


class PartitionChanged(msgspec.Struct, frozen=True, tag="PartitionChanged/1", gc=False):
    """A partition's new state. ``elected_from`` says how a new leader qualified; None if there is no new one."""

    topic_id: TopicId
    partition: int
    state: Partition
    elected_from: ElectedFrom | None


class ProducerIdsAllocated(msgspec.Struct, frozen=True, tag="ProducerIdsAllocated/1"):
    """All producer ids below ``next_producer_id`` have been allocated."""

    next_producer_id: int


class ResultRecorded(msgspec.Struct, frozen=True, tag="ResultRecorded/1"):
    """The result of a broker's request was stored, so that a retry gets the same result."""

    broker_id: BrokerId
    broker_epoch: BrokerEpoch
    sequence: int
    result: bytes


class ChangeRecorded(msgspec.Struct, frozen=True, tag="ChangeRecorded/1"):
    """The result of a client's change was stored, so that a retry through any broker gets the same result."""

    change_id: str
    result: bytes


class LevelSet(msgspec.Struct, frozen=True, tag="LevelSet/1"):
    """The cluster has reached a higher feature level."""

    level: int


class LevelOpened(msgspec.Struct, frozen=True, tag="LevelOpened/1"):
    """The feature level is enabled, because no older release can start on any member's data directory."""

    level: int


class BrokerRetired(msgspec.Struct, frozen=True, tag="BrokerRetired/1"):
    """A node is gone permanently. Its data directory cannot register any more."""

    broker_id: BrokerId
    directory_id: DirectoryId


class RemoteStoreChanged(msgspec.Struct, frozen=True, tag="RemoteStoreChanged/1"):
    """A broker has reported the id of its remote store (``reports``), or tiering has begun with ``store_id``."""

    store_id: str
    reports: dict[BrokerId, str]


class RemotePointerChanged(msgspec.Struct, frozen=True, tag="RemotePointerChanged/1", gc=False):
    """A partition's new pointer to its remote records."""

    topic_id: TopicId
    partition: int
    pointer: RemotePointer


class RemoteDeletionNoted(msgspec.Struct, frozen=True, tag="RemoteDeletionNoted/1"):
    """A topic was marked as deleted in the remote store at ``emptied_ms``. With None, it is no longer tracked."""

    topic_id: TopicId
    emptied_ms: int | None


class OriginChanged(msgspec.Struct, frozen=True, tag="OriginChanged/1"):
    """A mirrored or restored topic's link to its source topic has changed. None removes the link."""

    topic_id: TopicId
    origin: TopicOrigin | None


class TruncationsChanged(msgspec.Struct, frozen=True, tag="TruncationsChanged/1", gc=False):
    """Replaces the list of log truncations that every replica of a partition must apply."""

    topic_id: TopicId
    partition: int
    truncations: tuple[LogTruncation, ...]


class SiteChanged(msgspec.Struct, frozen=True, tag="SiteChanged/1"):
    """Replaces the cluster's role and term."""

    site: Site


class TrashChanged(msgspec.Struct, frozen=True, tag="TrashChanged/1"):
    """Replaces a topic's entry in the trash. None removes it."""

    topic_id: TopicId
    entry: TrashEntry | None


Event = (
    BrokerRegistered
    | BrokerChanged
    | SuccessorJoined
    | NodeIdGiven
    | TopicCreated
    | TopicDeleted
    | ConfigsChanged
    | GroupConfigsChanged
    | PartitionsAdded
    | PartitionChanged
    | ProducerIdsAllocated
    | ResultRecorded
    | ChangeRecorded
    | LevelSet
    | LevelOpened
    | BrokerRetired
    | RemoteStoreChanged
    | RemotePointerChanged
    | RemoteDeletionNoted
    | OriginChanged
    | TruncationsChanged
    | TrashChanged
    | SiteChanged
    | SecurityEvent
    | QuotasChanged
)
