"""Exposes tables and topics to DuckDB as Arrow streams, and defers the scans' warnings until the query ends."""

import logging
import threading
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import Any

import pyarrow as pa

from ottla.client import sync
from ottla.client.cluster import reachability
from ottla.client.errors import OttlaError
from ottla.common.messages import eprint
from ottla.common.reasons import Reason

_ADVICE = "To fit them, use --type FIELD=TYPE or --sample all. A time without a zone needs local_timestamp."


class ScannedTable:
    """A table that opens a new Arrow stream for each scan, from which DuckDB requests one batch at a time.

    ``error`` keeps the first exception of a scan, because DuckDB passes on only its text.
    """

    def __init__(self, schema: pa.Schema, batches: Callable[[], Generator[pa.RecordBatch]]) -> None:
        self.error: Exception | None = None
        self._schema, self._batches = schema, batches
        self._lock = threading.Lock()  # the scans of a self-join run in several threads, and share the table's counts
        self._scans: list[Generator[pa.RecordBatch]] = []

    def __arrow_c_schema__(self) -> object:
        return self._schema.__arrow_c_schema__()

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        return self.reader(self._schema, self._batches()).__arrow_c_stream__(requested_schema)

    def reader(self, schema: pa.Schema, scan: Generator[pa.RecordBatch]) -> pa.RecordBatchReader:
        """Wrap ``scan`` in an Arrow reader. If the scan fails, its exception is kept in ``self.error``."""
        self._scans.append(scan)
        return pa.RecordBatchReader.from_batches(schema, iter(lambda: self._next(scan), None))

    def _next(self, scan: Iterator[pa.RecordBatch]) -> pa.RecordBatch | None:
        with self._lock:
            try:
                return next(scan, None)
            except Exception as error:
                self.error = self.error or error
                raise

    def close(self) -> None:
        """End the scans that the query has left unfinished, as after a LIMIT."""
        with self._lock:
            for scan in self._scans:
                scan.close()


class ScannedTopic(ScannedTable):
    """A topic as a table, with the progress of its scans."""

    def __init__(
        self, client: sync.Client, topic: str, arguments: dict[str, Any], skips: bool, on_progress: Callable[[], None]
    ) -> None:
        self.done = self.total = 0
        self._on_progress = on_progress
        self._first_skipped: OttlaError | None = None
        self._table = client.table(
            topic, on_error=self._skip if skips else "raise", on_progress=self._advance, **arguments
        )
        super().__init__(self._table.schema, self._scan)

    def _skip(self, error: OttlaError) -> None:
        self._first_skipped = self._first_skipped or error

    def _advance(self, done: int, total: int) -> None:
        self.done, self.total = done, total
        self._on_progress()

    def _scan(self) -> Generator[pa.RecordBatch]:
        yield from self._table.batches()

    def warnings(self) -> Iterator[str]:
        topic, count = self._table.topic, self._table.skipped_records
        if self._first_skipped is not None:
            yield f"Records of {topic} that were skipped: {count}. The first: {self._first_skipped.args[0]}"


class _LastWarnings(logging.Handler):
    """Keeps only the last warning of each kind and topic, because each scan logs cumulative counts."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.messages: dict[tuple[str, str], str] = {}

    def emit(self, record: logging.LogRecord) -> None:
        if record.name == reachability.log.name:  # the scan waits for this node
            eprint(record.getMessage())
            return
        subject = record.args[:1] if isinstance(record.args, tuple) else ()
        text = record.getMessage()
        if getattr(record, "reason", None) is Reason.UNFIT_VALUE and isinstance(record.args, tuple):
            text = record.msg % (*record.args[:-1], _ADVICE)  # the last argument is the SDK's advice
        self.messages[str(record.msg), str(subject)] = text


@contextmanager
def warnings_at_end(topics: list[ScannedTopic]) -> Iterator[None]:
    """Print the SDK's warnings and the counts of skipped records after the block, and so below the result."""
    log, handler = logging.getLogger("ottla.client"), _LastWarnings()
    log.addHandler(handler)
    try:
        yield
    finally:
        log.removeHandler(handler)
        for message in (*(warning for topic in topics for warning in topic.warnings()), *handler.messages.values()):
            eprint(f"Warning: {message}")
