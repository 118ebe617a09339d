"""Checks for transactions that readers wait for."""

from collections.abc import Iterable, Iterator
from shlex import quote
from typing import TYPE_CHECKING

from ottla.common.messages import visible
from ottla.protocol.transactions import OPEN_STATES

from .findings import ERROR, DoctorFinding

if TYPE_CHECKING:
    from ottla.protocol.transactions import HangingTransaction, ListedTransaction


OVERDUE_S = 10
"""After its timeout, a transaction has this long to end."""


def overdue_transactions(transactions: "Iterable[ListedTransaction]", now_ms: int) -> Iterator[DoctorFinding]:
    """Report transactions that are open after their timeout."""
    for each in transactions:
        late_s = 0 if each.started_ms is None else (now_ms - each.started_ms - each.timeout_ms) / 1000
        if each.state in OPEN_STATES and late_s > OVERDUE_S:
            name = visible(quote(each.transactional_id))
            what = f"The transaction of {name} should have ended {late_s:.0f} s ago. Readers wait for it."
            yield DoctorFinding(ERROR, what, f"Start the nodes that lead its partitions: ottla txn show {name}")


def hanging_transactions(transactions: "Iterable[HangingTransaction]") -> Iterator[DoctorFinding]:
    """Report transactions that no coordinator knows."""
    for each in transactions:
        partition_name = f"{each.topic}:{each.partition}"
        what = (
            f"No coordinator knows a transaction in {partition_name}. Readers stop at its offset {each.first_offset}."
        )
        then = (
            "Its node will abort it, which discards its records. To do it now: "
            f"ottla txn abort {partition_name} --producer {each.producer_id}"
        )
        yield DoctorFinding(ERROR, what, then)
