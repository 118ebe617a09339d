"""Writes records as a target reads them."""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from typing import Any

import msgspec

from ...connector import Sink
from ...model import Bad, Record
from .program import JSON, OBJECTS, running

log = logging.getLogger("ottla.connect")

TYPES: dict[type, str] = {bool: "boolean", int: "integer", float: "number", Decimal: "number"}
TYPES |= {str: "string", list: "array", dict: "object"}
SCHEMA_DEPTH_MAX = 20
"""Deeper objects have no ``properties``. Targets validate schemas recursively."""


async def run_target(
    command: Sequence[str], config: Mapping[str, Any], lines: Sequence[str], timeout_s: float | None = None
) -> None:
    """Run a target for these messages, until it ends. Raises RuntimeError if it fails, or TimeoutError."""
    if lines:
        async with running(command, {"config": config}) as program:
            try:
                async with asyncio.timeout(timeout_s):
                    await program.feed("\n".join([*lines, ""]).encode())
                    await program.finished()
            except TimeoutError:
                raise TimeoutError(f"the target has not written a batch within {timeout_s} s") from None


def note_tombstones(sink: Sink, records: Sequence[Record]) -> None:
    """Count and log the records without a value, which ``messages`` has left out."""
    if count := sum(record.value is None for record in records):
        sink.skipped_records += count
        log.warning("%s cannot delete rows, and skips %d records without a value.", sink.connector_name, count)


def by_topic(records: Sequence[Record]) -> dict[str, list[Record]]:
    """Return the records that have a value, in the order in which ``messages`` writes them."""
    found: defaultdict[str, list[Record]] = defaultdict(list)
    for record in records:
        if record.value is not None:
            found[record.topic].append(record)
    return found


def messages(records: Sequence[Record], keys: Sequence[str], *, skips_tombstones: bool = True) -> Iterator[str]:
    """Yield a schema for each topic, and its records. Raises Bad."""
    rows: defaultdict[str, list[dict[str, Any]]] = defaultdict(list)
    lines: defaultdict[str, list[str]] = defaultdict(list)
    for record in records:
        if record.value is not None:
            row = _row(record, keys)
            rows[record.topic].append(row)
            try:
                lines[record.topic].append(_line({"type": "RECORD", "stream": record.topic, "record": row}))
            except RecursionError:
                raise Bad(record, "the value is nested too deeply") from None
        elif not skips_tombstones:
            raise Bad(record, "the record has no value, and this sink cannot delete rows")
    for topic, some in rows.items():
        schema = {"type": "object", "properties": _properties(some, SCHEMA_DEPTH_MAX)}
        yield _line({"type": "SCHEMA", "stream": topic, "schema": schema, "key_properties": keys})
        yield from lines[topic]


def _line(message: dict[str, Any]) -> str:
    return JSON.encode(message).decode()


def _row(record: Record, keys: Sequence[str]) -> dict[str, Any]:
    try:
        row = OBJECTS.decode(record.value)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise Bad(record, f"the value is no JSON object: {error}") from None
    if missing := [name for name in keys if name not in row]:
        raise Bad(record, f"the value does not have {', '.join(missing)}")
    return row


def _properties(rows: list[dict[str, Any]], depth: int) -> dict[str, dict[str, Any]]:
    """Return the schema of each field, with the types that it has in these rows.

    A target that flattens objects drops the fields that their ``properties`` lack.
    """
    values: defaultdict[str, list[Any]] = defaultdict(list)
    for row in rows:
        for name, value in row.items():
            values[name].append(value)
    schemas: dict[str, dict[str, Any]] = {}
    for name, some in values.items():
        types = {TYPES[type(value)] for value in some if value is not None}
        schemas[name] = {"type": [*sorted(types), "null"]}
        if "object" in types and depth and (objects := [value for value in some if value and isinstance(value, dict)]):
            schemas[name]["properties"] = _properties(objects, depth - 1)
    return schemas
