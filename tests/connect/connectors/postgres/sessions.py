"""A sample table and a session of PostgreSQL."""

from contextlib import asynccontextmanager

import pytest

psycopg = pytest.importorskip("psycopg", reason="psycopg is not installed")
THINGS = "CREATE TABLE things (id int PRIMARY KEY, note text); INSERT INTO things VALUES (1, 'early')"


@asynccontextmanager
async def session(url, **options):
    async with await psycopg.AsyncConnection.connect(url, **{"autocommit": True, **options}) as connection:
        yield connection
