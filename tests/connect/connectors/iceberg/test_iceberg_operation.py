"""Mistaken and changed settings of an Iceberg sink, and deleted tables."""

import logging
import shutil

import pytest

from ottla.client import ConfigError
from ottla.connect import DestinationError
from ottla.connect.connectors.iceberg.catalog import CatalogAccess, CatalogMissing, open_catalog
from ottla.connect.typed_sink import BadRecords
from tests.connect.lake import lake  # noqa: F401

# ruff: noqa: F811
pytestmark = pytest.mark.slow


@pytest.mark.parametrize("mistake", [{"keys": ["ID"]}, {"keys": ["day"], "columns": {"day": "date"}}])
async def test_a_key_that_no_record_of_a_new_table_has_stops_the_sink(lake, mistake):
    batch = lake.batch(*({"id": n, "day": "2012/01/01"} for n in range(10)))
    with pytest.raises(ConfigError, match=r"none of the first 10 records.*fields are .*id"):
        await lake.sink(**mistake).write(batch)
    sink = lake.sink(keys=["id"])
    await sink.write(batch)
    assert lake.ids() == list(range(10))
    with pytest.raises(BadRecords):
        await sink.write(lake.batch(*[{"day": ""}] * 10))


async def test_a_partitioning_that_the_table_lacks_is_reported_once(lake, caplog):
    terms = ["bucket(2, id)", "day(_timestamp)", "the city"]
    await lake.sink(partition_by=terms).write(lake.batch({"id": 1, "the city": "Oslo"}))
    sink = lake.sink(partition_by=[*terms, "bucket(4, id)"])
    for number in (2, 3):
        await sink.write(lake.batch({"id": number}))
    (warning,) = (message for message in caplog.messages if "partition_by" in message)
    assert "bucket(4, id)" in warning


async def test_a_table_without_its_directory_is_written_again_once_it_is_dropped(lake, caplog):
    caplog.set_level(logging.INFO, "ottla.connect")
    await lake.sink().write(batch := lake.batch({"id": 1}))
    assert str(lake.directory / "default/t") in caplog.text
    shutil.rmtree(lake.directory / "default/t")
    with pytest.raises(DestinationError, match="drop_table"):
        await lake.sink().write(batch)
    lake.catalog.drop_table("default.t")
    await lake.sink().write(batch)
    assert lake.ids() == [1]


def test_a_missing_catalog_explains_relative_paths(tmp_path):
    with pytest.raises(CatalogMissing) as raised:
        open_catalog(CatalogAccess(str(tmp_path)))
    assert "current directory" in raised.value.hint
