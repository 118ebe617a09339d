"""Helpers of table and file connectors: record keys for rows, records as lines, and previews of writes."""

from collections.abc import Iterator

import msgspec

from ottla.client.capture.table_headers import KEY, TRUNCATE, header

from ..model import Bad, Batch, Record


def described(batch: Batch, table: str) -> Iterator[str]:
    """Yield what a sink would do to a table, in lines for `ottla connect try`."""
    for record in batch:
        if header(record.headers, TRUNCATE) is not None:
            yield f"delete all rows from {table}"
            continue
        key = record.key.decode("utf-8", "backslashreplace") if record.key else "-"
        if record.value is None:
            yield f"delete {key} from {table}"
        else:
            yield f"upsert {key}: {record.value.decode('utf-8', 'backslashreplace')}"


def is_captured_change(record: Record) -> bool:
    """Return whether a source has captured the record from a table with a primary key."""
    return header(record.headers, KEY) not in (None, b"[]")


def key_of(values: list[str | None]) -> str:
    """Return the record key for a row's primary key: a single non-null value as it is, or else a JSON array."""
    if len(values) == 1 and values[0] is not None:
        return values[0]
    return msgspec.json.encode(values).decode()


def line_of(record: Record) -> bytes:
    """Return a record's value as one line. JSON is compacted to fit; any other multi-line value raises Bad."""
    value = record.value or b""
    if b"\n" in value:
        try:
            value = msgspec.json.format(value, indent=-1)
        except msgspec.DecodeError:
            raise Bad(record, "the value has several lines, and is not JSON") from None
        except RecursionError:
            raise Bad(record, "the value has several lines, and is nested too deeply to be joined") from None
    return bytes(value) + b"\n"
