"""The entries of a key index are those of the decoded records, in the format that released versions have written."""

from hashlib import blake2b
from random import Random

import pytest

from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import CorruptBatch
from ottla.log.segment.key_entries import ENTRY, BatchKeys, _radix_sorted
from tests.fuzz.inputs import batch as any_batch


def entries_in(batch: RecordBatch, first: int) -> list[tuple]:
    reader, entries = BatchKeys(batch), b""
    while not reader.is_done:
        reader.step()
        entries += reader.entries(first)
    assert reader.next_offset == batch.next_offset
    return list(ENTRY.iter_unpack(entries))


def decoded_entries(batch: RecordBatch, first: int) -> list[tuple]:
    return [
        (blake2b(each.key, digest_size=16).digest(), each.offset, (each.value is None) + 2 * batch.is_transactional)
        for each in batch.records()
        if each.key is not None and each.offset >= first
    ]


def test_a_batch_of_several_steps(seed: int) -> None:
    rng, builder = Random(seed), BatchBuilder()
    for _ in range(2_500):
        key, value = rng.choices([None, b"", rng.randbytes(9), bytes(200)], k=2)
        builder.add(key, value, [("h", b"v")] * rng.randrange(2), rng.randrange(1 << 40))
    batch = RecordBatch.parse(builder.build(1, 0, 0, base_offset=1 << 40, transactional=True))
    assert entries_in(batch, batch.base_offset + 1_200) == decoded_entries(batch, batch.base_offset + 1_200)


def test_whatever_a_consumer_can_read_is_indexed(seed: int) -> None:
    rng = Random(seed)
    for _ in range(300):
        try:
            expected = decoded_entries(batch := RecordBatch.parse(any_batch(rng)), 0)
        except CorruptBatch:
            continue
        assert entries_in(batch, 0) == expected


@pytest.mark.parametrize("count", [0, 1, 2, 500])
def test_the_radix_sort_orders_entries_whose_first_bytes_are_equal(seed: int, count: int) -> None:
    rng = Random(seed)
    entries = [ENTRY.pack(bytes(rng.choices(b"\0\x7f\xff", k=6)), rng.randrange(3), 0) for _ in range(count)]
    assert _radix_sorted(b"".join(entries)) == b"".join(sorted(entries))
