"""Derives Avro schemas from Python classes. A class gives the same schema text in every version of Python."""

import dataclasses
import re
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints
from uuid import UUID

import msgspec

from ..errors import ConfigError
from ..typed.annotations import has_fields, is_pydantic, is_pydantic_dataclass, unaliased

# --- fields -----------------------------------------------------------------------------------------------------------
# The fields of a class, whatever library defined it: a dataclass, a msgspec struct or a pydantic model.

NO_DEFAULT: Any = object()
_PLAIN = {each for kind in (bool, int, float, str, bytes) for each in (kind, kind | None)}


class ClassField(NamedTuple):
    """A field with its type. ``default`` may be NO_DEFAULT."""

    name: str
    kind: Any
    default: Any


def is_flat(kind: type) -> bool:
    """Return whether this is a dataclass with only primitive fields, so that ``vars`` gives its Avro record."""
    if not dataclasses.is_dataclass(kind) or is_pydantic(kind) or not kind.__dictoffset__:
        return False
    hints = get_type_hints(kind, include_extras=True)
    return all(each.init and hints[each.name] in _PLAIN for each in dataclasses.fields(kind))


def fields_of(kind: Any) -> Iterator[ClassField]:
    """Yield the fields of a pydantic class, a msgspec struct or a dataclass, in the order of their declaration."""
    hints = get_type_hints(kind, include_extras=True)
    if is_pydantic(kind) or is_pydantic_dataclass(kind):
        fields = kind.model_fields if is_pydantic(kind) else kind.__pydantic_fields__
        for name, field in fields.items():
            if field.init_var:
                continue
            factory = field.default_factory
            declared = field.annotation if isinstance(hints[name], TypeVar) else hints[name]  # as in RootModel[X]
            yield ClassField(name, declared, NO_DEFAULT if field.is_required() else _default(field.default, factory))
    elif issubclass(kind, msgspec.Struct):
        for each in msgspec.structs.fields(kind):
            factory = None if each.default_factory is msgspec.NODEFAULT else each.default_factory
            default = NO_DEFAULT if each.default is msgspec.NODEFAULT else each.default
            yield ClassField(each.encode_name, hints[each.name], _default(default, factory))
    else:
        for one in dataclasses.fields(kind):
            factory = None if one.default_factory is dataclasses.MISSING else one.default_factory
            default = NO_DEFAULT if one.default is dataclasses.MISSING else one.default
            yield ClassField(one.name, hints[one.name], _default(default, factory))


def _default(default: Any, factory: Callable[[], Any] | None) -> Any:
    """Return a field's constant default, or NO_DEFAULT. Only the factories list, dict and tuple are constant."""
    if factory is None:
        return default
    return factory() if factory in (list, dict, tuple) else NO_DEFAULT


def doc_of(kind: Any) -> str:
    """Return the class's own docstring on one line, or "". The one that ``dataclass`` generates is ignored."""
    doc = kind.__doc__ or ""
    return "" if doc.startswith(f"{kind.__name__}(") else " ".join(doc.split())


# --- avro types -------------------------------------------------------------------------------------------------------

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_SIMPLE: dict[Any, Any] = {
    NoneType: "null",
    bool: "boolean",
    int: "long",
    float: "double",
    str: "string",
    bytes: "bytes",
    date: {"type": "int", "logicalType": "date"},
    datetime: {"type": "long", "logicalType": "timestamp-micros"},
    UUID: {"type": "string", "logicalType": "uuid"},
}
_PYDANTIC_TIMES = {
    **dict.fromkeys(("AwareDatetime", "PastDatetime", "FutureDatetime"), datetime),
    **dict.fromkeys(("PastDate", "FutureDate"), date),
}
HINT = (
    "A field may be int, float, str, bytes, bool, date, datetime, UUID, Annotated[Decimal, ottla.Digits(10, 2)], an "
    "Enum of strings, a Literal, another class, list[X], dict[str, X] or X | None."
)


class Digits(NamedTuple):
    """The size of a decimal number: ``Annotated[Decimal, ottla.Digits(10, 2)]`` has 10 digits, two after the point."""

    precision: int
    scale: int = 0


def record_schema(kind: Any, name: str) -> dict[str, Any]:
    """Return the Avro record schema of a class. Raises ConfigError if a field has an unsupported type."""
    return _Schemas().record(kind, name)


def union_schema(classes: Sequence[type]) -> list[Any]:
    """Return the schema of a union of classes. Raises ConfigError."""
    if len({kind.__name__ for kind in classes}) < len(classes):
        raise ConfigError("two classes of the union have the same name.", hint="Rename one: Avro tells them by it.")
    schemas = _Schemas()
    return [schemas.schema(kind, kind.__name__) for kind in classes]


class _Schemas:
    """Builds the Avro schemas of classes. A class that was defined before is referred to by its name."""

    def __init__(self) -> None:
        self._seen: dict[Any, str] = {}

    def record(self, kind: Any, name: str) -> dict[str, Any]:
        self._seen[kind] = name
        doc = doc_of(kind)
        schema: dict[str, Any] = {"type": "record", "name": name, **({"doc": doc} if doc else {})}
        return schema | {"fields": [self._field(kind, each) for each in fields_of(kind)]}

    def _field(self, kind: Any, field: ClassField) -> dict[str, Any]:
        where = f"{kind.__name__}.{field.name}"
        if not _NAME.fullmatch(field.name):
            raise ConfigError(f"{where} is no name for a field in Avro.", hint="Use only letters, digits and _.")
        schema = self.schema(field.kind, where)
        if field.default is NO_DEFAULT:
            return {"name": field.name, "type": schema}
        if isinstance(schema, list) and field.default is not None and schema[0] == "null":
            schema = [*schema[1:], "null"]  # the default is of the first type
        return {"name": field.name, "type": schema, "default": _plain(field.default, where)}

    def schema(self, kind: Any, where: str) -> Any:
        kind = _stored_as(unaliased(kind))
        if kind in _SIMPLE:
            return _SIMPLE[kind]
        if kind in self._seen:
            return self._seen[kind]
        origin, inside = get_origin(kind), get_args(kind)
        if origin is Annotated:
            digits = next((each for each in inside[1:] if isinstance(each, Digits)), None)
            if inside[0] is Decimal and digits is not None:
                return {"type": "bytes", "logicalType": "decimal", **digits._asdict()}
            return self.schema(inside[0], where)
        if origin in (Union, UnionType) and NoneType in inside and len(inside) == 2:
            return ["null", *(self.schema(each, where) for each in inside if each is not NoneType)]
        if origin is list and len(inside) == 1:
            return {"type": "array", "items": self.schema(inside[0], where)}
        if origin is dict and inside[0] is str:
            return {"type": "map", "values": self.schema(inside[1], where)}
        if isinstance(kind, type) and issubclass(kind, Enum):
            return self._enum(kind, where)
        if has_fields(kind):
            return self.record(kind, kind.__name__)
        raise ConfigError(
            f"{where} is of the type {getattr(kind, '__name__', kind)}, for which ottla.Avro cannot derive a schema.",
            hint=f"{HINT} For other types, register a schema and send dictionaries with ottla.Avro().",
        )

    def _enum(self, kind: type[Enum], where: str) -> dict[str, Any]:
        symbols = [each.value for each in kind]
        if not all(isinstance(each, str) and _NAME.fullmatch(each) for each in symbols):
            raise ConfigError(f"{where} is an Enum whose values are no names, such as {symbols[0]!r}.", hint=HINT)
        self._seen[kind] = kind.__name__
        return {"type": "enum", "name": kind.__name__, "symbols": symbols}


def _stored_as(kind: Any) -> Any:
    """Return the plain type behind a Literal or one of pydantic's constrained times. Other types stay unchanged."""
    if getattr(kind, "__module__", None) == "pydantic.types":
        return _PYDANTIC_TIMES.get(getattr(kind, "__name__", ""), kind)
    if get_origin(kind) is not Literal:
        return kind
    kinds = set(map(type, get_args(kind)))
    return kinds.pop() if len(kinds) == 1 else kind


def _plain(value: Any, where: str) -> Any:
    """Convert a field's default value to its JSON form in an Avro schema. Raises ConfigError."""
    match value:
        case None | bool() | int() | float() | str() if not isinstance(value, Enum):
            return value
        case Enum():
            return value.value
        case bytes():
            return value.decode("latin-1")
        case datetime():
            aware = value if value.tzinfo is not None else value.astimezone()
            return round((aware - _EPOCH).total_seconds() * 1_000_000)
        case date():
            return value.toordinal() - _EPOCH.toordinal()
        case UUID():
            return str(value)
        case list() | tuple():
            return [_plain(each, where) for each in value]
        case dict():
            return {key: _plain(each, where) for key, each in value.items()}
    if has_fields(type(value)):
        names = [each.name for each in fields_of(type(value))]
        attributes = getattr(value, "__struct_fields__", names)  # a struct may rename them
        return {name: _plain(getattr(value, each), where) for name, each in zip(names, attributes, strict=True)}
    raise ConfigError(
        f"the default of {where} is {value!r:.50}, which Avro cannot have.", hint="Leave the default out."
    )
