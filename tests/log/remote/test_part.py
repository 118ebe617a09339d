"""Footers and their index give the same results as a plain list of all parts."""

from itertools import accumulate
from unittest import mock

import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from ottla.log.batch.checksum import crc32c
from ottla.log.errors import CorruptBatch
from ottla.log.remote import part as parts
from ottla.log.remote.part import Block, DamagedPart, Footer, PartName, decode_footer, encode_footer
from ottla.log.remote_pointer import RemotePart
from ottla.log.segment.txn_index import AbortedTransaction
from tests.log.builders import batch

TIMES = st.integers(-1, 50)
SHAPES = st.tuples(st.lists(st.tuples(st.integers(1, 3), TIMES), min_size=1, max_size=2), st.integers(0, 30))
"""Of a part: the number of offsets and the largest timestamp of each block, and a chance that the log is trimmed."""
HISTORIES = st.integers(1, 70).flatmap(lambda count: st.lists(SHAPES, min_size=count, max_size=count))


class History:
    """Parts as a leader uploads them. ``footer_of`` fails for one that has expired."""

    def __init__(self, shapes, base):
        self.footers, self.start, self.reads = [], 0, 0
        for number, (blocks, trim) in enumerate(shapes):
            previous = self.footers[-1] if self.footers else None
            first = 0 if previous is None else previous.part.end_offset
            if trim > 27:
                self.start += (first - self.start) * (trim - 27) // 4
            ends = [first + end for end in accumulate(size for size, _ in blocks)]
            largest = max(time for _, time in blocks)
            part = RemotePart(number, 0, number, 10, 20, first, ends[-1], largest, largest, 10 * (number + 1))
            with mock.patch.object(parts, "BASE", base):
                index = () if previous is None else parts.next_index(previous, self.start)
            cut = tuple(Block(end, 0, 1, time, 0) for end, (_, time) in zip(ends, blocks, strict=True))
            self.footers.append(Footer(part, self.start, cut, (), b"", b"", index))
        self.newest = self.footers[-1].part

    def footer_of(self, part):
        assert part.end_offset > self.start, "this part may be deleted"
        self.reads += 1
        return self.footers[part.number]


@pytest.mark.slow
@given(HISTORIES, st.integers(2, 4), TIMES)
def test_a_search_finds_what_a_list_has(shapes, base, time):
    history = History(shapes, base)
    for offset in range(history.start, history.newest.end_offset + 1, 3):
        kept = [each.part for each in history.footers if each.part.end_offset > offset]
        assert list(parts.matching_parts(history.newest, history.footer_of, offset)) == kept
        late = parts.matching_parts(history.newest, history.footer_of, offset, lambda p: p.largest_timestamp_ms >= time)
        assert list(late) == [each for each in kept if each.largest_timestamp_ms >= time]


@pytest.mark.slow
@given(HISTORIES, st.integers(2, 4))
def test_the_largest_timestamp_is_that_of_a_list(shapes, base):
    history = History(shapes, base)
    blocks = [block for footer in history.footers for block in footer.blocks]
    for first, offset in enumerate([0, *(block.end_offset for block in blocks)]):
        if offset >= history.start:
            expected = max((block.largest_timestamp_ms for block in blocks[first:]), default=-1)
            assert parts.largest_timestamp_from(history.newest, history.footer_of, offset) == expected


def test_an_index_has_the_digits_of_its_number_and_a_seek_reads_a_footer_for_each():
    history = History([([(1, 0)], 0)] * 1_000, 10)
    assert [len(each.index) for each in history.footers] == [sum(map(int, str(number))) for number in range(1_000)]
    for offset in range(1_000):
        history.reads = 0
        assert next(parts.matching_parts(history.newest, history.footer_of, offset)).number == offset
        assert history.reads <= 1 + 3


def test_a_footer_is_decoded_and_any_damage_is_noticed():
    footer = History([([(2, 7), (1, 9)], 0)] * 5, 2).footers[-1]
    footer = replace(footer, aborted=(AbortedTransaction(1, 2, 3, 4),), epochs=b"e", producers=b"p")
    data = encode_footer(footer)
    assert decode_footer(data) == replace(footer, part=replace(footer.part, object_bytes=10 + len(data)))
    for position in range(len(data)):
        for damaged in (data[:position], data[:position] + bytes([data[position] ^ 4]) + data[position + 1 :]):
            with pytest.raises(DamagedPart):
                decode_footer(damaged)


@given(st.lists(st.tuples(st.integers(0, 10**12 - 1), st.integers(0, 2**31 - 1), st.integers(0, 2**63)), max_size=5))
def test_names_sort_as_their_numbers(fields):
    names = [PartName(*each) for each in fields]
    assert [PartName.parse(text) for text in sorted(name.within("f/") for name in names)] == sorted(names)
    for name in names:
        assert parts.before_number("f/", name.number) < name.within("f/") < parts.before_number("f/", 10**12 - 1) + "~"


@given(st.lists(st.tuples(st.integers(1, 20), st.integers(0, 99)), min_size=1, max_size=20), st.integers(0, 60))
def test_blocks_cover_the_whole_batches(shapes, cut_off):
    offsets = [0, *accumulate(count for count, _ in shapes)]
    batches = [batch(count, base_offset=at, timestamps=[t]) for at, (count, t) in zip(offsets, shapes, strict=False)]
    data, positions = b"".join(batches), [0, *accumulate(map(len, batches))]
    with mock.patch.object(parts, "BLOCK_BYTES", 300):
        blocks = parts.cut_blocks(data + batch(base_offset=offsets[-1])[:cut_off], 0, lambda _: None)
    assert [0, *accumulate(each.size_bytes for each in blocks)] == [*(each.position for each in blocks), len(data)]
    for block in blocks:
        first, end = positions.index(block.position), positions.index(block.position + block.size_bytes)
        assert block.size_bytes <= 300 or end == first + 1
        assert (block.end_offset, block.largest_timestamp_ms) == (offsets[end], max(t for _, t in shapes[first:end]))
        assert block.crc == crc32c(b"".join(batches[first:end]))


@pytest.mark.parametrize("second", [batch(base_offset=1), batch(base_offset=2)[:-1] + b"\xff"], ids=["offset", "crc"])
def test_a_damaged_batch_gets_into_no_block(second):
    with pytest.raises(CorruptBatch):
        parts.cut_blocks(batch(2) + second, 0, lambda _: None)
