"""Decides whether two alternatives of a ``oneOf`` have a value in common, which the ``oneOf`` then refuses."""

import math
import re
from fractions import Fraction
from typing import Any

from .writers import Bound, WriterSchema, bound_of, compiled, key_of, types_of

DEPTH_MAX = 4
"""Required properties are followed this deep, since schemas may be recursive."""
PREFIX_MAX = 64
"""The bytes at the beginning of a string by which two patterns are told apart."""
_UNDECIDED = frozenset({"format", "items", "prefixItems", "contains", "propertyNames"})
_LIMITS = _UNDECIDED | {
    "const", "enum", "pattern", "minLength", "maxLength", "minimum", "maximum", "exclusiveMinimum", "exclusiveMaximum",
    "multipleOf", "minItems", "maxItems", "minProperties", "maxProperties",
}  # fmt: skip
_CONDITIONS = frozenset({"not", "if", "dependencies", "dependentRequired", "dependentSchemas"})
_SIZES = {"string": "Length", "array": "Items", "object": "Properties"}
_TOKEN = re.compile(r"\\.|\[\^?\]?(?:\\.|[^\]\\])*\]?|.", re.DOTALL)


def overlap(one: WriterSchema, other: WriterSchema, depth: int = 0) -> bool:
    """Return whether some value may fit both schemas.

    Two patterns overlap unless they are known not to. Conditions, formats and the items of arrays are not compared, and
    count as disjoint.
    """
    return depth <= DEPTH_MAX and any(
        _cases_overlap(first, second, depth) for first in one.alternatives() for second in other.alternatives()
    )


def _cases_overlap(one: WriterSchema, other: WriterSchema, depth: int) -> bool:
    types, both = one.types & other.types, WriterSchema([*one.parts, *other.parts])
    if one.is_impossible or other.is_impossible or not types or _has(both, _CONDITIONS):
        return False
    if one.values is not None and other.values is not None:
        return not set(map(key_of, one.values)).isdisjoint(map(key_of, other.values))
    if _has(one, _LIMITS) and _has(other, _LIMITS) and _has(both, _UNDECIDED):
        return False
    types = _within_limits(both)
    return bool(types - {"object"}) or (
        bool(types)
        and all(overlap(one.of_property(name), other.of_property(name), depth + 1) for name in both.required)
    )


def _has(schema: WriterSchema, keywords: frozenset[str]) -> bool:
    return any(not keywords.isdisjoint(part.schema) for part in schema.parts)


def _within_limits(schema: WriterSchema) -> frozenset[str]:
    """Return the types of which a value may be within all ranges, lengths and patterns of a schema."""
    if schema.values is None:
        return frozenset(kind for kind in schema.types if _is_possible(schema, kind))
    typed = ((kind, value) for value in schema.values for kind in types_of({"const": value}) & schema.types)
    return frozenset(kind for kind, value in typed if _is_possible(schema, kind, value))


def _is_possible(schema: WriterSchema, kind: str, value: Any = None) -> bool:
    """Return whether the limits allow some value of this type, or ``value`` if that is given."""
    if kind in ("integer", "number"):
        return _has_number(schema, kind, value)
    if kind not in _SIZES:
        return True
    size = [] if value is None else [len(value)]
    if max([0, *size, *schema.all(f"min{_SIZES[kind]}")]) > min([math.inf, *size, *schema.all(f"max{_SIZES[kind]}")]):
        return False
    patterns = list(schema.all("pattern")) if kind == "string" else []
    if value is not None:
        return all(found is None or found.search(value) is not None for found in map(compiled, patterns))
    ranges = [found for found in map(_range_of, patterns) if found is not None]
    return not ranges or max(low for low, _ in ranges) <= min(high for _, high in ranges)


def _has_number(schema: WriterSchema, kind: str, value: float | None) -> bool:
    bounds = []
    for name, sign in ("minimum", 1), ("maximum", -1):
        found = [bound for part in schema.parts if (bound := bound_of(part.schema, name, sign)) is not None]
        bounds.append(max(found if value is None else [*found, Bound(sign * Fraction(value), 0)], default=None))
    low, high = bounds
    if low is None or high is None:
        return True
    if kind == "integer":
        first, last = (math.floor(each.limit) + 1 if each.exclusive else math.ceil(each.limit) for each in (low, high))
        return first <= -last
    is_point = low.limit == -high.limit and not low.exclusive and not high.exclusive
    return low.limit < -high.limit or (is_point and low.limit.denominator > 1)


def _range_of(pattern: str) -> tuple[bytes, bytes] | None:
    """Return bounds of the UTF-8 of all strings that match a pattern, or None unless it is anchored at the start."""
    import re2

    depth = 0
    for token in _TOKEN.findall(pattern):
        depth += (token == "(") - (token == ")")
        if token == "|" and not depth:
            return None
    if not re.match(r"\^(?![?*{])", pattern) or (found := compiled(f"(?:{pattern})(?s:.*)")) is None:
        return None
    try:
        low, high = found.possiblematchrange(PREFIX_MAX)
    except re2.error:
        return None
    return low, high
