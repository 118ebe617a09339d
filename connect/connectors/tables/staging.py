"""Stages a table's records in ``ottla_connect_staged`` while a source copies all of its rows again.

From a copy's first record on, each batch for its table is stored there as it is, in the transaction that stores the
batch's offsets. When the copy is done, one transaction applies these batches in order, and deletes them. So readers see
the old rows and then the new ones, and the table keeps its grants, indexes, views and constraints.
"""

import base64
import zlib
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from ottla.client.capture.table_headers import TableHeader

from ...model import Batch, Columns, Headers, Record
from .destination import Database, TableError
from .records import RecordRun, runs_of
from .state import OFFSETS, Fact, Facts

STAGED = "ottla_connect_staged"
STAGED_COLUMNS = "destination text, number bigint, awaited text, records text, PRIMARY KEY (destination, number)"

Coordinates = tuple[str, int, int]
ReadRecords = Mapping[Coordinates, Sequence[Record]]
"""The input records of the transforms, by the topic, partition and offset of each record that they produced."""
_Columns = tuple[str, int, list[int], list[int], list[bytes | None], list[bytes | None], list[Headers]]
_Record = tuple[str, bytes | None, bytes | None, Headers, int | None, None, int | None, int | None]
_DECODER = msgspec.msgpack.Decoder(tuple[list[_Columns], list[tuple[Coordinates, list[_Record]]]])


class AwaitedCopy(NamedTuple):
    """The table copy that must finish before staged records are applied: its generation, and the topics it goes to."""

    origin: tuple[str, str, str]
    generation: int
    is_copy: bool  # otherwise a TRUNCATE has ended the copy
    topics: tuple[str, ...]

    @classmethod
    def of(cls, header: TableHeader) -> "AwaitedCopy":
        return cls((header.source, header.schema, header.table), header.generation, header.is_copy, ())


class StagedBatches:
    """The batches that one sink has staged for one table. ``owner`` is (connector name, its ``table`` setting)."""

    def __init__(self, database: Database, facts: Facts, owner: tuple[str, str]) -> None:
        self._database, self._facts, self._owner = database, facts, owner
        self._destination = msgspec.json.encode([*facts.name, *owner]).decode()

    def __len__(self) -> int:
        return self._facts.get(Fact.STAGED, *self._owner) or 0

    async def _column(self, name: str, number: int) -> str:
        select = f"SELECT {name} FROM {STAGED} WHERE destination = ? AND number = ?"
        exists = await self._database.own_table(STAGED)
        rows = await self._database.query(select, self._destination, number) if exists else []
        if not rows:
            raise TableError(
                f"{STAGED} lacks records of the new snapshot of {self._facts.name}.",
                hint=f"Stop the sink, delete its positions and the table's row with number = {int(Fact.STAGED)} from "
                f"{OFFSETS}, and start it. It then reads its topics again.",
            )
        return str(rows[0][0])

    async def awaited(self) -> AwaitedCopy | None:
        """Return the table copy that must finish before the staged batches are applied, or None if none are staged."""
        if not self:
            return None
        return msgspec.json.decode(await self._column("awaited", len(self) - 1), type=AwaitedCopy)

    async def append(self, runs: Sequence[RecordRun], read: ReadRecords, awaited: AwaitedCopy) -> None:
        if not self:  # somebody may have abandoned a copy by deleting its fact
            await self.clear()
        wanted = ((*records[:2], offset) for _, records in (runs if read else ()) for offset in records.offsets)
        origins = [(each, [_fields(record) for record in read[each]]) for each in wanted]
        packed = zlib.compress(msgspec.msgpack.encode(([run.records for run in runs], origins)), 1)
        texts = msgspec.json.encode(awaited).decode(), base64.b64encode(packed).decode()
        await self._database.query(f"INSERT INTO {STAGED} VALUES (?, ?, ?, ?)", self._destination, len(self), *texts)
        self._facts.put(Fact.STAGED, self._owner, len(self) + 1)

    async def batch(self, number: int) -> tuple[list[RecordRun], ReadRecords]:
        """Return the records of a staged batch, and the input records from which transforms produced them."""
        parts, origins = _DECODER.decode(zlib.decompress(base64.b64decode(await self._column("records", number))))
        runs = [run for part in parts for run in runs_of(Columns(*part))]
        return runs, {each: [Record(*fields) for fields in records] for each, records in origins}

    async def clear(self) -> None:
        await self._database.query(f"DELETE FROM {STAGED} WHERE destination = ?", self._destination)
        self._facts.put(Fact.STAGED, self._owner, 0)


def _fields(record: Record) -> _Record:
    return (
        record.topic,
        record.value,
        record.key,
        record.headers,
        record.timestamp_ms,
        None,
        record.partition,
        record.offset,
    )


def split_at(runs: Sequence[RecordRun], bad: Coordinates) -> tuple[list[RecordRun], Record, list[RecordRun]]:
    """Split ``runs`` at the record ``bad``. Returns the runs before it, the record, and the runs after it."""
    number, (shape, records) = next(
        (number, run) for number, run in enumerate(runs) if run.records[:2] == bad[:2] and bad[2] in run.records.offsets
    )
    index = records.offsets.index(bad[2])
    before, after = (RecordRun(shape, records.part(part)) for part in (slice(index), slice(index + 1, None)))
    return (
        [run for run in (*runs[:number], before) if run.records.offsets],
        Batch.of([records.part(slice(index, index + 1))])[0],
        [run for run in (after, *runs[number + 1 :]) if run.records.offsets],
    )
