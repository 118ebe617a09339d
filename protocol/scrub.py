"""Requests and responses of a scrub, which checks each replica of a partition and compares them.

A scrub may take hours. So a request begins the work, and gets a response without a result after a second. The sender
repeats the request with the same ``scrub_id`` until it gets the result. A scrub that nobody polls is cancelled.
"""

from typing import Literal

from ottla.log.model import BrokerId, LeaderEpoch, Offset, ProducerId, TopicId

from .message import FetchOffset, Int32, Message, Name

ScrubStatus = Literal["sound", "damaged", "differs", "unchecked"]
ComparedBy = Literal["batches", "keys"]


class ScrubPartitionRequest(Message, tag="scrub_partition"):
    """Scrub a partition now. Only its leader handles it."""

    scrub_id: Name
    topic_id: TopicId
    partition: Int32


class ReplicaScrub(Message):
    """The result for one replica. ``problem`` explains any status but ``sound``.

    ``damaged``: its files are damaged, or a majority contradicts it. It is quarantined and copied again.
    ``differs``: the replicas disagree without a majority, so all stay as they are.
    ``unchecked``: it was not read, or not compared.
    """

    node: BrokerId
    status: ScrubStatus
    read_bytes: int = 0
    problem: str = ""


class PartitionScrub(Message):
    """A scrub's result for one partition. Replicas were compared from ``start_offset`` to below ``end_offset``.

    ``compared_by`` is ``batches``, or ``keys`` for a compacted log: the newest committed record of each key. It is None
    if nothing was compared.
    """

    partition: int
    replicas: tuple[ReplicaScrub, ...]
    compared_by: ComparedBy | None = None
    start_offset: Offset | None = None
    end_offset: Offset | None = None

    @property
    def is_sound(self) -> bool:
        """Whether every replica was checked, and none is damaged or differs."""
        return all(replica.status == "sound" for replica in self.replicas)


class ScrubPartitionResponse(Message, tag="scrub_partition"):
    """Response to ScrubPartitionRequest. ``result`` is None while the scrub runs."""

    result: PartitionScrub | None = None


# --- between a leader and its replicas --------------------------------------------------------------------------------

ScrubStep = Literal["check", "begin", "batches", "keys", "sound", "differs", "condemn"]


class ScrubReplicaRequest(Message, tag="scrub_replica"):
    """One step of a scrub on one replica; broker/scrub/replica_comparison.py explains the steps.

    A digest covers the offsets from ``start`` to below ``end``. The replica first waits for its log to reach ``reach``.
    """

    scrub_id: Name
    topic_id: TopicId
    partition: Int32
    leader_epoch: LeaderEpoch
    step: ScrubStep
    start: FetchOffset = 0
    end: FetchOffset = 0
    reach: FetchOffset = 0
    problem: Name = ""


class ReplicaFacts(Message):
    """A replica's state after a scrub step. ``open_transactions`` has pairs of producer id and first offset.

    ``damage`` is set if the step has taken the replica out of service.
    """

    log_start: Offset
    local_start: Offset
    high_watermark: Offset
    log_end: Offset
    open_transactions: tuple[tuple[ProducerId, Offset], ...] = ()
    has_gaps: bool = False
    read_bytes: int = 0
    digests: tuple[bytes, ...] = ()
    damage: str = ""


class ScrubReplicaResponse(Message, tag="scrub_replica"):
    """Response to ScrubReplicaRequest. ``result`` is None while the step runs."""

    result: ReplicaFacts | None = None


ScrubRequest = ScrubPartitionRequest | ScrubReplicaRequest
ScrubResponse = ScrubPartitionResponse | ScrubReplicaResponse
