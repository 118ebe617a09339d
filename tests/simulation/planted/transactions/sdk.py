"""Bugs in the SDK's transactions, and in its reading of other producers' transactions."""

from collections.abc import Sequence
from typing import Any

from ottla.client.consume import fetch_exchange
from ottla.client.produce.transactional_id import CurrentTransaction, TransactionalId
from ottla.client.transaction import Transaction

from ..base import Bug, put


def _hides_all_of_a_producer(batch: Any, aborted: Sequence[Any]) -> bool:
    return batch.is_transactional and any(each.producer_id == batch.producer_id for each in aborted)


class _EndsAtAnyMarker:
    """Forgets the aborted transactions of an answer at its first marker."""

    def __init__(self) -> None:
        self._is_aborted = fetch_exchange.is_aborted
        self._aborted: Sequence[Any] = ()
        self._has_marker = False

    def __call__(self, batch: Any, aborted: Sequence[Any]) -> bool:
        if aborted is not self._aborted:
            self._aborted, self._has_marker = aborted, False
        self._has_marker = self._has_marker or batch.is_control
        return not self._has_marker and self._is_aborted(batch, aborted)


def _overlooks(opened: CurrentTransaction, cause: BaseException, *, fail: Any = CurrentTransaction.fail) -> Any:
    failure = fail(opened, cause)
    opened.failure = None
    return failure


async def _leaves_it_open(known: TransactionalId) -> bool:
    known.leave_empty()
    return True


async def _leaves_it_open_without_answers(
    transaction: Transaction[Any, Any], *rest: Any, abort: Any = Transaction._abort_sent
) -> None:
    if transaction._producer is not None and not transaction._producer.metrics().records_acknowledged:
        transaction._id.leave_empty()
    else:
        await abort(transaction, *rest)


async def _goes_on(known: TransactionalId, ended: Any, timeout_s: float) -> None:
    known.leave_empty()


TXN_SDK: dict[str, Bug] = {
    "filter_hides_a_producer": Bug(
        put(fetch_exchange, "is_aborted", _hides_all_of_a_producer),
        "A consumer skips a producer's records up to the abort marker, not further",
        "librdkafka issue 3369",
    ),
    "filter_ends_at_any_marker": Bug(
        put(fetch_exchange, "is_aborted", _EndsAtAnyMarker()),
        "A consumer skips a producer's records up to its own abort marker, not to another one",
        "librdkafka issue 3369",
    ),
    "sdk_commits_after_failed_send": Bug(
        put(CurrentTransaction, "fail", _overlooks),
        "A transaction with a failed send is not committed",
        "KIP-98",
    ),
    "sdk_leaves_it_open": Bug(
        put(TransactionalId, "abort", _leaves_it_open),
        "An aborted transaction ends before the next one begins",
        "KIP-890",
    ),
    "sdk_skips_empty_end": Bug(
        put(Transaction, "_abort_sent", _leaves_it_open_without_answers),
        "A transaction is ended even if none of its records was acknowledged",
        "KIP-890",
    ),
    "sdk_goes_on_after_unknown": Bug(
        put(TransactionalId, "_find_out", _goes_on),
        "After a commit without an answer, the producer asks how it ended",
        "KIP-360",
    ),
}
