"""Tells a returning group of unread records and tombstones that were deleted, where no fetch does so in time."""

import logging
from collections.abc import Iterable

from ottla.common.messages import some_of
from ottla.log.model import Offset, RemovedTombstones
from ottla.protocol.offsets import EARLIEST, OffsetResult

from ..cluster.metadata import Cluster
from ..consume.missed_tombstones import tombstones_missed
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


async def require_tombstones(cluster: Cluster, partitions: Iterable[PartitionState]) -> None:
    """Raise TombstonesMissed as the first fetch of these partitions would. A failed lookup leaves that to the fetch."""
    resumed = {it.target: it for it in partitions if it.tombstones.unchecked_offset and is_compacted(cluster, it.topic)}
    for target, start in (await list_offsets_of(cluster, resumed, EARLIEST, timeout_s=TIMEOUT_S)).items():
        check = resumed[target].tombstones
        if isinstance(start, OffsetResult) and (offset := check.unchecked_offset or 0) > (start.offset or 0):
            removed = RemovedTombstones(Offset(start.removed_below), 0, start.removed_ms)
            if check.has_missed(offset, removed):
                raise tombstones_missed(resumed[target].key, offset, removed)
