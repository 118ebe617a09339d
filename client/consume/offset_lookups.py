"""Offset lookups (ListOffsets) for partitions that a consumer reads."""

from collections.abc import Iterable

from ottla.log.model import TopicId, TopicPartition
from ottla.protocol.offsets import LATEST, OffsetResult

from ..cluster.metadata import Cluster
from ..errors import OttlaError
from .offsets import list_offsets
from .options import PartitionState


async def look_up(
    cluster: Cluster,
    partitions: Iterable[PartitionState],
    position: str,
    *,
    timeout_s: float,
    timestamp_ms: int | None = None,
    committed: bool = False,
) -> dict[TopicPartition, int | None]:
    """Look up an offset of each partition, as ``list_offsets`` does. None means that no record matches.

    Raises the OttlaError of the first partition that failed.
    """
    found: dict[TopicPartition, int | None] = {}
    for topic_id, members in _by_topic(partitions).items():
        numbers = [member.number for member in members]
        answers = await list_offsets(
            cluster, topic_id, numbers, position, timeout_s=timeout_s, timestamp_ms=timestamp_ms, committed=committed
        )
        for member in members:
            answer = answers[member.number]
            if isinstance(answer, OttlaError):
                raise answer
            found[member.key] = answer.offset
    return found


async def learn_ends(cluster: Cluster, partitions: Iterable[PartitionState], committed: bool) -> None:
    """Update the high watermark of partitions that are not being fetched. On an error it keeps its old value."""
    idle = [partition for partition in partitions if not partition.fetching and partition.failure is None]
    for topic_id, members in _by_topic(idle).items():
        numbers = [member.number for member in members]
        answers = await list_offsets(cluster, topic_id, numbers, LATEST, timeout_s=0.0, committed=committed)
        for member in members:
            answer = answers[member.number]
            if isinstance(answer, OffsetResult) and not member.fetching:
                member.high_watermark = answer.offset


def _by_topic(partitions: Iterable[PartitionState]) -> dict[TopicId, list[PartitionState]]:
    found: dict[TopicId, list[PartitionState]] = {}
    for partition in partitions:
        found.setdefault(partition.target.topic_id, []).append(partition)
    return found
