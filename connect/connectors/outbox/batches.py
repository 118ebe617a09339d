"""The SQL that claims, reads and deletes the batches of an outbox table, shared by PostgreSQL and SQLite."""

from abc import ABC, abstractmethod
from typing import Any, NamedTuple

from ottla.client.spi.outbox import RECORD_COLUMNS, quoted

BATCH_ROWS, BATCH_BYTES = 5_000, 8 << 20
"""A batch ends with the row that reaches one of these limits. They bound the relay's memory."""
SIZE = "coalesce(length(key), 0) + coalesce(length(value), 0) + coalesce(length(headers), 0)"


class Unavailable(Exception):
    """The table cannot be used at present. The message names what the relay waits for."""


class BatchClaim(NamedTuple):
    """A relay's claim on a batch of rows: the batch's random id, and the relay's transactional id."""

    batch: int
    relay: str

    @property
    def sent(self) -> dict[str, str]:
        """The position after the batch is sent. It has text, since many readers of JSON round large numbers."""
        return {"batch": str(self.batch)}

    @property
    def withdrawn(self) -> dict[str, str]:
        """The position that says that the batch was not sent, and never will be."""
        return {"withdrawn": str(self.batch)}


class RowSelection(NamedTuple):
    """The rows for a batch: up to ``limit`` of one ``topic``, or else those of all topics but the ``excluded``."""

    topic: str | None = None
    limit: int = BATCH_ROWS
    excluded: tuple[str, ...] = ()


ALL_ROWS = RowSelection()


class OutboxTable(ABC):
    """An outbox table. Its methods raise Unavailable, and the errors of the driver."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._table = quoted(name)

    @abstractmethod
    async def _execute(self, statement: str, *, is_claim: bool = False) -> list[Any]:
        """Run a statement in a transaction of its own, and return its rows.

        A claim must be durable when this returns, and must see all earlier claims, also those of concurrent calls.
        """

    @abstractmethod
    def _literal(self, text: str) -> str:
        """Return a text as a quoted SQL literal."""

    @abstractmethod
    async def close(self) -> None:
        """Disconnect."""

    def _missing(self) -> Unavailable:
        return Unavailable(f"the table {self._name}, which Outbox.create_table or a migration creates")

    async def claim(self, new: BatchClaim, selection: RowSelection = ALL_ROWS) -> BatchClaim | None:
        """Claim the oldest selected rows as the batch ``new``, unless the table already has a claimed batch.

        Returns the claim now in force, which may be another relay's, or None if there are no rows.
        """
        table, selected = self._table, "1 = 1"
        if selection.topic is not None:
            selected = f"CAST(topic AS text) = {self._literal(selection.topic)}"
        elif selection.excluded:
            selected = f"CAST(topic AS text) NOT IN ({', '.join(map(self._literal, selection.excluded))})"
        oldest = f"FROM {table} WHERE {selected} ORDER BY id LIMIT"
        if not await self._execute(f"SELECT id {oldest} 1"):  # an idle relay never writes
            return None
        claimed = f"FROM {table} WHERE batch > 0 ORDER BY batch LIMIT 1"
        first = f"SELECT id, {SIZE} AS size {oldest} {min(selection.limit, BATCH_ROWS)}"
        summed = f"SELECT id, sum(size) OVER (ORDER BY id) - size AS bytes_before FROM ({first}) AS first_rows"
        last = f"SELECT max(id) FROM ({summed}) AS summed WHERE bytes_before < {BATCH_BYTES}"
        await self._execute(
            f"UPDATE {table} SET batch = {new.batch}, relay = {self._literal(new.relay)} "
            f"WHERE id <= ({last}) AND {selected} AND (SELECT batch {claimed}) IS NULL",
            is_claim=True,
        )
        return await self.claimed()

    async def claimed(self) -> BatchClaim | None:
        claims = await self._execute(f"SELECT batch, relay FROM {self._table} WHERE batch > 0 ORDER BY batch LIMIT 1")
        return BatchClaim(*claims[0]) if claims else None

    async def rows(self, batch: int) -> tuple[list[Any], bool]:
        """Return a batch's rows in order, and whether the batch is full, so that more rows may be waiting."""
        columns = ", ".join(RECORD_COLUMNS)
        rows = await self._execute(f"SELECT {columns}, {SIZE} FROM {self._table} WHERE batch = {batch} ORDER BY id")
        return [row[:-1] for row in rows], len(rows) >= BATCH_ROWS or sum(row[-1] for row in rows) >= BATCH_BYTES

    async def first_rows(self, count: int) -> list[Any]:
        return await self._execute(f"SELECT {', '.join(RECORD_COLUMNS)} FROM {self._table} ORDER BY id LIMIT {count}")

    async def release(self, batch: int) -> None:
        """Let the rows of a withdrawn batch be claimed again."""
        await self._execute(f"UPDATE {self._table} SET batch = NULL, relay = NULL WHERE batch = {batch}")

    async def delete(self, batch: int) -> None:
        """Delete the rows of a batch. Raises Unavailable if a trigger or rule keeps them."""
        await self._execute(f"DELETE FROM {self._table} WHERE batch = {batch}")
        if await self._execute(f"SELECT id FROM {self._table} WHERE batch = {batch} LIMIT 1"):
            raise Unavailable(f"the removal of a trigger or rule that keeps deleted rows in {self._name}")
