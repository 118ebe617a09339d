"""The checker of permissions: each anomaly is found, and allowed results are not reported."""

import pytest

from .checkers.access import LATE_S, UNSETTLED_S, check_access
from .history import Fault, History

pytestmark = pytest.mark.slow


class Story:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.history = History(lambda: int(self.now_s * 1e9))
        self.faults: list[Fault] = []

    def do(self, f: str, end: str = "ok", wait_s: float = 0.1, **value: object) -> "Story":
        op = self.history.invoke(1, f"access-{f}", {"user": "a", **value})
        self.now_s += wait_s
        self.history.complete(op, end, {"user": "a", **value})  # type: ignore[arg-type]
        return self

    def allow(self, *, write: bool = False, read: bool = False) -> "Story":
        return self.do("change", write=write, read=read)

    def wait(self, seconds: float) -> "Story":
        self.now_s += seconds
        return self

    def cut(self, seconds: float) -> "Story":
        self.faults.append(Fault(int(self.now_s * 1e9), "partition", "start"))
        self.now_s += seconds
        self.faults.append(Fault(int(self.now_s * 1e9), "partition", "end"))
        return self

    def found(self) -> list[str]:
        return sorted(check_access(self.history.ops, self.faults).errors)


def test_a_user_needs_the_permission_to_write() -> None:
    assert Story().wait(2).do("write", value=1).found() == ["no-permission"]
    assert Story().allow(write=True).do("write", value=1).found() == []
    assert Story().allow(read=True).wait(2).do("write", value=1).found() == ["no-permission"]


def test_a_change_counts_after_a_second_and_not_before() -> None:
    story = Story().allow(write=True).allow()
    assert story.do("write", value=1).found() == []
    assert story.wait(LATE_S).do("write", value=2).found() == ["no-permission"]


def test_a_read_that_began_before_the_change_must_not_see_what_was_written_later() -> None:
    def read(*values: int) -> Story:
        story = Story().allow(write=True, read=True).do("write", value=1)
        reading = story.history.invoke(2, "access-read", {"user": "a"})
        story.allow(write=True).wait(2 * LATE_S).do("write", value=2)
        story.history.complete(reading, "ok", {"user": "a", "values": list(values)})
        return story

    assert read(1).found() == []
    assert read(1, 2).found() == ["no-permission"]


def test_a_refusal_needs_a_reason() -> None:
    assert Story().wait(2).do("write", "fail", value=1).found() == []
    story = Story().allow(write=True).do("write", "fail", value=1)
    assert story.found() == []
    assert story.wait(LATE_S).do("write", "fail", value=2).found() == ["refused-in-vain"]


def test_a_node_that_was_cut_off_may_show_old_records_but_no_new_ones() -> None:
    def read_after_cut(value: int) -> Story:
        story = Story().allow(write=True, read=True).do("write", value=1).allow(write=True).cut(UNSETTLED_S + 1)
        return story.do("write", value=2).do("read", values=[value])

    assert read_after_cut(1).found() == []
    assert read_after_cut(2).found() == ["no-permission"]
