"""Bugs in markers, which end a transaction in each of its partitions."""

from collections.abc import Iterable
from typing import Any

from ottla.broker.coordinator.transaction.markers import MarkerSender
from ottla.broker.coordinator.transaction.records import TransactionMetadata
from ottla.log.errors import InvalidProducerEpoch
from ottla.log.model import Offset, TopicPartition
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.partition.producer_state import ProducerStateManager
from ottla.protocol.error_codes import ErrorCode

from ..base import Bug, put


async def _tells_each_leader_once(
    sender: MarkerSender,
    name: str,
    transaction: TransactionMetadata,
    epoch: int,
    leads: Any,
    *,
    write: Any = MarkerSender._write,
) -> bool:
    async def all_is_well(*arguments: Any) -> dict[Any, Any]:
        return dict.fromkeys(await write(sender, *arguments), ErrorCode.NONE)

    sender._write = all_is_well
    try:
        return await MarkerSender.end(sender, name, transaction, epoch, leads)
    finally:
        del sender._write


async def _believes_its_image(sender: MarkerSender, partitions: Iterable[TopicPartition]) -> set[TopicPartition]:
    return {each for each in partitions if each.topic not in sender._image().topics}


def _known_is_committed(
    log: PartitionLog, marker: Any, leader_epoch: Any, *, append: Any = PartitionLog.append_marker, **named: Any
) -> Offset:
    before = log.log_end_offset
    end = append(log, marker, leader_epoch, **named)
    return end if end > before else Offset(0)


def _refuses_known(
    producers: ProducerStateManager, marker: Any, *, check: Any = ProducerStateManager.check_marker, **named: Any
) -> bool:
    if check(producers, marker, **named):
        raise InvalidProducerEpoch("this marker has been written")
    return False


def _equal_epoch_is_enough(
    producers: ProducerStateManager,
    marker: Any,
    *,
    raises_epoch: bool,
    now_ms: int,
    check: Any = ProducerStateManager.check_marker,
) -> bool:
    is_open = marker.producer_id in producers.transactions
    return check(producers, marker, raises_epoch=raises_epoch and not is_open, now_ms=now_ms)


def _only_after_records(
    log: PartitionLog, marker: Any, leader_epoch: Any, *, append: Any = PartitionLog.append_marker, **named: Any
) -> Offset:
    if marker.producer_id not in log._producers.transactions:
        return log.log_end_offset
    return append(log, marker, leader_epoch, **named)


TXN_MARKERS: dict[str, Bug] = {
    "complete_before_markers": Bug(
        put(MarkerSender, "end", _tells_each_leader_once),
        "A transaction is complete when all partitions have committed their markers",
        "KIP-98",
    ),
    "unknown_topic_is_gone": Bug(
        put(MarkerSender, "_deleted", _believes_its_image),
        "A topic that the coordinator does not know yet gets its markers",
        "KIP-98",
    ),
    "marker_repeat_refused": Bug(
        put(ProducerStateManager, "check_marker", _refuses_known),
        "A marker that is sent again is accepted again",
        "KIP-1228",
    ),
    "marker_repeat_answered_early": Bug(
        put(PartitionLog, "append_marker", _known_is_committed),
        "A marker that is sent again is confirmed once it is committed",
        "KIP-98",
    ),
    "marker_epoch_equal_ok": Bug(
        put(ProducerStateManager, "check_marker", _equal_epoch_is_enough),
        "A late marker does not end the next transaction",
        "KIP-1228",
    ),
    "marker_skipped_if_empty": Bug(
        put(PartitionLog, "append_marker", _only_after_records),
        "A partition without records of a transaction gets its marker too, which keeps late ones out",
        "KIP-890",
    ),
    "ticket_survives_marker": Bug(
        put(PartitionLog, "markers_of", lambda log, producer_id: 0),
        "A batch that was admitted before the end of its transaction is not stored after it",
        "KIP-890",
    ),
}
