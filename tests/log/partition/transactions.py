"""Appends the batches and markers of transactions."""

from ottla.log.batch.markers import Marker
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from ottla.log.partition.partition_log import PartitionLog
from tests.log.builders import batch

EPOCH = LeaderEpoch(0)


def marker(producer: int, epoch: int, *, commits: bool = True, coordinator: int = 0) -> Marker:
    return Marker(ProducerId(producer), ProducerEpoch(epoch), commits, coordinator)


def send(log: PartitionLog, producer: int, epoch: int, sequence: int, *, first: bool = False, count: int = 1) -> Offset:
    data = batch(count, producer=(producer, epoch, sequence), transactional=True)
    return log.append_as_leader(data, EPOCH, in_transaction=first).base_offset


def end(log: PartitionLog, of: Marker, *, raises_epoch: bool = True) -> Offset:
    return log.append_marker(of, EPOCH, raises_epoch=raises_epoch)
