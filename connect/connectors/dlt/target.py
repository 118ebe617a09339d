"""A Singer target that loads rows with dlt: ``python -m ottla.connect.connectors.dlt.target --config FILE``."""

import argparse
import json
import os
import sys
import tempfile
from collections import defaultdict
from decimal import Decimal
from pathlib import Path
from typing import Any

os.environ["RUNTIME__DLTHUB_TELEMETRY"] = "false"

import dlt
from dlt.common.schema import Schema

from ottla.client.capture.number_types import exact_fraction

from .columns import DltColumn, DltColumns, Inexact

RowsByTable = dict[str, dict[int, dict[str, Any]]]
"""For each stream, its rows by the number of their line."""


def main() -> None:
    """Load all rows from stdin, or none. Rows are merged by their key properties, or appended if there are none.

    If the rows are refused, the reasons go to the JSON file that the config names as ``report``: ``refused`` lists the
    lines that would not be stored exactly, and ``shared`` names two streams that dlt would merge into one table.
    """
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path, required=True)
    config = json.loads(parser.parse_args().config.read_text())
    rows: RowsByTable = defaultdict(dict)
    keys: list[str] = []
    for number, line in enumerate(sys.stdin.buffer):
        message = json.loads(line, parse_float=exact_fraction, parse_int=_integer)
        if message["type"] == "SCHEMA":
            keys = message["key_properties"]
        else:
            rows[message["stream"]][number] = message["record"]
    # With a load that an earlier run has left in its directory, dlt would finish that and ignore the new rows.
    with tempfile.TemporaryDirectory(prefix="ottla-dlt-") as directory:
        dataset = config["dataset"]
        pipeline = dlt.pipeline(f"ottla_{dataset}", directory, destination=config["destination"], dataset_name=dataset)
        pipeline.sync_destination()
        hints, report = _examine(pipeline, rows, keys)
        if report:
            Path(config["report"]).write_text(json.dumps(report))
        else:
            pipeline.run(
                [_resource(name, some, keys, hints[name]) for name, some in rows.items()]
            ).raise_on_failed_jobs()


def _examine(pipeline: Any, rows: RowsByTable, keys: list[str]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Check that the destination can store the rows exactly, and choose the column types.

    Returns dlt's column hints by stream, and the report that ``main`` describes, which is empty if all rows fit.
    """
    client = pipeline.destination_client()
    schema: Schema = client.schema
    with client:

        def stored(table: str) -> dict[str, DltColumn]:
            if not hasattr(client, "get_storage_table"):  # it is no SQL database
                return {}
            return {
                schema.naming.normalize_path(name.lower()): it
                for name, it in client.get_storage_table(table)[1].items()
            }

        columns = DltColumns(schema, client.capabilities, stored)
        # dlt keeps the resource of each table in the destination, so earlier runs and other tasks count too.
        owners = {name: table["resource"] for name, table in schema.tables.items() if table.get("resource")}
        for stream in rows if keys else ():
            if (owner := owners.setdefault(columns.table(stream), stream)) != stream:
                return {}, {"shared": [owner, stream]}
        hints, refused = {}, []
        for stream, some in rows.items():
            hints[stream] = columns.choose_types(stream, list(some.values()))
            for number, row in some.items():
                try:
                    columns.check(stream, row, keys)
                except Inexact as error:
                    refused.append((number, str(error)))
    return hints, {"refused": refused} if refused else {}


def _resource(name: str, rows: dict[int, dict[str, Any]], keys: list[str], hints: Any) -> Any:
    # Of several rows with one key, dlt would keep any.
    last = {tuple(_key(row[field]) for field in keys) or number: row for number, row in rows.items()}
    how: Any = "merge" if keys else "append"
    columns: Any = keys or None
    return dlt.resource([list(last.values())], name=name, write_disposition=how, primary_key=columns, columns=hints)


def _key(value: Any) -> str:
    """Return a key field as text, so that 1, 1.0 and "1" are equal, as they are in a column."""
    return str(value).removesuffix(".0") if isinstance(value, float) else str(value)


def _integer(text: str) -> int | Decimal:
    return number if -(2**63) <= (number := int(text)) < 2**63 else Decimal(text)


if __name__ == "__main__":
    try:
        main()
    except Exception as failure:  # dlt's messages end with general advice, and only the last lines are shown
        cause: BaseException = failure
        while inner := cause.__cause__ or cause.__context__:
            cause = inner
        sys.exit(f"{type(cause).__name__}: {' '.join(str(cause).split())[:1000]}")
