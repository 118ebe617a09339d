"""The fast ways through PostgreSQL's connectors give the same results as the general ones."""

import random
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from ottla.client import RecordColumns
from ottla.connect import Batch, Record
from ottla.connect.model import Records
from ottla.connect.settings import configured
from ottla.connect.tasks.encoding import encoded
from ottla.connect.tasks.sink.bisect_batch import write_bisecting
from ottla.connect.tasks.sink.group_inputs import _cut
from ottla.connect.testing import MemoryOffsetStore
from tests.client.time_limit import limited
from tests.connect.connectors.postgres.capturing import begin, caught_up, end, source, until

pytest.importorskip("psycopg", reason="psycopg is not installed")

from ottla.connect.connectors.postgres.messages import PlainRow
from ottla.connect.connectors.postgres.row_changes import ColumnType, TableSchema, json_value
from ottla.connect.connectors.postgres.row_format import RowFormat

CHARACTERS = "".join(map(chr, [*range(1, 0x180), 0x2028, 0x1F600]))
VALUES = {
    16: ["t", "f"],
    23: ["1", "-20"],
    701: ["0.1", "-0", "1e+300", "NaN", "-Infinity"],
    1700: ["12.50", "123456789012345678901234567890.10", "Infinity"],
    25: ["", "Zoë", "null", "100 %b", *CHARACTERS],
    3802: ['{"a": [1.10]}', "null", '"x"'],
    1082: ["2026-12-24", "infinity", "0044-03-15 BC"],
    1114: ["2026-12-24 01:02:03.5", "infinity", "0044-03-15 00:00:00 BC"],
    1184: ["2026-12-24 01:02:03+00", "1900-01-01 00:00:00+05:30", "-infinity", "0044-03-15 00:00:00+00 BC"],
}
"""For the object id of each type, texts as PostgreSQL writes them."""


def rows(rng: random.Random, kinds: list[int], count: int) -> Iterator[PlainRow]:
    usual = rng.random() < 0.5
    for _ in range(count):
        texts = [VALUES[kind][0] if usual else rng.choice([*VALUES[kind], None]) for kind in kinds]
        yield [None if text is None else text.encode() for text in texts]


@pytest.mark.parametrize("seed", range(5))
def test_a_column_at_a_time_gives_the_same_json_as_a_value_at_a_time(seed: int) -> None:
    rng = random.Random(seed)
    kinds = [25, 25, *rng.choices(list(VALUES), k=4)]
    columns = {f'c%b"{n}': ColumnType(kind, -1, "", "b") for n, kind in enumerate(kinds)}
    names = tuple(columns)[: 1 + seed % 2]
    given = [[b"k%d" % n, *row[1:]] for n, row in enumerate(rows(rng, kinds, 50))]
    if seed % 2:
        given = [[row[0], row[1] or b"x", *row[2:]] for row in given]
    keys, values, _ = RowFormat(TableSchema("public", "t", "t", columns, names), names).written(given, range(6))
    for row, key, value in zip(given, keys, values, strict=True):
        texts = [None if text is None else text.decode() for text in row]
        named = zip(columns.items(), texts, strict=True)
        assert value == encoded({name: json_value(text, kind.oid) for (name, kind), text in named})
        assert key == (row[0] if seed % 2 == 0 else msgspec.json.encode(texts[:2]))


COLUMNS = "id int PRIMARY KEY, name text, short varchar(9), price numeric, weight float8, ok bool, about jsonb, at date"
ROWS = [
    """{"id": 1, "name": "plain", "short": "a,b", "price": 12.50, "weight": -0, "ok": true, "about": null,
    "at": null}""",
    r"""{"id":2,"name":"a \"b\" \\ \n \u00e9, {x}","short":"","price":"NaN","weight":1e5,"ok":"f","about":{"a":"\"b"},
    "at":"2026-12-24"}""",
    """{"id":"3","name":"null","short":null,"price":123456789012345678901234567890.10,"weight":"-Infinity","ok":null,
    "about":"5","at":"infinity"}""",
    """{"id":4,"name":{"a":"b,c"},"short":12.50,"price":1,"weight":0.1,"ok":"yes","about":[1.10,"x"],
    "at":"0044-03-15 BC"}""",
    r"""{"id":5,"name":"\n\\.\n","short":"ü","price":null,"weight":null,"ok":false,"about":5,"at":null}""",
]


@pytest.mark.parametrize("chosen", [[0], [1], [2], [3], [4], [0, 1, 2, 3]])
@limited
async def test_new_rows_are_the_same_as_upserted_ones(chosen: list[int], url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    found = []
    for table, is_upserted in (("copied", False), ("upserted", True)):
        await database.execute(f"CREATE TABLE {table} ({COLUMNS})")
        sink: Any = configured(PostgresSink, {"url": url, "table": table})
        await sink.open()
        if is_upserted:
            sink._copied.fail()
        await sink.write(Batch(Record("t", ROWS[n].encode(), b"%d" % n, partition=0, offset=n) for n in chosen))
        if not is_upserted and chosen != [4]:  # the text of this column may end the data
            assert not sink._copied._pause, "COPY has failed"
        await sink.close()
        found.append(await (await database.execute(f"SELECT t::text FROM {table} t ORDER BY id")).fetchall())
    assert found[0] == found[1]
    assert len(found[0]) == len(chosen)


@limited
async def test_rows_that_exist_are_changed_by_a_batch_of_new_ones(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text); INSERT INTO things VALUES (3, 'old')")
    sink: Any = configured(PostgresSink, {"url": url, "table": "things"})
    await sink.open()
    for start in (0, 5):
        records = [Record("t", b'{"id":%d,"name":"new"}' % n, b"%d" % n, partition=0, offset=n) for n in range(5)]
        for record in records:
            record.offset = start + (record.offset or 0)
        await sink.write(Batch(records))
    await sink.close()
    found = await (await database.execute("SELECT * FROM things ORDER BY id")).fetchall()
    assert found == [(number, "new") for number in range(5)]


@pytest.mark.parametrize("bytes_max", [0, 1, 5, 12, 1_000])
def test_a_batch_is_cut_by_its_size_between_records(bytes_max: int) -> None:
    rng, left = random.Random(bytes_max), []
    for partition in range(3):
        values: list[bytes | None] = [rng.choice([None, b"x" * rng.randrange(8)]) for _ in range(10)]
        columns = list(range(10)), [0] * 10, [None] * 10, values, [()] * 10
        left.append(RecordColumns[bytes, bytes]("t", partition, *columns))
    expected = [(columns.partition, offset) for columns in left for offset in columns.offsets]
    seen: list[tuple[int, int]] = []
    while left:
        some, left = _cut(left, bytes_max)
        batch = Batch.of(some)
        assert len(batch) == 1 or sum(len(record.value or b"") for record in batch) <= bytes_max
        assert all(columns.offsets for columns in (*some, *left))
        seen += [(record.partition or 0, record.offset or 0) for record in batch]
    assert seen == expected


@pytest.mark.parametrize("value", [b"", b"{}", b"[1]", b'{"id":1', b'{"id":2,"name":"x"}{}', b'{"id":"x","name":"y"}'])
@limited
async def test_a_record_that_is_no_row_is_a_dead_letter_wherever_it_is(value: bytes, url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text)")
    for place in range(3):
        sink: Any = configured(PostgresSink, {"url": url, "table": "things"})
        await sink.open()
        values = [b'{"id":%d,"name":"good"}' % n for n in range(4)]
        values[place] = value
        outcome = await write_bisecting(
            sink.write, Batch(Record("t", each, b"%d" % n, partition=place, offset=n) for n, each in enumerate(values))
        )
        await sink.close()
        assert (outcome.done, [bad.record.value for bad in outcome.bad]) == (4, [value])
        found = await (await database.execute("DELETE FROM things RETURNING id")).fetchall()
        assert sorted(found) == [(n,) for n in range(4) if n != place]


@pytest.mark.parametrize("seed", range(4))
@limited
async def test_any_changes_give_the_same_rows_in_both_ways(seed: int, url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    rng, sinks = random.Random(seed), list[Any]()
    for table in ("fast", "general"):
        await database.execute(f"CREATE TABLE {table} (id int PRIMARY KEY, a int DEFAULT 1, b int DEFAULT 2)")
        sinks.append(configured(PostgresSink, {"url": url, "table": table}))
        await sinks[-1].open()
    offset = 0
    for _ in range(60):
        records = []
        is_partial = seed % 2 and rng.random() < 0.3
        for _ in range(rng.randrange(1, 9)):
            number = rng.randrange(2 if is_partial else 30)
            fields = {"a": rng.randrange(99), "b": rng.randrange(99)}
            if is_partial and rng.random() < 0.9:
                del fields[rng.choice("ab")]
            value = None if rng.random() < 0.2 else msgspec.json.encode({"id": number, **fields})
            records.append(Record("t", value, b"%d" % number, partition=0, offset=offset))
            offset += 1
        sinks[1]._copied.fail()
        found = []
        for sink in sinks:
            await sink.write(Batch(records))
            found.append(await (await database.execute(f"SELECT * FROM {sink.table} ORDER BY id")).fetchall())
        assert found[0] == found[1]
        assert seed % 2 or not sinks[0]._copied._pause
    for sink in sinks:
        await sink.close()


@limited
async def test_a_row_that_a_batch_changes_twice_does_not_end_the_use_of_copy(url: str, database: Any) -> None:
    from ottla.connect.connectors.postgres import PostgresSink

    await database.execute("CREATE TABLE things (id int PRIMARY KEY, name text)")
    sink: Any = configured(PostgresSink, {"url": url, "table": "things"})
    await sink.open()
    names = b"first", b"second"
    await sink.write(
        Batch(Record("t", b'{"id":1,"name":"%b"}' % name, b"1", partition=0, offset=n) for n, name in enumerate(names))
    )
    assert not sink._copied._pause
    await sink.close()
    assert await (await database.execute("SELECT * FROM things")).fetchall() == [(1, "second")]


@limited
async def test_a_transaction_continues_in_its_middle(url: str, database: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ottla.connect.connectors.postgres.stream.RECORDS", 20)
    await database.execute("CREATE TABLE things (id int PRIMARY KEY)")
    position, keys, stops = None, list[str](), 0
    while len(keys) < 102:
        made = source(url)
        await made.open()
        items = made.read("", position)
        item = await anext(items)
        if position is None:
            position = item.value  # from which the source goes on, now that there is a slot
            async with database.transaction():
                await database.execute("INSERT INTO things SELECT generate_series(1, 50)")
                await database.execute("UPDATE things SET id = 100 WHERE id = 50")
                await database.execute("INSERT INTO things SELECT generate_series(51, 99)")
                await database.execute("DELETE FROM things WHERE id = 1")
        while not isinstance(item, list):
            item = await anext(items)
        for entry in item:
            keys += [record.key for record in (entry if isinstance(entry, Records) else (entry,))]
        position, stops = item[-1].position, stops + 1
        await items.aclose()
        await made.close()
    assert keys == [*map(str, range(1, 51)), "50", "100", *map(str, range(51, 100)), "1"]
    assert stops > 5


@pytest.mark.parametrize("identity", ["DEFAULT", "FULL"])
@limited
async def test_many_updates_with_either_identity(identity: str, url: str, database: Any) -> None:
    await database.execute("CREATE TABLE things (large text, id int PRIMARY KEY, n int)")
    await database.execute(f"ALTER TABLE things ALTER large SET STORAGE EXTERNAL, REPLICA IDENTITY {identity}")
    offset_store = MemoryOffsetStore()
    task = begin(url, offset_store, unchanged_columns="omit")
    await database.execute("INSERT INTO things SELECT repeat('x', 3000), i, 0 FROM generate_series(1, 40) i")
    await until(offset_store, task, 40)
    await caught_up(offset_store, task)
    del offset_store.records[40:]  # rows that both the copy and the changes have brought
    await database.execute("UPDATE things SET n = 1; UPDATE things SET id = id + 100 WHERE id > 20")
    found = (await until(offset_store, task, 120))[40:]
    await end(task)
    large = {"large": "x" * 3000} if identity == "FULL" else {}
    assert found[:40] == [(str(n), {**large, "id": n, "n": 1}) for n in range(1, 41)]
    assert [key for key, value in found[40:] if value is None] == [str(n) for n in range(21, 41)]
    moved = [value for _, value in found[40:] if value is not None]
    assert [(value["id"], value["n"], value["large"]) for value in moved] == [
        (n, 1, "x" * 3000) for n in range(121, 141)
    ]
