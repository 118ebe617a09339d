"""Keeps compaction from outrunning a replica: a removed tombstone or marker must not leave its records behind.

A follower that misses a key's tombstone serves the deleted key once it leads. One that misses a marker keeps the
transaction open, until the producer's next marker ends it, maybe wrongly. Kafka has this fault. Here two rules apply.

**The leader checks each read.** Its log knows below which offset tombstones and markers may be gone (``Removals``). A
follower that fetches below that offset gets a ``RemovalNotice`` instead of records. The follower stores the offset,
since it may lead later. It drops its log, unless that is empty or ``may_keep`` proves it unaffected, and acknowledges
the notice in its next fetch. Each further removal and each new leader epoch needs a new acknowledgement.

**Every replica postpones removals while another one catches up.** Otherwise a copy that takes longer than
``delete.retention.ms`` would never end. A replica whose node is down postpones nothing, since the first rule covers it.

Only committed records are compacted. So members of the ISR and the ELR have all that was removed, and never get a
notice: no replica that may be elected drops its log.
"""

from collections.abc import Callable, Iterable

import structlog

from ottla.log.model import BrokerId, Offset
from ottla.log.partition.partition_log import PartitionLog
from ottla.protocol.fetch import RemovalNotice
from ottla.raft.metadata.image import MetadataImage

from .replica import Replica

log = structlog.get_logger(__name__)


class AbsentReplicas:
    """Keeps lagging followers from missing tombstones that compaction removes. ``image`` returns the metadata."""

    def __init__(self, image: Callable[[], MetadataImage]) -> None:
        self.fresh_starts = 0
        self._image = image

    def gauges(self) -> Iterable[tuple[str, str, float]]:
        yield "ottla_log_fresh_starts", "Logs copied again because compaction had outrun them", self.fresh_starts

    def awaited(self, partition_log: PartitionLog) -> list[BrokerId]:
        """Return the out-of-sync replicas for whose sake compaction must keep tombstones and markers."""
        image = self._image()
        state = image.partition(partition_log.topic_id, partition_log.topic_partition.partition)
        if state is None:
            return []
        behind = [each for each in state.replicas if each not in state.isr]
        running = {number for number in behind if (broker := image.brokers.get(number)) and not broker.fenced}
        return sorted(running.difference(state.offline))

    def are_all_in_sync(self, partition_log: PartitionLog) -> bool:
        """Return whether all replicas are in sync."""
        state = self._image().partition(partition_log.topic_id, partition_log.topic_partition.partition)
        return state is not None and set(state.replicas) <= set(state.isr)

    def notice_for(self, replica: Replica, follower: BrokerId, acknowledged: int | None) -> RemovalNotice | None:
        """Return the notice for a follower that may have missed removed tombstones, or None if it may keep fetching."""
        stored, state = replica.log, self._image().partition(replica.topic_id, replica.partition)
        if acknowledged == stored.removals.count:
            return None
        if follower in replica.require_leader().isr.maximal or (state is not None and follower in state.elr):
            return None
        return RemovalNotice(
            stored.removals.below, stored.removals.count, stored.first_dirty_offset, stored.removals.tombstones
        )

    def note_fresh_start(self, replica: Replica, log_end: Offset, notice: RemovalNotice) -> None:
        """Count and log that a follower dropped its log, because compaction may have removed tombstones it lacks."""
        self.fresh_starts += 1
        log.warning(
            "replica.outrun_by_compaction",
            partition=str(replica.name),
            log_end_offset=log_end,
            removed_below=notice.below,
            hint="Its leader may have removed tombstones that it lacks, so it copies the partition again.",
        )


def may_keep(replica: Replica, notice: RemovalNotice) -> bool:
    """Return whether a follower may keep its log, because it needs no tombstone or marker that its leader removed.

    That holds if the follower has copied only from logs that were compacted up to ``notice.below``, and has no open
    transaction. Keeping the log means that a long copy need not begin again after a leader change.
    """
    return replica.copied_clean_below >= notice.below and not replica.log.open_transactions()
