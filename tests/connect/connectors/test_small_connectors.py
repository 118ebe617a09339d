"""Connectors are as small as the documentation promises."""

from glob import glob
from pathlib import Path
from typing import Any

from ottla.connect import Record, Secret, Sink, Source
from ottla.connect.settings import configured
from ottla.connect.testing import check_sink, check_source
from tests.client.time_limit import limited


class Lines(Source):
    """Yields every line of the files that match a pattern, and of those that are created later."""

    files: str
    topic: str

    async def units(self):
        return glob(self.files)

    async def read(self, unit, position):
        with open(unit, "rb") as file:
            file.seek(position or 0)
            for line in file:
                if line.endswith(b"\n"):
                    yield Record(self.topic, line[:-1], position=file.tell())


class People(Sink):
    """Writes keyed JSON records into the table people(id, name) of PostgreSQL."""

    url: Secret

    async def open(self):
        import psycopg

        self.db = await psycopg.AsyncConnection.connect(self.url.reveal())

    async def write(self, batch):
        last = {record.key.decode(): record.value for record in batch}
        rows = b",".join(filter(None, last.values())).decode()
        gone = [key for key, value in last.items() if value is None]
        async with self.db.transaction():
            await self.db.execute("delete from people where id = any(%s::text[]::bigint[])", [gone])
            await self.db.execute(
                "insert into people select * from json_populate_recordset(null::people, %s) "
                "on conflict (id) do update set name = excluded.name",
                [f"[{rows}]"],
            )

    async def close(self):
        if hasattr(self, "db"):  # open may have been cancelled
            await self.db.close()


@limited
async def test_a_source_of_ten_lines_loses_and_repeats_nothing(tmp_path: Path) -> None:
    for name in ("a", "b"):
        (tmp_path / f"{name}.log").write_text("".join(f"{name}{number}\n" for number in range(4)) + "unfinished")
    found = await check_source(lambda: configured(Lines, {"files": str(tmp_path / "*.log"), "topic": "lines"}))
    assert sorted(value or b"" for _, _, value in found) == [b"a0", b"a1", b"a2", b"a3", b"b0", b"b1", b"b2", b"b3"]


@limited
async def test_a_sink_of_twenty_lines_keeps_a_table_up_to_date(url: str, database: Any) -> None:
    await database.execute("CREATE TABLE people (id bigint PRIMARY KEY, name text)")

    async def read() -> list[Any]:
        return await (await database.execute("DELETE FROM people RETURNING id, name")).fetchall()

    records = [Record("people", {"id": 1, "name": "Ann"}, "1"), Record("people", {"id": 2, "name": "Bob"}, "2")]
    records += [Record("people", None, "2"), Record("people", {"id": 1, "name": "Anna"}, "1")]
    assert await check_sink(lambda: configured(People, {"url": url}), records, read) == [(1, "Anna")]
