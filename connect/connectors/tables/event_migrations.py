"""Notices the migrations that change rows without an event of Debezium: a rename, or a new column with a default.

Partitions have no common order, so events from before a migration may follow later ones. Their timestamps say which
columns are the newer ones.
"""

import zlib
from collections.abc import Callable, Collection, Mapping, Sequence

from .records import RecordRun
from .state import Fact, Facts


def unsent_values(
    facts: Facts,
    runs: Sequence[RecordRun],
    table_id: int,
    accepted: Collection[str],
    was_added: Callable[[str], object],
) -> tuple[str, str] | None:
    """Record the columns of the events. If stored rows may lack the values of a new one, return why, and the remedy.

    ``accepted`` is the setting ``migrated_columns``. ``was_added`` says whether the copy already has a column.
    """
    for run in sorted((run for run in runs if run.shape.filled), key=lambda run: run.records.timestamps_ms[0]):
        topic, at_ms, own = run.records.topic, run.records.timestamps_ms[0], dict(run.shape.filled)
        checksum = str(zlib.crc32(repr(run.shape.filled).encode()))
        if facts.get(Fact.EVENT_COLUMNS, topic, checksum) == table_id:
            continue
        has_others = any((at[0], it) == (topic, table_id) for at, it in facts.all(Fact.EVENT_COLUMNS).items())
        stored = _newest_columns(facts, topic)
        is_newest = not has_others or at_ms >= (facts.get(Fact.NEWEST_COLUMNS_MS, topic) or 0)
        if has_others:
            old, new = (stored, own) if is_newest else (own, stored)
            added = [it for it in new if it not in (*old, *run.shape.key) and f"{topic}.{it}" not in accepted]
            if found := _problem(topic, old.keys() - new.keys(), {it: new[it] for it in added}, was_added, is_newest):
                return found
        facts.put(Fact.EVENT_COLUMNS, (topic, checksum), table_id)
        if is_newest:
            facts.put(Fact.NEWEST_COLUMNS_MS, (topic,), at_ms)
            for name in stored | own:
                facts.put(Fact.NEWEST_COLUMN, (topic, name), 1 + own[name] if name in own else 0)
    return None


def _newest_columns(facts: Facts, topic: str) -> dict[str, bool]:
    return {name: it == 2 for (each, name), it in facts.all(Fact.NEWEST_COLUMN).items() if each == topic and it}


def _problem(
    topic: str, gone: Collection[str], added: Mapping[str, bool], was_added: Callable[[str], object], is_newest: bool
) -> tuple[str, str] | None:
    # A column that was renamed in the copy lacks the changes that the sink had not written. And if older events come
    # last, the sink itself has added the column.
    names = [name for name, is_filled in added.items() if gone or (is_filled and not (is_newest and was_added(name)))]
    if not names:
        return None
    listed, entries = ", ".join(names), ", ".join(f'"{topic}.{name}"' for name in names)
    what = f"renamed {', '.join(sorted(gone))} to {listed}" if gone else f"added {listed} with a default"
    return (
        f"the source of {topic} may have {what}, and Debezium sends no events for the existing rows.",
        f"Let Debezium take a snapshot of the table, unless it has done so since. Then add {entries} to the list "
        "migrated_columns.",
    )
