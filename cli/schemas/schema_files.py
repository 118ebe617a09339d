"""Schemas in files, and of Python classes."""

import re
import sys
from importlib import import_module
from pathlib import Path
from typing import Any

from ottla.client.errors import ConfigError
from ottla.protocol.text_files import read_text
from ottla.schemas.aside import do_here_or_aside
from ottla.schemas.formats import KINDS
from ottla.schemas.jobs import Compare, Normalize, RegisteredSchema
from ottla.schemas.levels import CompatibilityResult
from ottla.schemas.model import InvalidSchema, SchemaText, StoredSchema

from ..problems import UsageProblem

_ENDINGS = {".json": "JSON", ".proto": "PROTOBUF"}
_CLASS = re.compile(r"(\w+(?:\.\w+)*):(\w+)")


def read(file: Path, kind: str) -> RegisteredSchema:
    """Return the schema in a file, or of a class such as ``shop.models:Order``. Raises UsageProblem.

    Without ``kind``, the file's name says what it is, and a class becomes Avro.
    """
    named = _CLASS.fullmatch(str(file))
    if named is not None and not file.exists():
        return _of_class(named[1], named[2], kind.upper())
    try:
        text = read_text(file.read_bytes())
    except OSError as error:
        hint = "Name a file with an Avro schema, a JSON Schema or Protobuf messages."
        raise UsageProblem(f"{file} cannot be read: {error.strerror}", hint=hint) from error
    except ValueError as error:
        raise UsageProblem(f"{file}: {error}", hint="Save it as UTF-8.") from error
    found = kind.upper() or _ENDINGS.get(file.suffix.lower(), "AVRO")
    if found not in KINDS:
        raise UsageProblem(f"{kind} is no type of schemas", hint=f"Use {', '.join(KINDS[:-1])} or {KINDS[-1]}.")
    return RegisteredSchema(found, SchemaText(text))


def _of_class(module: str, name: str, kind: str) -> RegisteredSchema:
    """Import a class as Python would in this directory, and return its schema."""
    sys.path.insert(0, "")
    try:
        found = getattr(import_module(module), name)
    except Exception as error:  # a module may raise anything
        raise UsageProblem(f"{module}:{name} cannot be imported: {error!r}") from error
    finally:
        sys.path.remove("")
    try:
        form: Any
        if kind == "PROTOBUF" or (not kind and hasattr(found, "DESCRIPTOR")):
            from ottla.client.schemas.protobuf import ProtobufFormat

            form = ProtobufFormat(found)
        elif kind == "JSON":
            from ottla.client.schemas.json_schema import JsonFormat

            form = JsonFormat(found, "")
        else:
            from ottla.client.schemas.avro import AvroFormat

            form = AvroFormat(found, "")
    except ConfigError as error:
        raise UsageProblem(str(error)) from error
    return RegisteredSchema(form.kind, SchemaText(form.schema))


def check(file: Path, schema: RegisteredSchema) -> None:
    """Raise UsageProblem unless the schema is valid without any others."""
    try:
        do_here_or_aside(Normalize(schema), StoredSchema)
    except InvalidSchema as error:
        hint = "If it is a schema of another type, add --type."
        raise UsageProblem(f"{file} has no valid schema: {error}", hint=hint) from error


def breaks(old: Path, new: Path, kind: str) -> list[str]:
    """Return what programs with a new schema could not read of records with an old one. Raises UsageProblem."""
    schemas = [read(old, kind), read(new, kind)]
    for file, schema in zip((old, new), schemas, strict=True):
        check(file, schema)
    job = Compare("BACKWARD", False, schemas[1], ((1, schemas[0]),))
    found: list[CompatibilityResult] = do_here_or_aside(job, list[CompatibilityResult])
    return [str(each) for verdict in found for each in verdict.breaks]
