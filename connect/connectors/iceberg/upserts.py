"""Applies a batch to a table with a key.

The batch is reduced to the last state of each key. The stored rows with these keys are found by reading the key columns
of the files whose bounds may contain the keys. These rows get position deletes, or their files are rewritten. Then the
new rows are added. A field that a record lacks comes from an earlier record of the batch, or the stored row.

Keys are compared as the values of their columns, not as the bytes of records' keys.
"""

from bisect import bisect_left
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc
from pyiceberg.manifest import ManifestEntry

from ottla.client.spi.tables import json_text, parse_json

from .changes import REST, RowEffect, TopicRows, unordered
from .data_files import DataFiles
from .schemas import SchemaPlan, conformed


def _identities(rows: pa.Table, key: Sequence[str]) -> pa.Array:
    """Return one value for each row that identifies its key. The parts of a composite key get length prefixes."""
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
    """Return the JSON object ``own``, plus the fields of ``earlier`` that it lacks and that ``keeps`` names."""
    kept = {name: value for name, value in parse_json(earlier).items() if name in keeps} if earlier and keeps else {}
    return json_text(kept | parse_json(own or "{}")) if kept else own


def _record_order(batch: TopicRows) -> list[int]:
    """Return the row indexes sorted by time. This keeps each partition's order: its ``times_ms`` never decrease."""
    order = pa.table([_indexes(column) for column in (batch.times_ms, batch.partitions, batch.offsets)], [*"tpo"])
    return list(pc.sort_indices(order, [(name, "ascending") for name in order.column_names]).to_pylist())


def _have_order(batch: TopicRows, one: int, other: int) -> bool:
    """Whether it is known which of two rows is newer: they have the same partition, or the same record key.

    A record key is in two partitions after a growth, or with two partitioners. Timestamps then give the order.
    """
    key = batch.record_keys[one]
    return batch.partitions[one] == batch.partitions[other] or (key is not None and key == batch.record_keys[other])


def _reduced(batch: TopicRows, rows: pa.Table, key: Sequence[str]) -> tuple[pa.Table, list[RowEffect]]:
    """Merge the rows of each key into one. Returns these rows and their effects.

    Raises ConfigError if a key has records in different partitions whose order is unknown.
    """
    identities = _identities(rows, key).dictionary_encode().indices.to_pylist()
    effects, rest = list(batch.effects), rows[REST].to_pylist()
    has_spellings = any(pa.types.is_decimal(rows[name].type) for name in key)
    last: dict[int, int] = {}
    donors: dict[str, list[int]] = {}  # for a column, the row from which each row has its value
    for index in _record_order(batch):
        effect, earlier = effects[index], last.get(identities[index])
        if earlier is not None and not _have_order(batch, earlier, index):
            if not batch.is_captured:
                raise unordered(batch.position.topic, key)
            # A key that changes from 2.50 to 2.5 is a tombstone and a row in two partitions. The row came last.
            if effect.deletes and has_spellings:
                continue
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
    """Applies a batch to a keyed table. ``incomplete`` counts partial updates inserted because no row existed."""

    def __init__(self, batch: TopicRows, plan: SchemaPlan) -> None:
        self._batch, self._key = batch, [column.name for column in plan.state.key_columns]
        self._rows, self._effects = _reduced(batch, conformed(batch.rows, plan.arrow), self._key)
        self._identities = _identities(self._rows, self._key)
        self._keeps_any = any(effect.keeps for effect in self._effects)
        self._applied: set[int] = set()
        self.incomplete = 0

    def has_filled(self, successor: str, outgoing: str, files: DataFiles | None) -> bool:
        """Whether, after this batch, every row with a value in the column ``outgoing`` has one in ``successor``."""

        def unfilled(rows: pa.Table) -> pa.Table:
            return rows.filter(pc.and_(rows[outgoing].is_valid(), rows[successor].is_null()))

        if len(unfilled(self._rows)):
            return False
        if files is None or outgoing not in files.plan.sources:
            return True
        is_written = pa.array([successor not in effect.keeps for effect in self._effects], pa.bool_())
        written = self._identities.filter(is_written)
        parts = (
            rows for entry in reversed(files.stored) for rows in files.read(entry, [*self._key, outgoing, successor])
        )
        return not any(pc.is_in(_identities(unfilled(rows), self._key), written).false_count for rows in parts)

    def apply(self, files: DataFiles) -> None:
        """Delete the stored rows that the batch changes, and write the new ones."""
        self._rows = conformed(self._rows, files.plan.arrow)
        deleted: list[pa.Table] = []
        for entry in files.stored if files.plan.replaced else self._within_bounds(files) if len(self._rows) else ():
            if not files.plan.replaced:
                positions, keys = self._matches(files, entry)
                if not len(positions):
                    continue
                if not files.is_rewritten(entry, len(positions)):
                    files.delete(entry, positions)
                    deleted.append(conformed(self._with_needed_values(files, entry, positions, keys), files.plan.arrow))
                    continue
            files.remove(entry)
            for stored in files.read(entry):
                files.write(self._updated(stored, files.plan))
            files.flush(files.small_bytes)  # so that the key ranges of large files stay apart
        if deleted:
            files.write(self._updated(pa.concat_tables(deleted).combine_chunks(), files.plan))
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

    def _matches(self, files: DataFiles, entry: ManifestEntry) -> tuple[pa.Array, pa.Table]:
        """Return the positions in a file of the rows that the batch changes, and their key columns."""
        keys = pa.concat_tables(
            [*files.read(entry, self._key, with_deleted=True)] or [self._rows.select(self._key)[:0]]
        )
        positions = pc.indices_nonzero(pc.is_in(_identities(keys, self._key), self._identities)).cast(pa.int64())
        if len(positions) and len(deleted := files.deletes.of(entry)):
            # The smaller side is the one that is hashed.
            positions = positions.filter(pc.invert(pc.is_in(positions, deleted.filter(pc.is_in(deleted, positions)))))
        return positions, keys.take(positions)

    def _with_needed_values(
        self, files: DataFiles, entry: ManifestEntry, positions: pa.Array, keys: pa.Table
    ) -> pa.Table:
        """Return the keys of the stored rows at ``positions``, plus the old values that must survive the update.

        Usually an update replaces all columns, and the file is not read again.
        """
        matches = pc.index_in(_identities(keys, self._key), self._identities).to_pylist() if self._keeps_any else ()
        kept = set[str]().union(*{self._effects[index].keeps for index in matches})
        kept |= {column.name for column in files.plan.state.outgoing.values()}
        if not kept:
            return keys
        return files.rows_at(
            entry, positions, [name for name in self._rows.column_names if name in (*self._key, *kept, REST)]
        )

    def _within_bounds(self, files: DataFiles) -> Iterator[ManifestEntry]:
        """Yield the files that may have a key of the batch, judging by the bounds of the key's first column."""
        column = self._rows[self._key[0]]
        is_text = pa.types.is_large_string(column.type)
        if not (is_text or pa.types.is_integer(column.type) or pa.types.is_temporal(column.type)):
            yield from files.stored
            return
        values = sorted(column.cast(pa.large_binary() if is_text else f"int{column.type.bit_width}").to_pylist())
        field_id = files.plan.schema.fields[self._rows.schema.get_field_index(self._key[0])].field_id
        for entry in files.stored:
            file = entry.data_file
            bounds: list[Any] = [(side or {}).get(field_id) for side in (file.lower_bounds, file.upper_bounds)]
            if None not in bounds:
                lower, upper = bounds if is_text else (int.from_bytes(bound, "little", signed=True) for bound in bounds)
                if lower > values[-1] or values[bisect_left(values, lower)] > upper:
                    continue
            yield entry

    def _updated(self, stored: pa.Table, plan: SchemaPlan) -> pa.Table:
        """Return stored rows after the batch's updates and deletions, and note which updates have found their row."""
        matches = pc.index_in(_identities(stored, self._key), self._identities)
        pairs = zip(matches.drop_null().to_pylist(), pc.indices_nonzero(matches.is_valid()).to_pylist(), strict=True)
        matched = dict(pairs)
        updates = {new: old for new, old in matched.items() if not (self._effects[new].deletes or new in self._applied)}
        self._applied.update(updates)
        rows, before = self._rows.take(_indexes([*updates])), stored.take(_indexes([*updates.values()]))
        rows = _with_kept_values(rows, before, [self._effects[index].keeps for index in updates], plan)
        return pa.concat_tables([stored.filter(matches.is_null()), rows])


def _with_kept_values(rows: pa.Table, before: pa.Table, keeps: Sequence[frozenset[str]], plan: SchemaPlan) -> pa.Table:
    """Return ``rows`` with the columns that ``keeps`` lists for each row taken from its old version in ``before``."""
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
