"""Transforms of whole records: their topics and headers."""

import re
from collections.abc import Callable
from typing import Any

from ottla.client import ConfigError

from ..model import Record
from ..tasks.encoding import encoded
from .options import TransformOptions
from .parts import KeyOrValue
from .times import TimeFormat

RecordTransform = Callable[[Record], Record | None]


def regex_router(options: TransformOptions) -> RecordTransform:
    """Rename topics that match a pattern as a whole."""
    try:
        pattern = re.compile(options.text("regex"))
    except re.error as error:
        raise ConfigError(f"{options.name}.regex: {error}.") from None
    replacement = re.sub(r"\$(\d+)", r"\\\1", options.text("replacement"))

    def apply(record: Record) -> Record:
        if found := pattern.fullmatch(record.topic):
            record.topic = found.expand(replacement)
        return record

    return apply


def timestamp_router(options: TransformOptions) -> RecordTransform:
    """Add the time of a record to its topic."""
    name, format_ = (
        options.text("topic.format", "${topic}-${timestamp}"),
        TimeFormat(options.text("timestamp.format", "yyyyMMdd")),
    )

    def apply(record: Record) -> Record:
        if record.timestamp_ms is not None:
            time = format_.write(record.timestamp_ms)
            record.topic = name.replace("${topic}", record.topic).replace("${timestamp}", time)
        return record

    return apply


def filter_out(options: TransformOptions) -> RecordTransform:
    """Leave out all records, or those that its predicate chooses."""
    return lambda _: None


def set_schema_metadata(options: TransformOptions) -> RecordTransform:
    """Do nothing: JSON has no schema."""
    options.text("schema.name", "")
    options.text("schema.version", "")
    options.text("replace.null.with.default", "true")
    return lambda record: record


def insert_header(options: TransformOptions) -> RecordTransform:
    """Add a header."""
    header = options.text("header"), options.text("value.literal").encode()

    def apply(record: Record) -> Record:
        record.headers = (*record.headers, header)
        return record

    return apply


def drop_headers(options: TransformOptions) -> RecordTransform:
    """Leave out headers."""
    names = set(options.texts("headers"))

    def apply(record: Record) -> Record:
        record.headers = tuple(header for header in record.headers if header[0] not in names)
        return record

    return apply


def header_from(part: KeyOrValue, options: TransformOptions) -> RecordTransform:
    """Copy or move fields into headers."""
    fields, headers, operation = options.texts("fields"), options.texts("headers"), options.text("operation")
    options.text("replace.null.with.default", "true")
    if len(fields) != len(headers) or operation not in ("move", "copy"):
        raise ConfigError(f"{options.name} needs as many headers as fields, and the operation move or copy.")

    def change(found: dict[str, Any], record: Record) -> dict[str, Any]:
        pairs = zip(fields, headers, strict=True)
        record.headers += tuple((header, encoded(found[field])) for field, header in pairs if field in found)
        return {name: value for name, value in found.items() if operation == "copy" or name not in fields}

    return part.changed(change)
