"""Avro schemas: the parser, the stored text, and schema resolution. The module implements formats.Format."""

import json
import math
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

from ..model import READS_OLD, Break, Direction, InvalidSchema, SchemaText, StoredSchema, check_deadline

# --- types ------------------------------------------------------------------------------------------------------------

PRIMITIVES = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")
NAMED = ("record", "error", "enum", "fixed")


@dataclass(slots=True, eq=False)
class AvroField:
    """A field of a record. ``has_default`` tells a default of null from no default."""

    name: str
    type: "Type"
    doc: str | None = None
    has_default: bool = False
    default: Any = None
    order: str = "ascending"
    aliases: tuple[str, ...] = ()
    more: dict[str, Any] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class Type:
    """A parsed Avro type. ``more`` contains its additional attributes, such as ``logicalType``."""

    kind: str
    name: str = ""
    namespace: str = ""
    doc: str | None = None
    aliases: tuple[str, ...] = ()
    """Full names."""
    fields: list[AvroField] = field(default_factory=list)
    symbols: tuple[str, ...] = ()
    default: str | None = None
    """Of an enum."""
    size: int = 0
    inner: list["Type"] = field(default_factory=list)
    """The items of an array, the values of a map, or the branches of a union."""
    more: dict[str, Any] = field(default_factory=dict)

    @property
    def full_name(self) -> str:
        return f"{self.namespace}.{self.name}" if self.namespace else self.name or self.kind


# --- parsing ----------------------------------------------------------------------------------------------------------
# Reads the text of an Avro schema, with the checks of Avro's Java library.

_NAME = re.compile(r"[A-Za-z_][A-Za-z0-9_]*\Z", re.ASCII)
_STRING_OR_COMMENT = re.compile(r'"(?:\\.|[^"\\])*+"?|//[^\r\n]*|/\*.*?(?:\*/|\Z)', re.DOTALL)
_OF_TYPES = frozenset({"doc", "fields", "items", "name", "namespace", "size", "symbols", "values", "type", "aliases"})
_OF_FIELDS = frozenset({"default", "doc", "name", "order", "type", "aliases"})
_ORDERS = ("ascending", "descending", "ignore")
_NUMBER = re.compile(r"NaN|[+-]?(Infinity|(\d++\.?\d*+|\.\d++)([eE][+-]?\d++)?)", re.ASCII)
_RANGES = {"int": 1 << 31, "long": 1 << 63}


def parse(text: str, references: Iterable[str] = (), *, strict: bool = True) -> Type:
    """Return the type that a text describes. The texts in ``references`` define further names. Raises InvalidSchema.

    Without ``strict``, names and defaults may break today's rules, as in schemas that older libraries wrote.
    """
    return parse_all(text, references, strict=strict)[0]


def parse_all(text: str, references: Iterable[str], *, strict: bool = True) -> tuple[Type, frozenset[str]]:
    """Return the type as ``parse`` does, and the full names that the references define."""
    try:
        reader = _Reader(strict)
        for reference in references:
            reader.read(_json(reference), "")
        defined = frozenset(reader.known)
        return reader.read(_json(text), ""), defined
    except RecursionError:
        raise InvalidSchema("the schema is nested too deeply") from None


def _without_comment(found: re.Match[str]) -> str:
    """Return spaces for a comment, so that errors keep their positions. Strings and unclosed comments stay."""
    token = found[0]
    is_comment = token.startswith("//") or (token.startswith("/*") and token[2:].endswith("*/"))
    return re.sub(r"[^\n]", " ", token) if is_comment else token


def _json(text: str) -> Any:
    if "//" in text or "/*" in text:  # Java's parser allows comments
        text = _STRING_OR_COMMENT.sub(_without_comment, text)
    try:
        return json.loads(text)
    except ValueError as error:
        if text.strip() in PRIMITIVES:
            return text.strip()  # Java's parser takes the bare name of a primitive type
        raise InvalidSchema(f"it is no JSON: {error}") from None


class _Reader:
    """Parses an Avro schema from decoded JSON. ``known`` has the named types that were defined so far."""

    def __init__(self, strict: bool) -> None:
        self.known: dict[str, Type] = {}
        self._strict = strict
        self._definitions: dict[str, Mapping[str, Any]] = {}

    def read(self, found: Any, namespace: str) -> Type:
        if isinstance(found, str):
            return self._named(found, namespace)
        if isinstance(found, list):
            return self._union(found, namespace)
        if not isinstance(found, dict) or "type" not in found:
            raise InvalidSchema(f"{_short(found)} is no type: it has no attribute type")
        kind = found["type"]
        if not isinstance(kind, str):
            raise InvalidSchema(f"the attribute type of {_short(found)} is no text")
        more = {name: value for name, value in found.items() if name not in _OF_TYPES}
        if kind in PRIMITIVES:
            return Type(kind, more=more)
        if kind in NAMED:
            return self._definition(kind, found, namespace, more)
        if kind in ("array", "map"):
            part = "items" if kind == "array" else "values"
            if part not in found:
                raise InvalidSchema(f"the {kind} {_short(found)} has no {part}")
            return Type(kind, inner=[self.read(found[part], namespace)], more=more)
        return self._named(kind, namespace)

    def _named(self, name: str, namespace: str) -> Type:
        if name in PRIMITIVES:
            return Type(name)
        for full_name in (name,) if "." in name else (f"{namespace}.{name}" if namespace else name, name):
            if full_name in self.known:
                return self.known[full_name]
        raise InvalidSchema(f"the type {name[:100]!r} is not defined")

    def _union(self, branches: list[Any], namespace: str) -> Type:
        types = [self.read(branch, namespace) for branch in branches]
        names = [each.full_name for each in types]
        if any(each.kind == "union" for each in types):
            raise InvalidSchema("a union is directly within another one")
        if twice := next((name for name in names if names.count(name) > 1), None):
            raise InvalidSchema(f"a union has {twice} two times")
        return Type("union", inner=types)

    def _definition(self, kind: str, found: Mapping[str, Any], namespace: str, more: dict[str, Any]) -> Type:
        space, _, name = _text(found, "name", f"the {kind} {_short(found)}").rpartition(".")
        space = space or ("" if "namespace" in found and not found["namespace"] else found.get("namespace", namespace))
        if not isinstance(space, str):
            raise InvalidSchema(f"the namespace of {name} is no text")
        for part in (*filter(None, space.split(".")), name):
            self._check_name(part, f"the {kind}")
        aliases = tuple(each if "." in each or not space else f"{space}.{each}" for each in _texts(found, "aliases"))
        doc = found.get("doc")
        named = Type(kind, name, space, doc if isinstance(doc, str) else None, aliases, more=more)
        if name in PRIMITIVES:
            raise InvalidSchema(f"{name} is the name of a primitive type")
        if named.full_name in self.known:
            if self._definitions[named.full_name] != found:
                raise InvalidSchema(f"the type {named.full_name} has two definitions")
            return self.known[named.full_name]
        self.known[named.full_name], self._definitions[named.full_name] = named, found
        if kind == "enum":
            self._enum(named, found)
        elif kind == "fixed":
            size = found.get("size")
            if not isinstance(size, int) or isinstance(size, bool) or size < 0:
                raise InvalidSchema(f"the size of {name} is {_short(size)}, no whole number from 0")
            named.size = size
        else:
            self._fields(named, found)
        return named

    def _enum(self, named: Type, found: Mapping[str, Any]) -> None:
        named.symbols = _texts(found, "symbols", needed=named.name)
        for symbol in named.symbols:
            self._check_name(symbol, f"a symbol of {named.name}")
        if len(set(named.symbols)) < len(named.symbols):
            raise InvalidSchema(f"{named.name} has a symbol two times")
        named.default = named.more.pop("default", None)
        if self._strict and named.default is not None and named.default not in named.symbols:
            raise InvalidSchema(
                f"the default of {named.name} is {_short(named.default)}, which is not among its symbols"
            )

    def _fields(self, named: Type, found: Mapping[str, Any]) -> None:
        if not isinstance(found.get("fields"), list):
            raise InvalidSchema(f"the record {named.name} has no list of fields")
        for given in found["fields"]:
            if not isinstance(given, dict):
                raise InvalidSchema(f"{_short(given)} is no field of {named.name}")
            name = _text(given, "name", f"a field of {named.name}")
            self._check_name(name, f"a field of {named.name}")
            location = f"{named.name}.{name}"
            if any(field.name == name for field in named.fields):
                raise InvalidSchema(f"the field {location} is defined two times")
            if "type" not in given:
                raise InvalidSchema(f"the field {location} has no type")
            order = str(given.get("order", "ascending")).lower()
            if order not in _ORDERS:
                raise InvalidSchema(f"the order of {location} is {_short(order)}, not {', '.join(_ORDERS)}")
            kind = self.read(given["type"], named.namespace)
            doc, default = given.get("doc"), given.get("default")
            if self._strict and "default" in given and not (_is_number_as_text(default, kind) or _fits(default, kind)):
                raise InvalidSchema(f"the default of {location} is {_short(default)}, {_mismatch(default, kind)}")
            more = {key: value for key, value in given.items() if key not in _OF_FIELDS}
            doc = doc if isinstance(doc, str) else None
            aliases = _texts(given, "aliases")
            named.fields.append(AvroField(name, kind, doc, "default" in given, default, order, aliases, more))

    def _check_name(self, name: str, what: str) -> None:
        if self._strict and not _NAME.match(name):
            raise InvalidSchema(
                f"{what} is called {name[:100]!r}: names have letters, digits and _, and begin with no digit"
            )


def _mismatch(default: Any, kind: Type) -> str:
    is_union = kind.kind == "union"
    types = kind.inner if is_union else [kind]
    names = ", ".join(each.full_name for each in types)
    problem = f"which fits no type of its union ({names})" if is_union else f"which does not fit its type, {names}"
    is_quoted_null = default == "null" and any(each.kind == "null" for each in types)
    return f"{problem}. Write null without quotes" if is_quoted_null else problem


def _is_number_as_text(value: Any, kind: Type) -> bool:
    """Return whether the default of a float or double is a string such as "NaN", which Java's parser accepts."""
    return kind.kind in ("float", "double") and isinstance(value, str) and _NUMBER.fullmatch(value) is not None


def _fits(value: Any, kind: Type) -> bool:
    """Return whether a default value has the type ``kind``. A union's default may have the type of any branch."""
    # Complexity: a flat table with one case for each of Avro's types.
    check_deadline()
    match kind.kind:
        case "null":
            return value is None
        case "boolean":
            return isinstance(value, bool)
        case "string" | "bytes" | "enum" | "fixed":
            return isinstance(value, str)
        case "int" | "long":
            limit = _RANGES[kind.kind]
            is_whole = isinstance(value, int) and not isinstance(value, bool)
            return is_whole and -limit <= value < limit
        case "float" | "double":
            is_number = isinstance(value, int | float) and not isinstance(value, bool)
            return is_number and not (isinstance(value, float) and math.isnan(value))
        case "array":
            return isinstance(value, list) and all(_fits(each, kind.inner[0]) for each in value)
        case "map":
            return isinstance(value, dict) and all(_fits(each, kind.inner[0]) for each in value.values())
        case "union":
            return any(_fits(value, branch) for branch in kind.inner)
    return isinstance(value, dict) and all(
        _fits(value.get(field.name, field.default), field.type)
        for field in kind.fields
        if field.name in value or not field.has_default
    )


def _text(found: Mapping[str, Any], name: str, whose: str) -> str:
    value = found.get(name)
    if not isinstance(value, str) or not value:
        raise InvalidSchema(f"{whose} has no {name}")
    return value


def _texts(found: Mapping[str, Any], name: str, needed: str = "") -> tuple[str, ...]:
    value = found.get(name, None if needed else [])
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise InvalidSchema(f"the {name} {f'of {needed} ' if needed else ''}must be a list of texts")
    return tuple(value)


def _short(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 60 else f"{text[:60]}..."


# --- the stored text --------------------------------------------------------------------------------------------------
# Writes an Avro schema as Java's ``Schema.toString()`` does, since equal texts are one schema with one id.


def to_text(kind: Type, defined: Iterable[str] = (), *, normalize: bool = False, nested: bool = True) -> str:
    """Return the text that a registry stores. Types whose full names are ``defined`` elsewhere appear by name only.

    ``normalize`` sorts custom attributes by name. With ``nested``, it also sorts the keys of objects in their values.
    """
    return json.dumps(_Writer(defined, normalize, nested).shown(kind, ""), ensure_ascii=False, separators=(",", ":"))


class _Writer:
    """Converts a parsed Avro type back to JSON. It remembers the named types it wrote, so each is defined once."""

    def __init__(self, defined: Iterable[str], normalize: bool, nested: bool) -> None:
        self._written = set(defined)
        self._normalize = normalize
        self._nested = nested

    def shown(self, kind: Type, space: str) -> Any:
        """Return a type as the JSON value that defines or names it within the namespace ``space``."""
        if kind.kind == "union":
            return [self.shown(branch, space) for branch in kind.inner]
        if kind.kind not in NAMED:
            if not kind.inner and not kind.more:
                return kind.kind
            part = {"array": "items", "map": "values"}.get(kind.kind)
            inner = {} if part is None else {part: self.shown(kind.inner[0], space)}
            return {"type": kind.kind, **inner, **self._more(kind.more)}
        if kind.full_name in self._written:
            return kind.name if kind.namespace == space else kind.full_name
        self._written.add(kind.full_name)
        return self._definition(kind, space)

    def _definition(self, kind: Type, space: str) -> dict[str, Any]:
        definition: dict[str, Any] = {"type": kind.kind, "name": kind.name}
        if kind.namespace != space:
            definition["namespace"] = kind.namespace
        if kind.doc is not None:
            definition["doc"] = kind.doc
        if kind.kind == "enum":
            definition["symbols"] = list(kind.symbols)
            if kind.default is not None:
                definition["default"] = kind.default
        elif kind.kind == "fixed":
            definition["size"] = kind.size
        else:
            definition["fields"] = [self._field(each, kind.namespace) for each in kind.fields]
        definition |= self._more(kind.more)
        if kind.aliases:
            prefix = f"{kind.namespace}." if kind.namespace else ""
            definition["aliases"] = [
                alias.removeprefix(prefix) if "." not in alias.removeprefix(prefix) else alias for alias in kind.aliases
            ]
        return definition

    def _field(self, field: AvroField, space: str) -> dict[str, Any]:
        found: dict[str, Any] = {"name": field.name, "type": self.shown(field.type, space)}
        if field.doc is not None:
            found["doc"] = field.doc
        if field.has_default:
            found["default"] = field.default
        if field.order != "ascending":
            found["order"] = field.order
        if field.aliases:
            found["aliases"] = list(field.aliases)
        return found | self._more(field.more)

    def _more(self, attributes: dict[str, Any]) -> dict[str, Any]:
        if self._normalize and self._nested:
            return dict(json.loads(json.dumps(attributes, sort_keys=True)))
        return dict(sorted(attributes.items())) if self._normalize else attributes


# --- schema resolution ------------------------------------------------------------------------------------------------
# Finds what a reader's schema could not read of a writer's, by Avro's rules for schema resolution.

_WIDER = {
    "long": ("int",),
    "float": ("int", "long"),
    "double": ("int", "long", "float"),
    "bytes": ("string",),
    "string": ("bytes",),
}
"""Type promotions: for a reader's type, the other types of a writer that it can read."""
_OTHER_FIELD = "Add a field with another name, and keep this one."


def type_breaks(reader: Type, writer: Type, direction: Direction = READS_OLD) -> list[Break]:
    """Return the incompatibilities that keep ``reader`` from reading what ``writer`` wrote."""
    return list(_Comparison(direction).find(reader, writer, reader.full_name))


class _Comparison:
    """Resolves a reader's type against a writer's. It remembers the compared pairs, since records may be recursive."""

    def __init__(self, direction: Direction) -> None:
        self._seen: dict[tuple[int, int], None] = {}  # the newest last
        self._failed: set[tuple[int, int]] = set()  # branches of unions that cannot read a type
        self._direction = direction

    def find(self, reader: Type, writer: Type, location: str) -> Iterator[Break]:
        check_deadline()
        if writer.kind == "union":
            for branch in writer.inner:
                yield from self.find(reader, branch, location)
        elif reader.kind == "union":
            if not any(self._fits(branch, writer) for branch in reader.inner):
                same = [each for each in reader.inner if writer.name and each.full_name == writer.full_name]
                yield from self.find(same[0], writer, location) if same else [self._outside(writer, location)]
        elif reader.kind != writer.kind:
            if writer.kind not in _WIDER.get(reader.kind, ()):
                yield Break(location, self._direction.changed(reader.full_name, writer.full_name), _OTHER_FIELD)
        elif reader.kind in ("array", "map"):
            yield from self.find(reader.inner[0], writer.inner[0], f"{location}[]")
        elif reader.name:
            yield from self._named(reader, writer, location)

    def _outside(self, writer: Type, location: str) -> Break:
        if self._direction.reads_old:
            return Break(
                location, f"was {writer.full_name}, which its union does not have now", "Keep it in the union."
            )
        return Break(location, f"is {writer.full_name} now, which the old union does not have", _OTHER_FIELD)

    def _fits(self, reader: Type, writer: Type) -> bool:
        """Return whether the union branch ``reader`` can read ``writer``. If it cannot, ``_seen`` is rolled back."""
        if (id(reader), id(writer)) in self._failed:
            return False
        before = len(self._seen)
        fits = next(self.find(reader, writer, ""), None) is None
        if not fits:
            self._failed.add((id(reader), id(writer)))
            while len(self._seen) > before:
                self._seen.popitem()
        return fits

    def _named(self, reader: Type, writer: Type, location: str) -> Iterator[Break]:
        if reader.name != writer.name and writer.full_name not in reader.aliases:
            yield self._renamed(reader, writer, location)
        if reader.kind == "fixed" and reader.size != writer.size:
            yield Break(location, self._direction.changed(f"{reader.size} bytes", f"{writer.size} bytes"), _OTHER_FIELD)
        elif reader.kind == "enum" and reader.default is None:
            missing = [symbol for symbol in writer.symbols if symbol not in reader.symbols]
            if missing:
                yield self._without_symbols(", ".join(missing), location)
        elif reader.kind in ("record", "error") and (id(reader), id(writer)) not in self._seen:
            self._seen[id(reader), id(writer)] = None
            for reader_field in reader.fields:
                yield from self._field(reader_field, writer, f"{reader.name}.{reader_field.name}")

    def _renamed(self, reader: Type, writer: Type, location: str) -> Break:
        hint = "Keep the old name."
        if self._direction.reads_old:
            hint = f'Add the old name as an alias: "aliases": ["{writer.full_name}"].'
        return Break(
            location, self._direction.changed(f"called {reader.full_name}", f"called {writer.full_name}"), hint
        )

    def _without_symbols(self, missing: str, location: str) -> Break:
        if self._direction.reads_old:
            return Break(location, f"has no {missing} any more", "Keep the symbols, or give the enum a default.")
        return Break(location, f"has {missing} now, which older programs do not know", "First give the enum a default.")

    def _field(self, field: AvroField, writer: Type, location: str) -> Iterator[Break]:
        names = (field.name, *field.aliases)
        written = next((each for name in names for each in writer.fields if each.name == name), None)
        if written is not None:
            yield from self.find(field.type, written.type, location)
        elif not field.has_default:
            if self._direction.reads_old:
                yield Break(location, "is new and has no default", 'Give it one: "default": ...')
            else:
                yield Break(location, "was removed, and older programs have no default for it", "Keep it.")


# --- formats.Format ---------------------------------------------------------------------------------------------------


def stored(text: SchemaText, *, normalize: bool = False, strict: bool = True, is_legacy: bool = False) -> StoredSchema:
    """Validate a schema, and return its stored form. Raises InvalidSchema."""
    kind, defined = _parsed(text, strict=strict)
    written = to_text(kind, defined, normalize=normalize, nested=not is_legacy)
    return StoredSchema(written, written)


def breaks(reader: SchemaText, writer: SchemaText, direction: Direction) -> list[Break]:
    """Return the incompatibilities that keep ``reader`` from reading what ``writer`` wrote."""
    return type_breaks(_parsed(reader, strict=False)[0], _parsed(writer, strict=False)[0], direction)


def formatted(text: SchemaText, form: str) -> str:
    """Return the schema's text. In the form ``resolved``, the definitions of its references are inlined."""
    return to_text(_parsed(text, strict=False)[0]) if form == "resolved" else text.schema


@lru_cache(maxsize=100)
def _parsed(text: SchemaText, *, strict: bool) -> tuple[Type, frozenset[str]]:
    return parse_all(text.schema, [other.schema for other in text.others], strict=strict)
