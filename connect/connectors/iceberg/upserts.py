"""Applies a batch to a table with a key, by copy-on-write.

The batch is reduced to the last state of each key. Each data file that has one of these keys is rewritten, one part at
a time, and the other keys are inserted. A field that a record lacks has its value from an earlier record of the batch,
or else from the stored row. Keys are compared as the values of their columns, not as the bytes of records' keys.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.table import FileScanTask

from ottla.client.spi.tables import json_text, parse_json

from .changes import REST, RowEffect, TopicRows
from .data_files import DataFiles
from .schemas import SchemaPlan, conformed


def _identities(rows: pa.Table, key: Sequence[str]) -> pa.Array:
    """Return one value for each row, which is equal for equal keys."""
    columns = [rows[name].combine_chunks() for name in key]
    columns = [column.storage if isinstance(column, pa.ExtensionArray) else column for column in columns]
    if len(columns) == 1:
        return columns[0]
    parts: list[pa.Array] = []
    for column in columns:
        if pa.types.is_timestamp(column.type):
            column = column.cast(pa.int64())
        if not (pa.types.is_large_binary(column.type) or pa.types.is_fixed_size_binary(column.type)):
            column = column.cast(pa.large_string())
        parts += pc.binary_length(column).cast(pa.string()).cast(pa.large_binary()), column.cast(pa.large_binary())
    return pc.binary_join_element_wise(*parts, pa.scalar(b":", pa.large_binary()))


def _indexes(indexes: Sequence[int]) -> pa.Array:
    return pa.array(indexes, pa.int64())


def _with_columns(rows: pa.Table, columns: Mapping[str, Any]) -> pa.Table:
    return pa.table([columns.get(name, rows[name]) for name in rows.column_names], schema=rows.schema)


def _merged_rest(own: str | None, earlier: str | None, keeps: Collection[str]) -> str | None:
    """Add the kept values that did not fit their columns."""
    kept = {name: value for name, value in parse_json(earlier).items() if name in keeps} if earlier and keeps else {}
    return json_text(kept | parse_json(own or "{}")) if kept else own


def _record_order(batch: TopicRows) -> list[int]:
    """Return the indexes of the rows, oldest first. Within a partition, their timestamps never decrease."""
    order = pa.table([_indexes(column) for column in (batch.times_ms, batch.partitions, batch.offsets)], [*"tpo"])
    return list(pc.sort_indices(order, [(name, "ascending") for name in order.column_names]).to_pylist())


def _reduced(batch: TopicRows, rows: pa.Table, key: Sequence[str]) -> tuple[pa.Table, list[RowEffect]]:
    """Return the last row of each key, and its effect on the stored row."""
    identities = _identities(rows, key).dictionary_encode().indices.to_pylist()
    effects, rest = list(batch.effects), rows[REST].to_pylist()
    last: dict[int, int] = {}
    donors: dict[str, list[int]] = {}  # for a column, the row from which each row has its value
    for index in _record_order(batch):
        effect, earlier = effects[index], last.get(identities[index])
        last[identities[index]] = index
        if earlier is None or not effect.keeps:
            continue
        before = effects[earlier]
        if before.deletes:
            effects[index] = RowEffect(deletes=effect.is_obsolete)
            batch.skipped["obsolete"] += effect.is_obsolete
            continue
        for name in effect.keeps:
            sources = donors.get(name) or donors.setdefault(name, list(range(len(rows))))
            sources[index] = sources[earlier]
        rest[index] = _merged_rest(rest[index], rest[earlier], effect.keeps)
        effects[index] = before._replace(keeps=effect.keeps & before.keeps)
    kept = _indexes(list(last.values()))
    columns = {name: rows[name].take(_indexes(sources).take(kept)) for name, sources in donors.items()}
    columns[REST] = pa.array(rest, rows[REST].type).take(kept)
    return _with_columns(rows.take(kept), columns), [effects[index] for index in last.values()]


class Upsert:
    """The changes of a batch. ``incomplete`` counts the inserted rows that lack values of their source."""

    def __init__(self, batch: TopicRows, plan: SchemaPlan) -> None:
        self._batch, self._key = batch, [column.name for column in plan.state.key_columns]
        self._rows, self._effects = _reduced(batch, conformed(batch.rows, plan.arrow), self._key)
        self._identities = _identities(self._rows, self._key)
        self._applied: set[int] = set()
        self.incomplete = 0

    def has_filled(self, successor: str, outgoing: str, files: DataFiles | None) -> bool:
        """Whether, after this batch, no row has a value only in an outgoing column."""

        def unfilled(rows: pa.Table) -> pa.Table:
            return rows.filter(pc.and_(rows[outgoing].is_valid(), rows[successor].is_null()))

        if len(unfilled(self._rows)):
            return False
        if files is None or outgoing not in files.plan.sources:
            return True
        is_written = pa.array([successor not in effect.keeps for effect in self._effects], pa.bool_())
        written = self._identities.filter(is_written)
        parts = (
            rows for task in reversed(files.stored) for rows in files.read(task, [*self._key, outgoing, successor])
        )
        return not any(pc.is_in(_identities(unfilled(rows), self._key), written).false_count for rows in parts)

    def apply(self, files: DataFiles) -> None:
        """Write the files that replace those with changed rows, and the new rows."""
        self._rows = conformed(self._rows, files.plan.arrow)
        for task in files.stored if files.plan.replaced else self._touched(files):
            files.removed.append(task.file)
            for stored in files.read(task):
                files.write(self._updated(stored, files.plan))
            files.flush(files.small_bytes)  # so that the key ranges of large files stay apart
        inserted = []
        for index, effect in enumerate(self._effects):
            if effect.deletes or index in self._applied:
                continue
            if effect.is_obsolete:
                self._batch.skipped["obsolete"] += 1
            else:
                inserted.append(index)
                self.incomplete += effect.needs_row and bool(effect.keeps)
        files.write(self._rows.take(_indexes(inserted)))

    def _touched(self, files: DataFiles) -> Iterator[FileScanTask]:
        for task in self._within_bounds(files) if len(self._rows) else ():
            parts = files.read(task, self._key)
            if any(pc.is_in(_identities(rows, self._key), self._identities).true_count for rows in parts):
                yield task

    def _within_bounds(self, files: DataFiles) -> Iterator[FileScanTask]:
        """Yield the files whose statistics allow a value that the batch has in the first column of the key."""
        column = self._rows[self._key[0]]
        is_text = pa.types.is_large_string(column.type)
        if not (is_text or pa.types.is_integer(column.type) or pa.types.is_temporal(column.type)):
            yield from files.stored
            return
        values = sorted(column.cast(pa.large_binary() if is_text else f"int{column.type.bit_width}").to_pylist())
        field_id = files.plan.schema.fields[self._rows.schema.get_field_index(self._key[0])].field_id
        for task in files.stored:
            bounds: list[Any] = [
                (side or {}).get(field_id) for side in (task.file.lower_bounds, task.file.upper_bounds)
            ]
            if None not in bounds:
                lower, upper = bounds if is_text else (int.from_bytes(bound, "little", signed=True) for bound in bounds)
                if lower > values[-1] or values[bisect_left(values, lower)] > upper:
                    continue
            yield task

    def _updated(self, stored: pa.Table, plan: SchemaPlan) -> pa.Table:
        matches = pc.index_in(_identities(stored, self._key), self._identities)
        pairs = zip(matches.drop_null().to_pylist(), pc.indices_nonzero(matches.is_valid()).to_pylist(), strict=True)
        updates = {new: old for new, old in pairs if not self._effects[new].deletes and new not in self._applied}
        self._applied.update(updates)
        rows, before = self._rows.take(_indexes([*updates])), stored.take(_indexes([*updates.values()]))
        rows = _with_kept_values(rows, before, [self._effects[index].keeps for index in updates], plan)
        return pa.concat_tables([stored.filter(matches.is_null()), rows])


def _with_kept_values(rows: pa.Table, before: pa.Table, keeps: Sequence[frozenset[str]], plan: SchemaPlan) -> pa.Table:
    kept = frozenset[str]().union(*set(keeps)).intersection(rows.column_names)
    masks = {name: [name in names for names in keeps] for name in kept}
    for successor, outgoing in plan.state.outgoing.items():  # it keeps its value if it cannot hold the new one
        is_unfit = pc.and_(rows[outgoing.name].is_null(), rows[successor].is_valid()).to_pylist()
        masks[outgoing.name] = [unfit or outgoing.name in names for unfit, names in zip(is_unfit, keeps, strict=True)]
    both = pa.concat_tables([rows, before])
    columns = {
        name: both[name].take(_indexes([index + len(mask) * is_kept for index, is_kept in enumerate(mask)]))
        for name, mask in masks.items()
    }
    if kept and before[REST].null_count < len(before):
        merged = map(_merged_rest, rows[REST].to_pylist(), before[REST].to_pylist(), keeps)
        columns[REST] = pa.array(merged, rows[REST].type)
    return _with_columns(rows, columns)
