"""Bugs in the coordinator of transactions: in its decisions, and in the state that it stores for its successor."""

from typing import Any

from ottla.broker.api import transaction_verifier
from ottla.broker.api.transaction_verifier import TransactionVerifier
from ottla.broker.coordinator.runtime import CoordinatorContext, DeferredResponses
from ottla.broker.coordinator.transaction import add_partitions, coordinator as coordinator_module, shard as table
from ottla.broker.coordinator.transaction.coordinator import TransactionCoordinator, TransactionCoordinatorContext
from ottla.broker.coordinator.transaction.records import NO_PRODUCER, TransactionMetadata, TransactionState
from ottla.broker.errors import ApiError
from ottla.broker.kafka.request_context import EndTxnFence
from ottla.protocol.error_codes import ErrorCode

from ..base import Bug, put, put_at, together
from ..groups import _tells_all_the_same, _tells_at_once


async def _forgets_what_was_decided(shard: TransactionCoordinatorContext, run_blocking: Any) -> bool:
    return await CoordinatorContext.load(shard, run_blocking)


async def _turns_commits_round(
    shard: TransactionCoordinatorContext, run_blocking: Any, *, load: Any = TransactionCoordinatorContext.load
) -> bool:
    replay = shard.state.replay

    def aborts(record: Any, written_ms: int) -> None:
        known = record.transaction
        if known is not None and known.state is TransactionState.PREPARE_COMMIT:
            record = record._replace(transaction=known._replace(state=TransactionState.PREPARE_ABORT))
        replay(record, written_ms)

    shard.state.replay = aborts
    try:
        return await load(shard, run_blocking)
    finally:
        shard.state.replay = replay


def _keeps_the_epoch(known: TransactionMetadata, new_id: Any) -> TransactionMetadata:
    return known


def _ends_the_next_one_too(
    known: TransactionMetadata | None, asker: Any, *, end: Any = table.end, **named: Any
) -> table.Transition:
    if known is not None and known.state is TransactionState.ONGOING and table._is_retry(known, asker):
        asker = table.identity_of(known)
    return end(known, asker, **named)


def _drops_what_was_decided(known: TransactionMetadata | None, *rest: Any, init: Any = table.init) -> table.Transition:
    if known is not None and known.state.is_decided:
        known = table.completed(known, known.updated_ms)
    return init(known, *rest)


def _leaves_out_the_next_id(
    transaction: TransactionMetadata, *, encode: Any = coordinator_module.encode_value
) -> bytes:
    return encode(transaction._replace(next_producer_id=NO_PRODUCER))


async def _takes_itself_for_the_coordinator() -> None:
    return None


def _asks_nobody(
    coordinator: TransactionCoordinator, *, init: Any = TransactionCoordinator.__init__, **named: Any
) -> None:
    init(coordinator, **{**named, "confirm": _takes_itself_for_the_coordinator})


def _lets_all_pass(gate: TransactionVerifier, request: Any, replica: Any, batch: Any, then: Any) -> None:
    then(None)


async def _asks_only_once(
    join: Any, replica: Any, transaction: Any, *, retry: Any, wait: Any = add_partitions.join_transaction
) -> None:
    asked = []

    async def once(request: Any) -> Any:
        if asked:
            raise ApiError(ErrorCode.TRANSACTION_ABORTABLE, "a transaction of the producer has ended here meanwhile")
        asked.append(request)
        return await join(request)

    await wait(once, replica, transaction, retry=retry)


TXN_COORDINATOR: dict[str, Bug] = {
    "living_transaction_hangs": Bug(
        together(
            put_at(
                "ottla.broker.coordinator.transaction.coordinator._status_of", lambda name, transaction, asked: None
            ),
            put_at(
                "ottla.broker.coordinator.transaction.hanging.CHECK_INTERVAL_S", 0.02
            ),  # few transactions last until the next look
        ),
        "A leader aborts no transaction that a coordinator knows",
        "KIP-664",
    ),
    "txn_answered_early": Bug(
        put(TransactionCoordinatorContext, "_reply", _tells_at_once),
        "A commit is answered after the decision is committed",
        "KIP-98",
    ),
    "deposed_txn_coordinator_acks": Bug(
        put(DeferredResponses, "lost", _tells_all_the_same),
        "A deposed coordinator confirms no commit",
        "KIP-98",
    ),
    "prepare_forgotten": Bug(
        put(TransactionCoordinatorContext, "load", _forgets_what_was_decided),
        "A new coordinator ends the transactions that were decided",
        "KIP-98",
    ),
    "prepare_aborted_at_load": Bug(
        put(TransactionCoordinatorContext, "load", _turns_commits_round),
        "A new coordinator commits what was to be committed",
        "KIP-98",
    ),
    "fence_without_epoch": Bug(
        put_at("ottla.broker.coordinator.transaction.shard._with_next_epoch", _keeps_the_epoch),
        "A new producer gets a higher epoch than the one before it",
        "KIP-98",
    ),
    "fence_drops_prepare": Bug(
        put(table, "init", _drops_what_was_decided),
        "A new producer waits until the decided transaction before has ended",
        "KIP-98",
    ),
    "txn_epoch_not_raised": Bug(
        put(table, "end", _ends_the_next_one_too),
        "A late request to end a transaction does not end the next one",
        "KIP-890",
    ),
    "late_end_accepted": Bug(
        put(EndTxnFence, "is_late", lambda ends, transactional_id, caller: False),
        "A late request of the old protocol to end a transaction does not end the next one",
        "Jepsen on Bufstream 0.1.0",
    ),
    "next_id_not_written": Bug(
        put(coordinator_module, "encode_value", _leaves_out_the_next_id),
        "A new coordinator knows the producer id that replaces one without epochs",
        "KAFKA-20310",
    ),
    "no_verification": Bug(
        put(TransactionVerifier, "admit", _lets_all_pass),
        "A partition gets records of a transaction once the coordinator has it in the transaction",
        "KIP-890",
    ),
    "deposed_coordinator_verifies": Bug(
        put(TransactionCoordinator, "__init__", _asks_nobody),
        "Before a coordinator confirms partitions, it asks the quorum whether it still is the coordinator",
        "decision 0012",
    ),
    "marker_tears_all_tickets": Bug(
        together(
            put(add_partitions, "join_transaction", _asks_only_once),
            put(transaction_verifier, "join_transaction", _asks_only_once),
        ),
        "A transaction's first batch may wait for the end of the one before",
        "KIP-890",
    ),
}
