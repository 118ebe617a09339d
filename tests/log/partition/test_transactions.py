"""Transactions in a log: markers, the last stable offset and the index of aborted ones.

First one by one, then in random histories with restarts, kills, power cuts and truncations."""

import gc
import random
from pathlib import Path

import pytest

from ottla.log.batch.markers import build_marker, read_marker
from ottla.log.batch.records import RecordBatch, batches_in
from ottla.log.config import LogConfig
from ottla.log.errors import CoordinatorFenced, InvalidProducerEpoch, InvalidTransactionState, OutOfOrderSequence
from ottla.log.model import BrokerEpoch, LeaderEpoch, Offset, ProducerId
from ottla.log.segment.txn_index import AbortedTransaction, TxnIndex
from tests.log.builders import PARTITION, TOPIC_ID, HandClock, batch, open_log, whole
from tests.log.housekeeping import drive, inline, manager_of
from tests.simulation.crashing_storage import CrashingStorage, PowerCut

from .replayed import replayed
from .transactions import EPOCH, end, marker, send

GOLDEN_MARKER = (
    "000000000000002a000000420000000202b2a9b5f300300000000000000000000003e800000000000003e8"
    "00000000000000050003ffffffff000000012000000008000000010c00000000000700"
)


def test_a_marker_has_kafkas_bytes() -> None:
    data = bytearray(build_marker(marker(5, 3, coordinator=7), 1000))
    RecordBatch.parse(bytes(data)).stamped_header(Offset(42), LeaderEpoch(2))
    stamped = RecordBatch.parse(bytes(data)).stamped_header(Offset(42), LeaderEpoch(2)) + bytes(data[61:])
    assert stamped.hex() == GOLDEN_MARKER
    assert read_marker(RecordBatch.parse(bytes.fromhex(GOLDEN_MARKER))) == marker(5, 3, coordinator=7)


def test_readers_of_committed_records_stop_at_the_oldest_open_transaction() -> None:
    log = open_log(CrashingStorage())
    log.append_as_leader(batch(2), EPOCH)
    first = send(log, 1, 0, 0, first=True)
    second = send(log, 2, 0, 0, first=True)
    assert (first, second) == (2, 3)
    assert log.last_stable_offset(Offset(4)) == 2
    assert log.last_stable_offset(Offset(1)) == 1
    assert end(log, marker(1, 1)) == 5
    assert log.last_stable_offset(Offset(4)) == 2, "the marker is not committed yet"
    assert log.last_stable_offset(Offset(5)) == 3
    end(log, marker(2, 1, commits=False))
    assert log.last_stable_offset(Offset(6)) == 6
    assert log.aborted_transactions(Offset(0), Offset(6)) == [(2, 3, 5, 6)]
    assert log.aborted_transactions(Offset(0), Offset(3)) == []
    log.advance_log_start(Offset(6))
    assert log.last_stable_offset(Offset(6)) == 6


def test_a_snapshot_has_the_open_transactions() -> None:
    storage = CrashingStorage()
    log = open_log(storage)
    log.append_as_leader(batch(2), EPOCH)
    first = send(log, 1, 0, 0, first=True)
    log.prepare_clean_stop()
    log.close()
    log = open_log(storage.kill(), recovery_point=log.recovery_point)
    assert log.last_stable_offset(log.log_end_offset) == first
    end(log, marker(1, 1, commits=False))
    assert log.aborted_transactions(Offset(0), Offset(4)) == [(1, 2, 3, 4)]


def test_the_log_start_is_never_above_the_last_stable_offset() -> None:
    log = open_log(CrashingStorage())
    send(log, 1, 0, 0, first=True, count=3)
    log.advance_log_start(Offset(2))
    assert log.last_stable_offset(Offset(3)) == 2


def test_a_batch_fits_its_producers_transaction() -> None:
    log = open_log(CrashingStorage())
    with pytest.raises(InvalidTransactionState):
        send(log, 1, 0, 0)
    send(log, 1, 0, 0, first=True)
    assert send(log, 1, 0, 1) == 1
    with pytest.raises(InvalidTransactionState):
        log.append_as_leader(batch(1, producer=(1, 0, 2)), EPOCH)
    assert send(log, 1, 0, 1) == 1, "sent again"
    end(log, marker(1, 1))
    for epoch, sequence, error in ((0, 2, InvalidProducerEpoch), (1, 2, OutOfOrderSequence)):
        with pytest.raises(error):
            send(log, 1, epoch, sequence, first=True)
    with pytest.raises(InvalidTransactionState):
        send(log, 1, 1, 0)
    assert send(log, 1, 1, 0, first=True) == 3


def test_a_late_marker_does_not_end_the_next_transaction() -> None:
    log = open_log(CrashingStorage())
    send(log, 1, 0, 0, first=True)
    end(log, marker(1, 1, coordinator=5))
    assert end(log, marker(1, 1, coordinator=5)) == log.log_end_offset == 2, "the same marker again changes nothing"
    send(log, 1, 1, 0, first=True)
    with pytest.raises(InvalidProducerEpoch):
        end(log, marker(1, 1, coordinator=5))
    with pytest.raises(InvalidProducerEpoch):
        end(log, marker(1, 0, coordinator=5), raises_epoch=False)
    with pytest.raises(CoordinatorFenced):
        end(log, marker(1, 2, coordinator=4))
    assert log.last_stable_offset(Offset(3)) == 2
    end(log, marker(1, 1, coordinator=6), raises_epoch=False)
    assert log.last_stable_offset(Offset(4)) == 4


def test_a_marker_without_records_keeps_late_batches_out() -> None:
    storage = CrashingStorage()
    log = open_log(storage)
    end(log, marker(1, 4, commits=False, coordinator=2))
    assert log.aborted_transactions(Offset(0), Offset(1)) == []
    log.prepare_clean_stop()
    log = open_log(storage.kill(), recovery_point=1, clean=True)
    with pytest.raises(InvalidProducerEpoch):
        send(log, 1, 3, 0, first=True)
    with pytest.raises(CoordinatorFenced):
        end(log, marker(1, 5, coordinator=1))


def test_a_producer_with_an_open_transaction_is_never_forgotten() -> None:
    clock = HandClock()
    log = open_log(CrashingStorage(), clock=clock)
    for producer in range(1, 6):
        send(log, producer, 0, 0, first=True)
    log._producers._producers_max = log._producers._idle_max = 3
    clock.seconds = 10 * 24 * 3600
    for sequence in range(1, 8):
        send(log, 5, 0, sequence)
    assert set(log._producers.transactions.open) == {1, 2, 3, 4, 5}
    assert {entry.producer_id for entry in log.producers()} == {1, 2, 3, 4, 5}
    for producer in range(1, 5):
        end(log, marker(producer, 1))
    clock.seconds *= 2
    send(log, 5, 0, 8)
    assert {entry.producer_id for entry in log.producers()} == {5}


class History:
    """Three transactional producers and a plain one, from a seed.

    The log's own records are the reference. Its state must be that of a reader who begins at the first record.
    """

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.storage = CrashingStorage(seed=seed)
        self.clock = HandClock()
        self.high_watermark = 0
        self.coordinator = 0
        self.open()

    def open(self, power: bool = False) -> None:
        self.manager = manager_of(self.storage, self.clock)
        self.manager.read_clean_shutdown()
        self.manager.power_was_lost = power
        config = LogConfig(segment_bytes=900, index_interval_bytes=100)
        self.log = self.manager.get_or_create(PARTITION, TOPIC_ID, config)
        self.known_from = self.log.log_end_offset  # transactions that ended before are not remembered
        self.high_watermark = min(self.high_watermark, self.known_from)

    def batches(self) -> list[RecordBatch]:
        return list(batches_in(whole(self.log)))

    def next_of(self, producer: int) -> tuple[int, int]:
        """Return the epoch and sequence with which a client would continue."""
        known = self.log._producers._producers.get(ProducerId(producer))
        if known is None:
            return 0, 0
        return known.epoch, known.batches[-1].last_sequence + 1 if known.batches else 0

    def send(self) -> None:
        producer = self.random.randint(1, 3)
        send(self.log, producer, *self.next_of(producer), first=True, count=self.random.randint(1, 4))

    def send_plainly(self) -> None:
        producer = self.random.choice([None, (9, *self.next_of(9))])
        self.log.append_as_leader(batch(self.random.randint(1, 4), producer=producer), EPOCH)

    def end(self) -> None:
        self.coordinator += self.random.random() < 0.2
        producer, raises = self.random.randint(1, 3), self.random.random() < 0.5
        of = marker(
            producer,
            self.next_of(producer)[0] + raises,
            commits=self.random.random() < 0.4,
            coordinator=self.coordinator,
        )
        end(self.log, of, raises_epoch=raises)

    def commit(self) -> None:
        ends = [int(each.next_offset) for each in self.batches() if each.next_offset > self.high_watermark]
        self.high_watermark = self.random.choice([self.high_watermark, *ends[:4]])

    def sync(self) -> None:
        drive(self.manager.flush(inline))

    def truncate(self) -> None:
        to = self.random.randint(self.high_watermark, self.log.log_end_offset)
        if to < self.log.log_end_offset:
            self.log.truncate_to(Offset(to))
            self.known_from = self.log.log_end_offset

    def restart(self) -> None:
        self.manager.write_clean_shutdown(BrokerEpoch(1))
        self.open()

    def crash(self) -> None:
        power = self.random.random() < 0.5
        self.storage = self.storage.crash(self.random.randrange(1000)) if power else self.storage.kill()
        self.open(power)
        assert not self.manager.quarantined

    def check(self) -> None:
        batches = self.batches()
        expected, log = replayed(batches), self.log
        assert dict(log._producers.transactions.open) == expected.open
        least = expected.last_stable(self.high_watermark)
        most = expected.last_stable(self.high_watermark, ended_from=self.known_from)
        assert least <= log.last_stable_offset(Offset(self.high_watermark)) <= most
        known = {entry.producer_id: entry for entry in log.producers()}
        for producer, epochs in expected.epochs.items():
            assert (known[producer].producer_epoch, known[producer].coordinator_epoch) == epochs
        ends = [0, *(int(each.next_offset) for each in batches)]
        for start, until in ((self.random.choice(ends), self.random.choice(ends)) for _ in range(10)):
            wanted = [one for one in expected.aborted if one.last_offset >= start and one.first_offset < until]
            found = log.aborted_transactions(Offset(start), Offset(until))
            assert found == sorted(wanted, key=lambda one: one.first_offset)


@pytest.mark.parametrize("seed", range(5))
def test_the_state_matches_the_records(seed: int) -> None:
    history = History(seed)
    steps = [history.send] * 6 + [history.end] * 4 + [history.truncate] * 2 + [history.send_plainly, history.commit]
    steps += [history.sync, history.restart, history.crash]
    for _ in range(80):
        history.random.choice(steps)()
        history.check()


@pytest.mark.parametrize("change", range(1, 5))
def test_a_segment_keeps_its_aborted_transactions_if_a_kill_interrupts_its_deletion(change: int) -> None:
    storage = CrashingStorage()
    log = open_log(storage, segment_bytes=200)
    send(log, 1, 0, 0, first=True)
    end(log, marker(1, 1, commits=False))
    while log.segment_count < 3:
        log.append_as_leader(batch(), EPOCH)
    synced = log.sync()
    storage.cut_power_at(change)
    with pytest.raises(PowerCut):
        log.detach_first(1)
    log = open_log(storage.kill(), recovery_point=synced, segment_bytes=200)
    assert log.log_start_offset > 0 or len(log.aborted_transactions(Offset(0), synced)) == 1


def test_an_unfinished_search_for_aborted_transactions_can_be_collected_in_a_reference_cycle():
    """CPython crashes if the search still exports a memoryview, as in the frame of a stored exception."""
    index = TxnIndex(CrashingStorage(seed=0), Path("/0.txnindex"), Offset(0), exists=False)
    aborted = [AbortedTransaction(1, first, first + 1, first + 2) for first in (0, 2, 4)]
    for transaction in aborted:
        index.append(transaction)
    search = index.ended_from(Offset(2))
    assert next(search) == aborted[1]
    index.append(AbortedTransaction(1, 6, 7, 8))  # raises BufferError while the entries are exported
    cycle = [search]
    cycle.append(cycle)
    del search, cycle
    gc.collect()
