"""The outbox relay's access to an outbox table in PostgreSQL.

Each transaction is one message of the simple query protocol, which the server commits without waiting for the client.
So a frozen relay holds no lock that others need. No session state is used, so transaction poolers work.
"""

from typing import Any

from psycopg import errors, sql

from ...secrets import Secret
from ..postgres.connection import DATABASE_IDENTITY, SourceConnection, connected
from .batches import OutboxTable, Unavailable

TIMEOUT_S = 60.0
LOCK_CLASS = 0x6F74_746C
"""The first key of the advisory lock that serializes claims. The second is the table's oid."""
SETTINGS = (
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED",  # a claim needs a snapshot from after its lock
    "SET LOCAL row_security = off",  # a policy that would hide rows is an error
    "SET LOCAL lock_timeout = '1s'",
    # The statistics of this table are always wrong: it is empty when it is analyzed, and large after an outage.
    "SET LOCAL enable_seqscan = off",
    "SET LOCAL enable_bitmapscan = off",
    "SET LOCAL enable_sort = off",
    "SET LOCAL jit = off",
)
DURABLE = "SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"


class PostgresOutbox(OutboxTable):
    """An outbox table, with a connection of its own that is opened by the first statement."""

    def __init__(self, url: Secret, name: str) -> None:
        super().__init__(name)
        self._url = url
        self._connection: SourceConnection | None = None

    def _literal(self, text: str) -> str:
        return sql.quote(text)

    def _identity(self) -> str:
        return f"to_hex(hashtext({DATABASE_IDENTITY} || '{self._table}'::regclass::oid))"

    async def _execute(self, statement: str, *, is_claim: bool = False) -> list[Any]:
        if self._connection is None:
            self._connection = SourceConnection(await connected(self._url, client_encoding="UTF8"), TIMEOUT_S)
        lock = f"SELECT pg_advisory_xact_lock({LOCK_CLASS}, '{self._table}'::regclass::oid::int)"
        try:
            cursor = await self._connection.execute(
                "; ".join((*SETTINGS, *((DURABLE, lock) if is_claim else ()), statement))
            )
        except (errors.UndefinedTable, errors.InvalidSchemaName) as error:
            raise self._missing() from error
        except errors.LockNotAvailable as error:
            raise Unavailable(f"a lock on {self.name}") from error
        except errors.InsufficientPrivilege as error:
            user = self._connection.connection.info.user
            raise Unavailable(
                f"the privileges SELECT, UPDATE and DELETE on {self.name} for {user} ({error.diag.message_primary})"
            ) from error
        while cursor.nextset():
            pass
        return await cursor.fetchall() if cursor.description else []

    async def close(self) -> None:
        if self._connection is not None:
            await self._connection.aclose()
