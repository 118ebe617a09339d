"""Loads rows with dlt as a target of Singer: ``python -m ottla.connect.connectors.dlt.target --config FILE``."""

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


def main() -> None:
    """Load all rows of the input. Those with key properties are merged."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--config", type=Path, required=True)
    config = json.loads(parser.parse_args().config.read_text())
    rows: defaultdict[str, dict[object, Any]] = defaultdict(dict)
    keys: dict[str, list[str]] = {}
    for number, line in enumerate(sys.stdin.buffer):
        message = json.loads(line, parse_float=_fraction, parse_int=_integer)
        stream = message["stream"]
        if message["type"] == "SCHEMA":
            keys[stream] = message["key_properties"]
        else:  # of several rows with one key, dlt would keep any
            row = message["record"]
            rows[stream][tuple(str(row[name]) for name in keys[stream]) or number] = row
    # With a load that an earlier run has left in its directory, dlt would finish that and ignore the new rows.
    with tempfile.TemporaryDirectory(prefix="ottla-dlt-") as directory:
        dataset = config["dataset"]
        pipeline = dlt.pipeline(f"ottla_{dataset}", directory, destination=config["destination"], dataset_name=dataset)
        for name, some in rows.items():
            how: Any = "merge" if keys[name] else "append"
            columns: Any = keys[name] or None
            loaded = pipeline.run(list(some.values()), table_name=name, write_disposition=how, primary_key=columns)
            loaded.raise_on_failed_jobs()


def _fraction(text: str) -> float | Decimal:
    """Return a number as a float, unless that would change its value."""
    return number if Decimal(repr(number := float(text))) == Decimal(text) else Decimal(text)


def _integer(text: str) -> int | Decimal:
    return number if -(2**63) <= (number := int(text)) < 2**63 else Decimal(text)


if __name__ == "__main__":
    main()
