"""Finds limits of a reader's schema that are narrower than a writer's: ranges, lengths and patterns."""

from collections.abc import Callable, Iterator
from fractions import Fraction
from typing import Any, NamedTuple

from .writers import Bound, WriterSchema, bound_of


class Narrower(NamedTuple):
    """A limit by its name, with the reader's value and the writer's. None stands for no limit."""

    name: str
    reader: Any
    writer: Any


_SIZES: tuple[tuple[str, str, int], ...] = (
    ("maxLength", "string", 1),
    ("minLength", "string", -1),
    ("maxItems", "array", 1),
    ("minItems", "array", -1),
    ("maxProperties", "object", 1),
    ("minProperties", "object", -1),
)


def narrower(schema: dict[str, Any], writer: WriterSchema) -> Iterator[Narrower]:
    """Yield the limits because of which a reader would refuse something that the writer's schemas allow."""
    types = writer.types
    if types & {"integer", "number"}:
        yield from _numbers(schema, writer)
    for name, kind, sign in _SIZES:
        if name in schema and kind in types:
            written = _size(writer, name, kind, sign)
            if written is None or sign * written > sign * schema[name]:
                yield Narrower(name, schema[name], written)
    if schema.get("uniqueItems") is True and "array" in types and True not in writer.all("uniqueItems"):
        yield Narrower("uniqueItems", True, None)
    if "string" in types and schema.get("pattern", "") not in ("", ".*", "^.*$", *writer.all("pattern")):
        yield Narrower("pattern", schema["pattern"], next(writer.all("pattern"), None))


def _size(writer: WriterSchema, name: str, kind: str, sign: int) -> int | None:
    """Return the writer's limit for a length."""
    if writer.values is not None:
        of_kind: Callable[[Any], bool] = lambda value: isinstance(value, {"string": str, "array": list}.get(kind, dict))  # noqa: E731
        sizes = [len(value) for value in writer.values if of_kind(value)]
        return None if not sizes else max(sizes) if sign > 0 else min(sizes)
    limits = list(writer.all(name)) + ([0] if sign < 0 else [])
    return None if not limits else min(limits) if sign > 0 else max(limits)


def _numbers(schema: dict[str, Any], writer: WriterSchema) -> Iterator[Narrower]:
    numbers = [Fraction(each) for each in writer.values or () if isinstance(each, int | float)]
    for name, sign in (("minimum", 1), ("maximum", -1)):
        wanted = bound_of(schema, name, sign)
        if wanted is None:
            continue
        bounds = [found for part in writer.parts if (found := bound_of(part.schema, name, sign)) is not None]
        if numbers:
            bounds.append(min(Bound(sign * number, 0) for number in numbers))
        if not bounds or max(bounds) < wanted:
            yield Narrower(name, _shown(wanted, sign), _shown(max(bounds), sign) if bounds else None)
    if (step := schema.get("multipleOf")) is not None:
        steps = [_exact(each) for each in writer.all("multipleOf")] + (
            [Fraction(1)] if "number" not in writer.types else []
        )
        allowed = numbers or steps
        if not (all if numbers else any)(each % _exact(step) == 0 for each in allowed):
            yield Narrower("multipleOf", step, next(writer.all("multipleOf"), None))


def _exact(number: Any) -> Fraction:
    """Return a number as it is written: 0.1 is a tenth."""
    return Fraction(str(number))


def _shown(bound: Bound, sign: int) -> str:
    limit = bound.limit * sign
    number = str(limit) if limit.denominator == 1 else str(float(limit))
    return f"{number} (exclusive)" if bound.exclusive else number
