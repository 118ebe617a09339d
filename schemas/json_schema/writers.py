"""Extracts the constraints that a JSON Schema puts on a value, for compatibility checks."""

import json
from collections.abc import Iterable, Iterator
from fractions import Fraction
from functools import lru_cache
from typing import Any, NamedTuple

from ..model import InvalidSchema, check_deadline
from .documents import ANNOTATIONS, SchemaNode

TYPES = frozenset({"null", "boolean", "integer", "number", "string", "array", "object"})
"""``number`` stands for the numbers that are not whole."""
ALTERNATIVES_MAX = 500
"""The most cases that ``alternatives`` returns, in addition to the branches of the longest ``anyOf`` or ``oneOf``."""
PATTERN_BYTES_MAX = 1 << 20
_OF_VALUES = {type(None): "null", bool: "boolean", int: "integer", str: "string", list: "array", dict: "object"}


class Bound(NamedTuple):
    """A minimum or maximum of numbers. ``exclusive`` is 1 if the limit itself is not allowed."""

    limit: Fraction
    exclusive: int


def followed(node: SchemaNode) -> list[SchemaNode]:
    """Return ``node`` and all schemas that it includes through ``$ref`` and ``allOf``, recursively.

    An unresolvable reference is skipped, so it constrains nothing.
    """
    parts: list[SchemaNode] = []
    seen: set[int] = set()
    pending = [node]
    while pending:
        each = pending.pop()
        if id(each.schema) in seen and isinstance(each.schema, dict):
            continue
        seen.add(id(each.schema))
        parts.append(each)
        if isinstance(each.schema, dict):
            pending += [SchemaNode(part, each.document) for part in each.schema.get("allOf") or ()]
            if isinstance(reference := each.schema.get("$ref"), str):
                try:
                    pending.append(each.document.find(reference, each.schema))
                except InvalidSchema:
                    continue
    return parts


def is_alias(node: SchemaNode) -> bool:
    """Return whether a schema only refers to another one, and so adds nothing to what ``followed`` returns."""
    return isinstance(node.schema, dict) and "$ref" in node.schema and len(node.schema.keys() - ANNOTATIONS) == 1


class WriterSchema:
    """All schemas that a written value satisfies at once: ``nodes``, and those named by ``$ref`` and ``allOf``."""

    def __init__(self, nodes: Iterable[SchemaNode]) -> None:
        check_deadline()
        parts = {id(part.schema): part for node in nodes for part in followed(node)}
        self.is_impossible = any(part.schema is False for part in parts.values())
        self.parts = [part for part in parts.values() if isinstance(part.schema, dict)]
        self.key = tuple(sorted(id(part.schema) for part in self.parts if not is_alias(part)))

    def all(self, name: str) -> Iterator[Any]:
        return (part.schema[name] for part in self.parts if name in part.schema)

    @property
    def types(self) -> frozenset[str]:
        found = TYPES
        for part in self.parts:
            found &= types_of(part.schema)
        return found

    @property
    def values(self) -> list[Any] | None:
        """The shortest list of allowed values (``enum`` or ``const``) among the schemas, or None if none has one."""
        lists = [found for part in self.parts if (found := values_of(part.schema)) is not None]
        return min(lists, key=len) if lists else None

    @property
    def required(self) -> set[str]:
        return {name for names in self.all("required") if isinstance(names, list) for name in names}

    @property
    def is_anything(self) -> bool:
        return not self.is_impossible and not any(part.schema for part in self.parts)

    def alternatives(self) -> list["WriterSchema"]:
        """Return a schema per combination of ``anyOf`` and ``oneOf`` branches, or ``[self]`` if there are too many."""
        cases: list[WriterSchema] = []
        longest = 0
        pending: list[tuple[WriterSchema, frozenset[tuple[int, str]]]] = [(self, frozenset())]
        while pending:
            writer, opened = pending.pop()
            choice = next((each for each in writer._choices() if each[0] not in opened), None)
            if choice is None:
                cases.append(writer)
                continue
            name, branches = choice
            pending += [(WriterSchema([*writer.parts, branch]), opened | {name}) for branch in reversed(branches)]
            longest = max(longest, len(branches))
            if len(cases) + len(pending) > longest + ALTERNATIVES_MAX:
                return [self]
        return cases

    @property
    def has_any_of(self) -> bool:
        """Whether the schemas have an ``anyOf`` with several branches that is not yet split into cases."""
        return any(name == "anyOf" and len(branches) > 1 for (_, name), branches in self._choices())

    def _choices(self) -> Iterator[tuple[tuple[int, str], list[SchemaNode]]]:
        """Yield each ``anyOf`` or ``oneOf`` of which no branch is chosen yet: a key for it, and its branches."""
        chosen = {id(part.schema) for part in self.parts}
        for part in self.parts:
            for name in ("anyOf", "oneOf"):
                if isinstance(branches := part.schema.get(name), list) and chosen.isdisjoint(map(id, branches)):
                    yield (id(part.schema), name), [SchemaNode(branch, part.document) for branch in branches]

    def of_property(self, name: str) -> "WriterSchema":
        return WriterSchema(node for part in self.parts for node in property_of(part, name))

    def of_item(self, number: int | None) -> "WriterSchema":
        """Return the schemas of an array's item at index ``number``, or if that is None, after ``prefixItems``."""
        return WriterSchema(item_of(part, number) for part in self.parts)

    def knows(self, name: str) -> bool:
        return any(name in _names(part.schema, "properties") for part in self.parts)

    def properties(self) -> list[str]:
        return list(dict.fromkeys(name for part in self.parts for name in _names(part.schema, "properties")))


def _names(schema: dict[str, Any], attribute: str) -> dict[str, Any]:
    found = schema.get(attribute)
    return found if isinstance(found, dict) else {}


def property_of(part: SchemaNode, name: str) -> list[SchemaNode]:
    """Return the subschemas that match the property ``name``, or if none does, the one for additional properties."""
    found = [_names(part.schema, "properties")[name]] if name in _names(part.schema, "properties") else []
    found += [schema for pattern, schema in _names(part.schema, "patternProperties").items() if _fits(pattern, name)]
    return [SchemaNode(schema, part.document) for schema in found] or [rest_of(part)]


def patterns_of(part: SchemaNode) -> dict[str, SchemaNode]:
    """Return the schemas in ``patternProperties``, by pattern."""
    return {
        pattern: SchemaNode(schema, part.document)
        for pattern, schema in _names(part.schema, "patternProperties").items()
    }


def rest_of(part: SchemaNode) -> SchemaNode:
    """Return the schema of additional properties. False forbids them: the object is closed."""
    rest = part.schema.get("additionalProperties")
    if rest is None and not part.schema.keys() & {"allOf", "anyOf", "oneOf", "$ref", "if"}:
        rest = part.schema.get("unevaluatedProperties")
    return SchemaNode(True if rest is None else rest, part.document)


def item_of(part: SchemaNode, number: int | None) -> SchemaNode:
    """Return the schema of an array's item at index ``number``, or if that is None, after ``prefixItems``."""
    rest = part.schema.get("unevaluatedItems")
    if not isinstance(rest, dict | bool) or part.schema.keys() & {"allOf", "anyOf", "oneOf", "$ref", "if", "contains"}:
        rest = True
    items, first = part.schema.get("items", rest), part.schema.get("prefixItems")
    if isinstance(items, list):
        first, items = items, part.schema.get("additionalItems", rest)
    if number is not None and isinstance(first, list) and number < len(first):
        items = first[number]
    return SchemaNode(items, part.document)


def _fits(pattern: str, name: str) -> bool:
    found = compiled(pattern)
    return found is not None and found.search(name) is not None


@lru_cache(maxsize=100)
def compiled(pattern: str) -> Any:
    """Compile a pattern with RE2, which matches in linear time. Returns None if RE2 does not support the pattern."""
    import re2

    options = re2.Options()
    options.log_errors = False
    options.max_mem = PATTERN_BYTES_MAX
    try:
        return re2.compile(pattern, options)
    except re2.error, UnicodeEncodeError:
        return None


def types_of(schema: dict[str, Any]) -> frozenset[str]:
    """Return the types that a schema allows."""
    types = schema.get("type")
    if types is None:
        values = values_of(schema)
        return TYPES if values is None else frozenset(map(_type_of, values))
    found = {types} if isinstance(types, str) else set(types)
    return frozenset(found | {"integer"} if "number" in found else found) & TYPES


def _type_of(value: Any) -> str:
    return ("integer" if value.is_integer() else "number") if isinstance(value, float) else _OF_VALUES[type(value)]


def values_of(schema: dict[str, Any]) -> list[Any] | None:
    """Return the values that a schema's ``const`` or ``enum`` allows, or None if it has neither."""
    if "const" in schema:
        return [schema["const"]]
    found = schema.get("enum")
    return found if isinstance(found, list) else None


def key_of(value: Any) -> str:
    """Return a key for comparing JSON values. 1 differs from ``true``, and equals 1.0 unless it is nested."""
    return json.dumps(int(value) if isinstance(value, float) and value.is_integer() else value, sort_keys=True)


def bound_of(schema: dict[str, Any], name: str, sign: int) -> Bound | None:
    """Return a schema's numeric bound, or None. ``name`` and ``sign`` are "minimum" and 1, or "maximum" and -1.

    A maximum is negated, so that for both kinds a smaller Bound allows more values.
    """
    exclusive: Any = schema.get(f"exclusive{name.capitalize()}")
    found = [Bound(sign * Fraction(exclusive), 1)] if _is_number(exclusive) else []
    limit: Any = schema.get(name)
    if _is_number(limit):
        found.append(Bound(sign * Fraction(limit), int(exclusive is True)))
    return max(found, default=None)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)
