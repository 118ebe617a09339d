"""The memory and the steps for a batch are bounded also by its counts of records and headers."""

import pytest
from hypothesis import given, strategies as st

from ottla.log.batch import pieces, record_decoder, validation
from ottla.log.batch.pieces import decoded_pieces
from ottla.log.batch.rebuilding import rebuilt, spans_in
from ottla.log.batch.records import RecordBatch
from ottla.log.batch.validation import rules_of, validate_records, validated
from ottla.log.config import LogConfig
from ottla.log.errors import CorruptBatch, InvalidBatch

from ...compatibility.differential.batches import CODECS, LOG_APPEND_TIME, ZSTD, Batch, Record
from ...helpers.memory import peak_bytes
from ..builders import NOW_MS

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]
RULES = rules_of(LogConfig())


def with_headers(*counts: int, codec: int = ZSTD, **fields) -> RecordBatch:
    records = [
        Record(NOW_MS + at, headers=[(b"%d" % n, None) for n in range(count)]) for at, count in enumerate(counts)
    ]
    return RecordBatch.parse(Batch(records, codec, **fields).encode())


@pytest.mark.parametrize("counts", [(0, 0, 0, 0), (6,), (5, 0, 4)])
def test_a_batch_above_a_limit_is_too_large(counts: tuple[int, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    for name, limit in {"BATCH_RECORDS_MAX": 3, "RECORD_HEADERS_MAX": 5, "BATCH_HEADERS_MAX": 8}.items():
        monkeypatch.setattr(validation, name, limit)
    validate_records(validated(with_headers(5, 0, 3), RULES, NOW_MS), RULES, NOW_MS)
    with pytest.raises(InvalidBatch) as refused:
        validate_records(validated(with_headers(*counts), RULES, NOW_MS), RULES, NOW_MS)
    assert refused.value.code == "MESSAGE_TOO_LARGE"


@pytest.mark.parametrize("counts", [(0,) * 1100, (300,) * 5])
@pytest.mark.parametrize("module", [validation, record_decoder])
def test_compiled_loops_let_other_threads_run(module, counts: tuple[int, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    batch, switches = with_headers(*counts), []
    monkeypatch.setattr(record_decoder, "IS_COMPILED", True)
    monkeypatch.setattr(module, "ITEMS_PER_SWITCH", 256)
    monkeypatch.setattr(module, "allow_thread_switch", lambda: switches.append(None))
    validate_records(batch, RULES, NOW_MS)
    assert batch.columns().offsets == list(range(len(counts)))
    assert len(switches) >= (1 if module is record_decoder and counts[0] else 4)


def rows_in_pieces(batch: RecordBatch) -> list:
    rows, next_offset = [], None
    for columns, next_offset in decoded_pieces(batch):
        rows += map(columns.row, range(len(columns.offsets)))
        assert not rows or rows[-1][0] < next_offset
    assert next_offset == batch.next_offset
    return rows


@given(
    st.lists(st.integers(0, 30), min_size=1, max_size=20),
    st.sampled_from(CODECS),
    st.sampled_from([0, LOG_APPEND_TIME]),
    st.lists(st.tuples(st.integers(0, 400), st.integers(0, 255)), max_size=1),
)
def test_the_pieces_are_the_whole_batch_or_both_are_refused(counts, codec, attributes, changes) -> None:
    def change(plain: bytes) -> bytes:
        changed = bytearray(plain)
        for position, byte in changes:
            changed[position % len(plain)] = byte
        return bytes(changed)

    batch = with_headers(*counts, codec=codec, attributes=attributes, before_compression=change)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(pieces, "PIECE_BYTES", 60)
        try:
            expected = [tuple(record) for record in batch.records()]
        except CorruptBatch:
            with pytest.raises(CorruptBatch):
                rows_in_pieces(batch)
        else:
            assert rows_in_pieces(batch) == expected


def test_a_piece_needs_little_memory_and_too_many_headers_are_not_decoded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pieces, "PIECE_BYTES", 500)
    monkeypatch.setattr(pieces, "RECORD_HEADERS_MAX", 200)
    batch = with_headers(*range(200), 5000)
    data, read = batch.decompressed(), []

    def decode() -> None:
        with pytest.raises(CorruptBatch, match="5000 headers"):
            read.extend(piece.next_offset for piece in decoded_pieces(batch, data))
        assert read[-1] == 200

    assert peak_bytes(decode) < len(data)
    assert len(list(batch.records())) == 201, "consumers read it"


@given(st.sets(st.integers(0, 39), min_size=1), st.integers(0, 39), st.integers(1, 45), st.integers(1, 50), st.data())
def test_the_pieces_of_a_range_have_its_records(kept, start, length, records_max, data) -> None:
    whole = with_headers(*[1] * 40, codec=data.draw(st.sampled_from(CODECS)))
    spans = spans_in(plain := whole.decompressed(), 40)
    batch = RecordBatch.parse(rebuilt(whole, plain, [spans[at] for at in sorted(kept)], compressed=True))
    wanted = range(start, start + length)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(pieces, "PIECE_BYTES", 60)
        patched.setattr(pieces, "PIECE_RECORDS_MAX", 7)
        found = list(decoded_pieces(batch, None, wanted, records_max))
    rows = [columns.row(at) for columns, _ in found for at in range(len(columns.offsets))]
    assert rows == [tuple(record) for record in batch.records() if record.offset in wanted]
    assert (ends := [each.next_offset for each in found]) == sorted(ends)
    assert ends[-1] == min(wanted.stop, batch.next_offset)
