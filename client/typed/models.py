"""Reads and writes pydantic's models and dataclasses as JSON. pydantic is imported only for such a class."""

from collections.abc import Callable, Iterator
from functools import cache
from typing import Any

import msgspec

from .aliases import Renamer, Schema
from .annotations import classes_named, field_types, has_fields, is_pydantic, is_pydantic_dataclass

Write = Callable[[Any], bytes]
Read = Callable[[bytes], Any]


def core_schema(kind: Any) -> Schema:
    """Return the core schema of a pydantic class. Raises NameError if one of its annotations is not defined."""
    if is_pydantic(kind):
        kind.model_rebuild()
        return dict(kind.__pydantic_core_schema__)
    from pydantic import TypeAdapter

    return dict(TypeAdapter(kind).core_schema)


def is_for_msgspec(kind: Any) -> bool:
    """Return whether msgspec can encode and decode this pydantic dataclass. If not, pydantic does."""
    try:
        msgspec.json.Decoder(kind)
    except TypeError:
        return False
    return not _has_pydantic_types(kind, set())


def _has_pydantic_types(kind: Any, seen: set[type]) -> bool:
    for each in {named for declared in field_types(kind).values() for named in classes_named(declared)} - seen:
        seen.add(each)
        if has_fields(each) and not is_pydantic(each):
            if _has_pydantic_types(each, seen):
                return True
        elif hasattr(each, "__get_pydantic_core_schema__"):
            return True
    return False


def renamer_of(kind: Any) -> Renamer:
    """Return the Renamer that maps JSON keys to the names that the pydantic class ``kind`` accepts."""
    return Renamer(core_schema(kind), for_msgspec=is_pydantic_dataclass(kind) and is_for_msgspec(kind))


def model_functions(kind: Any) -> tuple[Write, Read]:
    """Return the functions that encode a pydantic model of the class ``kind`` as JSON, and decode it."""
    read = _renaming(kind, kind.model_validate_json) if hasattr(kind, "model_rebuild") else kind.model_validate_json
    return _write_model, read


def _write_model(model: Any) -> bytes:
    try:
        data: bytes = model.model_dump_json().encode()
    except ValueError as error:
        if "utf-8 sequence" in str(error) and (name := next(_binary_fields(model.model_dump(), ""), None)):
            raise ValueError(
                f"{type(model).__name__}{name} has bytes that are not UTF-8, and pydantic writes bytes as text. Set "
                'ser_json_bytes and val_json_bytes to "base64" in the config of the model, or use ottla.Avro'
            ) from error
        raise
    return data


def _binary_fields(value: Any, path: str) -> Iterator[str]:
    """Yield the path of each bytes value in a dumped model that is not valid UTF-8."""
    if isinstance(value, bytes) and value.decode(errors="replace").encode() != value:
        yield path
    elif isinstance(value, dict | list | tuple | set):
        for key, each in value.items() if isinstance(value, dict) else enumerate(value):
            yield from _binary_fields(each, f"{path}.{key}")


def dataclass_functions(kind: Any) -> tuple[Write, Read]:
    """Return the functions that encode a pydantic dataclass as JSON, and decode it."""
    if not is_for_msgspec(kind):
        from pydantic import TypeAdapter

        adapter = TypeAdapter(kind)
        return adapter.dump_json, _renaming(kind, adapter.validate_json)
    renamer, decode = renamer_of(kind), msgspec.json.Decoder(kind).decode
    if not renamer.is_needed:
        return msgspec.json.encode, decode
    parse = msgspec.json.Decoder(float_hook=msgspec.Raw).decode  # a Decimal keeps all its digits
    return msgspec.json.encode, lambda data: decode(msgspec.json.encode(renamer.rename(parse(data))))


def _renaming(kind: Any, validate: Read) -> Read:
    from pydantic_core import from_json, to_json

    @cache
    def reader() -> Read:
        renamer = renamer_of(kind)
        # The class gets JSON again, because a strict one takes text for a date only there.
        return (lambda data: validate(to_json(renamer.rename(from_json(data))))) if renamer.is_needed else validate

    if kind.__pydantic_complete__:
        return reader()
    return lambda data: reader()(data)  # the class refers to another that is not defined yet
