"""PartitionLog: its rules one by one, then against a plain list of batches, then against any bytes."""

import contextlib
import errno
import struct
from dataclasses import dataclass, field

import pytest
from hypothesis import given, settings, strategies as st

from ottla.log.batch.checksum import crc32c
from ottla.log.batch.compression import Compression
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.config import LogConfig
from ottla.log.errors import (
    BatchTooLarge,
    CorruptBatch,
    CorruptLog,
    InconsistentTopicId,
    LogError,
    OffsetOutOfRange,
    OutOfOrderSequence,
    StorageFailed,
    StorageFull,
    UnexpectedOffset,
    UnknownProducerId,
)
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition.partition_log import AppendResult, PartitionLog
from tests.log.builders import (
    DIRECTORY,
    NOW_MS,
    OTHER_TOPIC_ID,
    HandClock,
    batch,
    end_of,
    open_log,
    whole,
)
from tests.simulation.crashing_storage import CrashingStorage

E0, E1, E2 = LeaderEpoch(0), LeaderEpoch(1), LeaderEpoch(2)


@pytest.fixture
def storage() -> CrashingStorage:
    return CrashingStorage()


def sealed(data: bytearray) -> bytes:
    """Return a forged header with a CRC that makes it valid."""
    struct.pack_into(">I", data, 17, crc32c(data[21:]))
    return bytes(data)


def forged(*patches: tuple[str, int, int], **of: object) -> bytes:
    """Return two records with some fields (format, position, value) overwritten, and a valid CRC."""
    data = bytearray(batch(2, **of))  # type: ignore[arg-type]
    for form, position, value in patches:
        struct.pack_into(form, data, position, value)
    return sealed(data)


def fields_of(result: AppendResult) -> tuple[object, ...]:
    return result.base_offset, result.last_offset, result.log_append_time_ms, result.is_duplicate


def test_the_leader_stamps_and_nothing_else_changes(storage: CrashingStorage) -> None:
    log = open_log(storage)
    data = batch(3, base_offset=77, epoch=99)
    assert fields_of(log.append_as_leader(data, E1)) == (0, 2, None, False)
    result = log.append_as_leader(bytearray(data), E2)
    assert (result.base_offset, result.last_offset) == (3, 5)
    stored = list(batches_in(whole(log)))
    assert [(b.base_offset, b.leader_epoch) for b in stored] == [(0, 1), (3, 2)]
    for one in stored:
        one.verify_crc()
        assert bytes(one.buffer)[16:] == data[16:]
    assert (log.log_end_offset, log.epoch_of(Offset(5))) == (6, 2)
    assert log.unsynced_bytes == log.size_bytes == 2 * len(data)


@pytest.mark.parametrize(
    ("data", "code"),
    [
        (b"", "INVALID_RECORD"),
        (batch(1)[:-1], "INVALID_RECORD"),
        (batch(1) + b"x", "INVALID_RECORD"),
        (batch(1) + batch(1), "INVALID_RECORD"),
        (batch(1)[:-1] + b"\x01", "CORRUPT_MESSAGE"),
        (forged((">b", 16, 1)), "INVALID_RECORD"),
        (forged((">h", 21, 5)), "UNSUPPORTED_COMPRESSION_TYPE"),
        (forged((">h", 21, 0x08)), "INVALID_TIMESTAMP"),
        (forged((">h", 21, 0x20)), "INVALID_RECORD"),
        (batch(1, producer=(1, 0, 0), transactional=True), "INVALID_TXN_STATE"),
        (forged((">i", 57, 3)), "INVALID_RECORD"),
        (forged((">i", 23, 5)), "INVALID_RECORD"),
        (forged((">i", 23, -1), (">i", 57, 0)), "INVALID_RECORD"),
        (forged((">i", 23, 2**31 - 2), (">i", 57, 2**31 - 1)), "INVALID_RECORD"),
        (forged((">i", 23, 2**31 - 2), (">i", 57, 2**31 - 1), compression=Compression.LZ4), "INVALID_RECORD"),
        (batch(1, timestamps=(NOW_MS + 3_600_001,)), "INVALID_TIMESTAMP"),
        (forged((">i", 53, -1), producer=(1, 0, 0)), "INVALID_RECORD"),
        (forged((">h", 51, -1), producer=(1, 0, 0)), "INVALID_RECORD"),
        (batch(1, producer=(1, 0, 1)), "UNKNOWN_PRODUCER_ID"),
        (batch(1, value=bytes(3000)), "MESSAGE_TOO_LARGE"),
    ],
    ids=lambda case: case if isinstance(case, str) else None,
)
def test_what_a_leader_refuses(storage: CrashingStorage, data: bytes, code: str) -> None:
    log = open_log(storage, max_message_bytes=2000)
    log.append_as_leader(batch(1), E0)
    before = whole(log)
    with pytest.raises(LogError) as caught:
        log.append_as_leader(data, E0)
    assert caught.value.code == code
    assert str(caught.value)
    assert whole(log) == before
    assert log.log_end_offset == 1
    log.append_as_leader(batch(1), E0)


def test_the_size_limit_is_of_the_whole_batch(storage: CrashingStorage) -> None:
    data = batch(1)
    open_log(storage, max_message_bytes=len(data)).append_as_leader(data, E0)
    with pytest.raises(BatchTooLarge):
        open_log(storage.kill(), max_message_bytes=len(data) - 1).append_as_leader(data, E0)


def test_a_duplicate_is_acknowledged_and_not_stored_again(storage: CrashingStorage) -> None:
    log = open_log(storage)
    first = log.append_as_leader(batch(2, producer=(9, 0, 0)), E0)
    log.append_as_leader(batch(1, producer=(9, 0, 2)), E0)
    again = log.append_as_leader(batch(2, producer=(9, 0, 0)), E1)
    assert (fields_of(first), fields_of(again)) == ((0, 1, None, False), (0, 1, None, True))
    assert (log.log_end_offset, log.latest_epoch) == (3, 0)
    with pytest.raises(OutOfOrderSequence):
        log.append_as_leader(batch(1, producer=(9, 0, 4)), E1)
    log = open_log(storage.kill())
    assert log.append_as_leader(batch(2, producer=(9, 0, 0)), E1).is_duplicate


def test_truncation_takes_the_producers_back(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1, producer=(9, 0, 0)), E0)
    log.append_as_leader(batch(1, producer=(9, 0, 1)), E0)
    log.append_as_leader(batch(1, producer=(8, 0, 0)), E0)
    log.truncate_to(Offset(1))
    assert not log.append_as_leader(batch(1, producer=(9, 0, 1)), E1).is_duplicate
    with pytest.raises(UnknownProducerId):
        log.append_as_leader(batch(1, producer=(8, 0, 1)), E1)


def follower_copy(leader: PartitionLog, follower: PartitionLog, max_bytes: int = 300) -> None:
    while data := leader.read(follower.log_end_offset, max_bytes, leader.log_end_offset):
        assert follower.append_as_follower(data) == end_of(data)


def test_a_follower_is_byte_identical_however_it_rolls(storage: CrashingStorage) -> None:
    leader, copy = open_log(storage, segment_bytes=700), CrashingStorage()
    for number in range(40):
        data = batch(1 + number % 3, producer=(5, 0, leader.log_end_offset))
        leader.append_as_leader(data, LeaderEpoch(number // 10))
    follower = open_log(copy, segment_bytes=1000)
    assert follower.append_as_follower(whole(leader)) == leader.log_end_offset
    assert whole(follower) == whole(leader)
    assert follower.segment_count > 3
    for segment in copy.listdir(DIRECTORY):
        if segment.endswith(".log"):
            assert 0 < len(copy.read_bytes(DIRECTORY / segment)) <= 1000
    assert (
        follower.append_as_leader(batch(2, producer=(5, 0, leader.log_end_offset)), LeaderEpoch(99)).is_duplicate
        is False
    )


@pytest.mark.parametrize(
    ("data", "error"),
    [
        (batch(1, base_offset=1, epoch=1), UnexpectedOffset),
        (batch(1, base_offset=2, epoch=0), UnexpectedOffset),
        (batch(2, base_offset=2, epoch=1) + batch(1, base_offset=3, epoch=1), UnexpectedOffset),
        (batch(1, base_offset=2, epoch=2) + batch(1, base_offset=3, epoch=1), UnexpectedOffset),
        (batch(1, base_offset=2), CorruptBatch),
        (batch(1, base_offset=2, epoch=1)[:-1], CorruptBatch),
        (batch(1, base_offset=2, epoch=1) + batch(1, base_offset=3, epoch=1)[:-1] + b"!", CorruptBatch),
    ],
)
def test_what_a_follower_refuses(storage: CrashingStorage, data: bytes, error: type[LogError]) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(2), E1)
    before = whole(log)
    with pytest.raises(error):
        log.append_as_follower(data)
    assert (whole(log), log.log_end_offset, log.latest_epoch) == (before, 2, 1)


@pytest.mark.parametrize("way", ["read", "read_zero_copy"])
def test_reads(storage: CrashingStorage, monkeypatch: pytest.MonkeyPatch, way: str) -> None:
    monkeypatch.setattr("ottla.log.segment.segment.PIECE_BYTES_MIN", 1)
    log = open_log(storage, segment_bytes=2000)
    ends = [log.append_as_leader(batch(3, value=bytes(number % 50)), E0).last_offset + 1 for number in range(60)]
    log = open_log(storage.kill(), segment_bytes=2000)
    read = getattr(log, way)
    one = RecordBatch.parse(log.read(Offset(0), 1, log.log_end_offset)).size_bytes
    for offset in range(log.log_end_offset):
        for max_bytes in (0, one, 3 * one + 5, 1 << 20):
            for bound in {offset, offset + 1, offset + 3, offset + 7, int(log.log_end_offset), 10_000}:
                data = read(Offset(offset), max_bytes, Offset(bound))
                found = list(batches_in(data))
                first_end = next(end for end in ends if end > offset)
                if bound < first_end:
                    assert data == b""
                    continue
                assert found[0].base_offset <= offset <= found[0].last_offset
                assert found[-1].last_offset < bound
                assert len(data) <= max_bytes or len(found) == 1
    assert read(log.log_end_offset, 100, log.log_end_offset) == b""
    for outside in (-1, log.log_end_offset + 1):
        with pytest.raises(OffsetOutOfRange):
            read(Offset(outside), 100, log.log_end_offset)


def test_a_batch_above_the_limit_of_a_read_is_not_copied(
    storage: CrashingStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = open_log(storage)
    for _ in range(3):
        log.append_as_leader(batch(1, value=bytes(100_000)), E0)
    size = len(log.read(Offset(1), 1, Offset(3)))
    monkeypatch.setattr(
        type(log.segments[0]._file), "piece", lambda file, position, length: ("piece", position, length)
    )
    for empty_end in (0, 3):
        log.empty_batches_end = Offset(empty_end)
        assert log.read_without_empty(Offset(1), 16_000, Offset(3)) == ("piece", size, size)


def test_a_full_disk_changes_nothing_and_heals(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1, producer=(9, 0, 0)), E0)
    before = whole(log)
    for epoch in (E0, E1):
        for nth in (1, 2):
            storage.fail("write", nth=nth, error=errno.ENOSPC)
            if nth == 2 and epoch == E0:
                log.append_as_leader(batch(1), E0)  # the first write succeeds, and the second one fails
                before = whole(log)
            with pytest.raises(StorageFull):
                log.append_as_leader(batch(1, producer=(9, 0, 1)), epoch)
            assert (whole(log), log.latest_epoch) == (before, 0)
            assert storage.read_bytes(DIRECTORY / f"{0:020}.log") == before
    assert not log.append_as_leader(batch(1, producer=(9, 0, 1)), E1).is_duplicate
    assert log.end_offset_for_epoch(E0) == (2, 0)


def test_a_leader_is_a_leader_on_a_full_disk_too(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    storage.fail("create", error=errno.ENOSPC, name_contains="epoch")
    log.assign_epoch_start(E1)
    assert (log.latest_epoch, log.end_offset_for_epoch(E0)) == (E1, (1, E0))
    log.append_as_leader(batch(1), E1)
    assert open_log(storage.kill()).end_offset_for_epoch(E1) == (2, E1)


def test_a_synced_log_gets_a_leader_without_a_write(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    log.sync()
    changes = storage.changes
    log.assign_epoch_start(E1)
    assert storage.changes == changes
    assert (log.latest_epoch, log.end_offset_for_epoch(E0)) == (E1, (1, E0))
    log.append_as_leader(batch(1), E1)
    assert log.sync() == 2
    log.assign_epoch_start(E2)
    after = open_log(storage.kill())
    assert after.end_offset_for_epoch(E1) == (2, E1)
    assert after.latest_epoch == E1  # the last one had no record


def test_unsynced_records_become_durable_under_a_leader_that_gets_no_more(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    log.assign_epoch_start(E1)
    assert log.sync() == 1


def test_truncating_at_the_end_forgets_epochs_without_a_record(storage: CrashingStorage) -> None:
    """Otherwise a follower that names such an epoch would learn for ever that its log diverges."""
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    log.assign_epoch_start(E1)
    log.truncate_to(Offset(1))
    assert (log.latest_epoch, log.log_end_offset) == (E0, 1)


@pytest.mark.parametrize("operation", ["create", "write"])
def test_a_full_disk_while_rolling(storage: CrashingStorage, operation: str) -> None:
    log = open_log(storage, segment_bytes=100)
    log.append_as_leader(batch(1), E0)
    storage.fail(operation, error=errno.ENOSPC, name_contains=".log")
    with pytest.raises(StorageFull):
        log.append_as_leader(batch(1), E0)
    assert log.log_end_offset == 1
    log.append_as_leader(batch(1), E0)
    assert end_of(whole(log)) == 2
    assert open_log(storage.kill(), segment_bytes=100).log_end_offset == 2


def test_a_failed_write_fails_the_directory(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    storage.fail("write", error=errno.EIO)
    for _ in range(2):
        with pytest.raises(StorageFailed):
            log.append_as_leader(batch(1), E0)
    assert end_of(whole(log)) == 1


def test_a_failed_sync_is_not_believed_later(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(batch(1), E0)
    storage.fail("sync")
    for _ in range(2):
        with pytest.raises(StorageFailed):
            log.sync()
    assert log.recovery_point == 0
    with pytest.raises(StorageFailed):
        log.append_as_leader(batch(1), E0)


def test_a_truncation_during_a_sync_wins(storage: CrashingStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    log = open_log(storage, segment_bytes=200)
    for _ in range(6):
        log.append_as_leader(batch(1), E0)
    active = list(log._segments)[-1]
    real_sync = active._file.sync

    def truncate_then_sync() -> None:
        log.truncate_to(Offset(1))
        log.append_as_leader(batch(1), E1)
        real_sync()  # of a file that has been closed meanwhile

    monkeypatch.setattr(active._file, "sync", truncate_then_sync)
    assert log.sync() == 0
    assert log.recovery_point == 0
    assert log.unsynced_bytes > 0
    assert log.sync() == log.log_end_offset == 2


@pytest.mark.interpreted
def test_a_sync_that_begins_within_a_truncation_does_not_speak_for_it(
    storage: CrashingStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    log = open_log(storage)
    for _ in range(6):
        log.append_as_leader(batch(1), E0)
    real_truncate = log._segments.truncate_to

    def sync_then_truncate(offset: Offset) -> None:
        log.sync()
        real_truncate(offset)

    monkeypatch.setattr(log._segments, "truncate_to", sync_then_truncate)
    log.truncate_to(Offset(2))
    assert log.recovery_point <= log.log_end_offset == 2


def test_known_starts_do_not_outlive_a_truncation(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_follower(b"".join(batch(1, base_offset=n, epoch=0) for n in range(5)))
    for offset in range(5):
        log.read(Offset(offset), 1, log.log_end_offset)
    log.truncate_to(Offset(1))
    log.append_as_follower(batch(2, base_offset=1, epoch=1) + batch(3, base_offset=3, epoch=1))
    for offset, base in ((1, 1), (2, 1), (3, 3), (4, 3), (5, 3)):
        assert RecordBatch.parse(log.read(Offset(offset), 1, log.log_end_offset)).base_offset == base


WEEK_MS = 7 * 24 * 3600 * 1000
LONG_AGO_MS = NOW_MS - 3 * WEEK_MS


def at(*timestamps: int) -> bytes:
    return batch(len(timestamps), timestamps=timestamps)


def test_a_segment_spans_a_week_of_record_time(storage: CrashingStorage) -> None:
    log = open_log(storage)
    log.append_as_leader(at(LONG_AGO_MS), E0)
    log.append_as_leader(at(LONG_AGO_MS + WEEK_MS - 1), E0)
    assert log.segment_count == 1
    log.append_as_leader(at(LONG_AGO_MS + WEEK_MS), E0)
    assert log.segment_count == 2


def test_restarts_do_not_make_a_segment_younger(storage: CrashingStorage) -> None:
    for day in range(15):
        log = open_log(storage, recovery_point=0)
        log.append_as_leader(at(LONG_AGO_MS + day * WEEK_MS // 7), E0)
        log.close()
    assert [segment.base_offset for segment in open_log(storage).segments] == [0, 7, 14]


@pytest.mark.parametrize("as_follower", [False, True])
def test_old_records_that_arrive_at_once_get_a_segment_for_each_week(
    storage: CrashingStorage, as_follower: bool
) -> None:
    log = open_log(storage)
    batches = b"".join(
        batch(1, timestamps=(NOW_MS - (40 - day) * WEEK_MS // 7,), base_offset=day, epoch=0) for day in range(36)
    )
    if as_follower:
        log.append_as_follower(batches)
    else:
        for one in batches_in(batches):
            log.append_as_leader(bytes(one.buffer), E0)
    assert [segment.base_offset for segment in log.segments] == [0, 7, 14, 21, 28, 35]


def test_without_timestamps_a_segment_is_as_old_as_its_first_append(storage: CrashingStorage) -> None:
    clock = HandClock()
    log = open_log(storage, clock=clock)
    log.append_as_leader(at(-1), E0)
    clock.seconds = WEEK_MS / 1000 - 1
    log.append_as_leader(at(-1), E0)
    assert log.segment_count == 1
    clock.seconds += 1
    log.append_as_leader(at(-1), E0)
    assert log.segment_count == 2


def test_a_compacted_log_rolls_without_new_records(storage: CrashingStorage) -> None:
    clock = HandClock()
    log = open_log(storage, clock=clock)
    log.config = LogConfig(cleanup_policy=frozenset({"compact"}), max_compaction_lag_ms=3000)
    assert not log.roll_if_old(), "the log is empty"
    log.append_as_leader(at(NOW_MS), E0)
    clock.seconds = 2.9
    assert not log.roll_if_old()
    clock.seconds = 3
    assert log.roll_if_old()
    assert not log.roll_if_old(), "the new segment is empty"
    assert [(segment.base_offset, segment.size_bytes > 0) for segment in log.segments] == [(0, True), (1, False)]
    log.append_as_leader(at(NOW_MS + 3000), E0)
    assert (log.segment_count, log.log_end_offset) == (2, 2)


def test_a_directory_belongs_to_one_topic(storage: CrashingStorage) -> None:
    open_log(storage).append_as_leader(batch(1), E0)
    assert storage.read_bytes(DIRECTORY / "partition.metadata") == b"version: 0\ntopic_id: AAAAAAAAAAAAAAAAAAAAAA"
    with pytest.raises(InconsistentTopicId):
        open_log(storage, topic_id=OTHER_TOPIC_ID)
    storage.remove(DIRECTORY / "partition.metadata")
    with pytest.raises(CorruptLog, match="is missing or damaged"):
        open_log(storage)


def test_starting_from_scratch(storage: CrashingStorage) -> None:
    log = open_log(storage, segment_bytes=200)
    for _ in range(5):
        log.append_as_leader(batch(1, producer=(1, 0, log.log_end_offset)), E0)
    log.sync()
    log.truncate_fully_and_start_at(Offset(1000))
    assert (log.log_start_offset, log.log_end_offset, log.latest_epoch, log.size_bytes) == (1000, 1000, None, 0)
    log.append_as_follower(batch(2, base_offset=1000, epoch=4))
    log = open_log(storage.kill(), recovery_point=log.recovery_point)
    assert (log.log_start_offset, log.log_end_offset, log.latest_epoch) == (1000, 1002, 4)
    with pytest.raises(OffsetOutOfRange):
        log.read(Offset(999), 10, Offset(2000))


@dataclass
class Model:
    """A log as a list of stored batches."""

    batches: list[RecordBatch] = field(default_factory=list)
    epoch: int = 0
    sequence: int = 0

    @property
    def end(self) -> int:
        return self.batches[-1].next_offset if self.batches else 0

    def bytes(self) -> bytes:
        return b"".join(bytes(one.buffer) for one in self.batches)

    def truncate(self, offset: int) -> None:
        self.batches = [one for one in self.batches if one.last_offset < offset]


operations = st.lists(
    st.one_of(
        st.tuples(st.just("leader"), st.integers(1, 5), st.sampled_from([0, 10, 200])),
        st.tuples(st.just("follower"), st.integers(1, 6), st.sampled_from([0, 10, 200])),
        st.tuples(st.just("truncate"), st.integers(0, 100)),
        st.tuples(st.sampled_from(["epoch", "sync", "kill", "clean", "duplicate"])),
    ),
    max_size=40,
)


@given(operations)
@settings(deadline=None, max_examples=120)
def test_against_the_model(steps: list[tuple]) -> None:
    storage, model = CrashingStorage(), Model()
    log = open_log(storage, segment_bytes=1200)
    for step in steps:
        log, storage = apply(step, log, storage, model)
        assert log.log_end_offset == model.end
        assert log.recovery_point <= log.log_end_offset
        assert whole(log) == model.bytes()
        for offset in range(log.log_end_offset):
            found = RecordBatch.parse_header(log.read(Offset(offset), 1, log.log_end_offset))
            assert found.base_offset <= offset <= found.last_offset
    by_offset = [one.leader_epoch for one in model.batches for _ in range(one.record_count)]
    latest = log.latest_epoch
    for epoch in range(model.epoch + 2):
        known = [one for one in by_offset if one is not None and one <= epoch]
        response = log.end_offset_for_epoch(LeaderEpoch(epoch))
        if latest is not None and epoch <= latest and known and (epoch < latest or by_offset[-1] == latest):
            assert response == (len(known), known[-1])
        elif latest is None or epoch > latest:
            assert response is None


def apply(
    step: tuple, log: PartitionLog, storage: CrashingStorage, model: Model
) -> tuple[PartitionLog, CrashingStorage]:
    match step:
        case ("leader", count, size):
            data = batch(count, value=bytes(size), producer=(1, model.epoch, model.sequence))
            log.append_as_leader(data, LeaderEpoch(model.epoch))
            remember(model, data)
        case ("follower", count, size):
            parts = [batch(1 + n, value=bytes(size), base_offset=model.end, epoch=model.epoch) for n in range(1)]
            for n in range(1, count):
                end = end_of(parts[-1])
                parts.append(batch(1 + n, value=bytes(size), base_offset=end, epoch=model.epoch))
            log.append_as_follower(b"".join(parts))
            model.batches += [RecordBatch.parse(part) for part in parts]
        case ("truncate", percent):
            offset = model.end * percent // 100
            log.truncate_to(Offset(offset))
            model.truncate(offset)
            model.epoch, model.sequence = model.epoch + 1, 0
        case ("epoch",):
            model.epoch, model.sequence = model.epoch + 1, 0
            log.assign_epoch_start(LeaderEpoch(model.epoch))
        case ("sync",):
            assert log.sync() == log.log_end_offset
            assert log.unsynced_bytes == 0
        case ("kill",):
            storage = storage.kill()
            log = open_log(storage, segment_bytes=1200, recovery_point=log.recovery_point)
        case ("clean",):
            log.sync()
            log.close()
            log = open_log(storage, segment_bytes=1200, clean=True)
        case ("duplicate",) if model.batches and model.batches[-1].producer_epoch == model.epoch:
            last = model.batches[-1]
            again = log.append_as_leader(bytes(last.buffer), LeaderEpoch(model.epoch))
            assert again.is_duplicate
            assert again.base_offset == last.base_offset
    return log, storage


def remember(model: Model, data: bytes) -> None:
    stored = RecordBatch.parse(data)
    header = stored.stamped_header(Offset(model.end), LeaderEpoch(model.epoch))
    model.batches.append(RecordBatch.parse(header + data[61:]))
    model.sequence += stored.record_count


@given(
    st.sampled_from(Compression),
    st.lists(st.tuples(st.integers(0, 120), st.integers(1, 255)), max_size=5),
    st.booleans(),
)
@settings(deadline=None, max_examples=200)
def test_any_damage_is_an_error_or_a_good_batch(
    codec: Compression, damage: list[tuple[int, int]], believable: bool
) -> None:
    log = open_log(CrashingStorage())
    log.append_as_leader(batch(2), E0)
    data = bytearray(batch(3, compression=codec, producer=(4, 0, 0)))
    for position, mask in damage:
        data[position % len(data)] ^= mask
    attempt = sealed(data) if believable else bytes(data)
    for append in (lambda: log.append_as_leader(attempt, E0), lambda: log.append_as_follower(attempt)):
        before, end = whole(log), log.log_end_offset
        with contextlib.suppress(LogError):
            append()
            before, end = before + whole(log)[len(before) :], log.log_end_offset
        assert (whole(log), log.log_end_offset) == (before, end)


@given(st.binary(max_size=150))
def test_any_bytes_are_an_error(data: bytes) -> None:
    log = open_log(CrashingStorage())
    with pytest.raises(LogError):
        log.append_as_leader(data, E0)
    if data:
        with pytest.raises(LogError):
            log.append_as_follower(data)
    assert log.log_end_offset == 0
