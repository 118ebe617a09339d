"""Finds the groups whose consumers keep restarting, from the joins and leaves of their members. No I/O.

Measurements cannot show that before the first commit: they miss a member that lives for a second, and a group without
members and offsets has no topics, and is soon deleted.
"""

from dataclasses import dataclass

from ..coordinator.group.member_changes import MemberChange
from . import tracker
from .positions import CrashLoop

RESTARTS_MIN = 3
"""A restart is a join after a new member has left. So a rolling deploy has none, and a second deploy may have some."""


@dataclass(slots=True)
class _Restarts:
    first_left_ms: int
    last_left_ms: int
    has_left: bool = True  # since the last join
    count: int = 0
    topics: tuple[str, ...] = ()


class CrashLoops:
    """The joins and restarts of the last CRASH_LOOP_S."""

    def __init__(self) -> None:
        self._joined_ms: dict[tuple[str, str], int] = {}  # by group and member
        self._restarts: dict[str, _Restarts] = {}

    def note(self, change: MemberChange, now_ms: int) -> None:
        key, restarts = (change.group_id, change.member_id), self._restarts.get(change.group_id)
        if change.what == "joined":
            self._joined_ms[key] = now_ms
            if restarts is not None and restarts.has_left:
                restarts.has_left, restarts.count, restarts.topics = False, restarts.count + 1, change.topics
        elif self._joined_ms.pop(key, None) is not None:
            restarts = self._restarts.setdefault(change.group_id, _Restarts(now_ms, now_ms))
            restarts.has_left, restarts.last_left_ms = True, now_ms

    def expire(self, now_ms: int) -> None:
        from_ms = now_ms - 1000 * tracker.CRASH_LOOP_S
        self._joined_ms = {key: at_ms for key, at_ms in self._joined_ms.items() if at_ms > from_ms}
        self._restarts = {name: each for name, each in self._restarts.items() if each.last_left_ms > from_ms}

    def of(self, group_id: str) -> CrashLoop | None:
        """Return a group's crash loop once it has lasted for STUCK_S."""
        found = self._restarts.get(group_id)
        if found is None or found.count < RESTARTS_MIN:
            return None
        has_lasted = found.last_left_ms - found.first_left_ms >= 1000 * tracker.STUCK_S
        return CrashLoop(found.topics, found.first_left_ms) if has_lasted else None
