"""One key as a linearizable register, whose state is its newest record (the search is that of Wing and Gong).

A write whose outcome is unknown may happen at any later time or never. Its offset is unknown until a response shows it.
The log may have lost the newest record: a tombstone to compaction, or an old record to retention. Replicas remove those
at different times, so each call may find such a record or not.
"""

import math
from collections.abc import Iterator
from typing import NamedTuple

STATES_MAX = 200_000


class Newest(NamedTuple):
    """A record. A tombstone has no value."""

    offset: int | None
    value: str | None


NO_RECORD = Newest(-1, None)


class TooHard(Exception):
    """The search was given up."""


class Call(NamedTuple):
    """An operation between two indexes of the history. ``record`` is the newest one that it has read or written.

    Its ``kind`` is get, history, stored, conflict or unknown. ``after`` is an offset, "new", or None for a plain send.
    Records below ``kept_from`` may have been deleted before its end.
    """

    begin: int
    end: float
    kind: str
    record: Newest
    after: int | str | None = None
    kept_from: float = 0
    loses_tombstones: bool = False


def first_unexplained(calls: list[Call]) -> Call | None:
    """Return None if some order explains all responses, or else the call that none gets past. Raises TooHard."""
    certain = sorted((call for call in calls if call.end < math.inf), key=lambda call: call.begin)
    unknown = tuple(call for call in calls if call.end == math.inf)
    # A state has the number of calls that have begun, those of them that have not taken effect yet, and the register.
    start: tuple[int, tuple[Call, ...], tuple[Call, ...], Newest] = (0, (), unknown, NO_RECORD)
    stack, seen, stuck = [start], {start}, None
    while stack:
        begun, waiting, unused, state = stack.pop()
        while begun < len(certain) and all(certain[begun].begin < call.end for call in waiting):
            begun, waiting = begun + 1, (*waiting, certain[begun])
        if not waiting:
            return None
        due = min(waiting, key=lambda call: call.end)
        stuck = due if stuck is None or due.end > stuck.end else stuck
        for call in (*(each for each in unused if each.begin < due.end), *waiting):
            rest = _without(waiting, call), _without(unused, call)
            following = [each for after in _effects(call, state) if (each := (begun, *rest, after)) not in seen]
            seen.update(following)
            stack += following
        if len(seen) > STATES_MAX:
            raise TooHard
    return stuck


def _without(calls: tuple[Call, ...], call: Call) -> tuple[Call, ...]:
    return tuple(each for each in calls if each is not call)


def _effects(call: Call, state: Newest) -> Iterator[Newest]:
    """Yield the states after a call, if it can have its response in this one."""
    may_be_gone = (state.offset or 0) < call.kept_from or (call.loses_tombstones and state.value is None)
    for found in (state, NO_RECORD) if may_be_gone else (state,):
        if call.kind in ("stored", "unknown"):
            is_later = call.record.offset is None or state.offset is None or call.record.offset > state.offset
            if is_later and _holds(call.after, found):
                yield call.record
        elif (shown := _shown(call, found)) is not None:
            yield shown if found is state else state


def _shown(call: Call, found: Newest) -> Newest | None:
    """Return the record with the offset that a response shows, or None if the response is about another one."""
    if call.kind == "get" and call.record == NO_RECORD:
        return found if found.value is None else None
    if found.offset is None and call.record != NO_RECORD:
        found = found._replace(offset=call.record.offset)
    if call.kind == "conflict":
        return found if found.offset == call.record.offset and not _holds(call.after, found) else None
    return found if found == call.record else None


def _holds(after: int | str | None, found: Newest) -> bool:
    return after is None or (found.value is None if after == "new" else found.offset == after)
