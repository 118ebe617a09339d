"""The digest of a log's keys is that of its last values, however far it was compacted and in any amount of memory."""

from collections.abc import Sequence

from hypothesis import given, settings, strategies as st

from ottla.log.batch.records import RecordBatch
from ottla.log.cleaning.digests import BYTES_PER_KEY, KeyDigest
from ottla.log.model import Offset
from tests.log.builders import NOW_MS

from .compacting import Pair, clean, make, pairs


def batches_of(history: Sequence[Sequence[Pair]]) -> list[RecordBatch]:
    return [make(records, 100 * number) for number, records in enumerate(history)]


def digest_of(batches: Sequence[RecordBatch], keys_max: int = 1000) -> tuple[bytes, ...]:
    digest, again = KeyDigest(Offset(0), Offset(10_000), keys_max * BYTES_PER_KEY), True
    while again:
        for batch in batches:
            digest.add(batch, False)
            assert len(digest._newest) <= keys_max
        again = digest.end_pass()
    return digest.result()


def last_values(batches: Sequence[RecordBatch]) -> dict[bytes, object]:
    last = {record.key: record for batch in batches for record in batch.records() if record.key is not None}
    return {key: record for key, record in last.items() if record.value is not None}


@settings(max_examples=40)
@given(st.lists(pairs, min_size=1, max_size=5), st.integers(1, 3))
def test_neither_compaction_nor_the_memory_limit_changes_it(history: list[list[Pair]], keys_max: int) -> None:
    batches = batches_of(history)
    once = clean(batches)
    expected = digest_of(batches)
    assert digest_of(batches, keys_max) == expected
    assert digest_of(once) == expected
    assert digest_of(clean(once, now_ms=NOW_MS + 10_000), keys_max) == expected


@settings(max_examples=40)
@given(st.lists(pairs, min_size=1, max_size=5), st.integers(0, 4))
def test_a_missing_batch_changes_it_exactly_if_it_changes_a_last_value(history: list[list[Pair]], lost: int) -> None:
    batches = batches_of(history)
    fewer = batches[:lost] + batches[lost + 1 :]
    assert (digest_of(fewer, 2) == digest_of(batches)) == (last_values(fewer) == last_values(batches))
