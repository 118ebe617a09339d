"""Builds and fills a producer's accumulator."""

from ottla.client.produce.accumulator import Accumulator, BatchLimits
from ottla.log.model import ProducerEpoch, ProducerId, ProducerIdAndEpoch, TopicIdPartition


def limits(**changes: object) -> BatchLimits:
    values = {
        "batch_bytes": 110,
        "buffer_bytes": 1 << 20,
        "linger_s": 0.0,
        "delivery_timeout_s": 100.0,
        "in_flight_max": 5,
        "idempotent": True,
    }
    return BatchLimits(**(values | changes))  # type: ignore[arg-type]


def add(accumulator: Accumulator, target: TopicIdPartition, number: int, now_s: float = 0.0) -> bool:
    value = b"%d" % number
    batch = accumulator.append(
        target, None, value, (), 1, number, size=len(value), now_s=now_s, batch_bytes_max=1 << 20
    )
    return batch.record_count == 1


def identified(**changes: object) -> Accumulator:
    accumulator = Accumulator(limits(**changes))
    accumulator.identity = ProducerIdAndEpoch(ProducerId(1), ProducerEpoch(0))
    return accumulator
