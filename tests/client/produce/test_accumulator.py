"""Records are stored exactly once and in order, whatever the brokers answer."""

import random

import pytest
from hypothesis import given, settings, strategies as st

from ottla.client.errors import BufferFull
from ottla.client.produce.accumulator import Accumulator
from ottla.client.produce.appender import PendingBatch
from ottla.log.batch.records import RecordBatch
from ottla.log.errors import LogError, OutOfOrderSequence, UnknownProducerId
from ottla.log.model import Offset, ProducerEpoch, ProducerId, ProducerIdAndEpoch, TopicId, TopicIdPartition
from ottla.log.partition.producer_state import ProducerStateManager

from .accumulators import add, identified, limits

P0 = TopicIdPartition(TopicId("t"), 0)
P1 = TopicIdPartition(TopicId("t"), 1)


def drain(accumulator: Accumulator, now_s: float = 0.0) -> list[PendingBatch]:
    return accumulator.drain(now_s, 4 << 20, accumulator.unfinished())


class Log:
    """A partition as the brokers store it."""

    def __init__(self) -> None:
        self.values: list[int] = []
        self.producers = ProducerStateManager()

    def append(self, data: bytes) -> LogError | None:
        batch = RecordBatch.parse(data)
        try:
            if self.producers.check(batch) is not None:
                return None
        except LogError as error:
            return error
        batch.base_offset = Offset(len(self.values))
        batch.last_offset = Offset(batch.base_offset + batch.last_offset_delta)
        self.values += [int(record.value or b"") for record in batch.records()]
        self.producers.update(batch, 0)
        return None


def test_batches_linger_for_company_and_leave_when_full() -> None:
    accumulator = identified(linger_s=5.0)
    assert add(accumulator, P0, 1)
    assert not add(accumulator, P0, 2)
    assert drain(accumulator, 4.9) == []
    assert accumulator.next_event_s(1.0) == 5.0
    (batch,) = drain(accumulator, 5.0)
    assert batch.waiters == [1, 2]
    for number in range(5):
        add(accumulator, P0, number, 6.0)
    assert len(drain(accumulator, 6.0)) == 1  # full before its time


def test_a_full_batch_leaves_when_the_next_record_joins_another_partition() -> None:
    accumulator = identified(linger_s=5.0)
    assert add(accumulator, P0, 1)
    while accumulator.has_capacity(P0, 1, 1 << 20):  # asked by the sticky partitioner
        assert drain(accumulator, 1.0) == []
        add(accumulator, P0, 2)
    assert len(drain(accumulator, 1.0)) == 1


def test_a_flush_does_not_wait_for_company() -> None:
    accumulator = identified(linger_s=5.0)
    add(accumulator, P0, 1)
    number = accumulator.flush()
    assert not accumulator.is_flushed(number)
    (batch,) = drain(accumulator)
    accumulator.succeeded(batch)
    assert accumulator.is_flushed(number)


def test_nothing_is_sent_without_a_producer_id() -> None:
    accumulator = Accumulator(limits())
    assert not accumulator.needs_identity
    add(accumulator, P0, 1)
    assert accumulator.needs_identity
    assert drain(accumulator) == []


def test_at_most_five_batches_are_in_flight_and_their_sequences_run_on() -> None:
    accumulator = identified()
    for number in range(40):
        add(accumulator, P0, number)
    sent = [batch for _ in range(10) for batch in drain(accumulator)]
    assert len(sent) == 5
    due = 0
    for batch in sent:
        assert batch.sequence == due
        due += batch.record_count


def test_nothing_is_sent_that_would_push_an_unacknowledged_batch_out_of_the_brokers_window() -> None:
    """The first answer hangs at a deposed leader. The next leader has the batch and accepts all that follow."""
    accumulator, broker = identified(batch_bytes=1), Log()
    for number in range(9):
        add(accumulator, P0, number)
    (first,) = drain(accumulator)
    assert broker.append(first.encoded()) is None
    for _ in range(4):
        (later,) = drain(accumulator)
        assert broker.append(later.encoded()) is None
        assert accumulator.succeeded(later)
    assert not drain(accumulator)
    accumulator.retry(first, maybe_stored=True, until_s=0.0)
    assert drain(accumulator) == [first]
    assert broker.append(first.encoded()) is None
    assert broker.values == [0, 1, 2, 3, 4]
    assert accumulator.succeeded(first)
    assert len(drain(accumulator)) == 1


def test_batches_grow_while_others_are_on_their_way() -> None:
    accumulator = identified(batch_bytes=300, linger_s=5.0, grows=True)
    in_flight = []
    add(accumulator, P0, 7)

    def size_of_next() -> int:
        """Add records until one needs another batch, and send the full one."""
        while not add(accumulator, P0, 7):
            assert not drain(accumulator), "a batch that is not full lingers"
        (full,) = drain(accumulator)
        in_flight.append(full)
        return full.size_bytes

    sizes = [size_of_next() for _ in range(3)]
    assert 250 < sizes[0] <= 300 < 500 < sizes[1] <= 600 < 1000 < sizes[2] <= 1200
    for batch in in_flight:
        accumulator.succeeded(batch)
    assert 250 < size_of_next() <= 300


def test_a_retry_keeps_its_sequence_and_goes_before_anything_new_one_at_a_time() -> None:
    accumulator = identified()
    for number in range(12):
        add(accumulator, P0, number)
    first, second, third = (drain(accumulator)[0] for _ in range(3))
    before = first.encoded()
    accumulator.retry(first, maybe_stored=True, until_s=1.0)
    assert drain(accumulator, 2.0) == []  # the two behind it are still on their way
    assert accumulator.refused_for_gap(second, until_s=0.0)
    assert accumulator.refused_for_gap(third, until_s=0.0)
    assert drain(accumulator, 0.5) == []  # backing off
    assert drain(accumulator, 1.0) == [first]
    assert first.encoded() == before
    assert drain(accumulator, 1.0) == []
    accumulator.succeeded(first)
    assert drain(accumulator, 1.0) == [second]


def test_a_failed_batch_makes_the_next_restart_its_sequence_under_another_id() -> None:
    accumulator = identified()
    for number in range(8):
        add(accumulator, P0, number)
    add(accumulator, P1, 100)
    first = next(batch for batch in drain(accumulator) if batch.target == P0)
    (second,) = drain(accumulator)
    assert accumulator.give_up(first)
    add(accumulator, P0, 9)
    assert not accumulator.needs_identity  # the second may still be resolved under the old id
    assert accumulator.refused_for_gap(second, until_s=0.0)
    assert accumulator.needs_identity
    assert drain(accumulator) == []
    accumulator.identity = ProducerIdAndEpoch(ProducerId(2), ProducerEpoch(0))
    (again,) = drain(accumulator)
    assert again is second
    assert (again.identity, again.sequence) == (accumulator.identity, 0)
    parsed = RecordBatch.parse(again.encoded())
    assert (parsed.producer_id, parsed.base_sequence) == (2, 0)


def test_a_batch_that_may_be_stored_never_moves_to_another_id() -> None:
    accumulator = identified()
    for number in range(8):
        add(accumulator, P0, number)
    (first,), (second,) = drain(accumulator), drain(accumulator)
    accumulator.retry(second, maybe_stored=True, until_s=0.0)
    accumulator.give_up(first)
    assert drain(accumulator) == [second]
    assert not accumulator.refused_for_gap(second, until_s=0.0)
    assert accumulator.give_up(second)


def test_old_batches_expire_also_in_flight_and_late_responses_are_ignored() -> None:
    accumulator = identified(delivery_timeout_s=10.0)
    add(accumulator, P0, 1)
    (batch,) = drain(accumulator)
    assert accumulator.next_event_s(0.0) == 10.0
    assert accumulator.expire(9.9) == []
    assert accumulator.expire(10.0) == [batch]
    assert not accumulator.succeeded(batch)
    assert accumulator.buffered_bytes == 0


def test_the_buffer_is_bounded_and_a_refused_record_changes_nothing() -> None:
    accumulator = identified(buffer_bytes=1_000)
    count = 0
    while accumulator.buffered_bytes + 97 <= 1_000:
        add(accumulator, P0, 0)
        count += 1
    with pytest.raises(BufferFull):
        add(accumulator, P0, 0)
    held = accumulator.buffered_bytes
    assert held <= 1_000
    assert 5 < count < 12
    (batch,) = drain(accumulator)
    accumulator.succeeded(batch)
    assert accumulator.buffered_bytes < held
    add(accumulator, P0, 7)


def test_without_idempotence_a_partition_has_one_batch_in_flight_so_that_retries_keep_order() -> None:
    accumulator = Accumulator(limits(idempotent=False, in_flight_max=1))
    for number in range(8):
        add(accumulator, P0, number)
    (first,) = drain(accumulator)
    assert drain(accumulator) == []
    accumulator.retry(first, maybe_stored=True, until_s=0.0)
    assert drain(accumulator) == [first]


@pytest.mark.slow
@settings(max_examples=300, deadline=None)
@given(
    seed=st.integers(0, 1 << 32), linger_s=st.sampled_from([0.0, 0.3]), delivery_timeout_s=st.sampled_from([3.0, 1e9])
)
def test_every_record_is_stored_once_and_in_order_whatever_happens(
    seed: int, linger_s: float, delivery_timeout_s: float
) -> None:
    """Answers come late, in any order, or never. Batches are refused before or after they are stored.

    A record that counts as stored is there once, and a record that was given up at most once. All are in the order in
    which they were sent.
    """
    rng = random.Random(seed)
    accumulator = identified(linger_s=linger_s, delivery_timeout_s=delivery_timeout_s)
    logs = {P0: Log(), P1: Log()}
    flying: dict[TopicIdPartition, list[tuple[PendingBatch, bytes]]] = {P0: [], P1: []}
    stored: list[int] = []
    failed: list[int] = []
    now_s, appended, next_id = 0.0, 0, 2

    def failed_batch(batch: PendingBatch) -> None:
        failed.extend(batch.waiters)

    def deliver(target: TopicIdPartition, calm: bool) -> None:
        batch, data = flying[target].pop(0)  # a stream keeps order
        outcome = 0 if calm else rng.randrange(6)
        if outcome == 1:  # refused before the append
            accumulator.retry(batch, maybe_stored=False, until_s=now_s + rng.random())
            return
        if outcome == 2:  # lost on the way there
            accumulator.retry(batch, maybe_stored=True, until_s=now_s + rng.random())
            return
        refusal = logs[target].append(data)
        if outcome == 3:  # lost on the way back
            accumulator.retry(batch, maybe_stored=True, until_s=now_s + rng.random())
        elif isinstance(refusal, OutOfOrderSequence | UnknownProducerId):
            if not accumulator.refused_for_gap(batch, until_s=now_s) and accumulator.give_up(batch):
                failed_batch(batch)
        else:
            assert refusal is None
            if accumulator.succeeded(batch):
                stored.extend(batch.waiters)

    for step in range(400):
        calm = step >= 150
        now_s += 0.2 * rng.random()
        if not calm:
            for _ in range(rng.randrange(4)):
                add(accumulator, rng.choice((P0, P1)), appended, now_s)
                appended += 1
        for batch in accumulator.expire(now_s):
            failed_batch(batch)
        if accumulator.needs_identity and rng.random() < 0.7:
            accumulator.identity = ProducerIdAndEpoch(ProducerId(next_id), ProducerEpoch(0))
            next_id += 1
        for batch in drain(accumulator, now_s):
            flying[batch.target].append((batch, batch.encoded()))
        for target in (P0, P1):
            while flying[target] and (calm or rng.random() < 0.5):
                deliver(target, calm)

    assert sorted(stored + failed) == list(range(appended))
    assert accumulator.buffered_bytes == 0
    if delivery_timeout_s == 1e9:
        assert not failed
    kept = logs[P0].values + logs[P1].values
    assert len(kept) == len(set(kept))
    assert set(stored) <= set(kept)
    for log in logs.values():
        assert log.values == sorted(log.values)
