"""Builds a log from pairs of key and value, and compacts it."""

from collections.abc import Sequence

from hypothesis import strategies as st

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.compression import Compression
from ottla.log.batch.records import RecordBatch
from ottla.log.cleaning.compaction import (
    CleanedTransactions,
    CleaningStats,
    CompactionRules,
    cleaned,
    note_keys,
)
from ottla.log.cleaning.key_map import KeyMap
from ottla.log.model import LeaderEpoch, Offset, ProducerEpoch, ProducerId
from tests.log.builders import NOW_MS

Pair = tuple[bytes | None, bytes | None]
ROOM = 1 << 20
keys = st.one_of(st.sampled_from([b"", b"a", b"b", b"k" * 15, b"k" * 16, b"k" * 17, b"k" * 200]), st.none())
values = st.one_of(st.none(), st.binary(max_size=200))
pairs = st.lists(st.tuples(keys, values), min_size=1, max_size=12)


def make(
    records: Sequence[Pair],
    base_offset: int = 0,
    *,
    compression: Compression = Compression.NONE,
    sequence: int | None = None,
    producer: int = 7,
    time_ms: int = NOW_MS,
) -> RecordBatch:
    builder = BatchBuilder(compression)
    for number, (key, value) in enumerate(records):
        headers = (("h", b"%d" % number),) if number % 3 == 0 else ()
        builder.append(key, value, headers, timestamp_ms=time_ms + 1000 * (number % 5))
    producer_id = None if sequence is None else ProducerId(producer)
    epoch = None if sequence is None else ProducerEpoch(0)
    return RecordBatch.parse(builder.build(producer_id, epoch, sequence, Offset(base_offset), LeaderEpoch(3)))


def clean(
    batches: Sequence[RecordBatch], *, now_ms: int = NOW_MS, memory: int = ROOM, last: dict[int, int] | None = None
) -> list[RecordBatch]:
    """Clean everything in one pass."""
    noted = KeyMap(memory, Offset(0))
    for batch in batches:
        if not note_keys(batch, noted, CleanedTransactions()):
            break
    rules = CompactionRules(noted, now_ms, 5000, {ProducerId(k): Offset(v) for k, v in (last or {}).items()})
    kept = [cleaned(batch, rules, CleaningStats()) for batch in batches]
    return [RecordBatch.parse(data) for data in kept if data]
