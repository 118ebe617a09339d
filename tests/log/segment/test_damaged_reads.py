"""A read of a segment that is damaged while it is open ends, with the right batches or an error."""

from typing import Any

import pytest

from ottla.log.batch.records import batches_in
from ottla.log.errors import CorruptLog
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.damage import find_batch
from ottla.log.partition.partition_log import PartitionLog
from ottla.log.segment.segment import offset_after
from tests.log.builders import batch, open_log, whole
from tests.simulation.crashing_storage import CrashingStorage

COUNT = 20
SIZE = len(batch())


class ChangedFile:
    """A segment's file with other content. It fails a caller that reads it again and again."""

    def __init__(self, content: bytes) -> None:
        self._content = content
        self._reads = 0

    def read(self, position: int, size: int) -> bytes:
        self._reads += 1
        assert self._reads < 10 * COUNT, "an endless loop"
        return self._content[position : position + size]


def written() -> PartitionLog:
    log = open_log(CrashingStorage())
    for _ in range(COUNT):
        log.append_as_leader(batch(), LeaderEpoch(0))
    return log


def change(log: Any, content: bytes) -> None:
    log.active_segment._file = ChangedFile(content)


def read_to_end(log: PartitionLog, offset: Offset, max_bytes: int) -> None:
    while offset < log.log_end_offset:
        *_, last = batches_in(log.read(offset, max_bytes, log.log_end_offset))
        offset = last.next_offset


@pytest.mark.parametrize("size", [0, 5, 30, SIZE, 7 * SIZE + 20, 7 * SIZE + 65])
@pytest.mark.parametrize("max_bytes", [1, 1000])
def test_a_shortened_segment_is_reported(size: int, max_bytes: int) -> None:
    log = written()
    content = whole(log)[:size]
    for offset in map(Offset, range(COUNT)):
        change(log, content)
        with pytest.raises(CorruptLog):
            read_to_end(log, offset, max_bytes)
    change(log, content)
    assert find_batch(log.active_segment, len(content)) is None


def test_a_reader_is_not_sent_back_by_a_lowered_base_offset() -> None:
    log = written()
    content = bytearray(whole(log))
    content[4 * SIZE : 4 * SIZE + 8] = bytes(8)
    change(log, bytes(content))
    with pytest.raises(CorruptLog, match="impossible offsets"):
        read_to_end(log, Offset(0), 5 * SIZE)


@pytest.mark.parametrize("length", [-12 - SIZE, -12, 0, SIZE - 20])
def test_the_end_of_unparsed_batches_with_a_wrong_length_is_not_guessed(length: int) -> None:
    content = bytearray(batch() + batch(base_offset=1))
    content[SIZE + 8 : SIZE + 12] = length.to_bytes(4, "big", signed=True)
    with pytest.raises(CorruptLog):
        offset_after(bytes(content))
