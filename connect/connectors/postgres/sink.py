"""The sink for PostgreSQL: rows are inserted, updated and deleted by their key, exactly once."""

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from ottla.client.capture.captured_tables import CapturedTable

from ...checkpoints import Checkpoint
from ...model import Bad, Batch
from ...secrets import Secret
from ..tables.destination import TableName
from ..tables.sink import StagedCopy, TableSink
from ..tables.writer import DatabaseWriter
from .connection import abort, connected
from .tables import PostgresTables

RETRY_S = 1.0
"""Pending changes are tried again after this time, since another sink may write the rows that they refer to."""
_PART = r'"(?:[^"]|"")+"'
_NAME = re.compile(rf'(?:({_PART}|(?!").*?)\.)?({_PART}|[^.]*)', re.DOTALL)


class PostgresSink(TableSink):
    """Writes keyed JSON objects into tables. A record without a value deletes its row.

    The offset of each partition is stored in the table ``ottla_connect_offsets``, in the same transactions.
    """

    url: Secret
    """Such as ``postgresql://writer:${urlencode:env:PASSWORD}@db/reports``."""
    table: str
    """Such as ``orders`` or ``shop.orders``. ``{topic}``, ``{schema}`` and ``{table}`` are replaced."""
    timeout_s: float = 300.0
    """The connection is closed if the server has not completed a transaction in this time."""

    batch_records = 20_000
    _writer: DatabaseWriter

    async def open(self) -> None:
        if not hasattr(self, "_writer"):
            self._writer = DatabaseWriter(self, table_name(self.table))
        self._lock = asyncio.Lock()
        await self._connect()
        self._retrying = asyncio.create_task(self._retry())

    async def _connect(self) -> None:
        self._database = await connected(self.url, client_encoding="UTF8")
        self._database.prepare_threshold = None  # behind a pooler, the next transaction has another session
        tables = PostgresTables(self._database)
        self._copied = tables.copied
        with self._timeout():
            await self._writer.open(tables)

    @contextmanager
    def _timeout(self) -> Iterator[Callable[[], None]]:
        """Abort the connection and raise TimeoutError after ``timeout_s``. Yields a function that restarts the timer.

        TCP keepalives do not detect a hung server whose host still responds.
        """
        expired = asyncio.Event()

        def expire() -> None:
            expired.set()
            abort(self._database)

        timer = asyncio.get_running_loop().call_later(self.timeout_s, expire)

        def restart() -> None:
            nonlocal timer
            timer.cancel()
            timer = asyncio.get_running_loop().call_later(self.timeout_s, expire)

        try:
            yield restart
        except Exception as error:
            if expired.is_set():
                reason = f"PostgreSQL has not completed a transaction in {self.timeout_s:g} s"
                raise TimeoutError(f"{reason}. Look for a lock that blocks it, or raise timeout_s.") from error
            raise
        finally:
            timer.cancel()

    async def close(self) -> None:
        if hasattr(self, "_retrying"):
            self._retrying.cancel()
            await asyncio.wait([self._retrying])
        if hasattr(self, "_database"):
            await self._database.close()

    async def load_checkpoints(self, partitions: Sequence[tuple[str, int]]) -> Iterable[Checkpoint]:
        async with self._lock:
            with self._timeout():
                return await self._writer.load_checkpoints(partitions[0][0])

    async def copy_empty_table(self, table: CapturedTable) -> None:
        async with self._lock:
            with self._timeout():
                await self._writer.copy_empty_table(table)

    async def write(self, batch: Batch) -> None:
        async with self._lock:
            with self._timeout():
                await self._writer.write(batch)

    async def staged_copy(self, name: TableName, ids: Mapping[str, str]) -> StagedCopy | None:
        async with self._lock:
            with self._timeout():
                return await self._writer.staged_copy(name, ids)

    async def publish(self, copy: StagedCopy, dead: Sequence[Bad]) -> None:
        async with self._lock:
            with self._timeout() as restart:
                await self._writer.publish(copy, dead, restart)

    async def _retry(self) -> None:
        now_s, took_s = asyncio.get_running_loop().time, 0.0
        while True:
            await asyncio.sleep(RETRY_S + 4 * took_s)
            async with self._lock:
                began_s = now_s()
                try:
                    if self._writer.pending and self._database.closed:
                        await self._connect()
                    with self._timeout():
                        await self._writer.retry_pending()
                except Exception as error:  # the changes stay pending
                    self._writer.warn(f"pending changes cannot be applied: {error}", "retry")
                took_s = now_s() - began_s


def table_name(setting: str) -> TableName:
    """Parse ``[SCHEMA.]TABLE``; the default schema is ``public``. A name that contains a dot needs double quotes."""
    found = _NAME.fullmatch(setting)
    parts = (found[1] or "public", found[2]) if found else ("public", setting)
    return TableName(*(part[1:-1].replace('""', '"') if re.fullmatch(_PART, part) else part for part in parts))
