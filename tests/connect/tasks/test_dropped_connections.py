"""A record at which the destination ends the connection does not block the others."""

from contextlib import suppress
from typing import Any

import pytest

from ottla.connect import Record
from ottla.connect.settings import configured
from ottla.connect.tasks.sink import bisect_batch
from ottla.connect.testing.memory_cluster import MemoryCluster, MemoryInputs
from tests.client.time_limit import limited

KILLER = """
    CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF NEW.name = 'killer' THEN PERFORM pg_terminate_backend(pg_backend_pid()); END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER dies BEFORE INSERT ON things FOR EACH ROW EXECUTE FUNCTION die();
"""


@pytest.mark.parametrize("killers", [[17], [0], [30, 31], [3, 99]])
@limited
async def test_a_record_that_ends_each_connection_is_a_dead_letter(
    killers: list[int], url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    monkeypatch.setattr(bisect_batch, "DROP_PAUSE_S", 0.0)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text)")
    await database.execute(KILLER)
    rows = (b'{"id":%d,"name":"%b"}' % (n, b"killer" if n in killers else b"good") for n in range(120))
    cluster = MemoryCluster([Record("t", row, b"%d" % n, partition=0, offset=n) for n, row in enumerate(rows)])
    is_done = False
    while not is_done:
        with suppress(ConnectionResetError):  # as at the end of a batch, where no later record shows anything
            sink = configured(PostgresSink, {"url": url, "table": "things"})
            sink.errors_tolerance = "all"
            is_done = await MemoryInputs(sink, cluster, 50).run()
    found = await (await database.execute("SELECT id FROM things ORDER BY id")).fetchall()
    assert [each.offset for each in cluster.dead_letters] == killers
    assert [number for (number,) in found] == [number for number in range(120) if number not in killers]
