"""The SQL that claims, reads, keeps and deletes the batches of an outbox table, shared by PostgreSQL and SQLite."""

from abc import ABC, abstractmethod
from typing import Any, NamedTuple

from ottla.client.spi.outbox import RECORD_COLUMNS, quoted

from .claims import BatchClaim

BATCH_ROWS, BATCH_BYTES = 5_000, 8 << 20
"""A batch ends with the row that reaches one of these limits. They bound the relay's memory."""
SIZE = "coalesce(length(key), 0) + coalesce(length(value), 0) + coalesce(length(headers), 0)"


class Unavailable(Exception):
    """The table cannot be used at present. The message names what the relay waits for."""


class RowSelection(NamedTuple):
    """The rows for a batch: up to ``limit`` of one ``topic``, or else those of all topics but the ``excluded``."""

    topic: str | None = None
    limit: int = BATCH_ROWS
    excluded: tuple[str, ...] = ()


ALL_ROWS = RowSelection()


class OutboxTable(ABC):
    """An outbox table. Its methods raise Unavailable, and the errors of the driver."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.database = ""  # its identity at the last ``poll``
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
    def _identity(self) -> str:
        """Return an SQL expression whose text differs in a copy of the database. It may also change at a restart."""

    @abstractmethod
    async def close(self) -> None:
        """Disconnect."""

    def _missing(self) -> Unavailable:
        return Unavailable(f"the table {self.name}, which Outbox.create_table or a migration creates")

    def _unclaimed(self, selection: RowSelection) -> str:
        if selection.topic is not None:
            return f"batch IS NULL AND CAST(topic AS text) = {self._literal(selection.topic)}"
        excluded = ", ".join(map(self._literal, selection.excluded))
        return f"batch IS NULL AND CAST(topic AS text) NOT IN ({excluded})" if excluded else "batch IS NULL"

    def _oldest(self, selection: RowSelection, count: int) -> str:
        # This order selects the index on (batch, id). The primary key would scan all kept rows.
        return f"FROM {self._table} WHERE {self._unclaimed(selection)} ORDER BY batch, id LIMIT {count}"

    def _newest(self, below: int | None = None) -> str:
        bound = "" if below is None else f"AND batch < {below}"
        return f"FROM {self._table} WHERE batch > 0 {bound} ORDER BY batch DESC LIMIT 1"

    def _is(self, claim: BatchClaim) -> str:
        return f"batch = {claim.batch} AND relay = {self._literal(claim.text)}"

    def _has_head(self, head: BatchClaim | None) -> str:
        newest = self._newest()
        return f"(SELECT batch {newest}) IS NULL" if head is None else f"(SELECT {self._is(head)} {newest})"

    async def poll(self, selection: RowSelection) -> tuple[BatchClaim | None, bool]:
        """Return the newest batch, and whether any selected row is unclaimed."""
        newest, oldest = self._newest(), self._oldest(selection, 1)
        ((batch, text, unclaimed, self.database),) = await self._execute(
            f"SELECT (SELECT batch {newest}), (SELECT relay {newest}), (SELECT id {oldest}), {self._identity()}"
        )
        return None if batch is None else BatchClaim.parse(batch, text), unclaimed is not None

    async def claim(
        self, new: BatchClaim, selection: RowSelection = ALL_ROWS, head: BatchClaim | None = None
    ) -> BatchClaim | None:
        """Claim the oldest selected rows as ``new``, if the newest batch is still ``head``. Returns the newest one."""
        first = f"SELECT id, {SIZE} AS size {self._oldest(selection, min(selection.limit, BATCH_ROWS))}"
        summed = f"SELECT id, sum(size) OVER (ORDER BY id) - size AS bytes_before FROM ({first}) AS first_rows"
        last = f"SELECT max(id) FROM ({summed}) AS summed WHERE bytes_before < {BATCH_BYTES}"
        await self._execute(
            f"UPDATE {self._table} SET batch = {new.batch}, relay = {self._literal(new.text)} "
            f"WHERE id BETWEEN (SELECT id {self._oldest(selection, 1)}) AND ({last}) "
            f"AND {self._unclaimed(selection)} AND {self._has_head(head)}",
            is_claim=True,
        )
        return await self.head()

    async def head(self, below: int | None = None) -> BatchClaim | None:
        """Return the newest batch, or the newest with an id below the given one."""
        claims = await self._execute(f"SELECT batch, relay {self._newest(below)}")
        return BatchClaim.parse(*claims[0]) if claims else None

    async def next_to_prune(self) -> BatchClaim | None:
        """Return the batch of the oldest claimed row, not counting the one that ``prune`` leaves."""
        found = await self._execute(f"SELECT batch, relay FROM {self._table} WHERE batch > 0 ORDER BY batch LIMIT 2")
        claims = [BatchClaim.parse(*each) for each in found]
        return next((each for index, each in enumerate(claims) if index or not each.is_pruned), None)

    async def batches(self, *, newest_first: bool = False) -> list[BatchClaim]:
        """Return the oldest or the newest batches, which have about as many rows as a full one."""
        order = f"ORDER BY batch {'DESC' if newest_first else 'ASC'} LIMIT {BATCH_ROWS + 1}"
        some = f"SELECT batch, relay FROM {self._table} WHERE batch > 0 {order}"
        found = await self._execute(f"SELECT DISTINCT batch, relay FROM ({some}) AS some_rows")
        return [BatchClaim.parse(*each) for each in sorted(found, reverse=newest_first)]

    async def rows(self, batch: int) -> tuple[list[Any], bool]:
        """Return a batch's rows in order, and whether the batch is full, so that more rows may be waiting."""
        columns = ", ".join(RECORD_COLUMNS)
        rows = await self._execute(f"SELECT {columns}, {SIZE} FROM {self._table} WHERE batch = {batch} ORDER BY id")
        return [row[:-1] for row in rows], len(rows) >= BATCH_ROWS or sum(row[-1] for row in rows) >= BATCH_BYTES

    async def first_rows(self, count: int) -> list[Any]:
        """Return the first rows that are not known to be sent."""
        head = await self.head()
        claimed = [] if head is None or head.is_kept else (await self.rows(head.batch))[0][:count]
        oldest = self._oldest(ALL_ROWS, count - len(claimed))
        return claimed + await self._execute(f"SELECT {', '.join(RECORD_COLUMNS)} {oldest}")

    async def release(self, claim: BatchClaim) -> None:
        """Let the rows of a withdrawn batch be claimed again."""
        await self._execute(
            f"UPDATE {self._table} SET batch = NULL, relay = NULL WHERE {self._is(claim)}", is_claim=True
        )

    async def replace_head(self, head: BatchClaim, new: BatchClaim | None) -> None:
        """If the newest batch is still ``head``, store the stamp of ``new``, and release all batches after that."""
        batch, text = (0, "") if new is None else (new.batch, new.text)
        await self._execute(
            f"UPDATE {self._table} SET batch = CASE WHEN batch = {batch} THEN batch END, "
            f"relay = CASE WHEN batch = {batch} THEN {self._literal(text)} END "
            f"WHERE batch BETWEEN {batch} AND {head.batch} AND {self._has_head(head)}",
            is_claim=True,
        )

    async def prune(self, last: BatchClaim) -> None:
        """Delete the batches up to ``last``, except for one of its rows, which loses its record."""
        pruned = last.restamped(is_pruned=True)
        await self._execute(
            f"UPDATE {self._table} SET key = NULL, value = NULL, headers = NULL, relay = {self._literal(pruned.text)} "
            f"WHERE {self._is(last)}",
            is_claim=True,
        )
        stays = f"SELECT id FROM {self._table} WHERE {self._is(pruned)} LIMIT 1"
        await self._delete(f"batch BETWEEN 1 AND {last.batch} AND id <> ({stays})")

    async def delete(self, claim: BatchClaim) -> None:
        """Delete the rows of a batch. Raises Unavailable if a trigger or rule keeps them."""
        await self._delete(self._is(claim))

    async def _delete(self, condition: str) -> None:
        await self._execute(f"DELETE FROM {self._table} WHERE {condition}")
        if await self._execute(f"SELECT id FROM {self._table} WHERE {condition} LIMIT 1"):
            raise Unavailable(f"the removal of a trigger or rule that keeps deleted rows in {self.name}")
