"""A PostgreSQL server that the tests of this directory share."""

from collections.abc import AsyncIterator, Iterator
from typing import Any

import pytest

from tests.connect.postgres_server import postgres


def pytest_itemcollected(item: pytest.Function) -> None:
    """Mark the tests that use a server."""
    if "url" in item.fixturenames:
        item.add_marker("real_system")


@pytest.fixture(scope="session")
def url() -> Iterator[str]:
    """The URL of the server. Modules about other servers have a fixture of the same name."""
    with postgres() as running:
        yield running


@pytest.fixture
async def database(url: str) -> AsyncIterator[Any]:
    """Connect to the server. The test may create tables and slots, which are dropped after it."""
    import psycopg

    async with await psycopg.AsyncConnection.connect(url, autocommit=True) as connection:
        yield connection
        slots = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active"
        while (await connection.execute("SELECT FROM pg_replication_slots")).rowcount:
            await connection.execute(slots)  # once the server has noticed that their readers have ended
        for (name,) in await (await connection.execute("SELECT quote_ident(pubname) FROM pg_publication")).fetchall():
            await connection.execute(f"DROP PUBLICATION {name}")
        await connection.execute("DROP SCHEMA public CASCADE; CREATE SCHEMA public")
