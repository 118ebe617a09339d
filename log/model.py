"""Types of the log's numbers and identities, such as Offset, LeaderEpoch and TopicId.

They are distinct types so that they cannot be mixed. ``None`` means absent inside Ottla; only the codecs read and write
Kafka's ``-1``.
"""

from typing import NamedTuple, NewType, TypeAlias

Buffer: TypeAlias = bytes | bytearray | memoryview

Offset = NewType("Offset", int)
"""Position of a record in a partition, from 0. An offset is never used for two records of one topic id."""

LeaderEpoch = NewType("LeaderEpoch", int)
"""Number of a leader's term in one partition. It rises with every change of leader and is not a Raft term."""

PartitionEpoch = NewType("PartitionEpoch", int)
"""Number of a partition's state, raised by every change. AlterPartition compares and sets it (KIP-497)."""

BrokerId = NewType("BrokerId", int)
"""A node's number, from 1. A founder's number is its position among the cluster's founders."""

BrokerEpoch = NewType("BrokerEpoch", int)
"""Raft index of a broker's registration. It distinguishes a broker from its earlier runs (KIP-841)."""

ProducerId = NewType("ProducerId", int)
"""An idempotent producer's number, assigned by the metadata quorum (KIP-98)."""

ProducerEpoch = NewType("ProducerEpoch", int)
"""Number of a session of a producer id, 0 to 32767."""

TopicId = NewType("TopicId", str)
"""A topic's identity: 16 random bytes as 22 characters of URL-safe base64, as Kafka prints them (KIP-516).

A topic that is deleted and created again under the same name gets a new one.
"""

DirectoryId = NewType("DirectoryId", str)
"""A data directory's identity, created when the directory is formatted; the same form as a TopicId (KIP-858)."""

new_tuple = tuple.__new__
"""``new_tuple(Class, fields)`` creates a NamedTuple in a third of its constructor's time. It is for the hot paths."""


class TopicPartition(NamedTuple):
    """A partition, identified by its topic's name."""

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


TopicPartitionKey = tuple[str, int]
"""A TopicPartition, or a plain tuple that equals one. Users may pass either, and hot paths create the cheaper one."""


class TopicIdPartition(NamedTuple):
    """A partition, identified by its topic's id, as in produce, fetch and replica requests."""

    topic_id: TopicId
    partition: int


class OffsetAndEpoch(NamedTuple):
    """An offset and the leader epoch it was written in, or the end offset of an epoch (KIP-101)."""

    offset: Offset
    leader_epoch: LeaderEpoch


class ProducerIdAndEpoch(NamedTuple):
    """The producer session that a batch's sequence numbers belong to."""

    producer_id: ProducerId
    producer_epoch: ProducerEpoch


class RemovedTombstones(NamedTuple):
    """Compaction has removed tombstones from a log, all of them at offsets less than ``below``.

    The last one was removed at ``removed_ms``. The records that it deletes had left the log at ``compacted_ms``.
    """

    below: Offset
    compacted_ms: int
    removed_ms: int


NO_TOMBSTONES = RemovedTombstones(Offset(0), 0, 0)
