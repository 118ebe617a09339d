"""The checker of deletions: each anomaly is found, and allowed results are not reported."""

import pytest

from .checkers.deletion import LATE_S, RETENTION_S, SEGMENT_S, check_deletion
from .history import History

pytestmark = pytest.mark.slow

LONG_S = RETENTION_S + SEGMENT_S + LATE_S + 1


class Story:
    """A history with records 0 to 4, one a second."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.history = History(lambda: int(self.now_s * 1e9))
        for offset in range(5):
            self.do("add", {}, {"offset": offset})
            self.now_s += 1

    def do(self, f: str, begin: dict, end: dict | None) -> "Story":
        op = self.history.invoke(1, f, {"partition": 0, **begin})
        self.history.complete(op, "info" if end is None else "ok", {"partition": 0, **begin, **(end or {})})
        self.now_s += 0.01
        return self

    def trim(self, below: int, *, confirmed: bool = True) -> "Story":
        return self.do("trim", {"below": below}, {} if confirmed else None)

    def survey(self, *offsets: int, final: bool = False) -> "Story":
        return self.do("survey", {"final": final}, {"offsets": list(offsets), "start": min(offsets, default=5)})

    def found(self) -> list[str]:
        return sorted(check_deletion(self.history.ops).errors)


def test_what_may_be() -> None:
    assert Story().survey(0, 1, 2, 3, 4).trim(2).survey(2, 3, 4).found() == []
    assert Story().trim(3, confirmed=False).survey(0, 1, 2, 3, 4).survey(3, 4).found() == []


def test_deleted_records_that_come_back() -> None:
    assert Story().trim(3).survey(2, 3, 4).found() == ["came-back"]


@pytest.mark.parametrize("offsets", [(1, 2, 3, 4), (0, 1, 3, 4), (0, 1, 2, 3), ()])
def test_a_record_that_nothing_allows_to_delete(offsets: tuple[int, ...]) -> None:
    assert Story().survey(*offsets, final=True).found() == ["lost-record"]


def test_a_replaced_leader_may_lack_the_newest_records() -> None:
    assert Story().survey(0, 1, 2).found() == []
    assert Story().survey(0, 2).found() == ["lost-record"]


def test_records_expire_in_time() -> None:
    story = Story()
    story.now_s += LONG_S
    assert story.survey(4).found() == [], "during the run, nodes may be down"
    assert story.survey(final=True).found() == []
    assert story.survey(4, final=True).found() == ["outlived"]
