"""The checker of offsets that transactions commit."""

import itertools

import pytest

from .checkers.txn_offsets import check_txn_offsets
from .history import History, Op, OpType

pytestmark = pytest.mark.slow

GROUP = 0


class HistoryBuilder:
    """A history in which one process commits and another one reads. A moment passes between any two events."""

    def __init__(self) -> None:
        self.history = History(itertools.count().__next__)

    def begin(self, number: int) -> Op:
        return self.history.invoke(1, "txn", [["send", 3, 7], ["commit", GROUP, number]])

    def end(self, op: Op, type: OpType = "ok") -> "HistoryBuilder":
        self.history.complete(op, type)
        return self

    def commit(self, number: int, type: OpType = "ok") -> "HistoryBuilder":
        return self.end(self.begin(number), type)

    def read(self, number: int | None) -> "HistoryBuilder":
        self.history.complete(self.history.invoke(2, "committed", [GROUP, None]), "ok", [GROUP, number])
        return self


@pytest.mark.parametrize(
    ("events", "found"),
    [
        (HistoryBuilder().read(None).commit(1).read(1).commit(2).read(2), set()),
        (HistoryBuilder().commit(1).commit(2, "fail").read(1), set()),
        (HistoryBuilder().commit(1).commit(2, "info").read(1).read(2), set()),
        (HistoryBuilder().commit(1).commit(2, "fail").read(2), {"aborted-offset"}),
        (HistoryBuilder().commit(1).read(None), {"lost-offset"}),
        (HistoryBuilder().commit(1).commit(2).read(1), {"lost-offset"}),
        (HistoryBuilder().commit(1).commit(2, "info").read(2).read(1), {"lost-offset"}),
        (HistoryBuilder().read(9), {"lost-offset"}),
    ],
)
def test_a_group_has_the_offset_of_the_last_transaction(events: HistoryBuilder, found: set[str]) -> None:
    assert check_txn_offsets(events.history.ops).errors.keys() == found


def test_a_reader_may_come_before_or_after_a_commit_that_is_under_way() -> None:
    reported = HistoryBuilder().commit(1)
    op = reported.begin(2)
    assert check_txn_offsets(reported.read(1).read(2).end(op).history.ops).valid
