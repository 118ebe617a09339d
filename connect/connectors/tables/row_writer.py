"""Writes runs of records into the rows of one existing table, with a bulk load if possible."""

from collections.abc import Callable, Iterator, Mapping, Sequence

import msgspec

from .access import TableAccess
from .applying import Applier, ChangeError
from .changes import Decoder, Keying, NeedsColumnsError, NeedsTextError, TableChanges, UnknownOrderError
from .column_types import NUMBERS, parse_type
from .destination import ConflictError, KeyChange, TableError, TableName, folded
from .records import (
    RawRow,
    RecordError,
    RecordRun,
    RecordShape,
    differ_only_in_types,
    key_order,
    listed_key,
    raise_together,
    row_at,
)
from .schema import ADD_COLUMNS, TableDefinition, inferred_numbers, note_inferred
from .sink import PLACEHOLDER
from .state import PENDING, Fact, Facts

SAMPLES = 200
"""This many records of a run are compared with their keys, to find the order of the key's columns."""


class RowWriter:
    """Changes a table's rows within one transaction. ``exclusively`` raises unless that has the exclusive lock."""

    def __init__(
        self,
        access: TableAccess,
        name: TableName,
        schema: TableDefinition,
        facts: Facts,
        exclusively: Callable[[], None],
    ) -> None:
        self._database, self._sink, self._warn = access.database, access.sink, access.warn
        self._name, self._schema, self._facts, self._exclusively = name, schema, facts, exclusively
        self.left: dict[str, KeyChange] = {}  # the pending changes
        self.obsolete = 0  # the number of skipped updates whose rows the source has deleted since

    async def retry_pending(self) -> None:
        if self.left:
            await self._apply(TableChanges(self.left))

    async def delete_all(self, run: RecordRun) -> None:
        """Empty the table for the generation that ``run`` begins. Deletions that conflict become pending."""
        table = self._schema.table
        self.left = {}
        try:
            async with self._database.transaction():
                await self._database.delete_all(table)
        except ConflictError:  # other tables still refer to some rows
            names = [name for name in table.columns if name in (table.primary_key or run.shape.key)]
            decoder = self._decoder(RecordRun(RecordShape(), run.records), Keying(tuple(names), tuple(names)))
            self.left = dict(map(decoder.deletion, await self._database.keys(table, names)))
            for change in self.left.values():
                change.is_restricted = True

    async def write(self, runs: list[RecordRun], *, is_new: bool) -> None:
        """Adapt the table's schema to these runs, and apply their rows. All runs must have the same key columns.

        ``is_new`` says whether a generation has begun in this transaction.
        """
        followed = None
        for run in runs:
            if followed != (run.shape.table, run.records.topic):
                followed = run.shape.table, run.records.topic
                await self._schema.follow(run, self._facts, follows_key=not self._sink.key_columns, is_new=is_new)
        runs = [run for run in runs if not run.shape.is_truncate]
        keyings = {topic: self._keying(topic, runs) for topic in {run.records.topic for run in runs}}
        if runs:  # a bulk load needs equal schemas, so the first stands for all
            await self._schema.follow_event_types(runs[0], self._facts)
        if self._facts.changed:  # before rows are written, since a rollback does not return the values of sequences
            self._exclusively()
        if runs and await self._copy(runs, keyings):
            return
        knows_order = all(keying.order for keying in keyings.values())
        is_empty = not knows_order and await self._database.is_empty(self._schema.table)
        changes = TableChanges(self.left)
        for run in runs:
            await self._schema.follow_event_types(run, self._facts)  # the previous run may have added the column
            await self._decode(run, keyings[run.records.topic], changes, is_empty)
        raise_together(changes.refused)
        if self._facts.changed:
            self._exclusively()
        await self._apply(changes, has_spellings=any(run.shape.table is None for run in runs))

    def _keying(self, topic: str, runs: Sequence[RecordRun]) -> Keying:
        """Return how the records of a topic identify their rows. Raises TableError."""
        table, given, order = self._schema.table, tuple(self._sink.key_columns), runs[0].shape.key
        names = given or order or table.primary_key
        if not names:
            raise TableError(f"{self._name} has no primary key.", hint="Add one, or set key_columns.")
        if missing := [name for name in names if table.column(name) is None]:
            hint = "Add it, or set key_columns to the columns that identify a row."
            raise TableError(f"{self._name} has no column {', '.join(missing)}, which is part of the key.", hint=hint)
        self._sink.known_keys = {**self._sink.known_keys, topic: names}
        if order or given or len(names) == 1:
            return Keying(names, order or names)
        return self._learned_keying(topic, names, runs)

    def _learned_keying(self, topic: str, names: tuple[str, ...], runs: Sequence[RecordRun]) -> Keying:
        """Determine the column order of a composite key if neither the headers nor the settings state it.

        A previously stored order is reused. Otherwise it is inferred by comparing record keys with their values.
        """
        table = self._schema.table
        stored = self._facts.key(topic)
        if sorted(map(folded, stored)) == sorted(map(folded, names)):
            return Keying(stored, stored)
        kinds = {name: parse_type(self._database.key_type(table.columns[name])) for name in names}
        numbers = {name for name, kind in kinds.items() if kind and kind.name in NUMBERS and not kind.is_array}
        samples = _samples([run for run in runs if run.records.topic == topic], len(names))
        learned = key_order(names, samples, numbers)
        if learned:
            self._facts.put_key(topic, learned)
        return Keying(names, tuple(learned or ()))

    def _decoder(self, run: RecordRun, keying: Keying) -> Decoder:
        decoder = Decoder(self._database, self._schema.table, run.shape, keying, self._warn)
        decoder.adds_columns = self._sink.add_columns
        decoder.inferred = inferred_numbers(self._database, self._schema.table, run, self._facts.inferred())
        decoder.warn_of_numbers_as_text()
        return decoder

    async def _copy(self, runs: Sequence[RecordRun], keyings: Mapping[str, Keying]) -> bool:
        """Try to bulk-load the records with ``Database.copy``. Returns False if they need ordinary statements."""
        keying, table = keyings[runs[0].records.topic], self._schema.table
        is_uniform = len(keyings) == 1 and differ_only_in_types([run.shape for run in runs])
        if self.left or not is_uniform or set(keying.names) != set(table.primary_key):
            return False
        decoder = self._decoder(runs[0], keying)
        try:
            runs = [decoder.with_key_fields(run) for run in runs]
            return await self._database.copy(table, runs, lambda keys: [decoder.tombstone(key)[1] for key in keys])
        except ValueError, msgspec.MsgspecError, UnknownOrderError:  # which the general path explains
            return False

    async def _decode(self, run: RecordRun, keying: Keying, changes: TableChanges, is_empty: bool) -> None:
        while True:
            try:
                return changes.add(run, self._decoder(run, keying), is_empty=is_empty)
            except NeedsColumnsError as error:
                run = RecordRun(run.shape, run.records.part(slice(error.index, None)))
                if isinstance(error, NeedsTextError):
                    await self._schema.widen_to_text(error.values, self._warn)
                    for name in error.values:  # if the user makes it numeric again, that stays
                        self._facts.put(Fact.INFERRED, (name,), 0)
                else:
                    await self._schema.add_fields(run, error.values)
                    note_inferred(self._database, self._facts, self._schema.table, run, error.values)
            except UnknownOrderError:
                raise TableError(
                    f"a key of {run.records.topic} lists {', '.join(keying.names)} in an order that is not known.",
                    hint="Set key_columns to these columns in the order of the key. That of postgres-source is the "
                    "order of the columns in the source's table.",
                ) from None

    async def _apply(self, changes: TableChanges, *, has_spellings: bool = False) -> None:
        while True:
            applier = Applier(self._database, self._schema.table, has_spellings=has_spellings)
            try:
                async with self._database.transaction():
                    self.left = await applier.apply(changes.by_row)
                break
            except ChangeError as failed:
                await self._explain(failed, changes)
        for identity in applier.absent:
            change = changes.by_row[identity]
            if change.is_obsolete:
                self.obsolete += 1
            else:
                reason = f"it lacks {', '.join(change.lacks)}, and {self._name} has no row to update"
                if identity in changes.origins:
                    raise RecordError(*changes.origins[identity], reason)
                change.reason, self.left[identity] = reason, change

    async def _explain(self, failed: ChangeError, changes: TableChanges) -> None:
        """Handle a refused change: drop the NOT NULL that caused it, or raise RecordError or TableError."""
        change, error = changes.by_row[failed.identity], failed.error
        if change.is_typed and error.null_in in self._schema.table.columns:
            return await self._schema.allow_null(error.null_in)
        if error.is_type and change.is_mistyped:
            hint = "Give the columns the types of the source" + ("." if self._sink.add_columns else f", {ADD_COLUMNS}")
            raise TableError(f"{self._name} cannot store a row of the source: {error}.", hint=hint) from error
        if failed.identity not in changes.origins:
            hint = f"Change the table. Or delete the row {failed.identity} from {PENDING}, which loses that change."
            raise TableError(f"{self._name} refuses a pending change: {error}.", hint=hint) from error
        shown = self._name if PLACEHOLDER.search(self._sink.table) else self._sink.table
        raise RecordError(*changes.origins[failed.identity], f"{shown} cannot have it: {error}") from error


def _samples(runs: Sequence[RecordRun], count: int) -> Iterator[tuple[list[str], RawRow]]:
    for _, records in runs:
        for index, key in enumerate(records.keys[:SAMPLES]):
            if parts := listed_key(key, count):
                yield parts, {} if records.values[index] is None else row_at(records, index)
