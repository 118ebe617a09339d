"""The coordinator on a broker, over real logs."""

import asyncio
import itertools
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ottla.broker.api.backups import BackupApi
from ottla.broker.coordinator.runtime import BackupHold
from ottla.broker.coordinator.transaction.coordinator import TRANSACTION_TOPIC, TransactionCoordinator
from ottla.broker.coordinator.transaction.records import EPOCH_MAX, TransactionMetadata, TransactionRecord
from ottla.broker.coordinator.transaction.shard import TransactionLimits, TransactionResult
from ottla.broker.errors import ApiError
from ottla.log.model import ProducerId
from ottla.protocol.backups import HeldForBackup, HoldForBackupRequest
from ottla.protocol.error_codes import ErrorCode
from ottla.protocol.transactions import (
    AddToTransactionRequest,
    EndTransactionRequest,
    InitTransactionsRequest,
    TransactionRequest,
    TransactionResponse,
)
from tests.broker.replication.flushing import idle
from tests.broker.small_quorum import TOPIC, A, B, OneBroker, SmallQuorum
from tests.helpers.polling import until

PARTITIONS = (("t", 0),)


class Coordinating:
    """A broker that leads `__transaction_state`.

    Without ``is_heard``, the quorum does not answer it. Transactions end once ``reaches_leaders`` is set.
    """

    def __init__(self, broker: OneBroker) -> None:
        self.broker = broker
        self.is_heard = True
        self.reaches_leaders = asyncio.Event()
        self._ids = itertools.count(5)
        self.hold = BackupHold(broker.clock)
        self.coordinator = TransactionCoordinator(
            manager=broker.manager,
            limits=TransactionLimits(),
            create_topic=self._create,
            end=self._end,
            new_id=self._new_id,
            confirm=self._confirm,
            commit_timeout_s=5.0,
            sweep_s=600.0,
            hold=self.hold,
        )

    async def _create(self) -> None:
        raise AssertionError("the topic exists")

    async def _end(self, name: str, transaction: TransactionMetadata, epoch: int, leads: object) -> bool:
        await self.reaches_leaders.wait()
        return True

    def _new_id(self) -> ProducerId:
        return ProducerId(next(self._ids))

    async def _confirm(self) -> None:
        if not self.is_heard:
            raise ApiError(ErrorCode.COORDINATOR_NOT_AVAILABLE, "the quorum does not answer")
        await self.broker.see()

    async def ask(self, request: TransactionRequest) -> TransactionResponse:
        while (response := await self.coordinator.handle(request)).error is ErrorCode.COORDINATOR_LOAD_IN_PROGRESS:
            await asyncio.sleep(0)
        return response


@pytest.fixture
async def here() -> AsyncIterator[Coordinating]:
    quorum = SmallQuorum(A)
    quorum.create(TRANSACTION_TOPIC, TOPIC, A)
    broker = OneBroker(quorum)
    await broker.start()
    coordinating = Coordinating(broker)
    yield coordinating
    await coordinating.coordinator.stop()


async def test_it_confirms_partitions_only_while_the_quorum_knows_it(here: Coordinating) -> None:
    """A deposed coordinator may have missed the transaction's end. A confirmation writes nothing that could fail."""
    assert (await here.ask(InitTransactionsRequest("id", 60_000))).error is ErrorCode.NONE
    assert (await here.ask(AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS))).error is ErrorCode.NONE
    question = AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS, verifies=True)
    assert (await here.ask(question)).error is ErrorCode.NONE
    here.is_heard = False
    assert (await here.ask(question)).error is ErrorCode.COORDINATOR_NOT_AVAILABLE


async def ending(here: Coordinating, timeout_ms: int = 60_000) -> tuple[ProducerId, int]:
    """Commit a transaction whose partitions do not know it yet. Returns the producer's next identity."""
    await here.ask(InitTransactionsRequest("id", timeout_ms))
    await here.ask(AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS, version=2))
    ended = await here.ask(EndTransactionRequest("id", ProducerId(5), 0, True, 2))
    assert ended.producer_id is not None
    assert ended.producer_epoch is not None
    return ended.producer_id, ended.producer_epoch


async def until_held(here: Coordinating, *requests: TransactionRequest) -> list["asyncio.Task[TransactionResponse]"]:
    """Send requests that get no answer before the transaction's end."""
    asked = [asyncio.create_task(here.ask(request)) for request in requests]
    for _ in range(10):
        await asyncio.sleep(0)
    assert not any(each.done() for each in asked)
    return asked


async def test_the_next_transaction_begins_in_the_record_that_ends_the_last(here: Coordinating) -> None:
    producer, epoch = await ending(here)
    wanted = [(("t", number),) for number in range(3)]
    adding = await until_held(
        here, *(AddToTransactionRequest("id", producer, epoch, each, version=2) for each in wanted)
    )
    log = here.broker.replica().log
    end = log.log_end_offset
    here.reaches_leaders.set()
    assert [(await each).error for each in adding] == [ErrorCode.NONE] * 3
    assert log.log_end_offset == end + 1
    assert {each.partition for each in here.coordinator.context("id").state.transactions["id"].partitions} == {0, 1, 2}


async def test_a_transaction_that_begins_with_a_held_request_times_out(here: Coordinating) -> None:
    """Its producer has died, and no other request comes to this partition of the coordinator."""
    producer, epoch = await ending(here, timeout_ms=10)
    context = here.coordinator.context("id")
    here.broker.clock.seconds += 0.1
    await until(lambda: context.state.timers.next_s is None, "the last transaction's deadline has passed")
    [adding] = await until_held(here, AddToTransactionRequest("id", producer, epoch, PARTITIONS, version=2))
    here.reaches_leaders.set()
    assert (await adding).error is ErrorCode.NONE
    here.broker.clock.seconds += 0.1
    await until(lambda: not context.state.ongoing, "the transaction is aborted")


async def test_a_successor_gets_its_turn_although_the_next_transaction_has_begun(here: Coordinating) -> None:
    producer, epoch = await ending(here)
    begins = AddToTransactionRequest("id", producer, epoch, PARTITIONS, version=2)
    adding, taking_over = await until_held(here, begins, InitTransactionsRequest("id", 60_000))
    here.reaches_leaders.set()
    assert (await adding).error is ErrorCode.NONE
    taken = await taking_over
    assert (taken.error, taken.producer_epoch) == (ErrorCode.NONE, epoch + 2)
    assert (await here.ask(begins)).error is ErrorCode.PRODUCER_FENCED


async def test_no_request_waits_for_ever(here: Coordinating, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.transaction.coordinator.HOLD_S", 0.01)
    await ending(here)
    [taking_over] = await until_held(here, InitTransactionsRequest("id", 60_000))
    here.broker.clock.seconds += 0.01
    assert (await taking_over).error is ErrorCode.CONCURRENT_TRANSACTIONS


async def test_the_next_coordinator_knows_the_new_id_of_a_producer_without_epochs(here: Coordinating) -> None:
    await here.ask(InitTransactionsRequest("id", 60_000))
    shard = here.coordinator.context("id")
    used_up = shard.state.transactions["id"]._replace(epoch=EPOCH_MAX)
    shard.apply_result(TransactionResult([TransactionRecord("id", used_up)]))
    await here.ask(AddToTransactionRequest("id", used_up.producer_id, EPOCH_MAX, PARTITIONS, version=2))
    ended = await here.ask(EndTransactionRequest("id", used_up.producer_id, EPOCH_MAX, True, 2))
    assert (ended.error, ended.producer_epoch) == (ErrorCode.NONE, 0)
    assert ended.producer_id not in (None, used_up.producer_id)

    await here.coordinator.stop()
    successor = Coordinating(here.broker)
    successor.reaches_leaders.set()
    assert ended.producer_id is not None
    again = await successor.ask(AddToTransactionRequest("id", ended.producer_id, 0, PARTITIONS, version=2))
    assert again.error is ErrorCode.NONE
    await successor.coordinator.stop()


async def test_a_refusal_waits_until_what_it_rests_on_is_committed() -> None:
    """Unaware of its successor, a deposed coordinator may abort a transaction that the successor has committed."""
    quorum = SmallQuorum(A, B)
    quorum.create(TRANSACTION_TOPIC, TOPIC, A, B)
    quorum.alter_isr(TOPIC, A)
    here = Coordinating(OneBroker(quorum))
    await here.broker.start()
    await here.ask(InitTransactionsRequest("id", 60_000))
    await here.ask(AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS, version=2))

    quorum.alter_isr(TOPIC, A, B)
    await here.broker.see()
    shard = here.coordinator.context("id")
    shard.apply_result(shard.state.expire("id", 0.0, 0))
    [committing] = await until_held(here, EndTransactionRequest("id", ProducerId(5), 0, True, 2))
    quorum.alter_isr(TOPIC, A)
    await here.broker.see()
    assert (await committing).error is ErrorCode.TRANSACTION_ABORTABLE
    await here.coordinator.stop()


@pytest.mark.parametrize(
    ("asked", "refusal"),
    [
        (EndTransactionRequest("id", ProducerId(5), 0, True, 2), ErrorCode.INVALID_TXN_STATE),
        (EndTransactionRequest("id", ProducerId(5), 0, True, 0), ErrorCode.INVALID_TXN_STATE),
        (AddToTransactionRequest("id", ProducerId(5), 1, PARTITIONS, version=2), ErrorCode.PRODUCER_FENCED),
        (InitTransactionsRequest("id", 60_000, ProducerId(5), 1), ErrorCode.PRODUCER_FENCED),
        (EndTransactionRequest("other", ProducerId(9), 0, True, 2), ErrorCode.INVALID_PRODUCER_ID_MAPPING),
    ],
    ids=["commit", "commit-without-new-epoch", "later-epoch", "init", "unknown-id"],
)
async def test_a_deposed_coordinator_does_not_refuse_what_its_successor_may_have_begun(asked, refusal) -> None:
    quorum = SmallQuorum(A, B)
    quorum.create(TRANSACTION_TOPIC, TOPIC, A, B)
    quorum.alter_isr(TOPIC, A)
    here = Coordinating(OneBroker(quorum))
    await here.broker.start()
    await here.ask(InitTransactionsRequest("id", 60_000))
    assert (await here.ask(asked)).error is refusal
    here.is_heard = False
    assert (await here.ask(asked)).error is ErrorCode.COORDINATOR_NOT_AVAILABLE

    here.is_heard = True
    quorum.alter_isr(TOPIC, A, B)
    quorum.register(A)  # the quorum takes this for a restart, and elects B
    assert quorum.state().leader == B
    assert (await here.ask(asked)).error is ErrorCode.NOT_COORDINATOR
    await here.coordinator.stop()


async def test_an_older_epoch_is_fenced_without_the_quorum(here: Coordinating) -> None:
    for _ in range(2):
        await here.ask(InitTransactionsRequest("id", 60_000))
    here.is_heard = False
    refused = await here.ask(AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS, version=2))
    assert refused.error is ErrorCode.PRODUCER_FENCED


def backups_of(here: Coordinating) -> BackupApi:
    async def read_metadata() -> tuple[int, bytes]:
        raise AssertionError("nobody asks")

    unused: Any = None
    return BackupApi(
        manager=here.broker.manager,
        hold=here.hold,
        on_backup=unused,
        transactions=here.coordinator,
        states=unused,
        read_metadata=read_metadata,
        controller=unused,
        store_handler=lambda: None,
    )


async def test_a_backup_neither_ends_nor_renews_the_hold_of_another_one(here: Coordinating) -> None:
    backups, lasted, ended = backups_of(here), HeldForBackup(True, True, True), HeldForBackup(False, False, True)
    await backups.handle(HoldForBackupRequest(9_000, 5_000, "a"))
    assert await backups.handle(HoldForBackupRequest(0, 0, "b")) == (ended, [])
    assert here.hold.keeps
    assert await backups.handle(HoldForBackupRequest(1_000, 1_000, "a")) == (lasted, [])
    here.broker.clock.seconds += 2
    await backups.handle(HoldForBackupRequest(9_000, 5_000, "b"))
    assert await backups.handle(HoldForBackupRequest(0, 0, "a")) == (ended, [])


async def test_commits_wait_until_the_backup_releases_them(here: Coordinating) -> None:
    here.reaches_leaders.set()
    backups = backups_of(here)
    await here.ask(InitTransactionsRequest("id", 60_000))
    await here.ask(AddToTransactionRequest("id", ProducerId(5), 0, PARTITIONS, version=2))
    assert await backups.handle(HoldForBackupRequest(9_000, 5_000)) == (HeldForBackup(False, False, True), [])
    [committing] = await until_held(here, EndTransactionRequest("id", ProducerId(5), 0, True, 2))
    assert await backups.handle(HoldForBackupRequest(9_000)) == (HeldForBackup(True, True, True), [])
    assert (await committing).error is ErrorCode.NONE
    await idle()  # until the COMPLETE record is synced
    assert await backups.handle(HoldForBackupRequest(9_000)) == (HeldForBackup(True, False, True), [])
    here.broker.clock.seconds += 9
    assert await backups.handle(HoldForBackupRequest(0)) == (HeldForBackup(False, False, True), [])


async def test_a_backup_waits_for_the_markers_of_committed_transactions(here: Coordinating) -> None:
    await ending(here)
    backups = backups_of(here)
    holding = asyncio.create_task(backups.handle(HoldForBackupRequest(9_000, 5_000)))
    await asyncio.sleep(0.02)
    assert not holding.done()
    here.reaches_leaders.set()
    assert (await holding)[0] == HeldForBackup(False, False, True)


async def test_a_backup_learns_of_transactions_that_cannot_end(here: Coordinating) -> None:
    """A leader may be missing for long, and others wait for their commits."""
    await ending(here)
    holding = asyncio.create_task(backups_of(here).handle(HoldForBackupRequest(9_000, 5_000)))
    await asyncio.sleep(0)
    here.broker.clock.seconds += 2.5
    assert (await holding)[0] == HeldForBackup(False, False, True, (ProducerId(5),))


async def test_more_ids_expire_than_one_batch_holds(here: Coordinating, monkeypatch) -> None:
    monkeypatch.setattr("ottla.broker.coordinator.transaction.coordinator.SWEEP_RECORDS", 50)
    monkeypatch.setattr("ottla.broker.coordinator.eviction.REMEMBERED_MAX", 5)
    await here.ask(InitTransactionsRequest("id", 60_000))
    context, old = here.coordinator.context("id"), TransactionMetadata(ProducerId(1), 0, 1, updated_ms=-(10**12))
    for number in range(120):
        context.state.replay(TransactionRecord(f"{number}" + "x" * 30_000, old), 0)
    context.state.replay(TransactionRecord("monthly", old._replace(updated_ms=-(10**13))), 0)
    left = [len(context.state.transactions) for _ in context.sweeping()]
    assert left == [122, 122, 72, 22]
    assert len(context.state.transactions) == 6
    assert {"id", "monthly"} < context.state.transactions.keys()
