"""Drives an Iceberg sink without a cluster, and reads its tables."""

import json
import time
from collections import Counter
from contextlib import closing
from itertools import count

import msgspec
import pytest

from ottla.client import SchemaNotFound
from ottla.client.capture.table_headers import KEY, TABLE, TRUNCATE, TRUNCATE_KEY, TableHeader
from ottla.connect import Batch, Record
from ottla.connect.connectors.iceberg import IcebergSink
from ottla.connect.connectors.iceberg.catalog import CatalogAccess, open_catalog
from ottla.connect.settings import configured
from tests.connect.driven import Driven


class EmptyRegistry:
    def schema(self, schema_id):
        return None

    def key_schema(self, topic, schema_id):
        return None

    async def learn(self, ids, topic):
        assert not ids

    learn_keys = learn

    async def newest(self, subject):
        raise SchemaNotFound(subject, "", 404, 40401)


def captured(columns, key=("id",), generation=1, *, is_copy=False):
    """Return the headers of postgres-source."""
    table = TableHeader("shop", "public", "t", generation, generation > 1, columns, is_copy=is_copy)
    return (KEY, msgspec.json.encode(key)), (TABLE, msgspec.json.encode(table))


def as_bytes(value):
    return value if value is None or isinstance(value, bytes) else json.dumps(value).encode()


class Lake:
    def __init__(self, directory, catalog=""):
        self.directory, self.sinks, self.ahead_s = directory, [], 0
        self.settings = {"warehouse": str(directory), "catalog": catalog}
        self.catalog = open_catalog(CatalogAccess(**self.settings), create=True)
        self._offsets, self._times_ms = Counter(), count(1000)

    def sink(self, **settings):
        sink = configured(IcebergSink, self.settings | settings)
        sink._registry, sink._now_s = EmptyRegistry(), lambda: time.time() + self.ahead_s
        sink.connector_name, sink.topic_ids = "lake", {"t": "first"}
        self.sinks.append(sink)
        return Driven(sink)

    def record(self, value, key=None, headers=(), partition=0, topic="t"):
        """Return the next record of a partition."""
        offset = self._offsets[topic, partition]
        self._offsets[topic, partition] += 1
        return Record(topic, as_bytes(value), as_bytes(key), headers, next(self._times_ms), None, partition, offset)

    def batch(self, *values, **arguments):
        return Batch(self.record(value, **arguments) for value in values)

    def truncate(self, headers):
        return self.record(None, TRUNCATE_KEY, (*headers, (TRUNCATE, b"")))

    def table(self, name="default.t"):
        return self.catalog.load_table(name)

    def set_properties(self, properties):
        self.table().transaction().set_properties(properties).commit_transaction()

    def types(self):
        return {field.name: str(field.field_type) for field in self.table().schema().fields if field.name[0] != "_"}

    def rows(self, *columns, name="default.t"):
        rows = self.table(name).scan().to_arrow().select(columns).to_pylist()
        return sorted((tuple(row.values()) for row in rows), key=lambda row: row[0])

    def ids(self, name="default.t"):
        return [row[0] for row in self.rows("id", name=name)]


@pytest.fixture
async def lake(tmp_path):
    opened = Lake(tmp_path / "the lake")
    with closing(opened.catalog):
        yield opened
    for sink in opened.sinks:
        await sink.close()
