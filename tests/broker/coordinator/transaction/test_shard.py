"""A shard of transactional ids: its answers, its records, and its timeouts."""

import itertools

import pytest

from ottla.broker.coordinator.transaction.records import TransactionState
from ottla.broker.coordinator.transaction.shard import TransactionLimits, TransactionShard
from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId, TopicPartition
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    EndTransactionRequest,
    InitTransactionsRequest,
    TransactionRequest,
    TransactionResponse,
)

DAY_MS = 24 * 3_600_000


class Driven:
    """A shard whose records are committed at once, and whose producer ids count from 100."""

    def __init__(self) -> None:
        self.shard = TransactionShard(TransactionLimits(), itertools.count(100).__next__)
        self.now_s = 1_000.0
        self.log = []

    @property
    def now_ms(self) -> int:
        return int(self.now_s * 1000)

    def ask(self, request: TransactionRequest) -> TransactionResponse:
        outcome = self.shard.handle(request, "waiter", self.now_s, self.now_ms)
        self.carry_out(outcome)
        [(_, response)] = outcome.replies
        return response

    def carry_out(self, outcome) -> None:
        for record in outcome.records:
            self.log.append(record)
            self.shard.replay(record, self.now_ms)
        if outcome.accept is not None:
            outcome.accept()

    def complete(self, *waiting: TransactionRequest) -> list[TransactionResponse]:
        """End the decided transaction, while these requests wait for that. Returns the answers."""
        numbered = [(request, number) for number, request in enumerate(waiting)]
        outcome = self.shard.completed("tx", numbered, self.now_s, self.now_ms)
        self.carry_out(outcome)
        assert [number for number, _ in outcome.replies] == list(range(len(outcome.replies)))
        return [response for _, response in outcome.replies]

    def pass_s(self, seconds: float) -> None:
        self.now_s += seconds
        for name in self.shard.timers.expired(self.now_s):
            self.carry_out(self.shard.expire(name, self.now_s, self.now_ms))


def init(timeout_ms: int = 60_000) -> InitTransactionsRequest:
    return InitTransactionsRequest("tx", timeout_ms)


def test_a_transaction_from_its_begin_to_its_end() -> None:
    driven = Driven()
    given = driven.ask(init())
    assert (given.producer_id, given.producer_epoch) == (100, 0)
    assert driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0), ("t", 1)))).error is ErrorCode.NONE
    verified = driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 1), ("u", 0)), verifies=True))
    assert verified.missing == (("u", 0),)
    assert driven.ask(EndTransactionRequest("tx", ProducerId(100), 0, commits=True)).error is ErrorCode.NONE
    [decided] = driven.shard.decided.values()
    assert (decided.state, decided.partitions) == (
        TransactionState.PREPARE_COMMIT,
        {TopicPartition("t", 0), TopicPartition("t", 1)},
    )
    driven.complete()
    assert driven.shard.decided == {}
    assert driven.ask(init()).producer_epoch == 1


@pytest.mark.parametrize(("version", "epoch"), [(0, 0), (1, 0), (2, 1), (3, 0)])
def test_only_a_commit_of_version_2_raises_the_epoch(version, epoch) -> None:
    driven = Driven()
    driven.ask(init())
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0),), version=version))
    ended = driven.ask(EndTransactionRequest("tx", ProducerId(100), 0, commits=True, version=version))
    assert (ended.error, ended.producer_epoch) == (ErrorCode.NONE, epoch)


def test_the_next_producer_waits_for_the_abort_of_the_one_before() -> None:
    driven = Driven()
    driven.ask(init())
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0),)))
    assert driven.ask(init()).error is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driven.shard.decided["tx"].state is TransactionState.PREPARE_ABORT
    with pytest.raises(ApiError, match="has not ended"):
        driven.ask(init())
    driven.complete()
    assert driven.ask(init()).producer_epoch == 2


def committing() -> Driven:
    """Return a committed transaction whose partitions do not know it yet. Its producer continues with epoch 1."""
    driven = Driven()
    driven.ask(init(30_000))
    driven.ask(add(0, 0))
    assert driven.ask(EndTransactionRequest("tx", ProducerId(100), 0, commits=True, version=2)).producer_epoch == 1
    return driven


def add(epoch: int, partition: int) -> AddToTransactionRequest:
    return AddToTransactionRequest("tx", ProducerId(100), epoch, (("t", partition),), version=2)


def test_all_requests_that_wait_for_an_end_share_its_record() -> None:
    driven = committing()
    written = len(driven.log)
    late = add(0, 7)  # of the transaction that has ended
    responses = driven.complete(add(1, 0), late, add(1, 1))
    assert [response.error for response in responses] == [ErrorCode.NONE, ErrorCode.PRODUCER_FENCED, ErrorCode.NONE]
    [(_, begun)] = driven.log[written:]
    assert (begun.state, begun.epoch) == (TransactionState.ONGOING, 1)
    assert begun.partitions == {TopicPartition("t", 0), TopicPartition("t", 1)}
    driven.pass_s(30)
    assert driven.shard.decided["tx"].state is TransactionState.PREPARE_ABORT, "the new transaction has its own timeout"


def test_a_takeover_that_waited_must_wait_for_the_next_end_too() -> None:
    driven = committing()
    assert len(driven.complete(add(1, 0), init(), add(1, 1))) == 1
    assert driven.shard.transactions["tx"].partitions == {TopicPartition("t", 0)}
    assert driven.ask(init()).error is ErrorCode.CONCURRENT_TRANSACTIONS
    assert driven.shard.decided["tx"].state is TransactionState.PREPARE_ABORT


def test_a_transaction_that_takes_too_long_is_aborted() -> None:
    driven = Driven()
    driven.ask(init(30_000))
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0),)))
    driven.pass_s(29)
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 1),)))
    assert not driven.shard.decided
    again = TransactionShard(TransactionLimits(), itertools.count(100).__next__)
    for record in driven.log:
        again.replay(record, 0)
    again.loaded(5.0, driven.now_ms)
    assert again.timers.next_s == 6.0, "the time counts from the start, also for the next coordinator"
    driven.pass_s(1)
    assert driven.shard.decided["tx"].state is TransactionState.PREPARE_ABORT


def test_an_ended_transaction_has_no_timeout() -> None:
    driven = Driven()
    driven.ask(init(30_000))
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0),)))
    driven.ask(EndTransactionRequest("tx", ProducerId(100), 0, commits=True))
    driven.pass_s(31)
    assert driven.shard.decided["tx"].state is TransactionState.PREPARE_COMMIT


def test_an_id_expires_after_a_week_without_a_transaction() -> None:
    driven = Driven()
    driven.ask(init())
    assert not driven.shard.is_expired("tx", driven.now_ms + 7 * DAY_MS)
    assert driven.shard.is_expired("tx", driven.now_ms + 7 * DAY_MS + 1)
    driven.ask(AddToTransactionRequest("tx", ProducerId(100), 0, (("t", 0),)))
    assert not driven.shard.is_expired("tx", driven.now_ms + 8 * DAY_MS)


@pytest.mark.parametrize("timeout_ms", [0, 900_001])
def test_timeouts_have_limits(timeout_ms: int) -> None:
    with pytest.raises(ApiError, match="max") as declined:
        Driven().ask(init(timeout_ms))
    assert declined.value.error is ErrorCode.INVALID_TRANSACTION_TIMEOUT
