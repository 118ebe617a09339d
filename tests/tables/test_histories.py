"""Frames, ``ottla sql`` and Parquet files have each committed record as one row or one error, with its values."""

import asyncio
import io
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from confluent_kafka.schema_registry import SchemaRegistryClient

import ottla.client as ottla
from ottla.client import sync
from ottla.client.testing import LocalCluster
from ottla.connect.configuration import check_connector
from ottla.connect.dead_letters import waiting_dead_letters
from tests.connect.tasks.harness import running
from tests.tables.histories import FORMATS, Sent, send_history
from tests.tables.judge import OF_RECORDS, Row, differences, fields_of, parse, rows_of, sql

pytestmark = pytest.mark.slow

History = dict[tuple[int, int], Sent]
SAMPLE = 2
"""So small that most fields and types first appear beyond it."""


@pytest.fixture(scope="module")
def registry(servers: LocalCluster) -> Iterator[SchemaRegistryClient]:
    with SchemaRegistryClient({"url": f"http://{servers.servers[0]}"}) as connected:
        yield connected


def check(rows: list[Row], history: History) -> None:
    places = [(row["_partition"], row["_offset"]) for row in rows]
    assert places == sorted(place for place, sent in history.items() if not sent.is_undecodable)
    for place, row in zip(places, rows, strict=True):
        sent = history[place]
        assert (row["_key"], row["_deleted"]) == (sent.key, sent.fields is None), place
        assert differences(sent.fields or {}, fields_of(row)) == {}, place


def newest(history: History) -> History:
    by_key = {sent.key or place: place for place, sent in sorted(history.items())}
    return {place: history[place] for place in by_key.values() if history[place].fields is not None}


def undecodable(history: History) -> list[tuple[int, int]]:
    return sorted(place for place, sent in history.items() if sent.is_undecodable)


def check_frames(client: sync.Client, topic: str, history: History, **options: object) -> sync.Table:
    errors: list[ottla.UndecodableRecord] = []
    table = client.table(topic, value=dict, on_error=errors.append, keep_unfit=True, **options)
    arrow = table.to_arrow()
    check(rows_of(arrow), history)
    check(rows_of(arrow, table.to_polars().to_dicts()), history)
    check(rows_of(arrow, pa.Table.from_pandas(table.to_pandas()).to_pylist()), history)
    assert [(each.partition, each.offset) for each in errors] == undecodable(history)
    return table


async def run_sink(servers: LocalCluster, topic: str, directory: Path) -> list[tuple[int | None, int | None]]:
    """Write the topic as Parquet files, and return the places of the dead letters."""
    settings = {"use": "files-sink", "topics": [topic], "directory": str(directory), "format": "parquet"}
    sink = check_connector(topic, settings | {"every_s": 0.05, "records": 10, "values": "fields"})
    async with asyncio.timeout(30), ottla.connect(servers) as client, running(client, sink) as (task, until):
        await until(lambda: task.is_idle)
        return sorted(
            (each.number("partition"), each.number("offset")) for each in await waiting_dead_letters(client, topic)
        )


def with_json(cell: Any, kind: Row) -> Any:
    """Parse the strings that are JSON text, by their type in a sink's schema object."""
    fields = dict(kind.get("fields", ()))
    if cell is None or not fields:
        return parse(cell) if cell is not None and kind["kind"] == "json" else cell
    if kind["kind"] == "list":
        return [with_json(each, fields["item"]) for each in cell]
    if kind["kind"] == "map":
        return {name: with_json(each, fields["value"]) for name, each in cell.items()}
    return by_field(cell, fields)


def by_field(cells: Row, kinds: Row) -> Row:
    """Return the first value that is not null among the columns of each field."""
    row: Row = {}
    for name, kind in kinds.items():
        if row.get(field := kind.get("field", name)) is None:
            row[field] = with_json(cells.get(name), kind)
    return row


def parquet_rows(directory: Path) -> list[Row]:
    columns = parse(max(directory.rglob("*.json")).read_bytes())["columns"]
    first_names = {column["field"]: column["name"] for column in reversed(columns)}
    kinds = {column["name"]: column["type"] | {"field": first_names[column["field"]]} for column in columns}
    kinds |= {name: {"kind": "json" if name == "_rest" else "other"} for name in OF_RECORDS}
    rows = [row for file in directory.rglob("*.parquet") for row in rows_of(pq.ParquetFile(file).read())]
    rows = [by_field(row, kinds) for row in rows]
    return sorted(rows, key=lambda row: (row["_partition"], row["_offset"]))


@pytest.mark.parametrize("form", FORMATS)
@pytest.mark.parametrize("seed", range(1))
def test_every_reader_agrees_with_a_loop_over_the_records(
    servers: LocalCluster,
    client: sync.Client,
    registry: SchemaRegistryClient,
    topic: str,
    form: str,
    seed: int,
    tmp_path: Path,
    capsysbinary: pytest.CaptureFixture[bytes],
) -> None:
    history = send_history(client, registry, topic, form, seed)
    check_frames(client, topic, history, sample=SAMPLE)
    assert check_frames(client, topic, history).unfit_records == 0
    check_frames(client, topic, newest(history), latest=True)
    dead = asyncio.run(run_sink(servers, topic, tmp_path))
    check(parquet_rows(tmp_path), history)
    assert dead == undecodable(history)
    query = f"from {topic} order by _partition, _offset"
    flags = "--skip-undecodable", "--keep-unfit", "--values", "fields", "--sample", str(SAMPLE)
    check(rows_of(pq.read_table(io.BytesIO(sql(servers, capsysbinary, query, *flags, "-o", "parquet")))), history)
    lines = sql(servers, capsysbinary, query, *flags, "--latest", "-o", "jsonl").splitlines()
    check(list(map(parse, lines)), newest(history))
