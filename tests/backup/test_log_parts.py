"""The parts into which logs are cut, and which of them the next backup copies again."""

from dataclasses import dataclass

import pytest

from ottla.backup import log_copier
from ottla.backup.contents import LogManifest, LogPart
from ottla.backup.log_copier import LogSplitter, parts_to_keep
from ottla.log.batch.batch_builder import BatchBuilder
from ottla.log.batch.records import RecordBatch, stamp
from ottla.protocol.backups import DescribedLog


def batch(offset: int, epoch: int = 0, size: int = 100) -> RecordBatch:
    builder = BatchBuilder()
    builder.append(None, bytes(size), timestamp_ms=1)
    data = bytearray(builder.build())
    stamp(data, offset, epoch)
    return RecordBatch.parse(data)


def cut(start: int, *arrivals: list[RecordBatch]) -> list[tuple[LogPart, bytes]]:
    cutter = LogSplitter(start)
    found = [part for arrival in arrivals for part in cutter.add(arrival)]
    return [(part, b"".join(content)) for part, content in [*found, *cutter.rest()]]


def test_equal_logs_have_equal_parts_however_they_arrive(monkeypatch: pytest.MonkeyPatch) -> None:
    batches = [batch(offset, epoch=offset // 4) for offset in range(5, 15)]
    monkeypatch.setattr(log_copier, "PART_BYTES", 3 * batches[0].size_bytes + 1)
    at_once, in_pieces = cut(5, batches), cut(5, batches[:1], batches[1:5], batches[5:])
    assert at_once == in_pieces
    assert [(part.start, part.end, part.epoch) for part, _ in at_once] == [
        (5, 8, 1),
        (8, 11, 2),
        (11, 14, 3),
        (14, 15, 3),
    ]
    assert b"".join(content for _, content in at_once) == b"".join(bytes(each.buffer) for each in batches)


def test_a_large_batch_is_a_part_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_copier, "PART_BYTES", 200)
    parts = [part for part, _ in cut(0, [batch(0), batch(1, size=1000), batch(2)])]
    assert [(part.start, part.end) for part in parts] == [(0, 1), (1, 2), (2, 3)]


BIG = log_copier.PART_BYTES


def part(start: int, end: int, epoch: int = 0, size: int = BIG) -> LogPart:
    return LogPart(f"{start:032x}{end:032x}", size, start, end, epoch)


@dataclass
class Case:
    """A log in the last backup, and its present state. ``kept`` parts are not copied again."""

    parts: list[LogPart]
    kept: int
    start: int = 0
    end: int = 100
    epochs: tuple[tuple[int, int], ...] = ((0, 0),)
    had_gaps: bool = False
    has_gaps: bool = False
    lost: int | None = None


WHOLE = [part(0, 20), part(20, 40), part(40, 60)]


@pytest.mark.parametrize(
    "case",
    [
        Case(WHOLE, 3),
        Case(WHOLE, 3, end=60),
        Case(WHOLE, 2, end=59),  # an unclean election has lost the end
        Case(WHOLE, 1, epochs=((0, 0), (1, 30))),  # from 30 on, another leader has written other records
        Case(WHOLE, 2, start=25),  # retention has deleted the first part
        Case(WHOLE, 0, lost=0),
        Case(WHOLE, 1, lost=1),
        Case(WHOLE, 0, has_gaps=True),
        Case(WHOLE, 0, had_gaps=True),
        Case([part(0, 50), part(50, 60, size=9)], 1),  # 60 to 100 is longer than the small part
        Case([part(0, 50), part(50, 90, size=9)], 2),
        Case([part(0, 60, size=9), part(60, 80, size=9), part(80, 90, size=9)], 1),
        Case([part(0, 60, size=9), part(60, 80, size=9), part(80, 90, size=9)], 3, end=90),
    ],
)
def test_only_new_and_changed_parts_are_copied(case: Case) -> None:
    before = LogManifest(0, 0, case.parts[-1].end, case.had_gaps, (), tuple(case.parts))
    now = DescribedLog("id", 0, 0, "", case.start, case.end, case.end, 0, case.epochs, (), case.has_gaps)
    sizes = {each.name: each.size for number, each in enumerate(case.parts) if number != case.lost}
    kept = parts_to_keep(before, now, sizes)
    begin = case.parts.index(kept[0]) if kept else 0
    assert kept == case.parts[begin : begin + case.kept]
    assert len(kept) == case.kept


def test_a_log_that_grows_has_few_parts() -> None:
    """Each backup finds ten more records. No record is copied more often than the number of parts grows."""
    parts: list[LogPart] = []
    copied = 0
    for end in range(10, 10_010, 10):
        now = DescribedLog("id", 0, 0, "", 0, end, end, 0, ((0, 0),), (), False)
        before = LogManifest(0, 0, end - 10, False, (), tuple(parts)) if parts else None
        parts = parts_to_keep(before, now, {each.name: each.size for each in parts})
        begin = parts[-1].end if parts else 0
        parts.append(part(begin, end, size=end - begin))
        copied += end - begin
    assert len(parts) <= 11
    assert copied <= 10_000 * 11
