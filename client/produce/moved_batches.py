"""Decides which unacknowledged batches a producer may send again after its client has moved to a new primary.

The successor knows no producer ids, so it cannot recognize a retry. A batch whose response was lost is therefore sent
again only if the successor certainly lacks it. Otherwise its outcome is reported as unknown.
"""

import logging
from collections.abc import Mapping

from ottla.common.messages import some_of
from ottla.log.model import TopicIdPartition
from ottla.protocol.offsets import AT_TIME, OffsetResult

from ..cluster.metadata import Cluster
from ..cluster.moves import Move
from ..consume.offsets import list_offsets_of
from .appender import PendingBatch

log = logging.getLogger("ottla.client")

LOOKUP_S = 10.0


def report_lost_records(move: Move, acknowledged: Mapping[TopicIdPartition, int]) -> None:
    """Log the partitions whose ``acknowledged`` end offsets are beyond what the successor has copied."""
    lost = [
        f"{move.topics[target.topic_id].name}-{target.partition} from offset {end} to {own_end - 1}"
        for target, own_end in acknowledged.items()
        if (end := move.end(target)) is not None and end < own_end
    ]
    if lost and not move.is_lossless:
        log.error(
            "The failover has lost acknowledged records of this producer, in %s. See: ottla mirror show", some_of(lost)
        )


async def may_be_copied(cluster: Cluster, move: Move, batch: PendingBatch, acknowledged_end: int) -> bool:
    """Whether the successor may have a batch that the old primary may have stored after ``acknowledged_end``."""
    end, target = move.end(batch.target), move.target(batch.target)
    if end is not None and end <= acknowledged_end:
        return False
    topic = cluster.known_topic(cluster.topic_name(target.topic_id))
    if topic is None or topic.configs.get("message.timestamp.type") == "LogAppendTime":
        return True
    newest_ms = max(0, *batch.builder.timestamps())
    found = (await list_offsets_of(cluster, [target], AT_TIME, timeout_s=LOOKUP_S, timestamp_ms=newest_ms))[target]
    return not isinstance(found, OffsetResult) or (found.offset is not None and (end is None or found.offset < end))
