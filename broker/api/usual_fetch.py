"""The short path of the usual Fetch request: a consumer reads from the leader, and enough records are there.

This path answers at once or not at all. fetch.py handles errors, waits, followers and aborted transactions.
"""

from collections.abc import Iterable
from typing import TypeAlias

from ottla.log.environment.file_piece import Content
from ottla.log.errors import LogError
from ottla.log.model import Offset, TopicId, TopicIdPartition, new_tuple

from ..replication.replica import Replica
from ..replication.replica_manager import ReplicaManager

FastFetchPartition: TypeAlias = tuple[int, int, Offset, int, int, int]
"""Partition, leader epoch, offset, last fetched epoch, log start offset and byte limit, as in Kafka's protocol.

A negative epoch is an unknown one. The log start offset is ignored.
"""
FastFetchResult: TypeAlias = tuple[Replica, Offset, Offset, Content, int]
"""Replica, high watermark, last stable offset, batches, and their size."""


def read_usual(
    manager: ReplicaManager,
    topic_id: TopicId,
    wanted: Iterable[FastFetchPartition],
    budget: int,
    min_bytes: int,
    committed: bool,
) -> list[FastFetchResult] | None:
    """Read and count the committed batches of some partitions of a topic, up to ``budget`` bytes or one larger batch.

    Returns None if the request is not usual, or if there are fewer than ``min_bytes``. Then nothing was counted.
    """
    found: list[FastFetchResult] = []
    total = 0
    for partition, epoch, offset, last_epoch, _, max_bytes in wanted:
        replica = manager.replicas.get(new_tuple(TopicIdPartition, (topic_id, partition)))
        if replica is None or (leader := replica.leader) is None or 0 <= epoch != leader.leader_epoch:
            return None
        log = replica.log
        if not log.log_start_offset <= offset <= log.log_end_offset or 0 <= last_epoch != log.latest_epoch:
            return None
        if committed and log.has_aborted:
            return None
        high_watermark = leader.high_watermark
        stable = log.last_stable_offset(high_watermark)
        limit, room = stable if committed else high_watermark, budget - total
        if max_bytes <= 0 or budget <= 0:
            return None  # the first batch is returned whatever the limits are
        if max_bytes > room:
            max_bytes = room
        try:
            data = log.read_without_empty(offset, max_bytes, limit) if offset < limit and max_bytes > 0 else b""
        except (LogError, OSError):
            return None
        size = len(data)
        if total and size > room:
            data, size = b"", 0  # a larger batch needs a response of its own
        total += size
        found.append((replica, high_watermark, stable, data, size))
    if total < min_bytes:
        return None
    for replica, _, _, _, size in found:
        replica.traffic.reads += 1
        replica.traffic.bytes_out += size
    return found
