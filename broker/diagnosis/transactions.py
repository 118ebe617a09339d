"""Reports transactions that readers wait for."""

from collections.abc import Iterator, Sequence
from shlex import quote
from typing import NamedTuple

from ottla.protocol.transactions import OPEN_STATES, HangingTransaction, ListedTransaction

from .findings import ERROR, Finding, Need

OVERDUE_S = 10
"""After its timeout, a transaction has this long to end."""


class Transactions(NamedTuple):
    """The transactions that the coordinators knew at ``time_ms``, and the open ones that none of them knew."""

    listed: Sequence[ListedTransaction]
    hanging: Sequence[HangingTransaction]
    time_ms: int


def transaction_problems(found: Transactions) -> Iterator[Finding]:
    """Report transactions that are open after their timeout, or that no coordinator knows."""
    code = "OTTLA-TRANSACTION-STUCK"
    for each in found.listed:
        late_s = 0 if each.started_ms is None else (found.time_ms - each.started_ms - each.timeout_ms) / 1000
        if each.state in OPEN_STATES and late_s > OVERDUE_S:
            name = each.transactional_id
            text = f"The transaction of {quote(name)} should have ended {late_s:.0f} s ago. Readers wait for it."
            remedy = f"Start the nodes that lead its partitions: ottla txn show {quote(name)}"
            need: Need = ("describe", "transactional-id", name)
            yield Finding(ERROR, code, f"transaction:{name}", text, remedy, needs=(need,))
    for open_one in found.hanging:
        where = f"{open_one.topic}:{open_one.partition}"
        text = f"No coordinator knows a transaction in {where}. Readers stop at its offset {open_one.first_offset}."
        remedy = (
            "Its node will abort it, which discards its records. To do it now: "
            f"ottla txn abort {where} --producer {open_one.producer_id}"
        )
        yield Finding(ERROR, code, f"topic:{open_one.topic}", text, remedy, needs=(("read", "topic", open_one.topic),))
