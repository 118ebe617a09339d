"""Bugs in the offsets that groups commit in transactions."""

from typing import Any

import msgspec

from ottla.broker.coordinator.group.group_table import GroupTable
from ottla.broker.coordinator.group.offsets import OffsetMetadataManager, PendingOffsets
from ottla.broker.coordinator.group.shard import GroupCoordinatorShard

from ..base import Bug, put


def _counts_aborted_offsets(
    pending: PendingOffsets, producer_id: Any, *, commits: bool, end: Any = PendingOffsets.end
) -> Any:
    return end(pending, producer_id, commits=True)


def _drops_committed_offsets(
    pending: PendingOffsets, producer_id: Any, *, commits: bool, end: Any = PendingOffsets.end
) -> Any:
    return end(pending, producer_id, commits=False)


def _counts_at_once(offsets: OffsetMetadataManager, record: Any, *, replay: Any = OffsetMetadataManager.replay) -> None:
    replay(offsets, msgspec.structs.replace(record, producer=None))


def _later_markers_win(
    offsets: OffsetMetadataManager, record: Any, *, replay: Any = OffsetMetadataManager.replay
) -> None:
    pending = offsets.pending
    if record.producer is None:
        offsets.pending = PendingOffsets()
    try:
        replay(offsets, record)
    finally:
        offsets.pending = pending


def _sweeps_them_too(table: GroupTable, *arguments: Any, sweep: Any = GroupTable.sweep) -> Any:
    pending, table.offsets.pending = table.offsets.pending, PendingOffsets()
    try:
        return sweep(table, *arguments)
    finally:
        table.offsets.pending = pending


def _admits_transactions(
    shard: GroupCoordinatorShard, request: Any, now_s: float, *, check: Any = GroupCoordinatorShard._check_commit
) -> None:
    if request.transaction is None:
        check(shard, request, now_s)


TXN_GROUPS: dict[str, Bug] = {
    "pending_offsets_visible": Bug(
        put(OffsetMetadataManager, "replay", _counts_at_once),
        "Offsets of an open transaction do not count yet",
        "KIP-98",
    ),
    "aborted_offsets_count": Bug(
        put(PendingOffsets, "end", _counts_aborted_offsets),
        "Offsets of an aborted transaction do not count",
        "KIP-98",
    ),
    "committed_offsets_dropped": Bug(
        put(PendingOffsets, "end", _drops_committed_offsets),
        "Offsets of a committed transaction count",
        "KIP-98",
    ),
    "unstable_offsets_returned": Bug(
        put(PendingOffsets, "of", lambda pending, group_id: {}),
        "A new owner gets offsets only when no open transaction can change them",
        "KIP-447",
    ),
    "marker_order_wins": Bug(
        put(OffsetMetadataManager, "replay", _later_markers_win),
        "Of several commits the newest record counts, not the newest decision",
        "KAFKA-5247",
    ),
    "sweep_takes_pending": Bug(
        put(GroupTable, "sweep", _sweeps_them_too),
        "Nothing of a group expires while a transaction may commit offsets for it",
        "Kafka OffsetMetadataManager",
    ),
    "txn_commit_no_generation": Bug(
        put(GroupCoordinatorShard, "_check_commit", _admits_transactions),
        "A removed member commits no offsets in a transaction",
        "KIP-447",
    ),
}
