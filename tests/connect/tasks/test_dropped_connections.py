"""A record at which the destination ends the connection does not block the others."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from typing import Any

import pytest

from ottla.connect import Bad, Batch, Record
from ottla.connect.settings import configured
from ottla.connect.tasks.sink import bisect_batch
from ottla.connect.tasks.sink.task import SinkTask
from tests.client.time_limit import limited

KILLER = """
    CREATE FUNCTION die() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
        IF NEW.name = 'killer' THEN PERFORM pg_terminate_backend(pg_backend_pid()); END IF;
        RETURN NEW;
    END $$;
    CREATE TRIGGER dies BEFORE INSERT ON things FOR EACH ROW EXECUTE FUNCTION die();
"""


class Inputs:
    """Returns the records since the last commit, in batches."""

    def __init__(self, names: list[str]) -> None:
        self._names = names
        self.end = 0

    async def read(self) -> Batch:
        if self.end == len(self._names):
            await asyncio.Event().wait()
        numbers = range(self.end, min(self.end + 50, len(self._names)))
        return Batch(
            Record("t", b'{"id":%d,"name":"%b"}' % (n, self._names[n].encode()), b"%d" % n, partition=0, offset=n)
            for n in numbers
        )

    async def commit(self, ends: Mapping[tuple[str, int], int]) -> None:
        self.end = ends["t", 0]


@pytest.mark.parametrize("killers", [[17], [0], [30, 31], [3, 99]])
@limited
async def test_a_record_that_ends_each_connection_is_a_dead_letter(
    killers: list[int], url: str, database: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    monkeypatch.setattr(bisect_batch, "DROP_PAUSE_S", 0.0)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text)")
    await database.execute(KILLER)
    inputs, dead = Inputs(["killer" if n in killers else "good" for n in range(120)]), list[int]()

    @asynccontextmanager
    async def join(_: object) -> AsyncIterator[Inputs]:
        yield inputs

    async def write_dead_letters(bad: list[Bad]) -> None:
        dead.extend(each.record.offset or 0 for each in bad)

    async def run() -> None:
        while True:
            sink: Any = configured(PostgresSink, {"url": url, "table": "things"})
            with suppress(ConnectionResetError):  # as at the end of a batch, where no later record shows anything
                await SinkTask(sink, join, write_dead_letters).run()

    running = asyncio.create_task(run())
    while inputs.end < 120:
        if running.done():
            running.result()
        await asyncio.sleep(0.01)
    running.cancel()
    await asyncio.wait([running])
    found = await (await database.execute("SELECT id FROM things ORDER BY id")).fetchall()
    assert dead == killers
    assert [number for (number,) in found] == [number for number in range(120) if number not in killers]
