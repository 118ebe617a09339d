"""The types that the settings of an Iceberg sink give or imply."""

import pytest

from ottla.client import ConfigError
from tests.connect.lake import lake  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.slow
in_both_modes = pytest.mark.parametrize("keys", [[], ["id"]])


@in_both_modes
@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("2012-01-02", "date"),
        ("2012-01-02 03:04:05", "timestamp"),
        ("2012-01-02T03:04:05+01:00", "timestamptz"),
        ("2012-01-02T03:04:05.123456000Z", "timestamptz"),
    ],
)
async def test_a_time_transform_implies_the_type_of_text(lake, keys, text, kind):
    for first in (0, 4):
        rows = ({"id": number, "at": at} for number, at in enumerate([text, text, "", "soon"], first))
        await lake.sink(keys=keys, partition_by=["year(at)"]).write(lake.batch(*rows))
    table = lake.catalog.load_table("default.t")
    assert str(table.schema().find_type("at")) == kind
    assert {task.file.partition[0] for task in table.scan().plan_files()} == {2012 - 1970, None}
    stored = table.scan().to_arrow().sort_by("id").to_pydict()
    assert [at and at.year for at in stored["at"]] == [2012, 2012, None, None] * 2
    assert stored["_rest"] == [None, None, None, '{"at":"soon"}'] * 2


@pytest.mark.parametrize(("text", "columns"), [("01/02/2012", {}), ("2012-01-02", {"at": "string"})])
async def test_other_text_and_given_strings_stop_the_sink(lake, text, columns):
    with pytest.raises(ConfigError, match="has the type string"):
        await lake.sink(partition_by=["day(at)"], columns=columns).write(lake.batch({"at": text}))


@in_both_modes
async def test_columns_accepts_the_names_of_iceberg(lake, keys):
    columns = dict(
        zip("abcdefg", ["boolean", "int", "long", "float", "DOUBLE", "timestamptz", "list<long>"], strict=True)
    )
    await lake.sink(keys=keys, columns=columns).write(lake.batch({"id": 1}))
    schema = lake.catalog.load_table("default.t").schema()
    assert [str(schema.find_type(name)) for name in columns] == [kind.lower() for kind in columns.values()]
