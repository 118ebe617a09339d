"""Connections to PostgreSQL: their session settings, their timeouts, and errors with hints."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import psycopg
from psycopg import sql
from psycopg.conninfo import conninfo_to_dict

from ottla.client import ConfigError

from ...secrets import Secret

SOURCE_SETTINGS = (
    # Each value has the same text in a query and in the WAL.
    "client_encoding=UTF8",
    "timezone=UTC",
    "datestyle=ISO",
    "intervalstyle=iso_8601",
    "extra_float_digits=1",
    "bytea_output=hex",
    # A policy that would hide rows is an error, as in pg_dump.
    "row_security=off",
    # A lock that is waited for may block the application, or make it the victim of a deadlock (after 1 s by default).
    "lock_timeout=300ms",
    "default_transaction_isolation=read\\ committed",
    "synchronous_commit=local",
    "jit=off",
)
OPTIONS = " ".join(f"-c {setting}" for setting in SOURCE_SETTINGS)
DEFAULTS = {
    "fallback_application_name": "ottla",
    "connect_timeout": "30",
    "keepalives_idle": "20",
    "keepalives_interval": "10",
    "keepalives_count": "4",
}
"""Parameters of libpq that the URL may replace. A host that has vanished is noticed within a minute."""

DATABASE_IDENTITY = "extract(epoch FROM pg_postmaster_start_time()) || current_database()"
"""Differs in every copy of a database, whereas a physical one keeps the system identifier. A restart changes it too."""


class Blocked(Exception):
    """The source must wait. The message names what it waits for, such as ``a lock on public.orders``."""


async def connected(url: Secret, options: str | None = None, **parameters: str) -> psycopg.AsyncConnection[Any]:
    """Connect to a database, adding ``options`` to any in the URL. Raises ConfigError and psycopg.Error."""
    try:
        given: dict[str, Any] = {**DEFAULTS, **conninfo_to_dict(url.reveal()), **parameters}
        if options:
            given["options"] = f"{given.get('options', os.environ.get('PGOPTIONS', ''))} {options}"
        return await psycopg.AsyncConnection.connect(autocommit=True, **given)
    except psycopg.ProgrammingError:  # its message has parts of the URL, which may be secret
        raise ConfigError(
            "url is not the address of a database.",
            hint="It has the form postgresql://USER:PASSWORD@HOST:PORT/DATABASE.",
        ) from None
    except psycopg.OperationalError as error:
        if "unsupported startup parameter" not in str(error):
            raise
        raise ConfigError(
            "url names a connection pool such as PgBouncer, which refuses the settings of a session.",
            hint="Give the address of PostgreSQL itself.",
        ) from None


class SourceConnection:
    """A connection of the source, which is aborted if a statement has no response within ``timeout_s``."""

    def __init__(self, connection: psycopg.AsyncConnection[Any], timeout_s: float) -> None:
        self.connection = connection
        self.version = connection.info.server_version
        self._timeout_s = timeout_s
        self._has_timed_out = False  # also in a statement of another task, which has ended the connection

    async def execute(self, statement: sql.Composable | str, *arguments: Any) -> psycopg.AsyncCursor[Any]:
        """Run a statement. Raises psycopg.Error, and TimeoutError."""
        # Names may contain %, so a composed statement has literals instead of arguments.
        text = statement.encode() if isinstance(statement, str) else statement.as_bytes(self.connection)
        timer = asyncio.get_running_loop().call_later(self._timeout_s, self._time_out)
        try:
            return await self.connection.execute(text, arguments or None, prepare=False)
        except psycopg.OperationalError as error:
            if self._has_timed_out:
                raise TimeoutError(f"PostgreSQL has not responded for {self._timeout_s:g} s") from error
            raise
        finally:
            timer.cancel()

    def _time_out(self) -> None:
        self._has_timed_out = True
        abort(self.connection)

    async def row(self, statement: sql.Composable | str, *arguments: Any) -> Any:
        return await (await self.execute(statement, *arguments)).fetchone()

    async def rows(self, statement: sql.Composable | str, *arguments: Any) -> list[Any]:
        return await (await self.execute(statement, *arguments)).fetchall()

    async def value(self, statement: sql.Composable | str, *arguments: Any) -> Any:
        found = await self.row(statement, *arguments)
        return None if found is None else found[0]

    @asynccontextmanager
    async def transaction(self, locks: str, mode: str = "READ ONLY") -> AsyncIterator[None]:
        """Run the block in a transaction. A lock timeout or deadlock raises Blocked, whose message names ``locks``."""
        await self.execute(f"BEGIN {mode}")
        try:
            yield
        except Exception as error:
            with suppress(psycopg.Error, TimeoutError):
                await self.execute("ROLLBACK")
            if isinstance(error, psycopg.errors.LockNotAvailable | psycopg.errors.DeadlockDetected):
                raise Blocked(f"a lock on {locks}") from error
            raise
        await self.execute("COMMIT")

    async def is_alive(self) -> bool:
        """Whether the connection is still open. An idle one is tested with a query."""
        if self.connection.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
            with suppress(psycopg.Error, TimeoutError):
                await self.execute("SELECT")
        return not self.connection.closed

    async def aclose(self) -> None:
        await self.connection.close()


def abort(connection: psycopg.AsyncConnection[Any]) -> None:
    """Shut the socket down, so that a waiting statement fails. A cancel request would wait for the server."""
    with suppress(OSError, psycopg.Error), socket.socket(fileno=os.dup(connection.fileno())) as copy:
        copy.shutdown(socket.SHUT_RDWR)
