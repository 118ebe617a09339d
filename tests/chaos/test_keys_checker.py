"""The checker of reads by key and conditional appends: each anomaly is found, and allowed results are not reported."""

import pytest

from .checkers.keys import EXPIRING, LEDGER, RETAINED, check_keys
from .key_histories import LINEARIZABLE, NOT_LINEARIZABLE, KeyStory

OPENED = [0, "1:50"]


def found(story: KeyStory) -> list[str]:
    return sorted(check_keys(story.history.ops).errors)


def account() -> KeyStory:
    return KeyStory(LEDGER).stored("new", *OPENED)


def expiring() -> KeyStory:
    return KeyStory(EXPIRING).stored("new", 0, "a")


@pytest.mark.parametrize("name", LINEARIZABLE)
def test_a_linearizable_history_is_accepted(name: str) -> None:
    assert found(LINEARIZABLE[name]) == []


@pytest.mark.parametrize("name", NOT_LINEARIZABLE)
def test_another_history_is_rejected(name: str) -> None:
    assert "not-linearizable" in found(NOT_LINEARIZABLE[name])


def test_a_read_during_a_write_may_see_it_or_not() -> None:
    story = KeyStory().stored("new", 0, "a")
    content = {"topic": "registers", "key": "k", "after": 0, "values": ["b"]}
    write = story.history.invoke(2, "key-write", content)
    story.get([0, "a"]).get([1, "b"]).history.complete(write, "ok", content | {"conflict": False, "offset": 1})
    assert found(story) == []


def test_only_old_or_deleted_records_may_be_gone() -> None:
    assert found(expiring().get().stored("new", RETAINED + 1, "b")) == []
    assert found(expiring().trim(1).get().stored("new", 1, "b")) == []
    assert found(expiring().get().stored("new", 1, "b")) == ["not-linearizable"]
    assert found(expiring().trim(1).get([0, "a"])) == ["deleted-record"]


def test_an_unknown_booking_may_be_stored_or_not() -> None:
    assert found(account().unknown(0, "2:-20", "3:-30").scan(OPENED)) == []
    assert found(account().unknown(0, "2:-20", "3:-30").scan(OPENED, [4, "2:-20"], [5, "3:-30"])) == []


ANOMALIES = {
    "overdrawn": account().stored(0, 1, "2:-60").scan(OPENED, [1, "2:-60"]),
    "lost-write": account().stored(0, 1, "2:-5").scan(OPENED),
    "torn-write": account().unknown(0, "2:-5", "3:-5").scan(OPENED, [1, "2:-5"]),
    "refused-write": account().conflict(0, 1, "2:-5").scan(OPENED, [1, "2:-5"]),
    "phantom-record": account().scan(OPENED, [1, "2:-5"]),
    "duplicate": account().scan(OPENED, [1, "1:50"]),
    "wrong-sum": account().scan(OPENED, [1, "1:50"]),
    "condition-ignored": account().unknown("new", "2:50").scan(OPENED, [1, "2:50"]),
    "history-differs": account().scan(OPENED, history=[]),
}


@pytest.mark.parametrize("kind", ANOMALIES)
def test_an_anomaly_of_the_ledger_is_found(kind: str) -> None:
    assert kind in found(ANOMALIES[kind])


def test_a_history_with_a_gap_is_found() -> None:
    story = account().stored(0, 1, "2:-5").load([1, "2:-5"]).scan(OPENED, [1, "2:-5"])
    assert found(story) == ["history-differs"]
