"""Finds out whether a stream-table join misses rows only because they are newer than the stream's records.

Inputs are merged by timestamp, so old stream records reach the join before table rows that were loaded today. A miss
alone does not show that, since its key may have no row at all. So the join keeps a sample of the missed keys, and the
table reports its new keys. The sample only serves to log a warning, so it is neither stored nor rolled back.
"""

import logging
from collections.abc import Sequence
from typing import Any

from ..rows import Rows
from ..state.store import StoreSpec
from ..steps.step import TaskContext
from .views import VERSIONS

log = logging.getLogger("ottla.streams")

KEYS_MAX = 1_000
"""The number of missed keys that a task keeps for one join. The oldest are forgotten."""
SAMPLE = 20
"""About how many misses of a batch are examined."""


def misses_of(context: TaskContext, spec: StoreSpec) -> "list[Misses]":
    """Return a task's shared list with the ``Misses`` of each join that reads the table's store ``spec``."""
    found: list[Misses] = context.shared.setdefault(f"misses of {spec.name}", [])
    return found


class Misses:
    """Counts and samples the records that found no table row in one task's join.

    ``specs`` are the table's stores; a global table has none.
    """

    def __init__(self, step: str, context: TaskContext, specs: Sequence[StoreSpec]) -> None:
        self._step = step
        self._context = context
        self._counts = context.counts_of(step)
        self._is_global = not specs
        self._histories = [context.store(spec) for spec in specs if spec.meaning == VERSIONS]
        # The record's time and the wall clock, by the key's repr, since keys need not be hashable.
        self._missed: dict[str, tuple[int, int]] = {}
        for spec in specs:
            misses_of(context, spec).append(self)

    def note(self, rows: Rows, indices: Sequence[int]) -> None:
        """Count the rows at ``indices`` as unmatched, and remember a sample of their keys."""
        self._counts.unmatched += len(indices)
        if self._is_global or self._counts.has_warned_of_misses:
            return
        now_ms = self._context.now_ms()
        for index in indices[:: len(indices) // SAMPLE or 1]:
            key, time_ms = rows.keys[index], rows.times[index]
            if key is None:
                continue
            for store in self._histories:
                if (versions := store.get(key)) and versions[0][0] > time_ms and versions[0][1] is not None:
                    self._warn(key, versions[0][0] - time_ms)
            self._missed[repr(key)] = time_ms, now_ms
            if len(self._missed) > KEYS_MAX:
                del self._missed[next(iter(self._missed))]

    def note_changes(self, changes: Rows) -> None:
        """Warn if a stream record found no table row only because the row, now in ``changes``, has a later timestamp.

        That is so if the row was already in its topic at the time of the miss. A row that was produced later causes a
        warning only if the join has not had a single match.
        """
        if self._context.run is not None:  # a run's changes of tables come before all its lookups
            self._context.run.at_end.append(lambda: self.note_changes(changes))
            return
        if not self._missed:
            return
        has_no_match = self._counts.unmatched == self._counts.records
        for key, change, row_ms in zip(changes.keys, changes.values, changes.times, strict=True):
            if change.before is None and change.after is not None and (missed := self._missed.pop(repr(key), None)):
                time_ms, missed_ms = missed
                if time_ms < row_ms and (row_ms <= missed_ms or has_no_match):
                    self._warn(key, row_ms - time_ms)
                    self._missed.clear()
                    return

    def _warn(self, key: Any, newer_ms: int) -> None:
        if self._counts.has_warned_of_misses:
            return
        self._counts.has_warned_of_misses = True
        log.warning(
            "%s: records find no row because the table's rows are newer than they are, by %.3f s for the key %.100r. "
            "A record sees the table as of its own timestamp. To join with the table as it is now, load it first and "
            "read it with app.table(..., global_table=True). To join the earlier records again, run ottla streams "
            "reset, which deletes the stores and repeats the outputs. Records without a row so far: %d; see "
            "ottla_streams_unmatched_total.",
            *(self._step, newer_ms / 1000, key, self._counts.unmatched),
        )
