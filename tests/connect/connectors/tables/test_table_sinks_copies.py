"""Readers of a table see the old rows until a new copy is complete, and a fault names the topic to hold."""

from contextlib import asynccontextmanager

import pytest

from ottla.connect import DestinationError
from ottla.connect.tasks.calls import call
from ottla.connect.typed_sink import BadRecords
from tests.connect.connectors.tables.copies import copy, lite, person, pg, record, truncate  # noqa: F401

# ruff: noqa: F811

OLD = [(1, "old"), (2, "old")]


class Ends:
    """Stands for CopyEnds."""

    def __init__(self, ends):
        self.ends = ends

    async def is_copy_complete(self, topic, topic_id, origin, generation, offsets):
        return generation in self.ends and offsets[0] >= self.ends[generation]


@asynccontextmanager
async def restarted(copy, ends=(), **settings):
    sink = await copy.open(**settings)
    sink.copy_ends = Ends(dict(ends))
    try:
        await call(sink.offsets, [("t", 0), ("t", 1)])
        yield sink
    finally:
        await call(sink.close)


async def step(copy, *records, ends=(), **settings):
    """Let a new sink write records and check its copies. Returns what it waits for."""
    async with restarted(copy, ends, **settings) as sink:
        if records:
            await call(sink.write, copy.batch(*records))
        await sink.check_destination()
        return sink.waiting_for()


def new(number, name="new", generation=2):
    return person(number, name, generation=generation, truncated=True, is_copy=True)


async def filled(copy):
    await copy.sql("CREATE TABLE things (id int PRIMARY KEY, name text CHECK (name <> 'bad'))")
    await copy.sql("CREATE VIEW seen AS SELECT * FROM things")
    await step(copy, person(1, "old", generation=1, is_copy=True), person(2, "old", generation=1, is_copy=True))


async def test_readers_see_the_old_rows_and_then_the_new_ones(copy):
    await filled(copy)
    assert "things" in await step(copy, new(2))
    assert await step(copy, person(9, "late", generation=1, partition=1), new(3), ends={2: 5})
    assert await step(copy, new(3, "newer"))
    assert await copy.rows(table="seen") == OLD
    assert await step(copy, ends={2: 5}) == ""
    assert await copy.rows(table="seen") == [(2, "new"), (3, "newer")]
    assert await copy.rows(table="ottla_connect_staged") == []
    assert await step(copy, new(4)) == ""
    assert len(await copy.rows()) == 3


async def test_a_later_generation_replaces_an_incomplete_copy(copy):
    await filled(copy)
    await step(copy, new(5))
    assert await step(copy, new(6, generation=3), ends={2: 0})
    assert await copy.rows() == OLD
    assert await step(copy, truncate(4), person(7, "after", generation=4, truncated=True)) == ""
    assert await copy.rows() == [(7, "after")]


async def test_a_copy_with_another_key_changes_the_table_when_it_is_complete(copy):
    await filled(copy)
    row = record("a", {"code": "a"}, {"code": "text"}, ("code",), generation=2, truncated=True, is_copy=True)
    await copy.sql("DROP VIEW seen")
    await step(copy, row, add_columns=True)
    assert await copy.rows() == OLD
    await step(copy, ends={2: 3}, add_columns=True)
    assert await copy.rows("code") == [("a",)]


async def test_a_copy_is_published_only_after_the_dead_letters_of_its_bad_rows(copy):
    await filled(copy)
    await step(copy, new(3), new(4, "bad"), new(5))
    async with restarted(copy, {2: 5}) as sink:
        with pytest.raises(BadRecords) as raised:
            await sink.check_destination()
        assert ([bad.record.offset for bad in raised.value.bad], await copy.rows()) == ([3], OLD)
        await sink.check_destination(raised.value.bad)
    assert await copy.rows() == [(3, "new"), (5, "new")]


async def test_a_fault_of_the_table_blames_its_topic_and_keeps_the_old_rows(copy):
    await filled(copy)
    wider = {"id": "integer", "more": "text"}
    for headers in ({"generation": 1}, {"generation": 2, "truncated": True, "is_copy": True}):
        with pytest.raises(DestinationError, match="no column more") as raised:
            await step(copy, record(3, {"id": 3, "more": "x"}, wider, **headers), ends={2: 0})
        assert (raised.value.blamed_topic, await copy.rows()) == ("t", OLD)
    await step(copy, ends={2: 0}, add_columns=True)
    assert await copy.rows("id, more") == [(3, "x")]


async def test_a_row_to_which_others_refer_stays(pg):
    await filled(pg)
    await pg.sql("CREATE TABLE child (id int REFERENCES things ON DELETE CASCADE); INSERT INTO child VALUES (2)")
    await step(pg, new(3))
    await step(pg, new(2), ends={2: 4})
    assert (await pg.rows(), await pg.rows(table="child")) == ([(2, "new"), (3, "new")], [(2,)])


async def test_a_user_who_may_create_no_table_gets_a_warning(pg, caplog):
    await filled(pg)
    await pg.sql("CREATE ROLE no_stager; GRANT USAGE ON SCHEMA public TO no_stager")
    await pg.sql("GRANT ALL ON things, ottla_connect_offsets TO no_stager")
    try:
        async with restarted(pg) as sink:
            await sink._database.execute("SET ROLE no_stager")
            await sink.write(pg.batch(new(3)))
    finally:
        await pg.sql("DROP OWNED BY no_stager; DROP ROLE no_stager")
    assert await pg.rows() == [(3, "new")]
    assert "CREATE TABLE ottla_connect_staged" in caplog.text
