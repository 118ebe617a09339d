"""Records in JSON whose shape is in the registry."""

import json
from collections.abc import Callable
from typing import Any

import msgspec

from ..non_finite import has_non_finite
from ..serializers import codec_for, reporting_non_finite
from .avro_types import is_pydantic
from .codec import KnownSchema, RecordFormatCodec
from .json_checks import check_of


class JsonFormat(RecordFormatCodec[Any]):
    """``record`` is the class of the records; None for anything that JSON can have."""

    kind = "JSON"

    def __init__(self, record: Any, name: str) -> None:
        codec = codec_for(dict if record is None else record)
        assert codec is not None
        self.record, self.plain = record, codec
        self._encode = reporting_non_finite(msgspec.json.encode) if record is None else codec.encode
        self._decode = msgspec.json.decode if record is None else codec.decode
        self.name = "" if record is None else name or getattr(record, "__name__", "")
        self.schema = None if record is None else json.dumps(_schema(record, self.name), separators=(",", ":"))
        self._check = None if record is None or is_pydantic(record) else check_of(record)

    def encode(self, value: Any, schema: str) -> bytes:
        data = self._encode(value)
        if self._check is not None:
            self._check(value)
        return data

    def encoder(self, schema: KnownSchema) -> Callable[[Any], bytes]:
        """See RecordFormatCodec. What is validated is the JSON that readers get."""
        validate = validator(schema)

        def encode(value: Any) -> bytes:
            data = msgspec.json.encode(value)
            try:
                return validate(data)
            except ValueError as error:
                if has_non_finite(value):
                    raise ValueError(f"{error} (NaN and the infinities become null in JSON)") from None
                raise

        return reporting_non_finite(encode)

    def decode(self, data: bytes, written: KnownSchema) -> Any:
        return self._decode(data)


def validator(schema: KnownSchema) -> Callable[[bytes], bytes]:
    """Return the function that validates JSON, and returns it as it is. It raises ValueError."""
    from ottla.schemas.json_schema.values import value_checker
    from ottla.schemas.model import ReferencedSchema, SchemaText

    check = value_checker(SchemaText(schema.text, tuple(ReferencedSchema(*each) for each in schema.others)))

    def validate(data: bytes) -> bytes:
        try:
            reason = check(msgspec.json.decode(data))
        except RecursionError:
            reason = "it is nested too deeply"
        if reason:
            raise ValueError(reason)
        return data

    return validate


def _schema(record: Any, name: str) -> dict[str, Any]:
    found: dict[str, Any] = record.model_json_schema() if is_pydantic(record) else msgspec.json.schema(record)
    parts = found.pop("$defs", {})
    if (reference := found.pop("$ref", "")) and (top := parts.pop(reference.rpartition("/")[2], None)) is not None:
        found = top | found
    if parts:
        found["$defs"] = parts
    return {"$schema": "https://json-schema.org/draft/2020-12/schema", **_closed(found), "title": name}


def _closed(schema: Any) -> Any:
    """Forbid unknown properties, so that optional ones can be added later."""
    if isinstance(schema, list):
        return [_closed(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {key: _closed(each) for key, each in schema.items()}
    if isinstance(schema.get("properties"), dict) and "type" in schema:
        closed.setdefault("additionalProperties", False)
    return closed
