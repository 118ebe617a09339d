"""The sink for SQLite: rows are inserted, updated and deleted by their key, exactly once."""

from collections.abc import Coroutine, Iterable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from ...model import Batch
from ..tables.destination import TableError, TableName
from ..tables.writer import DatabaseWriter, TableSink
from .database import open_database
from .tables import SqliteTables, explained

T = TypeVar("T")


class SqliteSink(TableSink):
    """Writes keyed JSON objects into tables. A record without a value deletes its row.

    How far each partition was written is in the table ``ottla_connect_offsets``, in the same transactions.
    """

    file: str
    """The database. It must exist, unless ``create`` is set."""
    table: str
    """Such as ``orders`` or ``{schema}_{table}``. ``{topic}``, ``{schema}`` and ``{table}`` are replaced."""

    def open(self) -> None:  # type: ignore[override]
        """See Connector.open."""
        if not hasattr(self, "_writer"):
            self._writer = DatabaseWriter(self, TableName("", self.table), ignores_case=True)
        if self.create and not Path(self.file).exists():
            Path(self.file).touch()
        with explained():
            self._database = open_database(self.file, writes=True)
        self._inode = Path(self.file).stat().st_ino
        _finished(self._writer.open(SqliteTables(self._database)))

    def close(self) -> None:  # type: ignore[override]
        """See Connector.close."""
        if hasattr(self, "_database"):
            self._database.close()

    def offsets(self, partitions: Iterable[tuple[str, int]]) -> Mapping[tuple[str, int], int]:  # type: ignore[override]
        """See Sink.offsets."""
        return _finished(self._writer.offsets(partitions))

    def write(self, batch: Batch) -> None:  # type: ignore[override]
        """See Sink.write."""
        if not Path(self.file).exists() or Path(self.file).stat().st_ino != self._inode:
            raise TableError(f"{self.file} was removed or replaced.", hint="The sink restarts from its positions.")
        _finished(self._writer.write(batch))


def _finished(work: Coroutine[Any, Any, T]) -> T:
    """Run a method of the writer in this thread. It never suspends, because no method of SqliteTables does."""
    try:
        work.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("the writer has suspended")
