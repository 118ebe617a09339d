"""Notices the migrations that change rows without an event of Debezium: a column is renamed, replaced or filled.

Partitions have no common order, so events from before a migration may follow later ones. Their timestamps say which
columns are the newer ones. A migration that leaves the names and the order of the columns as they were has no trace.
"""

import zlib
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from ...model import Columns
from .records import RecordRun, named_key
from .state import Fact, Facts


class _Layout(NamedTuple):
    """The columns of some events in the source's order, each with whether its addition may have filled rows."""

    timestamp_ms: int
    topic: str
    key: Sequence[str]
    columns: dict[str, bool]


def unsent_values(
    facts: Facts,
    runs: Sequence[RecordRun],
    table_id: int,
    accepted: Collection[str],
    was_added: Callable[[str], object],
) -> tuple[str, str] | None:
    """Record the columns of the events. If stored rows may lack the values of one, return why, and the remedy.

    ``accepted`` is the setting ``migrated_columns``. ``was_added`` says whether the destination already has a column.
    """
    for at_ms, topic, key, own in sorted((it for run in runs for it in _layouts(run)), key=lambda it: it.timestamp_ms):
        checksum = str(zlib.crc32(repr(own).encode()))
        if facts.get(Fact.EVENT_COLUMNS, topic, checksum) == table_id:
            continue
        has_others = any((at[0], it) == (topic, table_id) for at, it in facts.all(Fact.EVENT_COLUMNS).items())
        stored, dropped = _newest_columns(facts, topic)
        is_newest = not has_others or at_ms >= (facts.get(Fact.NEWEST_COLUMNS_MS, topic) or 0)
        if has_others:
            old, new = (stored, own) if is_newest else (own, stored)
            # If older events come last, the sink itself has added the column.
            suspects = _suspects(old, new, key, *((dropped, was_added) if is_newest else ((), lambda _: None)))
            if names := {name: what for name, what in suspects if f"{topic}.{name}" not in accepted}:
                return _problem(topic, names, key)
        facts.put(Fact.EVENT_COLUMNS, (topic, checksum), table_id)
        if is_newest:
            facts.put(Fact.NEWEST_COLUMNS_MS, (topic,), at_ms)
            places = {name: 2 * place + own[name] for place, name in enumerate(own, 1)}
            for name in stored | own:
                facts.put(Fact.NEWEST_COLUMN, (topic, name), places.get(name, 0))
    return None


def outer_rows(records: Columns) -> list[int]:
    """Return the indexes of the first and the last record with a value. Their columns show a migration between them."""
    rows = [index for index, value in enumerate(records.values) if value]
    return rows[:1] + rows[1:][-1:]


def _layouts(run: RecordRun) -> Iterator[_Layout]:
    shape, records = run
    if shape.filled:
        yield _Layout(records.timestamps_ms[0], records.topic, shape.key, dict(shape.filled))
    elif shape.is_from_debezium and not (shape.schema_types or shape.unavailable or shape.is_obsolete):
        # Without a schema, any column may have a default, and a run does not end at a migration.
        for index in outer_rows(records):
            if columns := dict.fromkeys(named_key(records.values[index]), True):
                yield _Layout(records.timestamps_ms[index], records.topic, shape.key, columns)


def _newest_columns(facts: Facts, topic: str) -> tuple[dict[str, bool], set[str]]:
    """Return the columns of the newest events, and those that only earlier ones had."""
    found = sorted((it, name) for (each, name), it in facts.all(Fact.NEWEST_COLUMN).items() if each == topic)
    return {name: it % 2 == 1 for it, name in found if it}, {name for it, name in found if not it}


def _suspects(
    old: Mapping[str, bool],
    new: Mapping[str, bool],
    key: Collection[str],
    dropped: Collection[str],
    was_added: Callable[[str], object],
) -> Iterator[tuple[str, str]]:
    """Yield the columns whose stored values may be wrong, each with what the source may have done."""
    places, furthest = {name: place for place, name in enumerate(old)}, -1
    gone = ", ".join(sorted(old.keys() - new.keys()))
    for name, is_filled in new.items():
        if name in old:
            if places[name] < furthest:
                yield name, f"dropped {name} and added it again, since it has moved"
            furthest = max(furthest, places[name])
        elif name in key:  # the sinks check a changed key themselves
            continue
        elif gone:  # a column that was renamed in the destination lacks the changes that the sink had not written
            yield name, f"renamed {gone} to {name}"
        elif name in dropped:
            yield name, f"dropped {name} and added it again"
        elif is_filled and not was_added(name):
            yield name, f"added {name} with a default"


def _problem(topic: str, suspects: Mapping[str, str], key: Collection[str]) -> tuple[str, str]:
    entries = ", ".join(f'"{topic}.{name}"' for name in suspects)
    cause = f"the source of {topic} may have {' and '.join(suspects.values())}"
    remedy = "Let Debezium take a snapshot of the table, unless it has done so since."
    if not suspects.keys().isdisjoint(key):
        remedy += " If the values of the key have changed, replace the destination table before that."
    return (
        f"{cause}, and Debezium sends no events for the existing rows.",
        f"{remedy} Then add {entries} to the list migrated_columns.",
    )
