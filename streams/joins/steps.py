"""Steps that materialize and transform tables, and the stream-table, table-table and foreign-key joins."""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from itertools import count
from typing import Any, NamedTuple

from ..errors import LateRecord, MissingKey, NoMatch, OnError, StoreUnreadable
from ..rows import InputRecordOrigin, Rows, synthetic_rows
from ..state.own_bytes import with_records
from ..state.store import StoreSpec
from ..steps.failures import KEPT
from ..steps.plain import FLAT_MAP, MAP, PlainStep
from ..steps.step import Step, TaskContext
from ..values import copied
from .global_table import GlobalTable
from .views import (
    END_OF_TIME,
    VERSIONS,
    JoinedView,
    LatestView,
    MappedView,
    TableView,
    VersionedView,
    VersionExpired,
    has_source,
    horizon_of,
)

log = logging.getLogger("ottla.streams")

MISSES_MAX = 50
"""How many of its last records without a row a left join remembers, to say so if the row arrives after all."""
MISSES_MS = 10_000

UNKNOWN_VALUE: Any = object()
"""The value before a change if it is not known, for example because a function fails for it. It equals no value."""


class TableChange(NamedTuple):
    """The value of a key in a table before and after a record. None means that there is none.

    ``is_newest`` is False for an out-of-order record of a versioned table: its key already has a later version.
    ``is_repeat`` is True if a join has the same result as before. Streams do not get such a change, but stores do,
    because a store may still hold the result that an earlier version of the application computed with another function.
    """

    before: Any
    after: Any
    is_newest: bool = True
    is_repeat: bool = False

    def through(self, function: Callable[[Any], Any]) -> "TableChange":
        """Apply a function to the old and the new value. If it fails for the old one, that becomes UNKNOWN_VALUE."""
        after = function(self.after)
        try:
            before = UNKNOWN_VALUE if self.before is UNKNOWN_VALUE else function(self.before)
        except Exception:  # ``on_error`` has handled it when that value was new
            before = UNKNOWN_VALUE
        return TableChange(before, after, self.is_newest, self.is_repeat)


def _join_change(joined: TableChange, *, may_have_had_value: bool, stays_unmatched: bool) -> TableChange | None:
    """Return the change that a table-table join forwards, or None if downstream steps need none.

    ``joined.before`` is recomputed with the current functions. It may differ from what an earlier version of the
    application emitted, so a removal is forwarded whenever the key may have had a value.

    ``may_have_had_value`` is True if any function could have given the key a value. ``stays_unmatched`` is True for an
    update in an inner join that has no match before and after it.
    """
    if joined.after is not None:
        return joined._replace(is_repeat=joined.is_repeat or joined.before == joined.after)
    if not may_have_had_value:
        return None
    return TableChange(UNKNOWN_VALUE, None, is_repeat=joined.is_repeat or stays_unmatched)


def _present(rows: Rows, changes: list[TableChange | None]) -> Rows:
    return rows._replace(values=changes).only([change is not None for change in changes])


def with_values(step: Step, rows: Rows) -> Rows:
    """Drop and count the rows with a null value, which joins skip as in Kafka Streams. Returns the other rows."""
    has_value = [value is not None for value in rows.values]
    if all(has_value):
        return rows
    step.dropped("no_value", has_value.count(False), rows.origin(has_value.index(False)))
    return rows.only(has_value)


def newest_changes(rows: Rows) -> Rows:
    """Return the table changes that set their keys' current values, leaving out updates of older versions."""
    return rows.only([change.is_newest for change in rows.values])


class TableStep(PlainStep):
    """Materializes a table: stores the latest value of each key, and forwards each update as a TableChange.

    With ``keeps_records``, the store has the codec of ``OwnBytes``.
    """

    def __init__(self, name: str, context: TaskContext, spec: StoreSpec, keeps_records: bool) -> None:
        super().__init__(name, context, MAP, self._update)
        self._store = context.store(spec)
        self._keeps_records = keeps_records

    def _update(self, row: tuple[Any, Any, Any, int]) -> TableChange:
        if row[0] is None:
            raise MissingKey("a record without a key cannot be added to a table")
        return self._put(*row)

    def _put(self, key: Any, value: Any, stored: Any, time_ms: int) -> TableChange:
        before = self._store.get(key)
        LatestView(self._store).put(key, stored, time_ms)
        return TableChange(before, value)

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        stored = with_records(rows) if self._keeps_records else rows.values
        results, rows = self._results(list(zip(rows.keys, rows.values, stored, rows.times, strict=True)), rows)
        self.pass_on(rows._replace(values=results))


class VersionedTableStep(TableStep):
    """Materializes a versioned table. Lookups can reach at least ``history_ms`` back from the watermark."""

    def __init__(self, name: str, context: TaskContext, spec: StoreSpec, keeps_records: bool, history_ms: int) -> None:
        super().__init__(name, context, spec, keeps_records)
        self._horizon = horizon_of(context, spec)
        self._horizon.delays.append((self, history_ms))
        self._view = VersionedView(self._store, self._horizon)
        self._gone: list[tuple[int, int, Any]] = []  # a heap of when, number and key of removed values
        self._numbers = count()
        for key, versions in self._store.items():
            if versions[-1][1] is None:
                heappush(self._gone, (versions[-1][0], next(self._numbers), key))

    def _put(self, key: Any, value: Any, stored: Any, time_ms: int) -> TableChange:
        is_newest = self._view.is_newest(key, time_ms)
        before = self._view.get(key, END_OF_TIME) if is_newest else UNKNOWN_VALUE
        self._view.put(key, stored, time_ms)
        if value is None:
            heappush(self._gone, (time_ms, next(self._numbers), copied(key)))
        return TableChange(before, value, is_newest)

    def on_time(self) -> None:
        while self._gone and self._gone[0][0] <= self._horizon.time_ms:
            self._view.forget(heappop(self._gone)[2])


class ExpiringTableStep(TableStep):
    """Keeps a table with a ttl.

    A key's removal is forwarded once the watermarks of the table and of all joins that read it pass the expiry.
    """

    def __init__(self, name: str, context: TaskContext, spec: StoreSpec, keeps_records: bool) -> None:
        super().__init__(name, context, spec, keeps_records)
        self._horizon = horizon_of(context, spec)
        self._horizon.delays.append((self, 0))
        assert self._store.expiry is not None
        self._expiry = self._store.expiry
        self._expiry.on_removed = self._removed

    def _put(self, key: Any, value: Any, stored: Any, time_ms: int) -> TableChange:
        with self._context.journal.without_expiry():  # the next steps have the value until its removal is forwarded
            before = self._store.get(key)
            if value is None:
                self._store.pop(key, None)
        if value is not None:
            self._store[key] = stored
        return TableChange(before, value)

    @property
    def due_time_ms(self) -> int | None:
        return self._expiry.due_time_ms

    def next_result_ms(self, output: Step) -> int | None:
        return self._expiry.due_time_ms

    def next_due_ms(self, time_ms: int) -> int:
        return self._expiry.next_due_ms(time_ms)

    def on_time(self) -> None:
        """Remove the keys that have expired for the table and for all joins that read it, and forward the removals."""
        self._expiry.expire(self._horizon.time_ms)

    def _removed(self, key: Any, value: Any, time_ms: int) -> None:
        self.pass_on(synthetic_rows(self.name, [key], [TableChange(value, None)], [time_ms], [()]))


class TableMapStep(PlainStep):
    """Applies ``filter`` or ``map`` to a table's changes. A new key whose result is None causes no change.

    A key's old result is forwarded as UNKNOWN_VALUE: an earlier version of the application may have computed it.
    """

    store_access = "change"

    def __init__(
        self, name: str, context: TaskContext, view: Callable[[TaskContext], MappedView], on_error: OnError | None
    ) -> None:
        function = view(context).of

        def mapped(change: TableChange) -> TableChange:
            return change._replace(
                before=None if change.before is None else UNKNOWN_VALUE, after=function(change.after)
            )

        super().__init__(name, context, MAP, mapped, on_error)

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        results, rows = self._results(rows.values, rows)
        kept = [change.before is not None or change.after is not None for change in results]
        self.pass_on(rows._replace(values=results).only(kept))


class _Unmatched(list[Any]):
    """The results of a left join for a stream record that had no match in the table."""


class LookupJoinStep(PlainStep):
    """A stream-table join: combines each row with its match. ``specs`` are the stores behind the table.

    In an inner join, a row without a match becomes a dead letter, unless the join ``drops`` it. The join cannot know
    whether the match is about to arrive, and its input may be gone by then.
    """

    store_access = "read"

    is_undoable = True

    def __init__(
        self,
        name: str,
        context: TaskContext,
        view: Callable[[TaskContext], TableView],
        specs: Sequence[StoreSpec],
        function: Callable[[Any, Any], Any],
        on: Callable[[Any], Any] | None,
        keeps_all: bool,
        drops: bool,
        on_error: OnError | None,
    ) -> None:
        versioned = [spec for spec in specs if spec.meaning == VERSIONS or spec.ttl_ms]
        table, self._has_history = view(context), bool(versioned)
        self._drops = drops
        self._table = table
        self._misses: deque[tuple[int, Any, InputRecordOrigin]] = deque(maxlen=MISSES_MAX)  # when, key and record
        self._logs_misses = keeps_all and on is None and not versioned and isinstance(table, LatestView | GlobalTable)
        for spec in versioned:
            horizon_of(context, spec).delays.append((self, 0))

        no_results = _Unmatched()

        def combined(row: tuple[Any, Any, int]) -> list[Any] | str:
            """Return the results of a row, or the reason for which it is dropped."""
            key, value, time_ms = row
            key = key if on is None else on(value)
            if key is None and not keeps_all:
                return "no_key"
            try:
                other = table.get(key, time_ms)
            except VersionExpired:
                return "late"
            if other is not None:
                return [function(value, other)]
            return _Unmatched([function(value, None)]) if keeps_all else no_results

        super().__init__(name, context, FLAT_MAP._replace(finish=None), combined, on_error)

    @property
    def follows_watermark(self) -> bool:
        """Whether the join depends on the watermark, which is the case if the table is versioned or has a ttl."""
        return self._has_history

    def feed(self, rows: Rows) -> None:
        self._counts.records += len(rows.values)
        rows = with_values(self, rows)
        results, rows = self._results(list(zip(rows.keys, rows.values, rows.times, strict=True)), rows)
        reasons: dict[int, Exception] = {}
        for index, result in enumerate(results):
            if type(result) is not list:
                if (reason := self._reason_to_keep(result, rows, index)) is not None:
                    reasons[index] = reason
                results[index] = [] if type(result) is str else result
        if reasons:
            self.keep(rows, reasons)
        self.pass_on(self._operation.combine(results, rows))

    def _reason_to_keep(self, result: _Unmatched | str, rows: Rows, index: int) -> Exception | None:
        """Count a row without a match, and return the reason for its dead letter if it needs one."""
        if result == "late":
            self.dropped("late", 1, rows.origin(index), KEPT)
            return LateRecord("it is older than the history of the table")
        if result == "no_key":
            self.dropped("no_key", 1, rows.origin(index), "" if self._drops else KEPT)
            return None if self._drops else MissingKey("a record without a key has no row in a table")
        self._counts.unmatched += 1
        if self._logs_misses and rows.keys[index] is not None:
            self._misses.append((self._context.now_ms(), copied(rows.keys[index]), rows.origin(index)))
        if result or self._drops:
            return None
        if self._counts.may_log("unmatched"):
            log.warning(
                "%s: records that find no row in the table become dead letters, such as that of the key %.100r. Their "
                'rows may have been written after them. If no row is expected, give the join unmatched="drop".',
                *(self.name, rows.keys[index]),
            )
        return NoMatch("the table had no row for it")

    def save(self) -> None:
        """Log a record that was joined with None, if its row has arrived since. Its result cannot be withdrawn."""
        while self._misses and self._misses[0][0] < self._context.now_ms() - MISSES_MS:
            self._misses.popleft()
        if record := next((record for _, key, record in self._misses if has_source(self._table, key)), None):
            self._misses.clear()
            if self._counts.may_log("unmatched"):
                log.warning(
                    "%s: the record %s-%d at offset %d was joined with None, and its row has arrived after it. Write "
                    "rows first, or join the records again with ottla streams reset FILE --input STREAM.",
                    *(self.name, *record[:3]),
                )


class Side(Step):
    """One input of a table-table join. It forwards its table's changes, and tells the join which side they are from."""

    def __init__(self, name: str, context: TaskContext, is_first: bool) -> None:
        super().__init__(name, context)
        self._is_first = is_first

    def feed(self, rows: Rows) -> None:
        for step in self.outputs:
            assert isinstance(step, TableJoinStep)
            step.feed_side(rows, is_first=self._is_first)


class TableJoinStep(PlainStep):
    """Joins the newest values of two tables by key, and forwards the changes of the joined table.

    ``share_a_store`` means that both tables derive from one store. A record then changes both sides at once, so the
    previous joined value cannot be recomputed.
    """

    store_access = "change"

    def __init__(
        self,
        name: str,
        context: TaskContext,
        view: Callable[[TaskContext], JoinedView],
        share_a_store: bool,
        on_error: OnError | None,
    ) -> None:
        super().__init__(name, context, MAP, self._first_changed, on_error)
        self._view = view(context)
        self._share_a_store = share_a_store

    def _first_changed(self, row: tuple[Any, TableChange]) -> TableChange | None:
        key, change = row
        joined, may_have_partner = self._changed(key, change, self._view.other, self._view.combined)
        stays_unmatched = change.after is not None and not may_have_partner and not self._view.keeps_all
        return _join_change(joined, may_have_had_value=change.before is not None, stays_unmatched=stays_unmatched)

    def _other_changed(self, row: tuple[Any, TableChange]) -> TableChange | None:
        key, change = row
        view = self._view
        joined, may_have_first = self._changed(key, change, view.first, lambda other, own: view.combined(own, other))
        may_have_had_value = may_have_first and (change.before is not None or view.keeps_all)
        return _join_change(joined, may_have_had_value=may_have_had_value, stays_unmatched=False)

    def _changed(
        self, key: Any, change: TableChange, table: TableView, combined: Callable[[Any, Any], Any]
    ) -> tuple[TableChange, bool]:
        """Join one side's change with the key's value in ``table``, the other side.

        Also returns whether ``table`` has, or may have had, a value for the key that downstream steps have seen.
        """
        partner = table.get(key, END_OF_TIME)
        joined = change.through(lambda value: combined(value, partner))
        if partner is not None:
            return joined, True
        with self._context.journal.without_expiry():  # the next steps have a value until its removal is forwarded
            if has_source(table, key):
                return joined._replace(before=UNKNOWN_VALUE), True
        return joined, False

    def feed(self, rows: Rows) -> None:
        raise NotImplementedError("rows come from the two sides")

    def feed_side(self, rows: Rows, *, is_first: bool) -> None:
        self._counts.records += len(rows.values)
        self._function = self._first_changed if is_first else self._other_changed
        rows = newest_changes(rows)
        changes = (
            [change._replace(before=UNKNOWN_VALUE) for change in rows.values] if self._share_a_store else rows.values
        )
        results, rows = self._results(list(zip(rows.keys, changes, strict=True)), rows)
        self.pass_on(_present(rows, results))


class ForeignKeyStep(PlainStep):
    """A foreign-key join of a table with the global table of ``global_topic``. Forwards changes caused by either.

    The store ``partners`` has each key's last match in the global table. So nothing is missed or repeated, even if the
    global table has changed while no worker ran.
    """

    store_access = "change"

    def __init__(
        self,
        name: str,
        context: TaskContext,
        view: Callable[[TaskContext], JoinedView],
        global_topic: str,
        first: StoreSpec,
        partners: StoreSpec,
        on_error: OnError | None,
    ) -> None:
        super().__init__(name, context, MAP, self._changed, on_error)
        self._view = view(context)
        self._global_table = context.global_tables[global_topic]
        self._first = context.store(first)
        self._partners = context.store(partners)
        self._seen = -1  # the number of the global table's last change that was handled

    def _changed(self, row: tuple[Any, TableChange, bool]) -> TableChange | None:
        key, change, is_record = row
        old = self._partners.get(key)
        new = None if change.after is None else self._view.partner(key, change.after, END_OF_TIME)
        after = self._view.combined(change.after, new)
        before = TableChange(change.before, None).through(lambda value: self._view.combined(value, old)).before
        if old != new:
            LatestView(self._partners).put(key, new, END_OF_TIME)
        elif not is_record:
            return None
        return _join_change(
            TableChange(before, after, is_repeat=change.is_repeat and old == new),
            may_have_had_value=change.before is not None,
            stays_unmatched=change.after is not None and old is None and not self._view.keeps_all,
        )

    def feed(self, rows: Rows) -> None:
        self._join(rows, is_record=True)

    def _join(self, rows: Rows, *, is_record: bool) -> None:
        """Join changes of the first table, and forward the results.

        ``is_record`` is False if the rows are unchanged values whose matches in the global table may have changed.
        """
        self._counts.records += len(rows.values)
        rows = newest_changes(rows)
        given = [(key, change, is_record) for key, change in zip(rows.keys, rows.values, strict=True)]
        results, rows = self._results(given, rows)
        self.pass_on(_present(rows, results))

    def tick(self) -> None:
        """Poll the global table for changes, and recompute the join for the affected keys."""
        if self._global_table.number == self._seen:
            return
        changed = None if self._seen < 0 else set(self._global_table.changed_since(self._seen))
        self._seen = self._global_table.number
        affected = [(key, value) for key in list(self._first) if (value := self._if_affected(key, changed)) is not None]
        if affected:
            keys = [key for key, _ in affected]  # a store iterates in the order of its encoded keys
            changes = [TableChange(value, value) for _, value in affected]
            rows = synthetic_rows(self.name, keys, changes, [self._context.now_ms()] * len(keys), [()] * len(keys))
            self._join(rows, is_record=False)

    def _if_affected(self, key: Any, changed: set[Any] | None) -> Any:
        """Return the value of ``key`` if its foreign key is in ``changed``, else None. ``changed=None`` means all."""
        on = self._view.on
        try:
            value = self._view.first.get(key, END_OF_TIME)
            if value is None:
                return None
            partner = key if on is None else on(copied(value))
            return value if changed is None or self._global_table.index_of(partner) in changed else None
        except StoreUnreadable:
            raise
        except Exception:  # ``on_error`` has handled it when the value was new
            return None
