"""The database of a shop, with triggers that block its statements, so that a fault meets work in progress."""

from collections.abc import Iterator
from contextlib import contextmanager
from enum import IntEnum

import psycopg

from tests.helpers.polling import wait_until


class Step(IntEnum):
    """A statement that can be blocked. Its value is the key of an advisory lock."""

    INSERT_ORDER = 1  # its records are in the outbox, and its transaction is open
    HANDLE_ORDER = 2
    DELETE_BATCH = 3  # the relay has committed the batch in the cluster


BLOCK = """
CREATE FUNCTION block() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
AS 'BEGIN PERFORM pg_advisory_xact_lock_shared(TG_ARGV[0]::bigint); RETURN NULL; END'
"""
BLOCKED = "FROM pg_locks WHERE locktype = 'advisory' AND classid = 0 AND objid = {:d} AND NOT granted"


class Database:
    """``table`` has the orders, and its column ``handled`` is set by the consumer or task."""

    def __init__(self, connection: psycopg.Connection, table: str, handled: str) -> None:
        self._connection, self._table, self._handled = connection, table, handled

    def _column(self, query: str) -> list:
        return [row[0] for row in self._connection.execute(query)]

    def add_triggers(self) -> None:
        self._connection.execute(BLOCK)
        events = (f"INSERT ON {self._table}", f"UPDATE ON {self._table}", "DELETE ON ottla_outbox")
        for step, event in zip(Step, events, strict=True):
            self._connection.execute(f"CREATE TRIGGER {step.name} BEFORE {event} EXECUTE FUNCTION block({step:d})")

    @contextmanager
    def blocking(self, step: Step) -> Iterator[None]:
        """Enter once a process is at this step. None gets past it until the block ends."""
        self._connection.execute(f"SELECT pg_advisory_lock({step:d})")
        try:
            wait_until(
                lambda: self._column(f"SELECT pid {BLOCKED.format(step)}"),
                f"a process is at {step.name}",
                interval_s=0.02,
            )
            yield
        finally:
            self._connection.execute(f"SELECT pg_advisory_unlock({step:d})")

    def abort(self, step: Step) -> None:
        """End the blocked statements of a killed process. In autocommit mode, PostgreSQL would complete them."""
        blocked = f"SELECT pg_terminate_backend(pid) {BLOCKED.format(step)}"
        wait_until(lambda: not self._column(blocked), "the blocked statements have ended", interval_s=0.02)

    def orders(self) -> list[dict]:
        """Return the committed orders in the form of their records."""
        return self._column(f"SELECT to_jsonb(o) - '{self._handled}' FROM {self._table} o ORDER BY number")

    def count_handled(self) -> int:
        return self._column(f"SELECT count(*) FROM {self._table} WHERE {self._handled}")[0]

    def unhandled(self) -> list[int]:
        return self._column(f"SELECT number FROM {self._table} WHERE NOT {self._handled}")

    def has_batch(self) -> bool:
        return bool(self._column("SELECT id FROM ottla_outbox WHERE batch > 0 LIMIT 1"))

    def has_backlog(self) -> bool:
        return bool(self._column("SELECT id FROM ottla_outbox LIMIT 1"))
