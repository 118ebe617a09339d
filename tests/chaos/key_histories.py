"""Short histories of the workload ``keys``, each valid or with one anomaly, for its checker and for Porcupine."""

from typing import Any

from .checkers.keys import COMPACTED
from .history import History


class KeyStory:
    """Operations on one key, one after another. Each method returns the story."""

    def __init__(self, topic: str = COMPACTED) -> None:
        self.history = History(lambda: 0)
        self._about = {"topic": topic, "key": "k"}

    def _do(self, f: str, begin: dict[str, Any], end: dict[str, Any], outcome: Any = "ok") -> "KeyStory":
        self.history.complete(self.history.invoke(1, f, begin), outcome, begin | end)
        return self

    def stored(self, after: int | str | None, offset: int, *values: str | None) -> "KeyStory":
        return self._write(after, values, {"conflict": False, "offset": offset})

    def conflict(self, after: int | str, offset: int | None, *values: str) -> "KeyStory":
        return self._write(after, values, {"conflict": True, "offset": offset})

    def unknown(self, after: int | str | None, *values: str | None) -> "KeyStory":
        return self._write(after, values, {}, "info")

    def _write(self, after: object, values: tuple[Any, ...], end: dict[str, Any], outcome: str = "ok") -> "KeyStory":
        return self._do("key-write", {**self._about, "after": after, "values": list(values)}, end, outcome)

    def get(self, *records: list[Any]) -> "KeyStory":
        return self._do("key-get", self._about, {"records": list(records)})

    def load(self, *records: list[Any]) -> "KeyStory":
        return self._do("key-history", self._about, {"records": list(records)})

    def trim(self, below: int) -> "KeyStory":
        return self._do("key-trim", {"topic": self._about["topic"], "below": below}, {})

    def scan(self, *records: list[Any], history: list[list[Any]] | None = None) -> "KeyStory":
        found = {"scanned": {"k": list(records)}, "histories": {"k": list(records) if history is None else history}}
        return self._do("key-scan", {"topic": self._about["topic"]}, found)


def _a() -> KeyStory:
    return KeyStory().stored("new", 0, "a")


LINEARIZABLE = {
    "one after another": _a().conflict("new", 0, "b").stored(0, 2, "c", "d").get([2, "d"]),
    "an unknown write never happens": _a().unknown(0, "b").get([0, "a"]).stored(0, 1, "c").get([1, "c"]),
    "an unknown write happens late": _a().unknown(0, "b").get([0, "a"]).conflict(0, 4, "c").get([4, "b"]),
    "a deleted key is created again": _a().stored(0, 1, None).get().stored("new", 2, "b"),
    "a tombstone is compacted": _a().stored(0, 1, None).conflict(1, None, "b").load([1, None]),
}
NOT_LINEARIZABLE = {
    "a stale read": _a().stored(0, 1, "b").get([0, "a"]),
    "a stale history": _a().stored(0, 1, "b").load([0, "a"]),
    "a lost write": _a().get(),
    "a read that is undone": _a().unknown(0, "b").get([1, "b"]).get([0, "a"]),
    "two writes under one condition": _a().stored(0, 1, "b").stored(0, 2, "c"),
    "a key that is created twice": _a().stored("new", 1, "b"),
    "a conflict with itself": _a().conflict(0, 1, "b"),
    "a conflict although the condition holds": _a().conflict(0, 0, "b"),
    "half of a write": _a().stored(0, 2, "b", "c").get([1, "b"]),
    "a value behind its tombstone": _a().stored(0, 1, None).get([0, "a"]),
}
