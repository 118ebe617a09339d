"""``postgres-sink`` works behind PgBouncer in transaction mode, and ``postgres-source`` says why it does not."""

import pytest

from ottla.client import ConfigError
from ottla.connect import Batch
from ottla.connect.connectors.postgres import PostgresSink
from ottla.connect.connectors.postgres.connection import OPTIONS, connected
from ottla.connect.secrets import Secret
from tests.client.time_limit import limited
from tests.connect.connectors.tables.copies import Copy, person, record
from tests.connect.servers import pgbouncer


@limited
async def test_no_write_depends_on_its_session(url, database):
    with pgbouncer(url) as pooled:
        copy = Copy(PostgresSink, {"url": pooled}, None)
        sink = await copy.open(create=True)
        try:
            for turn in range(12):  # psycopg prepares a statement at its sixth use
                await sink.write(copy.batch(*(person(number, f"turn {turn}") for number in range(600))))
                await sink.write(copy.batch(record(turn, None)))
                await sink.verify()
            await sink.write(Batch())
        finally:
            await sink.close()
    found = await (await database.execute("SELECT name, count(*) FROM things GROUP BY name")).fetchall()
    assert found == [("turn 11", 599)]


@limited
async def test_a_source_names_the_pool_as_the_cause(url):
    with pgbouncer(url) as pooled, pytest.raises(ConfigError, match="connection pool such as PgBouncer"):
        await connected(Secret(pooled), OPTIONS)
