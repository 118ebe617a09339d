"""Table sinks guess no unit and no format of a key, and get the types that a Singer tap declares."""

import json
import sys
from dataclasses import replace
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

from ottla.connect import Bad, Batch, DestinationError, Record
from ottla.connect.connectors.singer.protocol import read_tap
from ottla.connect.typed_sink import BadRecords
from tests.connect.connectors.tables.copies import copy, lite, pg, record
from tests.connect.lake import lake

__all__ = ["copy", "lake", "lite", "pg"]

DIGITS = int.from_bytes(b"1234")


def binary(number, *, deletes=False):
    return Record("t", None if deletes else b'{"id":%d}' % number, number.to_bytes(4), (), 1, partition=0)


async def test_a_time_without_a_schema_waits_until_the_types_are_confirmed(pg):
    await pg.sql("CREATE TABLE things (id int PRIMARY KEY, at timestamp(3))")
    event = record({"id": 1}, {"after": {"id": 1, "at": 1709210096000}, "source": {}, "op": "c"})
    with pytest.raises(DestinationError, match="same_types = true"):
        await pg.write(event, format="debezium")
    await pg.write(event, format="debezium", same_types=True)
    assert await pg.rows() == [(1, datetime(2024, 2, 29, 12, 34, 56))]


@pytest.mark.parametrize("first", [1234, DIGITS])
@pytest.mark.parametrize("kind", ["integer", "numeric"])
async def test_a_binary_key_of_digits_deletes_no_other_row(copy, first, kind):
    await copy.sql(f"CREATE TABLE things (id {kind} PRIMARY KEY)")
    await copy.write(binary(first))
    with pytest.raises(Bad, match=f"'1234' may also be the integer {DIGITS}"):
        await copy.write(binary(DIGITS, deletes=True))
    assert await copy.rows() == [(first,)]


async def test_a_text_key_of_four_digits_deletes_its_row(copy):
    await copy.sql("CREATE TABLE things (id integer PRIMARY KEY)")
    await copy.write(record(1234, {"id": 1234}), record(DIGITS, {"id": DIGITS}))
    await copy.write(record(1234, None))
    assert await copy.rows() == [(DIGITS,)]


async def test_a_binary_key_of_digits_deletes_no_other_row_in_iceberg(lake):
    def batch(*records):
        return Batch(replace(lake.record({}, "k"), key=each.key, value=each.value) for each in records)

    await lake.sink(keys=["id"]).write(batch(binary(1234), binary(DIGITS)))
    with pytest.raises((Bad, BadRecords), match="may also be the integer"):
        await lake.sink(keys=["id"]).write(batch(binary(DIGITS, deletes=True)))
    assert lake.rows("id") == [(1234,), (DIGITS,)]


async def tapped():
    """Return the record of a tap that declares a type for each of its fields."""
    formats = {"day": "date", "at": "date-time", "naive": "date-time", "price": "singer.decimal"}
    fields = {name: {"type": ["null", "string"], "format": form} for name, form in formats.items()}
    row = {"id": 1, "day": "2024-02-29", "at": "2024-02-29T12:00:00+02:00", "naive": "2024-02-29T12:00:00"}
    lines = [
        {"type": "SCHEMA", "stream": "t", "schema": {"properties": fields}, "key_properties": ["id"]},
        {"type": "RECORD", "stream": "t", "record": row | {"price": "12.30"}},
    ]
    command = [sys.executable, "-S", "-c", "\n".join(f"print({json.dumps(line)!r})" for line in lines)]

    async def declare(*_):
        pass

    (found,) = [each async for each in read_tap(command, {"config": {}}, None, "t", 50, declare)]
    return found


TAPPED = date(2024, 2, 29), datetime(2024, 2, 29, 10, tzinfo=UTC), datetime(2024, 2, 29, 12), Decimal("12.30")


async def test_the_types_of_a_tap_reach_postgres(pg):
    found = await tapped()
    await pg.write(record(1, found.value, more=found.headers), create=True, key_columns="id")
    assert await pg.rows("day, at, naive, price") == [TAPPED]


async def test_the_types_of_a_tap_reach_iceberg(lake):
    found = await tapped()
    await lake.sink().write(Batch([lake.record(found.value, "1", found.headers)]))
    assert lake.rows("day", "at", "naive", "price") == [TAPPED]


@pytest.mark.parametrize("form", ["rows", "debezium"])
async def test_all_records_that_make_no_row_are_refused_at_once(copy, form):
    await copy.sql("CREATE TABLE things (id integer PRIMARY KEY)")
    good = {"id": 1} if form == "rows" else {"op": "c", "source": {}, "after": {"id": 1}}
    values = [good, [2], good, [4], [5]]
    with pytest.raises(BadRecords) as raised:
        await copy.write(*(record({"id": 1}, value) for value in values), format=form)
    assert [bad.record.json for bad in raised.value.bad] == [[2], [4], [5]]
    assert await copy.rows() == []
