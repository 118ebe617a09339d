"""Writes records to the outbox table, in the caller's transaction."""

import sys
import zlib
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import Any

from ottla.common.clock import SystemClock
from ottla.common.durations import Duration
from ottla.protocol.error_codes import ErrorCode

from ..errors import ConfigError, RecordTooLarge, RequestFailed
from ..produce.appender import smallest_batch_bytes
from ..produce.encoding import HeadersLike, OutgoingColumns, RecordEncoding, encode_columns
from ..produce.options import with_delivery
from ..produce.record_placement import MAX_MESSAGE_BYTES
from ..records import K, V
from ..serializers import Codec, NeedsCluster, codec_for
from ..tracing import trace_headers
from .connections import DatabaseConnection, async_database, blocking_database, is_missing_table, run_sync_of
from .table import RECORD_COLUMNS, TABLE, Row, ddl, encode_headers, quoted, topic_error

_CLOCK = SystemClock()

Statements = Iterator[tuple[str, Sequence[Any]]]
"""Statements with their parameters. Each is executed before the next one is requested."""


class Outbox[K = bytes, V = bytes]:
    """Sends records if and only if a transaction of PostgreSQL or SQLite commits.

    The records are written to a table, from which the connector ``outbox-source`` relays them to their topics. An
    Outbox needs no cluster and keeps no connection, so threads, tasks and forked processes may share it.

    ``key`` and ``value`` are types or codecs, as for a producer, but none with a schema. ``max_message_bytes`` is the
    ``max.message.bytes`` of the topics. Raises ConfigError.
    """

    _needs_transaction = True

    def __init__(
        self,
        *,
        key: type[K] | Codec[K] = bytes,  # type: ignore[assignment]
        value: type[V] | Codec[V] = bytes,  # type: ignore[assignment]
        table: str = TABLE,
        max_message_bytes: int = MAX_MESSAGE_BYTES,
    ) -> None:
        if type(max_message_bytes) is not int or max_message_bytes <= 0:
            raise ConfigError(f"max_message_bytes is {max_message_bytes!r:.100}.", hint="Give a number above 0.")
        self.table = table
        self._quoted = quoted(table)
        self._encoding = RecordEncoding(_codec(key, "key"), _codec(value, "value"))
        self._max_message_bytes = max_message_bytes

    def send(
        self,
        connection: Any,
        topic: str,
        value: V | None,
        key: K | None = None,
        headers: HeadersLike = None,
        *,
        timestamp_ms: int | None = None,
        delay_s: Duration | None = None,
        deliver_at: datetime | None = None,
    ) -> None:
        """Write a record in the transaction of ``connection``. The other arguments are those of ``Producer.send``.

        ``connection`` is a connection of Django, psycopg, psycopg2 or sqlite3, or a Session, scoped_session or
        Connection of SQLAlchemy. The timestamp and a delay count from this call, not from the commit.

        Raises ConfigError in autocommit mode outside a transaction, and if the table does not exist. Raises
        UnencodableRecord, RecordTooLarge, RequestFailed or TypeError for an invalid record, and the database's errors.
        """
        self._insert(connection, self._row(topic, value, key, headers, timestamp_ms, delay_s, deliver_at))

    async def asend(
        self,
        connection: Any,
        topic: str,
        value: V | None,
        key: K | None = None,
        headers: HeadersLike = None,
        *,
        timestamp_ms: int | None = None,
        delay_s: Duration | None = None,
        deliver_at: datetime | None = None,
    ) -> None:
        """Write a record as ``send`` does, with an asynchronous connection.

        That is a connection of psycopg, asyncpg or aiosqlite, or an AsyncSession, async_scoped_session or
        AsyncConnection of SQLAlchemy.
        """
        row = self._row(topic, value, key, headers, timestamp_ms, delay_s, deliver_at)
        if (run_sync := run_sync_of(connection)) is not None:
            await run_sync(self._insert, row)
            return
        database = async_database(connection, "send")
        with self._naming_missing_table():
            for statement in self._inserting(database, row):
                await database.execute(*statement)

    def create_table(self, connection: Any) -> None:
        """Create the table, unless it exists. Several processes may do so at once.

        The creation joins an open transaction, and is otherwise committed. Raises ConfigError.
        """
        database = blocking_database(connection, "create_table")
        database.execute(self._creating(database.dialect), ())
        if database.commit is not None:
            database.commit()

    async def acreate_table(self, connection: Any) -> None:
        """Create the table as ``create_table`` does, with an asynchronous connection."""
        if (run_sync := run_sync_of(connection)) is not None:
            await run_sync(self.create_table)
            return
        database = async_database(connection, "create_table")
        await database.execute(self._creating(database.dialect), ())
        if database.commit is not None:
            await database.commit()

    def ddl(self, dialect: str) -> str:
        """Return the statement that creates the table in "postgresql" or "sqlite", for a migration."""
        return ddl(self.table, dialect)

    def _row(
        self,
        topic: str,
        value: V | None,
        key: K | None,
        headers: HeadersLike,
        timestamp_ms: int | None,
        delay_s: Duration | None,
        deliver_at: datetime | None,
    ) -> Row:
        """Encode a record as an outbox row. It is validated now, since the relay sees it only after the commit."""
        if delay_s is not None or deliver_at is not None:
            headers = with_delivery(headers, delay_s, deliver_at, _CLOCK)
        times = None if timestamp_ms is None else [timestamp_ms]
        given = OutgoingColumns(topic, [value], [key], [headers], None, times)
        encoding = self._encoding
        if "opentelemetry.trace" in sys.modules:  # the relay sends the record, and knows nothing of the current span
            encoding = encoding._replace(interceptors=(trace_headers(),))
        record = encode_columns(encoding, given, _CLOCK.now_ms)
        if reason := topic_error(topic):
            raise RequestFailed(ErrorCode.INVALID_TOPIC_EXCEPTION, f"the topic is {topic!a:.100}: {reason}.")
        if (size := smallest_batch_bytes(record.largest)) > self._max_message_bytes:
            error = RecordTooLarge(size, self._max_message_bytes)
            error.hint = "Send a smaller record, or raise the topic's max.message.bytes and Outbox(max_message_bytes)."
            raise error
        assert record.keys is not None
        fields = None if record.headers is None else encode_headers(record.headers[0])
        return topic, record.keys[0], record.values[0], fields, record.timestamps_ms[0]

    def _insert(self, connection: Any, row: Row) -> None:
        database = blocking_database(connection, "send")
        with self._naming_missing_table():
            for statement in self._inserting(database, row):
                database.execute(*statement)

    def _inserting(self, database: DatabaseConnection, row: Row) -> Statements:
        if self._needs_transaction and not database.in_transaction():
            # Most libraries begin a transaction at its first statement, sqlite3 only at one that may write. Their
            # settings are too many to tell whether they will, so a statement without effect finds it out.
            yield (f"DELETE FROM {self._quoted} WHERE 0" if database.dialect == "sqlite" else "SELECT 1"), ()
            if not database.in_transaction():
                raise ConfigError(
                    "the connection is in autocommit mode and outside a transaction, so the record would be sent "
                    "whether or not your other changes are committed.",
                    hint="Write your data and the record in one transaction, such as Django's transaction.atomic() "
                    "or psycopg's connection.transaction(). For a signal such as post_save, it must be around save().",
                )
        marks = ", ".join(database.placeholder.format(number) for number in range(1, len(row) + 1))
        yield f"INSERT INTO {self._quoted} ({', '.join(RECORD_COLUMNS)}) VALUES ({marks})", row

    def _creating(self, dialect: str) -> str:
        if dialect == "sqlite":
            return self.ddl(dialect)
        # Concurrent CREATE TABLE IF NOT EXISTS fail on a unique index of the catalog, and each needs the privilege
        # CREATE even if the table exists. The lock has no schema in its key, as the name may be given without one.
        lock = zlib.crc32(f"ottla create {self.table.rpartition('.')[2]}".encode())
        return (
            f"DO $$ BEGIN IF to_regclass('{self._quoted}') IS NULL THEN "
            f"PERFORM pg_advisory_xact_lock({lock}); {self.ddl(dialect)}; END IF; END $$"
        )

    @contextmanager
    def _naming_missing_table(self) -> Iterator[None]:
        try:
            yield
        except Exception as error:
            if not is_missing_table(error):
                raise
            raise ConfigError(
                f"the outbox table {self.table} does not exist in this database.",
                hint="Call outbox.create_table(connection) once, or run outbox.ddl(dialect) in a migration.",
            ) from error


class AutocommitOutbox(Outbox[K, V]):
    """An Outbox that does not require an open transaction. Django's Tasks API may be called without one."""

    _needs_transaction = False


def _codec(what: Any, flag: str) -> Codec[Any] | None:
    if isinstance(what, NeedsCluster):
        raise ConfigError(
            f"the outbox cannot write a {flag} with a schema, since it has no connection to the schema registry.",
            hint="Give the plain class, which is written as JSON. With use_schema = true, the relay encodes values "
            "with the schema of their topic.",
        )
    return codec_for(what, flag)
