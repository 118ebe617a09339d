"""A retry is recognized or refused, however many other producers have written meanwhile."""

from contextlib import suppress

import pytest

from ottla.log.batch.records import RecordBatch
from ottla.log.errors import OutOfOrderSequence, TooManyProducers
from ottla.log.model import LeaderEpoch, Offset
from ottla.log.partition import partition_log, producer_state
from ottla.log.partition.partition_log import AppendResult, PartitionLog
from ottla.log.partition.producer_state import EXPIRATION_MIN_MS, EXPIRATION_MS, ProducerStateManager
from tests.log.builders import NOW_MS, HandClock, batch, open_log, whole
from tests.log.partition.transactions import end, marker
from tests.simulation.crashing_storage import CrashingStorage

IDLE_MAX, MAX = 3, 8
LATER_S = EXPIRATION_MIN_MS / 1000 + 1


@pytest.fixture(autouse=True)
def low_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_state, "IDLE_PRODUCERS_MAX", IDLE_MAX)
    monkeypatch.setattr(ProducerStateManager.__init__, "__defaults__", (EXPIRATION_MS, MAX))


pytestmark = pytest.mark.interpreted


def send(log: PartitionLog, producer: int, sequence: int = 0, time_ms: int = NOW_MS) -> AppendResult:
    """Append a batch of a Kafka client."""
    return log.append_as_leader(batch(producer=(producer, 0, sequence), timestamps=(time_ms,)), LeaderEpoch(0), True)


def flood(log: PartitionLog, time_ms: int = NOW_MS) -> None:
    for producer in range(100, 100 + 3 * MAX):
        with suppress(TooManyProducers):
            send(log, producer, time_ms=time_ms)


@pytest.mark.parametrize("segment_bytes", [300, 1 << 20])
@pytest.mark.parametrize("then", ["nothing", "crash", "failover", "truncation"])
def test_a_retry_is_recognized_after_any_number_of_other_producers(then: str, segment_bytes: int) -> None:
    storage = CrashingStorage()
    log = open_log(storage, segment_bytes=segment_bytes)
    send(log, 1)
    flood(log)
    if then == "crash":
        synced = log.sync()
        log = open_log(storage.crash(), recovery_point=synced)
    elif then == "failover":
        data, log = whole(log), open_log(CrashingStorage())
        log.append_as_follower(data)
    elif then == "truncation":
        log.truncate_to(Offset(MAX - 2))
    flood(log)
    assert len(log.producer_ids()) == MAX
    assert send(log, 1).is_duplicate


def test_a_full_partition_takes_known_producers_at_once_and_new_ones_later() -> None:
    clock = HandClock()
    log = open_log(CrashingStorage(), clock=clock)
    flood(log)
    with pytest.raises(TooManyProducers, match=r"producer\.id\.expiration\.min\.ms"):
        send(log, 1)
    with pytest.raises(TooManyProducers):
        end(log, marker(1, 1))
    send(log, 100, 1)
    log.append_as_leader(batch(), LeaderEpoch(0))
    clock.seconds = LATER_S
    send(log, 1)
    assert len(log.producer_ids()) == IDLE_MAX


def test_a_replica_that_has_replayed_many_old_producers_takes_new_ones() -> None:
    follower = open_log(CrashingStorage())
    for number in range(3 * MAX):
        old = batch(producer=(100 + number, 0, 0), base_offset=number, epoch=0, timestamps=(1000,))
        follower.append_as_follower(old)
    assert len(follower.producer_ids()) == MAX
    assert not send(follower, 1).is_duplicate


def test_the_retry_of_a_producer_that_was_replaced_for_its_old_timestamps_is_refused() -> None:
    log = open_log(CrashingStorage())
    for producer in range(MAX):
        send(log, producer, time_ms=1000)
    send(log, 100)
    for sequence, time_ms in [(0, 1000), (1, NOW_MS)]:  # the second batch would turn the first one into a gap
        with pytest.raises(TooManyProducers):
            send(log, 0, sequence, time_ms)


def test_an_append_forgets_a_limited_number_of_producers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(producer_state, "STEP_PRODUCERS", 2)
    clock = HandClock()
    log = open_log(CrashingStorage(), clock=clock)
    flood(log)
    clock.seconds = LATER_S
    sizes = []
    for sequence in range(4):
        send(log, 1, sequence)
        sizes.append(len(log.producer_ids()))
    assert sizes == [7, 5, 3, 3]


def test_no_batch_overtakes_the_refused_first_one_of_an_unknown_producer() -> None:
    log = open_log(CrashingStorage())
    for sequence in (5, 6):
        log.note_refused(RecordBatch.parse(batch(producer=(1, 0, sequence))))
    with pytest.raises(OutOfOrderSequence):
        send(log, 1, 6)
    assert [send(log, 1, sequence).base_offset for sequence in (5, 6)] == [0, 1]


def test_a_transaction_begins_with_its_first_batch() -> None:
    log = open_log(CrashingStorage())
    with pytest.raises(OutOfOrderSequence):
        log.append_as_leader(batch(producer=(1, 0, 1), transactional=True), LeaderEpoch(0), in_transaction=True)


def test_a_roll_leaves_the_entries_of_the_snapshot_to_the_sync(monkeypatch: pytest.MonkeyPatch) -> None:
    log = open_log(CrashingStorage(), segment_bytes=100)
    with monkeypatch.context() as patched:
        patched.delattr(producer_state, "SnapshotEntry")
        for sequence in range(3):
            send(log, 1, sequence)
    log.sync()
    assert [each.last_sequence for each in log.producer_snapshot(Offset(2))[1]] == [0, 1]


@pytest.mark.parametrize("segment_bytes", [300, 1 << 20])
def test_a_prepared_truncation_replays_nothing(monkeypatch: pytest.MonkeyPatch, segment_bytes: int) -> None:
    monkeypatch.setattr(partition_log, "ON_LOOP_ITEMS_MAX", 1)
    log, expected = open_log(CrashingStorage(), segment_bytes=segment_bytes), open_log(CrashingStorage())
    for number in range(20):
        for each in (log, expected) if number < 17 else (log,):
            send(each, number % 2, number // 2)
    while work := log.prepare_truncation(Offset(17)):
        work()
    monkeypatch.delattr(ProducerStateManager, "update")
    log.truncate_to(Offset(17))
    assert log.producers() == expected.producers()
