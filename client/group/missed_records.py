"""Warns a returning group of unread records and tombstones whose deletion no fetch reports."""

import logging
from collections.abc import Iterable

from ottla.common.messages import some_of
from ottla.protocol.offsets import EARLIEST, OffsetResult

from ..cluster.metadata import Cluster
from ..consume.offsets import list_offsets_of
from ..consume.options import PartitionState

log = logging.getLogger("ottla.client")

TIMEOUT_S = 30.0


def is_compacted(cluster: Cluster, topic: str) -> bool:
    """Whether the cached metadata shows that a topic is compacted."""
    known = cluster.known_topic(topic)
    return known is not None and "compact" in known.configs.get("cleanup.policy", "")


async def warn_of_deleted_records(cluster: Cluster, group: str, unread: Iterable[PartitionState]) -> None:
    """Log a warning if one of these partitions, in which the group has no offset, no longer has its first record."""
    keys = {partition.target: partition.key for partition in unread}
    found = await list_offsets_of(cluster, keys, EARLIEST, timeout_s=TIMEOUT_S)
    if missed := [
        f"{keys[at]} below {it.offset}" for at, it in found.items() if isinstance(it, OffsetResult) and it.offset
    ]:
        message = "Records were deleted in partitions in which the group %s has no offset, so it has not read them: %s."
        log.warning(message, group, some_of(missed))


async def warn_of_missed_tombstones(
    cluster: Cluster, group: str, resumed: Iterable[tuple[PartitionState, int]]
) -> None:
    """Log a warning if compaction may have removed a tombstone at or after one of these committed offsets."""
    offsets = {partition.target: (partition.key, offset) for partition, offset in resumed}
    found = await list_offsets_of(cluster, offsets, EARLIEST, timeout_s=TIMEOUT_S)
    missed = [
        str(key)
        for target, (key, offset) in offsets.items()
        if isinstance(result := found[target], OffsetResult) and offset < result.removed_below
    ]
    if missed:
        log.warning(
            "The group %s may have missed tombstones in %s, which compaction removes after delete.retention.ms. A "
            "table or copy that it keeps may still have deleted keys: rebuild it, and raise that setting.",
            *(group, some_of(missed)),
        )
