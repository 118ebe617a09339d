"""JSON records that have a JSON Schema in the schema registry."""

import json
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec

from ottla.common.extras import needs_extra

from ..errors import ConfigError
from ..serializers import codec_for, finite_json
from ..typed.annotations import alternatives, is_pydantic, is_pydantic_dataclass, unaliased, union_classes
from ..typed.models import is_for_msgspec
from .codec import KnownSchema, RecordFormatCodec
from .json_checks import check_of


class JsonFormat(RecordFormatCodec[Any]):
    """The JSON Schema format. ``record`` is the class of the records, or None for any JSON value."""

    kind = "JSON"

    def __init__(self, record: Any, name: str) -> None:
        record = unaliased(record)
        if hasattr(record, "model_validate_json"):
            [record] = alternatives(record)  # without Annotated
        codec = codec_for(dict if record is None else record)
        assert codec is not None
        self.record, self.plain = record, codec
        self._encode = finite_json if record is None else codec.encode
        self._decode = msgspec.json.decode if record is None else codec.decode
        classes = union_classes(record)
        by_class = bool(classes) and not _is_known_to_msgspec(record, classes)
        own_name = "Or".join(kind.__name__ for kind in classes) if by_class else getattr(record, "__name__", "")
        self.name = "" if record is None else name or own_name
        self.schema = self._check = None
        if record is not None:
            self.schema = _text(_union_schema(classes) if by_class else _class_schema(record), self.name)
        if is_pydantic(record):
            with suppress(Exception):  # pydantic has errors of its own for a class that only has a schema of output
                self.former_schema = _text(record.model_json_schema(), self.name)
        elif record is not None and not by_class and not is_pydantic_dataclass(record):
            self._check = check_of(record)

    def encode(self, value: Any, schema: str) -> bytes:
        data = self._encode(value)
        if self._check is not None:
            self._check(value)
        return data

    def encoder(self, schema: KnownSchema) -> Callable[[Any], bytes]:
        from ottla.schemas.json_schema.common_keywords import certainly_valid

        validate, is_certain = validator(schema), certainly_valid(json.loads(schema.text))

        def encode(value: Any) -> bytes:
            data = msgspec.json.encode(value)
            # Without a null, which may stand for NaN, the value equals its JSON, so that need not be decoded.
            try:
                if data.find(b"null") < 0 and is_certain(value):
                    return data
            except RecursionError:
                pass
            return validate(finite_json(value))

        return encode

    def decode(self, data: bytes, written: KnownSchema) -> Any:
        return self._decode(data)


def validator(schema: KnownSchema) -> Callable[[bytes], bytes]:
    """Return a function that checks JSON bytes against ``schema``, and returns them or raises ValueError."""
    from ottla.schemas.json_schema.values import value_checker
    from ottla.schemas.model import ReferencedSchema, SchemaText

    with needs_extra("json-schema"):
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


def _is_known_to_msgspec(union: Any, classes: list[Any]) -> bool:
    try:
        msgspec.json.Decoder(union)
    except TypeError:
        return False
    return not any(is_pydantic(kind) or is_pydantic_dataclass(kind) for kind in classes)


def _class_schema(record: Any) -> dict[str, Any]:
    if is_pydantic_dataclass(record) and is_for_msgspec(record):
        with suppress(TypeError):  # msgspec cannot describe a default that is a Field
            return msgspec.json.schema(record)
    if is_pydantic(record) or is_pydantic_dataclass(record):
        from .pydantic_schema import written_schema

        return written_schema(record)
    return msgspec.json.schema(record)


def _union_schema(classes: list[Any]) -> dict[str, Any]:
    parts: dict[str, Any] = {}
    branches = []
    for kind in classes:
        branches.append(branch := _with_top_inline(_class_schema(kind)))
        for name, part in branch.pop("$defs", {}).items():
            if parts.setdefault(name, part) != part:
                raise ConfigError(f"the classes of the union use different types named {name}.", hint="Rename one.")
    return {"anyOf": branches, "$defs": parts}


def _with_top_inline(schema: dict[str, Any]) -> dict[str, Any]:
    """Replace a top-level ``$ref`` with its definition, which stays in ``$defs`` only if it is still referenced."""
    found = dict(schema)
    parts = dict(found.pop("$defs", {}))
    if (reference := found.pop("$ref", "")) and (name := reference.rpartition("/")[2]) in parts:
        found = parts[name] | found
        if json.dumps(reference) not in json.dumps(parts):
            del parts[name]
    return found | {"$defs": parts} if parts else found


def _text(schema: dict[str, Any], name: str) -> str:
    closed = _closed(_with_top_inline(schema))
    whole = {"$schema": "https://json-schema.org/draft/2020-12/schema", **closed, "title": name}
    return json.dumps(whole, separators=(",", ":"))


def _closed(schema: Any) -> Any:
    """Return the schema with unknown properties forbidden, so that adding an optional one later is compatible."""
    if isinstance(schema, list):
        return [_closed(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    closed = {key: _closed(each) for key, each in schema.items()}
    if isinstance(schema.get("properties"), dict) and "type" in schema:
        closed.setdefault("additionalProperties", False)
    return closed
