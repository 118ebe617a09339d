"""Reads schemas from files and from Python classes, compares them, and converts Avro schemas to Python classes."""

import json
import re
import sys
from importlib import import_module
from keyword import iskeyword
from pathlib import Path
from typing import Any

from ottla.client.errors import ConfigError
from ottla.common.command_errors import UsageProblem
from ottla.common.text_files import read_text
from ottla.schemas.compatibility import CompatibilityResult
from ottla.schemas.formats import KINDS
from ottla.schemas.jobs import Compare, Normalize, RegisteredSchema, may_overlap
from ottla.schemas.model import InvalidSchema, SchemaText, StoredSchema
from ottla.schemas.subprocess_runner import run_here_or_in_subprocess

_ENDINGS = {".json": "JSON", ".proto": "PROTOBUF"}
_CLASS = re.compile(r"(\w+(?:\.\w+)*):(\w+)")


def read(file: Path, kind: str) -> RegisteredSchema:
    """Return the schema in a file, or of a class such as ``shop.models:Order``. Raises UsageProblem.

    Without ``kind``, a file's extension decides the type, and a class becomes Avro unless it is a Protobuf message.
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
        raise UsageProblem(f"{kind} is not a schema type", hint=f"Use {', '.join(KINDS[:-1])} or {KINDS[-1]}.")
    return RegisteredSchema(found, SchemaText(text))


def _of_class(module: str, name: str, kind: str) -> RegisteredSchema:
    """Import a class, also searching the current directory, and return its schema."""
    sys.path.insert(0, "")
    try:
        record_class = getattr(import_module(module), name)
    except Exception as error:  # a module may raise anything
        raise UsageProblem(f"{module}:{name} cannot be imported: {error!r}") from error
    finally:
        sys.path.remove("")
    try:
        form: Any
        if kind == "PROTOBUF" or (not kind and hasattr(record_class, "DESCRIPTOR")):
            from ottla.client.schemas.protobuf import ProtobufFormat

            form = ProtobufFormat(record_class)
        elif kind == "JSON":
            from ottla.client.schemas.json_schema import JsonFormat

            form = JsonFormat(record_class, "")
        else:
            from ottla.client.schemas.avro import AvroFormat

            form = AvroFormat(record_class, "")
    except ConfigError as error:
        raise UsageProblem(str(error)) from error
    return RegisteredSchema(form.kind, SchemaText(form.schema))


def check(file: Path, schema: RegisteredSchema) -> None:
    """Raise UsageProblem unless the schema is valid by itself, without references."""
    try:
        run_here_or_in_subprocess(Normalize(schema), StoredSchema)
    except InvalidSchema as error:
        hint = "If it is a schema of another type, add --type."
        raise UsageProblem(f"{file} has no valid schema: {error}", hint=hint) from error


def breaks(old: Path, new: Path, kind: str) -> list[str]:
    """Return a line for each reason why the schema in ``new`` cannot read records of ``old``. Raises UsageProblem."""
    schemas = [read(old, kind), read(new, kind)]
    for file, schema in zip((old, new), schemas, strict=True):
        check(file, schema)
    found: list[CompatibilityResult] = []
    for overlaps in (False, True) if may_overlap(schemas[1]) else (False,):
        job = Compare("BACKWARD", lenient=False, new=schemas[1], versions=((1, schemas[0]),), overlaps=overlaps)
        found += run_here_or_in_subprocess(job, list[CompatibilityResult])
    return [str(each) for verdict in found for each in verdict.breaks]


# --- Avro as Python classes -------------------------------------------------------------------------------------------

_SIMPLE = {
    "null": "None",
    "boolean": "bool",
    "int": "int",
    "long": "int",
    "float": "float",
    "double": "float",
    "string": "str",
    "bytes": "bytes",
}
_LOGICAL = {
    "date": ("date", "from datetime import date"),
    "timestamp-micros": ("datetime", "from datetime import datetime"),
    "timestamp-millis": ("datetime", "from datetime import datetime"),
    "uuid": ("UUID", "from uuid import UUID"),
}


def as_python(text: str) -> str:
    """Return an Avro schema as the source of Python classes. Raises UsageProblem if a type has no equivalent."""
    classes = _Classes()
    schema = json.loads(text)
    if not isinstance(schema, dict) or schema.get("type") != "record":
        raise UsageProblem("only a record can be shown as a class")
    classes.type_of(schema)
    return "\n".join(sorted(classes.imports)) + "\n\n\n" + "\n\n\n".join(classes.written) + "\n"


class _Classes:
    def __init__(self) -> None:
        self.imports: set[str] = set()
        self.written: list[str] = []

    def type_of(self, schema: Any) -> str:
        """Return the Python annotation for an Avro type, and generate the classes and imports that it needs."""
        if isinstance(schema, list):
            return " | ".join(sorted(map(self.type_of, schema), key="None".__eq__))
        if isinstance(schema, str):
            return _SIMPLE.get(schema) or _class_name(schema)
        kind, logical = schema["type"], schema.get("logicalType")
        if logical in _LOGICAL:
            name, needed = _LOGICAL[logical]
            self.imports.add(needed)
            return name
        if logical == "decimal":
            self.imports |= {
                "from decimal import Decimal",
                "from typing import Annotated",
                "import ottla.client as ottla",
            }
            return f"Annotated[Decimal, ottla.Digits({schema['precision']}, {schema.get('scale', 0)})]"
        match kind:
            case "record":
                return self._record(schema)
            case "enum":
                return self._enum(schema)
            case "array":
                return f"list[{self.type_of(schema['items'])}]"
            case "map":
                return f"dict[str, {self.type_of(schema['values'])}]"
            case "fixed":
                raise UsageProblem(f"{schema['name']} has a fixed length, which no type of Python has")
        return self.type_of(kind)

    def _record(self, schema: Any) -> str:
        self.imports.add("from dataclasses import dataclass")
        name, lines = _class_name(schema["name"]), []
        for field in sorted(schema["fields"], key=lambda each: "default" in each):  # as Python demands
            kind, default = self.type_of(field["type"]), field.get("default")
            if iskeyword(field["name"]):
                raise UsageProblem(f"{name}.{field['name']} cannot be the name of a field in Python")
            if "default" not in field:
                lines.append(f"    {field['name']}: {kind}")
            elif isinstance(default, list | dict):
                self.imports.add("from dataclasses import field")
                factory = type(default).__name__ if not default else f"lambda: {default!r}"
                lines.append(f"    {field['name']}: {kind} = field(default_factory={factory})")
            else:
                lines.append(f"    {field['name']}: {kind} = {_default(field['type'], kind, default)}")
        doc = [f'    """{schema["doc"]}"""', ""] if schema.get("doc") else []
        self.written.append("\n".join(["@dataclass", f"class {name}:", *doc, *(lines or ["    pass"])]))
        return name

    def _enum(self, schema: Any) -> str:
        self.imports.add("from enum import Enum")
        name = _class_name(schema["name"])
        symbols = [f'    {symbol.upper()} = "{symbol}"' for symbol in schema["symbols"]]
        self.written.append("\n".join([f"class {name}(Enum):", *symbols]))
        return name


def _default(schema: Any, kind: str, default: Any) -> str:
    first = schema[0] if isinstance(schema, list) else schema
    if isinstance(first, dict) and first.get("type") == "enum":
        return f"{_class_name(first['name'])}.{default.upper()}"
    if first == "bytes":
        return repr(default.encode("latin-1"))
    if isinstance(first, dict) and default is not None:
        raise UsageProblem(f"the default {default!r} of the type {kind} has no equivalent in Python")
    return repr(default)


def _class_name(name: str) -> str:
    return name.rpartition(".")[2]
