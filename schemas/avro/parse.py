"""Reads the text of an Avro schema, with the checks of Avro's Java library."""

import json
import math
import re
from collections.abc import Iterable, Mapping
from typing import Any

from ..model import InvalidSchema, check_deadline
from .types import NAMED, PRIMITIVES, AvroField, Type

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
    """Return the type as ``parse`` does, and the whole names that the references define."""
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
        if _NAME.match(text.strip()) and text.strip() in PRIMITIVES:
            return text.strip()  # Java's parser takes the bare name of a primitive type
        raise InvalidSchema(f"it is no JSON: {error}") from None


class _Reader:
    """Knows the named types that were read so far."""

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
        made = Type(kind, name, space, doc if isinstance(doc, str) else None, aliases, more=more)
        if name in PRIMITIVES:
            raise InvalidSchema(f"{name} is the name of a primitive type")
        if made.full_name in self.known:
            if self._definitions[made.full_name] != found:
                raise InvalidSchema(f"the type {made.full_name} has two definitions")
            return self.known[made.full_name]
        self.known[made.full_name], self._definitions[made.full_name] = made, found
        if kind == "enum":
            self._enum(made, found)
        elif kind == "fixed":
            size = found.get("size")
            if not isinstance(size, int) or isinstance(size, bool) or size < 0:
                raise InvalidSchema(f"the size of {name} is {_short(size)}, no whole number from 0")
            made.size = size
        else:
            self._fields(made, found)
        return made

    def _enum(self, made: Type, found: Mapping[str, Any]) -> None:
        made.symbols = _texts(found, "symbols", needed=made.name)
        for symbol in made.symbols:
            self._check_name(symbol, f"a symbol of {made.name}")
        if len(set(made.symbols)) < len(made.symbols):
            raise InvalidSchema(f"{made.name} has a symbol two times")
        made.default = made.more.pop("default", None)
        if self._strict and made.default is not None and made.default not in made.symbols:
            raise InvalidSchema(f"the default of {made.name} is {_short(made.default)}, which is not among its symbols")

    def _fields(self, made: Type, found: Mapping[str, Any]) -> None:
        if not isinstance(found.get("fields"), list):
            raise InvalidSchema(f"the record {made.name} has no list of fields")
        for each in found["fields"]:
            if not isinstance(each, dict):
                raise InvalidSchema(f"{_short(each)} is no field of {made.name}")
            name = _text(each, "name", f"a field of {made.name}")
            self._check_name(name, f"a field of {made.name}")
            place = f"{made.name}.{name}"
            if any(field.name == name for field in made.fields):
                raise InvalidSchema(f"the field {place} is defined two times")
            if "type" not in each:
                raise InvalidSchema(f"the field {place} has no type")
            order = str(each.get("order", "ascending")).lower()
            if order not in _ORDERS:
                raise InvalidSchema(f"the order of {place} is {_short(order)}, not {', '.join(_ORDERS)}")
            kind = self.read(each["type"], made.namespace)
            doc, default = each.get("doc"), each.get("default")
            if self._strict and "default" in each and not (_is_number_as_text(default, kind) or _fits(default, kind)):
                raise InvalidSchema(f"the default of {place} is {_short(default)}, which is no {kind.full_name}")
            more = {key: value for key, value in each.items() if key not in _OF_FIELDS}
            doc = doc if isinstance(doc, str) else None
            aliases = _texts(each, "aliases")
            made.fields.append(AvroField(name, kind, doc, "default" in each, default, order, aliases, more))

    def _check_name(self, name: str, what: str) -> None:
        if self._strict and not _NAME.match(name):
            raise InvalidSchema(
                f"{what} is called {name[:100]!r}: names have letters, digits and _, and begin with no digit"
            )


def _is_number_as_text(value: Any, kind: Type) -> bool:
    """Return whether Java converts this default of a field, which is the only way to write NaN."""
    return kind.kind in ("float", "double") and isinstance(value, str) and _NUMBER.fullmatch(value) is not None


def _fits(value: Any, kind: Type) -> bool:
    """Return whether a default has the right type. That of a union may be of any branch."""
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
