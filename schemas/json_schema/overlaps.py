"""Decides whether two alternatives of a ``oneOf`` have a value in common, which the ``oneOf`` then refuses."""

from .writers import WriterSchema, key_of

DEPTH_MAX = 4
"""Required properties are followed this deep, since schemas may be recursive."""
_LIMITS = frozenset({
    "const", "enum", "pattern", "format", "minLength", "maxLength", "minimum", "maximum", "exclusiveMinimum",
    "exclusiveMaximum", "multipleOf", "minItems", "maxItems", "items", "prefixItems", "contains", "minProperties",
    "maxProperties", "propertyNames",
})  # fmt: skip
_CONDITIONS = frozenset({"not", "if", "dependencies", "dependentRequired", "dependentSchemas"})


def overlap(one: WriterSchema, other: WriterSchema, depth: int = 0) -> bool:
    """Return whether some value fits both schemas. If that is undecided, as for two patterns, return False."""
    return depth <= DEPTH_MAX and any(
        _cases_overlap(first, second, depth) for first in one.alternatives() for second in other.alternatives()
    )


def _cases_overlap(one: WriterSchema, other: WriterSchema, depth: int) -> bool:
    types = one.types & other.types
    if one.is_impossible or other.is_impossible or not types or _has(one, _CONDITIONS) or _has(other, _CONDITIONS):
        return False
    if one.values is not None and other.values is not None:
        return not set(map(key_of, one.values)).isdisjoint(map(key_of, other.values))
    if _has(one, _LIMITS) and _has(other, _LIMITS):
        return False
    return types != {"object"} or all(
        overlap(one.of_property(name), other.of_property(name), depth + 1) for name in one.required | other.required
    )


def _has(schema: WriterSchema, keywords: frozenset[str]) -> bool:
    return any(not keywords.isdisjoint(part.schema) for part in schema.parts)
