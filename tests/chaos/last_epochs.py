"""Brings transactional ids close to the last epoch of their producer ids, as 32,000 takeovers would."""

from random import Random

from ottla.broker.coordinator.transaction.coordinator import TransactionCoordinatorContext
from ottla.broker.coordinator.transaction.records import EPOCH_MAX, NO_EPOCH, TransactionRecord, TransactionState
from ottla.broker.coordinator.transaction.shard import TransactionResult

LEFT_MAX = 3


def use_up_epochs(shard: TransactionCoordinatorContext, rng: Random) -> int:
    """Return the number of ids of this shard that have at most LEFT_MAX epochs left now. Raises Refused."""
    records = [
        TransactionRecord(
            name,
            known._replace(
                epoch=EPOCH_MAX - rng.randint(0, LEFT_MAX),
                state=TransactionState.EMPTY,
                started_ms=-1,
                last_epoch=NO_EPOCH,
            ),
        )
        for name, known in shard.state.transactions.items()
        if known.state is not TransactionState.ONGOING
        and not known.state.is_decided
        and known.epoch < EPOCH_MAX - LEFT_MAX
    ]
    if records:
        shard.apply_result(TransactionResult(records))
    return len(records)
