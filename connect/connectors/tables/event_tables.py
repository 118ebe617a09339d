"""Finds the destination tables of Debezium's own events, if the setting ``table`` has ``{schema}`` or ``{table}``.

An event names its table in ``source``. A tombstone has no value, but repeats the deletion just before it. If
compaction has removed that event, or another task has read it, the tombstone belongs to its topic's only table.
"""

from collections.abc import Awaitable, Callable
from itertools import groupby

from ottla.client.capture.change_events import INVALID, InvalidEvent, source_table

from .destination import TableName
from .records import RecordError, RecordRun


class EventTables:
    """Splits runs of events by their tables. ``name`` fills in the setting for a source's schema and table."""

    def __init__(self, name: Callable[[RecordRun, tuple[str, str] | None], TableName]) -> None:
        self._name = name
        self._last: dict[tuple[str, int], tuple[int, bytes | None, TableName]] = {}  # each partition's last event

    async def split(
        self, run: RecordRun, written: Callable[[], Awaitable[set[TableName]]]
    ) -> list[tuple[TableName | None, RecordRun]]:
        """Return the parts of a run with their tables. Tombstones of a topic that has no table yet have None.

        ``written`` returns the tables of the topic's earlier records. Raises RecordError and TableError.
        """
        names = self._names(run)
        if None in names:
            known = {*await written(), *filter(None, names)}
            if len(known) > 1:
                reason = f"the tombstone may belong to {' or '.join(sorted(map(str, known))):.200}"
                raise RecordError(run.records, names.index(None), reason)
            names = [next(iter(known), None)] * len(names)
        parts, end = [], 0
        for name, same in groupby(names):
            parts.append((name, run._replace(records=run.records.part(slice(end, end := end + len(list(same)))))))
        return parts

    def _names(self, run: RecordRun) -> list[TableName | None]:
        records, names, known = run.records, list[TableName | None](), dict[tuple[str, str] | None, TableName]()
        last = self._last.get(records[:2])
        for index, (offset, key, value) in enumerate(zip(records.offsets, records.keys, records.values, strict=True)):
            if value is None:
                names.append(last[2] if last and last[:2] == (offset - 1, key) else None)
                continue
            try:
                source = source_table(value)
            except INVALID as error:
                raise RecordError(records, index, str(InvalidEvent(index, error))) from None
            if source not in known:
                known[source] = self._name(run, source)
            last = offset, key, known[source]
            names.append(last[2])
        if last:
            self._last[records[:2]] = last
        return names
