"""Batches with keys, and the config of a log that compacts them."""

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.config import LogConfig
from ottla.log.model import LeaderEpoch, ProducerEpoch, ProducerId
from tests.log.builders import NOW_MS

EPOCH = LeaderEpoch(1)
CONFIG = LogConfig(
    segment_bytes=600,
    index_interval_bytes=100,
    cleanup_policy=frozenset({"compact"}),
    min_cleanable_dirty_ratio=0.01,
    file_delete_delay_ms=0,
)


def keyed(*pairs: tuple[str, str], sequence: int | None = None) -> bytes:
    builder = BatchBuilder()
    for key, value in pairs:
        builder.append(key.encode(), value.encode() * 20, timestamp_ms=NOW_MS)
    return builder.build(*(() if sequence is None else (ProducerId(5), ProducerEpoch(0), sequence)))
