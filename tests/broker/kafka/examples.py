"""Requests that name existing things as often as missing ones."""

import random
from dataclasses import fields
from datetime import UTC, datetime, timedelta
from types import UnionType
from typing import Any
from uuid import UUID

from kio.schema.errors import ErrorCode

TOPIC = "there"


def example(schema: Any, rng: random.Random, name_for: Any = None, topic_id: UUID | None = None) -> Any:
    """Return an instance of one of kio's classes. ``name_for`` chooses each text by the name of its field."""
    return schema(**{field.name: _value(field, field.type, rng, name_for, topic_id) for field in fields(schema)})


def _value(field: Any, annotation: Any, rng: random.Random, name_for: Any, topic_id: UUID | None) -> Any:
    options = getattr(annotation, "__args__", ())
    if isinstance(annotation, UnionType):
        if rng.random() < 0.2:
            return None
        [annotation] = [each for each in options if each is not type(None)]
    if getattr(annotation, "__origin__", None) is tuple:
        inner = annotation.__args__[0]
        return tuple(_value(field, inner, rng, name_for, topic_id) for _ in range(rng.choice((0, 1, 1, 2))))
    if hasattr(annotation, "__dataclass_fields__"):
        return example(annotation, rng, name_for, topic_id)
    match field.metadata["kafka_type"]:
        case "string" if name_for:
            return name_for(field.name)
        case "string":
            return rng.choice((TOPIC, TOPIC, "missing", "1", "consumer", "range", ""))
        case "bytes" | "records":
            return rng.randbytes(rng.randrange(80))
        case "uuid":
            return topic_id or UUID(bytes=rng.randbytes(16))
        case "bool":
            return rng.random() < 0.5
        case "uint8" | "uint16" | "uint32":
            return rng.choice((0, 1, 2))
        case "error_code":
            return rng.choice((ErrorCode.none, ErrorCode.invalid_request))
        case "timedelta_i32" | "timedelta_i64":
            return timedelta(milliseconds=rng.choice((0, 10, -1)))
        case "datetime_i64":
            return datetime.fromtimestamp(rng.choice((0, 1_700_000_000)), UTC)
        case _:
            return rng.choice((0, 0, 1, 2, -1, -2))
